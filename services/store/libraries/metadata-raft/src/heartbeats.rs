//! One timer for the heartbeats of all groups, so that they share a message (`repeats.rs`).
//!
//! openraft's own timers would wake each group separately. Its election timer runs only in groups
//! in which this node may have to stand for election.

use super::group::{Group, HEARTBEAT_INTERVAL_MS};
use super::members::{is_reachable, voter_sets};
use super::peer_links::PeerLinks;
use super::store::OtherMembers;
use futures_util::FutureExt;
use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::Instant;

/// The interval of the checks, and of the heartbeats that [`Group::needs_early_heartbeat`].
const SHORT_INTERVAL: Duration = Duration::from_millis(HEARTBEAT_INTERVAL_MS);
/// The usual interval of heartbeats.
const INTERVAL: Duration = Duration::from_millis(HEARTBEAT_INTERVAL_MS * 2);
/// A follower starts its election timer at the first check after this much silence. That is before
/// the leader's lease expires.
const SILENCE_MAX: Duration = Duration::from_millis(HEARTBEAT_INTERVAL_MS * 5 / 2);
/// A leader that has begun a transfer steps down when its last heartbeat is this old.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);
/// A vote for this Raft ID is below every real vote of its term, so it rejects no new leader.
const NO_CANDIDATE: u64 = 0;

/// Runs until the task is aborted.
pub(crate) async fn run(groups: &[Rc<Group>], others: &OtherMembers, links: &PeerLinks) {
    others.wait().await;
    loop {
        let due_at = links.tick(INTERVAL).deadline();
        links.tick(SHORT_INTERVAL).await;
        let is_due = due_at <= Instant::now();
        for group in groups.iter().filter(|group| !group.is_alone()) {
            let leads = group.raft.is_leader();
            // A group whose queue is full must not delay the others, so nothing is awaited.
            if leads && group.has_stalled_transfer() {
                let _ = group.end_term_for(NO_CANDIDATE).now_or_never();
            } else if leads && (is_due || group.needs_early_heartbeat()) {
                let _ = group.raft.trigger().heartbeat().now_or_never();
            }
            group.update_election_timer();
        }
    }
}

impl Group {
    /// Starts or stops openraft's election timer.
    pub(super) fn update_election_timer(&self) {
        let (config, is_needed) = (self.raft.runtime_config(), self.may_need_election());
        // Each call wakes the group.
        if config.is_elect_enabled() != is_needed {
            config.elect(is_needed);
        }
    }

    /// Whether this leader has waited too long for its successor. openraft sends no heartbeats during
    /// a transfer. A successor that removes this node from the group before it has reached it would
    /// leave it waiting forever.
    fn has_stalled_transfer(&self) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let confirmed = metrics.last_quorum_acked;
        self.has_begun_transfer(metrics.current_term)
            && confirmed.is_some_and(|at| at.elapsed() >= TRANSFER_TIMEOUT)
    }

    /// Whether the last heartbeat has missed the majority or a reachable member, or there are read
    /// leases. Those last only for the rest of the leader's lease.
    fn needs_early_heartbeat(&self) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let has_missed_member = metrics.heartbeat.iter().flatten().any(|(id, at)| {
            let is_late = at.is_some_and(|at| at.elapsed() >= INTERVAL);
            *id != self.node && is_late && is_reachable(&metrics, *id)
        });
        let confirmed = metrics.last_quorum_acked;
        has_missed_member
            || confirmed.is_none_or(|at| at.elapsed() >= INTERVAL)
            || self.grants.has_valid_lease()
    }

    /// Whether this node is a voter whose leader is silent, and may stand. A discarded replica was
    /// removed, even if its log does not say so.
    fn may_need_election(&self) -> bool {
        let last_accepted = self.last_accepted.get();
        let has_leader =
            self.raft.is_leader() || last_accepted.is_some_and(|at| at.elapsed() < SILENCE_MAX);
        if has_leader || self.is_discarded() || !self.gate.is_settled() {
            return false;
        }
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        // A lone voter need not wait, because no other node can have a lease.
        let is_lone_voter = metrics.membership_config.voter_ids().eq([self.node]);
        let is_voter = voter_sets(&metrics)
            .iter()
            .any(|set| set.contains(&self.node));
        is_voter && (is_lone_voter || !self.gate.may_have_lease())
    }
}
