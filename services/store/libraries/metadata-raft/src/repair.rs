//! Repair after on-disk data is lost or corrupted.
//!
//! - If other nodes have the same shards, this node records that it has lost all of them
//!   ([`Superblock`]), and copies them from the other nodes.
//! - The only voter of a shard keeps its files instead, if the damage has cost no entry.
//! - A standalone node rebuilds the missing data from what remains, if it can.
//! - If a standalone node has lost data, it refuses to start until the operator accepts the loss.

use super::data_dir::{self, DataDir, Identity, NodeConfig, OpenFiles};
use super::encoding;
use super::migration;
use super::superblock::Superblock;
use super::tables::{Tables, bookkeeping_key};
use super::types::{Entry, StoredMembership};
use super::writer::to_purged;
use crate::Error;
use openraft::EntryPayload;
use raft_log::{DamagedLog, Log, OnDisk, OnDiskFile, ShardState};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, UNIX_EPOCH};

/// The number of entries after which a new log is committed.
const ENTRIES_PER_COMMIT: u64 = 256;

/// The damage of a cluster member whose superblock was lost.
pub(super) const MEMORY_MISSING: &str = "metadata/memory is missing";

/// Opens a damaged directory, recovering what it can.
pub(super) fn repair(
    data_dir: &DataDir,
    superblock: &Superblock,
    config: &NodeConfig,
    damage: &Error,
) -> Result<OpenFiles, Error> {
    let contents = superblock.contents().unwrap_or_default();
    let is_loss_accepted = !contents.has_peers
        && !config.accept_loss_token.is_empty()
        && config.accept_loss_token != contents.accepted_loss;
    let identity = Identity {
        format: metadata_state::FORMAT,
        shards: contents.shards,
        node: contents.node,
    };
    let salvage = || match data_dir.open_tables().and_then(|tables| {
        tables.verify()?;
        Ok(tables)
    }) {
        Ok(tables) => salvage_log(data_dir, tables, &identity, is_loss_accepted, damage),
        Err(error) if error.is_damage() => rebuild_tables(data_dir, &identity, &error),
        Err(error) => Err(error),
    };
    let may_be_rejoining =
        !contents.lost_shards.is_empty() || contents.damage.as_deref() == Some(MEMORY_MISSING);
    let has_only_copy =
        || !may_be_rejoining && is_only_voter(data_dir, &identity).is_ok_and(|is| is);
    let opened = match (!contents.has_peers || has_only_copy()).then(salvage) {
        Some(Ok(opened)) => opened,
        Some(Err(error)) if !contents.has_peers || !error.is_damage() => return Err(error),
        _ => {
            runtime::error!("{damage}; this node copies its metadata from the other nodes");
            // Durable before any file is removed.
            superblock.set_all_shards_lost(&damage.to_string())?;
            data_dir.remove_all()?;
            return migration::create_or_migrate(data_dir, superblock, config);
        }
    };
    superblock.change(|contents| {
        (contents.damage, contents.needs_verification) = (None, false);
        if is_loss_accepted {
            contents.accepted_loss.clone_from(&config.accept_loss_token);
        }
    })?;
    Ok(opened)
}

/// Whether this node is the only voter of a shard, and shares the votes of none. Then a vote that it
/// has lost does not matter.
fn is_only_voter(data_dir: &DataDir, identity: &Identity) -> Result<bool, Error> {
    if !data_dir.has_log()? {
        return Ok(false);
    }
    let tables = data_dir.open_tables()?;
    let salvaged = Log::read_damaged(&data_dir.log()?)?;
    let mut sizes = BTreeSet::new();
    for number in (0..identity.shards).filter_map(|number| u16::try_from(number).ok()) {
        let voters = latest_voters(&tables, &salvaged, number)?;
        sizes.extend(voters.contains(&identity.node).then_some(voters.len()));
    }
    Ok(sizes.last() == Some(&1))
}

/// The voters of a shard, according to the tables and the readable entries after them.
fn latest_voters(
    tables: &Tables,
    salvaged: &DamagedLog<OnDiskFile>,
    number: u16,
) -> Result<BTreeSet<u64>, Error> {
    let key = bookkeeping_key(number, b'm');
    let stored = encoding::read::<StoredMembership>(&tables.state, &key, "membership")?;
    let mut voters = stored.unwrap_or_default().voter_ids().collect();
    let next = data_dir::last_applied(tables, number)?.map_or(0, |applied| applied.index + 1);
    let indexes = salvaged.indexes.get(&number).into_iter();
    for index in indexes.flat_map(|indexes| indexes.range(next..)) {
        if let Some(entry) = salvaged.reader.entry(number, *index)?
            && let EntryPayload::Membership(members) =
                encoding::decode::<Entry>(&entry, "log entry")?.payload
        {
            voters = members.voter_ids().collect();
        }
    }
    Ok(voters)
}

/// Rebuilds all rows from the log, which must be complete since the first entry.
fn rebuild_tables(
    data_dir: &DataDir,
    identity: &Identity,
    damage: &Error,
) -> Result<OpenFiles, Error> {
    let log = data_dir
        .open_log()
        .map_err(|error| unrecoverable(damage, &error))?;
    let purged = |raft_state: &ShardState| raft_state.purged.is_some();
    if log.shards().values().any(purged) {
        return Err(unrecoverable(
            damage,
            &"the oldest log entries were already purged",
        ));
    }
    data_dir.remove_tables()?;
    let tables = data_dir.open_or_create_tables()?;
    data_dir::write_identity(&tables, identity)?;
    runtime::warn!("{damage}; rebuilding it from the log, no data is lost");
    Ok(OpenFiles { log, tables })
}

