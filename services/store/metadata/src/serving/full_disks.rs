//! Decides whether a shard has room for a write that adds data.

use super::service::Service;
use crate::error::unavailable;
use protocol::metadata::{MetadataError, Operation};
use std::collections::BTreeSet;

impl Service {
    /// The nodes whose metadata disk is full. Releases before 0.4 report only their block-store.
    pub(crate) fn full_nodes(&self) -> BTreeSet<u64> {
        let mut full = self.health.full_nodes();
        full.retain(|node| !self.node_space.reports().contains_key(node));
        &full | &self.node_space.full_nodes()
    }

    /// The error for this operation if it adds data. The leader and a majority of the voters need
    /// free space, or the entry would block the deletions that follow it.
    pub(super) fn space_error(&self, operation: &Operation) -> Option<MetadataError> {
        let is_full = self.space.is_full();
        match self.group(operation) {
            Some(group) if self.node_space.needs_full_voter(group) => Some(MetadataError::Full),
            Some(group) if is_full && self.health.can_hand_over(group, &self.full_nodes()) => Some(
                unavailable("the leader's disk is full and another node is taking over; try again"),
            ),
            _ => is_full.then_some(MetadataError::Full),
        }
    }
}
