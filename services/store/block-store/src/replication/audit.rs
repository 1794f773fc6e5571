//! The audit (anti-entropy): compares each partition with its other replicas, and sends them the
//! blocks that they are missing.
//!
//! It compares ids and reads no contents; the scrub checks those. Each node audits its own blocks,
//! so a block that survives on any one node is copied to all replicas, and a replaced disk is
//! filled by the other nodes.
//!
//! Equal partitions cost one checksum from memory. Unavailable nodes are skipped.

use super::backlog::{NodeSet, node_bit, node_set};
use super::{ReplicaSet, Replication};
use crate::disk::Disk;
use crate::packs::walk::RecordWalk;
use futures_util::stream::{StreamExt, TryStreamExt};
use protocol::block::{BlockError, BlockId, BlockLocation, BlockRef};
use protocol::copies::IDS_MAX;
use protocol::placement::Placement;
use protocol::text::count;
use std::cell::{Cell, RefCell};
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

/// What one audit leaves for the next.
#[derive(Default)]
pub(super) struct AuditState {
    /// An audit has found unreferenced blocks here that other nodes do not have.
    found_garbage: Cell<bool>,
    /// The nodes that may still be missing blocks.
    lagging: RefCell<BTreeSet<String>>,
    /// Whether a move must wait for one of the missing copies.
    delays_move: Cell<bool>,
    /// The placement version under which the standalone packs need no further audit.
    packs_version: Cell<Option<u64>>,
    /// The partition with which the next audit begins. A node that has space only for volumes
    /// pauses the repairs after a few partitions, so each one must have its turn.
    first_partition: Cell<u8>,
}

/// The result for one partition.
#[derive(Default)]
struct PartitionResult {
    /// An estimate of the blocks with missing copies; 0 only if there are none.
    missing: u64,
    /// The replicas that may be missing them.
    lagging: BTreeSet<String>,
}

impl PartitionResult {
    /// Records that a node could not be compared, so it may be missing all `blocks`.
    fn add_unknown(&mut self, node: &str, blocks: u64) {
        self.missing = blocks;
        self.lagging.insert(node.to_owned());
    }

    /// The other replicas that are not lagging.
    fn other_nodes(&self, replicas: &ReplicaSet) -> NodeSet {
        let others = replicas.others().into_iter();
        node_set(others.filter(|node| !self.lagging.contains(replicas.name(*node))))
    }
}

impl<D: Disk> Replication<D> {
    /// Runs until the store exits.
    pub(crate) async fn run_audits(self: Rc<Self>) {
        let mut delay = START_DELAY;
        loop {
            let due = async {
                tokio::select! {
                    () = self.wait_for_next_audit(delay) => {}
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
                    if self.settle(&placement) {
                        // A block that looks like garbage may belong to an upload in progress.
                        delay = Duration::ZERO;
                    }
                    // Nodes sweep independently. This node still has blocks that the others have
                    // removed, so it audits again soon, at increasing intervals.
                    match self.audit_state.found_garbage.take() {
                        true => (delay * 2).clamp(RETRY_INTERVAL, AUDIT_INTERVAL),
                        false => AUDIT_INTERVAL,
                    }
                }
                Ok(missing) => {
                    runtime::warn!(
                        "audit: copies of {} may be missing on {}",
                        count(missing, "block"),
                        Vec::from_iter(self.audit_state.lagging.borrow().clone()).join(", ")
                    );
                    if !self.audit_state.delays_move.get() {
                        self.settle(&placement);
                    }
                    RETRY_INTERVAL
                }
                Err(error) => {
                    runtime::warn!("audit failed: {error}");
                    self.audit_state.lagging.take();
                    RETRY_INTERVAL
                }
            };
        }
    }

    /// Records that this node has sent its blocks, unless it may then leave the cluster with the
    /// only copies on a disk that the audit has skipped. Returns whether the version is new.
    fn settle(&self, placement: &Placement) -> bool {
        let data_dir = &self.shared.data_dir;
        let lacks_disk =
            data_dir.has_missing_disk || data_dir.disks.iter().any(|disk| disk.has_failed());
        let is_leaving = match (placement.own, &placement.next) {
            (Some(own), Some(next)) => !next.iter().any(|nodes| nodes.contains(&own)),
            _ => false,
        };
        if lacks_disk && is_leaving && placement.copies == 1 {
            runtime::warn!(
                "the move waits for a missing or failed disk, which may have the only copies of its blocks; see `trousseau disk list`"
            );
            return false;
        }
        self.settled_version.replace(placement.version) != placement.version
    }

