//! The quota of a user: finds the owner of a bucket, and measures the owner's other buckets.
//!
//! The buckets that a user creates share one shard, where the quota is exact. Buckets in other
//! shards are measured just before each write. So the quota can be exceeded only by writes that
//! run concurrently in different shards.

use crate::proposer::Failure;
use crate::serving::service::Service;
use futures_util::future::{join_all, try_join_all};
use metadata_raft::Group;
use metadata_state::{Allowance, AnyChange, program_buckets};
use protocol::metadata::request::GetFootprint;
use protocol::metadata::{BucketId, Call, Change, Footprint, MetadataError, Request, scope};
use protocol::release;
use std::rc::Rc;

/// The number of buckets that start to be metered at a time. They are committed together.
const METERINGS_MAX: usize = 16;

impl Service {
    /// The limit for a change of this bucket; `None` if no user's quota applies. Restores of
    /// backups and imports belong to the operator, and are not limited.
    pub(crate) async fn allowance(
        &self,
        scope: &str,
        bucket: BucketId,
        change: &Change,
    ) -> Result<Option<Allowance>, Failure> {
        if scope != scope::OBJECTS {
            return Ok(None);
        }
        // The caller has checked the revision of this copy, and checks it again before it proposes.
        let registry = self.proposer.registry().rows();
        let shard = self.proposer.shard(bucket).rows();
        let charged = match program_buckets::charged_bucket(registry, shard, bucket)? {
            Some(same) if same == bucket => bucket,
            _ if !self.proposer.all_support(release::V0_4) => bucket,
            Some(source) => source,
            None if metadata_state::needs_allowance(shard, change)? => {
                let why =
                    "This bucket holds the functions of a deleted bucket, and accepts no data";
                return Err(MetadataError::QuotaExceeded(why.into()).into());
            }
            None => bucket,
        };
        let Some(quota) = self.quota_of_owner(charged)? else {
            return Ok(None);
        };
        match metadata_state::needs_allowance(shard, change)? {
            true => self.measure(bucket, quota).await.map(Some),
            false => Ok(None),
        }
    }

    /// The limit for reverting this bucket to a snapshot; `None` if no user's quota applies.
    pub(crate) async fn revert_allowance(
        &self,
        bucket: BucketId,
    ) -> Result<Option<Allowance>, Failure> {
        match self.quota_of_owner(bucket)? {
            Some(quota) => self.measure(bucket, quota).await.map(Some),
            None => Ok(None),
        }
    }

    /// The quota of the user who owns this bucket, and all buckets that count against it.
    fn quota_of_owner(&self, bucket: BucketId) -> Result<Option<(u64, Vec<BucketId>)>, Failure> {
        let registry = self.proposer.registry().rows();
        let Some((quota_bytes, owned)) = metadata_state::quota_of_owner(registry, bucket)? else {
            return Ok(None);
        };
        let mut counted = Vec::new();
        for (name, id) in owned {
            counted.push(id);
            counted.extend(self.programs_of(&name)?.map(|programs| programs.id));
        }
        Ok(Some((quota_bytes, counted)))
    }

    /// The allowance of a bucket whose owner has this quota and these buckets.
    async fn measure(
        &self,
        bucket: BucketId,
        (quota_bytes, owned): (u64, Vec<BucketId>),
    ) -> Result<Allowance, Failure> {
        let group = self.proposer.shard(bucket);
        let is_here = |id: &BucketId| self.proposer.shard(*id).number() == group.number();
        let (mut neighbours, remote): (Vec<_>, Vec<_>) = owned.into_iter().partition(is_here);
        Box::pin(self.meter(group, &neighbours)).await?;
        neighbours.retain(|id| *id != bucket);
        Ok(Allowance {
            limit: Footprint::limit_of(quota_bytes),
            neighbours,
            elsewhere: Box::pin(self.ask_shards(&remote)).await?,
        })
    }

    /// The shard of these buckets, if they all have the same one.
    pub(crate) fn common_shard(&self, buckets: &[BucketId]) -> Option<&Rc<Group>> {
        let mut groups = buckets.iter().map(|id| self.proposer.shard(*id));
        let first = groups.next()?;
        let is_common = groups.all(|group| group.number() == first.number());
        is_common.then_some(first)
    }

    /// See [`protocol::metadata::Operation::GetFootprint`]. If the buckets have a common shard,
    /// this node must lead it.
    pub(crate) async fn footprint(&self, buckets: &[BucketId]) -> Result<Footprint, Failure> {
        let Some(group) = self.common_shard(buckets) else {
            return Ok(Box::pin(self.ask_shards(buckets)).await?);
        };
        let rows = self.proposer.read(group).await?;
        self.meter(group, buckets).await?;
        let mut total = Footprint::default();
        for bucket in buckets {
            total = total.plus(metadata_state::footprint(rows, *bucket)?);
        }
        Ok(total)
    }

    /// The footprint of each of these buckets, and the bucket of its programs. This node must lead
    /// their shard.
    pub(super) async fn charges(
        &self,
        group: &Rc<Group>,
        buckets: Vec<BucketId>,
    ) -> Result<Vec<(Footprint, Option<BucketId>)>, Failure> {
        let ids = buckets.clone();
        // Metering costs a command, which most buckets do not need.
        let costly = group.rows().spawn_read(move |rows| {
            let mut costly = Vec::new();
            for bucket in ids {
                if metadata_state::is_costly_to_measure(rows, bucket)? {
                    costly.push(bucket);
                }
            }
            Ok(costly)
        });
        self.meter(group, &costly.await?).await?;
        let measured = group.rows().spawn_read(move |rows| {
            let mut measured = Vec::new();
            for bucket in buckets {
                let name = metadata_state::bucket_name(rows, bucket)?.unwrap_or_default();
                measured.push((metadata_state::footprint(rows, bucket)?, name));
            }
            Ok(measured)
        });
        let measured = measured.await?;
        let charges = self.proposer.registry().rows().spawn_read(move |registry| {
            let mut charges = Vec::new();
            for (footprint, name) in measured {
                let pair = program_buckets::pair(registry, &name)?;
                charges.push((footprint, pair.map(|(_, programs)| programs.id)));
            }
            Ok(charges)
        });
        Ok(charges.await?)
    }

    /// Asks the leaders of the buckets' shards for their footprint.
    async fn ask_shards(&self, buckets: &[BucketId]) -> Result<Footprint, MetadataError> {
        let calls = self
            .split_by_shard(buckets)
            .into_iter()
            .filter_map(|buckets| {
                let group = self.common_shard(&buckets)?;
                let call = Call::from(GetFootprint { buckets });
                Some(async move { self.call_leader(scope::BUCKETS, group, &call, None).await })
            });
        let mut total = Footprint::default();
        for answer in join_all(calls).await {
            total = total.plus(GetFootprint::unpack(answer.result?)?);
        }
        Ok(total)
    }

    /// Makes a shard that this node leads keep track of these buckets' footprint.
    async fn meter(&self, group: &Rc<Group>, buckets: &[BucketId]) -> Result<(), Failure> {
        let mut unmetered = Vec::new();
        for bucket in buckets.iter().copied() {
            if metadata_state::needs_meter(group.rows(), bucket)? {
                unmetered.push(bucket);
            }
        }
        for buckets in unmetered.chunks(METERINGS_MAX) {
            let changes = buckets
                .iter()
                .map(|&bucket| AnyChange::MeterBucket { bucket });
            try_join_all(changes.map(|change| self.proposer.propose_locally(group, change)))
                .await?;
        }
        Ok(())
    }
}
