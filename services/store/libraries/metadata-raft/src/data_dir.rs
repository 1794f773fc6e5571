//! The service's own directory: its contents, and how it is opened, created and migrated.
//!
//! | name | contents |
//! |---|---|
//! | `memory` | state that survives the loss of the other files ([`Superblock`]) |
//! | `only-voter.N` | empty; exists while this node is the only voter of shard N in a cluster |
//! | `voters-recorded` | empty; exists once those files are kept up to date |
//! | `log/` | the log of all shards (`raft_log`) |
//! | `db/` | the tables ([`Tables`]) |
//! | `db-new/` | exists only while the tables are created or removed |
//! | `log-new/`, `log-old/` | exist only while a new log replaces the old one |
//!
//! The `format` in `memory` is authoritative and is written last. If the replacement of a log is
//! interrupted, the next start completes or discards it.

use super::encoding;
use super::migration;
use super::repair;
use super::superblock::Superblock;
use super::tables::{Tables, bookkeeping_key};
use super::types::LogId;
use crate::Error;
use raft_log::{Log, OnDisk};
use rustix::fs::rename;
use rustix::io::Errno;
use serde::{Deserialize, Serialize};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::{fs, io};

const SUPERBLOCK: &str = "memory";
const DATABASE: &str = "db";
const DATABASE_NEW: &str = "db-new";
/// The file that fjall writes into a database once the database can be opened.
const VERSION: &str = "version";
const LOG: &str = "log";
const LOG_NEW: &str = "log-new";
const LOG_OLD: &str = "log-old";
const VOTERS_RECORDED: &str = "voters-recorded";
/// The size of a log segment, in bytes. Small, because even an idle node has one or two segments,
/// and home machines have little space. Smaller in tests, so that they use several segments.
const SEGMENT_BYTES: u64 = if cfg!(test) { 64 << 10 } else { 4 << 20 };
/// The key of [`Identity`] in the keyspace `meta`.
const IDENTITY: [u8; 3] = [u8::MAX, u8::MAX, b'i'];

/// The identity of a data directory. Every version of this program reads it first, so its key and
/// its encoding never change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Identity {
    /// The format version of all other data.
    pub(super) format: u32,
    /// The number of shards. It determines the shard of each bucket.
    pub(super) shards: u32,
    /// This node's Raft ID in every group.
    pub(super) node: u64,
}

/// The open files.
pub(crate) struct OpenFiles {
    pub(crate) log: Log<OnDisk>,
    pub(crate) tables: Tables,
}

/// The service's own directory.
pub(crate) struct DataDir {
    path: PathBuf,
}

/// The configuration of the node.
#[derive(Debug, Clone)]
pub(crate) struct NodeConfig {
    pub(crate) shards: u32,
    /// The node's Raft ID. `None` means the ID in the directory or, for a new directory, a random
    /// one.
    pub(crate) node: Option<u64>,
    /// The operator's token for accepting data loss; empty if there is none.
    pub(crate) accept_loss_token: String,
}

impl DataDir {
    pub(crate) fn new(path: &Path) -> Self {
        Self { path: path.into() }
    }

    pub(crate) fn superblock(&self) -> Result<Superblock, Error> {
        Superblock::open(&self.path.join(SUPERBLOCK))
    }

    /// Opens the directory. Creates its contents if it is new, and repairs any damage that needs no
    /// decision by the operator.
    ///
    /// # Errors
    /// [`Error::Format`], [`Error::Shards`], [`Error::Node`] and [`Error::Lost`] recur at each
    /// start until the operator acts.
    pub(crate) fn open(
        &self,
        superblock: &Superblock,
        config: &NodeConfig,
    ) -> Result<OpenFiles, Error> {
        let contents = superblock.contents().unwrap_or_default();
        if contents.format == 0 {
            if !contents.lost_shards.is_empty() {
                // The process was killed while it removed damaged files.
                self.remove_all()?;
            }
            let opened = migration::create_or_migrate(self, superblock, config);
            return opened.map_err(|error| match error {
                // Without `memory` it is unknown whether other nodes have the same data.
                error if error.is_damage() => repair::damage_without_superblock(&error),
                error => error,
            });
        }
        check(contents.format, contents.shards, contents.node, config)?;
        let opened = match contents.damage {
            Some(damage) => Err(Error::Lost(damage)),
            None => self.open_current_format(contents.needs_verification),
        };
        let opened = match opened {
            Err(error) if error.is_damage() => repair::repair(self, superblock, config, &error)?,
            opened => opened?,
        };
        superblock.change(|contents| {
            (contents.damage, contents.needs_verification) = (None, false);
            // Even if it was not needed: a token that stays in node.toml must not accept a later loss.
            if !config.accept_loss_token.is_empty() {
                contents.accepted_loss.clone_from(&config.accept_loss_token);
            }
        })?;
        Ok(opened)
    }

