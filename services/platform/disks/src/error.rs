//! Why a command about disks is refused.

use protocol::drives::APPLIANCE_ONLY;
use std::io;
use std::path::PathBuf;

/// A refusal. A string is the name of a drive, unless the variant says otherwise.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the message describes each variant")]
pub enum Error {
    #[error(transparent)]
    List(#[from] node_data::disks::Error),
    #[error(transparent)]
    Drive(#[from] disk_jobs::Error),
    #[error("only the node's owner can add a directory; run `trousseau disk add DIR` on its host")]
    OwnerOnly,
    #[error("{APPLIANCE_ONLY}")]
    ApplianceOnly,
    #[error("{0} is a disk of this node; run `trousseau disk remove` for it first")]
    Listed(String),
    #[error("{0} must be erased")]
    NeedsErasing(String),
    #[error("another drive is at {0}; disconnect it first")]
    MountPointInUse(PathBuf),
    #[error("this node has no encrypted disk")]
    NotEncrypted,
    #[error("the disk is not locked")]
    NotLocked,
    /// The parser's message.
    #[error("{0}")]
    InvalidKey(String),
    #[error("wrong recovery key")]
    WrongKey,
    #[error(
        "this is not the last key that `disk recovery-key replace` has shown since the boot; nothing changed"
    )]
    NotProposed,
    #[error(transparent)]
    ReadHeader(io::Error),
    #[error("cannot write the disk's header; keep both keys, and repeat this command: {0}")]
    WriteHeader(io::Error),
}
