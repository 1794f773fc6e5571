//! Readmits a voter that has lost its promises while the voters change from two or to two.
//!
//! The others cannot remove it, because they have no majority without it. So it asks all of them
//! for an upper bound of its promises, and votes as if it had made those.
//! `docs/internals/raft.md` explains why this is correct.

use super::encoding;
use super::gate::PromiseState;
use super::group::{Group, raft_error};
use super::marks::Mark;
use super::types::{LogId, Vote};
use crate::Error;
use futures_util::future::join_all;
use protocol::peers::{PeersAnswer, PeersCall};
use protocol::release;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The timeout for another node's response. A leader may have to revoke read leases first.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// The Raft state of a replica that has all its promises.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct ReplicaState {
    vote: Vote,
    /// The last entry that is durable or committed.
    last: Option<LogId>,
    /// The voters of the committed and of the latest membership.
    voter_sets: Vec<BTreeSet<u64>>,
    /// The voters and the learners.
    members: BTreeSet<u64>,
}

/// The names of nodes, by Raft ID.
type Nodes = BTreeMap<u64, String>;

impl Group {
    /// Answers [`PeersCall::InspectReplica`] from `node`. Fails unless this node has its promises.
    pub async fn inspect(&self, node: u64, steps_down: bool) -> Result<Vec<u8>, Error> {
        if !self.gate.is_settled() {
            return Err(raft_error("this node may have lost its Raft state, too"));
        }
        if steps_down && !self.is_alone() {
            let vote = self.replica_state().await?.vote;
            if vote.leader_id.node_id == self.node {
                let _pause = self.pause_read_leases(None).await;
                if self.end_term_for(node).await? == vote {
                    return Err(raft_error("this node has not stepped down"));
                }
            }
        }
        encoding::encode_to_vec(&self.replica_state().await?)
    }

    async fn replica_state(&self) -> Result<ReplicaState, Error> {
        // Read first, so that the membership is at least as recent.
        let last = self.shard.last_reliable();
        let state = self.raft.with_raft_state(move |state| {
            let members = &state.membership_state;
            let both = [members.committed(), members.effective()].map(|one| one.membership());
            ReplicaState {
                vote: *state.vote_ref(),
                last,
                voter_sets: both
                    .iter()
                    .flat_map(|one| one.get_joint_config().clone())
                    .collect(),
                members: both
                    .iter()
                    .flat_map(|one| one.nodes().map(|(id, _)| *id))
                    .collect(),
            }
        });
        state.await.map_err(raft_error)
    }

    /// Begins a rejoin as a voter, if the group needs this node's vote and all its other members
    /// respond. Returns whether it did. `others` are the other members of the cluster. For
    /// `known_mark`, see [`Self::begin_rejoin`].
    pub async fn try_readmission(&self, others: &Nodes, known_mark: Mark) -> Result<bool, Error> {
        let (mut asked, mut bound) = (others.clone(), None);
        asked.retain(|id, _| self.peer_links.release_of(*id) >= release::V0_4);
        // The first round avoids disturbing a group that works. After the second, nobody counts the
        // lost votes and acknowledgements any more. So the third sees all that they have decided.
        for steps_down in [false, true, false] {
            let states = self.inspect_all(&asked, steps_down).await;
            asked.retain(|id, _| states.contains_key(id));
            bound = upper_bound(self.node, others, &states);
            if bound.is_none() {
                break;
            }
        }
        let is_lost = self.promise_state() == PromiseState::PromisesLost;
        let Some((vote, last)) = bound.filter(|_| is_lost) else {
            return Ok(false);
        };
        self.rejoin_from(vote, last, known_mark)?;
        Ok(true)
    }

    async fn inspect_all(&self, nodes: &Nodes, steps_down: bool) -> BTreeMap<u64, ReplicaState> {
        let shard = self.number();
        let call = PeersCall::InspectReplica { shard, steps_down };
        let asked = nodes.iter().map(async |(id, name)| {
            match self.peer_links.call(name, &call, CALL_TIMEOUT).await {
                Ok(PeersAnswer::Raft(state)) => {
                    Some((*id, encoding::decode(&state, "replica").ok()?))
                }
                _ => None,
            }
        });
        join_all(asked).await.into_iter().flatten().collect()
    }
}

/// The highest vote and the last entry on which a decision with the node `own` can depend. `None` if
/// `states` do not prove a bound, or if the group does not need this node.
fn upper_bound(
    own: u64,
    others: &Nodes,
    states: &BTreeMap<u64, ReplicaState>,
) -> Option<(Vote, Option<LogId>)> {
    let newest = states.values().max_by_key(|state| state.last)?;
    let own_sets = newest.voter_sets.iter().filter(|set| set.contains(&own));
    // A sole voter may have made decisions that no other node knows.
    if own_sets.map(BTreeSet::len).min() != Some(2) {
        return None;
    }
    let mut bound = (newest.vote, None);
    for id in newest.members.iter().filter(|id| **id != own) {
        let is_voter = newest.voter_sets.iter().any(|set| set.contains(id));
        if !is_voter && !others.contains_key(id) {
            continue;
        }
        let state = states.get(id)?;
        if state.vote > bound.0 {
            bound.0 = state.vote;
        }
        bound.1 = bound.1.max(state.last.filter(|_| is_voter));
    }
    Some(bound)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::log_id;

    /// The bound of node 1, from the last entries of the nodes that respond. Node 4 is a learner.
    fn bound(voter_sets: [&[u64]; 2], logs: &[(u64, u64)]) -> Option<u64> {
        let state = |last| ReplicaState {
            vote: Vote::new(1, 1),
            last: Some(log_id(last)),
            voter_sets: voter_sets.map(|set| set.iter().copied().collect()).into(),
            members: (1..=4).collect(),
        };
        let states = logs.iter().map(|(id, last)| (*id, state(*last))).collect();
        let others = (2..=4).map(|id| (id, String::new())).collect();
        Some(upper_bound(1, &others, &states)?.1?.index)
    }

    #[test]
    fn bound_needs_all_members_and_a_set_of_two_voters() {
        let logs = [(2, 5), (3, 7), (4, 9)];
        assert_eq!(bound([&[1, 2], &[1, 2, 3]], &logs), Some(7));
        assert_eq!(bound([&[1, 2, 3], &[1, 2]], &logs), Some(7));
        assert_eq!(bound([&[1, 2], &[1, 2, 3]], &[(2, 5), (4, 9)]), None);
        assert_eq!(bound([&[1, 2], &[1, 2, 3]], &[(2, 5), (3, 7)]), None);
        assert_eq!(bound([&[1], &[1, 2]], &logs), None);
        assert_eq!(bound([&[2, 3], &[1, 2, 3]], &logs), None);
    }
}
