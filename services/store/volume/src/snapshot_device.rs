//! The device in a snapshot, read-only. It neither reads nor changes the owner object, so the writer
//! is not fenced. It runs in the installer, not in the volume service.

use crate::Error;
use crate::disk::Disk;
use crate::frames::Frames;
use crate::objects::{Objects, Part, TRANSFERS_MAX, Version};
use crate::patch::CHUNK_BLOCKS;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use object_encryption::Secret;
use protocol::block::{BlockId, BlockRef};
use protocol::metadata::{Content, NewObject, StoredVersion};
use protocol::volumes::DEPLOYMENT_KEY;
use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::ops::{Bound, Range};
use std::rc::Rc;
use tokio::sync::{Mutex, OnceCell};

/// The limits on the rows of objects, and on the store's blocks, that stay in memory.
const ROWS_MAX: usize = 8_192;
const BLOCKS_MAX: usize = 256;

/// One snapshot of a volume's bucket.
pub trait SnapshotStore {
    /// Some of the objects that follow this key, in order. Empty at the end.
    fn objects_after(&self, key: &str) -> impl Future<Output = Result<Vec<StoredVersion>, Error>>;
    /// `None` if no node delivers an intact copy.
    fn block(&self, block: &BlockRef) -> impl Future<Output = Result<Option<Vec<u8>>, Error>>;
}

/// The blocks of a volume at the time of a snapshot.
pub struct SnapshotDevice<S>(Disk<SnapshotObjects<S>>);

/// Contains `None` if the block is lost, so that it is not requested for each of its files.
type CachedBlock = Rc<OnceCell<Option<Vec<u8>>>>;

struct SnapshotObjects<S> {
    store: S,
    secret: Secret,
    /// By key. No object is between the first field and that key.
    rows: Mutex<BTreeMap<String, (String, Rc<NewObject>)>>,
    /// The most recently used first.
    blocks: RefCell<VecDeque<(BlockId, CachedBlock)>>,
}

impl<S: SnapshotStore> SnapshotDevice<S> {
    /// Reads the index and the log. `secret` is the volume's key.
    pub async fn open(store: S, secret: Secret) -> Result<Self, Error> {
        let objects = SnapshotObjects {
            store,
            secret,
            rows: Mutex::default(),
            blocks: RefCell::default(),
        };
        objects
            .find(DEPLOYMENT_KEY)
            .await?
            .ok_or(Error::Incomplete)?;
        Disk::open(objects, None).await.map(Self)
    }

    /// Reads `count` blocks. After [`Error::Damaged`], other blocks can still be read.
    pub async fn read(&self, start: u64, count: u64) -> Result<Vec<u8>, Error> {
        let read = |done: u64| {
            self.0
                .read(start + done, (count - done).min(CHUNK_BLOCKS as u64))
        };
        let pieces = stream::iter((0..count).step_by(CHUNK_BLOCKS)).map(read);
        pieces.buffered(TRANSFERS_MAX).try_concat().await
    }
}

impl<S: SnapshotStore> SnapshotObjects<S> {
    /// The first object after this key.
    async fn next(&self, after: &str) -> Result<Option<(String, Rc<NewObject>)>, Error> {
        let (mut rows, later) = (
            self.rows.lock().await,
            (Bound::Excluded(after), Bound::Unbounded),
        );
        if rows
            .range::<str, _>(later)
            .next()
            .is_none_or(|(_, (gap, _))| **gap > *after)
        {
            if rows.len() > ROWS_MAX {
                rows.clear();
            }
            let (mut gap, page) = (after.to_owned(), self.store.objects_after(after).await?);
            for (key, object) in page
                .into_iter()
                .filter_map(|one| Some((one.key, one.object?)))
            {
                rows.insert(
                    key.clone(),
                    (std::mem::replace(&mut gap, key), object.into()),
                );
            }
        }
        let found = rows.range::<str, _>(later).next();
        Ok(found.map(|(key, (_, object))| (key.clone(), object.clone())))
    }

