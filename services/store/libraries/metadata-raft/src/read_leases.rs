//! The leader's side of read leases: while a follower has a lease on a bucket, nothing changes that
//! bucket. `docs/internals/read-leases.md` has the safety argument.
//!
//! - A read lease ends before the leader's own lease. So no later leader needs to know of it, and
//!   nothing about it is stored.
//! - The leader revokes the leases on a bucket *before* it appends a command for that bucket.
//! - It revokes all leases before it transfers the leadership or changes the voters.

use super::Consensus;
use super::group::{Group, LEASE_USED, LEASE_USED_PERCENT, raft_error};
use super::members::is_reachable;
use crate::Error;
use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver;
use protocol::metadata::BucketId;
use protocol::peers::{PeersAnswer, PeersCall, ReadLease};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout};

/// No lease is granted for this long after a write, so a bucket that is written often has none.
const QUIET_PERIOD: Duration = Duration::from_secs(2);
/// The timeout for confirming the leadership before a grant.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);
/// The time between two attempts to revoke a lease.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// The maximum number of leases in one shard.
const GRANTS_MAX: usize = 4_096;

/// The leases that this node has granted in one shard. They outlive its term, because it may be
/// elected again before they expire.
#[derive(Default)]
pub(crate) struct Grants {
    /// When each lease has certainly expired, by bucket and holder.
    expiries: RefCell<BTreeMap<(BucketId, u64), Instant>>,
    /// The current and recent pauses, by bucket. `None` stands for all buckets.
    pauses: RefCell<BTreeMap<Option<BucketId>, Pauses>>,
}

struct Pauses {
    in_progress: usize,
    last_end: Instant,
}

impl Pauses {
    fn is_recent(&self, now: Instant) -> bool {
        self.in_progress > 0 || now < self.last_end + QUIET_PERIOD
    }
}

/// While this value exists, no lease is granted on its bucket.
#[must_use]
pub struct LeasePause<'a> {
    grants: &'a Grants,
    bucket: Option<BucketId>,
}

impl Drop for LeasePause<'_> {
    fn drop(&mut self) {
        if let Some(pauses) = self.grants.pauses.borrow_mut().get_mut(&self.bucket) {
            pauses.in_progress -= 1;
            pauses.last_end = Instant::now();
        }
    }
}

impl Grants {
    pub(super) fn has_valid_lease(&self) -> bool {
        let now = Instant::now();
        self.expiries.borrow().values().any(|until| now < *until)
    }

    fn pause(&self, bucket: Option<BucketId>) -> LeasePause<'_> {
        let (mut pauses, now) = (self.pauses.borrow_mut(), Instant::now());
        if !pauses.contains_key(&bucket) {
            pauses.retain(|_, pauses| pauses.is_recent(now));
        }
        let first = Pauses {
            in_progress: 0,
            last_end: now,
        };
        pauses.entry(bucket).or_insert(first).in_progress += 1;
        LeasePause {
            grants: self,
            bucket,
        }
    }

    /// The holders of leases on `bucket`, each with the end of its last lease.
    fn holders(&self, bucket: Option<BucketId>) -> BTreeMap<u64, Instant> {
        let first = (bucket.unwrap_or(BucketId(0)), 0);
        let last = (bucket.unwrap_or(BucketId(u64::MAX)), u64::MAX);
        let mut holders = BTreeMap::new();
        for ((_, holder), until) in self.expiries.borrow().range(first..=last) {
            let latest = holders.entry(*holder).or_insert(*until);
            *latest = (*latest).max(*until);
        }
        holders
    }

    fn remove(&self, bucket: Option<BucketId>, holder: u64) {
        let mut expiries = self.expiries.borrow_mut();
        expiries.retain(|key, _| *key != (bucket.unwrap_or(key.0), holder));
    }

    /// Records leases on those of `buckets` that have had no pause for [`QUIET_PERIOD`], and
    /// returns these buckets.
    fn grant(&self, holder: u64, mut buckets: Vec<BucketId>, until: Instant) -> Vec<BucketId> {
        let (pauses, now) = (self.pauses.borrow(), Instant::now());
        let is_paused = |bucket| pauses.get(&bucket).is_some_and(|one| one.is_recent(now));
        let mut expiries = self.expiries.borrow_mut();
        expiries.retain(|_, until| now < *until);
        buckets.retain(|bucket| !is_paused(None) && !is_paused(Some(*bucket)));
        buckets.truncate(GRANTS_MAX.saturating_sub(expiries.len()));
        for bucket in &buckets {
            let latest = expiries.entry((*bucket, holder)).or_insert(until);
            *latest = (*latest).max(until);
        }
        buckets
    }
}

