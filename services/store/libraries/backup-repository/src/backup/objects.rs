//! Copies the objects of buckets. The versions of changed keys come from the node, and are merged
//! into the chunks of the previous backup.

use super::baseline::{Bookmark, SavedBucket};
use super::chunks::{Chunks, object_bytes};
use super::plan::Planned;
use super::source::{Source, changed_keys};
use super::{parts, read_ahead};
use crate::Result;
use crate::files::decode;
use crate::node::Node;
use crate::records::{BucketCopy, Loss, Record};
use crate::repository::Repository;
use crate::sites::Deploys;
use futures_util::future::try_join_all;
use protocol::block::{BlockRef, HashKey};
use protocol::metadata::{Bucket, Content, Snapshot, StoredVersion};
use protocol::text::count;
use std::time::{Duration, Instant};

/// The number of buckets whose first pages are read at a time. Together, the pages must pass a slow
/// line before a read times out.
const OPEN_BUCKETS_MAX: usize = 8;

/// Progress counters for a running backup.
#[derive(Default)]
pub(super) struct Progress {
    versions: u64,
    bytes: u64,
    pub(super) unsaved: Vec<Loss>,
    /// The time between two messages.
    interval: Duration,
    printed_at: Option<Instant>,
}

impl Progress {
    pub(super) fn new(interval: Duration) -> Self {
        Self {
            interval,
            ..Self::default()
        }
    }

    fn print(&mut self, bucket: &str) {
        let printed_at = self.printed_at.get_or_insert_with(Instant::now);
        if printed_at.elapsed() > self.interval {
            *printed_at = Instant::now();
            let (versions, mib) = (count(self.versions, "object version"), self.bytes >> 20);
            eprintln!("{versions}, {mib} MiB so far; now in bucket {bucket}");
        }
    }
}

/// Adds the objects of each planned bucket to its copy. Returns their bookmarks.
pub(super) async fn copy_objects(
    node: &Node,
    repository: &mut Repository,
    planned: &[Planned],
    copies: &mut [BucketCopy],
    progress: &mut Progress,
) -> Result<Vec<Option<Bookmark>>> {
    let mut bookmarks = Vec::from_iter(planned.iter().map(|_| None));
    let mut changed = Vec::new();
    for ((one, copy), bookmark) in planned.iter().zip(copies).zip(&mut bookmarks) {
        if let Some(snapshot) = &one.snapshot {
            changed.push((one, snapshot, copy, bookmark));
        } else if let Some(saved) = &one.saved {
            let mut deploys = Deploys::of(copy);
            note_kept_deploys(repository, &mut deploys, saved, |_| false)?;
            *bookmark = complete(copy, one, Chunks::same_as(saved), deploys);
        }
    }
    for batch in changed.chunks_mut(OPEN_BUCKETS_MAX) {
        let sources = batch
            .iter()
            .map(|(one, snapshot, ..)| open(node, one, snapshot));
        let mut sources = try_join_all(sources).await?;
        let blocks = batch
            .iter()
            .zip(&mut sources)
            .flat_map(|((one, ..), source)| {
                let key = one.bucket.hash_key;
                source
                    .take_small_blocks()
                    .into_iter()
                    .map(move |block| (key, block))
            });
        read_ahead::copy(node, repository, blocks).await?;
        for ((one, snapshot, copy, bookmark), source) in batch.iter_mut().zip(sources) {
            let mut copier = Copier {
                node,
                repository,
                progress,
                bucket: &one.bucket,
                snapshot,
                source,
                deploys: Deploys::of(copy),
            };
            let chunks = copier.copy(one.saved.as_ref()).await?;
            **bookmark = complete(copy, one, chunks, copier.deploys);
        }
    }
    Ok(bookmarks)
}

async fn open<'a>(node: &'a Node, planned: &Planned, snapshot: &Snapshot) -> Result<Source<'a>> {
    let bucket = planned.bucket.id;
    let keys = match &planned.saved {
        Some(saved) => changed_keys(node, bucket, saved.bookmark.position).await?,
        None => None,
    };
    Source::open(node, (bucket, snapshot.number), keys).await
}

fn complete(
    copy: &mut BucketCopy,
    planned: &Planned,
    chunks: Chunks,
    deploys: Deploys,
) -> Option<Bookmark> {
    deploys.remove_missing(copy);
    (copy.chunks, copy.versions, copy.bytes) = (chunks.ids, chunks.versions, chunks.bytes);
    Some(Bookmark {
        position: planned.position?,
        boundaries: chunks.boundaries,
    })
}

/// Notes the manifests that are taken over from the previous backup.
fn note_kept_deploys(
    repository: &mut Repository,
    deploys: &mut Deploys,
    saved: &SavedBucket,
    has_changed: impl Fn(&str) -> bool,
) -> Result<()> {
    let listed = Deploys::of(&saved.copy).missing_keys();
    for key in deploys.missing_keys() {
        if !has_changed(&key) && (listed.contains(&key) || saved.contains(repository, &key)?) {
            deploys.note_saved(&key);
        }
    }
    Ok(())
}

