//! The members of a group: the leader's view of them, and membership changes.

use super::group::{Group, PROPOSE_TIMEOUT, raft_error, write_error};
use super::types::{LogId, Peer, Types};
use crate::Error;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::raft::{ClientWriteResponse, Precondition};
use openraft::type_config::TypeConfigExt;
use openraft::{ChangeMembers, EntryPayload, Instant as _, Membership, RaftMetrics};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A member that has not responded to the leader for this long is unreachable.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(3);

/// A member whose log lags by at most this many entries has caught up. The spare follower lags by
/// up to half of that on purpose.
const CAUGHT_UP_LAG_MAX: u64 = 128;

/// The members of a group, as its leader sees them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Members {
    /// The voters. During a membership change, the old configuration and then the new one.
    pub voters: Vec<BTreeSet<u64>>,
    /// The members that receive the log and have no vote.
    pub learners: BTreeSet<u64>,
    /// The members that have responded to the leader recently, including the leader itself.
    pub reachable: BTreeSet<u64>,
    /// The members whose log has caught up with the leader's.
    pub caught_up: BTreeSet<u64>,
    /// The members that have not responded for so long that other nodes should replace them.
    pub presumed_lost: BTreeSet<u64>,
}

impl Members {
    /// Whether the node is a voter or a learner.
    pub fn contains(&self, node: u64) -> bool {
        self.learners.contains(&node) || self.voters.iter().any(|set| set.contains(&node))
    }

    /// Treats members that have lost promises as neither reachable nor caught up, because no
    /// decision may rely on them.
    pub fn without(mut self, loss_reports: &BTreeSet<u64>) -> Self {
        self.reachable
            .retain(|raft_id| !loss_reports.contains(raft_id));
        self.caught_up
            .retain(|raft_id| !loss_reports.contains(raft_id));
        self
    }
}

