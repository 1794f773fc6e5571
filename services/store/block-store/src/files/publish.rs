//! Renames written files into place (group commit): commits that arrive while one group is synced
//! form the next group. Each disk has its own groups, so that a slow disk delays no other.

use crate::check::Unthrottled;
use crate::data_dir::{DATA_DIRECTORY, DiskNumber, ExtraDisk, disk_of};
use crate::disk::{Disk, SyncMode};
use crate::files::Files;
use crate::shared::cancelled;
use futures_util::future::join_all;
use protocol::block::{BlockError, BlockId};
use rustix::io::Errno;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use tokio::sync::oneshot;

/// The maximum number of files in one group.
const GROUP_FILES_MAX: usize = 256;

/// Files that are waiting to be renamed into place. Bounded by the number of calls in progress.
#[derive(Default)]
pub(crate) struct PublishQueue {
    /// A disk has an entry while its task runs.
    requests: RefCell<BTreeMap<DiskNumber, VecDeque<PublishRequest>>>,
    /// The blocks of the current groups, whose directories are not synced yet, with their queues.
    unsynced: RefCell<BTreeMap<BlockId, DiskNumber>>,
    /// Like `unsynced`, for the blocks that the mover has copied from a failed disk.
    pub(super) rescued: RefCell<BTreeSet<BlockId>>,
}

impl PublishQueue {
    /// Whether a power cut could still undo the rename of this block's file.
    pub(crate) fn is_unsynced(&self, id: &BlockId) -> bool {
        self.unsynced.borrow().contains_key(id) || self.rescued.borrow().contains(id)
    }

    /// Queues a request. Returns its queue if that needs a task. Concurrent requests for one block
    /// share a queue, so that only one of them replaces a damaged file.
    fn push(&self, request: PublishRequest) -> Option<DiskNumber> {
        let (mut queues, own) = (self.requests.borrow_mut(), disk_of(request.writer));
        let mut others = queues.iter().filter(|(disk, _)| **disk != own);
        let waiting = others.find(|(_, queue)| queue.iter().any(|other| other.id == request.id));
        let running = self.unsynced.borrow().get(&request.id).copied();
        let disk = running.or(waiting.map(|(disk, _)| *disk)).unwrap_or(own);
        let is_new = !queues.contains_key(&disk);
        queues.entry(disk).or_default().push_back(request);
        is_new.then_some(disk)
    }

    /// Begins the next group of a queue. After `None`, its task must exit.
    fn next_group(&self, disk: DiskNumber) -> Option<Vec<PublishRequest>> {
        let mut queues = self.requests.borrow_mut();
        let mut queue = queues.remove(&disk).filter(|queue| !queue.is_empty())?;
        let group = Vec::from_iter(queue.drain(..queue.len().min(GROUP_FILES_MAX)));
        queues.insert(disk, queue);
        self.unsynced
            .borrow_mut()
            .extend(group.iter().map(|request| (request.id, disk)));
        Some(group)
    }
}

struct PublishRequest {
    writer: u64,
    id: BlockId,
    reply: oneshot::Sender<Result<(), BlockError>>,
}

impl<D: Disk> Files<D> {
    /// Renames the synced file `writer` to the path of block `id`. The rename is durable when this
    /// returns.
    ///
    /// If an intact copy already exists, it is kept and the new file is removed. Otherwise the new
    /// file replaces it.
    pub(crate) async fn publish(
        self: &Rc<Self>,
        writer: u64,
        id: BlockId,
    ) -> Result<(), BlockError> {
        let (reply, response) = oneshot::channel();
        if let Some(queue) = self
            .publish_queue
            .push(PublishRequest { writer, id, reply })
        {
            tokio::task::spawn_local(publish_groups(self.clone(), queue));
        }
        response.await.map_err(cancelled)?
    }

