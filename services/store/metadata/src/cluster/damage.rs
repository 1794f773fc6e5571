//! Finds the objects that this node cannot read, and reports them in the log and in `status`.
//!
//! The block-store knows the unreadable blocks, but not their objects. Finding the objects requires
//! scanning whole shards, so it runs in the background, and only while there is damage.

use crate::block_store;
use crate::garbage::sweep::Sweep;
use crate::proposer::{Failure, Leader, Proposer, search_deadline, unexpected};
use metadata_raft::Group;
use protocol::block::{BlockAnswer, BlockCall, BlockRef, Blocks, LIST_MAX};
use protocol::damage::{Damage, DamagedObject, LISTED_OBJECTS_MAX, SearchPage};
use protocol::metadata::{HEALTH_TIMEOUT_MS, KEY_BYTES_MAX, MetadataError};
use protocol::peers::{PeersAnswer, PeersCall};
use protocol::release;
use runtime::Link;
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

/// The timeout for listing unreadable blocks, and for checking their references.
const STEP_TIMEOUT: Duration = Duration::from_millis(HEALTH_TIMEOUT_MS / 2);
/// How long `status` waits for a new search before it falls back to the previous result.
const SEARCH_TIMEOUT: Duration = Duration::from_millis(400);
/// The interval at which the block-store is polled in the background.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// After expensive work, the task pauses for this multiple of the time that the work took.
const PAUSE_FACTOR: u32 = 10;
/// The delay from startup to the first check for missing blocks.
const FIRST_CHECK_DELAY: Duration = Duration::from_secs(10);
/// The interval between checks for missing blocks: a multiple of their duration, within limits.
const CHECK_INTERVAL_FACTOR: u32 = 10_000;
const CHECK_INTERVAL_MIN: Duration = Duration::from_secs(24 * 3_600);
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(28 * 24 * 3_600);
/// The retry interval after a check fails or finds more blocks than the store can list. A long
/// search for the same blocks is repeated at this interval, too.
const RETRY_INTERVAL: Duration = Duration::from_secs(10 * 60);

/// Tracks the unreadable objects that this node knows about.
pub(crate) struct DamageSearch {
    proposer: Rc<Proposer>,
    blocks: Link<Blocks>,
    sweep: Rc<Sweep>,
    found: watch::Sender<Damage>,
    requested: Notify,
    check_requested: Notify,
    /// The last argument of [`Self::check_if_changed`].
    generations: RefCell<Vec<u64>>,
}

impl DamageSearch {
    pub(crate) fn new(proposer: Rc<Proposer>, blocks: Link<Blocks>, sweep: Rc<Sweep>) -> Self {
        Self {
            proposer,
            blocks,
            sweep,
            found: watch::Sender::default(),
            requested: Notify::new(),
            check_requested: Notify::new(),
            generations: RefCell::default(),
        }
    }

    /// The current unreadable blocks, with the objects that the last search has found. For the
    /// report to another node, which cannot wait for a new search.
    pub(crate) async fn recent(&self) -> Damage {
        match timeout(STEP_TIMEOUT, self.unreadable()).await {
            Ok(Some(blocks)) => self.last_result_for(&blocks),
            _ => self.found.borrow().clone(),
        }
    }

    /// Returns the current damage, waiting only briefly for a new search. If the block-store does
    /// not respond, the known damage is still reported.
    pub(crate) async fn current(&self) -> Damage {
        let Some(blocks) = self.unreadable().await else {
            return self.found.borrow().clone();
        };
        if blocks.is_empty() {
            return Damage::default();
        }
        let mut found = self.found.subscribe();
        self.requested.notify_one();
        let _ = timeout(SEARCH_TIMEOUT, found.changed()).await;
        self.last_result_for(&blocks)
    }

    /// The result of the last search, adjusted to the blocks that are unreadable now.
    fn last_result_for(&self, blocks: &[BlockRef]) -> Damage {
        let mut damage = self.found.borrow().clone();
        let named = damage.named.len();
        let is_unreadable =
            |one: &DamagedObject| blocks.iter().any(|block| block.id == one.block.id);
        damage.named.retain(is_unreadable);
        if damage.named.len() != named || damage.blocks != blocks.len() as u64 {
            (damage.blocks, damage.versions) = (blocks.len() as u64, None);
        }
        damage
    }

    /// Starts a check for missing blocks, because a recovery has excluded nodes.
    pub(crate) fn check_after_recovery(&self) {
        self.check_requested.notify_one();
    }

