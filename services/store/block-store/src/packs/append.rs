//! Appends records to the newest pack in groups: blocks that arrive while one group is synced form
//! the next group. Each group takes one write and one fdatasync.

use super::named::Reclaiming;
use super::{Open, Pack, Packs, offset};
use crate::disk::{Disk, DiskFile, Sync};
use crate::index::Index;
use crate::layout::PackKind;
use crate::pack_format::{HEAD_PAGES, Header, PAGE_BYTES, PackKey, encode_head, pages_of};
use crate::pins::{LocalId, SessionId};
use crate::shared::Shared;
use protocol::block::{BlockError, BlockId, BlockLocation, BlockRef, HashKey};
use rustix::fs::FallocateFlags;
use rustix::io::Errno;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use tokio::sync::oneshot;

/// The largest pack in bytes.
/// Simulated clusters keep hundreds of packs in memory, so theirs are smaller.
const PACK_BYTES_MAX: u64 = if cfg!(test) { 4 } else { 64 } * 1024 * 1024;
/// The smallest useful pack in bytes. With less free space the disk counts as full.
const PACK_BYTES_MIN: u64 = 512 * 1024;
/// A pack takes at most this share of the file system …
const PACK_SHARE_OF_DISK: u64 = 256;
/// … and at most this share of the free space.
const PACK_SHARE_OF_FREE: u64 = 4;
/// The largest group in pages (1 MiB).
const GROUP_PAGES_MAX: u32 = 256;
/// A buffer of up to this size is kept for the next group, in bytes.
const BUFFER_KEPT_BYTES: usize = 256 * 1024;

/// The queue of blocks to append, at most as many as there are calls in progress, and the position
/// for the next group.
pub(crate) struct Appending<F> {
    waiting: RefCell<VecDeque<Waiting>>,
    running: Cell<bool>,
    pub(super) place: RefCell<Option<Writing<F>>>,
    buffer: RefCell<Vec<u8>>,
}

struct Waiting {
    /// The connection that pins the record; `None` if the caller has pinned the block's id.
    session: Option<SessionId>,
    id: BlockId,
    key: HashKey,
    bytes: Vec<u8>,
    answer: oneshot::Sender<Result<BlockRef, BlockError>>,
}

/// The pack that records are appended to.
pub(crate) struct Writing<F> {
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
    answers: Vec<(BlockRef, oneshot::Sender<Result<BlockRef, BlockError>>)>,
}

impl<F> Appending<F> {
    fn new() -> Self {
        Self {
            waiting: RefCell::default(),
            running: Cell::new(false),
            place: RefCell::default(),
            buffer: RefCell::default(),
        }
    }

    /// Sets the position for the next group.
    pub(super) fn resume_at(&self, place: Writing<F>) {
        self.place.replace(Some(place));
    }

    /// The page after the last synced record, if records are appended to pack `number`.
    pub(super) fn end_of(&self, number: u32) -> Option<u32> {
        let place = self.place.borrow();
        let writing = place.as_ref().filter(|at| at.pack.number == number)?;
        Some(writing.page)
    }
}

