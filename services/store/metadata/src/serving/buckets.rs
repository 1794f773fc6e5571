//! Creates and deletes buckets. Both change two shards, and a repair finishes what a crash has
//! interrupted. A bucket's name is in shard 0, and its objects are in the shard that its ID maps
//! to.
//!
//! To create a bucket:
//! 1. Open the bucket in its own shard.
//! 2. Register its name in shard 0.
//!
//! To delete a bucket:
//! 1. Close the bucket in its own shard. This succeeds only if the bucket is empty.
//! 2. Remove its name from shard 0.
//! 3. Remove the bucket from its own shard.
//!
//! So a bucket with a name always exists in its own shard. A crash leaves at most a bucket without
//! a name, or a name whose bucket is empty and closed. [`Buckets::repair`] finds both. In neither
//! case has a client received a response.
//!
//! The leader of shard 0 takes all these steps, and can change shard 0 only while it leads. So a
//! former leader can neither add nor remove a name, even if the new leader has reused the bucket's
//! ID. Nor can it open that bucket again, because the leader of the bucket's shard refuses an ID that
//! is in use.
//!
//! [`Failure::NotLeader`] sends the call to the new leader, so it is returned only before the first
//! step that clients can see. A repeated deletion could remove a later bucket of the same name.

mod creation;
mod recovery;

pub(crate) use creation::NewBucket;

use crate::error::unavailable;
use crate::proposer::{Failure, Leader, Proposer, search_deadline, unexpected};
use crate::serving::service::Service;
use creation::Creations;
use metadata_raft::Group;
use metadata_state::{AnyChange, Outcome};
use protocol::metadata::{Bucket, BucketId, MetadataError, Reply, Versioning};
use protocol::peers::{PeersAnswer, PeersCall, SHARD_BUCKETS_MAX, ShardBucket};
use std::cell::Cell;
use std::collections::HashMap;
use std::ops::ControlFlow;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::RwLock;
use tokio::time::Instant;

/// How often to look for interrupted changes that another node may have begun.
const REPAIR_INTERVAL: Duration = Duration::from_secs(60);
/// Without interruptions, repairs list one bucket in this time on average.
const PAUSE_PER_BUCKET: Duration = Duration::from_secs(5);

/// Creates and deletes buckets.
pub(crate) struct Buckets {
    proposer: Rc<Proposer>,
    /// Exclusive for a batch of creations, a deletion or a repair.
    lock: RwLock<()>,
    creations: Creations,
    /// When a step last failed, or another node last led shard 0.
    interrupted_at: Cell<Instant>,
}

impl Buckets {
    pub(crate) fn new(proposer: Rc<Proposer>) -> Self {
        Self {
            proposer,
            lock: RwLock::new(()),
            creations: Creations::default(),
            interrupted_at: Cell::new(Instant::now()),
        }
    }

    /// Deletes the bucket with this name or alias, but not its functions.
    pub(super) async fn delete(&self, name: &str) -> Result<Reply, Failure> {
        let _guard = self.lock.write().await;
        let bucket = self.find(name).await?;
        self.close(bucket.id).await?;
        Ok(self.finish_deletion(bucket.id, bucket.name).await?)
    }

    /// The first step of a deletion, and the only one that can be refused.
    pub(super) async fn close(&self, id: BucketId) -> Outcome {
        self.commit(self.proposer.shard(id), AnyChange::CloseBucket { id })
            .await
    }

    /// The steps after [`Self::close`]. Harmless to repeat, because the ID of a registered bucket
    /// is never reused.
    pub(super) async fn finish_deletion(&self, id: BucketId, name: String) -> Outcome {
        self.register(AnyChange::UnregisterBucket { id, name })
            .await?;
        self.commit(self.proposer.shard(id), AnyChange::ForgetBucket { id })
            .await
    }

