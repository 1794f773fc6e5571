//! Shortens the log: runs the jobs of [`compaction`], stores the index, and deletes the objects to
//! which it does not refer. Writes continue meanwhile.

use super::{Disk, State};
use crate::Error;
use crate::compaction::{self, Job};
use crate::index::{Location, Overlay, Source};
use crate::objects::{
    CHECKPOINT_KEY, CHUNK_PREFIX, INDEX_PREFIX, LOG_PREFIX, Objects, SEGMENT_PREFIX, TRANSFERS_MAX,
    chunk_key, each, numbered_key,
};
use crate::patch::{CHUNK_BLOCKS, CHUNK_BYTES};
use crate::window::BySize;
use protocol::applications::VOLUME_BLOCK_BYTES as BLOCK_BYTES;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// After this time without a write, the service frees its memory. It writes a checkpoint first if
/// the log is larger than [`IDLE_BYTES_MAX`], or if a checkpoint would free chunks.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
const IDLE_BYTES_MAX: usize = 1 << 20;

/// Stored as three little-endian numbers, or only the first if there is no index.
#[derive(Clone, Default)]
pub(super) struct Checkpoint {
    /// The last record that a new writer need not read.
    pub(super) last_record: u64,
    /// The pages of the index.
    pub(super) pages: Range<u64>,
}

impl Checkpoint {
    pub(super) async fn load(objects: &impl Objects) -> Result<Self, Error> {
        let stored = objects.get(CHECKPOINT_KEY).await?;
        let numbers = match stored.as_deref().map(<[u8]>::as_chunks) {
            None => return Ok(Self::default()),
            Some((&[last], [])) => [last, [0; 8], [0; 8]],
            Some((&[last, start, end], [])) => [last, start, end],
            Some(_) => return Err(Error::Damaged(CHECKPOINT_KEY.into())),
        };
        let [last_record, start, end] = numbers.map(u64::from_le_bytes);
        Ok(Self {
            last_record,
            pages: start..end,
        })
    }

    fn encode(&self) -> Vec<u8> {
        let numbers = [self.last_record, self.pages.start, self.pages.end].into_iter();
        numbers
            .take(if self.pages.is_empty() { 1 } else { 3 })
            .flat_map(u64::to_le_bytes)
            .collect()
    }
}

/// Writes checkpoints until the store fails.
pub(super) async fn run<O: Objects>(disk: &Disk<O>) -> Result<!, Error> {
    let mut writer = Writer {
        disk,
        has_listed: false,
        sources: RefCell::default(),
        damaged: RefCell::default(),
    };
    // A volume of release 0.3 keeps its format until it needs a checkpoint, so that an upgrade can
    // still be rolled back.
    let is_unconverted = {
        let state = disk.state.borrow();
        !state.index.is_complete && state.log_end() > 1
    };
    writer.enable_frames().await;
    let mut is_due = !is_unconverted && writer.can_add_index().await;
    loop {
        while is_due {
            is_due = writer.checkpoint().await?;
        }
        let end = disk.state.borrow().log_end();
        is_due = timeout(IDLE_TIMEOUT, disk.wait_until(State::needs_checkpoint))
            .await
            .is_ok();
        let state = disk.state.borrow();
        if !is_due && state.log_end() == end {
            is_due = state.log_bytes > IDLE_BYTES_MAX
                || (!state.log.is_empty() && state.index.overlays().values().any(Overlay::is_hole));
            disk.objects.clear_cache();
            runtime::heap::trim();
        }
    }
}

struct Writer<'a, O> {
    disk: &'a Disk<O>,
    has_listed: bool,
    /// The records and segments that may exist.
    sources: RefCell<BTreeSet<Source>>,
    /// The keys that a job could not read.
    damaged: RefCell<BTreeSet<String>>,
}

