//! names: changes the DNS records of the operator's domains, by RFC 2136 ([`update`]), by the
//! dyndns2 protocol ([`dyndns`]), or by the API of [`cloudflare`], [`duckdns`], [`gandi`] or
//! [`ovh`].
//!
//! Given: `door`, `bus` (restricted to the provider). Serves: `protocol::dns_records`. It is a
//! separate process because the credentials usually give access to more than these records. It does
//! not choose which addresses to publish.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod api;
mod cloudflare;
mod duckdns;
mod dyndns;
mod endpoint;
mod gandi;
mod ovh;
mod update;

use api::RecordSet;
use cloudflare::Cloudflare;
use duckdns::DuckDns;
use dyndns::Dyndns;
use endpoint::Endpoint;
use gandi::Gandi;
use ovh::Ovh;
use protocol::bus::Accept;
use protocol::dns_records::{Records, RecordsCall, RecordsError};
use runtime::{Bus, Error, Given, Serve};
use serde::{Deserialize, Serialize};
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::time::Duration;
use update::{Key, Update};

/// The service's manifest, as TOML.
pub const MANIFEST: &str = include_str!("../manifest.toml");

/// The timeout for one DNS update.
const UPDATE_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for one update through an API that needs several requests per update.
const API_TIMEOUT: Duration = Duration::from_secs(45);

/// The service's part of the node configuration.
#[derive(Serialize, Deserialize)]
pub struct Settings {
    /// The operator's domains. No name outside of them is changed.
    pub domains: Vec<String>,
    /// The subdomains that have subdomains of their own.
    pub hosts: Vec<String>,
    /// The zone that contains the domains, in lower case and without a final dot; `None`: each
    /// domain is a zone.
    pub zone: Option<String>,
    /// How the records are changed.
    pub protocol: Protocol,
    /// The provider's URL; empty for RFC 2136.
    pub url: String,
    /// The credentials, in the form that [`Protocol`] describes.
    pub login: String,
}

/// The interface of a provider.
#[derive(Serialize, Deserialize)]
pub enum Protocol {
    /// The login is a key in the format of `nsupdate -y`.
    Rfc2136,
    /// The login is `USER:PASSWORD`.
    Dyndns {
        /// The query parameter for an IPv6 address that accompanies an IPv4 address.
        ipv6_parameter: String,
    },
    /// The login is an API token.
    Cloudflare,
    /// The login is the account's token.
    DuckDns,
    /// The login is a personal access token.
    Gandi,
    /// The login is `APPLICATION_KEY:APPLICATION_SECRET:CONSUMER_KEY`.
    Ovh,
}

/// Takes the descriptors, and changes records until the supervisor stops the process.
///
/// # Errors
/// A grant or setting of its manifest is missing, or its supervisor or the bus has exited.
pub fn run(mut given: Given, settings: Settings) -> Result<(), Error> {
    let (door, bus) = (given.channel("door")?, given.channel("bus")?);
    let authorities = given.setting("authorities")?;
    let supervisor = given.finish()?;
    runtime::run(bus, async |bus| {
        let provider = Provider::new(&settings, &authorities, &bus);
        // The value is omitted, because a URL can contain a token.
        let provider = provider.ok_or(Error::Setting("[dns]".into(), String::new()))?;
        supervisor.ready("")?;
        let names = Names {
            bus,
            domains: settings.domains,
            hosts: settings.hosts,
            zone: settings.zone,
            provider,
        };
        runtime::serve::<Records, _>(door, supervisor, Rc::new(names)).await
    })
}

enum Provider {
    Server(Key),
    Dyndns(Dyndns),
    Cloudflare(Cloudflare),
    DuckDns(DuckDns),
    Gandi(Gandi),
    Ovh(Ovh),
}

impl Provider {
    fn new(settings: &Settings, authorities: &str, bus: &Bus) -> Option<Self> {
        let endpoint = || Endpoint::new(&settings.url, authorities, bus.clone());
        let login = settings.login.as_str();
        Some(match &settings.protocol {
            Protocol::Rfc2136 => Self::Server(Key::parse(login)?),
            Protocol::Dyndns { ipv6_parameter } => {
                Self::Dyndns(Dyndns::new(endpoint()?, login, ipv6_parameter.clone()))
            }
            Protocol::Cloudflare => Self::Cloudflare(Cloudflare {
                endpoint: endpoint()?,
                token: login.into(),
            }),
            Protocol::DuckDns => Self::DuckDns(DuckDns {
                endpoint: endpoint()?,
                token: login.into(),
            }),
            Protocol::Gandi => Self::Gandi(Gandi {
                endpoint: endpoint()?,
                token: login.into(),
            }),
            Protocol::Ovh => Self::Ovh(Ovh::new(endpoint()?, login)?),
        })
    }

    fn timeout(&self) -> Duration {
        match self {
            Self::Server(_) | Self::Dyndns(_) => UPDATE_TIMEOUT,
            _ => API_TIMEOUT,
        }
    }
}

/// [`Settings`] explains the fields.
struct Names {
    bus: Bus,
    domains: Vec<String>,
    hosts: Vec<String>,
    zone: Option<String>,
    provider: Provider,
}

impl Serve<Records> for Names {
    type Session = ();

    fn connected(&self, _: Accept) {}