    /// Opens a directory of the current format.
    fn open_current_format(&self, needs_verification: bool) -> Result<OpenFiles, Error> {
        self.finish_log_replacement()?;
        let log = self.open_log()?;
        let tables = self.open_tables()?;
        if needs_verification {
            tables.verify()?;
        }
        for (number, raft_state) in log.shards() {
            let applied = last_applied(&tables, *number)?.map(|applied| applied.index);
            if applied < raft_state.purged.as_ref().map(|purged| purged.index) {
                return Err(Error::Lost("metadata/db is older than the log".into()));
            }
        }
        Ok(OpenFiles { log, tables })
    }

    /// Whether this node was the only voter of a shard when it last ran in a cluster.
    pub(super) fn is_only_voter(&self, shard: u16) -> Result<bool, Error> {
        Ok(self.only_voter_path(shard).try_exists()?)
    }

    pub(super) fn set_only_voter(&self, shard: u16, is_only_voter: bool) -> Result<(), Error> {
        self.set_marker(&self.only_voter_path(shard), is_only_voter)
    }

    /// Whether [`Self::is_only_voter`] is known. Release 0.3 has not recorded it.
    pub(super) fn are_voters_recorded(&self) -> Result<bool, Error> {
        Ok(self.path.join(VOTERS_RECORDED).try_exists()?)
    }

    pub(super) fn set_voters_recorded(&self) -> Result<(), Error> {
        self.set_marker(&self.path.join(VOTERS_RECORDED), true)
    }

    /// Writes nothing if the value stays the same. Durable on return.
    fn set_marker(&self, path: &Path, is_set: bool) -> Result<(), Error> {
        match (path.try_exists()?, is_set) {
            (false, true) => drop(fs::File::create(path)?),
            (true, false) => fs::remove_file(path)?,
            _ => return Ok(()),
        }
        self.sync()
    }

    fn only_voter_path(&self, shard: u16) -> PathBuf {
        self.path.join(format!("only-voter.{shard}"))
    }

    pub(super) fn has_log(&self) -> Result<bool, Error> {
        Ok(self.path.join(LOG).try_exists()?)
    }

    pub(super) fn open_log(&self) -> Result<Log<OnDisk>, Error> {
        Ok(Log::open(self.log()?, segment_bytes())?)
    }

    pub(super) fn log(&self) -> Result<OnDisk, Error> {
        Ok(OnDisk::open(&self.path.join(LOG))?)
    }

    /// Creates an empty directory for a log that will replace the current one.
    pub(super) fn new_log(&self) -> Result<OnDisk, Error> {
        remove(&self.path.join(LOG_NEW))?;
        Ok(OnDisk::open(&self.path.join(LOG_NEW))?)
    }

    /// Replaces the current log with the new one, which must be complete, and opens it.
    pub(super) fn replace_log(&self) -> Result<Log<OnDisk>, Error> {
        remove(&self.path.join(LOG_OLD))?;
        match rename(self.path.join(LOG), self.path.join(LOG_OLD)) {
            Ok(()) | Err(Errno::NOENT) => self.sync()?,
            Err(errno) => return Err(errno.into()),
        }
        rename(self.path.join(LOG_NEW), self.path.join(LOG))?;
        self.sync()?;
        remove(&self.path.join(LOG_OLD))?;
        self.open_log()
    }

    fn finish_log_replacement(&self) -> Result<(), Error> {
        if self.path.join(LOG_OLD).try_exists()? && !self.path.join(LOG).try_exists()? {
            rename(self.path.join(LOG_NEW), self.path.join(LOG))?;
            self.sync()?;
        }
        remove(&self.path.join(LOG_OLD))?;
        remove(&self.path.join(LOG_NEW))?;
        Ok(())
    }

