//! Stores all shard state in fjall tables, bypassing fjall's journal.
//!
//! The journal is not reliable: if fjall cannot decode an entry, it assumes an interrupted write,
//! truncates the file there and reports success. So rows are written directly into the memtable,
//! with the same calls that fjall's own batches make. Rows that are not in table files when the
//! process exits are reproduced from the log.
//!
//! A memtable is never sealed during a batch ([`BatchLock`]), so the files contain the effects of a
//! prefix of all batches. The same keyspace records each shard's last log entry within that prefix,
//! under [`bookkeeping_key`].
//!
//! This code depends on one version of fjall, because these calls are not documented.

use super::encoding;
use super::queue::Write;
use super::types::LogId;
use crate::{Error, simulation};
use fjall::compaction::Leveled;
use fjall::{
    AbstractTree, Database, Keyspace, KeyspaceCreateOptions, KvSeparationOptions, PersistMode,
    Slice,
};
use std::collections::{BTreeMap, VecDeque};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The size of the block cache, in bytes.
const CACHE_BYTES: u64 = 16 << 20;
/// The size at which a memtable is written to a file, in bytes.
const MEMTABLE_BYTES: u64 = 8 << 20;
/// The size of a table, in bytes. A merge reads about eleven tables and needs as much extra space,
/// which must fit into the reserve (`space.rs`).
const TABLE_BYTES: u64 = 8 << 20;
/// Values of at least this many bytes are stored in separate blob files. Merges do not rewrite
/// these files each time. This cuts CPU time per 4 KiB put by a fifth to a third and memory by a
/// third, and makes merges small enough for the reserve of a small disk.
pub(super) const BLOB_BYTES_MIN: u32 = 1 << 10;
/// The target size of a blob file, in bytes.
const BLOB_FILE_BYTES: u64 = 16 << 20;
/// A blob file is rewritten when this fraction of it is stale. The rewrite also needs space: a
/// merge rewrites at most a quarter of its blob files (fjall's `age_cutoff`), and at most half of
/// their data is live.
const BLOB_STALENESS_THRESHOLD: f32 = 0.5;
/// With two workers, one would spin while the other merges, because it puts each merge request back
/// into the queue. A single worker can hang when it seals a memtable (fjall-rs/fjall#323), but here
/// other threads seal them.
const WORKERS: usize = 1;
/// The maximum number of open table files.
const OPEN_FILES_MAX: usize = 256;
/// If the merger thread is busy, the writer thread flushes a memtable of this size itself.
pub(super) const MEMTABLE_BYTES_MAX: u64 = 3 * MEMTABLE_BYTES;
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The maximum length of [`FlushedEntries::samples`].
const SAMPLES_MAX: usize = 8;
/// The prefix of bookkeeping rows, which sorts after all shards.
const BOOKKEEPING_PREFIX: [u8; 2] = [u8::MAX, u8::MAX - 1];

/// The database. Clones share it.
#[derive(Clone)]
pub(crate) struct Tables {
    pub(super) database: Database,
    pub(super) state: Keyspace,
    /// The identity of the directory, for versions of this program that do not support this format.
    pub(super) meta: Keyspace,
    pub(super) batch_lock: BatchLock,
}

/// A lock that is held during a batch, and while a memtable is sealed to become a file.
#[derive(Clone, Default)]
pub(super) struct BatchLock(Arc<Mutex<()>>);

impl BatchLock {
    pub(super) fn lock(&self) -> MutexGuard<'_, ()> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Tables {
    /// Opens or creates the database in the directory `path`, and replays its journal.
    pub(super) fn open(path: &Path) -> Result<Self, Error> {
        Self::with_workers(path, simulation::active().map_or(WORKERS, |_| 0))
    }

    pub(super) fn with_workers(path: &Path, workers: usize) -> Result<Self, Error> {
        let database = Database::builder(path)
            .cache_size(CACHE_BYTES)
            .worker_threads_unchecked(workers)
            .max_cached_files(Some(OPEN_FILES_MAX))
            .manual_journal_persist(true)
            .open()?;
        // These options apply only when a keyspace is created: fjall stores them with the data.
        let defaults = || {
            let strategy = Leveled::default().with_table_target_size(TABLE_BYTES);
            KeyspaceCreateOptions::default()
                .max_memtable_size(MEMTABLE_BYTES)
                .compaction_strategy(Arc::new(strategy))
        };
        let separation = KvSeparationOptions::default()
            .separation_threshold(BLOB_BYTES_MIN)
            .file_target_size(BLOB_FILE_BYTES)
            .staleness_threshold(BLOB_STALENESS_THRESHOLD);
        let meta = database.keyspace("meta", defaults)?;
        let state =
            database.keyspace("state", || defaults().with_kv_separation(Some(separation)))?;
        Ok(Self {
            meta,
            state,
            database,
            batch_lock: BatchLock::default(),
        })
    }

    /// Writes rows atomically. On return they can be read, and they reach table files later.
    /// Returns the batch's sequence number, or the previous batch's if there was nothing to write.
    pub(super) fn store(&self, writes: Vec<Write>) -> Result<u64, Error> {
        // All rows of a batch get the same sequence number, so each key may occur only once. The
        // last write of a key wins.
        let mut rows = BTreeMap::new();
        for write in writes {
            rows.insert(write.key, write.value);
        }
        // Also returns an error if the worker has failed.
        self.database.persist(PersistMode::Buffer)?;
        if rows.is_empty() {
            return Ok(self.database.supervisor.seqno.get().saturating_sub(1));
        }
        let tree = &self.state.tree;
        let number = {
            let _guard = self.batch_lock.lock();
            let number = self.database.supervisor.seqno.next();
            for (key, value) in rows {
                match value {
                    Some(value) => tree.insert(key, value, number),
                    None => tree.remove(key, number),
                };
            }
            self.database.supervisor.snapshot_tracker.publish(number);
            number
        };
        if tree.active_memtable().size() > MEMTABLE_BYTES_MAX {
            self.flush_state()?;
        }
        Ok(number)
    }

