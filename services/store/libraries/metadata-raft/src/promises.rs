//! Verifies at startup that a node still has its promises (votes and acknowledged entries), and
//! rejoins the group if it has lost any.
//!
//! A group with other members starts with a closed [`gate`](super::gate). `disk_rollback` in the
//! metadata service opens the gate, or detects that this node has lost promises. In the second case
//! the leader removes the node from the group, confirms the removal to the node ([`RejoinPoint`]),
//! and adds it as a new member.

use super::Consensus;
use super::encoding;
use super::gate::PromiseState;
use super::group::{Group, raft_error};
use super::marks::Mark;
use super::types::{LogId, Vote};
use crate::Error;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::VoteRequest;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

/// A member that has lost promises reports this repeatedly. The leader ignores a report that is
/// older than this.
const LOSS_REPORT_TIMEOUT: Duration = Duration::from_secs(10);
/// A leader that needs a removed node again contacts it within this time.
const READMISSION_TIMEOUT: Duration = Duration::from_secs(10);

/// The point from which a node rejoins a group after a committed membership change has removed it.
/// [`Group::two_voter_rejoin_point`] and `readmission.rs` describe the cases without a removal.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct RejoinPoint {
    /// The vote of the leader. Requests from earlier leaders date from a time when the node still
    /// had a vote.
    leader: Vote,
    /// The leader's last entry. A log that reaches this entry contains the membership change.
    last: Option<LogId>,
}

impl Group {
    /// Returns whether this node still has its promises.
    pub fn promise_state(&self) -> PromiseState {
        self.gate.promise_state()
    }

    /// Returns why this node has lost the shard, as a message for the operator. The reason remains
    /// while the node receives the shard again.
    pub fn loss_reason(&self) -> Option<String> {
        self.superblock.loss_reason(self.number())
    }

    /// Whether this node was removed after losing its promises, and no leader is sending it the
    /// shard, usually because another node has taken its place. [`Self::loss_reason`] remains,
    /// because the log is still the old one.
    pub fn is_left_out(&self) -> bool {
        let idle_time = self.gate.rejoin_idle_time();
        idle_time.is_some_and(|time| time >= READMISSION_TIMEOUT)
    }

    /// Whether this node has lost entries of the shard, and has not received them again.
    pub fn lacks_lost_entries(&self) -> bool {
        self.loss_reason().is_some() && !self.has_reached_rejoin_point()
    }

    /// Returns this node's durable progress.
    pub fn durable_mark(&self) -> Mark {
        let rejoins = self.superblock.rejoin_count(self.number());
        match self.raft.watch_log_progress().get() {
            Some(flushed) => Mark::new(rejoins, Some(&flushed.vote), flushed.last_log_id.as_ref()),
            None => self.current_mark(),
        }
    }

    /// Returns the progress of this node, including writes that are not durable yet. At startup all
    /// of it is durable.
    pub fn current_mark(&self) -> Mark {
        let raft_state = self.shard.raft_state();
        let rejoins = self.superblock.rejoin_count(self.number());
        Mark::new(rejoins, raft_state.vote.as_ref(), raft_state.last.as_ref())
    }

    /// Returns the progress that another member has certainly made. The sources are the member's
    /// acknowledgements while this node was leader, and its own reports while it was leader.
    /// `rejoins` is the value that the member reported for itself.
    pub fn known_mark_of(&self, member: u64, rejoins: u32) -> Mark {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let followers = metrics.replication.as_ref();
        let acknowledged = followers.and_then(|followers| followers.get(&member)?.as_ref());
        let acknowledged =
            acknowledged.map(|last| Mark::new(rejoins, Some(&metrics.vote), Some(last)));
        let reported = self.leader_marks.borrow().get(&member).copied();
        acknowledged.max(reported).unwrap_or_default()
    }

    /// Records the leader's report of its own durable progress.
    pub(super) fn record_leader_mark(&self, leader: u64, mark: Mark) {
        let mut leader_marks = self.leader_marks.borrow_mut();
        let highest = leader_marks.entry(leader).or_default();
        *highest = (*highest).max(mark);
    }

