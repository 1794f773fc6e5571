//! The audit (anti-entropy): compares each partition with its other replicas, and sends them the
//! blocks that they are missing.
//!
//! It compares ids and reads no contents; the scrub checks those. Each node audits its own blocks,
//! so a block that survives on any one node is copied to all replicas, and a replaced disk is
//! filled by the other nodes.

use super::Replication;
use crate::disk::Disk;
use crate::packs::walk::RecordWalk;
use futures_util::stream::{StreamExt, TryStreamExt};
use protocol::block::{BlockError, BlockId, BlockLocation, BlockRef};
use protocol::copies::IDS_MAX;
use protocol::text::count;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

/// Delay after startup, because other tasks are more urgent then.
const START_DELAY: Duration = Duration::from_secs(10);
/// Delay after a placement change, so that it can reach the other nodes.
const PLACEMENT_CHANGE_DELAY: Duration = Duration::from_secs(2);
/// Interval while copies are missing or an audit fails.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// Delay after another node has reported missing blocks. Transfers in progress are complete by
/// then.
const REQUEST_DELAY: Duration = Duration::from_secs(10);
/// Interval while no copies are missing.
const AUDIT_INTERVAL: Duration = Duration::from_secs(6 * 3_600);
/// Partitions that are compared concurrently. One by one, 256 round trips to a distant node would
/// take a minute.
const CONCURRENT_PARTITIONS_MAX: usize = 16;

impl<D: Disk> Replication<D> {
    /// Runs until the store exits.
    pub(crate) async fn run_audits(self: Rc<Self>) {
        let mut delay = START_DELAY;
        loop {
            let due = async {
                tokio::select! {
                    () = tokio::time::sleep(delay) => {}
                    () = self.audit_requested.notified() => tokio::time::sleep(REQUEST_DELAY).await,
                }
            };
            tokio::select! {
                () = due => {}
                () = self.placement_changed.notified() => tokio::time::sleep(PLACEMENT_CHANGE_DELAY).await,
            }
            let Some(placement) = self.placement() else {
                delay = AUDIT_INTERVAL;
                continue;
            };
            delay = match self.audit().await {
                Ok(0) => {
                    self.settled_version.set(placement.version);
                    // Nodes sweep independently. This node still has blocks that the others have
                    // removed, so it audits again soon, at increasing intervals.
                    match self.found_garbage.take() {
                        true => (delay * 2).clamp(RETRY_INTERVAL, AUDIT_INTERVAL),
                        false => AUDIT_INTERVAL,
                    }
                }
                Ok(missing) => {
                    runtime::warn!(
                        "audit: copies of {} are missing; retrying in {} s",
                        count(missing, "block"),
                        RETRY_INTERVAL.as_secs()
                    );
                    RETRY_INTERVAL
                }
                Err(error) => {
                    runtime::warn!("audit failed: {error}");
                    RETRY_INTERVAL
                }
            };
        }
    }

    /// Runs one audit. Returns how many blocks of this node still have missing copies.
    pub(super) async fn audit(&self) -> Result<u64, BlockError> {
        let partitions = futures_util::stream::iter(0..=u8::MAX);
        let audits = partitions.map(|partition| self.audit_partition(partition));
        let missing = audits
            .buffer_unordered(CONCURRENT_PARTITIONS_MAX)
            .try_fold(0, |total, count| std::future::ready(Ok(total + count)))
            .await?;
        Ok(missing + self.audit_packs().await?)
    }

    async fn audit_partition(&self, partition: u8) -> Result<u64, BlockError> {
        // Yield to other tasks between directories.
        tokio::task::yield_now().await;
        let ids = self.files.list_ids(partition)?;
        let Some(replicas) = self.replicas_of(partition).filter(|_| !ids.is_empty()) else {
            return Ok(0);
        };
        if replicas.own_node().is_none() {
            for id in &ids {
                if let Some(length) = self.files.length(id)? {
                    self.strays.borrow_mut().add(*id, length);
                }
            }
        }
        let local_sum = sum(&ids);
        let others = replicas.others().into_iter();
        let sums = others.map(|node| self.query_sum(replicas.name(node), partition));
        let sums = futures_util::future::join_all(sums).await;
        if sums.iter().all(|sum| *sum == Ok(local_sum)) {
            return Ok(0);
        }
        let mut missing = BTreeSet::new();
        for page in ids.chunks(IDS_MAX) {
            let remaining = self.reconcile(page, |id| self.local_block(id)).await;
            missing.extend(remaining.missing);
            self.found_garbage
                .set(self.found_garbage.get() || !remaining.unreferenced.is_empty());
        }
        Ok(missing.len() as u64)
    }

    /// Audits records from before the node joined the cluster. Other nodes address these blocks by
    /// id; this node uses the pack positions that metadata refers to.
    async fn audit_packs(&self) -> Result<u64, BlockError> {
        let mut missing = 0;
        let mut walk = RecordWalk::default();
        loop {
            let mut records = BTreeMap::new();
            while records.len() < IDS_MAX
                && let Some((pack, page, header)) = self.packs.next_record(&mut walk).await?
            {
                let place = BlockLocation::Packed { pack, page };
                let (id, length) = (header.id, header.length);
                records.insert(id, BlockRef { id, length, place });
            }
            if records.is_empty() {
                return Ok(missing);
            }
            let remaining = self
                .reconcile(records.keys(), |id| records.get(id).copied())
                .await;
            missing += remaining.missing.len() as u64;
        }
    }
}

/// See `CopyCall::Sum`.
pub(super) fn sum(ids: &[BlockId]) -> (u64, [u8; 32]) {
    let mut id_xor = [0; 32];
    for id in ids {
        for (sum, byte) in id_xor.iter_mut().zip(id.0) {
            *sum ^= byte;
        }
    }
    (ids.len() as u64, id_xor)
}
