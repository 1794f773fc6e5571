//! Makes the buckets in the shards match the registry after a disaster recovery, in which each
//! shard may have resumed from a different point in time.

use super::Buckets;
use super::creation::BATCH_MAX;
use crate::error::unavailable;
use futures_util::{StreamExt, TryStreamExt, stream};
use metadata_state::AnyChange;
use protocol::block::HashKey;
use protocol::metadata::{BucketId, MetadataError, Versioning};
use protocol::peers::ShardBucket;
use std::collections::BTreeMap;

impl Buckets {
    /// Recreates registered buckets that are missing from their shards, and registers non-empty
    /// buckets that are missing from the registry. This node must lead shard 0. Idempotent.
    pub(crate) async fn reconcile_with_registry(&self) -> Result<(), MetadataError> {
        let _guard = self.lock.write().await;
        let registry = self.proposer.read(self.proposer.registry()).await?;
        let next = metadata_state::next_bucket(registry).map_err(unavailable)?;
        let registered = registry.spawn_read(|rows| {
            let mut all = Vec::new();
            metadata_state::registered(rows, |one| all.push((one.id, one.name, one.versioned)))?;
            Ok(all)
        });
        let registered = registered.await.map_err(unavailable)?;
        let mut stored = BTreeMap::new();
        for group in self.proposer.groups() {
            let buckets = self.list_buckets(group).await?.into_iter();
            stored.extend(buckets.map(|one| (one.bucket.0, one)));
        }
        let recreate = async |(id, name, versioned): (BucketId, String, bool)| {
            let row = stored.get(&id.0);
            let shard = self.proposer.shard(id);
            if row.is_none() {
                runtime::warn!("recovery: the objects of bucket {name:?} are lost");
                let locked = false;
                let open = AnyChange::OpenBucket { id, name, locked };
                self.proposer.propose(shard, open).await?;
            }
            if versioned && row.is_none_or(|row| row.open && !row.versioned) {
                let enable = AnyChange::PutVersioning {
                    bucket: id,
                    versioning: Versioning::Enabled,
                };
                self.proposer.propose(shard, enable).await?;
            }
            Ok::<_, MetadataError>(())
        };
        let recreated = stream::iter(registered).map(recreate);
        recreated.buffered(BATCH_MAX).try_collect::<()>().await?;
        // In ascending order, because the registry accepts only increasing bucket IDs.
        for bucket in stored.split_off(&next.0).into_values() {
            let shard = self.proposer.shard(bucket.bucket);
            if !self.remove_if_empty(shard, bucket.bucket).await? {
                self.adopt(bucket).await?;
            }
        }
        Ok(())
    }

    /// Registers a bucket without an owner. Otherwise its objects would be unreachable, and its ID
    /// would block the creation of buckets.
    async fn adopt(&self, bucket: ShardBucket) -> Result<(), MetadataError> {
        let BucketId(number) = bucket.bucket;
        let rows = self.proposer.registry().rows();
        let name = match metadata_state::find_bucket(rows, &bucket.name).map_err(unavailable)? {
            Some(_) => format!("recovered-{number}"),
            None => bucket.name,
        };
        let hash_key: [u8; 32] = runtime::random();
        runtime::warn!("recovery: bucket {name:?} has lost its owner, rights and settings");
        let register = AnyChange::RegisterBucket {
            id: bucket.bucket,
            name,
            owner: String::new(),
            hash_key: HashKey(hash_key),
            versioned: bucket.versioned,
        };
        self.register(register).await?;
        Ok(())
    }
}
