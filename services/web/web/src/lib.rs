//! web: serves buckets as static web sites, by host name.
//!
//! Given: `web` (a listening socket, if the operator has configured one), `door` (`https` hands
//! connections over), `bus`. Serves: HTTP. Calls: metadata and block-store, which grant it only
//! reads, `functions` and `_identity`.
//! Only objects that the bucket's policy makes public are served. It
//! handles no keys or signatures, cannot write, and knows no paths or addresses. The kernel sends
//! large objects directly.
//!
//! How to read it: `object-http` accepts a connection and passes its requests to [`request`], which
//! finds the website and chooses the response; [`object`] serves an object, [`error_page`] writes
//! the error pages, and [`forward`] passes a request on to one of the [`programs`]. An
//! installed server is one of the [`sites`]; [`proxy`] serves its requests, and [`tunnel`] its
//! WebSockets. [`deployed`] serves a site that has deploys, and [`password`] or [`login`] protects
//! a site; [`protection`] finds that setting for a bucket, and [`server_password`] for a server.

#![forbid(unsafe_code)]
#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod coalescing;
mod deploy_cache;
mod deployed;
mod error_page;
mod forward;
mod login;
mod object;
mod password;
mod programs;
mod protection;
mod proxy;
mod request;
mod server_password;
mod sites;
mod tunnel;
mod website;

use ipnet::IpNet;
use manifests::ENCODED_SETTINGS;
pub use object_http::Error;
use object_http::thread_pool::ThreadPool;
use object_http::worker::{self, Scopes};
use protocol::site_login::SiteLogin;
use protocol::{block, metadata};
use runtime::Given;
use rustix::net::sockopt;
use s3_wire::hosts::KnownHosts;
use serde::{Deserialize, Serialize};
use sites::SITES;
use std::net::TcpListener;
use std::time::Duration;

/// The text of this service's manifest.
pub const MANIFEST: &str = include_str!("../manifest.toml");

/// The idle time before TCP keepalive probes start.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(120);

/// The part of the node's configuration that this service needs.
#[derive(Serialize, Deserialize)]
pub struct Settings {
    /// The region for which requests are signed.
    pub region: String,
    /// The host names whose subdomains name buckets, in lower case.
    pub hosts: Vec<String>,
    /// The host names of S3, in lower case.
    pub s3_hosts: Vec<String>,
    /// The host name of the web console on the https listener.
    pub console_host: Option<String>,
    /// The networks of the proxies whose `X-Forwarded-*` headers are trusted.
    pub trusted_proxies: Vec<IpNet>,
    /// The ports at which browsers reach sites with TLS. Empty if the node offers no login.
    pub login_ports: Vec<u16>,
    /// The sites that are installed servers. Only this setting and the next can change at runtime.
    pub servers: Vec<ServerSite>,
    /// The sites of the cluster's applications that this node has not installed yet.
    pub pending_sites: Vec<String>,
}

/// A site that is an installed server.
#[derive(Serialize, Deserialize)]
pub struct ServerSite {
    /// The name of the site.
    pub name: String,
    /// The service name of the installed server.
    pub service: String,
    /// The paths that the server gets, such as `/api`. The empty one stands for the whole site.
    pub paths: Vec<String>,
    /// The login that the server requires.
    pub login: Option<SiteLogin>,
    /// Whether a request may have to wait for the server's start.
    pub stops_when_idle: bool,
    /// Whether the operator has stopped it, so that requests must not wait for it.
    pub is_stopped: bool,
    /// Whether the server runs on this node only, and so needs no majority of the cluster.
    pub is_local: bool,
}

/// Takes the descriptors, starts the threads, serves until the supervisor stops the process.
///
/// # Errors
/// See [`Error`]; the supervisor restarts the process.
pub fn run(mut given: Given, settings: Settings) -> Result<(), Error> {
    let listener = given.optional_listener("web")?;
    let (door, bus) = (given.channel("door")?, given.channel("bus")?);
    let supervisor = given.finish()?; // An unexpected descriptor is an error.

    coalescing::KNOWN_HOSTS.get_or_init(|| KnownHosts {
        s3: settings.s3_hosts,
        console: settings.console_host,
        sites: settings.hosts.clone(),
    });
    login::PORTS.get_or_init(|| settings.login_ports);
    let shared = worker::Settings {
        region: settings.region,
        other_regions: Vec::new(),
        hosts: settings.hosts,
        trusted_proxies: settings.trusted_proxies,
        scopes: Scopes {
            metadata: metadata::scope::PUBLIC_OBJECTS,
            blocks: block::scope::PUBLIC_BLOCKS,
        },
    };
    if let Some(listener) = &listener {
        enable_keepalive(listener).map_err(|errno| Error::System("keepalive", errno.into()))?;
    }
    let pool = ThreadPool::start(&shared, request::Web)?;
    let limits = pool.limits();
    SITES.replace(settings.servers, limits);
    SITES.replace_pending(settings.pending_sites);
    pool.serve_with_updates(listener, (door, bus), &supervisor, |mut given| {
        let settings: Settings =
            given.parsed_with(ENCODED_SETTINGS, |text| serde_json::from_str(text))?;
        SITES.replace(settings.servers, limits);
        SITES.replace_pending(settings.pending_sites);
        Ok(())
    })
}

/// Enables TCP keepalive. WebSockets and long polls have no time limit, so only TCP keepalive
/// detects a visitor that has vanished. Connections inherit the option from the listener, which
/// saves a system call per connection.
fn enable_keepalive(listener: &TcpListener) -> rustix::io::Result<()> {
    sockopt::set_socket_keepalive(listener, true)?;
    sockopt::set_tcp_keepidle(listener, KEEPALIVE_IDLE)
}