    async fn find(&self, key: &str) -> Result<Option<Rc<NewObject>>, Error> {
        // A snapshot can only be listed. A volume has no key between this one and `key`.
        let mut before = key.to_owned();
        let last = before.pop().map_or(0, |last| last as u8);
        before.extend([char::from(last.saturating_sub(1)), '~']);
        let found = self.next(&before).await?;
        Ok(found.and_then(|(found, object)| (found == key).then_some(object)))
    }

    fn cached_block(&self, id: BlockId) -> CachedBlock {
        let mut all = self.blocks.borrow_mut();
        let position = all.iter().position(|one| one.0 == id);
        let block = position
            .and_then(|at| all.remove(at))
            .map(|one| one.1)
            .unwrap_or_default();
        all.truncate(BLOCKS_MAX - 1);
        all.push_front((id, Rc::clone(&block)));
        block
    }

    async fn load_frame(
        &self,
        frames: &Frames,
        content: &Content,
        number: usize,
    ) -> Result<Option<Vec<u8>>, Error> {
        let range = frames.stored_range(number);
        let (mut stored, blocks) = match content {
            Content::Inline(bytes) => (bytes.clone(), &[][..]),
            Content::Blocks(all) => (Vec::new(), frames.blocks_of(number, all)),
            Content::Parts { .. } | Content::Remote(_) => return Ok(None),
        };
        for block in blocks {
            let cached = self.cached_block(block.id);
            let bytes = cached.get_or_try_init(|| self.store.block(block)).await?;
            stored.extend(bytes.as_deref().unwrap_or_default());
        }
        let own = stored.get(range.unwrap_or(0..stored.len()));
        Ok(own.and_then(|own| frames.open(&self.secret, number, own)))
    }
}

impl<S: SnapshotStore> Objects for SnapshotObjects<S> {
    type Staged = !;

    async fn get(&self, key: &str) -> Result<Option<Vec<u8>>, Error> {
        Ok(self
            .get_range(key, 0..usize::MAX)
            .await?
            .map(|part| part.bytes))
    }

    async fn get_range(&self, key: &str, range: Range<usize>) -> Result<Option<Part>, Error> {
        let Some(object) = self.find(key).await? else {
            return Ok(None);
        };
        let (frames, mut all) = (
            Frames {
                key: key.into(),
                etag: object.etag.clone(),
            },
            Vec::new(),
        );
        let parts = (0..frames.count()).map(|number| (number, frames.part(number, &range)));
        for (number, part) in parts.filter(|(_, part)| !part.is_empty()) {
            let plain = self.load_frame(&frames, &object.content, number).await?;
            let plain = plain.ok_or_else(|| Error::Damaged(key.into()))?;
            all.extend(
                plain
                    .get(part.start..part.end.min(plain.len()))
                    .unwrap_or_default(),
            );
        }
        Ok(Some(Part {
            bytes: all,
            version: Version::of(object.etag.as_bytes()),
        }))
    }

    async fn get_local(&self, _: &str, _: Range<usize>) -> Option<Part> {
        None
    }

    async fn list(
        &self,
        prefix: &str,
        after: Option<String>,
        mut visit: impl FnMut(&str),
    ) -> Result<(), Error> {
        let mut after = after.unwrap_or_else(|| prefix.into());
        while let Some((key, _)) = self.next(&after).await?
            && key.starts_with(prefix)
        {
            visit(&key);
            after = key;
        }
        Ok(())
    }

    async fn stage(&self, _: &str, _: &[u8]) -> Result<Self::Staged, Error> {
        Err(Error::Fenced)
    }

    async fn commit(&self, staged: Self::Staged) -> Result<(), Error> {
        match staged {}
    }

    async fn delete(&self, _: &str) -> Result<(), Error> {
        Err(Error::Fenced)
    }

    async fn allows_index(&self) -> bool {
        false
    }

    async fn check_owner(&self) -> Result<(), Error> {
        Ok(())
    }

    fn clear_cache(&self) {
        self.blocks.take();
    }
}
