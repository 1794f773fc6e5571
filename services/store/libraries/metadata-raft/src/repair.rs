//! Repair after on-disk data is lost or corrupted.
//!
//! - If other nodes have the same shards, this node records that it has lost all of them
//!   ([`Superblock`]), and copies them from the other nodes.
//! - A standalone node, or the only voter of a shard, rebuilds the missing data from what remains.
//! - If such a node has lost data, it refuses to start until the operator accepts the loss.

use super::data_dir::{self, DataDir, Identity, NodeConfig, OpenFiles};
use super::encoding;
use super::superblock::Superblock;
use super::tables::Tables;
use super::types::{Entry, LogId, Vote};
use super::writer::to_purged;
use super::{migration, only_voter};
use crate::Error;
use openraft::EntryPayload;
use openraft::entry::RaftEntry;
use protocol::text::count;
use raft_log::{DamagedLog, Log, OnDisk, OnDiskFile, ShardState};
use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

/// The number of entries after which a new log is committed.
const ENTRIES_PER_COMMIT: u64 = 256;

/// The damage of a cluster member whose superblock was lost.
pub(super) const MEMORY_MISSING: &str = "metadata/memory is missing";

/// The loss reason of a shard whose only voter waits for a recovery. It cannot simply continue,
/// because other nodes remember its progress, and learners may have the lost entries.
pub(super) const LOSS_ACCEPTED: &str = "its metadata was damaged, and the loss was accepted";

const HOW_TO_ACCEPT: &str = "To continue without the lost data, run `trousseau up --accept-loss` (on an appliance, set `accept_loss` in node.toml to a new value)";

/// Opens a damaged directory, recovering what it can.
pub(super) fn repair(
    data_dir: &DataDir,
    superblock: &Superblock,
    config: &NodeConfig,
    damage: &Error,
) -> Result<OpenFiles, Error> {
    let contents = superblock.contents().unwrap_or_default();
    let token = &config.accept_loss_token;
    let shards = u16::try_from(contents.shards).map_err(|_| Error::Damaged("number of shards"))?;
    let identity = Identity {
        format: metadata_state::FORMAT,
        shards: contents.shards,
        node: contents.node,
    };
    let may_be_rejoining =
        !contents.lost_shards.is_empty() || contents.damage.as_deref() == Some(MEMORY_MISSING);
    if contents.has_peers && !may_be_rejoining && !data_dir.are_voters_recorded()? {
        only_voter::record_from_files(data_dir, &identity)?;
    }
    let (mut own_shards, mut other_shards) = (Vec::new(), Vec::new());
    for shard in 0..shards {
        match !contents.has_peers || data_dir.is_only_voter(shard)? {
            true => own_shards.push(shard),
            false => other_shards.push(shard),
        }
    }
    let repair = Repair {
        data_dir,
        superblock,
        config,
        damage,
        identity,
        is_loss_accepted: !token.is_empty() && *token != contents.accepted_loss,
        own_shards,
        other_shards,
    };

    if !contents.has_peers {
        repair.run_standalone()
    } else if !repair.own_shards.is_empty() {
        repair.run_as_only_voter()
    } else {
        repair.run_as_replica()
    }
}

/// One repair of a directory.
struct Repair<'a> {
    data_dir: &'a DataDir,
    superblock: &'a Superblock,
    config: &'a NodeConfig,
    damage: &'a Error,
    identity: Identity,
    is_loss_accepted: bool,
    /// The shards of which this node is the only voter.
    own_shards: Vec<u16>,
    /// The shards that other nodes can send again.
    other_shards: Vec<u16>,
}

/// What remains of a damaged directory.
#[expect(clippy::large_enum_variant, reason = "a repair creates one value")]
enum Salvage {
    /// The shards of which this node is the only voter have lost nothing.
    Complete(OpenFiles),
    /// Entries are lost. A new log with the others is ready to replace the damaged one.
    Partial(Tables, Loss),
    /// The tables are lost. Contains the reason.
    Nothing(String),
}