impl Group {
    /// On the leader: grants `holder` a lease on those of `buckets` that were not written recently.
    ///
    /// # Errors
    /// [`Error::NotLeader`]; [`Error::Raft`] if no majority answers, or if `holder` is not a
    /// reachable voter.
    pub async fn grant_read_lease(
        &self,
        holder: u64,
        buckets: Vec<BucketId>,
    ) -> Result<ReadLease, Error> {
        let began = Instant::now();
        let confirmed = timeout(CONFIRM_TIMEOUT, self.confirm_lease(holder)).await;
        // The check for recent pauses must cover the whole time since `began`.
        let confirmed = confirmed.ok().filter(|_| began.elapsed() < QUIET_PERIOD);
        let timed_out = || raft_error("timed out confirming the leadership");
        let (index, for_ms) = confirmed.ok_or_else(timed_out)??;
        // The holder's clock may be slower than this one.
        let until = Instant::now() + Duration::from_millis(for_ms * 100 / LEASE_USED_PERCENT + 1);
        let buckets = self.grants.grant(holder, buckets, until);
        if !buckets.is_empty() {
            self.gate.refuse_candidates_until(until);
        }
        Ok(ReadLease {
            buckets,
            index,
            for_ms,
        })
    }

    /// Returns the index of the last entry, and the rest of this leader's lease in milliseconds.
    async fn confirm_lease(&self, holder: u64) -> Result<(u64, u64), Error> {
        // This request queues behind all earlier proposals. So the index also covers commands whose
        // callers have stopped waiting, and which may still be committed.
        let state = self.raft.with_raft_state(|state| {
            let last = state.log_ids.last().map_or(0, |last| last.index);
            (*state.vote_ref(), last)
        });
        let (vote, index) = state.await.map_err(raft_error)?;
        self.read().await?;
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let mut configurations = metrics.membership_config.get_joint_config().iter();
        let are_voters =
            configurations.all(|voters| voters.contains(&holder) && voters.contains(&self.node));
        if !(are_voters && is_reachable(&metrics, holder)) {
            return Err(raft_error("only reachable voters get read leases"));
        }
        let acknowledged = metrics.last_quorum_acked.as_ref();
        let acknowledged = acknowledged.filter(|_| metrics.vote == vote);
        let acknowledged = acknowledged.ok_or(Error::NotLeader { leader: None })?;
        let rest = LEASE_USED.saturating_sub(acknowledged.elapsed());
        Ok((index, u64::try_from(rest.as_millis()).unwrap_or(0)))
    }

    /// Ends all leases on `bucket`, or on all buckets, and withholds new ones until the result is
    /// dropped. Waits for one round trip to each holder, but at most until its lease has expired.
    pub async fn pause_read_leases(&self, bucket: Option<BucketId>) -> Option<LeasePause<'_>> {
        if self.alone.get() {
            return None;
        }
        let pause = self.grants.pause(bucket);
        let holders = self.grants.holders(bucket);
        if !holders.is_empty() {
            let holders = holders.into_keys();
            let revocations = holders.map(|holder| self.revoke(bucket, holder));
            futures_util::future::join_all(revocations).await;
        }
        Some(pause)
    }

    async fn revoke(&self, bucket: Option<BucketId>, holder: u64) {
        let shard = self.number();
        let call = PeersCall::RevokeReadLease { shard, bucket };
        // A concurrent write may revoke the lease first.
        while let Some(until) = self.grants.holders(bucket).remove(&holder) {
            let rest = until.saturating_duration_since(Instant::now());
            if rest.is_zero() {
                break;
            }
            let known = self.peers().remove(&holder).unwrap_or_default();
            let name = self.peer_links.name(holder, &known.name);
            if let Ok(PeersAnswer::Done) = self.peer_links.call(&name, &call, rest).await {
                break;
            }
            sleep_until(until.min(Instant::now() + RETRY_DELAY)).await;
        }
        self.grants.remove(bucket, holder);
    }

    /// Whether this node is a voter, as far as it knows.
    pub fn is_voter(&self) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let mut configurations = metrics.membership_config.get_joint_config().iter();
        configurations.any(|voters| voters.contains(&self.node))
    }

    /// Waits until the local replica has applied the entry `index`. Returns false after `within`.
    pub async fn wait_until_applied(&self, index: u64, within: Duration) -> bool {
        let applied = self.shard.raft_state().applied;
        if applied.is_some_and(|applied| applied.index >= index) {
            return true;
        }
        let wait = self.raft.wait(Some(within));
        let applied = wait.applied_index_at_least(Some(index), "a read lease");
        applied.await.is_ok()
    }
}
