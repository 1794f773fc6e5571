//! Pending copies: blocks that were acknowledged before all replicas had them. Each has an empty
//! file with its id in `owed/` until its copies are complete.

use super::Replication;
use super::backlog::PendingBlock;
use super::reconcile::Remaining;
use crate::disk::{Disk, DiskFile, Sync};
use crate::pins::LocalId;
use crate::shared::Shared;
use protocol::block::{BlockError, BlockId, BlockRef};
use protocol::copies::NAMES_MAX;
use rustix::io::Errno;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

/// Interval between two attempts to complete pending copies.
const AGAIN_AFTER: Duration = Duration::from_secs(2);

/// The marks in `owed/`.
pub(crate) struct PendingCopies {
    pub(super) marked: RefCell<BTreeMap<BlockId, PendingBlock>>,
    /// The start of the store, as a time and as the number of its epoch.
    pub(super) started: Instant,
    pub(super) first_epoch: u64,
    /// Callers whose marks are not synced yet.
    unsynced: RefCell<Vec<oneshot::Sender<Result<(), BlockError>>>>,
    syncing: Cell<bool>,
    more: Notify,
}

impl PendingCopies {
    pub(crate) fn open(shared: &Shared) -> Result<Self, Errno> {
        let marks = shared.layout.pending_copies()?.into_iter();
        Ok(Self {
            marked: RefCell::new(marks.map(|id| (id, PendingBlock::default())).collect()),
            started: Instant::now(),
            first_epoch: shared.epochs.now().number,
            unsynced: RefCell::default(),
            syncing: Cell::new(false),
            more: Notify::new(),
        })
    }

    pub(crate) fn count(&self) -> u64 {
        self.marked.borrow().len() as u64
    }

    pub(crate) fn contains(&self, id: &BlockId) -> bool {
        self.marked.borrow().contains_key(id)
    }
}

impl<D: Disk> Replication<D> {
    /// Marks a block that only the nodes `holders` have. The mark is on disk when this returns.
    /// Marks that are made during a sync share the next one.
    pub(super) async fn mark_pending(
        self: &Rc<Self>,
        block: &BlockRef,
        holders: impl IntoIterator<Item = &str>,
    ) -> Result<(), BlockError> {
        let id = &block.id;
        let new = PendingBlock::new(block.length, self.pending.started.elapsed());
        let before = self.pending.marked.borrow_mut().insert(*id, new);
        for node in holders {
            self.note_holder(id, node, true);
        }
        if before.is_none() {
            let made = self.shared.layout.mark_pending(id);
            made.map_err(|errno| self.shared.system("marking a pending copy", errno))?;
        }
        let (synced, waiting) = oneshot::channel();
        self.pending.unsynced.borrow_mut().push(synced);
        if !self.pending.syncing.replace(true) {
            tokio::task::spawn_local(sync_marks(self.clone()));
        }
        self.pending.more.notify_one();
        let lost = || BlockError::Disk("the commit was cancelled".into());
        waiting.await.unwrap_or_else(|_| Err(lost()))
    }

    /// Removes the mark of a block, if it has one.
    pub(super) fn unmark_pending(&self, id: &BlockId) {
        if self.pending.marked.borrow_mut().remove(id).is_some()
            && let Err(errno) = self.shared.layout.unmark_pending(id)
        {
            runtime::warn!("the mark of pending block {id:?} was not removed: {errno}");
        }
    }

    /// Runs for as long as the store does.
    pub(crate) async fn run_pending_copies(self: Rc<Self>) {
        loop {
            if self.pending.count() == 0 {
                self.pending.more.notified().await;
            }
            tokio::time::sleep(AGAIN_AFTER).await;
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
        let marked = self.pending.marked.borrow();
        let from = after.map_or(std::ops::Bound::Unbounded, std::ops::Bound::Excluded);
        let rest = marked.range((from, std::ops::Bound::Unbounded));
        rest.take(NAMES_MAX).map(|(id, _)| *id).collect()
    }

    async fn copy_pending_page(&self, page: Vec<BlockId>) {
        // While a client has pinned the block, its write may still be in progress.
        let idle = |id: &BlockId| !self.shared.pins.borrow().is_pinned(LocalId::File(*id));
        let page: Vec<BlockId> = page.into_iter().filter(idle).collect();
        // Unreferenced blocks need no copies, so their marks are removed, too.
        let Remaining { lacking, .. } = self.reconcile(&page, |id| self.file_here(id)).await;
        for id in page.iter().filter(|id| !lacking.contains(*id)) {
            self.unmark_pending(id);
            // The block may have been kept only until its replicas had it.
            if self.is_stray(id)
                && let Some(block) = self.file_here(id)
            {
                self.strays.borrow_mut().add(*id, block.length);
            }
        }
    }
}

/// Syncs the directory once for all marks that were made before the sync began.
async fn sync_marks<D: Disk>(replication: Rc<Replication<D>>) {
    loop {
        let waiting = std::mem::take(&mut *replication.pending.unsynced.borrow_mut());
        if waiting.is_empty() {
            replication.pending.syncing.set(false);
            return;
        }
        let shared = &replication.shared;
        let synced = match shared.layout.open_pending_directory() {
            Ok(directory) => {
                let _turn = replication.files.syncs.acquire().await;
                let directory = replication.files.disk.adopt(directory);
                let synced = directory.sync(Sync::All).await;
                synced.map_err(|errno| shared.fail("fsync of the marks of pending copies", errno))
            }
            Err(errno) => Err(shared.system("opening the directory of pending copies", errno)),
        };
        for one in waiting {
            let _ = one.send(synced.clone());
        }
    }
}
