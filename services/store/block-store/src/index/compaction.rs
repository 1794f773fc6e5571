//! Merges index files, so that a lookup has to read only a few.

use super::Index;
use super::run::{Entry, Reader, Run, RunError, Writer};
use crate::data_dir::RunRange;
use crate::disk::Disk;
use rustix::io::Errno;
use std::rc::Rc;

/// A file is merged when its size is less than this factor times the total size of all newer files.
const SIZE_RATIO: u64 = 4;
/// Entries to merge before yielding to other tasks.
const ENTRIES_PER_YIELD: u64 = 4_096;
/// Bytes per entry, including checksum overhead.
const ENTRY_BYTES: u64 = 45;
/// Merges up to this size run even on a full disk, because otherwise the number of files would grow
/// without bound.
const SMALL_MERGE_BYTES_MAX: u64 = 4 << 20;

/// Why a merge failed.
enum MergeError {
    Read(RunError),
    Write(Errno),
}

impl<D: Disk> Index<D> {
    /// Merges until there are few files. Does nothing if a merge is running or the disk is full;
    /// lookups then read more files for a while.
    pub(crate) async fn compact(&self) {
        if self.is_compacting.replace(true) {
            return;
        }
        while let Some(runs) = self.runs_to_merge() {
            if let Err(error) = self.merge_runs(&runs).await {
                match error {
                    MergeError::Read(error) => drop(self.discard(error)),
                    MergeError::Write(errno) => {
                        let operation = "merging the index of small blocks";
                        drop(self.shared.io_error(operation, errno));
                    }
                }
                break;
            }
        }
        self.is_compacting.set(false);
    }

    /// The most recent files, listed oldest first, if merging them is worthwhile.
    fn runs_to_merge(&self) -> Option<Vec<Rc<Run<D::File>>>> {
        let runs = self.runs.borrow();
        let (mut from, mut entries) = (runs.len(), 0);
        for (at, run) in runs.iter().enumerate().rev() {
            if at + 1 < runs.len() && run.count >= entries * SIZE_RATIO {
                break;
            }
            (from, entries) = (at, entries + run.count);
        }
        let is_small = entries * ENTRY_BYTES <= SMALL_MERGE_BYTES_MAX;
        let fits = || {
            Some(self.shared.space().ok()?.free_bytes_for_transients > 2 * entries * ENTRY_BYTES)
        };
        let runs = runs.get(from..).filter(|runs| runs.len() > 1)?;
        (is_small || fits()?).then(|| runs.into())
    }

    async fn merge_runs(&self, runs: &[Rc<Run<D::File>>]) -> Result<(), MergeError> {
        let (Some(oldest_run), Some(newest_run)) = (runs.first(), runs.last()) else {
            return Ok(());
        };
        let range = RunRange {
            first: oldest_run.range.first,
            last: newest_run.range.last,
        };
        let includes_oldest = range.first == 0;
        let data_dir = &self.shared.data_dir;
        let file = data_dir.create_run(range).map_err(MergeError::Write)?;
        let mut writer = Writer::new(self.disk.adopt(file), range);
        let merged = async {
            let mut readers: Vec<Reader<'_, D::File>> = Vec::new();
            let mut heads: Vec<Option<Entry>> = Vec::new();
            for run in runs.iter().rev() {
                let mut reader = Reader::new(run);
                heads.push(reader.next().await.map_err(MergeError::Read)?);
                readers.push(reader);
            }
            let mut merged_entries = 0;
            while let Some(id) = heads.iter().flatten().map(|(id, _)| *id).min() {
                let mut newest = None;
                for (head, reader) in heads.iter_mut().zip(&mut readers) {
                    if let Some(entry) = head.filter(|(entry_id, _)| *entry_id == id) {
                        newest = newest.or(Some(entry));
                        *head = reader.next().await.map_err(MergeError::Read)?;
                    }
                }
                // A deletion marker is needed only if an older file may still contain the id.
                if let Some(entry) =
                    newest.filter(|(_, location)| location.is_some() || !includes_oldest)
                {
                    writer.push(&entry).await.map_err(MergeError::Write)?;
                }
                merged_entries += 1;
                if merged_entries % ENTRIES_PER_YIELD == 0 {
                    tokio::task::yield_now().await;
                }
            }
            let run = writer.finish(newest_run.indexed_to).await;
            let run = run.map_err(MergeError::Write)?;
            self.publish(range).await.map_err(MergeError::Write)?;
            Ok(run)
        };
        let run = match merged.await {
            Ok(run) => run,
            Err(error) => {
                let _ = data_dir.abandon_run(range);
                return Err(error);
            }
        };
        let mut all = self.runs.borrow_mut();
        let position = all.iter().position(|run| run.range.first == range.first);
        let position = position.unwrap_or(0);
        all.splice(position..position + runs.len(), [Rc::new(run)]);
        for run in runs {
            // If this fails, the next start removes the file.
            let _ = data_dir.remove_run(run.range);
        }
        Ok(())
    }
}
