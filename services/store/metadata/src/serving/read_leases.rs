//! The follower's side of read leases: which buckets this node may read from its own replica.
//!
//! A node asks the leader for a lease on the buckets that its clients read often, and renews it
//! until the reads end. The leader's side is in `metadata-raft`, and the safety argument in
//! `docs/internals/read-leases.md`.
//!
//! All times are milliseconds since boot. That clock also runs while the machine is suspended.

use crate::proposer::Proposer;
use metadata_raft::Group;
use protocol::metadata::BucketId;
use protocol::peers::{LEASED_BUCKETS_MAX, PeersAnswer, PeersCall};
use protocol::release;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// Each read extends the node's interest in a bucket by this much.
const INTEREST_PER_READ_MS: u64 = 60_000;
/// The node asks for a lease once its interest reaches further into the future than this.
const INTEREST_MIN_MS: u64 = 3 * INTEREST_PER_READ_MS;
/// The node stops renewing a lease at most this long after the last read.
const INTEREST_MAX_MS: u64 = 10 * INTEREST_PER_READ_MS;
/// The timeout of a request, and the time until the next one if no lease was granted.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The minimum time between two renewals.
const RENEW_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// Whether a bucket may be read from the local replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LeaseState {
    Held,
    /// A lease may follow after more reads.
    Missing,
    /// The last request for a lease has failed.
    Withheld,
}

/// This node's read leases.
pub(crate) struct ReadLeases {
    proposer: Rc<Proposer>,
    /// By shard number.
    shards: Vec<ShardLeases>,
    /// The number of reads that were answered under a lease.
    pub(crate) reads: Cell<u64>,
}

#[derive(Default)]
struct ShardLeases {
    buckets: RefCell<BTreeMap<BucketId, Interest>>,
    /// Notified when one more bucket needs a lease.
    wanted: Notify,
}

/// A bucket that was read recently.
#[derive(Default)]
struct Interest {
    until_ms: u64,
    is_wanted: bool,
    /// The request in progress names this bucket, and no revocation has arrived since it was sent.
    is_requested: bool,
    is_withheld: bool,
    leased_until_ms: u64,
}

impl ReadLeases {
    pub(crate) fn new(proposer: Rc<Proposer>) -> Self {
        let shards = proposer.groups().iter().map(|_| ShardLeases::default());
        Self {
            shards: shards.collect(),
            proposer,
            reads: Cell::new(0),
        }
    }

    fn now_ms(&self) -> u64 {
        self.proposer.clock().since_boot_ms()
    }

    /// Counts a read of a bucket in `group`. After [`LeaseState::Held`], the local replica has
    /// every change of the bucket that was committed before this call.
    pub(crate) fn record_read(&self, group: &Group, bucket: BucketId) -> LeaseState {
        match self.shards.get(usize::from(group.number())) {
            Some(shard) => shard.record_read(bucket, self.now_ms()),
            None => LeaseState::Withheld,
        }
    }

    /// See [`PeersCall::RevokeReadLease`].
    pub(crate) fn revoke(&self, group: &Group, bucket: Option<BucketId>) {
        if let Some(shard) = self.shards.get(usize::from(group.number())) {
            shard.revoke(bucket);
        }
    }

    /// Requests and renews leases until the service ends.
    pub(crate) async fn run(&self) {
        self.proposer.store().wait_for_other_members().await;
        let shards = self.proposer.groups().iter().zip(&self.shards);
        let loops = shards.map(|(group, shard)| self.keep_leases(group, shard));
        futures_util::future::join_all(loops).await;
    }

    async fn keep_leases(&self, group: &Group, shard: &ShardLeases) {
        loop {
            let buckets = shard.begin_request(self.now_ms());
            if buckets.is_empty() {
                shard.wanted.notified().await;
                continue;
            }
            let sent = Instant::now();
            let (granted, until_ms, delay) = match self.request(group, buckets).await {
                Some((granted, until_ms, duration)) => (granted, until_ms, duration / 2),
                None => (Vec::new(), 0, RETRY_DELAY),
            };
            shard.end_request(&granted, until_ms);
            tokio::select! {
                biased;
                () = shard.wanted.notified() => {}
                () = tokio::time::sleep_until(sent + delay.max(RENEW_INTERVAL_MIN)) => {}
            }
        }
    }

