//! Measures the round trip times to the other nodes, so that reads ask the nearest one first and
//! find its connection already open.
//!
//! Writes provide these measurements as a side effect. A node that only reads, such as a gateway,
//! needs explicit probes.

use super::Replication;
use super::transfers::QUERY_TIMEOUT;
use crate::disk::Disk;
use protocol::copies::CopyCall;
use std::rc::Rc;
use std::time::Duration;

/// Interval between probes. Each costs a few bytes per node.
const PROBE_INTERVAL: Duration = Duration::from_secs(60);
/// Interval between probes while some node has no measurement yet.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

impl<D: Disk> Replication<D> {
    /// Runs until the store exits.
    pub(crate) async fn run_measurements(self: Rc<Self>) {
        loop {
            let delay = match self.measure_peers().await {
                true => PROBE_INTERVAL,
                false => RETRY_INTERVAL,
            };
            self.assemblies.remove_abandoned();
            let _ = tokio::time::timeout(delay, self.peers_changed.notified()).await;
        }
    }

    /// Asks every other node once. Returns whether all of them have a measurement.
    pub(super) async fn measure_peers(&self) -> bool {
        let Some(placement) = self.placement() else {
            // There is no placement yet. Try again soon.
            return false;
        };
        let others = (0..).zip(&placement.nodes);
        let others = others.filter(|(node, _)| Some(*node) != placement.own);
        let measured = others.map(|(_, node)| self.measure_peer(&node.name));
        let measured = futures_util::future::join_all(measured).await;
        measured.into_iter().all(|has_measurement| has_measurement)
    }

    /// Sends an empty request.
    pub(super) async fn probe(&self, node: &str) -> bool {
        let call = CopyCall::Lacking { blocks: Vec::new() };
        self.call_peer(node, call, QUERY_TIMEOUT).await.is_ok()
    }

    async fn measure_peer(&self, node: &str) -> bool {
        // The first response includes the time for opening the connection, so it is not measured.
        let is_open = self.transfer_queue(node).round_trip().is_some() || self.probe(node).await;
        is_open && self.query_missing(node, Vec::new()).await.is_ok()
    }
}
