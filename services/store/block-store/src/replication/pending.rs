//! Pending copies: blocks that were acknowledged before all replicas had them. Each has a marker,
//! an empty file in `owed/` named after its id, until its copies are complete.

use super::Replication;
use super::backlog::PendingBlock;
use super::reconcile::Remaining;
use crate::disk::{Disk, DiskFile, SyncMode};
use crate::pins::LocalId;
use crate::shared::{Shared, cancelled};
use protocol::block::{BlockError, BlockId, BlockRef};
use protocol::copies::IDS_MAX;
use protocol::text::os_error;
use rustix::io::Errno;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

/// Interval between two attempts to complete pending copies.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// The markers in `owed/`.
pub(crate) struct PendingCopies {
    pub(super) blocks: RefCell<BTreeMap<BlockId, PendingBlock>>,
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
        let markers = shared.data_dir.pending_copies()?.into_iter();
        Ok(Self {
            blocks: RefCell::new(markers.map(|id| (id, PendingBlock::default())).collect()),
            start_time: Instant::now(),
            first_epoch: shared.epochs.current().number,
            sync_waiters: RefCell::default(),
            is_syncing: Cell::new(false),
            work_signal: Notify::new(),
        })
    }

    pub(crate) fn count(&self) -> u64 {
        self.blocks.borrow().len() as u64
    }

    pub(crate) fn contains(&self, id: &BlockId) -> bool {
        self.blocks.borrow().contains_key(id)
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
        let id = &block.id;
        let new = PendingBlock::new(block.length, self.pending.start_time.elapsed());
        let previous = self.pending.blocks.borrow_mut().insert(*id, new);
        for node in holders {
            self.record_holder(id, node, true);
        }
        if previous.is_none() {
            let result = self.shared.data_dir.mark_pending(id);
            result.map_err(self.shared.on_error("marking a pending copy"))?;
        }
        let (reply, response) = oneshot::channel();
        self.pending.sync_waiters.borrow_mut().push(reply);
        if !self.pending.is_syncing.replace(true) {
            tokio::task::spawn_local(sync_markers(self.clone()));
        }
        self.pending.work_signal.notify_one();
        response.await.map_err(cancelled)?
    }

    /// Removes the marker of a block, if it has one.
    pub(super) fn unmark_pending(&self, id: &BlockId) {
        if self.pending.blocks.borrow_mut().remove(id).is_some()
            && let Err(errno) = self.shared.data_dir.unmark_pending(id)
        {
            runtime::warn!("cannot remove blocks/owed/{id:?}: {}", os_error(&errno));
        }
    }

    /// Runs until the store exits.
    pub(crate) async fn run_pending_copies(self: Rc<Self>) {
        loop {
            if self.pending.count() == 0 {
                self.pending.work_signal.notified().await;
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
            self.copy_pending().await;
        }
    }

    /// Tries once to complete all pending copies.
    pub(super) async fn copy_pending(&self) {
        let mut after = None;
        loop {
            let page = self.pending_after(after);
            let Some(last) = page.last().copied() else {
                return;
            };
            after = Some(last);
            self.copy_pending_page(page).await;
        }
    }

    fn pending_after(&self, after: Option<BlockId>) -> Vec<BlockId> {
        let blocks = self.pending.blocks.borrow();
        let from = after.map_or(std::ops::Bound::Unbounded, std::ops::Bound::Excluded);
        let rest = blocks.range((from, std::ops::Bound::Unbounded));
        rest.take(IDS_MAX).map(|(id, _)| *id).collect()
    }

    async fn copy_pending_page(&self, page: Vec<BlockId>) {
        // While a client has pinned the block, its write may still be in progress.
        let is_unpinned = |id: &BlockId| !self.shared.pins.borrow().is_pinned(LocalId::ById(*id));
        let page: Vec<BlockId> = page.into_iter().filter(is_unpinned).collect();
        // Unreferenced blocks need no copies, so their markers are removed, too.
        let Remaining { missing, .. } = self.reconcile(&page, |id| self.local_block(id)).await;
        for id in page.iter().filter(|id| !missing.contains(*id)) {
            self.unmark_pending(id);
            // The block may have been kept only until its replicas had it.
            if self.is_stray(id)
                && let Some(block) = self.local_block(id)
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
