//! Pending copies: blocks that were acknowledged before all replicas had them. Each has a marker,
//! an empty file in `owed/` named after its id, until its copies are complete.
//!
//! Nothing is sent about a block that only unavailable nodes are missing. If there are many such
//! blocks, [summaries](super::summaries) replace their markers.

use super::Replication;
use super::backlog::{NodeSet, OtherReplicas, PendingBlock, Total, node_bit, node_set};
use super::summaries::Summaries;
use crate::data_dir::Markers;
use crate::disk::{Disk, DiskFile, SyncMode};
use crate::pins::LocalId;
use crate::shared::{Shared, cancelled};
use protocol::block::{BlockError, BlockId, BlockRef};
use protocol::copies::IDS_MAX;
use protocol::text::os_error;
use rustix::io::Errno;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

/// Interval between two attempts to complete pending copies.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// While all copies wait for unavailable nodes, the interval grows up to this.
const RETRY_INTERVAL_MAX: Duration = Duration::from_secs(10);
/// The minimum interval between two audits on behalf of summaries.
const AUDIT_INTERVAL: Duration = Duration::from_secs(60);
/// The maximum number of blocks with their own markers. Each takes about 100 bytes of memory.
pub(super) const TRACKED_MAX: usize = if cfg!(test) { 512 } else { 32_768 };
/// When more blocks than this wait for unavailable nodes, they are summarised. That leaves room for
/// the copies that are in transit.
const WAITING_MAX: usize = TRACKED_MAX / 8;

/// The markers in `owed/`.
pub(crate) struct PendingCopies {
    pub(super) blocks: RefCell<BTreeMap<BlockId, PendingBlock>>,
    pub(super) summaries: RefCell<Summaries>,
    /// The markers that the start has not read. Release 0.3 can leave millions.
    unread: Cell<Option<Markers>>,
    /// Whether some of these markers are not in memory yet.
    pub(super) is_loading: Cell<bool>,
    /// The earliest time for the next audit on behalf of summaries.
    next_audit: Cell<Instant>,
    /// When the store started, as an `Instant` and as an epoch number.
    pub(super) start_time: Instant,
    pub(super) first_epoch: u64,
    /// Callers waiting for their markers to be synced.
    sync_waiters: RefCell<Vec<oneshot::Sender<Result<(), BlockError>>>>,
    is_syncing: Cell<bool>,
    work_signal: Notify,
}

impl PendingCopies {
    pub(crate) fn open(shared: &Shared) -> Result<Self, Errno> {
        let (mut blocks, mut summaries) = (BTreeMap::new(), Summaries::default());
        let mut markers = shared.data_dir.pending_markers()?;
        while blocks.len() < TRACKED_MAX
            && let Some(id) = markers.next().transpose()?
        {
            if !summaries.load(&shared.data_dir, id)? {
                blocks.insert(id, PendingBlock::default());
            }
        }
        let is_loading = blocks.len() == TRACKED_MAX;
        Ok(Self {
            blocks: RefCell::new(blocks),
            summaries: RefCell::new(summaries),
            unread: Cell::new(is_loading.then_some(markers)),
            is_loading: Cell::new(is_loading),
            next_audit: Cell::new(Instant::now()),
            start_time: Instant::now(),
            first_epoch: shared.epochs.current().number,
            sync_waiters: RefCell::default(),
            is_syncing: Cell::new(false),
            work_signal: Notify::new(),
        })
    }

    pub(crate) fn count(&self) -> u64 {
        let single = self.blocks.borrow().len() as u64 + u64::from(self.is_loading.get());
        let summaries = self.summaries.borrow();
        summaries
            .groups()
            .fold(single, |all, (.., total)| all.saturating_add(total.blocks))
    }

    /// Whether copies of this block may be pending.
    pub(crate) fn contains(&self, id: &BlockId) -> bool {
        self.is_loading.get()
            || self.blocks.borrow().contains_key(id)
            || self.summaries.borrow().contains(id.partition())
    }

    /// Records a block, in a summary if necessary. The caller syncs the directory.
    fn insert(&self, shared: &Shared, id: &BlockId, block: PendingBlock) -> Result<(), Errno> {
        let mut blocks = self.blocks.borrow_mut();
        if !blocks.contains_key(id) {
            if blocks.len() >= TRACKED_MAX {
                let mut summaries = self.summaries.borrow_mut();
                summaries.add(id.partition(), block.known_holders(), block.total());
                return summaries.save(&shared.data_dir, id.partition());
            }
            shared.data_dir.mark_pending(id)?;
        }
        blocks.insert(*id, block);
        Ok(())
    }
}

