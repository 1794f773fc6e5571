//! Forces a new membership on a group that has permanently lost its majority.
//!
//! To openraft, a recovery looks like a leader whose term and ID come from its [`Ballot`]. So its
//! steps are ordinary appends: they are durable, a later ballot or leader overrides an earlier one,
//! and the process need not restart. `docs/internals/raft.md` explains why this is correct.

use super::gate::PromiseState;
use super::group::{Group, raft_error};
use super::marks::Mark;
use super::repair::LOSS_ACCEPTED;
use super::types::{Entry, LogId, Peer, Vote};
use crate::Error;
use openraft::entry::RaftEntry;
use openraft::raft::AppendEntriesRequest;
use openraft::{EntryPayload, Membership};
use protocol::recovery::{Ballot, Position, Replica};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum size of the entries that are read at once, in bytes.
const READ_BYTES_MAX: usize = 1 << 20;
/// The number of entries at the end of the log that are searched for the last command.
const SEARCHED_ENTRIES_MAX: u64 = 256;

impl Group {
    /// Whether this node has lost entries as the only voter, and the operator has allowed a recovery.
    pub fn is_loss_accepted(&self) -> bool {
        self.loss_reason().as_deref() == Some(LOSS_ACCEPTED)
    }

    /// Ends that permission after the recovery. If the shard continues on another node, this one
    /// rejoins as after any other loss. Durable on return.
    pub fn end_accepted_loss(&self) -> Result<(), Error> {
        if !self.is_loss_accepted() {
            return Ok(());
        }
        self.superblock
            .set_shards_lost([self.number()], "its metadata was damaged")
    }

    /// Describes this node's replica. A discarded one has no voters.
    pub async fn replica(&self) -> Result<Replica, Error> {
        let members = self.raft.with_raft_state(|state| {
            let members = &state.membership_state;
            (members.effective().clone(), members.committed().clone())
        });
        let (effective, previous) = members.await.map_err(raft_error)?;
        let (vote, committed, last) = {
            let raft_state = self.shard.raft_state();
            (
                raft_state.vote,
                raft_state.committed.max(raft_state.applied),
                raft_state.last,
            )
        };
        let (from, end) = (index_after(committed), index_after(last));
        let voters = effective.membership().get_joint_config().iter();
        let voters = voters.filter(|_| !self.is_discarded());
        let mut candidates = effective.voter_ids().chain(previous.voter_ids());
        Ok(Replica {
            term: vote.map_or(0, |vote| vote.leader_id.term),
            committed: committed.map(position),
            uncommitted: self.last_entry_of_each_leader(from, end)?,
            voters: voters.map(|set| set.iter().copied().collect()).collect(),
            is_voter: candidates.any(|number| number == self.node),
            has_forgotten: self.loss_reason().is_some() || self.is_discarded(),
            changed_ms: self.last_command_ms(end)?,
        })
    }

    /// Makes this replica reject all leaders and candidates before `ballot`, and returns the
    /// replica's state. Durable on return.
    ///
    /// # Errors
    /// [`Error::Raft`] if the replica has accepted a later ballot or leader.
    pub async fn fence(&self, ballot: Ballot) -> Result<Replica, Error> {
        // A sole member has a quorum, and its election timer is off.
        if !self.is_alone() {
            self.append_as(ballot, None, Vec::new()).await?;
            // All survivors take part, so no further node can report on this node's promises.
            self.confirm_promises();
        }
        self.replica().await
    }

    /// Makes this node the only voter, and the other `members` learners. It then elects itself and
    /// commits its whole log. `known_mark` is the highest mark that any other node has recorded for
    /// this node. Durable on return.
    ///
    /// The caller must have fenced all surviving replicas with `ballot`.
    ///
    /// # Errors
    /// [`Error::Raft`] if `ballot` is not the latest that this replica has accepted.
    pub async fn promote(
        &self,
        ballot: Ballot,
        members: BTreeMap<u64, Peer>,
        known_mark: Mark,
    ) -> Result<(), Error> {
        let (vote, last) = {
            let raft_state = self.shard.raft_state();
            (raft_state.vote, raft_state.last)
        };
        if vote != Some(vote_of(ballot)) {
            return Err(superseded());
        }
        if self.is_discarded() {
            self.continue_without_rows().await?;
        }
        let voters = vec![BTreeSet::from([self.node])];
        let members = Membership::new(voters, members).map_err(raft_error)?;
        let id = LogId::new(vote_of(ballot).leader_id, index_after(last));
        let entry = Entry::new_membership(id, members);
        self.append_as(ballot, last, vec![entry]).await?;
        if self.loss_reason().is_some() {
            // The shard continues from this log, so the lost promises no longer count.
            self.count_rejoin(known_mark)?;
            self.superblock.clear_lost_shard(self.number())?;
            self.gate.clear_min_vote();
        }
        self.gate.set(PromiseState::Intact);
        self.elect_without_pre_vote().await
    }

    async fn append_as(
        &self,
        ballot: Ballot,
        prev_log_id: Option<LogId>,
        entries: Vec<Entry>,
    ) -> Result<(), Error> {
        let request = AppendEntriesRequest {
            vote: vote_of(ballot),
            prev_log_id,
            entries,
            leader_commit: None,
        };
        let answer = self.raft.append_entries(request).await;
        match answer.map_err(raft_error)?.is_ok() {
            true => Ok(()),
            false => Err(superseded()),
        }
    }

    fn last_entry_of_each_leader(&self, mut from: u64, end: u64) -> Result<Vec<Position>, Error> {
        let mut found: Vec<Position> = Vec::new();
        loop {
            let entries = self.shard.entries(from, end, READ_BYTES_MAX)?;
            if entries.is_empty() {
                return Ok(found);
            }
            for entry in entries {
                let next = position(entry.log_id());
                found.pop_if(|last| last.leader == next.leader);
                found.push(next);
                from = next.index + 1;
            }
        }
    }

    fn last_command_ms(&self, end: u64) -> Result<Option<u64>, Error> {
        for index in (end.saturating_sub(SEARCHED_ENTRIES_MAX)..end).rev() {
            let entry = self.shard.entries(index, index + 1, READ_BYTES_MAX)?.pop();
            if let Some(EntryPayload::Normal(proposal)) = entry.map(|entry| entry.payload) {
                return Ok(Some(proposal.0.at_ms));
            }
        }
        Ok(None)
    }
}

fn vote_of(ballot: Ballot) -> Vote {
    Vote::new_committed(ballot.term, ballot.number)
}

fn position(id: LogId) -> Position {
    Position {
        leader: (id.leader_id.term, id.leader_id.node_id),
        index: id.index,
    }
}

fn index_after(id: Option<LogId>) -> u64 {
    id.map_or(0, |id| id.index + 1)
}

fn superseded() -> Error {
    Error::Raft("an election or another recovery has started in the meantime".into())
}
