//! s3-frontend: serves the S3 API and turns each request into calls to metadata and block-store.
//!
//! Given: `s3` (a listening socket), `door` (`https` hands connections over), `bus` (restricted).
//! Serves: HTTP. Calls: metadata, block-store, importer, accounts. It stores nothing and may restart at
//! any moment: every use of a cache entry is verified. It knows no path and no address, opens no
//! file by name, and never reads the bytes of large unencrypted objects that it sends.
//!
//! How to read it: `object-http` accepts a connection and passes its requests to [`request`], which
//! authenticates the caller (with `object_http::admission`), finds the operation and calls one file
//! of [`operations`]. Start with `operations/put_object.rs`.

#![forbid(unsafe_code)]
#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod access_log;
mod body;
mod console_origin;
mod health;
mod operations;
mod parameters;
mod request;
mod share_link;
mod site_archives;
mod sts;

pub use console_origin::ConsoleOrigins;
use ipnet::IpNet;
pub use object_http::Error;
use object_http::thread_pool::ThreadPool;
use object_http::worker::{self, Scopes};
use runtime::Given;
use s3_wire::acl::Ownership;
use serde::{Deserialize, Serialize};
use site_archives::Deployer;

/// The text of this service's manifest.
pub const MANIFEST: &str = include_str!("../manifest.toml");

/// The part of the node's configuration that this service needs.
#[derive(Serialize, Deserialize)]
pub struct Settings {
    /// The region for which requests are signed.
    pub region: String,
    /// Further regions that clients may sign for; `*` stands for all.
    pub other_regions: Vec<String>,
    /// The base domains for virtual-hosted-style requests, in lower case.
    pub hosts: Vec<String>,
    /// The networks of the proxies whose `X-Forwarded-*` headers are trusted.
    pub trusted_proxies: Vec<IpNet>,
    /// The object ownership of new buckets; `None` disables ACLs.
    pub ownership: Option<Ownership>,
    /// The names of the webhooks that a bucket's notification rules can refer to.
    pub webhooks: Vec<String>,
    /// Whether the node has an OpenID Connect provider, whose ID tokens STS accepts.
    pub has_identity_provider: bool,
    /// The web console, whose pages may send requests to every bucket (CORS).
    pub console: Option<ConsoleOrigins>,
    /// Where the node serves web sites, for the responses to deploys.
    pub site_addresses: stored_sites::Addresses,
}

/// Takes the descriptors, starts the threads and serves until the supervisor stops the process.
///
/// # Errors
/// See [`Error`]; the supervisor then restarts the process.
pub fn run(mut given: Given, settings: Settings) -> Result<(), Error> {
    let listener = given.listener("s3")?;
    let (door, bus) = (given.channel("door")?, given.channel("bus")?);
    let supervisor = given.finish()?; // An unexpected descriptor is an error.

    let deployer = Deployer::start().map_err(|error| Error::System("thread", error))?;
    let (shared, handler) = configure(settings, deployer);
    let pool = ThreadPool::start(&shared, handler)?;
    pool.serve(Some(listener), (door, bus), &supervisor)
}

/// Serves the connections from `sockets` on the caller's event loop, for the deterministic
/// simulation. Deploys of archives fail.
#[cfg(feature = "simulation")]
pub async fn serve_simulated(
    settings: Settings,
    bus: runtime::Bus,
    sockets: tokio::sync::mpsc::UnboundedReceiver<std::os::fd::OwnedFd>,
) -> Result<(), Error> {
    let (shared, handler) = configure(settings, Deployer::without_thread());
    object_http::thread_pool::simulation::serve(shared, handler, bus, sockets).await
}

fn configure(settings: Settings, deployer: Deployer) -> (worker::Settings, request::S3) {
    // Leaked on purpose: each connection copies these values, and a static reference is small.
    let webhooks = Vec::leak(settings.webhooks);
    let shared = worker::Settings {
        region: settings.region,
        other_regions: settings.other_regions,
        hosts: settings.hosts,
        trusted_proxies: settings.trusted_proxies,
        scopes: Scopes {
            metadata: protocol::metadata::scope::OBJECTS,
            blocks: protocol::block::scope::OBJECT_BLOCKS,
        },
    };
    let handler = request::S3 {
        webhooks,
        ownership: settings.ownership,
        has_identity_provider: settings.has_identity_provider,
        console: settings
            .console
            .map(|console| &*Box::leak(Box::new(console))),
        access_log: Box::leak(Box::default()),
        site_addresses: Box::leak(Box::new(settings.site_addresses)),
        deployer: Box::leak(Box::new(deployer)),
    };
    (shared, handler)
}
