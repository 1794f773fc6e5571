//! The data directory of a node: its lock, its identity and keys, the owners of its subdirectories,
//! and the list of extra disks.
#![deny(unsafe_code)]

mod directory;
pub mod disks;
mod keys;
mod sys;
pub mod trust;

pub use directory::{ACCEPT_LOSS_PREFIX, DataDir, Identity, OpenError, own_directory};
pub use keys::Keys;

use protocol::inspect::{Inspect, InspectCall};
use rustix::io::Errno;
use system_service::files;

/// The file that receives an operator's upload.
pub const PARTIAL_UPLOAD: &str = "system.new";

/// Why a node cannot start with its data directory.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file or a subdirectory cannot be used.
    #[error("data directory: {0}: {1}")]
    Data(String, Errno),
    /// Its contents are damaged, or not this node's.
    #[error("{0}")]
    Failed(String),
}

/// The name of the empty file with which the node's owner approves exactly this call. Only the
/// owner can create a file in the data directory; a compromised `console` service cannot.
pub fn approval_file(call: &InspectCall) -> String {
    let bytes = protocol::wire::encode::<Inspect>(call);
    format!("config.{}", blake3::hash(&bytes.unwrap_or_default()))
}
