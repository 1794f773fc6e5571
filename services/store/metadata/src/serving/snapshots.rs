//! The operations on snapshots that take more than one command.

use crate::proposer::{Failure, Proposer};
use metadata_state::{Allowance, AnyChange};
use protocol::metadata::{BucketId, Change, Reply, scope};
use protocol::release;

/// The maximum number of keys per call. Their commands share log syncs.
const KEYS_MAX: usize = 64;

/// Whether [`make_exact`] precedes this change. It raises the format, so the automatic snapshots of
/// backups and volumes would prevent the rollback of a failed upgrade. A backup removes its
/// snapshots soon, and the index of a volume raises the format anyway.
pub(crate) fn needs_exact(scope: &str, change: &Change) -> bool {
    match change {
        Change::TakeSnapshot { .. } => ![scope::BACKUP, scope::VOLUME].contains(&scope),
        _ => metadata_state::writes_volume_index(change),
    }
}

/// Proposes [`AnyChange::MakeSnapshotsExact`] in a bucket's shard, once all members support it.
pub(crate) async fn make_exact(proposer: &Proposer, bucket: BucketId) -> Result<(), Failure> {
    let group = proposer.shard(bucket);
    if proposer.all_support(release::V0_4) && !metadata_state::has_exact_snapshots(group.rows())? {
        proposer
            .propose_locally(group, AnyChange::MakeSnapshotsExact)
            .await?;
    }
    Ok(())
}

/// See [`protocol::metadata::Operation::RevertBucket`]. Each changed key is a separate command, so
/// that clients never wait for the whole bucket.
pub(crate) async fn revert(
    proposer: &Proposer,
    target: (BucketId, u64),
    prefix: String,
    after: Option<String>,
    allowance: Option<Allowance>,
) -> Result<Reply, Failure> {
    let (bucket, snapshot) = target;
    let group = proposer.shard(bucket);
    let rows = proposer.read(group).await?;
    let changed = rows.spawn_read(move |rows| {
        metadata_state::changed_since(rows, target, &prefix, after.as_deref(), KEYS_MAX)
    });
    let keys = changed.await??;
    let next = keys.last().filter(|_| keys.len() == KEYS_MAX).cloned();
    let now_ms = proposer.now_ms();
    let times =
        rows.spawn_read(move |rows| metadata_state::revert_times(rows, target, keys, now_ms));
    let reverted = times.await?.into_iter().map(|(key, at_ms)| {
        let change = AnyChange::Revert {
            bucket,
            snapshot,
            key,
        };
        let change = change.metered(allowance.clone());
        proposer.propose_locally_at(group, change, Some(at_ms))
    });
    let replies = futures_util::future::try_join_all(reverted).await?;
    let changed = replies.iter().filter(|reply| **reply != Reply::Done);
    Ok(Reply::Reverted {
        changed: changed.count() as u64,
        next,
    })
}
