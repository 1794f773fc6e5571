//! Reads and writes the objects of a bucket as [frames](crate::frames).

use super::{Bucket, new_object};
use crate::Error;
use crate::blocks::{self, Access, Pinned};
use crate::frames::{Frames, Layout};
use crate::objects::{CHUNK_PREFIX, LOG_PREFIX, Objects, Part, TRANSFERS_MAX, Version};
use crate::retry::{Failure, retry};
use futures_util::stream::{self, StreamExt, TryStreamExt};
use object_encryption::Secret;
use protocol::applications::VOLUME_REQUEST_BYTES;
use protocol::metadata::request::{DeleteObject, RequireRelease};
use protocol::metadata::{Content, INLINE_BYTES_MAX, INLINE_RECORD_BYTES_MAX};
use protocol::release;
use protocol::volumes::OWNER_KEY;
use std::ops::Range;
use std::rc::Rc;
use tokio::sync::OnceCell;

/// The number of objects whose decrypted frames stay in memory. The kernel caches the files
/// themselves.
const CACHED_OBJECTS_MAX: usize = 16;

/// An object, and those of its frames that have been read.
pub(super) struct Opened {
    frames: Frames,
    content: Content,
    plain: Vec<OnceCell<Vec<u8>>>,
}

pub(crate) struct Staged {
    frames: Frames,
    sealed: Vec<Vec<u8>>,
    /// `None` for an inline object.
    pinned: Option<Pinned>,
}

impl Bucket {
    async fn read(
        &self,
        key: &str,
        range: &Range<usize>,
        access: Access,
        uses_cache: bool,
    ) -> Result<Option<Part>, Failure> {
        if access == Access::Recheck {
            self.uncache(key);
        }
        let Some(mut opened) = self.open(key).await? else {
            return Ok(None);
        };
        if uses_cache {
            // Concurrent readers share one entry, and so load each frame once.
            opened = self.uncache(key).unwrap_or(opened);
            let mut cache = self.cache.borrow_mut();
            cache.truncate(CACHED_OBJECTS_MAX - 1);
            cache.push_front(opened.clone());
        }
        let read = async |(number, cell): (usize, &OnceCell<Vec<u8>>)| {
            let part = opened.frames.part(number, range);
            if part.is_empty() {
                return Ok::<_, Failure>(Vec::new());
            }
            let plain = cell
                .get_or_try_init(|| self.read_frame(&opened, number, access))
                .await?;
            Ok(plain
                .get(part.start..part.end.min(plain.len()))
                .unwrap_or_default()
                .to_vec())
        };
        let parts = stream::iter(opened.plain.iter().enumerate()).map(&read);
        Ok(Some(Part {
            bytes: parts.buffered(TRANSFERS_MAX).try_concat().await?,
            version: Version::of(opened.frames.etag.as_bytes()),
        }))
    }

    async fn read_with_retries(
        &self,
        key: &str,
        range: Range<usize>,
        uses_cache: bool,
    ) -> Result<Option<Part>, Error> {
        retry(async |has_failed| {
            let access = match has_failed {
                true => Access::Recheck,
                false if range.len() < VOLUME_REQUEST_BYTES => Access::Frame,
                false => Access::Block,
            };
            self.read(key, &range, access, uses_cache).await
        })
        .await
    }

    async fn open(&self, key: &str) -> Result<Option<Rc<Opened>>, Failure> {
        if let Some(cached) = self.uncache(key) {
            return Ok(Some(cached));
        }
        Ok(self.head(key).await?.map(|object| {
            let frames = Frames {
                key: key.into(),
                etag: object.etag,
            };
            Rc::new(Opened {
                plain: vec![OnceCell::new(); frames.count()],
                frames,
                content: object.content,
            })
        }))
    }

    async fn read_frame(
        &self,
        Opened {
            frames, content, ..
        }: &Opened,
        number: usize,
        access: Access,
    ) -> Result<Vec<u8>, Failure> {
        let open = |stored: &[u8]| frames.open(&Secret(self.access.key.0), number, stored);
        let plain = match content {
            Content::Inline(bytes) => open(bytes),
            Content::Blocks(all) => {
                let (own, range) = (frames.blocks_of(number, all), frames.stored_range(number));
                blocks::read_frame(&self.blocks.client().await?, own, range, access, open).await?
            }
            Content::Parts { .. } | Content::Remote(_) => None,
        };
        plain.ok_or_else(|| match access {
            Access::Recheck => Error::Damaged(frames.key.clone()).into(),
            _ => Failure::Temporary(format!("cannot decrypt {}", frames.key)),
        })
    }

