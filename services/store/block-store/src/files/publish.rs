//! Gives written files their final names, in groups: commits that arrive while one group is synced
//! form the next group.

use crate::check::Unthrottled;
use crate::disk::{Disk, DiskFile, Sync};
use crate::files::Files;
use crate::pins::LocalId;
use protocol::block::{BlockError, BlockId};
use rustix::io::Errno;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;
use tokio::sync::oneshot;
use tokio::task::JoinSet;

/// The maximum number of files in one group.
const GROUP_FILES_MAX: usize = 256;

/// Files that wait for their final names. There are at most as many as calls in progress.
#[derive(Default)]
pub(crate) struct Publishing {
    waiting: RefCell<VecDeque<Waiting>>,
    running: Cell<bool>,
    /// Blocks whose files have their names, but whose directories are not synced yet.
    unsynced: RefCell<BTreeSet<BlockId>>,
}

impl Publishing {
    /// Whether a power cut could still remove this block's file name.
    pub(crate) fn is_unsynced(&self, id: &BlockId) -> bool {
        self.unsynced.borrow().contains(id)
    }
}

struct Waiting {
    writer: u64,
    id: BlockId,
    answer: oneshot::Sender<Result<(), BlockError>>,
}

impl<D: Disk> Files<D> {
    /// Gives the synced file `writer` the name of block `id`. The name is on disk when this
    /// returns.
    ///
    /// If the block exists already and its bytes match its id, it stays, and the new file is
    /// removed. Otherwise the new file replaces it.
    pub(crate) async fn publish(
        self: &Rc<Self>,
        writer: u64,
        id: BlockId,
    ) -> Result<(), BlockError> {
        let (answer, answered) = oneshot::channel();
        let waiting = Waiting { writer, id, answer };
        self.publishing.waiting.borrow_mut().push_back(waiting);
        if !self.publishing.running.replace(true) {
            tokio::task::spawn_local(publish_groups(self.clone()));
        }
        let lost = || BlockError::Disk("the commit was cancelled".into());
        answered.await.unwrap_or_else(|_| Err(lost()))
    }

    /// Renames one file, or keeps the block that exists already.
    async fn rename(&self, writer: u64, id: &BlockId) -> Result<(), BlockError> {
        let layout = &self.shared.layout;
        match self.named.read_by_id(id).await {
            Err(BlockError::NoSuchBlock | BlockError::Damaged) => {}
            there => {
                self.abandon(writer);
                return there.map(drop);
            }
        }
        let mut renamed = layout.publish(writer, id);
        if renamed == Err(Errno::EXIST) {
            match self.check(id, &Unthrottled).await {
                Ok(_) => {
                    self.abandon(writer);
                    return Ok(());
                }
                // The check has quarantined the old file, or could not read it. The new file
                // replaces it.
                Err(BlockError::Damaged) => {
                    if layout.remove_block(id) == Ok(true) {
                        self.shared.tallies.count_file(id, -1);
                    }
                    renamed = layout.publish(writer, id);
                    if renamed == Err(Errno::EXIST) {
                        let why = format!(
                            "something that cannot be moved has the file name of block {id:?}"
                        );
                        return Err(BlockError::Refused(why));
                    }
                }
                Err(error) => return Err(error),
            }
        }
        renamed.map_err(|errno| self.shared.system("renaming a block's file", errno))?;
        if self.shared.damaged.borrow_mut().remove(&LocalId::File(*id)) {
            layout.mark_repaired(id);
        }
        self.shared.tallies.count_file(id, 1);
        Ok(())
    }

    /// Syncs the directories of a group, with one fsync each.
    async fn sync_directories(self: &Rc<Self>, firsts: BTreeSet<u8>) -> Result<(), BlockError> {
        let mut syncs = JoinSet::new();
        for first in firsts {
            let files = self.clone();
            syncs.spawn_local(async move {
                let _turn = files.syncs.acquire().await;
                let shared = &files.shared;
                let directory = shared
                    .layout
                    .open_block_directory(first)
                    .map_err(|errno| shared.system("opening a directory of blocks", errno))?;
                files
                    .disk
                    .adopt(directory)
                    .sync(Sync::All)
                    .await
                    .map_err(|errno| shared.fail("fsync of a directory", errno))
            });
        }
        let mut result = Ok(());
        while let Some(joined) = syncs.join_next().await {
            let lost = |_| Err(BlockError::Disk("a sync was cancelled".into()));
            result = result.and(joined.unwrap_or_else(lost));
        }
        result
    }
}

async fn publish_groups<D: Disk>(files: Rc<Files<D>>) {
    loop {
        let group: Vec<Waiting> = {
            let mut waiting = files.publishing.waiting.borrow_mut();
            let size = waiting.len().min(GROUP_FILES_MAX);
            waiting.drain(..size).collect()
        };
        if group.is_empty() {
            files.publishing.running.set(false);
            return;
        }
        let mut named = Vec::with_capacity(group.len());
        for Waiting { writer, id, answer } in group {
            files.publishing.unsynced.borrow_mut().insert(id);
            match files.rename(writer, &id).await {
                Ok(()) => named.push((id, answer)),
                // The caller may have disconnected.
                Err(error) => drop(answer.send(Err(error))),
            }
        }
        // Also for blocks that existed before, because their own commits may not be synced yet.
        let firsts = named.iter().map(|(id, _)| id.partition());
        let synced = files.sync_directories(firsts.collect()).await;
        files.publishing.unsynced.borrow_mut().clear();
        for (_, answer) in named {
            let _ = answer.send(synced.clone());
        }
    }
}