impl Repair<'_> {
    fn run_standalone(&self) -> Result<OpenFiles, Error> {
        let damage = self.damage;
        match self.salvage()? {
            Salvage::Complete(opened) => Ok(opened),
            Salvage::Partial(tables, loss) if self.is_loss_accepted => {
                self.continue_without(&loss, tables)
            }
            Salvage::Partial(_, loss) => Err(Error::Lost(format!(
                "{damage}. {loss} No other node has a copy. {HOW_TO_ACCEPT}. Otherwise, restore the data directory from a backup"
            ))),
            Salvage::Nothing(why) => Err(Error::Lost(format!(
                "{why}. No other node has a copy. Stop this node, and restore its data directory from a backup"
            ))),
        }
    }

    fn run_as_replica(&self) -> Result<OpenFiles, Error> {
        let damage = self.damage;
        runtime::error!("{damage}; this node copies its metadata from the other nodes");
        self.set_lost(&self.other_shards, &damage.to_string())?;
        self.start_empty()
    }

    fn run_as_only_voter(&self) -> Result<OpenFiles, Error> {
        let damage = self.damage;
        self.set_lost(&self.other_shards, &damage.to_string())?;
        let salvage = match self.salvage() {
            Err(error) if error.is_damage() => Salvage::Nothing(error.to_string()),
            salvage => salvage?,
        };
        let extent = match salvage {
            Salvage::Complete(opened) => return Ok(opened),
            Salvage::Partial(tables, loss) if self.is_loss_accepted => {
                self.set_lost(&self.own_shards, LOSS_ACCEPTED)?;
                return self.continue_without(&loss, tables);
            }
            Salvage::Nothing(why) if self.is_loss_accepted => {
                runtime::warn!("{why}. Continuing, because the loss was accepted");
                self.set_lost(&self.own_shards, LOSS_ACCEPTED)?;
                return self.start_empty();
            }
            Salvage::Partial(_, loss) => format!("{damage}. {loss}"),
            Salvage::Nothing(why) => format!("{why}. All metadata on this node is lost."),
        };
        let shards = count(self.own_shards.len() as u64, "shard");
        Err(Error::Lost(format!(
            "{extent} This node is the only voter of {shards}. {HOW_TO_ACCEPT}, while all other nodes are online. Then restore the lost objects from a backup"
        )))
    }

    /// Must precede the removal of any file with promises to these shards.
    fn set_lost(&self, shards: &[u16], reason: &str) -> Result<(), Error> {
        self.superblock
            .set_shards_lost(shards.iter().copied(), reason)
    }

    fn start_empty(&self) -> Result<OpenFiles, Error> {
        self.data_dir.remove_all()?;
        migration::create_or_migrate(self.data_dir, self.superblock, self.config)
    }

    fn continue_without(&self, loss: &Loss, tables: Tables) -> Result<OpenFiles, Error> {
        let (log, damage) = (self.data_dir.replace_log()?, self.damage);
        runtime::warn!("{damage}. Continuing, because the loss was accepted. {loss}");
        Ok(OpenFiles { log, tables })
    }

    /// Replaces the log or the tables only if the result is [`Salvage::Complete`].
    fn salvage(&self) -> Result<Salvage, Error> {
        let tables = self.data_dir.open_tables();
        match tables.and_then(|tables| tables.verify().map(|()| tables)) {
            Ok(tables) => self.salvage_log(tables),
            Err(error) if error.is_damage() => self.rebuild_tables(&error),
            Err(error) => Err(error),
        }
    }

    /// Rebuilds all rows from the log, which must be complete since the first entry.
    fn rebuild_tables(&self, damage: &Error) -> Result<Salvage, Error> {
        let nothing =
            |why: &str| Salvage::Nothing(format!("{damage}, and it cannot be rebuilt ({why})"));
        let log = match self.data_dir.open_log() {
            Err(error) if error.is_damage() => return Ok(nothing(&error.to_string())),
            log => log?,
        };
        let purged = |raft_state: &ShardState| raft_state.purged.is_some();
        if log.shards().values().any(purged) {
            return Ok(nothing("the oldest log entries were already purged"));
        }
        self.data_dir.remove_tables()?;
        let tables = self.data_dir.open_or_create_tables()?;
        data_dir::write_identity(&tables, &self.identity)?;
        runtime::warn!("{damage}; rebuilding it from the log, no data is lost");
        Ok(Salvage::Complete(OpenFiles { log, tables }))
    }

    /// Creates a new log from the readable entries of the damaged one that are not yet applied to
    /// the tables.
    fn salvage_log(&self, tables: Tables) -> Result<Salvage, Error> {
        let salvaged = Log::read_damaged(&self.data_dir.log()?)?;
        let mut loss = Loss {
            is_open_ended: !salvaged.ends_known,
            ..Loss::default()
        };
        let mut log = Log::create(
            self.data_dir.new_log()?,
            data_dir::segment_bytes(),
            BTreeMap::new(),
        )?;
        for shard in &self.own_shards {
            salvage_shard(&tables, &salvaged, *shard, &mut log, &mut loss)?;
        }
        for shard in &self.other_shards {
            salvage_shard(&tables, &salvaged, *shard, &mut log, &mut Loss::default())?;
        }
        log.close()?;
        drop((log, salvaged));
        if loss.entries > 0 || loss.is_open_ended {
            return Ok(Salvage::Partial(tables, loss));
        }
        let (log, damage) = (self.data_dir.replace_log()?, self.damage);
        runtime::warn!("{damage}; metadata/db contains all changes, no data is lost");
        Ok(Salvage::Complete(OpenFiles { log, tables }))
    }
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

fn salvage_shard(
    tables: &Tables,
    salvaged: &DamagedLog<OnDiskFile>,
    number: u16,
    log: &mut Log<OnDisk>,
    loss: &mut Loss,
) -> Result<(), Error> {
    let raft_state = salvaged.shards.get(&number).cloned().unwrap_or_default();
    let applied = data_dir::last_applied(tables, number)?;
    if let Some(applied) = &applied {
        log.install_snapshot(number, to_purged(applied)?)?;
    }
    let mut next = applied.map_or(0, |applied| applied.index + 1);
    let none = Default::default();
    let readable = salvaged.indexes.get(&number).unwrap_or(&none);
    let read = |index: u64| salvaged.reader.entry(number, index);
    let mut last = readable.range(..next).next_back().copied();
    let mut last_id = applied;
    while readable.contains(&next) {
        let Some(entry) = read(next)? else { break };
        log.add_entry(number, next, &entry)?;
        last_id = Some(encoding::decode::<Entry>(&entry, "log entry")?.log_id());
        last = Some(next);
        next += 1;
        if next.is_multiple_of(ENTRIES_PER_COMMIT) {
            log.commit()?;
        }
    }
    if let Some(vote) = latest_vote(&raft_state, last_id)? {
        log.vote(number, &encoding::encode(&vote)?)?;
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

/// The readable vote, or that for the leader of the `last` entry if it is later. Otherwise new
/// entries could get a lower term than the existing ones.
fn latest_vote(raft_state: &ShardState, last: Option<LogId>) -> Result<Option<Vote>, Error> {
    let readable: Option<Vote> = match raft_state.vote.is_empty() {
        true => None,
        false => Some(encoding::decode(&raft_state.vote, "vote")?),
    };
    let implied = last.map(|id| Vote::new_committed(id.leader_id.term, id.leader_id.node_id));
    Ok(if implied > readable {
        implied
    } else {
        readable
    })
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
