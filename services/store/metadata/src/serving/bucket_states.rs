//! Reads that cover the buckets of all shards, with one concurrent call to each leader.

use crate::error::refused;
use crate::proposer::{Failure, shard_of};
use crate::serving::service::Service;
use futures_util::future::try_join_all;
use metadata_raft::Group;
use protocol::metadata::request::{GetBucketStates, GetTotals, GetUsage, GetVersioning};
use protocol::metadata::{BucketId, BucketState, MetadataError, Operation, Reply, Totals};
use std::collections::BTreeMap;
use std::rc::Rc;

/// The number of concurrent reads from nodes that can describe only one bucket per call.
const SINGLE_READS_MAX: usize = 16;

impl Service {
    /// Carries out [`Operation::GetBucketStates`] or [`Operation::GetTotals`]. If the call concerns
    /// only one shard, this node must lead it.
    pub(super) async fn read_buckets(&self, operation: Operation) -> Result<Reply, Failure> {
        if let Some(group) = self.group(&operation) {
            return self.read_shard(group, operation).await;
        }
        Ok(match operation {
            Operation::GetBucketStates {
                buckets,
                for_backup,
            } => Reply::BucketStates(self.gather_states(&buckets, for_backup).await?),
            Operation::GetTotals { shard: None } => {
                Reply::Totals(Some(self.gather_totals().await?))
            }
            _ => return Err(refused("no such shard").into()),
        })
    }

    async fn read_shard(&self, group: &Rc<Group>, operation: Operation) -> Result<Reply, Failure> {
        let rows = self.proposer.read(group).await?;
        let read = rows.spawn_read(move |rows| metadata_raft::read(rows, &operation));
        Ok(read.await?.ok_or_else(|| refused("not a read"))??)
    }

    /// Groups buckets by their shard.
    pub(super) fn split_by_shard(&self, buckets: &[BucketId]) -> Vec<Vec<BucketId>> {
        let mut by_shard: BTreeMap<usize, Vec<BucketId>> = BTreeMap::new();
        for bucket in buckets {
            let shard = shard_of(*bucket, self.proposer.groups().len());
            by_shard.entry(shard).or_default().push(*bucket);
        }
        by_shard.into_values().collect()
    }

    async fn gather_states(
        &self,
        buckets: &[BucketId],
        for_backup: bool,
    ) -> Result<Vec<Option<BucketState>>, MetadataError> {
        let shards = self.split_by_shard(buckets);
        let calls = shards.iter().map(|buckets| {
            self.request(GetBucketStates {
                buckets: buckets.clone(),
                for_backup,
            })
        });
        let states = try_join_all(calls).await?.into_iter().flatten();
        let found: BTreeMap<_, _> = shards.iter().flatten().zip(states).collect();
        let in_order = buckets.iter().map(|id| found.get(id).cloned().flatten());
        Ok(in_order.collect())
    }

    async fn gather_totals(&self) -> Result<Totals, MetadataError> {
        let calls = self.proposer.groups().iter().map(|group| {
            let shard = Some(group.number());
            self.request(GetTotals { shard })
        });
        let mut totals = Totals::default();
        for part in try_join_all(calls).await? {
            totals.include(part.ok_or_else(|| refused("a node of an earlier release has joined"))?);
        }
        Ok(totals)
    }

    /// Answers [`Operation::GetBucketStates`] with the calls of releases before 0.4.
    pub(super) async fn read_states_singly(
        &self,
        buckets: &[BucketId],
    ) -> Result<Vec<Option<BucketState>>, MetadataError> {
        let mut states = Vec::new();
        for buckets in buckets.chunks(SINGLE_READS_MAX) {
            states.extend(try_join_all(buckets.iter().map(|id| self.read_state(*id))).await?);
        }
        Ok(states)
    }

    async fn read_state(&self, bucket: BucketId) -> Result<Option<BucketState>, MetadataError> {
        let usage = self.request(GetUsage { bucket });
        match tokio::try_join!(usage, self.request(GetVersioning { bucket })) {
            Ok((usage, versioning)) => Ok(Some(BucketState {
                usage,
                versioning: versioning.versioning,
                lock: versioning.lock,
                may_notify: true,
                may_have_snapshots: true,
                journal: None,
            })),
            Err(MetadataError::NoSuchBucket) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Adds the usage to a list of buckets, where the commands of releases before 0.4 expect it.
    pub(super) async fn add_usage(&self, reply: &mut Reply) -> Result<(), MetadataError> {
        if let Reply::Buckets { buckets, .. } = reply {
            let request = GetBucketStates {
                buckets: buckets.iter().map(|(bucket, _)| bucket.id).collect(),
                for_backup: false,
            };
            for ((_, usage), state) in buckets.iter_mut().zip(self.request(request).await?) {
                *usage = state.map(|state| state.usage).unwrap_or_default();
            }
        }
        Ok(())
    }
}
