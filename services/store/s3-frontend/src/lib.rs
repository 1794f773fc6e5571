//! s3-frontend: serves the S3 API and turns each request into calls to metadata and block-store.
//!
//! Given: `s3` (a listening socket), `door` (`https` hands connections over), `bus` (restricted to
//! two services). Serves: HTTP. Calls: metadata, block-store. It stores nothing and may restart at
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
mod operations;
mod parameters;
mod request;

pub use object_http::Error;
use object_http::thread_pool::ThreadPool;
use object_http::worker::{self, Scopes, Settings};
use runtime::Given;
use s3_wire::acl::Ownership;

/// Takes the descriptors, starts the threads and serves until the supervisor says stop.
///
/// # Errors
/// See [`Error`]; the supervisor then restarts the process.
pub fn run(mut given: Given) -> Result<(), Error> {
    let listener = given.listener("s3")?;
    let (door, bus) = (given.channel("door")?, given.channel("bus")?);
    let region = given.setting("region")?;
    let hosts = worker::hosts(&given.setting("host")?);
    let trusted_proxies = worker::networks(&given.setting("proxies")?)?;
    let ownership = given.setting("ownership")?;
    let ownership = Ownership::parse(&ownership)
        .map_err(|_| runtime::Error::Setting("ownership".into(), ownership))?;
    let webhooks = given.setting("webhooks")?;
    let webhooks: Vec<String> = webhooks.split_whitespace().map(str::to_owned).collect();
    let console = given.setting("console")?.parse().ok();
    let supervisor = given.finish()?; // An unexpected descriptor is an error.

    // Leaked on purpose: each connection copies these values, and a static reference is small.
    let webhooks = Vec::leak(webhooks);
    let settings = Settings {
        region,
        hosts,
        trusted_proxies,
        scopes: Scopes {
            metadata: protocol::metadata::scope::OBJECTS,
            blocks: protocol::block::scope::OBJECT_BLOCKS,
        },
    };
    let handler = request::S3 {
        webhooks,
        ownership,
        console,
        access_log: Box::leak(Box::default()),
    };
    let pool = ThreadPool::start(&settings, handler)?;
    pool.serve(Some(listener), (door, bus), &supervisor)
}
