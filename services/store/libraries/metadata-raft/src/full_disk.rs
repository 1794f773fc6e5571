//! Pauses the replication to a node whose disk is nearly full, because its database would fail.
//! The metadata service decides when. A paused replica still votes and answers heartbeats.

use super::group::{Group, raft_error};
use super::retention::free_bytes;
use crate::Error;
use std::cell::RefCell;
use std::collections::BTreeSet;

/// The nodes that accept no entries and no snapshots of one shard. May include this node.
#[derive(Default)]
pub(crate) struct PausedNodes(RefCell<BTreeSet<u64>>);

impl PausedNodes {
    /// Fails if the node is paused. The sender checks this too, so that it wastes no bandwidth.
    pub(crate) fn check(&self, node: u64) -> Result<(), Error> {
        match self.0.borrow().contains(&node) {
            true => Err(raft_error("the metadata disk is full")),
            false => Ok(()),
        }
    }
}

impl Group {
    /// Pauses or resumes the replication to a node, which may be this one.
    pub fn set_paused(&self, node: u64, is_paused: bool) {
        let mut paused = self.shard.paused.0.borrow_mut();
        match is_paused {
            true => paused.insert(node),
            false => paused.remove(&node),
        };
    }

    /// Whether the replication to this node is paused.
    pub fn is_paused(&self) -> bool {
        self.shard.paused.0.borrow().contains(&self.node)
    }

    /// Whether this node has received a snapshot, and the disk still has no space to install it.
    pub fn lacks_space_for_snapshot(&self) -> bool {
        let needed = &self.shard.install_needs_bytes;
        if needed.get() > 0
            && free_bytes(self.shard.disk.state()).is_ok_and(|free| free >= needed.get())
        {
            needed.set(0);
        }
        needed.get() > 0
    }

    /// Whether this node has begun to receive a snapshot, and has applied nothing since.
    pub fn has_unfinished_snapshot(&self) -> bool {
        self.staged_at.get() == Some(self.shard.applied_index())
    }
}
