//! Reads that cover the buckets of all shards, with one concurrent call to each leader.

use crate::error::refused;
use crate::proposer::{Failure, shard_of};
use crate::serving::service::Service;
use futures_util::future::{join_all, try_join_all};
use metadata_raft::Group;
use protocol::metadata::request::{
    GetBucketStates, GetLastChange, GetTotals, GetTriggerStates, GetUsage, GetVersioning,
};
use protocol::metadata::{
    BucketId, BucketState, Call, Lookup, MetadataError, Operation, Reply, StateDetail, Totals,
    TriggerState,
};
use std::collections::BTreeMap;
use std::rc::Rc;

/// The number of concurrent reads from nodes that can describe only one bucket per call.
const SINGLE_READS_MAX: usize = 16;

impl Service {
    /// Carries out [`GetBucketStates`], [`GetTriggerStates`] or [`GetTotals`]. If the call concerns
    /// only one shard, this node must lead it.
    pub(super) async fn read_buckets(&self, operation: Operation) -> Result<Reply, Failure> {
        Ok(match (self.group(&operation), operation) {
            (Some(group), Operation::GetBucketStates { buckets, detail }) => {
                Reply::BucketStates(self.read_states(group, buckets, detail).await?)
            }
            (Some(group), operation) => self.read_shard(group, operation).await?,
            (None, Operation::GetBucketStates { buckets, detail }) => {
                Reply::BucketStates(self.gather_states(&buckets, detail).await?)
            }
            (None, Operation::GetTriggerStates { buckets }) => {
                Reply::TriggerStates(Some(self.gather_triggers(&buckets).await))
            }
            (None, Operation::GetTotals { shard: None }) => {
                Reply::Totals(Some(self.gather_totals().await?))
            }
            _ => return Err(refused("no such shard").into()),
        })
    }

    async fn read_states(
        &self,
        group: &Rc<Group>,
        buckets: Vec<BucketId>,
        detail: StateDetail,
    ) -> Result<Vec<Option<BucketState>>, Failure> {
        let (rows, ids) = (self.proposer.read(group).await?, buckets.clone());
        let read = rows.spawn_read(move |rows| metadata_state::bucket_states(rows, &ids, detail));
        let mut states = read.await?;
        match detail {
            StateDetail::None | StateDetail::Backup => {}
            StateDetail::LastChange => {
                for (bucket, state) in buckets.iter().zip(&mut states) {
                    if let Some(state) = state {
                        state.changed_ms = self.last_changes.get(*bucket, group.term());
                    }
                }
                let read = rows.spawn_read(move |rows| {
                    metadata_state::estimate_last_changes(rows, &buckets, &mut states)?;
                    Ok(states)
                });
                return Ok(read.await?);
            }
            StateDetail::Footprint => {
                let charges = self.charges(group, buckets).await?;
                for (state, (footprint, programs)) in states.iter_mut().zip(charges) {
                    if let Some(state) = state {
                        (state.footprint, state.programs) = (Some(footprint), programs);
                    }
                }
            }
        }
        Ok(states)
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
        detail: StateDetail,
    ) -> Result<Vec<Option<BucketState>>, MetadataError> {
        let shards = self.split_by_shard(buckets);
        let calls = shards.iter().map(|buckets| {
            self.request(GetBucketStates {
                buckets: buckets.clone(),
                detail,
            })
        });
        let states = try_join_all(calls).await?.into_iter().flatten();
        let found: BTreeMap<_, _> = shards.iter().flatten().zip(states).collect();
        let in_order = buckets.iter().map(|id| found.get(id).cloned().flatten());
        Ok(in_order.collect())
    }

    /// A shard without a leader must not stop the functions in the other shards. Its own cannot
    /// run anyway, because their programs are in it.
    async fn gather_triggers(&self, buckets: &[BucketId]) -> Vec<(BucketId, TriggerState)> {
        let shards = self.split_by_shard(buckets).into_iter();
        let calls = shards.map(|buckets| self.request(GetTriggerStates { buckets }));
        let answers = join_all(calls).await.into_iter();
        answers.filter_map(|one| one.ok()?).flatten().collect()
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

    /// Answers the first lookups of [`Operation::LookUp`] with the calls of releases before 0.4.
    pub(super) async fn look_up_singly(
        &self,
        scope: &str,
        lookups: &[Lookup],
    ) -> Result<Reply, MetadataError> {
        let first = lookups.iter().take(SINGLE_READS_MAX);
        let calls =
            first.map(|one| Box::pin(self.answer_in(scope, Call::from(one.to_operation()))));
        let answers = join_all(calls).await.into_iter();
        metadata_state::batch_reply::<MetadataError>(answers.map(|answer| Ok(answer.result)))?
    }

    /// Answers [`Operation::GetBucketStates`] with the calls of releases before 0.4.
    pub(super) async fn read_states_singly(
        &self,
        buckets: &[BucketId],
        detail: StateDetail,
    ) -> Result<Vec<Option<BucketState>>, MetadataError> {
        if detail == StateDetail::Footprint {
            return Err(refused(
                "nodes before release 0.4 report only the sum of footprints",
            ));
        }
        let mut states = Vec::new();
        for buckets in buckets.chunks(SINGLE_READS_MAX) {
            let reads = buckets.iter().map(|id| self.read_state(*id, detail));
            states.extend(try_join_all(reads).await?);
        }
        Ok(states)
    }

    async fn read_state(
        &self,
        bucket: BucketId,
        detail: StateDetail,
    ) -> Result<Option<BucketState>, MetadataError> {
        let usage = self.request(GetUsage { bucket });
        let changed_ms = async {
            if detail != StateDetail::LastChange {
                return Ok::<_, MetadataError>(None);
            }
            // Unavailable while a member runs a release before 0.3.
            let change = self.request(GetLastChange { bucket }).await;
            Ok(change.ok().and_then(|change| change.at_ms))
        };
        match tokio::try_join!(usage, self.request(GetVersioning { bucket }), changed_ms) {
            Ok((usage, found, changed_ms)) => Ok(Some(BucketState {
                changed_ms,
                ..BucketState::new(usage, found.versioning, found.lock)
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
                detail: StateDetail::None,
            };
            for ((_, usage), state) in buckets.iter_mut().zip(self.request(request).await?) {
                *usage = state.map(|state| state.usage).unwrap_or_default();
            }
        }
        Ok(())
    }
}