impl<D: Disk> Replication<D> {
    /// Creates the marker for a block that so far only `holders` have. The marker is on disk when
    /// this returns. Markers that are created during a sync share the next sync.
    pub(super) async fn mark_pending(
        self: &Rc<Self>,
        block: &BlockRef,
        holders: impl IntoIterator<Item = &str>,
    ) -> Result<(), BlockError> {
        let holders = self.placement().map_or(0, |placement| {
            holders
                .into_iter()
                .fold(0, |all, node| all | node_bit(&placement, node))
        });
        let new = PendingBlock::new(block.length, holders, self.pending.start_time.elapsed());
        let result = self.pending.insert(&self.shared, &block.id, new);
        result.map_err(self.shared.on_error("marking a pending copy"))?;
        self.pending.work_signal.notify_one();
        self.await_marker_sync().await
    }

    /// Marks a block whose repair was skipped as garbage, and that has gained a reference within
    /// `age`. The next round finds its length and holders. The marker needs no sync, because an
    /// audit follows each start.
    pub(super) fn restore_marker(&self, id: &BlockId, age: Duration) {
        if self.pending.blocks.borrow().contains_key(id) {
            return;
        }
        let block = PendingBlock::new(0, 0, self.pending.start_time.elapsed().saturating_sub(age));
        match self.pending.insert(&self.shared, id, block) {
            Ok(()) => self.pending.work_signal.notify_one(),
            Err(_) => self.request_audit(),
        }
    }

    async fn await_marker_sync(self: &Rc<Self>) -> Result<(), BlockError> {
        let (reply, response) = oneshot::channel();
        self.pending.sync_waiters.borrow_mut().push(reply);
        if !self.pending.is_syncing.replace(true) {
            tokio::task::spawn_local(sync_markers(self.clone()));
        }
        response.await.map_err(cancelled)?
    }

    /// Removes the marker of a block, if it has one.
    pub(super) fn unmark_pending(&self, id: &BlockId) {
        if self.pending.blocks.borrow_mut().remove(id).is_some() {
            self.remove_marker(id);
        }
    }

    fn remove_marker(&self, id: &BlockId) {
        if let Err(errno) = self.shared.data_dir.unmark_pending(id) {
            runtime::warn!("cannot remove blocks/owed/{id:?}: {}", os_error(&errno));
        }
    }

    /// Runs until the store exits.
    pub(crate) async fn run_pending_copies(self: Rc<Self>) {
        let retries = async {
            let mut last_work = Instant::now();
            loop {
                if self.pending.count() == 0 {
                    self.pending.work_signal.notified().await;
                    last_work = Instant::now();
                }
                let delay = (last_work.elapsed() / 16).clamp(RETRY_INTERVAL, RETRY_INTERVAL_MAX);
                tokio::time::sleep(delay).await;
                if self.copy_pending().await {
                    last_work = Instant::now();
                }
            }
        };
        tokio::join!(retries, self.load_unread_markers());
    }

    /// Summarises the markers that the start has not read.
    pub(super) async fn load_unread_markers(self: &Rc<Self>) {
        let Some(markers) = self.pending.unread.take() else {
            return;
        };
        let mut page = Vec::new();
        for marker in markers {
            match marker.and_then(|id| self.load_marker(id)) {
                Ok(id) => page.extend(id),
                Err(errno) => drop(self.shared.io_error("reading the pending copies", errno)),
            }
            if page.len() == WAITING_MAX {
                self.replace_markers(&std::mem::take(&mut page)).await;
            }
            tokio::task::yield_now().await;
        }
        self.replace_markers(&page).await;
        self.pending.is_loading.set(false);
    }

    /// Adds a marker to the summaries. Returns it if it is no longer needed.
    fn load_marker(&self, id: BlockId) -> Result<Option<BlockId>, Errno> {
        let mut summaries = self.pending.summaries.borrow_mut();
        if summaries.load(&self.shared.data_dir, id)?
            || self.pending.blocks.borrow().contains_key(&id)
        {
            return Ok(None);
        }
        let Ok(local) = self.local_block(&id) else {
            return Ok(None);
        };
        if let Some(block) = local {
            let total = Total {
                blocks: 1,
                bytes: block.length.into(),
                written_s: 0,
            };
            summaries.add(id.partition(), None, total);
        }
        Ok(Some(id))
    }