    /// Returns a batch number such that no reader needs the rows replaced before that batch.
    pub(super) fn gc_watermark(&self) -> u64 {
        let readers = &self.database.supervisor.snapshot_tracker;
        readers.get_seqno_safe_to_gc()
    }

    /// Merges all tables of the state. fjall's own call would write tables of 64 MB.
    pub(super) fn merge_all(&self) -> Result<(), fjall::Error> {
        let tree = &self.state.tree;
        Ok(tree.major_compact(TABLE_BYTES, self.gc_watermark())?)
    }

    /// Whether the memtable is large enough for a file.
    pub(super) fn needs_flush(&self) -> bool {
        self.state.tree.active_memtable().size() > MEMTABLE_BYTES
    }

    /// Writes the memtable of the shards' rows to files. Durable on return.
    ///
    /// The worker waits for the lock, finds nothing left to flush, and starts its merge.
    pub(super) fn flush_state(&self) -> Result<(), fjall::Error> {
        let tree = &self.state.tree;
        let flush_lock = tree.get_flush_lock();
        {
            let _guard = self.batch_lock.lock();
            self.state.rotate_memtable()?;
        }
        tree.flush(&flush_lock, self.gc_watermark())?;
        Ok(())
    }

    /// Writes all memtables to files. Durable on return.
    pub(super) fn flush(&self) -> Result<(), Error> {
        self.flush_state()?;
        seal_memtable(&self.meta)?;
        while self.meta.sealed_memtable_count() > 0 {
            std::thread::sleep(POLL_INTERVAL);
            self.database.persist(PersistMode::Buffer)?;
        }
        Ok(())
    }

    /// Reads every row.
    ///
    /// # Errors
    /// The error of the first damaged block.
    pub(super) fn verify(&self) -> Result<(), Error> {
        for row in self.state.iter() {
            row.into_inner()?;
        }
        Ok(())
    }

    /// The number of the last flushed batch.
    fn last_flushed_batch(&self) -> Option<u64> {
        self.state.tree.get_highest_persisted_seqno()
    }
}

/// Makes the worker write the memtable to a file. A simulation has no worker, and writes it at once.
fn seal_memtable(keyspace: &Keyspace) -> Result<(), fjall::Error> {
    keyspace.rotate_memtable()?;
    if simulation::active().is_some() {
        keyspace.tree.flush(&keyspace.tree.get_flush_lock(), 0)?;
    }
    Ok(())
}

/// The last entry of each shard whose effects are in table files. At startup these are the last
/// applied entries. Later they advance when batches reach files.
pub(super) struct FlushedEntries {
    flushed: BTreeMap<u16, LogId>,
    /// The last applied entry of each shard after the latest batch, and after some earlier ones,
    /// with the numbers of the batches.
    latest: BTreeMap<u16, Slice>,
    last: u64,
    samples: VecDeque<(u64, BTreeMap<u16, Slice>)>,
}

impl FlushedEntries {
    /// Returns the last applied entries in tables that were just opened.
    pub(super) fn of(tables: &Tables, shards: impl Iterator<Item = u16>) -> Result<Self, Error> {
        let mut flushed = BTreeMap::new();
        for shard in shards {
            let applied = encoding::read(&tables.state, &bookkeeping_key(shard, b'a'), "applied")?;
            flushed.extend(applied.map(|applied| (shard, applied)));
        }
        Ok(Self {
            flushed,
            latest: BTreeMap::new(),
            last: 0,
            samples: VecDeque::new(),
        })
    }

    /// Records the last applied entries in the batch with this number.
    pub(super) fn record_batch(&mut self, applied: Vec<(u16, Slice)>, number: u64) {
        self.latest.extend(applied);
        self.last = number;
    }

    /// Checks which batches are flushed, and returns each shard's last flushed entry.
    pub(super) fn refresh(&mut self, tables: &Tables) -> Result<&BTreeMap<u16, LogId>, Error> {
        let in_files = tables.last_flushed_batch();
        while let Some((number, applied)) = self.samples.pop_front() {
            if Some(number) > in_files {
                self.samples.push_front((number, applied));
                break;
            }
            for (shard, applied) in applied {
                let applied = encoding::decode(&applied, "applied")?;
                self.flushed.insert(shard, applied);
            }
        }
        if self.samples.len() < SAMPLES_MAX && !self.latest.is_empty() {
            self.samples.push_back((self.last, self.latest.clone()));
        }
        Ok(&self.flushed)
    }
}

/// Returns the shard and its last applied entry if the row is a shard's `applied` row.
pub(super) fn parse_applied(write: &Write) -> Option<(u16, Slice)> {
    match *write.key {
        [a, b, c, d, b'a'] if [a, b] == BOOKKEEPING_PREFIX => {
            Some((u16::from_be_bytes([c, d]), write.value.clone()?))
        }
        _ => None,
    }
}

/// Returns the key of a shard's bookkeeping row: `a` applied, `m` membership, `g` generation of the
/// state.
pub(super) fn bookkeeping_key(shard: u16, letter: u8) -> [u8; 5] {
    let ([a, b], [c, d]) = (BOOKKEEPING_PREFIX, shard.to_be_bytes());
    [a, b, c, d, letter]
}
