//! Appends records to the newest pack in groups: blocks that arrive while one group is synced form
//! the next group. Each group takes one write and one fdatasync.

use super::indexed::ReclaimQueue;
use super::{Pack, PackCache, Packs, offset};
use crate::data_dir::PackKind;
use crate::disk::{Disk, DiskFile, SyncMode};
use crate::index::Index;
use crate::pack_format::{HEAD_PAGES, Header, PAGE_BYTES, PackKey, encode_head, record_pages};
use crate::pins::{LocalId, SessionId};
use crate::shared::{Shared, cancelled};
use protocol::block::{BlockError, BlockId, BlockLocation, BlockRef, HashKey, PACKED_BYTES_MAX};
use rustix::fs::FallocateFlags;
use rustix::io::Errno;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, timeout_at};

/// The largest pack in bytes.
/// Simulated clusters keep hundreds of packs in memory, so packs are smaller in tests.
const PACK_BYTES_MAX: u64 = if cfg!(test) { 4 } else { 64 } * 1024 * 1024;
/// The smallest useful pack in bytes. With less free space the disk counts as full.
const PACK_BYTES_MIN: u64 = 512 * 1024;
/// A pack takes at most 1/N of the file system.
const DISK_SIZE_DIVISOR: u64 = 256;
/// A pack takes at most 1/N of the free space.
const FREE_SPACE_DIVISOR: u64 = 4;
/// The largest group in pages (1 MiB).
const GROUP_PAGES_MAX: u32 = 256;
/// A buffer of up to this size is kept for the next group, in bytes.
const RETAINED_BUFFER_BYTES_MAX: usize = 256 * 1024;

/// In a cluster, how long a group waits for its next block.
const GAP_MAX: Duration = Duration::from_millis(1);
/// How long a group waits while further blocks keep arriving.
const GATHER_MAX: Duration = Duration::from_millis(5);

/// The blocks waiting to be appended (bounded by the calls in progress), and the write position.
pub(crate) struct AppendQueue<F> {
    requests: RefCell<VecDeque<AppendRequest>>,
    added: Notify,
    /// The blocks of the last group, plus those that arrived during its sync.
    recent_writers: Cell<usize>,
    is_running: Cell<bool>,
    pub(super) position: RefCell<Option<WritePosition<F>>>,
    buffer: RefCell<Vec<u8>>,
}

struct AppendRequest {
    /// The connection that pins the record; `None` if the caller has pinned the block's id.
    session: Option<SessionId>,
    id: BlockId,
    key: HashKey,
    bytes: Vec<u8>,
    reply: oneshot::Sender<Result<BlockRef, BlockError>>,
}

/// The pack that records are appended to.
pub(crate) struct WritePosition<F> {
    pub(crate) pack: Rc<Pack<F>>,
    /// The page for the next group.
    pub(crate) page: u32,
    /// The number of the next group.
    pub(crate) group: u64,
}

/// One group that is being written.
struct Group<F> {
    pack: Rc<Pack<F>>,
    page: u32,
    bytes: Vec<u8>,
    end: u32,
    replies: Vec<(BlockRef, oneshot::Sender<Result<BlockRef, BlockError>>)>,
}

impl<F> AppendQueue<F> {
    fn new() -> Self {
        Self {
            requests: RefCell::default(),
            added: Notify::new(),
            recent_writers: Cell::new(0),
            is_running: Cell::new(false),
            position: RefCell::default(),
            buffer: RefCell::default(),
        }
    }

    fn add(&self, request: AppendRequest) {
        self.requests.borrow_mut().push_back(request);
        self.added.notify_waiters();
    }

    /// Waits for one block of each recent writer, as long as blocks keep arriving. A single writer
    /// never waits.
    async fn gather(&self) {
        let end = Instant::now() + GATHER_MAX;
        while !self.is_complete() {
            let until = end.min(Instant::now() + GAP_MAX);
            if timeout_at(until, self.added.notified()).await.is_err() {
                return;
            }
        }
    }

    fn is_complete(&self) -> bool {
        let requests = self.requests.borrow();
        let bytes: usize = requests.iter().map(|request| request.bytes.len()).sum();
        requests.len() >= self.recent_writers.get()
            || bytes >= (GROUP_PAGES_MAX as usize * PAGE_BYTES - PACKED_BYTES_MAX)
    }

