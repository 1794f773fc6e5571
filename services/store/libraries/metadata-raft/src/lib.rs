//! Consensus on metadata: each shard is a separate Raft group (openraft). All groups of a node
//! share one log and one database.
//!
//! The rest of the service uses [`Consensus`] and does not depend on openraft. A single node is a
//! group with one voter, so single-node tests run the same code as a cluster.
//!
//! A node's *promises* to a group are its votes and its acknowledgements of log entries.

mod batch;
mod data_dir;
mod discard;
mod disk;
pub mod earlier_releases;
mod encoding;
mod error;
mod frozen;
mod full_disk;
mod gaps;
mod gate;
mod group;
mod health;
mod heartbeats;
mod hung_disk;
mod log;
mod marks;
mod members;
mod merger;
mod messages;
mod migration;
mod network;
mod only_voter;
mod overlay;
mod patch;
mod peer_links;
mod progress;
mod promises;
mod queue;
mod read_leases;
mod readmission;
mod recovery;
mod repair;
mod repeats;
mod retention;
mod rules;
mod serving;
mod shard;
pub mod simulation;
mod snapshot;
mod spare;
mod staged;
mod state_machine;
mod store;
mod superblock;
mod tables;
mod transfer;
mod types;
mod window;
mod writer;

#[cfg(test)]
mod tests;

#[cfg(any(test, feature = "testing"))]
pub use disk::pause_time_during_disk_jobs;
pub use error::Error;
pub use frozen::FrozenRows;
pub use gate::PromiseState;
pub use group::Group;
pub use marks::{Mark, Marks};
pub use members::Members;
pub use peer_links::{BusTransport, Connect, PeerLinkError, PeerLinks, PeerTransport};
pub use read_leases::LeasePause;
pub use rules::read;
pub use shard::Shard;
pub use snapshot::{CHUNK_BYTES_MAX, Snapshot, View};
pub use staged::Staged;
pub use store::{LocalNode, Store, raft_id_of};
pub use types::Peer;

use metadata_state::{Command, Outcome, Rows};
use protocol::metadata::Shard as Status;

/// One shard, as the rest of the service uses it.
pub trait Consensus {
    /// The rows of the state.
    type State: Rows;

    /// Commits and applies a command. On return a majority has it on disk, and every later read
    /// sees its effect.
    ///
    /// Fails if this node is not the leader or cannot reach a quorum. After any error except
    /// [`Error::NotLeader`] the command may still take effect. If the process dies during the call,
    /// the command takes effect completely or not at all.
    fn propose(&self, command: Command) -> impl Future<Output = Result<Outcome, Error>>;

    /// Returns the rows, which include the effect of every command acknowledged before this call.
    /// Errors if another node may have become the leader.
    fn read(&self) -> impl Future<Output = Result<&Self::State, Error>>;

    /// Makes these members the voters. They receive the log first, so this may take a long time.
    /// Idempotent.
    fn change_members(&self, members: Vec<(u64, Peer)>) -> impl Future<Output = Result<(), Error>>;

    /// Returns a point-in-time snapshot of the whole state, read in chunks.
    fn snapshot(&self) -> impl Future<Output = Result<View, Error>>;

    /// Returns the shard's status for the operator.
    fn status(&self) -> Status;
}