    /// Asks the leader for a lease, and waits until the local replica is current. Returns the
    /// granted buckets, the end of the lease, and its duration.
    async fn request(
        &self,
        group: &Group,
        buckets: Vec<BucketId>,
    ) -> Option<(Vec<BucketId>, u64, Duration)> {
        if group.is_leader() || !group.is_voter() || !self.proposer.all_support(release::V0_3) {
            return None;
        }
        let (shard, leader) = (group.number(), group.leader()?);
        let call = PeersCall::RequestReadLease { shard, buckets };
        let sent_ms = self.now_ms();
        let answer = self.proposer.peer_links().call(&leader, &call, RETRY_DELAY);
        let Ok(PeersAnswer::ReadLease(lease)) = answer.await else {
            return None;
        };
        let is_usable =
            !lease.buckets.is_empty() && group.wait_until_applied(lease.index, RETRY_DELAY).await;
        let duration = Duration::from_millis(lease.for_ms).min(2 * RETRY_DELAY);
        is_usable.then(|| {
            (
                lease.buckets,
                sent_ms.saturating_add(lease.for_ms),
                duration,
            )
        })
    }
}

impl ShardLeases {
    fn record_read(&self, bucket: BucketId, now_ms: u64) -> LeaseState {
        let mut buckets = self.buckets.borrow_mut();
        if buckets.len() >= LEASED_BUCKETS_MAX && !buckets.contains_key(&bucket) {
            buckets.retain(|_, interest| now_ms < interest.until_ms);
            if buckets.len() >= LEASED_BUCKETS_MAX {
                return LeaseState::Withheld;
            }
        }
        let interest = buckets.entry(bucket).or_default();
        let ahead_ms = interest.until_ms.saturating_sub(now_ms) + INTEREST_PER_READ_MS;
        interest.until_ms = now_ms + ahead_ms.min(INTEREST_MAX_MS);
        if ahead_ms > INTEREST_MIN_MS && !interest.is_wanted {
            interest.is_wanted = true;
            self.wanted.notify_one();
        }
        match (now_ms < interest.leased_until_ms, interest.is_withheld) {
            (true, _) => LeaseState::Held,
            (false, true) => LeaseState::Withheld,
            (false, false) => LeaseState::Missing,
        }
    }

    fn revoke(&self, bucket: Option<BucketId>) {
        let mut buckets = self.buckets.borrow_mut();
        if let Some(bucket) = bucket {
            // The count of reads starts again, so a write waits only if enough reads preceded it.
            buckets.remove(&bucket);
            return;
        }
        for interest in buckets.values_mut() {
            (interest.is_requested, interest.leased_until_ms) = (false, 0);
        }
    }

    /// Returns the buckets that need a lease. Only one request may be in progress.
    fn begin_request(&self, now_ms: u64) -> Vec<BucketId> {
        let mut buckets = self.buckets.borrow_mut();
        buckets.retain(|_, interest| now_ms < interest.until_ms);
        let mut wanted = Vec::new();
        for (bucket, interest) in buckets.iter_mut() {
            interest.is_requested = interest.is_wanted;
            wanted.extend(interest.is_wanted.then_some(*bucket));
        }
        wanted
    }

    /// Accepts the leases, except those whose revocation has overtaken the response.
    fn end_request(&self, granted: &[BucketId], until_ms: u64) {
        let mut buckets = self.buckets.borrow_mut();
        for (bucket, interest) in buckets.iter_mut().filter(|one| one.1.is_requested) {
            interest.is_withheld = !granted.contains(bucket);
            if !interest.is_withheld {
                interest.leased_until_ms = interest.leased_until_ms.max(until_ms);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SITE: BucketId = BucketId(1);

    fn read(shard: &ShardLeases, times: usize, now_ms: u64) {
        for _ in 0..times {
            shard.record_read(SITE, now_ms);
        }
    }

    #[test]
    fn read_lease_is_wanted_from_the_fourth_read_for_a_while() {
        let shard = ShardLeases::default();
        read(&shard, 3, 0);
        assert_eq!(shard.begin_request(0), []);
        read(&shard, 1_000, 0);
        assert_eq!(shard.begin_request(INTEREST_MAX_MS - 1), [SITE]);
        assert_eq!(shard.begin_request(INTEREST_MAX_MS), []);
    }

    #[test]
    fn read_lease_that_its_revocation_overtakes_is_ignored() {
        let shard = ShardLeases::default();
        read(&shard, 4, 0);
        assert_eq!(shard.begin_request(0), [SITE]);
        shard.revoke(Some(SITE));
        read(&shard, 4, 0);
        shard.end_request(&[SITE], 1_000);
        assert_eq!(shard.record_read(SITE, 1), LeaseState::Missing);

        assert_eq!(shard.begin_request(1), [SITE]);
        shard.revoke(None);
        shard.end_request(&[SITE], 1_000);
        assert_eq!(shard.record_read(SITE, 2), LeaseState::Missing);

        assert_eq!(shard.begin_request(2), [SITE]);
        shard.end_request(&[SITE], 1_000);
        assert_eq!(shard.record_read(SITE, 999), LeaseState::Held);
        assert_eq!(shard.record_read(SITE, 1_000), LeaseState::Missing);
    }
}