    /// Waits for `delay`, or up to [`AUDIT_INTERVAL`] while only unavailable nodes need repairs.
    async fn wait_for_next_audit(&self, delay: Duration) {
        let can_progress = || {
            let lagging = self.audit_state.lagging.borrow();
            lagging.is_empty() || lagging.iter().any(|node| self.is_available(node))
        };
        let latest = tokio::time::Instant::now() + AUDIT_INTERVAL;
        tokio::time::sleep(delay).await;
        while !can_progress() && tokio::time::Instant::now() < latest {
            tokio::time::sleep(REQUEST_DELAY).await;
        }
    }

    /// Runs one audit. Returns how many blocks of this node still have missing copies.
    pub(super) async fn audit(&self) -> Result<u64, BlockError> {
        let Some(placement) = self.placement() else {
            return Ok(0);
        };
        self.audit_state.lagging.take();
        self.audit_state.delays_move.set(false);
        self.probe_unreachable(&placement, NodeSet::MAX).await;
        // First, because it leaves the records that are also stored by id to their partitions.
        let in_packs = self.audit_packs(placement.version).await?;
        let first = self.audit_state.first_partition.get();
        let partitions = futures_util::stream::iter((first..=u8::MAX).chain(0..first));
        let audits = partitions.map(|partition| self.audit_partition(partition));
        let missing = audits
            .buffer_unordered(CONCURRENT_PARTITIONS_MAX)
            .try_fold(0, |total, count| std::future::ready(Ok(total + count)))
            .await?;
        if missing > 0 {
            // An odd step reaches all partitions.
            let step = CONCURRENT_PARTITIONS_MAX as u8 | 1;
            self.audit_state
                .first_partition
                .set(first.wrapping_add(step));
        }
        Ok(missing + in_packs)
    }

    async fn audit_partition(&self, partition: u8) -> Result<u64, BlockError> {
        // Yield to other tasks between directories.
        tokio::task::yield_now().await;
        let Some(replicas) = self.replicas_of(partition) else {
            return Ok(0);
        };
        // An unread marker may belong to this partition.
        if !self.pending.is_loading.get() {
            self.pending.summaries.borrow_mut().begin_audit(partition);
        }
        let start = tokio::time::Instant::now();
        let result = self.repair_partition(partition, &replicas).await?;
        if result.missing > 0 {
            self.record_lagging(&replicas, &result.lagging, start);
        }
        let (others, complete) = (node_set(replicas.others()), result.other_nodes(&replicas));
        self.pending
            .summaries
            .borrow_mut()
            .end_audit(partition, others, complete);
        self.save_summary(partition)?;
        self.audit_state.lagging.borrow_mut().extend(result.lagging);
        Ok(result.missing)
    }

    /// Makes a move wait for the `lagging` nodes, unless they were full since `start` and are not
    /// needed. A full replica drops the partitions that it loses only after the move.
    fn record_lagging(
        &self,
        replicas: &ReplicaSet,
        lagging: &BTreeSet<String>,
        start: tokio::time::Instant,
    ) {
        let are_full = lagging.iter().all(|node| self.was_full_since(node, start));
        if lagging.is_empty() || !are_full || !replicas.may_move_without(lagging) {
            self.audit_state.delays_move.set(true);
        }
    }

