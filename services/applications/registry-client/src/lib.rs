//! Pulls an image from a registry into a tar archive. It is blocking, and gets its connections
//! from the caller. Source: the OCI distribution specification.
//!
//! Does not support pushing, credential helpers, signatures or unpacking layers.
#![forbid(unsafe_code)]

mod access;
mod agent;
mod archive;
mod challenge;
mod credentials;
mod error;
mod manifest;
mod puller;
mod reference;
mod registry;
#[cfg(test)]
mod tests;

pub use access::Access;
pub use dialled_http::Connect;
pub use error::Error;
pub use reference::Reference;

use credentials::Credentials;
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io::{self, Read, Write};
use std::time::Duration;

/// Stores manifests, configurations and layers by digest (`sha256:HEX`). It is not trusted: damaged
/// content or a failure causes a warning and a download.
pub trait Cache {
    /// Writes the content to `to`; `false` if it is absent.
    fn get(&self, digest: &str, to: &mut dyn Write) -> io::Result<bool>;
    /// Stores verified content. Must overwrite an existing entry, because that entry is damaged.
    fn put(&self, digest: &str, content: &mut dyn Read, bytes: u64) -> io::Result<()>;
}

/// A progress event of a pull.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Event {
    /// Reported for each chunk of a layer, whether it is cached or downloaded.
    Progress {
        /// The bytes done so far. Decreases if a layer has to start again.
        done_bytes: u64,
        /// The compressed size of all layers.
        total_bytes: u64,
    },
    /// A failure after which the pull continues.
    Warning(String),
}

/// Writes the image for this platform to `to`, as an uncompressed tar archive in the OCI layout.
/// Returns the digest of that image's manifest, even if the reference names an index.
///
/// `to` must be empty, readable and writable. It is rewound on success; after an error its content
/// is useless. A reference with a digest needs no registry if all its content is cached.
pub fn pull(
    reference: &Reference,
    access: &Access,
    connect: Connect,
    cache: &dyn Cache,
    to: &mut File,
    report: &mut dyn FnMut(Event),
) -> Result<String, Error> {
    let credentials = &access.credentials()?;
    let settings = Settings {
        ca_file: access.ca_file.clone(),
        authorities: access.authorities.clone(),
        proxy: access.proxy(),
        connect,
        stall_timeout: Duration::from_secs(60),
        retry_delay: Duration::from_millis(500),
    };
    let registry = registry::Registry::new(reference, credentials, &settings);
    puller::Puller::new(registry, cache, report).pull(to)
}

/// Whether `text` is `sha256:HEX`.
pub fn is_digest(text: &str) -> bool {
    manifest::Digest::parse(text).is_some()
}

/// The pull settings that tests override.
struct Settings {
    /// Replaces the compiled-in root CAs.
    ca_file: Option<access::CaFile>,
    /// CAs in PEM that are trusted in addition to Mozilla's.
    authorities: String,
    proxy: Option<ureq::Proxy>,
    connect: Connect,
    /// An attempt fails if no data is transferred for this long.
    stall_timeout: Duration,
    /// The delay before the second attempt. It doubles each time.
    retry_delay: Duration,
}
