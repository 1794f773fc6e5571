//! Errors from opening, reading or writing a shard.

use protocol::text::{count, os_error};

/// After most of these errors the process must exit. It is restarted and recovers from the disk.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The database could not be opened, read or written. After a failed write nothing more is
    /// written; the next start reads the actual state from the disk.
    #[error("{}", describe_database(.0))]
    Database(#[from] fjall::Error),
    /// A row does not decode: the disk is damaged, or another version of this program wrote the
    /// row. Contains the kind of row.
    #[error("damaged row: {0}")]
    Damaged(&'static str),
    /// The data directory has a format that this version of the program does not support.
    #[error(
        "the data directory has format {found}, and this program knows formats up to {}",
        metadata_state::FORMAT_MAX
    )]
    Format {
        /// The format of the directory.
        found: u32,
    },
    /// The data directory has a different number of shards than the configuration.
    #[error(
        "the data directory has {}, but the configuration has {set}: the number of shards cannot be changed",
        count(.found, "shard")
    )]
    Shards {
        /// The configured number.
        set: u32,
        /// The number in the directory.
        found: u32,
    },
    /// The data directory belongs to another node. The Raft ID in its group memberships is not this
    /// node's.
    #[error(
        "the data directory belongs to a node with another key: restore this node's `seed` file, or start it on an empty directory"
    )]
    Node,
    /// The log could not be opened, read or written. As with the database, nothing more is written
    /// after a failed write.
    #[error("{}", describe_log(.0))]
    Log(#[from] raft_log::Error),
    /// Acknowledged data is missing on the disk. Contains a description of the loss and, if no
    /// other node has the data, the operator's options.
    #[error("{0}")]
    Lost(String),
    /// A group did not start or has stopped, or a decision was not reached. Contains the reason.
    #[error("consensus: {0}")]
    Raft(String),
    /// This node voted or acknowledged entries before it detected that it had lost earlier votes or
    /// acknowledged entries. The process must exit. After the restart the node has no vote until it
    /// has rejoined the group.
    #[error(
        "this node has lost Raft votes or log entries that it had acknowledged; it restarts and rejoins as a new member"
    )]
    PromisesLost,
    /// This node is not the leader, so the call had no effect.
    #[error("{}", describe_leader(.leader.as_deref()))]
    NotLeader {
        /// The name of the leader, if known.
        leader: Option<String>,
    },
    /// A system call failed.
    #[error("system call failed: {}", os_error(.0))]
    System(#[from] std::io::Error),
}

impl Error {
    /// Whether a restart would fail in the same way, so that the operator must act first.
    pub fn is_permanent(&self) -> bool {
        matches!(
            self,
            Self::Format { .. } | Self::Shards { .. } | Self::Node | Self::Lost(_)
        )
    }

    /// Whether data on the disk is corrupt or missing. A restart would find the same data.
    pub(crate) fn is_damage(&self) -> bool {
        match self {
            Self::Database(error) => is_damage(error),
            Self::Log(error) => matches!(
                error,
                raft_log::Error::Damaged(_) | raft_log::Error::Corrupt(_)
            ),
            Self::Damaged(_) | Self::Lost(_) => true,
            _ => false,
        }
    }
}

fn describe_database(error: &fjall::Error) -> String {
    match error {
        fjall::Error::Io(error) | fjall::Error::Storage(fjall::LsmError::Io(error)) => {
            format!("cannot read or write metadata/db: {}", os_error(error))
        }
        _ if is_damage(error) => format!("metadata/db is damaged ({error})"),
        _ => format!("cannot use metadata/db: {error}"),
    }
}

fn describe_log(error: &raft_log::Error) -> String {
    match error {
        raft_log::Error::Io(error) => {
            format!("cannot read or write metadata/log: {}", os_error(error))
        }
        _ => format!("metadata/log is damaged ({error})"),
    }
}

fn describe_leader(leader: Option<&str>) -> String {
    match leader {
        Some(leader) => format!("the shard's leader is node {leader}"),
        None => "the shard has no known leader".into(),
    }
}

/// Whether the error means corrupt data, as opposed to a failure to read it.
fn is_damage(error: &fjall::Error) -> bool {
    use fjall::{Error, LsmError};
    match error {
        Error::Storage(LsmError::Io(_)) | Error::Io(_) => false,
        Error::Poisoned | Error::KeyspaceDeleted | Error::Locked => false,
        // Wrong checksums, magic numbers, structures and versions. This program writes only one
        // version.
        _ => true,
    }
}

impl From<metadata_state::Error> for Error {
    fn from(error: metadata_state::Error) -> Self {
        match error {
            metadata_state::Error::Damaged(what) => Self::Damaged(what),
            // Unwraps a row access error that the conversion below has boxed.
            metadata_state::Error::Rows(error) => match error.downcast::<Self>() {
                Ok(error) => *error,
                Err(error) => Self::Raft(error.to_string()),
            },
        }
    }
}

impl From<Error> for metadata_state::Error {
    fn from(error: Error) -> Self {
        Self::Rows(Box::new(error))
    }
}

impl From<rustix::io::Errno> for Error {
    fn from(errno: rustix::io::Errno) -> Self {
        Self::System(errno.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_corrupt_data_counts_as_damage() {
        let damaged = Error::Database(fjall::Error::InvalidTrailer);
        assert!(damaged.is_damage() && damaged.to_string().contains("is damaged"));
        for other in [
            fjall::Error::Locked,
            fjall::Error::Poisoned,
            fjall::Error::Io(std::io::ErrorKind::StorageFull.into()),
        ] {
            let other = Error::Database(other);
            assert!(!other.is_damage() && !other.to_string().contains("damaged"));
        }
    }
}
