//! Waits briefly for the copies that are still in transit when a commit has its quorum.
//!
//! Between nearby nodes the last copy usually follows within moments. Waiting for it is cheaper than
//! a [pending](super::pending) marker, which costs a file, a sync and a later query to each replica.

use super::transfers::TransferQueue;
use std::cell::Cell;
use std::time::Duration;
use tokio::time::Instant;

/// A commit waits at most this long, and no longer than it has waited for its quorum.
const WAIT_MAX: Duration = Duration::from_millis(25);

/// The time until which one commit would wait for its last copies. Unknown until it has a quorum.
#[derive(Default)]
pub(super) struct GracePeriod(Cell<Option<Instant>>);

impl GracePeriod {
    /// Begins the period of a commit that has sent its copies at `start`. Returns its deadline.
    pub(super) fn begin(&self, start: Instant) -> Instant {
        let end = Instant::now() + start.elapsed().min(WAIT_MAX);
        self.0.set(Some(end));
        end
    }

    /// Records the end of a transfer, whether or not the commit has waited for it.
    pub(super) fn record_transfer(&self, queue: &TransferQueue, has_succeeded: bool) {
        let is_in_time = self.0.get().is_none_or(|end| Instant::now() <= end);
        queue.is_late.set(!(has_succeeded && is_in_time));
    }
}

/// Whether the node is near, and has stored its latest copy in time. So a slow or unresponsive node
/// delays only the commits that first find it late.
pub(super) fn is_worth_waiting_for(queue: &TransferQueue) -> bool {
    !queue.is_late.get() && queue.is_near()
}
