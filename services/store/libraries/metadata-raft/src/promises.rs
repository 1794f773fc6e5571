//! A node's promises to a group: the check after a start whether the node still has them, and its
//! return to the group if it has lost some.
//!
//! A group with other members starts with a closed [`gate`](super::gate). `disk_rollback` of the
//! metadata service opens the gate, or detects that this node has lost promises. In the second case
//! the leader removes the node from the group, confirms the removal to the node ([`Parting`]), and
//! adds it as a new member.

use super::encoding;
use super::gate::Standing;
use super::group::{Group, raft_error};
use super::marks::Mark;
use super::types::{LogId, Vote};
use super::{Consensus, Members};
use crate::Error;
use openraft::async_runtime::WatchReceiver;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

/// A member that has lost promises reports this repeatedly. The leader ignores a report that is
/// older than this.
const SILENT_MAX: Duration = Duration::from_secs(10);

/// The point from which a node rejoins a group after a committed membership change has removed it.
/// [`Group::is_half`] describes the one case without a removal.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct Parting {
    /// The vote of the leader. Requests of earlier leaders date from a time when the node still had
    /// a vote.
    leader: Vote,
    /// The leader's last entry. A log that reaches this entry contains the membership change.
    last: Option<LogId>,
}

impl Group {
    /// Returns whether this node still has its promises.
    pub fn standing(&self) -> Standing {
        self.gate.standing()
    }

    /// Returns why this node has lost the shard, as a message for the operator. The reason remains
    /// while the node receives the shard again.
    pub fn forgotten(&self) -> Option<String> {
        self.memory.forgotten(self.number())
    }

    /// Returns the progress of this node that is durable.
    pub fn stored(&self) -> Mark {
        let begun = self.memory.begun(self.number());
        match self.raft.watch_log_progress().get() {
            Some(flushed) => Mark::new(begun, Some(&flushed.vote), flushed.last_log_id.as_ref()),
            None => self.taken(),
        }
    }

    /// Returns the progress of this node, including writes that are not durable yet. At the start
    /// all of it is durable.
    pub fn taken(&self) -> Mark {
        let facts = self.shard.facts();
        let begun = self.memory.begun(self.number());
        Mark::new(begun, facts.vote.as_ref(), facts.last.as_ref())
    }

    /// Returns the progress that another member has certainly made. This node knows it from the
    /// member's answers while this node led, and from the member's own reports while the member
    /// led. `begun` is the value that the member reported for itself.
    pub fn known_of(&self, member: u64, begun: u32) -> Mark {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let followers = metrics.replication.as_ref();
        let answered = followers.and_then(|followers| followers.get(&member)?.as_ref());
        let answered = answered.map(|last| Mark::new(begun, Some(&metrics.vote), Some(last)));
        let led = self.led.borrow().get(&member).copied();
        answered.max(led).unwrap_or_default()
    }

    /// Records the leader's report of its own durable progress.
    pub(super) fn hear_leader(&self, leader: u64, mark: Mark) {
        let mut led = self.led.borrow_mut();
        let known = led.entry(leader).or_default();
        *known = (*known).max(mark);
    }