    /// Sets the position for the next group.
    pub(super) fn resume_at(&self, position: WritePosition<F>) {
        self.position.replace(Some(position));
    }

    /// The page after the last synced record, if records are appended to pack `number`.
    pub(super) fn end_page(&self, number: u32) -> Option<u32> {
        let position = self.position.borrow();
        let position = position.as_ref().filter(|at| at.pack.number == number)?;
        Some(position.page)
    }
}

impl<D: Disk> Packs<D> {
    pub(super) fn new(
        disk: D,
        shared: Rc<Shared>,
        kind: PackKind,
        index: Option<Index<D>>,
        numbers: impl IntoIterator<Item = u32>,
    ) -> Self {
        let cache = PackCache {
            packs: BTreeMap::new(),
            clock: 0,
        };
        Self {
            reclaim_queue: ReclaimQueue::new(&shared),
            next_number_min: Cell::new(0),
            disk,
            shared,
            kind,
            index,
            numbers: RefCell::new(numbers.into_iter().collect()),
            cache: RefCell::new(cache),
            append_queue: AppendQueue::new(),
            warned_no_hole_punching: Cell::new(false),
            torn_blocks: RefCell::default(),
        }
    }

    /// Appends a block, whose bytes match its id, and pins it for `session`. The record is on disk
    /// when this returns.
    pub(crate) async fn append(
        self: &Rc<Self>,
        session: Option<SessionId>,
        id: BlockId,
        key: HashKey,
        bytes: Vec<u8>,
    ) -> Result<BlockRef, BlockError> {
        let (reply, response) = oneshot::channel();
        self.append_queue.add(AppendRequest {
            session,
            id,
            key,
            bytes,
            reply,
        });
        if !self.append_queue.is_running.replace(true) {
            tokio::task::spawn_local(append_groups(self.clone()));
        }
        response.await.map_err(cancelled)?
    }

    /// The next group; `None` if the queue is empty, or if the pack has no space for the first
    /// block.
    fn next_group(&self) -> Option<Group<D::File>> {
        let mut requests = self.append_queue.requests.borrow_mut();
        let guard = self.append_queue.position.borrow();
        let position = guard.as_ref()?;
        let space = position.pack.pages.get().saturating_sub(position.page);
        let mut group = Group {
            pack: position.pack.clone(),
            page: position.page,
            bytes: self.append_queue.buffer.take(),
            end: position.page,
            replies: Vec::new(),
        };
        while let Some(first) = requests.front() {
            let length = u32::try_from(first.bytes.len()).unwrap_or(u32::MAX);
            let pages = group.end - group.page + record_pages(length);
            if pages > space || (pages > GROUP_PAGES_MAX && !group.replies.is_empty()) {
                break;
            }
            let Some(next) = requests.pop_front() else {
                break;
            };
            let header = Header {
                group: position.group,
                length,
                id: next.id,
                key: next.key,
            };
            let (pack, page) = (position.pack.number, group.end);
            header.encode_into(&mut group.bytes, &position.pack.key, pack, page);
            group.bytes.extend_from_slice(&next.bytes);
            group.end = group.page + pages;
            group.bytes.resize(pages as usize * PAGE_BYTES, 0);
            // Pinned before it is written, so that no sweep mistakes the new record for garbage.
            if let Some(session) = next.session {
                let mut pins = self.shared.pins.borrow_mut();
                pins.pin(session, LocalId::Record { pack, page });
            }
            let block = BlockRef {
                id: next.id,
                length,
                place: BlockLocation::Packed { pack, page },
            };
            group.replies.push((block, next.reply));
        }
        if group.replies.is_empty() {
            self.append_queue.buffer.replace(group.bytes);
            return None;
        }
        Some(group)
    }

