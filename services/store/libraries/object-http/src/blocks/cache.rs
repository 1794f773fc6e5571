//! A cache of recently opened blocks, so that a popular object (a file of a web page, the newest
//! backup) is not opened for each request. A block enters the cache when it is opened for the
//! second time. The first open records only its id, so reading many objects once uses no
//! descriptors.
//!
//! The cache never returns stale data. Blocks are content-addressed, so they never change. A
//! request asks for a block only because metadata has just said that the block belongs to the
//! object. If the file was modified after it was opened, the cache opens it again. As a result, a
//! deleted block can occupy disk space for up to [`CACHE_TTL_S`] longer.

use super::OpenBlock;
use crate::limits::{CACHE_TTL_S, CACHED_FILES_MAX, TRACKED_BLOCKS_MAX};
use protocol::block::{BlockId, BlockRef};
use std::cell::{Cell, RefCell};
use std::collections::{HashMap, VecDeque};

/// The block cache of one thread.
pub(super) struct BlockCache {
    now_s: Cell<u64>,
    bytes_max: usize,
    list: RefCell<List>,
}

#[derive(Default)]
struct List {
    /// `None` for blocks that were opened once.
    blocks: HashMap<BlockId, Option<CachedBlock>>,
    /// When each block was first opened, oldest first.
    opened: VecDeque<(u64, BlockId)>,
    files: usize,
    bytes: usize,
}

/// An open block, and the state of its file when it was opened.
struct CachedBlock {
    open: OpenBlock,
    file_state: Option<FileState>,
}

/// Length, modification time and change time, with nanoseconds.
type FileState = (i64, [(i64, u64); 2]);

impl CachedBlock {
    fn new(open: &OpenBlock) -> Self {
        Self {
            file_state: file_state(open),
            open: open.clone(),
        }
    }
}

/// `None` for a block in memory, and if fstat(2) fails.
fn file_state(open: &OpenBlock) -> Option<FileState> {
    let OpenBlock::File(file) = open else {
        return None;
    };
    let stat = rustix::fs::fstat(file.as_ref()).ok()?;
    let mtime = (stat.st_mtime, stat.st_mtime_nsec);
    let ctime = (stat.st_ctime, stat.st_ctime_nsec);
    Some((stat.st_size, [mtime, ctime]))
}

impl List {
    fn remove_oldest(&mut self) {
        let oldest = self.opened.pop_front();
        if let Some(cached) = oldest.and_then(|(_, id)| self.blocks.remove(&id)).flatten() {
            self.subtract(&cached);
        }
    }

    fn subtract(&mut self, cached: &CachedBlock) {
        match &cached.open {
            OpenBlock::File(_) => self.files = self.files.saturating_sub(1),
            OpenBlock::Bytes(bytes) => self.bytes = self.bytes.saturating_sub(bytes.len()),
        }
    }
}

impl BlockCache {
    /// An empty cache; `bytes_max` limits the total size of in-memory blocks.
    pub(super) fn new(bytes_max: usize) -> Self {
        Self {
            now_s: Cell::new(0),
            bytes_max,
            list: RefCell::default(),
        }
    }

    /// The block, if it is cached and its file has not changed.
    pub(super) fn get(&self, block: &BlockRef) -> Option<OpenBlock> {
        let mut list = self.list.borrow_mut();
        let entry = list.blocks.get_mut(&block.id)?;
        if let Some(cached) = entry.take_if(|cached| file_state(&cached.open) != cached.file_state)
        {
            list.subtract(&cached);
            return None;
        }
        entry.as_ref().map(|cached| cached.open.clone())
    }

    /// Removes a block whose bytes could not be read.
    pub(super) fn remove(&self, block: &BlockRef) {
        let mut list = self.list.borrow_mut();
        if let Some(cached) = list.blocks.get_mut(&block.id).and_then(Option::take) {
            list.subtract(&cached);
        }
    }