impl<D: Disk> Packs<D> {
    pub(super) fn assemble(
        disk: D,
        shared: Rc<Shared>,
        kind: PackKind,
        index: Option<Index<D>>,
        numbers: impl IntoIterator<Item = u32>,
    ) -> Self {
        let open = Open {
            packs: BTreeMap::new(),
            clock: 0,
        };
        Self {
            reclaiming: Reclaiming::new(&shared),
            first_free: Cell::new(0),
            disk,
            shared,
            kind,
            index,
            numbers: RefCell::new(numbers.into_iter().collect()),
            open: RefCell::new(open),
            appending: Appending::new(),
            unpunched: Cell::new(false),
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
        let (answer, answered) = oneshot::channel();
        self.appending.waiting.borrow_mut().push_back(Waiting {
            session,
            id,
            key,
            bytes,
            answer,
        });
        if !self.appending.running.replace(true) {
            tokio::task::spawn_local(append_groups(self.clone()));
        }
        let lost = || BlockError::Disk("the write was cancelled".into());
        answered.await.unwrap_or_else(|_| Err(lost()))
    }

    /// The next group; `None` if the queue is empty, or if the pack has no space for the first
    /// block.
    fn next_group(&self) -> Option<Group<D::File>> {
        let mut waiting = self.appending.waiting.borrow_mut();
        let place = self.appending.place.borrow();
        let writing = place.as_ref()?;
        let space = writing.pack.pages.get().saturating_sub(writing.page);
        let mut group = Group {
            pack: writing.pack.clone(),
            page: writing.page,
            bytes: self.appending.buffer.take(),
            end: writing.page,
            answers: Vec::new(),
        };
        while let Some(first) = waiting.front() {
            let length = u32::try_from(first.bytes.len()).unwrap_or(u32::MAX);
            let pages = group.end - group.page + pages_of(length);
            if pages > space || (pages > GROUP_PAGES_MAX && !group.answers.is_empty()) {
                break;
            }
            let Some(next) = waiting.pop_front() else {
                break;
            };
            let header = Header {
                group: writing.group,
                length,
                id: next.id,
                key: next.key,
            };
            let (pack, page) = (writing.pack.number, group.end);
            header.encode_into(&mut group.bytes, &writing.pack.key, pack, page);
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
            group.answers.push((block, next.answer));
        }
        if group.answers.is_empty() {
            self.appending.buffer.replace(group.bytes);
            return None;
        }
        Some(group)
    }

    /// Writes and syncs one group, then answers its callers.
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
                Err(self.shared.system("writing to a pack", errno))
            }
            Err(errno) => Err(self.shared.fail("writing to a pack", errno)),
            Ok(()) => self.sync(&group.pack).await,
        };
        self.shared
            .layout
            .measure_pack(self.kind, group.pack.number);
        if let Some(writing) = self.appending.place.borrow_mut().as_mut() {
            writing.group += 1;
            if result.is_ok() {
                writing.page = group.end;
            }
        }
        if result.is_ok() {
            // No other task runs between the two updates. So all records before `writing.page` are
            // in the index.
            result = self.enter(group.answers.iter().map(|(block, _)| block));
        }
        for (block, answer) in group.answers {
            let _ = answer.send(result.clone().map(|()| block)); // the caller may have disconnected
        }
        bytes.clear();
        bytes.shrink_to(BUFFER_KEPT_BYTES);
        self.appending.buffer.replace(bytes);
    }

    /// Syncs the pack. All records are on disk when this returns, and the pack still has its name.
    async fn sync(&self, pack: &Pack<D::File>) -> Result<(), BlockError> {
        let synced = pack.file.sync(Sync::Data).await;
        synced.map_err(|errno| self.shared.fail("fdatasync of a pack", errno))?;
        // If something other than this store has removed the file, its records are lost. The next
        // start begins a new pack.
        match rustix::fs::fstat(&pack.file) {
            Ok(stat) if stat.st_nlink == 0 => {
                Err(self.shared.fail("a pack was removed", Errno::NOENT))
            }
            _ => Ok(()),
        }
    }

    /// Closes the current pack, frees its unused space, and begins a new one.
    async fn begin_pack(&self) -> Result<(), BlockError> {
        let failed = |what: &'static str| move |errno| self.shared.system(what, errno);
        if let Some(old) = self.appending.place.take() {
            old.pack.pages.set(old.page);
            rustix::fs::ftruncate(&old.pack.file, offset(old.page))
                .map_err(failed("truncating a pack"))?;
            self.shared.layout.measure_pack(self.kind, old.pack.number);
            let synced = old.pack.file.sync(Sync::All).await;
            synced.map_err(|errno| self.shared.fail("fsync of a pack", errno))?;
        }
        let bytes = pack_bytes(self.shared.space()?).ok_or(BlockError::Full)?;
        let highest = self.numbers.borrow().last().copied();
        let number = match highest {
            None => 0,
            Some(number) => number
                .checked_add(1)
                .ok_or_else(|| BlockError::Refused("all pack numbers are used".into()))?,
        };
        let number = number.max(self.first_free.get());
        let pack = match self.make_pack(number, bytes).await {
            Ok(pack) => Rc::new(pack),
            Err(error) => {
                // The new pack has no records.
                let _ = self.shared.layout.remove_pack(self.kind, number);
                return Err(error);
            }
        };
        self.numbers.borrow_mut().insert(number);
        self.open.borrow_mut().insert(pack.clone());
        self.appending.place.replace(Some(Writing {
            pack,
            page: HEAD_PAGES,
            group: 1,
        }));
        Ok(())
    }

    /// Creates a pack with its head. File and name are on disk before the first record is written.
    async fn make_pack(&self, number: u32, bytes: u64) -> Result<Pack<D::File>, BlockError> {
        let shared = &self.shared;
        let layout = &shared.layout;
        let file = layout
            .create_pack(self.kind, number)
            .map_err(|errno| shared.system("creating a pack", errno))?;
        let file = self.disk.adopt(file);
        match file.fallocate(FallocateFlags::empty(), 0, bytes).await {
            Err(Errno::OPNOTSUPP) => rustix::fs::ftruncate(&file, bytes),
            other => other,
        }
        .map_err(|errno| shared.system("reserving space for a pack", errno))?;
        layout.measure_pack(self.kind, number);
        let key = new_key().map_err(|errno| shared.system("getrandom", errno))?;
        let (written, _) = file.write_at(encode_head(number, &key), 0).await;
        written.map_err(|errno| shared.system("writing a pack's head", errno))?;
        let synced = file.sync(Sync::All).await;
        synced.map_err(|errno| shared.fail("fsync of a pack", errno))?;
        let directory = layout
            .open_packs_directory(self.kind)
            .map_err(|errno| shared.system("opening the directory of packs", errno))?;
        let synced = self.disk.adopt(directory).sync(Sync::All).await;
        synced.map_err(|errno| shared.fail("fsync of the packs' directory", errno))?;
        Ok(Pack {
            number,
            file,
            key,
            pages: Cell::new(u32::try_from(bytes / PAGE_BYTES as u64).unwrap_or(0)),
        })
    }

    /// Answers all waiting callers with this error.
    fn answer_all(&self, error: &BlockError) {
        let waiting = std::mem::take(&mut *self.appending.waiting.borrow_mut());
        for Waiting { answer, .. } in waiting {
            let _ = answer.send(Err(error.clone()));
        }
    }
}

