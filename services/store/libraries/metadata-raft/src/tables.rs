//! The rows of all shards' states in fjall's tables, written without fjall's journal.
//!
//! The journal is not reliable: if fjall cannot decode an entry, it assumes an interrupted write,
//! truncates the file there and reports success. So rows are written directly into the memtable,
//! with the same calls that fjall's own batches make. Rows that are not in table files when the
//! process ends are reproduced from the log.
//!
//! A memtable is never sealed during a batch ([`Turn`]), so the files contain the effects of a
//! prefix of all batches. The same keyspace contains the last entry of each shard's log in that
//! prefix, under [`fact_key`].
//!
//! This code depends on one version of fjall, because these calls are not documented.

use super::encoding;
use super::queue::Write;
use super::types::LogId;
use crate::Error;
use fjall::compaction::Leveled;
use fjall::{
    AbstractTree, Database, Keyspace, KeyspaceCreateOptions, KvSeparationOptions, PersistMode,
    Slice,
};
use std::collections::{BTreeMap, VecDeque};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The size of the cache for blocks of tables, in bytes.
const CACHE_BYTES: u64 = 16 << 20;
/// The size at which a memtable is written to a file, in bytes.
const MEMTABLE_BYTES: u64 = 8 << 20;
/// The size of a table, in bytes. A merge takes about eleven tables and needs the same space in
/// addition, which must fit into the reserve (`space.rs`).
const TABLE_BYTES: u64 = 8 << 20;
/// The minimum size of values of the state that are stored in separate files, in bytes. Merges do
/// not rewrite these files each time. This needs a fifth to a third less CPU time per put of 4 KiB
/// and two thirds of the memory, and makes merges small enough for the reserve of a small disk.
const APART_BYTES_MIN: u32 = 1 << 10;
/// The size of those files, in bytes.
const APART_FILE_BYTES: u64 = 16 << 20;
/// The unused part of such a file from which on it is rewritten. The rewrite also needs space: at
/// most half of a quarter (fjall's `age_cutoff`) of the files that a merge processes.
const APART_DEAD_PART: f32 = 0.5;
/// Of two workers, one would spin on a core while the other merges: it returns each request for a
/// merge to their queue. A single one can hang when it seals a memtable (fjall-rs/fjall#323), but
/// here other threads do that.
const WORKERS: usize = 1;
/// The limit of open table files.
const FILES_MAX: usize = 256;
/// When this many memtables wait for the worker, the writing thread writes them to a file itself.
const WAITING_MAX: usize = 4;
const LOOK_EVERY: Duration = Duration::from_millis(10);
/// The limit of [`InFiles::samples`].
const SAMPLES_MAX: usize = 8;
/// The prefix of facts, which sorts after all shards.
const FACTS: [u8; 2] = [u8::MAX, u8::MAX - 1];

/// The database. Clones share it.
#[derive(Clone)]
pub(crate) struct Tables {
    pub(super) database: Database,
    pub(super) state: Keyspace,
    /// The identity of the directory, for versions of this program that do not know this format.
    pub(super) meta: Keyspace,
    turn: Turn,
}

/// A lock that is held during a batch, and while a memtable is sealed to become a file.
#[derive(Clone, Default)]
pub(crate) struct Turn(Arc<Mutex<()>>);

impl Turn {
    pub(crate) fn hold(&self) -> MutexGuard<'_, ()> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Tables {
    /// Opens or creates the database in the directory `path`, and replays its journal.
    pub(super) fn open(path: &Path) -> Result<Self, Error> {
        Self::with_workers(path, WORKERS)
    }

    pub(super) fn with_workers(path: &Path, workers: usize) -> Result<Self, Error> {
        let database = Database::builder(path)
            .cache_size(CACHE_BYTES)
            .worker_threads_unchecked(workers)
            .max_cached_files(Some(FILES_MAX))
            .manual_journal_persist(true)
            .open()?;
        // These options apply only when a keyspace is created: fjall stores them with the data.
        let usual = || {
            let merging = Leveled::default().with_table_target_size(TABLE_BYTES);
            KeyspaceCreateOptions::default()
                .max_memtable_size(MEMTABLE_BYTES)
                .compaction_strategy(Arc::new(merging))
        };
        let apart = KvSeparationOptions::default()
            .separation_threshold(APART_BYTES_MIN)
            .file_target_size(APART_FILE_BYTES)
            .staleness_threshold(APART_DEAD_PART);
        Ok(Self {
            meta: database.keyspace("meta", usual)?,
            state: database.keyspace("state", || usual().with_kv_separation(Some(apart)))?,
            database,
            turn: Turn::default(),
        })
    }