/// Copies one bucket.
struct Copier<'a> {
    node: &'a Node,
    repository: &'a mut Repository,
    progress: &'a mut Progress,
    bucket: &'a Bucket,
    snapshot: &'a Snapshot,
    source: Source<'a>,
    deploys: Deploys,
}

impl Copier<'_> {
    async fn copy(&mut self, saved: Option<&SavedBucket>) -> Result<Chunks> {
        if let Some(saved) = saved.filter(|_| self.source.is_partial()) {
            let unsaved = self.progress.unsaved.len();
            let merged = self.merge(saved).await?;
            if let Some(chunks) = merged.filter(|chunks| chunks.bytes == self.snapshot.bytes) {
                let has_changed = |key: &str| self.source.covers(key);
                note_kept_deploys(self.repository, &mut self.deploys, saved, has_changed)?;
                return chunks.finish(self.repository);
            }
            self.progress.unsaved.truncate(unsaved);
            let snapshot = (self.bucket.id, self.snapshot.number);
            self.source = Source::open(self.node, snapshot, None).await?;
        }
        let mut chunks = Chunks::default();
        self.copy_until(&mut chunks, None).await?;
        chunks.finish(self.repository)
    }

    /// Builds the same chunks as a copy of the whole bucket. `None` if a needed chunk is lost.
    async fn merge(&mut self, saved: &SavedBucket) -> Result<Option<Chunks>> {
        let mut chunks = Chunks::based_on(saved);
        let mut boundaries = saved.bookmark.boundaries.iter().map(String::as_str);
        let mut first = "";
        for id in &saved.copy.chunks {
            let last = boundaries.next();
            if chunks.is_at_boundary() && !self.source.covers_any(first, last) {
                chunks.reuse(*id, last);
            } else if let Some(bytes) = self.repository.find_single(id)? {
                self.merge_chunk(&mut chunks, decode(&bytes)?).await?;
            } else {
                return Ok(None);
            }
            // The versions of a key can continue in the next chunk.
            first = last.unwrap_or(first);
        }
        self.copy_until(&mut chunks, None).await?;
        Ok(Some(chunks))
    }

    async fn merge_chunk(&mut self, chunks: &mut Chunks, records: Vec<Record>) -> Result<()> {
        let mut parts = Vec::new();
        for record in records {
            let Record::Version(version) = record else {
                parts.push(record);
                continue;
            };
            let parts = std::mem::take(&mut parts);
            chunks.subtract(&version);
            self.copy_until(chunks, Some(&version.key)).await?;
            if !self.source.covers(&version.key) {
                chunks.push(self.repository, parts, version)?;
            }
        }
        Ok(())
    }

    /// Copies versions from the node, up to and including those of the key `last`.
    async fn copy_until(&mut self, chunks: &mut Chunks, last: Option<&str>) -> Result<()> {
        while let Some(version) = self.source.next_until(last).await? {
            // Only the first version of a page finds any.
            let blocks = self.source.take_small_blocks();
            if !blocks.is_empty() {
                let key = self.bucket.hash_key;
                let blocks = blocks.into_iter().map(|block| (key, block));
                read_ahead::copy(self.node, self.repository, blocks).await?;
            }
            let parts = self.copy_content(&version).await?;
            self.deploys.note_saved(&version.key);
            self.progress.versions += 1;
            self.progress.bytes += object_bytes(&version);
            self.progress.print(&self.bucket.name);
            chunks.push(self.repository, parts, version)?;
        }
        Ok(())
    }

    /// Copies the blocks of a version. Returns the records of its parts.
    async fn copy_content(&mut self, version: &StoredVersion) -> Result<Vec<Record>> {
        let (node, bucket) = (self.node, self.bucket);
        let (mut blocks, mut records) = (Vec::new(), Vec::new());
        match version.object.as_ref().map(|object| &object.content) {
            Some(Content::Blocks(list)) => blocks.clone_from(list),
            Some(Content::Parts {
                upload,
                parts: sizes,
            }) => {
                for parts in parts(node, bucket, self.snapshot, upload, sizes).await? {
                    blocks.extend(parts.iter().flat_map(|(_, part)| part.blocks.clone()));
                    records.push(Record::Parts(parts));
                }
            }
            Some(Content::Inline(_) | Content::Remote(_)) | None => {}
        }
        if let Some(reason) = copy_blocks(node, self.repository, &bucket.hash_key, &blocks).await? {
            let loss = Loss::for_version(&bucket.name, version, &reason);
            self.progress.unsaved.push(loss);
        }
        Ok(records)
    }
}

/// Copies the blocks that the repository lacks. If a block is unreadable, returns the reason.
async fn copy_blocks(
    node: &Node,
    repository: &mut Repository,
    key: &HashKey,
    blocks: &[BlockRef],
) -> Result<Option<String>> {
    for block in blocks {
        if !repository.has(&block.id.0)? {
            match node.read_block(key, block).await? {
                Ok(bytes) => repository.add(block.id.0, &bytes)?,
                Err(reason) => return Ok(Some(reason)),
            }
        }
    }
    Ok(None)
}