    async fn repair_partition(
        &self,
        partition: u8,
        replicas: &ReplicaSet,
    ) -> Result<PartitionResult, BlockError> {
        let mut result = PartitionResult::default();
        let local_sum @ (blocks, _) = self.partition_sum(partition)?;
        if blocks == 0 {
            return Ok(result);
        }
        let others: Vec<&str> = replicas
            .others()
            .into_iter()
            .map(|node| replicas.name(node))
            .collect();
        let sums = others
            .iter()
            .map(async |node| match self.is_available(node) {
                true => self.query_sum(node, partition).await.ok(),
                false => None,
            });
        let sums = futures_util::future::join_all(sums).await;
        // Replicas repair each other, so strays are needed again only if all have lost their blocks.
        let are_replicas_intact =
            others.len() > 1 && sums.iter().flatten().any(|(count, _)| *count >= blocks);
        let mut differing = Vec::new();
        for (node, sum) in others.into_iter().zip(sums) {
            match sum {
                Some(sum) if sum == local_sum => {}
                Some(_) => differing.push(node),
                None => result.add_unknown(node, blocks),
            }
        }
        let mut candidates = Vec::new();
        if replicas.own_node().is_some() && result.lagging.is_empty() {
            // Another node may have copied this garbage, so that the disks agree again.
            candidates = self.shared.tallies.excluded_in(partition);
        }
        let is_settled = differing.is_empty() && candidates.is_empty();
        if replicas.own_node().is_none() {
            // A move can end without a full replica, so the new ones must confirm every stray.
            if replicas.is_moving() || !self.are_strays_waiting(partition, replicas, &result) {
                candidates = self.files.list_ids(partition)?;
                if are_replicas_intact && !self.pending.summaries.borrow().contains(partition) {
                    let strays = self.strays.borrow();
                    candidates.retain(|id| !strays.is_confirmed(id, replicas));
                }
                self.track_strays(&candidates)?;
            }
        } else if !differing.is_empty() {
            let ids = self.files.list_ids(partition)?;
            for node in &differing {
                match self.find_differences(node, partition, &ids).await {
                    Ok(found) => candidates.extend(found),
                    Err(_) => result.add_unknown(node, blocks),
                }
            }
            candidates.sort_unstable();
            candidates.dedup();
        }
        if is_settled {
            return Ok(result);
        }
        for page in candidates.chunks(IDS_MAX) {
            let remaining = self.reconcile(page, |id| self.local_block(id)).await;
            result.missing = blocks.min(result.missing + remaining.missing.len() as u64);
            for id in page {
                if !remaining.missing.contains(id) && !remaining.unreferenced.contains(id) {
                    self.strays.borrow_mut().confirm(*id, replicas);
                }
            }
            // A node that was not compared keeps the copies that it has confirmed.
            for node in &differing {
                if remaining.nodes.contains(*node)
                    && let Some(placement) = self.placement()
                {
                    let mut summaries = self.pending.summaries.borrow_mut();
                    summaries.remove_holders(partition, node_bit(&placement, node));
                }
            }
            result.lagging.extend(remaining.nodes);
            self.audit_state
                .found_garbage
                .update(|found| found || !remaining.unreferenced.is_empty());
        }
        Ok(result)
    }

    /// Whether a partition of strays has a summary that only unavailable nodes are missing. Such
    /// strays accumulate, and no checksum can confirm them, because the replicas have more blocks.
    fn are_strays_waiting(
        &self,
        partition: u8,
        replicas: &ReplicaSet,
        result: &PartitionResult,
    ) -> bool {
        let available = result.other_nodes(replicas);
        let summaries = self.pending.summaries.borrow();
        let mut groups = summaries.groups().filter(|group| group.0 == partition);
        summaries.contains(partition)
            && !result.lagging.is_empty()
            && groups
                .all(|(_, holders, _)| holders.is_some_and(|holders| available & !holders == 0))
    }

    /// Records blocks of a partition that belongs to other nodes only.
    fn track_strays(&self, ids: &[BlockId]) -> Result<(), BlockError> {
        for id in ids {
            if let Some(length) = self.files.length(id)? {
                self.strays.borrow_mut().add(*id, length);
            }
        }
        Ok(())
    }

    /// Audits records from before the node joined the cluster. Other nodes address these blocks by
    /// id; this node uses the pack positions that metadata refers to.
    ///
    /// The other replicas in turn make this node store the blocks of its partitions by id. From
    /// then on, the audits of the partitions cover them.
    async fn audit_packs(&self, version: u64) -> Result<u64, BlockError> {
        if self.audit_state.packs_version.get() == Some(version) {
            return Ok(0);
        }
        let (mut missing, mut are_covered) = (0, true);
        let mut walk = RecordWalk::default();
        loop {
            let mut records = BTreeMap::new();
            while records.len() < IDS_MAX
                && let Some((pack, page, header)) = self.packs.next_record(&mut walk).await?
            {
                let place = BlockLocation::Packed { pack, page };
                let (id, length) = (header.id, header.length);
                if self.local_block(&id)?.is_none() {
                    are_covered &= self.is_stray(&id);
                    records.insert(id, BlockRef { id, length, place });
                }
            }
            if records.is_empty() {
                let is_done = are_covered && missing == 0 && !walk.has_skipped;
                self.audit_state
                    .packs_version
                    .set(is_done.then_some(version));
                return Ok(missing);
            }
            let start = tokio::time::Instant::now();
            let remaining = self
                .reconcile(records.keys(), |id| Ok(records.get(id).copied()))
                .await;
            missing += remaining.missing.len() as u64;
            for replicas in remaining.missing.iter().filter_map(|id| self.replicas(id)) {
                self.record_lagging(&replicas, &remaining.nodes, start);
            }
            self.audit_state
                .lagging
                .borrow_mut()
                .extend(remaining.nodes);
        }
    }
}