    pub(crate) fn turn(&self) -> &Turn {
        &self.turn
    }

    /// Writes rows, together or not at all. On return they can be read, and they reach table files
    /// later. Returns the number of the batch, or of the last one if there was nothing to write.
    pub(super) fn store(&self, writes: Vec<Write>) -> Result<u64, Error> {
        // All rows of a batch get the same sequence number, so each key may occur only once. The
        // last write of a key counts.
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
            let _turn = self.turn.hold();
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
        if tree.active_memtable().size() > MEMTABLE_BYTES {
            self.begin_file()?;
        }
        if tree.sealed_memtable_count() >= WAITING_MAX {
            let written = tree.flush(&tree.get_flush_lock(), self.unread_before());
            written.map_err(fjall::Error::from)?;
        }
        Ok(number)
    }

    /// The number of a batch before which no reader needs replaced rows.
    pub(super) fn unread_before(&self) -> u64 {
        let readers = &self.database.supervisor.snapshot_tracker;
        readers.get_seqno_safe_to_gc()
    }

    /// Makes the worker write the memtable to a file, without waiting for it.
    pub(super) fn begin_file(&self) -> Result<(), Error> {
        let _turn = self.turn.hold();
        self.state.rotate_memtable()?;
        Ok(())
    }

    /// Writes all memtables to files. Durable on return.
    pub(super) fn write_out(&self) -> Result<(), Error> {
        self.begin_file()?;
        self.meta.rotate_memtable()?;
        while self.state.sealed_memtable_count() + self.meta.sealed_memtable_count() > 0 {
            std::thread::sleep(LOOK_EVERY);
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

    /// The number of the last batch that is in files.
    fn last_in_files(&self) -> Option<u64> {
        self.state.tree.get_highest_persisted_seqno()
    }
}

/// The last entry of each shard whose effects are in table files. At the start these are the last
/// applied entries. Later they advance when batches reach files.
pub(super) struct InFiles {
    known: BTreeMap<u16, LogId>,
    /// The last applied entry of each shard after the latest batch, and after some earlier ones,
    /// with the numbers of the batches.
    latest: BTreeMap<u16, Slice>,
    last: u64,
    samples: VecDeque<(u64, BTreeMap<u16, Slice>)>,
}

impl InFiles {
    /// Returns the last applied entries in tables that were just opened.
    pub(super) fn of(tables: &Tables, shards: impl Iterator<Item = u16>) -> Result<Self, Error> {
        let mut known = BTreeMap::new();
        for shard in shards {
            let applied = encoding::read(&tables.state, &fact_key(shard, b'a'), "applied")?;
            known.extend(applied.map(|applied| (shard, applied)));
        }
        Ok(Self {
            known,
            latest: BTreeMap::new(),
            last: 0,
            samples: VecDeque::new(),
        })
    }

    /// Records the last applied entries in the batch with this number.
    pub(super) fn stored(&mut self, applied: Vec<(u16, Slice)>, number: u64) {
        self.latest.extend(applied);
        self.last = number;
    }

    /// Checks which batches are in files, and returns the last entry of each shard there.
    pub(super) fn look(&mut self, tables: &Tables) -> Result<&BTreeMap<u16, LogId>, Error> {
        let in_files = tables.last_in_files();
        while let Some((number, applied)) = self.samples.pop_front() {
            if Some(number) > in_files {
                self.samples.push_front((number, applied));
                break;
            }
            for (shard, applied) in applied {
                let applied = encoding::decode(&applied, "applied")?;
                self.known.insert(shard, applied);
            }
        }
        if self.samples.len() < SAMPLES_MAX && !self.latest.is_empty() {
            self.samples.push_back((self.last, self.latest.clone()));
        }
        Ok(&self.known)
    }
}

/// Returns the shard and its last applied entry if the row contains that fact.
pub(super) fn applied_of(write: &Write) -> Option<(u16, Slice)> {
    match *write.key {
        [a, b, c, d, b'a'] if [a, b] == FACTS => {
            Some((u16::from_be_bytes([c, d]), write.value.clone()?))
        }
        _ => None,
    }
}

/// Returns the key of a fact about a shard's state: `a` applied, `m` membership, `g` generation of
/// the state.
pub(super) fn fact_key(shard: u16, letter: u8) -> [u8; 5] {
    let ([a, b], [c, d]) = (FACTS, shard.to_be_bytes());
    [a, b, c, d, letter]
}
