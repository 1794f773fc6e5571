//! Reverts a bucket to a snapshot: finds the keys that have changed since, and reverts each with a
//! separate command, so that clients never wait for the whole bucket.

use crate::proposer::{Failure, Proposer};
use metadata_state::{Allowance, AnyChange};
use protocol::metadata::{BucketId, Reply};

/// The maximum number of keys per call. Their commands share log syncs.
const KEYS_MAX: usize = 64;

/// See [`protocol::metadata::Operation::RevertBucket`].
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
