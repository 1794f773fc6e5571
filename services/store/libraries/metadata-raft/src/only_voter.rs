//! Records the shards of which this node is the only voter, so that a repair does not remove their
//! only copy. The log and the tables may not tell once they are damaged.

use super::data_dir::{self, DataDir, Identity};
use super::encoding;
use super::group::Group;
use super::store::OtherMembers;
use super::tables::{Tables, bookkeeping_key};
use super::types::{Entry, StoredMembership};
use crate::Error;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use openraft::EntryPayload;
use openraft::async_runtime::WatchReceiver;
use raft_log::{DamagedLog, Log, OnDiskFile};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

/// The delay after a failed write, for example on a full disk.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// Keeps the records up to date until the groups stop. A standalone node needs none.
pub(super) async fn run(data_dir: &DataDir, groups: &[Rc<Group>], others: &OtherMembers) {
    others.wait().await;
    retry(|| record_all(data_dir, groups)).await;
    // Unlike `join_all`, this polls only the group that has changed.
    let all = groups.iter().map(|group| follow_voters(data_dir, group));
    FuturesUnordered::from_iter(all).collect().await
}

async fn retry<T>(write: impl Fn() -> Result<T, Error>) -> T {
    loop {
        match write() {
            Ok(result) => return result,
            Err(error) => runtime::warn!("cannot record the voters: {error}"),
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

fn record_all(data_dir: &DataDir, groups: &[Rc<Group>]) -> Result<(), Error> {
    for group in groups {
        data_dir.set_only_voter(group.number(), is_only_voter(group))?;
    }
    data_dir.set_voters_recorded()
}

fn is_only_voter(group: &Group) -> bool {
    let metrics = group.raft.server_metrics();
    let members = metrics.borrow_watched().membership_config.clone();
    // A founder that rejoins replays the entries from the time when it was the only voter.
    let is_current = group.loss_reason().is_none() || group.is_loss_accepted();
    is_current && members.voter_ids().eq([group.node])
}

/// The metrics change with each append, so the disk is accessed only if the result has changed.
async fn follow_voters(data_dir: &DataDir, group: &Group) {
    let (mut metrics, mut recorded) = (group.raft.server_metrics(), None);
    loop {
        if recorded != Some(is_only_voter(group)) {
            let record = || {
                let is_only = is_only_voter(group);
                data_dir.set_only_voter(group.number(), is_only)?;
                Ok(is_only)
            };
            recorded = Some(retry(record).await);
        }
        if metrics.changed().await.is_err() {
            return;
        }
    }
}

/// Creates the records at the first start after release 0.3, as far as the damaged files tell. A
/// lost entry may have added a voter; the node then stops although it could copy the shard.
pub(super) fn record_from_files(data_dir: &DataDir, identity: &Identity) -> Result<(), Error> {
    let shards = unless_damaged(shown_by_files(data_dir, identity))?;
    shards
        .into_iter()
        .flatten()
        .try_for_each(|shard| data_dir.set_only_voter(shard, true))
}

/// Empty if the node shares the votes of any shard, because then the cluster has several copies.
fn shown_by_files(data_dir: &DataDir, identity: &Identity) -> Result<Vec<u16>, Error> {
    let tables = unless_damaged(data_dir.open_tables())?;
    let salvaged = Log::read_damaged(&data_dir.log()?)?;
    let mut shards = Vec::new();
    for number in (0..identity.shards).filter_map(|number| u16::try_from(number).ok()) {
        let voters = latest_voters(tables.as_ref(), &salvaged, number)?;
        match (voters.contains(&identity.node), voters.len()) {
            (true, 1) => shards.push(number),
            (true, _) => return Ok(Vec::new()),
            (false, _) => {}
        }
    }
    Ok(shards)
}

/// The voters of a shard, according to the tables and the readable entries after them.
fn latest_voters(
    tables: Option<&Tables>,
    salvaged: &DamagedLog<OnDiskFile>,
    number: u16,
) -> Result<BTreeSet<u64>, Error> {
    let applied = tables
        .map(|tables| applied_voters(tables, number))
        .transpose();
    let (mut voters, next) = unless_damaged(applied)?.flatten().unwrap_or_default();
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

/// The voters in the tables, and the index of the first entry that the tables lack.
fn applied_voters(tables: &Tables, number: u16) -> Result<(BTreeSet<u64>, u64), Error> {
    let key = bookkeeping_key(number, b'm');
    let stored = encoding::read::<StoredMembership>(&tables.state, &key, "membership")?;
    let next = data_dir::last_applied(tables, number)?.map_or(0, |applied| applied.index + 1);
    Ok((stored.unwrap_or_default().voter_ids().collect(), next))
}

fn unless_damaged<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(error) if error.is_damage() => Ok(None),
        other => other.map(Some),
    }
}