    /// Opens the tables without their journal, which may have gaps. The log contains everything
    /// that the journal contains.
    pub(super) fn open_tables(&self) -> Result<Tables, Error> {
        let path = self.path.join(DATABASE);
        if !path.join(VERSION).try_exists()? {
            return Err(Error::Lost("metadata/db is missing".into()));
        }
        let mut journals = Vec::new();
        for entry in fs::read_dir(&path)? {
            let path = entry?.path();
            let name = path.file_stem().and_then(|stem| stem.to_str());
            let number = name.and_then(|name| name.parse::<u64>().ok());
            if path.extension().is_some_and(|end| end == "jnl") {
                journals.push((number, path));
            }
        }
        journals.sort_unstable();
        // Keep the last journal as an empty file: with no journal at all, fjall would restart its
        // numbering.
        if let Some((_, last)) = journals.pop() {
            fs::File::options().write(true).open(last)?.set_len(0)?;
        }
        for (_, journal) in journals {
            fs::remove_file(journal)?;
        }
        Tables::open(&path)
    }

    /// Opens the tables with their journal, or creates them. Used for new tables and for tables in
    /// an earlier format.
    pub(super) fn open_or_create_tables(&self) -> Result<Tables, Error> {
        let path = self.path.join(DATABASE);
        if !path.join(VERSION).try_exists()? && !has_keyspaces(&path)? {
            // fjall can neither open nor create a database whose creation was interrupted, so the
            // database is created under a temporary name and then renamed.
            self.remove_tables()?;
            let new = self.path.join(DATABASE_NEW);
            drop(Tables::with_workers(&new, 0)?);
            rename(new, &path)?;
            self.sync()?;
        }
        Tables::open(&path)
    }

    /// Removes the tables atomically.
    pub(super) fn remove_tables(&self) -> Result<(), Error> {
        let removed = self.path.join(DATABASE_NEW);
        remove(&removed)?;
        match rename(self.path.join(DATABASE), &removed) {
            Ok(()) => self.sync()?,
            Err(Errno::NOENT) => {}
            Err(errno) => return Err(errno.into()),
        }
        Ok(remove(&removed)?)
    }

    pub(super) fn remove_all(&self) -> Result<(), Error> {
        for name in [LOG, LOG_NEW, LOG_OLD] {
            remove(&self.path.join(name))?;
        }
        self.remove_tables()?;
        self.sync()
    }

    fn sync(&self) -> Result<(), Error> {
        Ok(fs::File::open(&self.path)?.sync_all()?)
    }
}

/// The size of new log segments, in bytes.
pub(super) fn segment_bytes() -> u64 {
    crate::simulation::active().map_or(SEGMENT_BYTES, |simulation| simulation.segment_bytes)
}

/// Checks that a directory matches the configuration.
pub(super) fn check(format: u32, shards: u32, node: u64, config: &NodeConfig) -> Result<(), Error> {
    if !(metadata_state::FORMAT..=metadata_state::FORMAT_MAX).contains(&format) {
        return Err(Error::Format { found: format });
    }
    if shards != config.shards {
        let (set, found) = (config.shards, shards);
        return Err(Error::Shards { set, found });
    }
    match config.node {
        Some(configured) if configured != node => Err(Error::Node),
        _ => Ok(()),
    }
}

/// Returns a shard's last applied entry.
pub(super) fn last_applied(tables: &Tables, shard: u16) -> Result<Option<LogId>, Error> {
    encoding::read(&tables.state, &bookkeeping_key(shard, b'a'), "applied")
}

pub(super) fn read_identity(tables: &Tables) -> Result<Option<Identity>, Error> {
    encoding::read(&tables.meta, &IDENTITY, "identity")
}

/// Writes the identity of the directory. On return, all rows are flushed.
pub(super) fn write_identity(tables: &Tables, identity: &Identity) -> Result<(), Error> {
    tables.meta.insert(IDENTITY, encoding::encode(identity)?)?;
    tables.flush()
}

/// Whether a database can contain rows. If the first start of release 0.1 or 0.2 was interrupted,
/// it may have left a database without keyspaces.
fn has_keyspaces(database: &Path) -> io::Result<bool> {
    match fs::read_dir(database.join("keyspaces")) {
        Ok(mut keyspaces) => Ok(keyspaces.next().is_some()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

fn remove(directory: &Path) -> io::Result<()> {
    match fs::remove_dir_all(directory) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
