//! certificates: finds the certificate of a host in the vault, orders it from a certificate
//! authority (CA) over ACME, or signs it with the cluster's local CA.
//!
//! Given: `door` (for calls from `https`), `bus` (restricted to the vault, to the names of buckets,
//! and to the CA's server). Serves: `protocol::certificates`. It holds the account's key and the
//! private keys of certificates, so it is a separate process, which no client can reach. It has no
//! access to client sockets or objects.
//!
//! Modules: [`service`] handles calls from `https`, [`orders`] decides which node orders which
//! certificate and when, [`renewal_checks`] asks the CA for early renewals, [`acme`] carries out
//! one order over [`http_client`], [`local_authority`] signs certificates for names that no public
//! CA certifies, [`vault`] reads and writes the state that all nodes share.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod acme;
mod hosts;
mod http_client;
mod local_authority;
mod order_error;
mod orders;
mod renewal_checks;
mod retries;
mod service;
mod vault;

use acme::{Authority, Challenge};
use hosts::Hosts;
use local_authority::LocalAuthority;
use manifests::ENCODED_SETTINGS;
use orders::OrderScheduler;
use outside::Tls;
use protocol::certificates::Certificates;
use protocol::metadata::scope::PUBLIC_OBJECTS;
use runtime::{Conversations, Given, Link};
use s3_wire::hosts::KnownHosts;
use serde::{Deserialize, Serialize};
use service::Service;
use std::rc::Rc;
use std::time::Duration;
use vault::Vault;

/// The text of this service's manifest.
pub const MANIFEST: &str = include_str!("../manifest.toml");

/// The pause before another attempt to reach the vault.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Why the process exits.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// It did not get the grants of its manifest, or its supervisor or the bus has exited.
    #[error(transparent)]
    Runtime(#[from] runtime::Error),
    /// TLS setup failed.
    #[error("{0}")]
    Crypto(String),
}

/// The part of the node's configuration that this service needs.
#[derive(Serialize, Deserialize)]
pub struct Settings {
    /// The host names of S3, in lower case.
    pub s3_hosts: Vec<String>,
    /// The host name of the web console on the https listener.
    pub console_host: Option<String>,
    /// The parent domains of web sites, in lower case.
    pub web_domains: Vec<String>,
    /// The sites that are installed servers. This is the only setting that can change at runtime.
    pub server_sites: Vec<String>,
    /// The names for which certificates are ordered before a client connects.
    pub preordered_names: Vec<String>,
    /// The CA; `None`: nothing is ordered.
    pub acme: Option<AcmeSettings>,
    /// Whether the node has a plain HTTP listener, which can answer HTTP-01 challenges.
    pub has_http: bool,
}

/// The CA, and the cluster's account there.
#[derive(Serialize, Deserialize)]
pub struct AcmeSettings {
    /// The URL of the CA's directory.
    pub directory: String,
    /// The account's contact address.
    pub email: Option<String>,
    /// The key identifier and the MAC key for external account binding (RFC 8555, 7.3.4).
    pub external_account: Option<(String, Vec<u8>)>,
    /// The seconds that a DNS-01 record needs to reach all name servers; `None`: no DNS-01.
    pub dns_propagation_s: Option<u32>,
}

/// Takes the descriptors, and serves `https` until the supervisor stops the process.
///
/// # Errors
/// See [`Error`]; the supervisor restarts the process.
pub fn run(mut given: Given, settings: Settings) -> Result<(), Error> {
    let door = given.channel("door")?;
    let bus = given.channel("bus")?;
    let known = KnownHosts {
        s3: settings.s3_hosts,
        console: settings.console_host,
        sites: settings.web_domains,
    };
    let challenges = match settings.has_http {
        true => vec![Challenge::Http, Challenge::Tls],
        false => vec![Challenge::Tls],
    };
    let authorities = given.setting("authorities")?;
    let supervisor = given.finish()?;
    let tls = Tls::new(&authorities).map_err(|error| Error::Crypto(format!("TLS: {error}")))?;
    runtime::run(bus, async |bus| {
        let vault = Rc::new(Vault::new(bus.clone()));
        let hosts = Rc::new(Hosts {
            known,
            servers: settings.server_sites.into(),
            buckets: Link::in_scope(bus.clone(), "metadata", PUBLIC_OBJECTS),
        });
        let orders = settings.acme.map(|acme| {
            let authority = Authority::new(acme, challenges, bus.clone(), tls, vault.clone());
            let (vault, hosts, names) = (vault.clone(), hosts.clone(), settings.preordered_names);
            Rc::new(OrderScheduler::new(authority, vault, hosts, bus, names))
        });
        let service = Rc::new(Service {
            local: LocalAuthority::new(vault.clone()),
            vault,
            hosts: hosts.clone(),
            orders: orders.clone(),
            authorities,
        });
        supervisor.ready("")?;
        let ca = service.clone();
        // Create the root now, so that it can be installed before the first client connects.
        tokio::task::spawn_local(async move {
            while let Err(why) = ca.local.root().await {
                runtime::warn!("{why}");
                tokio::time::sleep(RETRY_DELAY).await;
            }
        });
        if let Some(orders) = orders {
            tokio::task::spawn_local(orders.clone().renew());
            tokio::task::spawn_local(orders.clone().process_operator_requests());
            let vault = service.vault.clone();
            tokio::task::spawn_local(async move {
                renewal_checks::repeat(&orders.authority, &vault).await;
            });
        }
        let apply_settings = |mut given: Given| {
            let settings: Settings =
                given.parsed_with(ENCODED_SETTINGS, |text| serde_json::from_str(text))?;
            hosts.servers.replace(settings.server_sites);
            Ok(())
        };
        let conversations = Conversations::of::<Certificates, _>(service);
        tokio::select! {
            Err(error) = runtime::answer_door(door, conversations) => Err(error.into()),
            stopped = runtime::supervise_with_updates(&supervisor, || true, apply_settings) => Ok(stopped?),
        }
    })
}