    async fn answer(
        &self,
        _: &(),
        call: RecordsCall,
        _: Vec<OwnedFd>,
    ) -> (Result<(), RecordsError>, Vec<OwnedFd>) {
        let changed = tokio::time::timeout(self.provider.timeout(), self.change(&call)).await;
        let changed = changed.unwrap_or(Err("timed out".into()));
        // `status` recognises this prefix.
        let changed = changed.map_err(|why| format!("the provider of the domain: {why}"));
        let has_stopped = match (&self.provider, &call) {
            (Provider::Dyndns(provider), RecordsCall::Addresses { domain, .. }) => {
                provider.has_stopped(domain)
            }
            _ => false,
        };
        match (&changed, call) {
            (Err(why), _) => runtime::warn!("{why}"),
            (Ok(()), RecordsCall::Addresses { domain, addresses }) => {
                runtime::info!("{domain} now points to {addresses:?}")
            }
            (Ok(()), RecordsCall::Proof { .. }) => {}
        }
        let answer = changed.map_err(|why| RecordsError { why, has_stopped });
        (answer, Vec::new())
    }
}

impl Names {
    async fn change(&self, call: &RecordsCall) -> Result<(), String> {
        let (RecordsCall::Addresses { domain: name, .. } | RecordsCall::Proof { host: name, .. }) =
            call;
        let mut domains = self.domains.iter();
        let domain = domains.find(|domain| self.names_of(domain).any(|one| one == name));
        let domain = domain.ok_or(format!("{name} is not a domain of this node"))?;
        let zone = self.zone.as_ref().unwrap_or(domain);
        if let RecordsCall::Proof {
            text: Some(text), ..
        } = call
            && !is_base64url(text)
        {
            return Err("the DNS-01 challenge is invalid".into());
        }
        match (&self.provider, call) {
            (Provider::Dyndns(provider), RecordsCall::Addresses { addresses, .. }) => {
                provider.set(domain, addresses).await
            }
            (Provider::Dyndns(_), RecordsCall::Proof { .. }) => {
                Err("dyndns2 does not support DNS-01 challenges".into())
            }
            (Provider::DuckDns(provider), RecordsCall::Addresses { addresses, .. }) => {
                provider.set_addresses(zone, domain, addresses).await
            }
            (Provider::DuckDns(provider), RecordsCall::Proof { text, .. }) => {
                provider.set_text(zone, domain, text.as_deref()).await
            }
            (_, RecordsCall::Addresses { addresses, .. }) if addresses.is_empty() => {
                Err("no node knows its public address; use --open-ports or --public-address".into())
            }
            (Provider::Cloudflare(provider), _) => {
                provider.set(zone, &self.record_sets(domain, call)).await
            }
            (Provider::Gandi(provider), _) => {
                provider.set(zone, &self.record_sets(domain, call)).await
            }
            (Provider::Ovh(provider), _) => {
                provider.set(zone, &self.record_sets(domain, call)).await
            }
            (Provider::Server(key), _) => {
                let now_s = runtime::unix_ms() / 1_000;
                let signed = self.update(zone, domain, call)?.sign(key, now_s)?;
                let stream = endpoint::connect(&self.bus).await?;
                let answer = stream.query_dns(&signed.message).await;
                signed.check(key, &answer.map_err(|error| error.to_string())?)
            }
        }
    }

    /// A domain, and the hosts directly below it.
    fn names_of<'a>(&'a self, domain: &'a String) -> impl Iterator<Item = &'a String> {
        let is_below = move |host: &&String| {
            host.split_once('.')
                .is_some_and(|(_, parent)| parent == domain)
        };
        std::iter::once(domain).chain(self.hosts.iter().filter(is_below))
    }

    /// The names that get address records.
    fn address_names(&self, domain: &String) -> Vec<String> {
        let wildcards = self.names_of(domain).map(|name| format!("*.{name}"));
        // The domain itself often points to another server. A host needs explicit records, because
        // a wildcard does not match a name that has subdomains.
        let hosts = self.names_of(domain).filter(|name| *name != domain);
        wildcards.chain(hosts.cloned()).collect()
    }

    fn record_sets(&self, domain: &String, call: &RecordsCall) -> Vec<RecordSet> {
        match call {
            RecordsCall::Proof { host, text } => {
                vec![RecordSet::text(challenge_name(host), text.as_deref())]
            }
            RecordsCall::Addresses { addresses, .. } => {
                let names = self.address_names(domain).into_iter();
                names
                    .flat_map(|name| RecordSet::addresses(&name, addresses))
                    .collect()
            }
        }
    }

    fn update(&self, zone: &str, domain: &String, call: &RecordsCall) -> Result<Update, String> {
        let mut update = Update::new(zone)?;
        match call {
            RecordsCall::Proof { host, text } => {
                update.set_text(&challenge_name(host), text.as_deref())?
            }
            RecordsCall::Addresses { addresses, .. } => {
                for name in self.address_names(domain) {
                    update.set_addresses(&name, addresses)?;
                }
            }
        }
        Ok(update)
    }
}

fn challenge_name(host: &str) -> String {
    format!("_acme-challenge.{host}")
}

/// Whether a text has the form of a DNS-01 value. Such a text needs no escaping in a URL or a zone
/// file.
fn is_base64url(text: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    !text.is_empty() && text.bytes().all(is_plain)
}
