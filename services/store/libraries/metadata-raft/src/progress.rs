//! Measures how far this node's replica is behind its leader, and how long it needs to catch up.

use super::Group;
use super::members::voter_sets;
use openraft::async_runtime::WatchReceiver;
use protocol::backlog::ReplicaProgress;
use std::cell::Cell;
use std::time::Duration;
use tokio::time::Instant;

/// A rate is measured over one to two such periods.
const RATE_PERIOD: Duration = Duration::from_secs(15);
/// A measurement that is not updated for this long has ended.
const SAMPLE_AGE_MAX: Duration = Duration::from_secs(30);

/// What a follower knows about its backlog.
#[derive(Default)]
pub(crate) struct Progress {
    /// A term, and the highest commit index received in it.
    leader_commit: Cell<(u64, u64)>,
    entries: Countdown,
    snapshot_bytes: Countdown,
    /// The bytes of the current snapshot that have arrived, and when the last ones did.
    received: Cell<Option<(u64, Instant)>>,
}

impl Progress {
    /// Records a part of a snapshot, and the sender's estimate of the rest.
    pub(crate) fn record_part(&self, bytes: usize, bytes_left: Option<u64>) {
        let before = self.received.get().map_or(0, |(bytes, _)| bytes);
        self.received
            .set(Some((before + bytes as u64, Instant::now())));
        self.snapshot_bytes.record(bytes_left.unwrap_or_default());
    }

    pub(crate) fn end_snapshot(&self) {
        self.received.set(None);
        self.entries.record(0);
    }
}

impl Group {
    /// Records the index of an entry that the leader has committed.
    pub(super) fn record_leader_commit(&self, index: u64) {
        // A new leader's heartbeats can have an old index. A recovery can lower the true one.
        let term = self
            .shard
            .raft_state()
            .vote
            .map_or(0, |vote| vote.leader_id.term);
        self.progress
            .leader_commit
            .update(|known| known.max((term, index)));
        self.progress.entries.record(self.entries_behind());
    }

    fn entries_behind(&self) -> u64 {
        let (_, commit) = self.progress.leader_commit.get();
        commit.saturating_sub(self.shard.applied_index())
    }

    /// Returns how far this node's replica is behind.
    pub fn replica_progress(&self) -> ReplicaProgress {
        let progress = &self.progress;
        let behind = progress
            .entries
            .samples()
            .map_or(0, |_| self.entries_behind());
        let received = progress.received.get();
        let received = received.filter(|(_, at)| behind > 0 && at.elapsed() < SAMPLE_AGE_MAX);
        let countdown = received.map_or(&progress.entries, |_| &progress.snapshot_bytes);
        let voters = voter_sets(&self.raft.metrics().borrow_watched());
        ReplicaProgress {
            node: self.node,
            shard: self.number(),
            applied: self.shard.applied_index(),
            behind,
            received_bytes: received.map(|(bytes, _)| bytes),
            seconds_left: countdown.seconds_left().filter(|_| behind > 0),
            voters: voters.into_iter().map(Vec::from_iter).collect(),
            has_lost_state: self.loss_reason().is_some(),
        }
    }
}

/// Estimates when an amount reaches zero. Has a sample from the start of the previous period, one
/// from the start of the current period, and the latest.
#[derive(Default)]
struct Countdown(Cell<Option<[(Instant, u64); 3]>>);

impl Countdown {
    fn samples(&self) -> Option<[(Instant, u64); 3]> {
        self.0
            .get()
            .filter(|[.., (at, _)]| at.elapsed() < SAMPLE_AGE_MAX)
    }

    fn record(&self, left: u64) {
        self.0.set((left > 0).then(|| {
            let now = Instant::now();
            let latest = (now, left);
            match self.samples() {
                None => [latest; 3],
                Some([_, current, _]) if now - current.0 >= RATE_PERIOD => {
                    [current, latest, latest]
                }
                Some([previous, current, _]) => [previous, current, latest],
            }
        }));
    }

    /// `None` unless the amount is falling.
    fn seconds_left(&self) -> Option<u64> {
        let [(since, before), _, (_, left)] = self.samples()?;
        let done = u128::from(before.saturating_sub(left));
        let ms = (since.elapsed().as_millis() * u128::from(left)).checked_div(done)?;
        u64::try_from(ms.div_ceil(1_000)).ok()
    }
}