    /// Starts a check for missing blocks if any store has restarted or lost blocks, according to
    /// their [generations](protocol::backlog::StoreBacklog::generation).
    pub(crate) fn check_if_changed(&self, generations: Vec<u64>) {
        if self.generations.replace(generations) != *self.generations.borrow() {
            self.check_requested.notify_one();
        }
    }

    /// Runs until the service ends.
    pub(crate) async fn run(&self) {
        tokio::join!(self.run_searches(), self.run_checks(), self.watch_disks());
    }

    /// Starts a check for missing blocks when one of the node's extra disks stops working.
    async fn watch_disks(&self) {
        let mut working = Vec::new();
        loop {
            if let Ok(BlockAnswer::Disks(disks)) =
                block_store::ask(&self.blocks, &BlockCall::Disks).await
            {
                let disks = disks.iter().filter(|disk| disk.failure.is_none());
                let before = std::mem::replace(&mut working, disks.map(|disk| disk.id).collect());
                if before.iter().any(|disk| !working.contains(disk)) {
                    self.check_requested.notify_one();
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn run_searches(&self) {
        let mut last_long_search: Option<(Vec<BlockRef>, Instant)> = None;
        loop {
            let _ = timeout(POLL_INTERVAL, self.requested.notified()).await;
            let Some(blocks) = self.unreadable().await else {
                continue;
            };
            if let Some((searched, at)) = &last_long_search
                && *searched == blocks
                && at.elapsed() < RETRY_INTERVAL
            {
                continue;
            }
            let began = Instant::now();
            match self.search(&blocks).await {
                Ok(damage) => self.publish(damage),
                // The search fails if a shard has no leader. `status` reports that separately.
                Err(_) => {
                    sleep(POLL_INTERVAL).await;
                    continue;
                }
            }
            if began.elapsed() > SEARCH_TIMEOUT {
                last_long_search = Some((blocks, Instant::now()));
                sleep(began.elapsed() * PAUSE_FACTOR).await;
            }
        }
    }

    fn publish(&self, damage: Damage) {
        let before = self.found.send_replace(damage.clone());
        for object in &damage.named {
            let name = object.to_string();
            if !before.named.iter().any(|old| old.to_string() == name) {
                runtime::error!(
                    "object {name} cannot be read: no reachable node has an intact copy of block {:?}",
                    object.block.id
                );
            }
        }
        if damage.named.is_empty() && !before.named.is_empty() {
            runtime::info!("no unreadable objects remain");
        }
    }

    /// The blocks that a shard references and that cannot be read here. Blocks whose references
    /// cannot be checked in time count as referenced. `None` if the block-store does not respond.
    async fn unreadable(&self) -> Option<Vec<BlockRef>> {
        let asked = block_store::ask(&self.blocks, &BlockCall::Unreadable);
        let Ok(Ok(BlockAnswer::Unreadable(mut blocks))) = timeout(STEP_TIMEOUT, asked).await else {
            return None;
        };
        let forget_garbage = async {
            let garbage = self.sweep.unreferenced(blocks.clone(), None).await;
            let garbage = garbage.unwrap_or_default();
            if !garbage.is_empty() {
                blocks.retain(|block| !garbage.contains(block));
                let forget = BlockCall::ForgetDamage { blocks: garbage };
                let _ = block_store::ask(&self.blocks, &forget).await;
            }
        };
        let _ = timeout(STEP_TIMEOUT, forget_garbage).await;
        Some(blocks)
    }

    async fn search(&self, blocks: &[BlockRef]) -> Result<Damage, MetadataError> {
        if blocks.is_empty() {
            return Ok(Damage::default());
        }
        let (mut versions, mut named) = (0_u64, Vec::new());
        for group in self.proposer.groups() {
            let mut next = Some(Vec::new());
            while let Some(from) = next {
                let page = self.search_step(group, blocks.to_vec(), from).await?;
                versions = versions.saturating_add(page.versions);
                named.extend(page.named);
                named.truncate(LISTED_OBJECTS_MAX);
                next = page.next;
            }
        }
        Ok(Damage {
            blocks: blocks.len() as u64,
            versions: Some(versions),
            named,
        })
    }

    /// Asks the leader of the shard. Falls back to the local replica if any member may not support
    /// the call.
    async fn search_step(
        &self,
        group: &Group,
        blocks: Vec<BlockRef>,
        from: Vec<u8>,
    ) -> Result<SearchPage, MetadataError> {
        if self.proposer.all_support(release::V0_3) {
            let call = PeersCall::FindObjects {
                shard: group.number(),
                blocks: blocks.clone(),
                from: from.clone(),
            };
            let found = self
                .proposer
                .ask_leader(group, &call, true, search_deadline());
            match found.await? {
                Leader::Answer(PeersAnswer::Objects(page)) if is_bounded(&page.named) => {
                    return Ok(page);
                }
                Leader::Answer(other) => return Err(unexpected(&other)),
                Leader::Here => {}
            }
        }
        Ok(search_locally(group, blocks, from).await?)
    }

    /// Checks for missing blocks. A standalone node verifies that every referenced block is on its
    /// disk, because its scrub reads only the blocks that exist. In a cluster, the comparison with
    /// other nodes finds missing blocks, except those without another copy: in a layout with one
    /// copy, or after a recovery has excluded nodes.
    async fn run_checks(&self) {
        sleep(FIRST_CHECK_DELAY).await;
        let mut is_due = false;
        loop {
            let began = Instant::now();
            is_due |= self.proposer.is_alone();
            is_due = is_due && self.check_references().await.is_none();
            let pause = if is_due {
                RETRY_INTERVAL
            } else {
                (began.elapsed() * CHECK_INTERVAL_FACTOR)
                    .clamp(CHECK_INTERVAL_MIN, CHECK_INTERVAL_MAX)
            };
            if timeout(pause, self.check_requested.notified())
                .await
                .is_ok()
            {
                is_due = true;
                sleep(FIRST_CHECK_DELAY).await;
            }
        }
    }

    /// Looks for referenced blocks that are missing. Returns `None` if the check ended early.
    async fn check_references(&self) -> Option<()> {
        let mut found = 0;
        for group in self.proposer.groups() {
            let mut after = None;
            loop {
                let began = Instant::now();
                let page = group.rows().spawn_read(move |rows| {
                    metadata_state::referenced_blocks(rows, after.as_ref(), LIST_MAX)
                });
                let blocks = page.await.ok()?;
                let Some(last) = blocks.last() else { break };
                after = Some(*last);
                found += self.report_missing(blocks).await?;
                if found >= LIST_MAX {
                    return None;
                }
                sleep(began.elapsed() * PAUSE_FACTOR).await;
            }
        }
        Some(())
    }

    /// Asks the block-store to record which of the blocks are missing. Returns their number.
    async fn report_missing(&self, blocks: Vec<BlockRef>) -> Option<usize> {
        let asked = block_store::ask(&self.blocks, &BlockCall::Missing { blocks }).await;
        let Ok(BlockAnswer::Missing(mut missing)) = asked else {
            return None;
        };
        // Their objects may have been deleted meanwhile.
        let garbage = self.sweep.unreferenced(missing.clone(), None).await.ok()?;
        missing.retain(|block| !garbage.contains(block));
        for block in &missing {
            let open = BlockCall::Open {
                block: *block,
                next: None,
                recheck: true,
            };
            // The store records the failure.
            let _ = block_store::ask(&self.blocks, &open).await;
        }
        Some(missing.len())
    }
}

/// See [`PeersCall::FindObjects`]. Searches this node's copy of the shard.
pub(crate) async fn search_locally(
    group: &Group,
    blocks: Vec<BlockRef>,
    from: Vec<u8>,
) -> Result<SearchPage, Failure> {
    let rows = group.rows();
    let page = rows.spawn_read(move |rows| metadata_state::find_objects(rows, &blocks, &from));
    Ok(page.await?)
}

/// Adds the damage that another node has reported. Both nodes may have counted the same blocks and
/// versions, so the counts are not summed.
pub(crate) fn merge(damage: &mut Damage, other: Damage) {
    if other.blocks == 0 {
        return;
    }
    damage.blocks = damage.blocks.max(other.blocks);
    damage.versions = damage.versions.max(other.versions);
    for object in other.named {
        let name = object.to_string();
        if !damage.named.iter().any(|old| old.to_string() == name) {
            damage.named.push(object);
        }
    }
    damage.named.truncate(LISTED_OBJECTS_MAX);
}

/// Whether a list from another node is within the size limits.
pub(crate) fn is_bounded(named: &[DamagedObject]) -> bool {
    let is_short = |one: &DamagedObject| one.bucket.len().max(one.key.len()) <= KEY_BYTES_MAX;
    named.len() <= LISTED_OBJECTS_MAX && named.iter().all(is_short)
}