impl<O: Objects> Writer<'_, O> {
    /// Returns whether another checkpoint has work to do.
    async fn checkpoint(&mut self) -> Result<bool, Error> {
        if !std::mem::replace(&mut self.has_listed, true) {
            self.find_leftovers().await?;
        }
        if self.can_add_index().await {
            self.find_chunks().await?;
        }
        let (end, plan) = {
            let state = self.disk.state.borrow();
            let end = state.log_end();
            self.sources.borrow_mut().extend(state.log.keys());
            (
                end,
                compaction::plan(
                    &state.index,
                    end,
                    state.log_bytes,
                    &self.damaged.borrow(),
                    state.limits,
                ),
            )
        };
        each(&plan.jobs, TRANSFERS_MAX, async |job| {
            self.run_job(job).await
        })
        .await?;
        let obsolete = self.save(end).await?;
        self.enable_frames().await;
        // A reader holds its lock for as long as it uses an earlier overlay.
        for lock in &self.disk.locks {
            drop(lock.lock().await);
        }
        self.disk.objects.delete_all(obsolete).await?;
        Ok(plan.has_more)
    }

    async fn can_add_index(&self) -> bool {
        let has_index = self.disk.state.borrow().index.is_complete;
        !has_index && self.disk.objects.allows_index().await
    }

    async fn enable_frames(&self) {
        let has_stored_index = !self.disk.state.borrow().checkpoint.pages.is_empty();
        if has_stored_index && self.disk.objects.allows_index().await {
            self.disk.objects.enable_frames();
        }
    }

    /// Finds the objects of earlier writers, whose last checkpoint may have been interrupted.
    async fn find_leftovers(&self) -> Result<(), Error> {
        let (objects, pages) = (
            &self.disk.objects,
            self.disk.state.borrow().checkpoint.pages.clone(),
        );
        for prefix in [LOG_PREFIX, SEGMENT_PREFIX] {
            objects
                .list_numbers(prefix, None, |number| {
                    self.sources.borrow_mut().extend([Source(number)])
                })
                .await?;
        }
        let mut found = Vec::new();
        objects
            .list_numbers(INDEX_PREFIX, None, |number| found.push(number))
            .await?;
        found.retain(|number| !pages.contains(number));
        objects.delete_all(found.into_iter().map(page_key)).await
    }

    /// Completes the index of a new volume, or of one from release 0.3.
    async fn find_chunks(&self) -> Result<(), Error> {
        let disk = self.disk;
        // The log may name a chunk that has since been deleted.
        disk.update(|state| state.index.forget_existing());
        let add = |chunk| disk.update(|state| state.index.set_exists(chunk as u32, true));
        disk.objects.list_numbers(CHUNK_PREFIX, None, add).await?;
        disk.update(|state| state.index.is_complete = true);
        Ok(())
    }

    async fn run_job(&self, job: &Job) -> Result<(), Error> {
        let result = match job {
            Job::Rewrite(chunk) if self.disk.overlay(*chunk).is_hole() => {
                self.rewrite(*chunk).await
            }
            Job::Rewrite(chunk) => self.in_window(CHUNK_BYTES, self.rewrite(*chunk)).await,
            Job::Pack(blocks) => {
                self.in_window(blocks.len() * BLOCK_BYTES, self.pack(blocks))
                    .await
            }
        };
        match result {
            // With an index, the blocks can stay where they are.
            Err(Error::Damaged(key)) if self.disk.state.borrow().index.is_complete => {
                runtime::error!("{}", Error::Damaged(key.clone()));
                self.damaged.borrow_mut().insert(key);
                Ok(())
            }
            result => result,
        }
    }

    /// Runs an upload of `bytes` in turn with the application's large writes.
    async fn in_window<T>(&self, bytes: usize, upload: impl Future<Output = T>) -> T {
        let disk = self.disk;
        let turn = disk.turns.large.lock().await;
        disk.wait_until(|state| state.window.has_room(CHUNK_BLOCKS as u64))
            .await;
        disk.update(|state| state.window.unsent.large += bytes);
        drop(turn);
        let (begin, result) = (Instant::now(), upload.await);
        disk.update(|state| {
            state.window.complete(
                BySize {
                    small: 0,
                    large: bytes,
                },
                begin.elapsed(),
            )
        });
        result
    }

    async fn rewrite(&self, chunk: u32) -> Result<(), Error> {
        let (disk, key) = (self.disk, chunk_key(chunk));
        let _guard = disk.lock(chunk).await;
        let (overlay, existed) = (disk.overlay(chunk), disk.state.borrow().index.exists(chunk));
        if overlay.changed == 0 || disk.state.borrow().is_base(chunk) {
            return Ok(());
        }
        let bytes = match overlay.is_hole() {
            true => None,
            false => Some(disk.read_durable(chunk, &overlay, 0, CHUNK_BLOCKS).await?),
        };
        // The stored index may still expect the object. Only a hole hides its absence.
        let bytes =
            bytes.filter(|bytes| existed == Some(true) || bytes.iter().any(|byte| *byte != 0));
        match &bytes {
            Some(bytes) => disk.objects.put(&key, bytes).await?,
            None if existed == Some(false) => {}
            None => disk.objects.delete(&key).await?,
        }
        disk.update(|state| state.index.remove_merged(chunk, &overlay, bytes.is_some()));
        Ok(())
    }

    async fn pack(&self, blocks: &[(u32, Location)]) -> Result<(), Error> {
        let (source, source_blocks) = (Source::new_segment(), blocks.len() as u16);
        let locations = Vec::from_iter(blocks.iter().map(|(_, one)| *one));
        let bytes = self.disk.read_locations(&locations).await?;
        self.disk.objects.put(&source.key(), &bytes).await?;
        self.sources.borrow_mut().insert(source);
        self.disk.update(|state| {
            for (&(chunk, old), offset) in blocks.iter().zip((0..).step_by(BLOCK_BYTES)) {
                state.index.relocate(
                    chunk,
                    old,
                    Location {
                        source,
                        source_blocks,
                        offset,
                        ..old
                    },
                );
            }
        });
        Ok(())
    }

    /// Stores the index, and a checkpoint before the record `end`. Returns the keys that this makes
    /// obsolete.
    async fn save(&self, end: u64) -> Result<Vec<String>, Error> {
        let disk = self.disk;
        let old = disk.state.borrow().checkpoint.pages.clone();
        let limits = disk.state.borrow().limits;
        let pages_max =
            2 * disk.state.borrow().index.page_count(limits.page_overlays) + limits.extra_pages_max;
        let is_whole = old.is_empty() || old.end - old.start >= pages_max;
        // At one instant: later writes must not free a source to which these pages refer.
        let (pages, used) = disk.update(|State { index, .. }| {
            let pages = index
                .is_complete
                .then(|| index.take_pages(is_whole, limits.page_overlays));
            (
                pages,
                BTreeSet::from_iter(index.locations().map(|one| one.source)),
            )
        });
        let pages = pages
            .transpose()
            .map_err(|error| Error::Store(error.to_string()))?
            .unwrap_or_default();
        let first = if is_whole { old.end } else { old.start };
        let checkpoint = Checkpoint {
            last_record: end - 1,
            pages: first..old.end + pages.len() as u64,
        };
        each(
            (old.end..).zip(pages),
            TRANSFERS_MAX,
            async |(number, page)| {
                self.in_window(page.len(), disk.objects.put(&page_key(number), &page))
                    .await
            },
        )
        .await?;
        disk.objects
            .put(CHECKPOINT_KEY, &checkpoint.encode())
            .await?;
        disk.update(|state| {
            (state.checkpoint, state.log) = (checkpoint, state.log.split_off(&Source(end)));
            state.log_bytes = state.log.values().map(Vec::len).sum();
        });
        let is_unused = |one: &Source| one.is_outside_log(end) && !used.contains(one);
        let (unused, kept): (BTreeSet<_>, _) = self.sources.take().into_iter().partition(is_unused);
        self.sources.replace(kept);
        Ok(unused
            .into_iter()
            .map(Source::key)
            .chain((old.start..first).map(page_key))
            .collect())
    }
}

fn page_key(number: u64) -> String {
    numbered_key(INDEX_PREFIX, number)
}
