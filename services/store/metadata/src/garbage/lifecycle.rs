//! The lifecycle worker: removes expired objects and uploads from the buckets that have rules and
//! whose shard this node leads. It also aborts the web console's expired uploads, in any bucket.
//!
//! Requests have priority. The worker reads at most [`SCAN_ROWS_MAX`] rows at a time, pauses for
//! [`PAUSE`] between two reads, and has at most [`REMOVALS_MAX`] removals in progress.
//!
//! Objects expire at midnight (UTC), so each shard gets one complete round a day, which resumes
//! after a restart. In the other hours, the worker reads only the next [`HOURLY_ROWS`] rows. On a
//! small shard that is a whole round, so new rules and tags take effect sooner.

use crate::error::unavailable;
use crate::proposer::Proposer;
use crate::serving::registry_lease::RegistryLease;
use crate::state_file::StateFile;
use futures_util::StreamExt;
use metadata_raft::Group;
use metadata_state::{Cursor, ExpiredItem, LifecyclePage};
use protocol::bucket_settings::Lifecycle;
use protocol::metadata::{BucketId, MetadataError, Reply};
use protocol::release;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::Path;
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
const SCAN_ROWS_MAX: u64 = if cfg!(test) { 1 } else { 256 };
/// The time between two reads.
const PAUSE: Duration = Duration::from_millis(2);
/// The maximum number of concurrent removals. They are committed together.
const REMOVALS_MAX: usize = 16;
/// The rows of a shard that a pass reads if no round is required.
const HOURLY_ROWS: u64 = 16 * SCAN_ROWS_MAX;
/// A round saves its position after this many rows.
const CHECKPOINT_ROWS: u64 = 16 * HOURLY_ROWS;
const DAY_MS: u64 = 24 * 3_600_000;

/// The worker of this node.
pub(crate) struct Worker {
    proposer: Rc<Proposer>,
    registry_lease: Rc<RegistryLease>,
    /// By shard. Locked during a pass.
    rounds: Mutex<BTreeMap<u16, Round>>,
    file: StateFile,
}

/// A round over the buckets of one shard, in the order of their ids.
#[derive(Debug, Default, Clone, Serialize, Deserialize)]
struct Round {
    /// The day on which the last required round began, since 1970.
    day: u64,
    /// Whether that round is still in progress.
    is_required: bool,
    /// `None` at the start.
    position: Option<(BucketId, Cursor)>,
}

/// The result of a pass.
#[derive(Debug, Default, Clone, Copy)]
struct PassResult {
    looked: u64,
    removed: u64,
}

impl Worker {
    pub(crate) fn new(
        proposer: Rc<Proposer>,
        registry_lease: Rc<RegistryLease>,
        data_dir: &Path,
    ) -> Self {
        let file = StateFile::new(data_dir, "lifecycle");
        Self {
            proposer,
            registry_lease,
            // Without the file, all rounds start again.
            rounds: Mutex::new(file.read().ok().flatten().unwrap_or_default()),
            file,
        }
    }

    /// Runs passes until the service ends.
    pub(crate) async fn run(&self) {
        tokio::time::sleep(FIRST_PASS_DELAY).await;
        loop {
            if let Err(error) = self.pass(false).await {
                runtime::warn!("lifecycle: {error}");
            }
            tokio::time::sleep(PASS_INTERVAL).await;
        }
    }

    /// Runs one pass now. With `is_requested`, it reads all rows: see
    /// [`protocol::metadata::Operation::RunLifecycle`].
    ///
    /// # Errors
    /// `Unavailable`: a shard has no leader, or a row is damaged.
    pub(crate) async fn pass(&self, is_requested: bool) -> Result<Reply, MetadataError> {
        let mut rounds = self.rounds.lock().await;
        let mut buckets = self.buckets_with_rules().await?;
        if !buckets.is_empty() {
            // Another node may know of a clock jump that makes objects look older than they are.
            self.proposer.clock().compare(&self.proposer).await;
        }
        let mut total = PassResult::default();
        for group in self.proposer.groups() {
            let shard = group.number();
            let own = buckets.extract_if(.., |id| self.proposer.shard(*id).number() == shard);
            let own: Vec<BucketId> = own.collect();
            // The worker on the leader's node handles each shard.
            if own.is_empty() || !group.is_leader() {
                continue;
            }
            let day = self.proposer.clock().expiry_time().now_ms / DAY_MS;
            let round = rounds.entry(shard).or_default();
            if is_requested || (!round.is_required && round.day != day) {
                *round = Round {
                    day,
                    is_required: true,
                    position: None,
                };
            }
            match self
                .continue_round(&mut rounds, shard, &own, &mut total)
                .await
            {
                // Another node has become the leader.
                Err(_) if !group.is_leader() => {}
                result => result?,
            }
        }
        for group in self.proposer.groups() {
            match self.abort_console_uploads(group, &mut total).await {
                Err(_) if !group.is_leader() => {}
                result => result?,
            }
        }
        Ok(Reply::Expired {
            looked: total.looked,
            removed: total.removed,
        })
    }