    fn uncache(&self, key: &str) -> Option<Rc<Opened>> {
        let mut cache = self.cache.borrow_mut();
        let position = cache.iter().position(|one| one.frames.key == key)?;
        cache.remove(position)
    }

    async fn upload(&self, sealed: &[Vec<u8>]) -> Result<Pinned, Failure> {
        let _permit = self.uploads.acquire().await;
        blocks::write(self.blocks.client().await?, self.access.hash_key, sealed).await
    }
}

impl Objects for Bucket {
    type Staged = Staged;

    async fn get(&self, key: &str) -> Result<Option<Vec<u8>>, Error> {
        let part = self.read_with_retries(key, 0..usize::MAX, false).await?;
        Ok(part.map(|part| part.bytes))
    }

    async fn get_range(&self, key: &str, range: Range<usize>) -> Result<Option<Part>, Error> {
        self.read_with_retries(key, range, true).await
    }

    async fn get_local(&self, key: &str, range: Range<usize>) -> Option<Part> {
        self.read(key, &range, Access::Local, true).await.ok()?
    }

    async fn stage(&self, key: &str, plain: &[u8]) -> Result<Staged, Error> {
        let layout = match self.uses_frames.get() {
            false => Layout::Undivided,
            true if key.starts_with(CHUNK_PREFIX) => Layout::OneBlock,
            true => Layout::SeparateBlocks,
        };
        let (frames, sealed) = Frames::seal(&Secret(self.access.key.0), key, plain, layout)
            .ok_or_else(|| Error::Store(format!("cannot encrypt {key}")))?;
        let is_brief = layout != Layout::Undivided
            && key.starts_with(LOG_PREFIX)
            && plain.len() < INLINE_RECORD_BYTES_MAX;
        let inline_max = if is_brief {
            INLINE_RECORD_BYTES_MAX
        } else {
            INLINE_BYTES_MAX
        };
        let pinned = match &sealed[..] {
            [only] if only.len() <= inline_max => None,
            _ => Some(
                self.retry_write(async |_| self.upload(&sealed).await)
                    .await?,
            ),
        };
        Ok(Staged {
            frames,
            sealed,
            pinned,
        })
    }

    async fn commit(
        &self,
        Staged {
            frames,
            sealed,
            pinned,
        }: Staged,
    ) -> Result<(), Error> {
        self.uncache(&frames.key);
        self.retry_write(async |has_failed| {
            // Metadata may have refused the blocks as stale, or a sweep may have removed them.
            let is_stale = |pinned: &Pinned| has_failed || pinned.is_lost();
            let renewed = match pinned.as_ref().is_some_and(is_stale) {
                true => Some(self.upload(&sealed).await?),
                false => None,
            };
            let content = match renewed.as_ref().or(pinned.as_ref()) {
                Some(pinned) => Content::Blocks(pinned.blocks.clone()),
                None => Content::Inline(sealed.concat()),
            };
            let size = sealed.iter().map(|one| one.len() as u64).sum();
            let object = new_object(frames.etag.clone(), size, content);
            self.fenced(|owner| self.put_request(&frames.key, object, false, owner))
                .await
        })
        .await
    }

    async fn delete(&self, key: &str) -> Result<(), Error> {
        self.uncache(key);
        let request = |precondition| DeleteObject {
            bucket: self.id(),
            key: key.into(),
            version: None,
            precondition,
            bypass: false,
        };
        retry(async |_| self.fenced(request).await).await
    }

    async fn list(
        &self,
        prefix: &str,
        mut after: Option<String>,
        mut visit: impl FnMut(&str),
    ) -> Result<(), Error> {
        loop {
            let (mut page, has_more) = self.page(prefix, after.as_deref()).await?;
            page.iter().for_each(|(key, _)| visit(key));
            after = page.pop().map(|(key, _)| key).or(after);
            if !has_more {
                return Ok(());
            }
        }
    }

    async fn allows_index(&self) -> bool {
        let release = release::V0_4;
        self.uses_frames.get() || self.call(RequireRelease { release }).await.is_ok()
    }

    fn enable_frames(&self) {
        self.uses_frames.set(true);
    }

    async fn check_owner(&self) -> Result<(), Error> {
        match retry(async |_| self.head(OWNER_KEY).await).await? {
            Some(owner) if owner.etag.ends_with(&self.holder) => Ok(()),
            _ => Err(Error::Fenced),
        }
    }

    fn clear_cache(&self) {
        self.cache.take();
    }
}