fn unrecoverable(damage: &Error, why: &dyn std::fmt::Display) -> Error {
    Error::Lost(format!(
        "{damage}, and it cannot be rebuilt ({why}). No other node has a copy. Stop this node, and restore its data directory from a backup"
    ))
}

/// Returns the error for a damaged directory when it is unknown whether other replicas exist.
pub(super) fn damage_without_superblock(damage: &Error) -> Error {
    Error::Lost(format!(
        "metadata/db in the data directory is damaged, so this node serves no metadata ({damage}). In a cluster, revoke this node \
         (`trousseau node revoke NAME` on another node), and join it again with an empty data directory and a new invitation. On a standalone node, restore a backup"
    ))
}

/// The extent of a loss.
#[derive(Debug, Default)]
struct Loss {
    /// The number of log entries that are missing, or unusable because earlier ones are missing.
    entries: u64,
    /// The timestamps of the last entry before the loss and of the last readable entry after it.
    after_ms: Option<u64>,
    before_ms: Option<u64>,
    /// More entries may be missing than are known.
    is_open_ended: bool,
}

/// Creates a new log from the readable entries of the damaged one that are not yet applied to the
/// tables.
fn salvage_log(
    data_dir: &DataDir,
    tables: Tables,
    identity: &Identity,
    is_loss_accepted: bool,
    damage: &Error,
) -> Result<OpenFiles, Error> {
    let salvaged = Log::read_damaged(&data_dir.log()?)?;
    let mut loss = Loss {
        is_open_ended: !salvaged.ends_known,
        ..Loss::default()
    };
    let mut log = Log::create(
        data_dir.new_log()?,
        data_dir::segment_bytes(),
        BTreeMap::new(),
    )?;
    for number in 0..identity.shards {
        let number = u16::try_from(number).map_err(|_| Error::Damaged("number of shards"))?;
        salvage_shard(&tables, &salvaged, number, &mut log, &mut loss)?;
    }
    log.close()?;
    drop((log, salvaged));
    let lost = loss.entries > 0 || loss.is_open_ended;
    if lost && !is_loss_accepted {
        return Err(Error::Lost(format!(
            "{damage}. {loss} No other node has a copy. To continue without the lost data, run `trousseau up --accept-loss` (on an appliance, set `accept_loss` in node.toml to a new value). \
             Otherwise, restore the data directory from a backup"
        )));
    }
    let log = data_dir.replace_log()?;
    if lost {
        runtime::warn!("{damage}. Continuing, because the loss was accepted. {loss}");
    } else {
        runtime::warn!("{damage}; metadata/db contains all changes, no data is lost");
    }
    Ok(OpenFiles { log, tables })
}

fn salvage_shard(
    tables: &Tables,
    salvaged: &DamagedLog<OnDiskFile>,
    number: u16,
    log: &mut Log<OnDisk>,
    loss: &mut Loss,
) -> Result<(), Error> {
    let raft_state = salvaged.shards.get(&number).cloned().unwrap_or_default();
    if !raft_state.vote.is_empty() {
        log.vote(number, &raft_state.vote)?;
    }
    let applied = data_dir::last_applied(tables, number)?;
    if let Some(applied) = &applied {
        log.install_snapshot(number, to_purged(applied)?)?;
    }
    let mut next = applied.map_or(0, |applied| applied.index + 1);
    let none = Default::default();
    let readable = salvaged.indexes.get(&number).unwrap_or(&none);
    let read = |index: u64| salvaged.reader.entry(number, index);
    let mut last = readable.range(..next).next_back().copied();
    while readable.contains(&next) {
        let Some(entry) = read(next)? else { break };
        log.add_entry(number, next, &entry)?;
        last = Some(next);
        next += 1;
        if next.is_multiple_of(ENTRIES_PER_COMMIT) {
            log.commit()?;
        }
    }
    log.commit()?;
    if next < raft_state.next {
        loss.entries += raft_state.next - next;
        let time = |index: Option<u64>| -> Result<Option<u64>, Error> {
            let entry = index.map(read).transpose()?.flatten();
            entry.map_or(Ok(None), |entry| time(&entry))
        };
        loss.after_ms = earlier(loss.after_ms, time(last)?);
        loss.before_ms = loss
            .before_ms
            .max(time(readable.range(next..).next_back().copied())?);
    }
    Ok(())
}

fn earlier(one: Option<u64>, other: Option<u64>) -> Option<u64> {
    match (one, other) {
        (Some(one), Some(other)) => Some(one.min(other)),
        (one, other) => one.or(other),
    }
}

/// Returns the time of an entry's command.
fn time(entry: &[u8]) -> Result<Option<u64>, Error> {
    let entry: Entry = encoding::decode(entry, "log entry")?;
    Ok(match entry.payload {
        EntryPayload::Normal(proposal) => Some(proposal.0.at_ms),
        _ => None,
    })
}

impl std::fmt::Display for Loss {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.entries {
            0 => f.write_str("The most recent changes may be lost")?,
            1 => f.write_str("1 change is lost")?,
            entries => write!(f, "{entries} changes are lost")?,
        }
        if self.is_open_ended && self.entries > 0 {
            f.write_str(", possibly more")?;
        }
        let date = |ms: u64| httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_millis(ms));
        if let Some(after) = self.after_ms {
            write!(f, ", written after {}", date(after))?;
        }
        if let Some(before) = self.before_ms {
            write!(f, ", until {}", date(before))?;
        }
        f.write_str(".")
    }
}
