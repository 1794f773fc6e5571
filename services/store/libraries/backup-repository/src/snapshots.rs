//! The snapshots of a running backup. The command removes them when it exits and on a signal; after
//! a crash, the next backup cleans them up.

use crate::node::{CALLS_MAX, Node, concurrently};
use crate::{Result, process, with_context};
use futures_util::future::join_all;
use nix::sys::signal::{SigSet, Signal, raise};
use protocol::Channel;
use protocol::metadata::request::{self, DropSnapshot, TakeSnapshot};
use protocol::metadata::{BucketId, MetadataError, Snapshot};
use protocol::volumes::BACKUP_SNAPSHOT;
use std::sync::Arc;
use tokio::sync::Mutex;

/// The snapshot TTL, which also limits how long a backup can run.
const SNAPSHOT_TTL_MS: u64 = 7 * 24 * 60 * 60 * 1_000;

/// Pairs of bucket ID and snapshot number.
type SnapshotList = Arc<Mutex<Vec<(BucketId, u64)>>>;

/// Handles termination signals. The default handles none.
#[derive(Default)]
pub(crate) struct Interruption(SnapshotList);

impl Interruption {
    /// Starts the signal handler. Call it before spawning threads, which inherit the signal mask.
    pub(crate) fn watch(
        connect: impl FnOnce() -> Result<Channel> + Send + 'static,
    ) -> Result<Self> {
        let signals = terminating_signals();
        signals.thread_block().map_err(with_context("signals"))?;
        let taken = SnapshotList::default();
        let shared = taken.clone();
        std::thread::spawn(move || {
            let signal = signals.wait();
            // A second signal ends the command at once.
            let _ = signals.thread_unblock();
            // Hold the lock until exit, so that the command cannot take another snapshot.
            let mut taken = shared.blocking_lock();
            if !taken.is_empty() {
                // Use a new connection, because the command may be blocked on storage I/O.
                let _ = connect().and_then(|socket| {
                    Node::run(socket, async |node| {
                        drop_each(node, &mut taken).await;
                        Ok(())
                    })
                });
            }
            let _ = signal.and_then(raise);
        });
        Ok(Self(taken))
    }

    /// Starts tracking snapshots for the repository `target`. The command must hold its lock.
    pub(crate) fn snapshots(self, target: &[u8]) -> Snapshots {
        Snapshots {
            prefix: format!(
                "{BACKUP_SNAPSHOT}{}-",
                hex::encode(target.get(..6).unwrap_or(target))
            ),
            taken: self.0,
        }
    }
}

pub(crate) struct Snapshots {
    /// The prefix of the snapshot names. The process tag follows it.
    prefix: String,
    taken: SnapshotList,
}

impl Snapshots {
    /// Takes a snapshot of each bucket. `None` if the bucket has since been deleted.
    pub(crate) async fn take(
        &self,
        node: &Node,
        buckets: &[BucketId],
    ) -> Result<Vec<Option<Snapshot>>> {
        let mut all = Vec::new();
        for buckets in buckets.chunks(CALLS_MAX) {
            let mut taken = self.taken.lock().await;
            let results = join_all(buckets.iter().map(|id| self.take_one(node, *id))).await;
            for (bucket, result) in buckets.iter().zip(&results) {
                if let Ok(Some(snapshot)) = result {
                    taken.push((*bucket, snapshot.number));
                }
            }
            all.extend(results.into_iter().collect::<Result<Vec<_>>>()?);
        }
        Ok(all)
    }

    async fn take_one(&self, node: &Node, bucket: BucketId) -> Result<Option<Snapshot>> {
        let take = TakeSnapshot {
            bucket,
            name: format!("{}{}", self.prefix, process::tag()),
            until_ms: Some(runtime::unix_ms() + SNAPSHOT_TTL_MS),
        };
        match node.try_get(take).await? {
            Ok(snapshot) => Ok(Some(snapshot)),
            Err(MetadataError::NoSuchBucket) => Ok(None),
            Err(error) => Err(with_context("snapshot")(error)),
        }
    }

    pub(crate) async fn drop_all(&self, node: &Node) {
        drop_each(node, &mut *self.taken.lock().await).await;
    }

    /// Removes the snapshots of earlier backups to this target, and of processes that have exited.
    pub(crate) async fn drop_abandoned(
        &self,
        node: &Node,
        buckets: impl Iterator<Item = BucketId>,
    ) -> Result<()> {
        let is_abandoned = |Snapshot { name, .. }: &&Snapshot| {
            name.starts_with(&self.prefix)
                || name.starts_with(BACKUP_SNAPSHOT) && process::has_ended(name)
        };
        let reads = buckets.map(async |bucket| {
            let all = node.try_get(request::Snapshots { bucket }).await?;
            let found = all.iter().flatten().filter(is_abandoned);
            Ok(Vec::from_iter(found.map(|one| (bucket, one.number))))
        });
        let mut abandoned = concurrently(reads).await?.concat();
        drop_each(node, &mut abandoned).await;
        Ok(())
    }
}

async fn drop_each(node: &Node, snapshots: &mut Vec<(BucketId, u64)>) {
    let drops = snapshots.drain(..);
    let drops = drops.map(|(bucket, snapshot)| node.try_get(DropSnapshot { bucket, snapshot }));
    // If this fails, the next backup removes them.
    let _ = concurrently(drops).await;
}

/// SIGINT, SIGTERM and SIGHUP, except those that the process ignores, as under nohup(1).
pub fn terminating_signals() -> SigSet {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = ignored.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP]
        .into_iter()
        .filter(|signal| ignored.unwrap_or(0) & (1 << (*signal as u32 - 1)) == 0)
        .collect()
}
