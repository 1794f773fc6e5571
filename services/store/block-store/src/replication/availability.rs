//! Which nodes can take repairs now. Background work skips the others, so that its cost does not
//! grow with what an absent or full node is missing.

use super::Replication;
use super::backlog::{NodeSet, node_set};
use crate::disk::Disk;
use protocol::placement::Placement;
use std::time::Duration;
use tokio::time::Instant;

/// On average, a full node is offered one block in this time.
const REFUSAL_COST: Duration = Duration::from_millis(100);
/// Repairs continue until the refusals add up to this time.
const REFUSAL_BURST: Duration = Duration::from_secs(10);
/// The longest pause of the repairs to a full node.
const PAUSE_MAX: Duration = Duration::from_secs(10 * 60);

impl<D: Disk> Replication<D> {
    /// Whether the node has answered its last call, and is not paused for being full.
    pub(super) fn is_available(&self, node: &str) -> bool {
        let is_far = |until: &Instant| *until > Instant::now() + REFUSAL_BURST;
        !self.transfer_queue(node).is_unreachable.get()
            && !self.full_until.borrow().get(node).is_some_and(is_far)
    }

    /// Whether the node has answered its last call, and has had no space for a repair since `start`.
    pub(super) fn was_full_since(&self, node: &str, start: Instant) -> bool {
        let until = self.full_until.borrow().get(node).copied();
        !self.transfer_queue(node).is_unreachable.get() && until > Some(start)
    }

    pub(super) fn available_nodes(&self, placement: &Placement) -> NodeSet {
        let nodes = (0..).zip(&placement.nodes);
        node_set(nodes.filter_map(|(number, node)| self.is_available(&node.name).then_some(number)))
    }

    /// Sends an empty request to those of `nodes` that have not answered their last call.
    pub(super) async fn probe_unreachable(&self, placement: &Placement, nodes: NodeSet) {
        let silent = (0..).zip(&placement.nodes).filter(|(number, node)| {
            nodes & node_set([*number]) != 0 && self.transfer_queue(&node.name).is_unreachable.get()
        });
        futures_util::future::join_all(silent.map(|(_, node)| self.probe(&node.name))).await;
    }

    /// Records that a node had no space for a repair.
    pub(super) fn record_full(&self, node: &str) {
        let (now, mut nodes) = (Instant::now(), self.full_until.borrow_mut());
        let until = nodes.entry(node.to_owned()).or_insert(now);
        *until = (now.max(*until) + REFUSAL_COST).min(now + PAUSE_MAX);
    }
}