    /// Records that a block was opened, and caches it from the second time on. Removes the oldest
    /// blocks if the cache is full.
    pub(super) fn insert(&self, block: &BlockRef, open: &OpenBlock) {
        let mut list = self.list.borrow_mut();
        let list = &mut *list;
        match list.blocks.get_mut(&block.id) {
            None => {
                list.blocks.insert(block.id, None);
                list.opened.push_back((self.now_s.get(), block.id));
            }
            Some(Some(_)) => return, // parallel requests opened the same block
            Some(cached) => {
                *cached = Some(CachedBlock::new(open));
                match open {
                    OpenBlock::File(_) => list.files += 1,
                    OpenBlock::Bytes(bytes) => list.bytes += bytes.len(),
                }
            }
        }
        while list.files > CACHED_FILES_MAX
            || list.bytes > self.bytes_max
            || list.opened.len() > TRACKED_BLOCKS_MAX
        {
            list.remove_oldest();
        }
    }

    /// Advances the clock to `now_s` and removes expired blocks.
    pub(super) fn tick(&self, now_s: u64) {
        self.now_s.set(now_s);
        let mut list = self.list.borrow_mut();
        let is_old = |since_s: u64| now_s.saturating_sub(since_s) >= CACHE_TTL_S;
        while list
            .opened
            .front()
            .is_some_and(|(since_s, _)| is_old(*since_s))
        {
            list.remove_oldest();
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test that fails may panic")]
    use super::*;
    use protocol::block::BlockLocation;
    use std::rc::Rc;

    fn block(number: u8) -> BlockRef {
        BlockRef {
            id: BlockId([number; 32]),
            length: 10,
            place: BlockLocation::File,
        }
    }

    fn file() -> OpenBlock {
        OpenBlock::File(Rc::new(tempfile::tempfile().unwrap().into()))
    }

    fn insert_twice(cache: &BlockCache, number: u8, open: &OpenBlock) {
        cache.insert(&block(number), open);
        cache.insert(&block(number), open);
    }

    #[test]
    fn cached_block_expires_even_if_in_use() {
        let cache = BlockCache::new(100);
        cache.tick(7);
        cache.insert(&block(1), &file());
        assert!(
            cache.get(&block(1)).is_none(),
            "a block is not cached on its first open"
        );
        for now_s in 8..7 + CACHE_TTL_S {
            cache.tick(now_s);
            cache.insert(&block(1), &file());
            assert!(cache.get(&block(1)).is_some());
        }
        cache.tick(7 + CACHE_TTL_S);
        assert!(cache.get(&block(1)).is_none());
        let list = cache.list.borrow();
        assert_eq!((list.files, list.bytes, list.opened.len()), (0, 0, 0));
    }

    #[test]
    fn modified_file_is_not_served_from_the_cache() {
        let cache = BlockCache::new(100);
        let file = tempfile::tempfile().unwrap();
        let open = OpenBlock::File(Rc::new(file.try_clone().unwrap().into()));
        insert_twice(&cache, 1, &open);
        assert!(cache.get(&block(1)).is_some());
        file.set_len(1).unwrap();
        assert!(cache.get(&block(1)).is_none());
        assert_eq!(cache.list.borrow().files, 0);
        cache.insert(&block(1), &open);
        assert!(cache.get(&block(1)).is_some());
        cache.remove(&block(1));
        assert!(cache.get(&block(1)).is_none());
    }

    #[test]
    fn block_cache_is_bounded_and_drops_the_oldest() {
        let cache = BlockCache::new(25);
        for number in 0..3 {
            let bytes = OpenBlock::Bytes(vec![number; 10].into());
            insert_twice(&cache, number, &bytes);
        }
        assert!(cache.get(&block(0)).is_none());
        assert!(cache.get(&block(1)).is_some() && cache.get(&block(2)).is_some());
        for number in 0..=CACHED_FILES_MAX {
            insert_twice(&cache, 100 + number as u8, &file());
        }
        assert!(cache.get(&block(100)).is_none());
        assert_eq!(cache.list.borrow().files, CACHED_FILES_MAX);
        for number in 0..2 * TRACKED_BLOCKS_MAX {
            let mut once = block(0);
            once.id.0[..8].copy_from_slice(&number.to_ne_bytes());
            cache.insert(&once, &file());
        }
        let list = cache.list.borrow();
        assert_eq!((list.files, list.bytes), (0, 0));
        assert_eq!(list.blocks.len(), TRACKED_BLOCKS_MAX);
    }
}
