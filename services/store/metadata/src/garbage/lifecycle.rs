//! The lifecycle worker: removes expired objects and uploads from the buckets that have rules and
//! whose shard this node leads.
//!
//! Requests have priority. The worker reads at most [`SCAN_ROWS_MAX`] rows at a time, pauses for
//! [`PAUSE`] between two reads, and has at most [`REMOVALS_MAX`] removals in progress. It keeps no
//! state: if the process dies, the next pass starts from the beginning and finds the rest.

use crate::error::unavailable;
use crate::proposer::Proposer;
use crate::serving::registry_lease::RegistryLease;
use futures_util::StreamExt;

use metadata_state::{Cursor, ExpiredItem};
use protocol::bucket_settings::Lifecycle;
use protocol::metadata::{BucketId, MetadataError, Reply};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;

/// The time between passes. Rules count in days and apply at midnight, and AWS also takes hours to
/// act on them.
const PASS_INTERVAL: Duration = Duration::from_secs(60 * 60);
/// The time from the start to the first pass.
const FIRST_PASS_DELAY: Duration = Duration::from_secs(5 * 60);
/// The maximum number of rows per read, which runs on another thread.
const SCAN_ROWS_MAX: u64 = 256;
/// The time between two reads.
const PAUSE: Duration = Duration::from_millis(2);
/// The maximum number of concurrent removals. They are committed together.
const REMOVALS_MAX: usize = 16;

/// The worker of this node.
pub(crate) struct Worker {
    proposer: Rc<Proposer>,
    registry_lease: Rc<RegistryLease>,
    lock: Mutex<()>,
}

/// The result of a pass.
#[derive(Debug, Default, Clone, Copy)]
struct PassResult {
    looked: u64,
    removed: u64,
}

impl Worker {
    pub(crate) fn new(proposer: Rc<Proposer>, registry_lease: Rc<RegistryLease>) -> Self {
        Self {
            proposer,
            registry_lease,
            lock: Mutex::new(()),
        }
    }

    /// Runs passes until the service ends.
    pub(crate) async fn run(&self) {
        tokio::time::sleep(FIRST_PASS_DELAY).await;
        loop {
            if let Err(error) = self.pass().await {
                runtime::warn!("lifecycle: {error}");
            }
            tokio::time::sleep(PASS_INTERVAL).await;
        }
    }

    /// Runs one pass now: see [`protocol::metadata::Operation::RunLifecycle`].
    ///
    /// # Errors
    /// `Unavailable`: a shard has no leader, or a row is damaged.
    pub(crate) async fn pass(&self) -> Result<Reply, MetadataError> {
        let _guard = self.lock.lock().await;
        let registry = self.registry_lease.registry().await?;
        let buckets = registry.spawn_read(metadata_state::lifecycles).await;
        let mut buckets = buckets.map_err(unavailable)?;
        // Release 0.3 accepted rules for volumes, whose expired chunks would read as zeros.
        buckets.retain(|(bucket, _)| protocol::volumes::application_of(&bucket.name).is_none());
        if !buckets.is_empty() {
            // Another node may know of a clock jump that makes objects look older than they are.
            self.proposer.clock().compare(&self.proposer).await;
        }
        let mut total = PassResult::default();
        for (bucket, lifecycle) in buckets {
            if !self.proposer.shard(bucket.id).is_leader() {
                // The worker on the leader's node handles this bucket.
                continue;
            }
            let result = match self.process_bucket(bucket.id, Arc::new(lifecycle)).await {
                // Another node has become the leader.
                Err(_) if !self.proposer.shard(bucket.id).is_leader() => continue,
                result => result?,
            };
            if result.removed > 0 {
                let PassResult { looked, removed } = result;
                runtime::info!(
                    "lifecycle of {}: removed {removed} of {looked} entries",
                    bucket.name
                );
            }
            total.looked += result.looked;
            total.removed += result.removed;
        }
        Ok(Reply::Expired {
            looked: total.looked,
            removed: total.removed,
        })
    }

    async fn process_bucket(
        &self,
        bucket: BucketId,
        lifecycle: Arc<Lifecycle>,
    ) -> Result<PassResult, MetadataError> {
        let mut total = PassResult::default();
        let mut next = Some(Cursor::start(bucket));
        let shard = self.proposer.shard(bucket);
        while let Some(cursor) = next {
            let time = self.proposer.clock().expiry_time();
            let rows = self.proposer.read(shard).await?;
            let lifecycle = lifecycle.clone();
            let scan = rows.spawn_read(move |rows| {
                metadata_state::scan_lifecycle(
                    rows,
                    bucket,
                    &lifecycle,
                    cursor,
                    time,
                    SCAN_ROWS_MAX,
                )
            });
            let scan = scan.await.map_err(unavailable)?;
            total.looked += scan.rows;
            total.removed += self.remove(bucket, scan.due).await?;
            next = scan.next;
            tokio::time::sleep(PAUSE).await;
        }
        Ok(total)
    }

    /// Removes the expired versions and uploads, and returns the number of removals.
    async fn remove(
        &self,
        bucket: BucketId,
        expired: Vec<ExpiredItem>,
    ) -> Result<u64, MetadataError> {
        let shard = self.proposer.shard(bucket);
        let mut removals = futures_util::stream::iter(expired)
            .map(|expired| self.proposer.propose(shard, expired.removal(bucket)))
            .buffer_unordered(REMOVALS_MAX);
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
