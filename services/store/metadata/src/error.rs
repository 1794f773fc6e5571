//! The errors that end the service, and constructors for the errors that it returns to callers.

use protocol::metadata::MetadataError;
use std::fmt::Display;

/// Why the service cannot start or must end. The supervisor restarts it, and it recovers from the
/// disk.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A grant or a setting is missing or wrong, or the supervisor has ended.
    #[error(transparent)]
    Given(#[from] runtime::Error),
    /// The master key file is unusable. Contains the reason.
    #[error(
        "metadata/encryption-keys in the data directory: {0}; restore the file from a backup (new keys cannot decrypt existing objects)"
    )]
    Keys(String),
    /// The shards cannot be opened, read or written.
    #[error(transparent)]
    Shards(#[from] metadata_raft::Error),
}

impl Error {
    /// Whether a restart would fail in the same way, so that the operator must act first.
    pub(crate) fn is_permanent(&self) -> bool {
        match self {
            Self::Given(_) => false,
            Self::Keys(_) => true,
            Self::Shards(error) => error.is_permanent(),
        }
    }
}

impl From<std::io::Error> for Error {
    fn from(error: std::io::Error) -> Self {
        Self::Shards(error.into())
    }
}

/// A temporary failure. A change may have taken effect.
pub(crate) fn unavailable(why: impl Display) -> MetadataError {
    MetadataError::Unavailable(why.to_string())
}

/// A failure that retrying cannot fix.
pub(crate) fn refused(why: impl Display) -> MetadataError {
    MetadataError::Refused(why.to_string())
}
