//! Decides how much of the log is kept for followers that are behind, and purges the rest.
//!
//! All shards share the segments of the log, so one old entry keeps all later segments on the disk.
//! There is therefore a limit for each shard's entries, and one for the segments.

use super::data_dir::segment_bytes;
use super::disk::Disk;
use super::group::Group;
use super::members::is_reachable;
use crate::Error;
use fjall::{AbstractTree, Keyspace};
use openraft::async_runtime::WatchReceiver;
use std::cell::Cell;
use std::rc::Rc;
use tokio::sync::Notify;

/// A shard's entries may take 1/N of the size of its rows. With more, a snapshot is cheaper.
const SHARD_DIVISOR: u64 = 2;
/// The entries of even the smallest shard may take this many bytes.
const SHARD_BYTES_MIN: u64 = 2 << 20;
/// The limit for the whole log, in bytes. Each start reads it, and its index is in memory.
const LOG_BYTES_MAX: u64 = 128 << 20;
/// The log takes at most 1/N of the free space.
const FREE_SPACE_DIVISOR: u64 = 8;
/// The log may always have this many segments.
const SEGMENTS_MIN: u64 = 4;

/// The activity of all shards of a node.
#[derive(Default)]
pub(crate) struct Activity {
    /// The bytes appended to the log since the limits were last checked.
    pub(crate) log_bytes: Cell<u64>,
    /// The bytes of memtables that rows have filled since the start.
    pub(crate) row_bytes: Cell<u64>,
    /// Notified whenever a shard has applied another [`batch_entries`].
    pub(crate) batch_applied: Notify,
}

/// Entries become purgeable in batches of this size. A group without other members keeps one batch.
pub(crate) fn batch_entries() -> u64 {
    match cfg!(test) || simulated_shard_bytes().is_some() {
        true => 16,
        false => 64,
    }
}

fn simulated_shard_bytes() -> Option<u64> {
    crate::simulation::active()?.log_bytes_per_shard
}

/// Purges the logs until the task is aborted.
pub(crate) async fn run(disk: &Disk, groups: &[Rc<Group>]) {
    let check_interval_bytes = simulated_shard_bytes().unwrap_or(SHARD_BYTES_MIN) / 2;
    loop {
        disk.activity.batch_applied.notified().await;
        for group in groups.iter().filter(|group| group.is_alone()) {
            let upto = group.shard.applied_index().checked_sub(batch_entries());
            group.purge_up_to(upto).await;
        }
        let is_due = disk.activity.log_bytes.get() >= check_interval_bytes;
        if is_due && groups.iter().any(|group| !group.is_alone()) {
            disk.activity.log_bytes.set(0);
            enforce_limits(disk, groups).await;
        }
    }
}

async fn enforce_limits(disk: &Disk, groups: &[Rc<Group>]) {
    let shards: Vec<u16> = groups.iter().map(|group| group.number()).collect();
    let measured = disk.spawn_read(move |state| {
        let sizes = shards.iter().map(|shard| shard_size(state, *shard));
        let sizes = sizes.collect::<Result<Vec<u64>, Error>>()?;
        Ok(Limits::new(&sizes, state.disk_space(), free_bytes(state)?))
    });
    let limits = measured.await.unwrap_or_else(|error| {
        runtime::warn!("cannot measure the shards: {error}");
        Limits::new(&vec![0; groups.len()], 0, 0)
    });
    for (group, shard_bytes) in groups.iter().zip(limits.shard_bytes) {
        let excess = |shard_bytes: u64, log_bytes: u64| {
            let segments = (log_bytes / segment_bytes()).max(SEGMENTS_MIN);
            disk.entries().excess(group.number(), shard_bytes, segments)
        };
        let mut upto = excess(
            simulated_shard_bytes().unwrap_or(shard_bytes),
            limits.log_bytes,
        );
        let replicated = group.replicated_index();
        if replicated < upto {
            upto = replicated.max(excess(u64::MAX, limits.held_log_bytes));
        }
        group.purge_up_to(upto).await;
    }
}