    /// Writes and syncs one group, then replies to its callers.
    async fn write(self: &Rc<Self>, group: Group<D::File>) {
        let (written, mut bytes) = group
            .pack
            .file
            .write_at(group.bytes, offset(group.page))
            .await;
        let mut result = match written {
            // Happens only if the file system cannot reserve space. The next group overwrites this
            // one.
            Err(errno @ (Errno::NOSPC | Errno::DQUOT)) => {
                Err(self.shared.io_error("writing to a pack", errno))
            }
            Err(errno) => Err(self.shared.fatal_error("writing to a pack", errno)),
            Ok(()) => self.sync(&group.pack).await,
        };
        self.shared
            .data_dir
            .measure_pack(self.kind, group.pack.number);
        if let Some(position) = self.append_queue.position.borrow_mut().as_mut() {
            position.group += 1;
            if result.is_ok() {
                position.page = group.end;
            }
        }
        if result.is_ok() {
            // No other task runs between the two updates. So all records before `position.page` are
            // in the index.
            result = self.index_records(group.replies.iter().map(|(block, _)| block));
        }
        let writers = group.replies.len() + self.append_queue.requests.borrow().len();
        self.append_queue.recent_writers.set(writers);
        for (block, reply) in group.replies {
            let _ = reply.send(result.clone().map(|()| block)); // the caller may have disconnected
        }
        bytes.clear();
        bytes.shrink_to(RETAINED_BUFFER_BYTES_MAX);
        self.append_queue.buffer.replace(bytes);
    }

    /// Syncs the pack. All records are on disk when this returns, and the pack has not been
    /// unlinked.
    async fn sync(&self, pack: &Pack<D::File>) -> Result<(), BlockError> {
        let synced = pack.file.sync(SyncMode::Data).await;
        synced.map_err(self.shared.on_fatal_error("fdatasync of a pack"))?;
        // If the file was deleted externally, its records are lost. The next start begins a new
        // pack.
        match rustix::fs::fstat(&pack.file) {
            Ok(stat) if stat.st_nlink == 0 => Err(self
                .shared
                .fatal_error("the current pack was deleted externally", Errno::NOENT)),
            _ => Ok(()),
        }
    }

    /// Closes the current pack, frees its unused space, and begins a new one.
    async fn begin_pack(&self) -> Result<(), BlockError> {
        if let Some(old) = self.append_queue.position.take() {
            old.pack.pages.set(old.page);
            rustix::fs::ftruncate(&old.pack.file, offset(old.page))
                .map_err(self.shared.on_error("truncating a pack"))?;
            self.shared
                .data_dir
                .measure_pack(self.kind, old.pack.number);
            let synced = old.pack.file.sync(SyncMode::All).await;
            synced.map_err(self.shared.on_fatal_error("fsync of a pack"))?;
        }
        let bytes = pack_bytes(self.shared.space()?).ok_or(BlockError::Full)?;
        let highest = self.numbers.borrow().last().copied();
        let number = match highest {
            None => 0,
            Some(number) => number
                .checked_add(1)
                .ok_or_else(|| BlockError::Refused("no pack numbers are left".into()))?,
        };
        let number = number.max(self.next_number_min.get());
        let pack = match self.create_pack(number, bytes).await {
            Ok(pack) => Rc::new(pack),
            Err(error) => {
                // The new pack has no records.
                let _ = self.shared.data_dir.remove_pack(self.kind, number);
                return Err(error);
            }
        };
        self.numbers.borrow_mut().insert(number);
        self.cache.borrow_mut().insert(pack.clone());
        self.append_queue.position.replace(Some(WritePosition {
            pack,
            page: HEAD_PAGES,
            group: 1,
        }));
        Ok(())
    }

    /// Creates a pack with its head. The file and its directory entry are synced before the first
    /// record is written.
    async fn create_pack(&self, number: u32, bytes: u64) -> Result<Pack<D::File>, BlockError> {
        let shared = &self.shared;
        let data_dir = &shared.data_dir;
        let file = data_dir
            .create_pack(self.kind, number)
            .map_err(shared.on_error("creating a pack"))?;
        let file = self.disk.adopt(file);
        match file.fallocate(FallocateFlags::empty(), 0, bytes).await {
            Err(Errno::OPNOTSUPP) => rustix::fs::ftruncate(&file, bytes),
            other => other,
        }
        .map_err(shared.on_error("reserving space for a pack"))?;
        data_dir.measure_pack(self.kind, number);
        let key = PackKey(runtime::random());
        let (written, _) = file.write_at(encode_head(number, &key), 0).await;
        written.map_err(shared.on_error("writing a pack header"))?;
        let synced = file.sync(SyncMode::All).await;
        synced.map_err(shared.on_fatal_error("fsync of a pack"))?;
        let directory = data_dir
            .open_packs_directory(self.kind)
            .map_err(shared.on_error("opening the directory of packs"))?;
        let synced = self.disk.adopt(directory).sync(SyncMode::All).await;
        synced.map_err(shared.on_fatal_error("fsync of the packs' directory"))?;
        Ok(Pack {
            number,
            file,
            key,
            pages: Cell::new(u32::try_from(bytes / PAGE_BYTES as u64).unwrap_or(0)),
        })
    }

