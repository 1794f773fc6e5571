//! Makes the name of each blob file durable before the database refers to it.
//!
//! fjall syncs a new blob file, but not its directory, and cannot open the database if the file is
//! missing after a power cut. Flushes and merges create such files. `tables` does the flushes itself,
//! and a merge syncs the directory through a compaction filter.

use fjall::Keyspace;
use fjall::compaction::filter::{CompactionFilter, Context, Factory, ItemAccessor, Verdict};
use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

/// The directory of a keyspace's blob files. Clones share their state.
#[derive(Clone, Default)]
pub(super) struct BlobDirectory {
    path: Arc<OnceLock<PathBuf>>,
    has_failed: Arc<AtomicBool>,
}

impl BlobDirectory {
    /// Sets the path, which is known only when the database is open.
    pub(super) fn locate(&self, keyspace: &Keyspace) -> io::Result<()> {
        self.path.get_or_init(|| keyspace.path().join("blobs"));
        // The worker may have finished a merge already.
        self.sync()
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        match self.path.get().map(File::open) {
            None => Ok(()),
            // The keyspace was created without blob files.
            Some(Err(error)) if error.kind() == ErrorKind::NotFound => Ok(()),
            Some(directory) => directory?.sync_all(),
        }
    }

    /// Whether a sync during a merge has failed. A filter cannot report that to fjall.
    pub(super) fn has_failed(&self) -> bool {
        self.has_failed.load(Ordering::Relaxed)
    }
}

impl Factory for BlobDirectory {
    fn name(&self) -> &str {
        "sync-blob-directory"
    }

    fn make_filter(&self, _: &Context) -> Box<dyn CompactionFilter> {
        Box::new(self.clone())
    }
}

impl CompactionFilter for BlobDirectory {
    fn filter_item(
        &mut self,
        _: ItemAccessor<'_>,
        _: &Context,
    ) -> Result<Verdict, fjall::LsmError> {
        Ok(Verdict::Keep)
    }

    /// The merge has created all its files, and has not committed them yet.
    fn finish(self: Box<Self>) {
        if let Err(error) = self.sync() {
            runtime::error!("cannot sync the blob directory of metadata/db: {error}");
            self.has_failed.store(true, Ordering::Relaxed);
        }
    }
}