#[derive(Debug, PartialEq, Eq)]
struct Limits {
    /// For the entries of each shard.
    shard_bytes: Vec<u64>,
    /// For the segments.
    log_bytes: u64,
    /// Replaces both for entries that a reachable follower needs.
    held_log_bytes: u64,
}

impl Limits {
    fn new(shard_sizes: &[u64], state_bytes: u64, free_bytes: u64) -> Self {
        let share = |size: &u64| (size / SHARD_DIVISOR).max(SHARD_BYTES_MIN);
        let wanted = state_bytes / SHARD_DIVISOR + shard_sizes.len() as u64 * SHARD_BYTES_MIN;
        let held_log_bytes = LOG_BYTES_MAX.min(free_bytes / FREE_SPACE_DIVISOR);
        Self {
            shard_bytes: shard_sizes.iter().map(share).collect(),
            log_bytes: wanted.min(held_log_bytes),
            held_log_bytes,
        }
    }
}

/// Estimates the size of a shard's rows without reading them. A table whose key range covers several
/// shards counts for each.
fn shard_size(state: &Keyspace, shard: u16) -> Result<u64, Error> {
    let (version, prefix) = (state.tree.current_version(), shard.to_be_bytes());
    let mut bytes = 0;
    for table in version.iter_tables() {
        let keys = &table.metadata.key_range;
        if (keys.min().first_chunk()..=keys.max().first_chunk()).contains(&Some(&prefix)) {
            let blob_bytes = table.referenced_blob_bytes().map_err(fjall::Error::from)?;
            bytes += table.metadata.file_size + blob_bytes;
        }
    }
    Ok(bytes)
}

/// The free space of the database's file system.
pub(crate) fn free_bytes(state: &Keyspace) -> Result<u64, Error> {
    let system = rustix::fs::fstatfs(std::fs::File::open(state.path())?)?;
    let block_bytes = u64::try_from(system.f_bsize).unwrap_or_default();
    Ok(system.f_bavail.saturating_mul(block_bytes))
}

impl Group {
    /// The index up to which no reachable follower needs this node's log. It does not advance while
    /// a follower receives a snapshot.
    fn replicated_index(&self) -> Option<u64> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let followers = metrics.replication.iter().flatten();
        let reachable = followers.filter(|(id, _)| is_reachable(&metrics, **id));
        let stored = reachable.map(|(_, last)| last.map(|last| last.index));
        stored.min().unwrap_or(Some(u64::MAX))
    }

    /// Errors are ignored: they mean that the group has stopped.
    async fn purge_up_to(&self, wanted: Option<u64>) {
        // openraft purges only entries that are covered by its last snapshot.
        let covered = self.raft.metrics().borrow_watched().snapshot;
        let covered = covered.map(|last| last.index);
        if covered < wanted && !self.is_alone() {
            // The shard is idle. The next check purges the rest.
            let _ = self.raft.trigger().snapshot().await;
        }
        if let Some(upto) = wanted.min(covered)
            && Some(upto) > self.shard.purge_target.get()
        {
            self.shard.purge_target.set(Some(upto));
            let _ = self.raft.trigger().purge_log(upto).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_follow_the_shards_and_the_free_space() {
        let check = |sizes: [u64; 2], free: u64, shards: [u64; 2], log: u64, held: u64| {
            let sizes = sizes.map(|mib| mib << 20);
            let expected = Limits {
                shard_bytes: shards.map(|mib| mib << 20).into(),
                log_bytes: log << 20,
                held_log_bytes: held << 20,
            };
            assert_eq!(
                Limits::new(&sizes, sizes.iter().sum(), free << 20),
                expected
            );
        };
        check([0, 100], 9_000, [2, 50], 54, 128);
        check([0, 4_000], 9_000, [2, 2_000], 128, 128);
        check([0, 100], 160, [2, 50], 20, 20);
    }
}