    /// Fails all waiting callers with this error.
    fn fail_all(&self, error: &BlockError) {
        let requests = std::mem::take(&mut *self.append_queue.requests.borrow_mut());
        for AppendRequest { reply, .. } in requests {
            let _ = reply.send(Err(error.clone()));
        }
    }
}

async fn append_groups<D: Disk>(packs: Rc<Packs<D>>) {
    loop {
        if packs.append_queue.requests.borrow().is_empty() {
            packs.append_queue.is_running.set(false);
            return;
        }
        // In a cluster, the blocks arrive one by one from several nodes.
        if packs.index.is_some() {
            packs.append_queue.gather().await;
        }
        let result = match packs.next_group() {
            Some(group) if packs.shared.ensure_healthy().is_ok() => {
                packs.write(group).await;
                packs.flush_full_index().await
            }
            Some(group) => {
                drop(group); // this fails its callers
                packs.shared.ensure_healthy()
            }
            None => packs.begin_pack().await,
        };
        if let Err(error) = result {
            packs.fail_all(&error);
        }
    }
}

/// The size of a new pack; `None` if the disk is full.
fn pack_bytes(space: crate::shared::DiskSpace) -> Option<u64> {
    let bytes = PACK_BYTES_MAX
        .min(space.capacity_bytes / DISK_SIZE_DIVISOR)
        .max(PACK_BYTES_MIN)
        .min((space.free_bytes / FREE_SPACE_DIVISOR).max(PACK_BYTES_MIN));
    let bytes = bytes / PAGE_BYTES as u64 * PAGE_BYTES as u64;
    (bytes <= space.free_bytes).then_some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shared::DiskSpace;

    /// The size of a group and its waiting time, if a block arrives every `interval`.
    async fn gathered(recent_writers: usize, interval: Duration) -> (usize, Duration) {
        let (queue, start) = (AppendQueue::<()>::new(), Instant::now());
        queue.recent_writers.set(recent_writers);
        let arrivals = async {
            loop {
                queue.add(AppendRequest {
                    session: None,
                    id: BlockId([0; 32]),
                    key: HashKey([0; 32]),
                    bytes: vec![0],
                    reply: oneshot::channel().0,
                });
                tokio::time::sleep(interval).await;
            }
        };
        tokio::select! {
            biased;
            () = arrivals => {}
            () = queue.gather() => {}
        }
        (queue.requests.borrow().len(), start.elapsed())
    }

    #[tokio::test(start_paused = true)]
    async fn group_waits_for_recent_writers_while_blocks_arrive() {
        assert_eq!(gathered(1, GAP_MAX).await, (1, Duration::ZERO));
        assert_eq!(gathered(3, GAP_MAX).await, (3, 2 * GAP_MAX));
        assert_eq!(gathered(3, 2 * GAP_MAX).await, (1, GAP_MAX));
        assert_eq!(gathered(100, GAP_MAX).await.1, GATHER_MAX);
    }

    #[test]
    fn pack_size_depends_on_disk_size_and_free_space() {
        const MIB: u64 = 1 << 20;
        let cases = [
            // capacity, free, pack
            (1 << 40, 1 << 39, Some(PACK_BYTES_MAX)),
            (768 * MIB, 1 << 29, Some(3 * MIB)),
            (1 << 30, 8 * MIB, Some(2 * MIB)),
            (64 * MIB, 32 * MIB, Some(MIB / 2)),
            (64 * MIB, MIB / 2, Some(MIB / 2)),
            (64 * MIB, MIB / 2 - 1, None),
        ];
        for (capacity_bytes, free_bytes, expected) in cases {
            let space = DiskSpace {
                capacity_bytes,
                free_bytes,
                free_bytes_for_transients: free_bytes,
                inodes: None,
                is_capped: false,
            };
            assert_eq!(pack_bytes(space), expected, "{space:?}");
        }
    }
}
