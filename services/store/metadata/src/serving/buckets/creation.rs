//! Creates buckets. Each creation takes two commits, and the registry accepts only increasing IDs.
//! So the creations that have waited for the lock form a batch, which shares its round trips.

use super::Buckets;
use crate::error::unavailable;
use crate::proposer::Failure;
use futures_util::future::join_all;
use metadata_raft::Shard;
use metadata_state::AnyChange;
use protocol::block::HashKey;
use protocol::functions::BUCKET_PREFIX;
use protocol::metadata::{BucketId, MetadataError, Reply, user_of_id};
use std::cell::{Cell, RefCell};
use tokio::sync::oneshot;
use tokio::task::coop::unconstrained;
use tokio::time::Instant;

/// The maximum number of creations in a batch.
pub(super) const BATCH_MAX: usize = 64;
/// Every storage node has a replica of shard 0. If there are more than this, it gets no new buckets,
/// because each of their writes would travel to all nodes.
const REGISTRY_REPLICAS_MAX: usize = 3;

/// See [`protocol::metadata::Operation::CreateBucket`].
pub(crate) struct NewBucket {
    pub(crate) name: String,
    pub(crate) owner: String,
    pub(crate) hash_key: HashKey,
    pub(crate) locked: bool,
}

impl NewBucket {
    /// Whether one of the two determines the existence or the shard of the other.
    fn is_related_to(&self, other: &Self) -> bool {
        let is_source_of = |one: &Self, programs: &Self| {
            programs.name.strip_prefix(BUCKET_PREFIX) == Some(&one.name)
        };
        self.name == other.name
            || self.owner == other.owner && user_of_id(&self.owner).is_some()
            || is_source_of(self, other)
            || is_source_of(other, self)
    }
}

type Creation = (NewBucket, oneshot::Sender<Result<Reply, Failure>>);

#[derive(Default)]
pub(super) struct Creations {
    waiting: RefCell<Vec<Creation>>,
    /// No ID is tried twice.
    next_id_min: Cell<u64>,
}

impl Creations {
    fn take_batch(&self) -> Vec<Creation> {
        let mut batch: Vec<Creation> = Vec::new();
        for creation in self.waiting.take() {
            let is_related = |other: &Creation| creation.0.is_related_to(&other.0);
            match batch.len() == BATCH_MAX || batch.iter().any(is_related) {
                true => self.waiting.borrow_mut().push(creation),
                false => batch.push(creation),
            }
        }
        batch
    }

    /// The first unused ID from `from` that is suitable. The IDs in between stay unused.
    fn allocate(&self, from: BucketId, is_suitable: impl Fn(BucketId) -> bool) -> BucketId {
        let mut id = BucketId(from.0.max(self.next_id_min.get()));
        while !is_suitable(id) {
            id.0 += 1;
        }
        self.next_id_min.set(id.0 + 1);
        id
    }
}

impl Buckets {
    pub(crate) async fn create(&self, bucket: NewBucket) -> Result<Reply, Failure> {
        let (caller, mut outcome) = oneshot::channel();
        self.creations.waiting.borrow_mut().push((bucket, caller));
        loop {
            tokio::select! {
                biased;
                outcome = &mut outcome => {
                    return outcome.map_err(|_| unavailable("the creation was interrupted"))?;
                }
                _guard = self.lock.write() => self.create_batch().await,
            }
        }
    }

    async fn create_batch(&self) {
        let (batch, mut opened) = (self.creations.take_batch(), Vec::new());
        let ids = join_all(batch.iter().map(|(bucket, _)| self.open(bucket))).await;
        for (id, (bucket, caller)) in ids.into_iter().zip(batch) {
            match id {
                Ok(id) => opened.push((id, bucket, caller)),
                Err(failure) => drop(caller.send(Err(failure))),
            }
        }
        opened.sort_by_key(|(id, ..)| *id);
        let registrations = opened.into_iter().map(async |(id, bucket, caller)| {
            drop(caller.send(self.register_opened(id, bucket).await));
        });
        // A forced yield could change the order of the proposals.
        unconstrained(join_all(registrations)).await;
    }

    /// Opens a bucket in its own shard, and returns its ID.
    async fn open(&self, bucket: &NewBucket) -> Result<BucketId, Failure> {
        let registry = self.proposer.read(self.proposer.registry()).await?;
        if let Some(found) = metadata_state::find_bucket(registry, &bucket.name)? {
            return Err(MetadataError::BucketExists { owner: found.owner }.into());
        }
        let mut id = self.next_id(registry, bucket)?;
        let group = self.proposer.shard(id);
        loop {
            let (name, locked) = (bucket.name.clone(), bucket.locked);
            let open = AnyChange::OpenBucket { id, name, locked };
            match self.commit(group, open).await {
                // A failed creation has left a bucket with this ID.
                Err(MetadataError::BucketExists { .. }) => {
                    self.interrupted_at.set(Instant::now());
                    let is_in_shard = |id| self.proposer.shard(id).number() == group.number();
                    id = self.creations.allocate(id, is_in_shard);
                }
                outcome => return Ok(outcome.map(|_| id)?),
            }
        }
    }

    /// The ID of a new bucket: the next one in a suitable shard.
    fn next_id(&self, registry: &Shard, bucket: &NewBucket) -> Result<BucketId, Failure> {
        // Programs count against the quota of their bucket's owner.
        let source = bucket.name.strip_prefix(BUCKET_PREFIX);
        let source = source.map(|source| metadata_state::find_bucket(registry, source));
        let source = source.transpose()?.flatten();
        let owner = source.as_ref().map_or(&bucket.owner, |one| &one.owner);
        let owned = user_of_id(owner).map(|user| metadata_state::owned_buckets(registry, user));
        let owned = owned.transpose()?.unwrap_or_default();
        let oldest = owned.into_iter().map(|(_, id)| id).min();
        let shard_of = |id| self.proposer.shard(id).number();
        let avoids_registry = self.proposer.groups().len() > 1
            && self.proposer.registry().peers().len() > REGISTRY_REPLICAS_MAX;
        let is_suitable = |id| match oldest {
            // A user's quota is exact only within a shard.
            Some(oldest) => shard_of(id) == shard_of(oldest),
            None => shard_of(id) != 0 || !avoids_registry,
        };
        let next = metadata_state::next_bucket(registry)?;
        Ok(self.creations.allocate(next, is_suitable))
    }

    async fn register_opened(&self, id: BucketId, bucket: NewBucket) -> Result<Reply, Failure> {
        let register = AnyChange::RegisterBucket {
            id,
            name: bucket.name,
            owner: bucket.owner,
            hash_key: bucket.hash_key,
            versioned: bucket.locked,
        };
        let registered = self.register(register).await;
        if registered.is_err() && self.proposer.is_alone() {
            // Registration failed, so remove the bucket. If that fails, the repair does it. In a
            // cluster, only the repair may remove it, because another leader may have reused the
            // ID.
            self.remove(self.proposer.shard(id), id).await?;
        }
        registered
    }
}