    /// Renames one file, or keeps the block that exists already. Returns the disk that has it.
    async fn rename(&self, writer: u64, id: &BlockId) -> Result<DiskNumber, BlockError> {
        let data_dir = &self.shared.data_dir;
        match self.packs.read_by_id(id).await {
            Err(BlockError::NoSuchBlock | BlockError::Damaged) => {}
            existing => {
                self.abandon(writer);
                return existing.map(|_| DATA_DIRECTORY);
            }
        }
        let mut renamed = data_dir.publish(writer, id);
        let find_holder = || {
            let holder = data_dir.disk_with(id);
            holder.map_err(self.shared.on_error("opening a block's file"))
        };
        // Each disk can have a file of the block, and each round checks one.
        for _ in 0..=data_dir.disks.len() {
            if renamed != Err(Errno::EXIST) {
                break;
            }
            let first = find_holder()?;
            let checked = self.check(id, &Unthrottled).await;
            match (checked, find_holder()?) {
                (Ok(_), Some(disk)) => {
                    self.abandon(writer);
                    return Ok(disk);
                }
                // The check could not read the file, and has left it in place.
                (Err(BlockError::Damaged), Some(disk)) if first == Some(disk) => {
                    if data_dir.remove_unreadable(disk, id) == Ok(true) {
                        self.shared.tallies.count_file(id, -1);
                    }
                }
                // The file is quarantined, or its extra disk has failed or has lost it.
                (Err(BlockError::Damaged), _) | (Ok(_) | Err(BlockError::NoSuchBlock), None) => {}
                (Err(error), _) => return Err(error),
            }
            renamed = data_dir.publish(writer, id);
        }
        if renamed == Err(Errno::EXIST) {
            let reason = format!("cannot replace the existing file of block {id:?}");
            return Err(BlockError::Refused(reason));
        }
        renamed.map_err(
            self.shared
                .on_disk_error(disk_of(writer), "renaming a block's file"),
        )?;
        self.shared.mark_intact(id);
        self.shared.tallies.count_file(id, 1);
        self.shared.unchecked.add_id(*id);
        if disk_of(writer) == DATA_DIRECTORY {
            self.shared.move_needed.notify_one();
        }
        Ok(disk_of(writer))
    }

    /// Syncs the directory of `partition` on `disk`.
    pub(super) async fn sync_directory(
        &self,
        disk: DiskNumber,
        partition: u8,
    ) -> Result<(), BlockError> {
        let shared = &self.shared;
        let directory = shared.data_dir.open_block_directory(disk, partition).await;
        let directory =
            directory.map_err(shared.on_disk_error(disk, "opening a directory of blocks"))?;
        let synced = self.sync(&self.adopt(disk, directory), SyncMode::All).await;
        synced.map_err(shared.on_sync_error(disk, "fsync of a directory"))?;
        // After another operation has failed, a successful sync proves nothing.
        let failure = shared.data_dir.extra(disk).and_then(ExtraDisk::failure);
        failure.map_or(Ok(()), |reason| Err(BlockError::Disk(reason.into())))
    }

    /// Syncs the directories of a group, with one fsync each. Returns the errors by disk.
    async fn sync_directories(
        self: &Rc<Self>,
        directories: BTreeSet<(DiskNumber, u8)>,
    ) -> BTreeMap<DiskNumber, BlockError> {
        let syncs = directories.into_iter().map(async |(disk, partition)| {
            let synced = self.sync_directory(disk, partition).await;
            synced.err().map(|error| (disk, error))
        });
        join_all(syncs).await.into_iter().flatten().collect()
    }
}

async fn publish_groups<D: Disk>(files: Rc<Files<D>>, queue: DiskNumber) {
    while let Some(group) = files.publish_queue.next_group(queue) {
        let mut renamed = Vec::with_capacity(group.len());
        for PublishRequest { writer, id, reply } in group {
            match files.rename(writer, &id).await {
                Ok(disk) => renamed.push((disk, id, reply)),
                // The caller may have disconnected.
                Err(error) => drop(reply.send(Err(error))),
            }
        }
        // Sync even for blocks that already existed, because their own commits may not be durable
        // yet.
        let directories = renamed.iter().map(|(disk, id, _)| (*disk, id.partition()));
        let errors = files.sync_directories(directories.collect()).await;
        let unsynced = &files.publish_queue.unsynced;
        unsynced.borrow_mut().retain(|_, disk| *disk != queue);
        for (disk, _, reply) in renamed {
            let _ = reply.send(errors.get(&disk).cloned().map_or(Ok(()), Err));
        }
    }
}
