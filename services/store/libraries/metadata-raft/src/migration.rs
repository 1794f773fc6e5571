//! Creates a new directory, or migrates a directory of format 6 to the current format. In format 6
//! the logs and votes of all shards are in the database.
//!
//! If the process is killed at any moment, the next start repeats the migration: the old rows stay
//! until the new log is complete and [`Memory`] records that. Once the identity contains the
//! current format, earlier versions of this program refuse the directory.

use super::encoding;
use super::home::{self, Home, Identity, Opened, Wanted};
use super::memory::Memory;
use super::queue::Write;
use super::tables::{Tables, fact_key};
use super::types::{Entry, LogId, StoredMembership};
use super::writer::to_purged;
use crate::Error;
use fjall::{Keyspace, KeyspaceCreateOptions};
use openraft::entry::RaftEntry;
use raft_log::{Log, OnDisk};
use std::collections::BTreeMap;

/// The previous format.
const FORMAT_BEFORE: u32 = 6;
/// The keyspace of entries in the previous format, by shard and index.
const LOG: &str = "log";
/// The number of steps to the current format. A kill between any two of them loses nothing.
#[cfg(test)]
pub(super) const STEPS: u32 = 4;

#[cfg(any(test, feature = "testing"))]
thread_local! {
    /// For tests: the step before which the process is killed.
    pub(super) static KILLED_AT: std::cell::Cell<Option<u32>> = const { std::cell::Cell::new(None) };
}

#[cfg(any(test, feature = "testing"))]
fn step(number: u32) -> Result<(), Error> {
    match KILLED_AT.get() {
        Some(at) if at == number => Err(Error::Raft("killed".into())),
        _ => Ok(()),
    }
}

/// The size of entries after which the new log is committed, in bytes.
const BYTES_MAX: usize = 1 << 20;

/// Opens a directory that is new or has the previous format.
pub(super) fn adopt(home: &Home, memory: &Memory, wanted: &Wanted) -> Result<Opened, Error> {
    let tables = home.open_or_make_tables()?;
    let found = home::identity(&tables)?;
    if let Some(found) = &found {
        // The identity has the current format if the process was killed before it wrote `memory`,
        // or if `memory` was lost.
        let format = match found.format {
            FORMAT_BEFORE => metadata_state::FORMAT,
            other => other,
        };
        home::check(format, found.shards, found.node, wanted)?;
    }
    let node = match found.as_ref().map(|found| found.node).or(wanted.node) {
        Some(node) => node,
        None => crate::random_number()?,
    };
    let identity = Identity {
        format: metadata_state::FORMAT,
        shards: wanted.shards,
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
        && (home.has_log()? || holds_something(&tables, found.shards)?)
    {
        // The directory has the current format, but `memory` does not record that. Either `memory`
        // was lost, or the process was killed during the first start.
        let others = has_others(&tables, found)?;
        drop(tables);
        memory.change(|known| {
            (known.format, known.shards, known.node) = (found.format, found.shards, found.node);
            known.others = others;
            // The lost `memory` may have recorded a shard as forgotten.
            known.damaged = others.then(|| "metadata/memory is missing".into());
        })?;
        return home.open(memory, wanted);
    }
    #[cfg(any(test, feature = "testing"))]
    step(0)?;
    let mut log = Log::create(home.new_log()?, home::SEGMENT_BYTES, BTreeMap::new())?;
    if let Some(old) = &old {
        runtime::info!(
            "bringing the data directory to form {}",
            metadata_state::FORMAT
        );
        for number in 0..identity.shards {
            let number = u16::try_from(number).map_err(|_| Error::Damaged("number of shards"))?;
            move_log(&tables, old, number, &mut log)?;
            move_facts(&tables, number)?;
        }
    }
    log.close()?;
    drop(log);
    #[cfg(any(test, feature = "testing"))]
    step(1)?;
    home::identify(&tables, &identity)?;
    #[cfg(any(test, feature = "testing"))]
    step(2)?;
    let log = home.exchange_log()?;
    #[cfg(any(test, feature = "testing"))]
    step(3)?;
    memory.change(|known| {
        (known.format, known.shards, known.node) = (identity.format, identity.shards, node);
        known.damaged = None;
    })?;
    if let Some(old) = old {
        tables.database.delete_keyspace(old)?;
    }
    Ok(Opened { log, tables })
}

fn holds_something(tables: &Tables, shards: u32) -> Result<bool, Error> {
    for number in (0..shards).filter_map(|number| u16::try_from(number).ok()) {
        if home::applied(tables, number)?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether any shard has other members, according to its state.
fn has_others(tables: &Tables, identity: &Identity) -> Result<bool, Error> {
    for number in (0..identity.shards).filter_map(|number| u16::try_from(number).ok()) {
        let key = fact_key(number, b'm');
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
        if bytes > BYTES_MAX {
            log.commit()?;
            bytes = 0;
        }
    }
    log.commit()?;
    Ok(())
}

/// Copies the facts about a state into the keyspace of the state.
fn move_facts(tables: &Tables, number: u16) -> Result<(), Error> {
    let mut writes = Vec::new();
    for letter in *b"amg" {
        if let Some(value) = tables.meta.get(old_key(number, letter))? {
            writes.push(Write {
                key: fact_key(number, letter).into(),
                value: Some(value),
            });
        }
    }
    tables.store(writes)?;
    Ok(())
}
