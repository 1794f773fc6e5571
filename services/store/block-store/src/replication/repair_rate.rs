//! The operator's limit on the rate at which a zone sends repairs to other zones.

use super::Replication;
use crate::disk::Disk;
use std::cell::Cell;
use std::num::NonZeroU64;
use std::time::Duration;
use tokio::time::Instant;

/// Unused time of up to this length carries over, because timers fire late.
const BURST: Duration = Duration::from_millis(20);

/// The rate limit, and how much of it this node has used.
#[derive(Default)]
pub(crate) struct RepairRate {
    /// The rate of the whole zone; `None`: no limit.
    pub(crate) bytes_per_second: Cell<Option<NonZeroU64>>,
    /// When the bytes that were admitted so far will have been sent.
    busy_until: Cell<Option<Instant>>,
}

impl<D: Disk> Replication<D> {
    /// Waits until this node may send `bytes` of a repair to `node`. The storage nodes in a zone
    /// share its rate equally. A gateway gets the whole rate.
    pub(super) async fn limit_repair(&self, node: &str, bytes: u32) {
        let limit = &self.repair_rate;
        let (Some(rate), Some(placement)) = (limit.bytes_per_second.get(), self.placement()) else {
            return;
        };
        let (nodes, own) = (&placement.nodes, placement.own);
        let own = own.and_then(|own| nodes.get(usize::from(own)));
        let is_in_zone = |zone: &String| own.is_some_and(|own| own.zone == *zone);
        let zone = || nodes.iter().filter(|one| is_in_zone(&one.zone));
        if zone().any(|one| one.name == node) {
            return;
        }
        let share = rate.get() as f64 / zone().count().max(1) as f64;
        let now = Instant::now();
        let earliest = now.checked_sub(BURST).unwrap_or(now);
        let start = limit.busy_until.get().map_or(now, |end| end.max(earliest));
        let time = Duration::from_secs_f64(f64::from(bytes) / share);
        limit.busy_until.set(Some(start + time));
        if start > now {
            tokio::time::sleep_until(start).await;
        }
    }
}