    /// Whether this node and the nodes in `heard` form a majority of the voters.
    ///
    /// Every decision was made by a majority, and any two majorities have a node in common. So a
    /// node in `heard` knows of every decision, except for those that this node made only with
    /// nodes outside `heard`.
    pub fn suffice(&self, heard: &BTreeSet<u64>) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let members = metrics.membership_config.membership();
        let configurations = members.get_joint_config();
        let is_known = configurations.iter().any(|voters| !voters.is_empty());
        let suffice = |voters: &BTreeSet<u64>| {
            let with_us = |number: &&u64| **number == self.node || heard.contains(number);
            voters.iter().filter(with_us).count() > voters.len() / 2
        };
        // A node that is not a member yet, as far as it knows, needs an answer from any one node.
        match is_known {
            true => configurations.iter().all(suffice),
            false => !heard.is_empty(),
        }
    }

    /// Confirms that this node has all its promises to the group. From now on it votes and
    /// acknowledges entries.
    pub fn trust(&self) {
        if self.gate.standing() == Standing::Unsure && self.gate.set(Standing::Sound) {
            self.stand();
        }
    }

    /// Lets this node stand for election as soon as every lease from before its start has expired.
    fn stand(&self) {
        let (gate, raft) = (self.gate.clone(), self.raft.clone());
        let is_lone_voter = self.is_lone_voter();
        tokio::task::spawn_local(async move {
            // A lone voter need not wait, because no other node can have a lease.
            if !is_lone_voter {
                gate.votes().await;
            }
            if gate.standing() == Standing::Sound && gate.floor().is_none() {
                raft.runtime_config().elect(true);
            }
        });
    }

    fn is_lone_voter(&self) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let mut voters = metrics.membership_config.voter_ids();
        voters.next() == Some(self.node) && voters.next().is_none()
    }

    /// Records that this node has lost promises. It neither votes nor acknowledges entries until
    /// the other members have removed its vote. Durable on return.
    ///
    /// Returns true if this node has already acted as if it had all its promises. Then the process
    /// must end, because this node may be the leader.
    pub fn forget(&self, why: &str) -> Result<bool, Error> {
        let number = self.number();
        self.memory.change(|known| {
            known.forgotten.insert(number, why.into());
        })?;
        let before = self.gate.standing();
        self.gate.set(Standing::Forgotten);
        self.raft.runtime_config().elect(false);
        Ok(before == Standing::Sound)
    }

    /// Makes this node follow the leader as a new member, because no other member relies on its
    /// promises any more. `heard` is the highest progress of this node that any other node knows.
    ///
    /// # Errors
    /// [`Error::Damaged`] if this version cannot decode `parting`.
    pub fn begin_anew(&self, parting: &[u8], heard: Mark) -> Result<(), Error> {
        let parting: Parting = encoding::decode(parting, "answer of another node")?;
        self.count_rejoin(heard)?;
        self.parting.set(Some(parting.last));
        self.gate.begin_anew(parting.leader);
        Ok(())
    }

    /// Raises this node's marks above `heard`. Durable on return.
    pub(super) fn count_rejoin(&self, heard: Mark) -> Result<(), Error> {
        let number = self.number();
        self.memory.change(|known| {
            let begun = known.begun.entry(number).or_default();
            *begun = heard.begun.max(*begun).saturating_add(1);
        })
    }

    /// Completes this node's rejoin once it has applied the log up to its removal from the group.
    /// From then on its own membership information is newer than the removal, and its promises
    /// count as complete. Returns true if this call has completed the rejoin, which is durable on
    /// return.
    pub fn has_caught_up(&self) -> Result<bool, Error> {
        let Some((floor, parting)) = self.gate.floor().zip(self.parting.get()) else {
            return Ok(false);
        };
        let facts = self.shard.facts();
        let follows = facts.vote.is_some_and(|vote| vote >= floor);
        if !(follows && facts.applied >= parting) {
            return Ok(false);
        }
        drop(facts);
        self.memory.remembered(self.number())?;
        self.gate.drop_floor();
        self.stand();
        Ok(true)
    }

    /// Handles the report of a node that it has lost its promises to this group. Returns `None`
    /// while the node is still a member; the metadata service then removes it. After the removal,
    /// returns the argument for [`Self::begin_anew`].
    ///
    /// Only the leader can answer. In a group with two voters the other voter answers, too, because
    /// it can lead only with the vote of the reporting node.
    ///
    /// # Errors
    /// [`Error::NotLeader`]; [`Error::Raft`] if no majority answers.
    pub async fn part_with(&self, node: u64) -> Result<Option<Vec<u8>>, Error> {
        if let Some(parting) = self.is_half(node) {
            // The reporting node's log is now shorter than before. Without this permission, a
            // leader would treat that as a damaged disk.
            let allowed = self.raft.trigger().allow_next_revert(&node, true).await;
            // An error means that this node does not lead, so it does not track the other node's
            // log.
            let _ = allowed.map_err(raft_error)?;
            return Ok(Some(encoding::encode(&parting)?.to_vec()));
        }
        // Verifies that this node leads.
        self.read().await?;
        let parting = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            let settled = metrics.membership_config == metrics.committed_membership_config;
            let is_member = metrics.membership_config.nodes().any(|(id, _)| *id == node);
            (settled && !is_member).then(|| Parting {
                leader: metrics.vote,
                last: self.shard.facts().last,
            })
        };
        let mut forgetful = self.forgetful.borrow_mut();
        match parting {
            Some(parting) => {
                forgetful.remove(&node);
                Ok(Some(encoding::encode(&parting)?.to_vec()))
            }
            None => {
                forgetful.insert(node, Instant::now());
                Ok(None)
            }
        }
    }

    /// Returns the point from which `node` can rejoin a group of two voters without a removal.
    ///
    /// Of two voters, each has agreed to every decision. So this node has everything that the other
    /// one has lost. This holds only while this node's log contains no third voter, and none can
    /// have been added without this node.
    fn is_half(&self, node: u64) -> Option<Parting> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let members = metrics.membership_config.membership();
        let both = BTreeSet::from([self.node, node]);
        let are_two = *members.get_joint_config() == [both] && node != self.node;
        let remembers = self.gate.standing() == Standing::Sound && self.gate.floor().is_none();
        (are_two && remembers).then(|| Parting {
            leader: metrics.vote,
            last: self.shard.facts().last,
        })
    }

    /// On the leader: returns the members that have recently reported the loss of promises.
    pub fn forgetful(&self) -> BTreeSet<u64> {
        let mut forgetful = self.forgetful.borrow_mut();
        forgetful.retain(|_, said| said.elapsed() < SILENT_MAX);
        forgetful.keys().copied().collect()
    }
}

impl Members {
    /// Treats members that have lost promises as neither reachable nor caught up, because no
    /// decision may rely on them.
    pub fn without(mut self, forgetful: &BTreeSet<u64>) -> Self {
        self.reachable.retain(|number| !forgetful.contains(number));
        self.caught_up.retain(|number| !forgetful.contains(number));
        self
    }
}