    /// Aborts the web console's expired uploads in a shard, if this node leads it.
    async fn abort_console_uploads(
        &self,
        group: &Group,
        total: &mut PassResult,
    ) -> Result<(), MetadataError> {
        let (mut from, mut is_clock_compared) = (None, false);
        while group.is_leader() {
            let (start, time) = (from.clone(), self.proposer.clock().expiry_time());
            // Stale rows are harmless, because an upload's start never changes.
            let page = group.rows().spawn_read(move |rows| {
                metadata_state::scan_console_uploads(rows, start, &time, SCAN_ROWS_MAX)
            });
            let page = page.await.map_err(unavailable)?;
            if !page.due.is_empty() && !is_clock_compared {
                self.proposer.clock().compare(&self.proposer).await;
                is_clock_compared = true;
                continue;
            }
            for (bucket, upload) in page.due {
                total.looked += 1;
                total.removed += self.remove(bucket, vec![upload]).await?;
            }
            from = page.next;
            if from.is_none() {
                break;
            }
            tokio::time::sleep(PAUSE).await;
        }
        Ok(())
    }

    /// The buckets with rules, in order; none if this node leads no shard.
    async fn buckets_with_rules(&self) -> Result<Vec<BucketId>, MetadataError> {
        if !self.proposer.groups().iter().any(|group| group.is_leader()) {
            return Ok(Vec::new());
        }
        let registry = self.registry_lease.registry().await?;
        let buckets = registry.spawn_read(metadata_state::buckets_with_lifecycle);
        buckets.await.map_err(unavailable)
    }

    /// Continues the round of a shard: to the end if it is required.
    async fn continue_round(
        &self,
        rounds: &mut BTreeMap<u16, Round>,
        shard: u16,
        buckets: &[BucketId],
        total: &mut PassResult,
    ) -> Result<(), MetadataError> {
        let mut round = rounds.get(&shard).cloned().unwrap_or_default();
        loop {
            let rows = if round.is_required {
                CHECKPOINT_ROWS
            } else {
                HOURLY_ROWS
            };
            round.position = self.scan(buckets, round.position, rows, total).await?;
            round.is_required &= round.position.is_some();
            let position = round
                .position
                .as_ref()
                .map(|(bucket, cursor)| (*bucket, cursor.checkpoint(*bucket)));
            rounds.insert(shard, Round { position, ..round });
            // Expiry must work on a full disk. After a failure, a restart repeats some rows.
            let _ = self.file.write(rounds).await;
            if !round.is_required {
                return Ok(());
            }
        }
    }

    /// Processes about `rows` rows from a position on. Returns the next one, or `None` at the end.
    async fn scan(
        &self,
        buckets: &[BucketId],
        from: Option<(BucketId, Cursor)>,
        mut rows: u64,
        total: &mut PassResult,
    ) -> Result<Option<(BucketId, Cursor)>, MetadataError> {
        let (first, mut resumed) =
            from.map_or((0, None), |(bucket, cursor)| (bucket.0, Some(cursor)));
        for &bucket in buckets.iter().filter(|bucket| bucket.0 >= first) {
            let resumed = resumed.take().filter(|cursor| cursor.is_in(bucket));
            let Some((name, lifecycle)) = self.rules_of(bucket).map_err(unavailable)? else {
                continue;
            };
            let mut next = resumed.or_else(|| Some(Cursor::start(bucket)));
            let (mut looked, mut removed) = (0, 0);
            while let Some(cursor) = next.take_if(|_| rows > 0) {
                let page = self.read_page(bucket, lifecycle.clone(), cursor).await?;
                rows = rows.saturating_sub(page.rows.max(1));
                looked += page.rows;
                removed += self.remove(bucket, page.due).await?;
                next = page.next;
                tokio::time::sleep(PAUSE).await;
            }
            if removed > 0 {
                runtime::info!("lifecycle of {name}: removed {removed} of {looked} entries");
            }
            total.looked += looked;
            total.removed += removed;
            if let Some(cursor) = next {
                return Ok(Some((bucket, cursor)));
            }
        }
        Ok(None)
    }

    /// The name and the rules of a bucket; `None` if no rules apply to it.
    fn rules_of(
        &self,
        bucket: BucketId,
    ) -> Result<Option<(String, Arc<Lifecycle>)>, metadata_state::Error> {
        let name = metadata_state::bucket_name(self.proposer.shard(bucket).rows(), bucket)?;
        // Release 0.3 accepted rules for volumes, whose expired chunks would read as zeros.
        let name = name.filter(|name| protocol::volumes::application_of(name).is_none());
        // This copy was current when the pass began.
        let lifecycle = metadata_state::lifecycle_of(self.proposer.registry().rows(), bucket)?;
        Ok(name.zip(lifecycle.map(Arc::new)))
    }

    async fn read_page(
        &self,
        bucket: BucketId,
        lifecycle: Arc<Lifecycle>,
        cursor: Cursor,
    ) -> Result<LifecyclePage, MetadataError> {
        let time = self.proposer.clock().expiry_time();
        let rows = self.proposer.read(self.proposer.shard(bucket)).await?;
        let page = rows.spawn_read(move |rows| {
            metadata_state::scan_lifecycle(rows, bucket, &lifecycle, cursor, time, SCAN_ROWS_MAX)
        });
        page.await.map_err(unavailable)
    }

    /// Removes the expired versions and uploads, and returns the number of removals.
    async fn remove(
        &self,
        bucket: BucketId,
        expired: Vec<ExpiredItem>,
    ) -> Result<u64, MetadataError> {
        let shard = self.proposer.shard(bucket);
        let checks_tags = self.proposer.all_support(release::V0_4);
        let mut removals = futures_util::stream::iter(expired)
            .map(|expired| {
                self.proposer
                    .propose(shard, expired.removal(bucket, checks_tags))
            })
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