    /// See [`protocol::metadata::Operation::PutVersioning`]. It changes the bucket's shard first,
    /// which creates the versions, and then the registry, which informs the frontends. If it is
    /// interrupted between the two, [`Buckets::repair`] takes the second step.
    pub(crate) async fn put_versioning(
        &self,
        name: String,
        versioning: Versioning,
    ) -> Result<Reply, Failure> {
        let _guard = self.lock.read().await;
        let bucket = self.find(&name).await?;
        let (id, name) = (bucket.id, bucket.name);
        let group = self.proposer.shard(id);
        let change = AnyChange::PutVersioning {
            bucket: id,
            versioning,
        };
        self.commit(group, change).await?;
        if bucket.versioned {
            return Ok(Reply::Done);
        }
        let marked = self.register(AnyChange::MarkVersioned { id, name }).await;
        marked.map_err(|failure| Failure::Failed(failure.into()))
    }

    pub(super) async fn find(&self, name: &str) -> Result<Bucket, Failure> {
        let registry = self.proposer.read(self.proposer.registry()).await?;
        let found = metadata_state::find_bucket(registry, name).map_err(unavailable)?;
        Ok(found.ok_or(MetadataError::NoSuchBucket)?)
    }

    /// Commits a change to a shard, whichever node leads it.
    async fn commit(&self, group: &Rc<Group>, change: AnyChange) -> Outcome {
        self.watch(self.proposer.propose(group, change).await)
    }

    /// Commits a change to shard 0, which this node must lead.
    async fn register(&self, change: AnyChange) -> Result<Reply, Failure> {
        let registry = self.proposer.registry();
        match self.proposer.propose_locally(registry, change).await {
            Err(Failure::NotLeader(leader)) => {
                self.interrupted_at.set(Instant::now());
                Err(Failure::NotLeader(leader))
            }
            outcome => Ok(self.watch(outcome.map_err(MetadataError::from))?),
        }
    }

    /// Schedules a repair if this outcome may have left a change unfinished.
    pub(super) fn watch(&self, outcome: Outcome) -> Outcome {
        if let Err(MetadataError::Unavailable(_) | MetadataError::Refused(_)) = outcome {
            self.interrupted_at.set(Instant::now());
        }
        outcome
    }

    /// Finishes interrupted changes until the service ends: whenever this node becomes the leader
    /// of shard 0, and then at the times of [`repair_pause`].
    pub(crate) async fn run_repairs(&self, service: &Service) {
        let registry = self.proposer.registry();
        let (mut term, mut due, mut repaired_at) = (None, Instant::now(), Instant::now());
        loop {
            let now = Instant::now();
            if term.replace(registry.term()) != Some(registry.term()) || !registry.is_leader() {
                self.interrupted_at.set(now);
            }
            let interrupted_at = self.interrupted_at.get();
            if registry.is_leader() && (now >= due || interrupted_at >= repaired_at) {
                match self.repair(service).await {
                    Err(error) => {
                        runtime::warn!("cannot check for interrupted bucket deletions: {error}")
                    }
                    Ok(_) if self.proposer.is_alone() => {
                        self.proposer.store().wait_for_other_members().await;
                        continue;
                    }
                    Ok(buckets) => {
                        repaired_at = now;
                        due = now + repair_pause(now - interrupted_at, buckets);
                    }
                }
            }
            let _ = tokio::time::timeout(REPAIR_INTERVAL, registry.wait_for_leader_change()).await;
        }
    }

    /// Finishes interrupted changes, as the leader of shard 0. No bucket can be registered between
    /// the read of the names and the reads of the other shards: this function holds the lock, and
    /// if another node has become the leader, the first change fails.
    ///
    /// Returns the number of buckets.
    async fn repair(&self, service: &Service) -> Result<usize, MetadataError> {
        let _guard = self.lock.write().await;
        let registry = self.proposer.read(self.proposer.registry()).await?;
        let named = registry.spawn_read(|rows| {
            let mut named = HashMap::new();
            metadata_state::registered(rows, |bucket| {
                named.insert(bucket.id, bucket.versioned);
            })?;
            Ok(named)
        });
        let named = named.await.map_err(unavailable)?;
        for group in self.proposer.groups() {
            let (mut interrupted, mut unmarked) = (Vec::new(), Vec::new());
            for entry in self.list_buckets(group).await? {
                match named.get(&entry.bucket) {
                    Some(versioned) if entry.open => {
                        if entry.versioned && !versioned {
                            unmarked.push((entry.bucket, entry.name));
                        }
                    }
                    Some(_) => {
                        let (id, name) = (entry.bucket, entry.name);
                        service.delete_closed_bucket(id, name.clone()).await?;
                        runtime::info!("bucket {name:?}: completed an interrupted deletion");
                    }
                    None => interrupted.push((entry.bucket, entry.name)),
                }
            }
            for (id, name) in interrupted {
                let message = format!("bucket {name:?}: completed an interrupted deletion");
                self.register(AnyChange::UnregisterBucket { id, name })
                    .await?;
                if self.remove_if_empty(group, id).await? {
                    runtime::info!("{message}");
                }
            }
            for (id, name) in unmarked {
                self.register(AnyChange::MarkVersioned { id, name }).await?;
            }
        }
        Ok(named.len())
    }