    /// Tries once to complete the pending copies for the available nodes. Returns whether there
    /// were any.
    pub(super) async fn copy_pending(self: &Rc<Self>) -> bool {
        let Some(placement) = self.placement() else {
            return false;
        };
        let (others, mut wanted) = (OtherReplicas::new(&placement), 0);
        self.visit_pending(|partition, holders, _, _| wanted |= others.missing(partition, holders));
        self.probe_unreachable(&placement, wanted).await;
        // If the placement has changed meanwhile, this round may defer the wrong blocks. It
        // completes none by mistake.
        let available = self.available_nodes(&placement);
        let is_due = |partition, holders: Option<NodeSet>| {
            let missing = others.missing(partition, holders);
            holders.is_none() || missing == 0 || missing & available != 0
        };
        let (mut due, mut waiting) = (Vec::new(), Vec::new());
        for (id, block) in self.pending.blocks.borrow().iter() {
            match is_due(id.partition(), block.known_holders()) {
                true => due.push(*id),
                false => waiting.push(*id),
            }
        }
        let needs_audit = self
            .pending
            .summaries
            .borrow()
            .groups()
            .any(|(partition, holders, _)| is_due(partition, holders));
        if needs_audit
            && !self.pending.is_loading.get()
            && self.pending.next_audit.get() <= Instant::now()
        {
            self.pending.next_audit.set(Instant::now() + AUDIT_INTERVAL);
            self.request_audit();
        }
        if waiting.len() > WAITING_MAX {
            self.summarise(&waiting).await;
        }
        for page in due.chunks(IDS_MAX) {
            self.copy_pending_page(page).await;
        }
        !due.is_empty()
    }

    /// Moves blocks to the summaries of their partitions.
    async fn summarise(self: &Rc<Self>, ids: &[BlockId]) {
        for id in ids {
            let block = self.pending.blocks.borrow_mut().remove(id);
            if let Some(block) = block {
                let mut summaries = self.pending.summaries.borrow_mut();
                summaries.add(id.partition(), block.known_holders(), block.total());
            }
        }
        self.replace_markers(ids).await;
    }

    /// Removes the markers of summarised blocks, once their summaries are on disk. After an error
    /// they stay for the next start.
    async fn replace_markers(self: &Rc<Self>, ids: &[BlockId]) {
        let partitions = BTreeSet::from_iter(ids.iter().map(BlockId::partition));
        let saved = partitions
            .into_iter()
            .try_for_each(|partition| self.save_summary(partition));
        if saved.is_err() || self.await_marker_sync().await.is_err() {
            return;
        }
        for id in ids {
            // A write may have marked the block again.
            if !self.pending.blocks.borrow().contains_key(id) {
                self.remove_marker(id);
            }
            tokio::task::yield_now().await;
        }
    }

    pub(super) fn save_summary(&self, partition: u8) -> Result<(), BlockError> {
        let saved = self
            .pending
            .summaries
            .borrow_mut()
            .save(&self.shared.data_dir, partition);
        saved.map_err(self.shared.on_error("marking pending copies"))
    }

    /// Whether a replica has yet to confirm a compared block. A replica that has confirmed it may
    /// be absent by now. If the holders are still unknown, the marker has outlived its block.
    fn is_owed(&self, id: &BlockId) -> bool {
        let holders = self
            .pending
            .blocks
            .borrow()
            .get(id)
            .and_then(|block| block.known_holders());
        holders
            .zip(self.replicas(id))
            .is_some_and(|(holders, replicas)| node_set(replicas.others()) & !holders != 0)
    }

    async fn copy_pending_page(&self, page: &[BlockId]) {
        // While a client has pinned the block, its write may still be in progress.
        let is_unpinned = |id: &BlockId| !self.shared.pins.borrow().is_pinned(LocalId::ById(*id));
        let page: Vec<BlockId> = page.iter().copied().filter(is_unpinned).collect();
        let remaining = self.reconcile(&page, |id| self.local_block(id)).await;
        // Unreferenced blocks need no copies, so their markers are removed, too.
        let is_done = |id: &&BlockId| {
            !remaining.missing.contains(id)
                || remaining.unreferenced.contains(id)
                || !self.is_owed(id)
        };
        for id in page.iter().filter(is_done) {
            self.unmark_pending(id);
            // The block may have been kept only until its replicas had it.
            if self.is_stray(id)
                && let Ok(Some(block)) = self.local_block(id)
            {
                self.strays.borrow_mut().add(*id, block.length);
            }
        }
    }
}

/// Syncs the directory once for all markers that were created before the sync began.
async fn sync_markers<D: Disk>(replication: Rc<Replication<D>>) {
    loop {
        let waiters = std::mem::take(&mut *replication.pending.sync_waiters.borrow_mut());
        if waiters.is_empty() {
            replication.pending.is_syncing.set(false);
            return;
        }
        let shared = &replication.shared;
        let synced = match shared.data_dir.open_pending_directory() {
            Ok(directory) => {
                let _permit = replication.files.syncs.acquire().await;
                let directory = replication.files.disk.adopt(directory);
                let synced = directory.sync(SyncMode::All).await;
                synced.map_err(shared.on_fatal_error("fsync of the directory of pending copies"))
            }
            Err(errno) => Err(shared.io_error("opening the directory of pending copies", errno)),
        };
        for waiter in waiters {
            let _ = waiter.send(synced.clone());
        }
    }
}
