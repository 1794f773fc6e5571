//! The lifecycle worker: removes expired objects and uploads from the buckets that have rules and
//! whose shard this node leads.
//!
//! Requests have priority. The worker reads at most [`ROWS_PER_LOOK`] rows at a time, pauses for
//! [`PAUSE`] between two reads, and has at most [`AT_A_TIME`] removals in progress. It keeps no
//! state: if the process dies, the next pass starts from the beginning and finds the rest.

use crate::proposer::Proposer;
use crate::serving::registry_lease::RegistryLease;
use futures_util::StreamExt;
use metadata_raft::Error;
use metadata_state::{Cursor, Due};
use protocol::metadata::{BucketId, MetadataError, Reply};
use protocol::settings::Lifecycle;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;

/// The time between passes. Rules count in days and apply at midnight, and AWS also takes several
/// hours.
const PASS_EVERY: Duration = Duration::from_secs(60 * 60);
/// The time from the start to the first pass.
const FIRST_PASS: Duration = Duration::from_secs(5 * 60);
/// The rows of one read, which runs on another thread.
const ROWS_PER_LOOK: u64 = 256;
/// The time between two reads.
const PAUSE: Duration = Duration::from_millis(2);
/// The maximum number of concurrent removals. They are committed together.
const AT_A_TIME: usize = 16;

/// The worker of this node.
pub(crate) struct Worker {
    proposer: Rc<Proposer>,
    registry_lease: Rc<RegistryLease>,
    one_at_a_time: Mutex<()>,
}

/// The result of a pass.
#[derive(Debug, Default, Clone, Copy)]
struct Passed {
    looked: u64,
    removed: u64,
}

impl Worker {
    pub(crate) fn new(proposer: Rc<Proposer>, registry_lease: Rc<RegistryLease>) -> Self {
        Self {
            proposer,
            registry_lease,
            one_at_a_time: Mutex::new(()),
        }
    }

    /// Runs passes until the service ends.
    pub(crate) async fn run(&self) {
        tokio::time::sleep(FIRST_PASS).await;
        loop {
            if let Err(error) = self.pass().await {
                runtime::warn!("lifecycle: {error}");
            }
            tokio::time::sleep(PASS_EVERY).await;
        }
    }

    /// Runs one pass now: see [`protocol::metadata::Operation::RunLifecycle`].
    ///
    /// # Errors
    /// `Unavailable`: a shard has no leader, or a row is damaged.
    pub(crate) async fn pass(&self) -> Result<Reply, MetadataError> {
        let _one = self.one_at_a_time.lock().await;
        let registry = self.registry_lease.registry().await?;
        let buckets = registry
            .beside(metadata_state::lifecycles)
            .await
            .map_err(failed)?;
        if !buckets.is_empty() {
            // Another node may know of a jump that makes objects look older than they are.
            self.proposer.clock().compare(&self.proposer).await;
        }
        let mut passed = Passed::default();
        for (bucket, lifecycle) in buckets {
            if !self.proposer.shard(bucket.id).leads() {
                // The worker on the leader's node handles this bucket.
                continue;
            }
            let of_bucket = match self.bucket(bucket.id, Arc::new(lifecycle)).await {
                // Another node has become the leader.
                Err(_) if !self.proposer.shard(bucket.id).leads() => continue,
                of_bucket => of_bucket?,
            };
            if of_bucket.removed > 0 {
                let Passed { looked, removed } = of_bucket;
                runtime::info!(
                    "lifecycle of {}: {removed} of {looked} removed",
                    bucket.name
                );
            }
            passed.looked += of_bucket.looked;
            passed.removed += of_bucket.removed;
        }
        Ok(Reply::Expired {
            looked: passed.looked,
            removed: passed.removed,
        })
    }

    async fn bucket(
        &self,
        bucket: BucketId,
        lifecycle: Arc<Lifecycle>,
    ) -> Result<Passed, MetadataError> {
        let mut passed = Passed::default();
        let mut next = Some(Cursor::start(bucket));
        let shard = self.proposer.shard(bucket);
        while let Some(cursor) = next {
            let time = self.proposer.clock().expiry_time();
            let rows = self.proposer.read(shard).await?;
            let lifecycle = lifecycle.clone();
            let look = rows.beside(move |rows| {
                metadata_state::look(rows, bucket, &lifecycle, cursor, time, ROWS_PER_LOOK)
            });
            let look = look.await.map_err(failed)?;
            passed.looked += look.rows;
            passed.removed += self.remove(bucket, look.due).await?;
            next = look.next;
            tokio::time::sleep(PAUSE).await;
        }
        Ok(passed)
    }

    /// Removes the expired versions and uploads, and returns the number of removals.
    async fn remove(&self, bucket: BucketId, due: Vec<Due>) -> Result<u64, MetadataError> {
        let shard = self.proposer.shard(bucket);
        let mut removals = futures_util::stream::iter(due)
            .map(|due| self.proposer.propose(shard, due.removal(bucket)))
            .buffer_unordered(AT_A_TIME);
        let mut removed = 0;
        while let Some(outcome) = removals.next().await {
            match outcome {
                Ok(_) => removed += 1,
                Err(error @ MetadataError::Unavailable(_)) => return Err(error),
                // Protected by an object lock, or already removed.
                Err(_) => {}
            }
        }
        Ok(removed)
    }
}

fn failed(error: impl Into<Error>) -> MetadataError {
    let error = error.into();
    MetadataError::Unavailable(error.to_string())
}