    /// The buckets whose objects are in a shard, whichever node leads it.
    async fn list_buckets(&self, group: &Rc<Group>) -> Result<Vec<ShardBucket>, MetadataError> {
        let until = search_deadline();
        let (mut buckets, mut after) = (Vec::new(), 0);
        loop {
            let call = PeersCall::Places {
                shard: group.number(),
                after,
            };
            let found = self.proposer.ask_leader(group, &call, true, until).await?;
            let page = match found {
                Leader::Here => list_buckets_after(&self.proposer, group, after).await,
                Leader::Answer(PeersAnswer::Places { places, more }) => Ok((places, more)),
                Leader::Answer(other) => return Err(unexpected(&other)),
            };
            let (page, more) = match page {
                Err(Failure::NotLeader(leader)) => {
                    self.proposer.back_off(group, leader, until).await?;
                    continue;
                }
                page => page?,
            };
            // A page without a new bucket would otherwise be requested forever.
            let last = page.last().map(|entry| entry.bucket.0);
            buckets.extend(page);
            match last.filter(|last| more && *last > after) {
                Some(last) => after = last,
                None => return Ok(buckets),
            }
        }
    }

    /// Like [`Self::remove`], but returns false for a bucket with contents. Only a disaster
    /// recovery leaves such a bucket unregistered.
    async fn remove_if_empty(
        &self,
        group: &Rc<Group>,
        id: BucketId,
    ) -> Result<bool, MetadataError> {
        match self.remove(group, id).await {
            Err(MetadataError::BucketNotEmpty | MetadataError::WrongBucketState(_)) => Ok(false),
            outcome => outcome.map(|_| true),
        }
    }

    /// Removes an unregistered bucket from its shard.
    async fn remove(&self, group: &Rc<Group>, id: BucketId) -> Outcome {
        self.commit(group, AnyChange::CloseBucket { id }).await?;
        self.commit(group, AnyChange::ForgetBucket { id }).await?;
        Ok(Reply::Done)
    }
}

/// The time until the next repair. A late step of a former leader becomes less likely with the time
/// since the last interruption, and each repair lists all buckets. So the pause doubles each time.
fn repair_pause(since_interruption: Duration, buckets: usize) -> Duration {
    since_interruption.min(PAUSE_PER_BUCKET * u32::try_from(buckets).unwrap_or(u32::MAX))
}

/// A page of the buckets whose objects are in a shard that this node leads, and whether more
/// follow.
pub(crate) async fn list_buckets_after(
    proposer: &Proposer,
    group: &Rc<Group>,
    after: u64,
) -> Result<(Vec<ShardBucket>, bool), Failure> {
    let rows = proposer.read(group).await?;
    let page = rows.spawn_read(move |rows| {
        let (mut buckets, mut more) = (Vec::new(), false);
        metadata_state::buckets_after(rows, Some(BucketId(after)), |row| {
            more = buckets.len() == SHARD_BUCKETS_MAX;
            if more {
                return ControlFlow::Break(());
            }
            buckets.push(ShardBucket {
                bucket: row.id,
                name: row.name,
                open: row.open,
                versioned: row.versioned,
            });
            ControlFlow::Continue(())
        })?;
        Ok((buckets, more))
    });
    Ok(page.await?)
}