impl Group {
    /// The members by Raft ID, with their names.
    pub fn peers(&self) -> BTreeMap<u64, Peer> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let nodes = metrics.membership_config.nodes();
        nodes.map(|(id, peer)| (*id, peer.clone())).collect()
    }

    /// The sets of voters whose majorities the group may need, as far as this node knows.
    pub fn voter_sets(&self) -> Vec<BTreeSet<u64>> {
        voter_sets(&self.raft.metrics().borrow_watched())
    }

    /// Returns the leader's view of the members. `None` on a non-leader, and while a membership
    /// change is not committed.
    pub fn members(&self) -> Option<Members> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let has_metrics = metrics.heartbeat.is_some() && metrics.replication.is_some();
        let is_committed = metrics.membership_config == metrics.committed_membership_config;
        if !(metrics.state.is_leader() && has_metrics && is_committed) {
            return None;
        }
        let members = metrics.membership_config.membership();
        let mut found = Members {
            voters: members.get_joint_config().clone(),
            learners: members.non_write_voter_ids().collect(),
            ..Members::default()
        };
        for (id, _) in members.nodes() {
            if is_reachable(&metrics, *id) {
                found.reachable.insert(*id);
            }
            if is_within_lag(&metrics, *id, CAUGHT_UP_LAG_MAX) {
                found.caught_up.insert(*id);
            }
        }
        Some(found)
    }

    /// Adds a learner, which receives the log from now on and has no vote. Idempotent.
    pub async fn add_learner(&self, id: u64, peer: Peer) -> Result<(), Error> {
        let learner = ChangeMembers::AddNodes(BTreeMap::from([(id, peer)]));
        let change = self.raft.change_membership(learner, true);
        self.change_members_by(change).await.map(drop)
    }

    /// Removes a learner, which then no longer receives the log. Errors if the member has a vote.
    pub async fn remove_learner(&self, id: u64) -> Result<(), Error> {
        let learner = ChangeMembers::RemoveNodes(BTreeSet::from([id]));
        let change = self.raft.change_membership(learner, true);
        self.change_members_by(change).await.map(drop)
    }

    /// Makes these members the voters, by joint consensus. They must already be members. Former
    /// voters stay as learners.
    pub async fn set_voters(&self, voters: BTreeSet<u64>) -> Result<(), Error> {
        // Read leases rely on the current voters. A removed leader, for example, hands over at once.
        let _pause = self.pause_read_leases(None).await;
        self.confirm_majority_of(&voters).await?;
        let current = self
            .raft
            .with_raft_state(|state| state.membership_state.effective().clone());
        let current = current.await.map_err(raft_error)?;
        let (sets, mut based_on) = (current.membership().get_joint_config(), *current.log_id());
        // openraft would skip the joint configuration if one voter changes. `readmission.rs` relies
        // on consecutive memberships that share a set of voters.
        let joint = sets.last().filter(|_| !sets.contains(&voters));
        let joint = joint.map(|last| vec![last.clone(), voters.clone()]);
        for sets in joint.into_iter().chain([vec![voters]]) {
            let nodes = current.nodes().map(|(id, peer)| (*id, peer.clone()));
            let members = Membership::new(sets, BTreeMap::from_iter(nodes)).map_err(raft_error)?;
            let unchanged = Precondition::LastMembershipLogId {
                last_membership_log_id: based_on,
            };
            let change = self
                .raft
                .append_membership(members, EntryPayload::Blank, [unchanged]);
            based_on = Some(self.change_members_by(change).await?);
        }
        Ok(())
    }

    /// Waits until a majority of `voters` has answered a new heartbeat. A member counts as reachable
    /// for a few seconds after it has failed, and neither a joint configuration nor a transfer of the
    /// leadership can be withdrawn. If one of them needed such a member, the shard would stop.
    pub async fn confirm_majority_of(&self, voters: &BTreeSet<u64>) -> Result<(), Error> {
        let began = Types::now();
        self.raft.trigger().heartbeat().await.map_err(raft_error)?;
        let is_decided = |metrics: &RaftMetrics<Types>| {
            // If this node no longer leads, the next step reports that.
            let Some(times) = &metrics.heartbeat else {
                return true;
            };
            let has_answered = |id: &&u64| {
                let sent = times.get(*id).copied().flatten();
                **id == metrics.id || sent.is_some_and(|sent| sent.into_inner() >= began)
            };
            voters.iter().filter(has_answered).count() > voters.len() / 2
        };
        let wait = self.raft.wait(Some(UNREACHABLE_TIMEOUT));
        match wait.metrics(is_decided, "the voters answer").await {
            Ok(_) => Ok(()),
            Err(_) => Err(raft_error("too few of the chosen voters respond")),
        }
    }

    /// Runs a membership change that has not been polled yet, and returns its entry.
    async fn change_members_by(
        &self,
        change: impl Future<
            Output = Result<ClientWriteResponse<Types>, RaftError<Types, ClientWriteError<Types>>>,
        >,
    ) -> Result<LogId, Error> {
        // Cleared before the proposal: from then on, nothing may rely on this node being the only
        // member.
        self.alone.set(false);
        // Durable before the proposal, so that a node with a damaged database never assumes that it
        // was the only member.
        self.superblock
            .change(|contents| contents.has_peers = true)?;
        self.others.announce_first();
        match tokio::time::timeout(PROPOSE_TIMEOUT, change).await {
            Ok(changed) => Ok(changed.map_err(write_error)?.log_id),
            Err(_) => Err(Error::Raft(
                "the membership change timed out waiting for a majority".into(),
            )),
        }
    }
}

/// The sets of voters whose majorities the group may need, the oldest first. There are several from
/// the beginning of a change until its last entry is committed: a member without that entry is
/// still in the joint configuration.
pub(super) fn voter_sets(metrics: &RaftMetrics<Types>) -> Vec<BTreeSet<u64>> {
    let committed = metrics.committed_membership_config.membership();
    let effective = metrics.membership_config.membership();
    let mut sets = Vec::new();
    for set in [committed, effective]
        .into_iter()
        .flat_map(|one| one.get_joint_config())
    {
        if !set.is_empty() && !sets.contains(set) {
            sets.push(set.clone());
        }
    }
    sets
}

/// Whether a member has responded to this node, the leader, within [`UNREACHABLE_TIMEOUT`]. Always
/// true for the leader itself.
pub(super) fn is_reachable(metrics: &RaftMetrics<Types>, id: u64) -> bool {
    let last_response = metrics.heartbeat.as_ref().and_then(|times| times.get(&id));
    let last_response = last_response.copied().flatten();
    id == metrics.id
        || last_response.is_some_and(|last_response| last_response.elapsed() < UNREACHABLE_TIMEOUT)
}

/// Whether a member is reachable and its log lags behind the leader's by at most `entries` entries.
pub(super) fn is_within_lag(metrics: &RaftMetrics<Types>, id: u64, entries: u64) -> bool {
    let last = metrics.last_log_index.unwrap_or_default();
    let stored = metrics.replication.as_ref();
    let stored = stored.and_then(|stored| stored.get(&id));
    let stored = stored.copied().flatten();
    let is_close = stored.is_some_and(|stored| stored.index.saturating_add(entries) >= last);
    id == metrics.id || (is_close && is_reachable(metrics, id))
}
