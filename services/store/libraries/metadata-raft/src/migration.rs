//! Creates a new directory, or migrates a directory of format 6 to the current format. In format 6
//! the logs and votes of all shards are in the database.
//!
//! If the process is killed at any moment, the next start repeats the migration: the old rows stay
//! until the new log is complete and [`Superblock`] records that. Once the identity contains the
//! current format, earlier versions of this program refuse the directory.

use super::data_dir::{self, DataDir, Identity, NodeConfig, OpenFiles};
use super::encoding;
use super::queue::Write;
use super::superblock::Superblock;
use super::tables::{Tables, bookkeeping_key};
use super::types::{Entry, LogId, StoredMembership};
use super::writer::to_purged;
use crate::Error;
use fjall::{Keyspace, KeyspaceCreateOptions};
use openraft::entry::RaftEntry;
use raft_log::{Log, OnDisk};
use std::collections::BTreeMap;

/// The previous format.
const PREVIOUS_FORMAT: u32 = 6;
/// The keyspace of entries in the previous format, by shard and index.
const LOG: &str = "log";
/// The number of migration steps. A kill between any two of them loses nothing.
#[cfg(test)]
pub(super) const STEPS: u32 = 4;

#[cfg(any(test, feature = "testing"))]
thread_local! {
    /// For tests: the step before which the process is killed.
    pub(super) static KILLED_AT: std::cell::Cell<Option<u32>> = const { std::cell::Cell::new(None) };
}

#[cfg(any(test, feature = "testing"))]
fn kill_point(number: u32) -> Result<(), Error> {
    match KILLED_AT.get() {
        Some(at) if at == number => Err(Error::Raft("killed".into())),
        _ => Ok(()),
    }
}

/// The new log is committed after this many bytes of entries.
const COMMIT_BYTES: usize = 1 << 20;

/// Opens a directory that is new or has the previous format.
pub(super) fn create_or_migrate(
    data_dir: &DataDir,
    superblock: &Superblock,
    config: &NodeConfig,
) -> Result<OpenFiles, Error> {
    let tables = data_dir.open_or_create_tables()?;
    let found = data_dir::read_identity(&tables)?;
    if let Some(found) = &found {
        // The identity has the current format if the process was killed before it wrote `memory`,
        // or if `memory` was lost.
        let format = match found.format {
            PREVIOUS_FORMAT => metadata_state::FORMAT,
            other => other,
        };
        data_dir::check(format, found.shards, found.node, config)?;
    }
    let node = match found.as_ref().map(|found| found.node).or(config.node) {
        Some(node) => node,
        None => runtime::random_u64(),
    };
    let identity = Identity {
        format: metadata_state::FORMAT,
        shards: config.shards,
        node,
    };
    let old = if tables.database.keyspace_exists(LOG) {
        Some(
            tables
                .database
                .keyspace(LOG, KeyspaceCreateOptions::default)?,
        )
    } else {
        None
    };
    if let Some(found) = &found
        && old.is_none()
        && (data_dir.has_log()? || has_applied_entries(&tables, found.shards)?)
    {
        // The directory has the current format, but `memory` does not record that. Either `memory`
        // was lost, or the process was killed during the first start.
        let is_in_cluster = has_peers(&tables, found)?;
        drop(tables);
        superblock.change(|contents| {
            (contents.format, contents.shards, contents.node) =
                (found.format, found.shards, found.node);
            contents.has_peers = is_in_cluster;
            // The missing `memory` may have recorded a lost shard.
            contents.damage = is_in_cluster.then(|| super::repair::MEMORY_MISSING.into());
        })?;
        return data_dir.open(superblock, config);
    }
    #[cfg(any(test, feature = "testing"))]
    kill_point(0)?;
    let mut log = Log::create(
        data_dir.new_log()?,
        data_dir::segment_bytes(),
        BTreeMap::new(),
    )?;
    if let Some(old) = &old {
        runtime::info!(
            "migrating the data directory to format {}",
            metadata_state::FORMAT
        );
        for number in 0..identity.shards {
            let number = u16::try_from(number).map_err(|_| Error::Damaged("number of shards"))?;
            move_log(&tables, old, number, &mut log)?;
            move_bookkeeping_rows(&tables, number)?;
        }
    }
    log.close()?;
    drop(log);
    #[cfg(any(test, feature = "testing"))]
    kill_point(1)?;
    data_dir::write_identity(&tables, &identity)?;
    #[cfg(any(test, feature = "testing"))]
    kill_point(2)?;
    let log = data_dir.replace_log()?;
    #[cfg(any(test, feature = "testing"))]
    kill_point(3)?;
    superblock.change(|contents| {
        (contents.format, contents.shards, contents.node) =
            (identity.format, identity.shards, node);
        contents.damage = None;
    })?;
    if let Some(old) = old {
        tables.database.delete_keyspace(old)?;
    }
    Ok(OpenFiles { log, tables })
}

fn has_applied_entries(tables: &Tables, shards: u32) -> Result<bool, Error> {
    for number in (0..shards).filter_map(|number| u16::try_from(number).ok()) {
        if data_dir::last_applied(tables, number)?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether any shard has other members, according to its state.
fn has_peers(tables: &Tables, identity: &Identity) -> Result<bool, Error> {
    for number in (0..identity.shards).filter_map(|number| u16::try_from(number).ok()) {
        let key = bookkeeping_key(number, b'm');
        let members = encoding::read::<StoredMembership>(&tables.state, &key, "membership")?;
        let members = members.unwrap_or_default();
        if members.nodes().any(|(id, _)| *id != identity.node) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the key of a row in the keyspace `meta` of the previous format: `v` vote, `c` committed,
/// `p` purged, `a` applied, `m` membership, `g` generation.
fn old_key(shard: u16, letter: u8) -> [u8; 3] {
    let [high, low] = shard.to_be_bytes();
    [high, low, letter]
}

fn move_log(
    tables: &Tables,
    old: &Keyspace,
    number: u16,
    log: &mut Log<OnDisk>,
) -> Result<(), Error> {
    let row = |letter| tables.meta.get(old_key(number, letter));
    let purged = encoding::read::<LogId>(&tables.meta, &old_key(number, b'p'), "purged")?;
    if let Some(purged) = &purged {
        log.install_snapshot(number, to_purged(purged)?)?;
    }
    if let Some(vote) = row(b'v')? {
        log.vote(number, &vote)?;
    }
    if let Some(committed) = row(b'c')? {
        log.committed(number, &committed)?;
    }
    let mut next = purged.map_or(0, |purged| purged.index + 1);
    let mut bytes = 0;
    for row in old.prefix(number.to_be_bytes()) {
        let entry = row.value()?;
        let index = encoding::decode::<Entry>(&entry, "log entry")?.index();
        if index < next {
            // Purged, but not yet removed from this keyspace.
            continue;
        }
        if index > next {
            return Err(Error::Damaged("log: an entry is missing"));
        }
        log.add_entry(number, index, &entry)?;
        next += 1;
        bytes += entry.len();
        if bytes > COMMIT_BYTES {
            log.commit()?;
            bytes = 0;
        }
    }
    log.commit()?;
    Ok(())
}

/// Copies a shard's applied index, membership and generation into the state keyspace.
fn move_bookkeeping_rows(tables: &Tables, number: u16) -> Result<(), Error> {
    let mut writes = Vec::new();
    for letter in *b"amg" {
        if let Some(value) = tables.meta.get(old_key(number, letter))? {
            writes.push(Write {
                key: bookkeeping_key(number, letter).into(),
                value: Some(value),
            });
        }
    }
    tables.store(writes)?;
    Ok(())
}