    /// Whether this node and the nodes in `responders` form a majority of the voters.
    ///
    /// Every decision was made by a majority, and any two majorities have a node in common. So a
    /// node in `responders` knows of every decision, unless its majority consisted only of this
    /// node and nodes outside `responders`.
    pub fn has_majority_with(&self, responders: &BTreeSet<u64>) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let members = metrics.membership_config.membership();
        let configurations = members.get_joint_config();
        let is_known = configurations.iter().any(|voters| !voters.is_empty());
        let is_majority = |voters: &BTreeSet<u64>| {
            let is_counted = |number: &&u64| **number == self.node || responders.contains(number);
            voters.iter().filter(is_counted).count() > voters.len() / 2
        };
        // A node that is not a member yet, as far as it knows, needs a response from any one node.
        match is_known {
            true => configurations.iter().all(is_majority),
            false => !responders.is_empty(),
        }
    }

    /// Confirms that this node has all its promises to the group. From now on it votes and
    /// acknowledges entries.
    pub fn confirm_promises(&self) {
        if self.gate.promise_state() == PromiseState::Unverified
            && self.gate.set(PromiseState::Intact)
        {
            self.update_election_timer();
        }
    }

    /// Records that this node has lost promises. It neither votes nor acknowledges entries until
    /// the other members have removed its vote. Durable on return.
    ///
    /// Returns true if this node has already participated in the group. The process must then exit,
    /// because this node may be the leader.
    pub fn record_loss(&self, why: &str) -> Result<bool, Error> {
        let number = self.number();
        self.superblock.change(|contents| {
            contents.lost_shards.insert(number, why.into());
        })?;
        let before = self.gate.promise_state();
        self.gate.set(PromiseState::PromisesLost);
        self.update_election_timer();
        Ok(before == PromiseState::Intact)
    }

    /// Makes this node follow the leader as a new member, because no other member relies on its
    /// promises any more. `known_mark` is the highest mark that any other node has recorded for
    /// this node.
    ///
    /// # Errors
    /// [`Error::Damaged`] if this version cannot decode `rejoin_point`.
    pub fn begin_rejoin(&self, rejoin_point: &[u8], known_mark: Mark) -> Result<(), Error> {
        let rejoin_point: RejoinPoint =
            encoding::decode(rejoin_point, "response from another node")?;
        self.rejoin_from(rejoin_point.leader, rejoin_point.last, known_mark)
    }

    /// Admits `leader` and later ones. The rejoin is complete when the log reaches `last`.
    pub(super) fn rejoin_from(
        &self,
        leader: Vote,
        last: Option<LogId>,
        known_mark: Mark,
    ) -> Result<(), Error> {
        self.count_rejoin(known_mark)?;
        self.rejoin_point.set(Some(last));
        if self.promise_state() == PromiseState::PromisesLost {
            self.void_log.set(self.shard.raft_state().last);
        }
        // A voter that has missed its own removal may still count this node's vote.
        self.gate.rejoin(leader, last);
        Ok(())
    }

    /// Raises this node's marks above `known_mark`. Durable on return.
    pub(super) fn count_rejoin(&self, known_mark: Mark) -> Result<(), Error> {
        let number = self.number();
        self.superblock.change(|contents| {
            let rejoins = contents.rejoins.entry(number).or_default();
            *rejoins = known_mark.rejoins.max(*rejoins).saturating_add(1);
        })
    }

    /// Completes this node's rejoin once it has stored the log up to its removal from the group.
    /// From then on its own membership information is newer than the removal, and its promises
    /// count as complete. Returns true if this call has completed the rejoin, which is durable on
    /// return.
    pub async fn try_finish_rejoin(&self) -> Result<bool, Error> {
        if !self.has_reached_rejoin_point() {
            return Ok(false);
        }
        // A follower applies entries before it has stored them. After a power cut, the founder of
        // the cluster could be left with only the first ones, in which it is the only voter.
        self.shard
            .disk
            .log_and_wait(self.number(), Vec::new())
            .await?;
        if !self.has_reached_rejoin_point() {
            return Ok(false);
        }
        self.superblock.clear_lost_shard(self.number())?;
        self.gate.clear_min_vote();
        self.update_election_timer();
        Ok(true)
    }

    fn has_reached_rejoin_point(&self) -> bool {
        let Some((min_vote, rejoin_point)) = self.gate.min_vote().zip(self.rejoin_point.get())
        else {
            return false;
        };
        let raft_state = self.shard.raft_state();
        self.promise_state() == PromiseState::Intact
            && raft_state.vote.is_some_and(|vote| vote >= min_vote)
            && raft_state.applied >= rejoin_point
    }

    /// Handles a node's report that it has lost its promises to this group. Returns `None` while
    /// the node is still a member; the metadata service then removes it. After the removal, returns
    /// the argument for [`Self::begin_rejoin`].
    ///
    /// Only the leader can answer. The exception is a group with two voters: there the other voter
    /// answers even if it is not the leader, because it cannot be elected without the reporting
    /// node's vote.
    ///
    /// # Errors
    /// [`Error::NotLeader`]; [`Error::Raft`] if no majority answers.
    pub async fn handle_loss_report(&self, node: u64) -> Result<Option<Vec<u8>>, Error> {
        if let Some(mut rejoin_point) = self.two_voter_rejoin_point(node) {
            let leader = rejoin_point.leader;
            if leader.committed && leader.leader_id.node_id != node {
                // The leader is this node or a former voter, and relies on the entries that `node` has
                // lost. It may not learn of the new term at once, so `node` must reject it. This node
                // is elected next, as the only one that may stand.
                rejoin_point.leader = self.end_term_for(node).await?;
            }
            return Ok(Some(encoding::encode(&rejoin_point)?.to_vec()));
        }
        // Verifies that this node leads.
        self.read().await?;
        let rejoin_point = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            let is_committed = metrics.membership_config == metrics.committed_membership_config;
            let is_member = metrics.membership_config.nodes().any(|(id, _)| *id == node);
            (is_committed && !is_member).then(|| RejoinPoint {
                leader: metrics.vote,
                last: self.shard.raft_state().last,
            })
        };
        let mut loss_reports = self.loss_reports.borrow_mut();
        match rejoin_point {
            Some(rejoin_point) => {
                loss_reports.remove(&node);
                Ok(Some(encoding::encode(&rejoin_point)?.to_vec()))
            }
            None => {
                loss_reports.insert(node, Instant::now());
                Ok(None)
            }
        }
    }

    /// Ends the current term on this node, with a vote for `node` in the next one. Returns this
    /// node's new vote.
    pub(super) async fn end_term_for(&self, node: u64) -> Result<Vote, Error> {
        // openraft steps down only by granting another node's request for a vote. Nobody receives
        // the response.
        let own = self.raft.metrics().borrow_watched().vote;
        let vote = Vote::new(own.leader_id.term.saturating_add(1), node);
        let request = VoteRequest {
            vote,
            last_log_id: Some(LogId::new(vote.leader_id, 0)),
            leadership_transfer_from: Some(own),
        };
        Ok(self.raft.vote(request).await.map_err(raft_error)?.vote)
    }

    /// Returns the point from which `node` can rejoin a group of two voters without a removal.
    ///
    /// With two voters, both have agreed to every decision. So this node has everything that the
    /// other one has lost. This holds only while this node's log contains no third voter, and none
    /// can have been added without this node.
    fn two_voter_rejoin_point(&self, node: u64) -> Option<RejoinPoint> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let members = metrics.membership_config.membership();
        let both = BTreeSet::from([self.node, node]);
        let are_two = *members.get_joint_config() == [both] && node != self.node;
        (are_two && self.gate.is_settled()).then(|| RejoinPoint {
            leader: metrics.vote,
            last: self.shard.last_reliable(),
        })
    }

    /// On the leader: returns the members that have recently reported the loss of promises.
    pub fn members_with_lost_promises(&self) -> BTreeSet<u64> {
        let mut loss_reports = self.loss_reports.borrow_mut();
        loss_reports.retain(|_, reported_at| reported_at.elapsed() < LOSS_REPORT_TIMEOUT);
        loss_reports.keys().copied().collect()
    }
}