async fn append_groups<D: Disk>(packs: Rc<Packs<D>>) {
    loop {
        if packs.appending.waiting.borrow().is_empty() {
            packs.appending.running.set(false);
            return;
        }
        let ready = match packs.next_group() {
            Some(group) if packs.shared.works().is_ok() => {
                packs.write(group).await;
                packs.flush_full_index().await
            }
            Some(group) => {
                drop(group); // this fails its callers
                packs.shared.works()
            }
            None => packs.begin_pack().await,
        };
        if let Err(error) = ready {
            packs.answer_all(&error);
        }
    }
}

/// The size of a new pack; `None` if the disk is full.
fn pack_bytes(space: crate::shared::DiskSpace) -> Option<u64> {
    let bytes = PACK_BYTES_MAX
        .min(space.capacity_bytes / PACK_SHARE_OF_DISK)
        .max(PACK_BYTES_MIN)
        .min((space.free_bytes / PACK_SHARE_OF_FREE).max(PACK_BYTES_MIN));
    let bytes = bytes / PAGE_BYTES as u64 * PAGE_BYTES as u64;
    (bytes <= space.free_bytes).then_some(bytes)
}

fn new_key() -> Result<PackKey, Errno> {
    let mut key = [0; 32];
    let mut filled = 0;
    while let Some(rest) = key.get_mut(filled..).filter(|rest| !rest.is_empty()) {
        filled += rustix::rand::getrandom(rest, rustix::rand::GetRandomFlags::empty())?;
    }
    Ok(PackKey(key))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shared::DiskSpace;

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
                transient_bytes: free_bytes,
                inodes: None,
                is_capped: false,
            };
            assert_eq!(pack_bytes(space), expected, "{space:?}");
        }
    }
}
