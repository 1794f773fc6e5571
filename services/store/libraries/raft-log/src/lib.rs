//! raft-log: the Raft logs of all shards of a node in one sequence of files. A record is
//! acknowledged only once it is durable.
//!
//! Given: a directory ([`Directory`]) and nothing else; [`OnDisk`] is the file system
//! implementation. Calls: nobody.
//!
//! **Segments** have a fixed size. A new segment is filled with zeros once, so that syncing a
//! record changes no file metadata, and is reused when none of its records is needed any more.
//! **Records** have a checksum and a sequence number that is contiguous across segments, and each
//! contains the checksum of the one before. So any gap is detected, and a segment's old content is
//! never mistaken for a record. All shards share one sync. At startup the whole log is read
//! (`recovery.rs` distinguishes an interrupted write from damage).
//!
//! Deliberately absent: any retry after an error, any interpretation of entries and votes.
//!
//! Why not a library: of those on crates.io, `raft-log` and `raft-wal` keep the log of one group,
//! so eight shards would need eight syncs; `open-wal` ends a segment at its first zeros, so it
//! cannot reuse one; `nodedb-wal` writes with io_uring, which metadata's seccomp profile does not
//! allow; `wal-db` leaves votes, truncation and the choice of removable segments to its user, which
//! is most of this crate.
#![forbid(unsafe_code)]

mod entries;
mod files;
mod index;
mod log;
mod record;
mod recovery;
#[cfg(any(test, feature = "simulated"))]
pub mod simulated;
mod sync_marks;
#[cfg(test)]
mod tests;

pub use files::{Directory, File, OnDisk, OnDiskFile};
pub use index::Reader;
pub use log::{DamagedLog, Log};
pub use record::{Purged, ShardState};

use std::fmt;
use std::io;

/// Records that were durable and are now missing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Damage {
    /// The number of the segment in which they are missing.
    pub segment: u64,
    /// The offset in the segment, in bytes.
    pub at: u64,
    /// The number of the first missing record.
    pub first: u64,
    /// The number of the last missing record, if known.
    pub last: Option<u64>,
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = segment_name(self.segment);
        match self.last {
            Some(last) if self.first > 0 => {
                let count = last.saturating_add(1).saturating_sub(self.first);
                let records = if count == 1 {
                    "record is"
                } else {
                    "records are"
                };
                write!(f, "{name} at byte {}: {count} {records} missing", self.at)
            }
            _ => write!(f, "{name}: the file or its first records are missing"),
        }
    }
}

/// Why a log cannot be used. After any error nothing may be written until the log has been
/// reopened.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file could not be read or written.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// Durable records are missing. Never empty.
    #[error("{}", .0.iter().map(Damage::to_string).collect::<Vec<_>>().join("; "))]
    Damaged(Vec<Damage>),
    /// A record in this file is malformed or damaged.
    #[error("{0}: a record is damaged")]
    Corrupt(String),
    /// The log has another format version.
    #[error("unsupported log format version {0}")]
    Version(u32),
    /// A record is too long to be written.
    #[error("a record is too long")]
    TooLong,
}

/// The file name of a segment. Sorting by name sorts by number.
fn segment_name(number: u64) -> String {
    format!("{number:012}")
}

fn segment_number(name: &str) -> Option<u64> {
    let digits = name.len() >= 12 && name.bytes().all(|byte| byte.is_ascii_digit());
    digits.then(|| name.parse().ok()).flatten()
}
