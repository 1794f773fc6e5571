//! Errors of opening, reading and writing a shard.

use std::fmt;

/// After most of these errors the process must end. It is restarted and recovers from the disk.
#[derive(Debug)]
pub enum Error {
    /// The database could not be opened, read or written. After a failed write nothing more is
    /// written; the next start reads the actual state from the disk.
    Database(fjall::Error),
    /// A row does not decode: the disk is damaged, or another version of this program wrote the
    /// row. Contains the kind of row.
    Damaged(&'static str),
    /// The data directory has the format of another version of this program.
    Format {
        /// The format of the directory.
        found: u32,
    },
    /// The data directory has another number of shards than the setting.
    Shards {
        /// The number in the setting.
        set: u32,
        /// The number in the directory.
        found: u32,
    },
    /// The data directory belongs to another node. Its groups have that node's number as a member,
    /// and this node has another number.
    Node,
    /// The log could not be opened, read or written. After a failed write nothing more is written,
    /// as for the database.
    Log(raft_log::Error),
    /// Acknowledged data is missing on the disk. Contains a description of the loss and, if no
    /// other node has the data, the operator's options.
    Lost(String),
    /// A group did not start or has ended, or a decision was not reached. Contains the reason.
    Raft(String),
    /// This node voted or acknowledged entries before it detected that it had lost earlier
    /// promises. The process must end. After the restart the node has no vote until it has rejoined
    /// the group.
    Forgotten,
    /// Another node leads, so nothing happened.
    NotLeader {
        /// Its name, if known.
        leader: Option<String>,
    },
    /// A system call failed.
    System(std::io::Error),
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Database(error) if is_damage(error) => {
                write!(f, "metadata/db is damaged ({error})")
            }
            Self::Database(error) => write!(f, "database: {error}"),
            Self::Damaged(what) => write!(f, "damaged row: {what}"),
            Self::Log(raft_log::Error::Io(error)) => write!(f, "log: {error}"),
            Self::Log(error) => write!(f, "metadata/log is damaged ({error})"),
            Self::Lost(what) => f.write_str(what),
            Self::Format { found } => write!(
                f,
                "the data directory has format {found}, and this program knows formats up to {}",
                metadata_state::FORMAT_MAX
            ),
            Self::Shards { set, found } => write!(
                f,
                "the data directory has {found} shards, the setting says {set}: the number cannot be changed"
            ),
            Self::Node => write!(
                f,
                "the data directory belongs to a node with another key: give this node its own key file back, or an empty directory"
            ),
            Self::NotLeader { leader } => match leader {
                Some(leader) => write!(f, "node {leader} leads"),
                None => write!(f, "no node is known to lead"),
            },
            Self::Forgotten => write!(
                f,
                "this node has forgotten what it promised to the others, and starts anew without its vote"
            ),
            Self::Raft(why) => write!(f, "consensus: {why}"),
            Self::System(error) => write!(f, "system: {error}"),
        }
    }
}

impl std::error::Error for Error {}

impl Error {
    /// Whether a restart would fail in the same way, so that the operator must act first.
    pub fn is_lasting(&self) -> bool {
        matches!(
            self,
            Self::Format { .. } | Self::Shards { .. } | Self::Node | Self::Lost(_)
        )
    }

    /// Whether the disk returned other bytes than were written. A restart would read the same
    /// bytes.
    pub(crate) fn is_damage(&self) -> bool {
        match self {
            Self::Database(error) => is_damage(error),
            Self::Log(error) => matches!(
                error,
                raft_log::Error::Damaged(_) | raft_log::Error::Form(_)
            ),
            Self::Damaged(_) | Self::Lost(_) => true,
            _ => false,
        }
    }
}

/// Whether the disk returned other bytes than were written, as opposed to no bytes.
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
            // The rows of a shard fail with this same type, which the conversion below wraps.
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

impl From<fjall::Error> for Error {
    fn from(error: fjall::Error) -> Self {
        Self::Database(error)
    }
}

impl From<raft_log::Error> for Error {
    fn from(error: raft_log::Error) -> Self {
        Self::Log(error)
    }
}

impl From<rustix::io::Errno> for Error {
    fn from(errno: rustix::io::Errno) -> Self {
        Self::System(errno.into())
    }
}

impl From<std::io::Error> for Error {
    fn from(error: std::io::Error) -> Self {
        Self::System(error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_wrong_bytes_count_as_damage() {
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
