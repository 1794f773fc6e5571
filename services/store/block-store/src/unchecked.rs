//! The unchecked blocks: those that were stored or condemned since the last hourly sweep. Only they
//! are likely to be garbage that no shard has recorded.
//!
//! They are appended to the file `unchecked`. A sweep renames it to `checking`, and removes that
//! file at the end. The list is only a hint, so it is never synced, and errors are ignored: the
//! full pass finds a block whose entry is lost, and a damaged entry names no block.

use crate::data_dir::DataDir;
use crate::disk::{Disk, DiskFile};
use protocol::block::{BlockId, BlockLocation, BlockRef, LIST_MAX};
use rustix::io::Errno;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::sync::{Mutex, Notify};

/// An entry: id, length, pack and page. Page 0 has no records, and stands for a block that is
/// addressed by id.
const ENTRY_BYTES: usize = 44;
const PAGE_BYTES: usize = LIST_MAX * ENTRY_BYTES;
/// The limit for entries that are not written yet.
const BUFFER_BYTES_MAX: usize = 1 << 20;
/// The limit for each file: 1.5 million entries.
const FILE_BYTES_MAX: u64 = 64 << 20;
/// How long entries are collected for one write.
const WRITE_DELAY: Duration = Duration::from_secs(1);

/// The list of one store.
#[derive(Default)]
pub(crate) struct UncheckedBlocks {
    buffer: RefCell<Vec<u8>>,
    has_entries: Notify,
    writing: Mutex<()>,
}

impl UncheckedBlocks {
    pub(crate) fn add(&self, block: &BlockRef) {
        let mut buffer = self.buffer.borrow_mut();
        if buffer.is_empty() {
            self.has_entries.notify_one();
        }
        if buffer.len() + ENTRY_BYTES <= BUFFER_BYTES_MAX {
            encode(block, &mut buffer);
        }
    }

    /// Adds a block that is addressed by id. Its length is looked up when it is listed.
    pub(crate) fn add_id(&self, id: BlockId) {
        self.add(&BlockRef {
            id,
            length: 1,
            place: BlockLocation::File,
        });
    }

    /// Runs until the store exits.
    pub(crate) async fn run_writes(&self, data_dir: &DataDir, disk: &impl Disk) {
        loop {
            self.has_entries.notified().await;
            tokio::time::sleep(WRITE_DELAY).await;
            let _ = self.write(data_dir, disk).await;
        }
    }

    async fn write(&self, data_dir: &DataDir, disk: &impl Disk) -> Result<(), Errno> {
        let _guard = self.writing.lock().await;
        let entries = self.buffer.take();
        if entries.is_empty() {
            return Ok(());
        }
        let file = disk.adopt(data_dir.open_unchecked()?);
        let size = rustix::fs::fstat(&file)?.st_size.unsigned_abs();
        if size >= FILE_BYTES_MAX {
            return Err(Errno::FBIG);
        }
        // Overwrites an entry that a crash or a full disk has cut short.
        file.write_at(entries, size - size % ENTRY_BYTES as u64)
            .await
            .0
    }

    /// A page of the list; empty at the end. Page 0 begins a listing, or repeats one that has not
    /// reached the end.
    pub(crate) async fn page(
        &self,
        data_dir: &DataDir,
        disk: &impl Disk,
        number: u32,
    ) -> BTreeSet<BlockRef> {
        if number == 0 {
            let _ = self.write(data_dir, disk).await;
            let _ = data_dir.begin_checking();
        }
        let Ok(file) = data_dir.open_checking() else {
            return BTreeSet::new();
        };
        let offset = u64::from(number) * PAGE_BYTES as u64;
        let (read, bytes) = disk
            .adopt(file)
            .read_at(Vec::new(), offset, PAGE_BYTES)
            .await;
        if read.is_err() || bytes.len() < ENTRY_BYTES {
            let _ = data_dir.end_checking();
            return BTreeSet::new();
        }
        bytes.chunks(ENTRY_BYTES).filter_map(decode).collect()
    }
}

fn encode(block: &BlockRef, entries: &mut Vec<u8>) {
    let numbers = match block.place {
        BlockLocation::File => [0; 3],
        BlockLocation::Packed { pack, page } => [block.length, pack, page],
    };
    entries.extend(block.id.0);
    entries.extend(numbers.map(u32::to_le_bytes).as_flattened());
}

fn decode(entry: &[u8]) -> Option<BlockRef> {
    let (id, numbers) = entry.split_first_chunk()?;
    let numbers: [[u8; 4]; 3] = numbers.as_chunks().0.try_into().ok()?;
    let (length, place) = match numbers.map(u32::from_le_bytes) {
        [_, _, 0] => (1, BlockLocation::File),
        [length, pack, page] => (length, BlockLocation::Packed { pack, page }),
    };
    Some(BlockRef {
        id: BlockId(*id),
        length,
        place,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn any_whole_entry_is_a_block(bytes in prop::collection::vec(0_u8..2, 40..=ENTRY_BYTES)) {
            let (block, mut entry) = (decode(&bytes), Vec::new());
            prop_assert_eq!(block.is_some(), bytes.len() == ENTRY_BYTES);
            block.iter().for_each(|block| encode(block, &mut entry));
            prop_assert_eq!(decode(&entry), block);
        }
    }
}
