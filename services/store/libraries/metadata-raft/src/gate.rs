//! Decides whether this node may vote and acknowledge entries in a group.
//!
//! - It may do neither until it has verified that its disk contains all its promises, that is, its
//!   votes and acknowledged entries (see `disk_rollback` in the metadata service).
//! - If it has lost promises, it may do neither until the other members have removed its vote. Then
//!   it rejoins as a new member, and rejects any leader from before the removal.
//! - After startup it does not vote for one lease period, unless the leader itself transfers its
//!   leadership. A leader may still answer reads under a lease that this node confirmed before it
//!   restarted. Leases are kept only in memory, so this node no longer knows of that lease.
//! - In the same way, it does not vote while a read lease that it has granted is valid.

use super::types::{LogId, Vote};
use crate::Error;
use std::cell::Cell;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

/// How long a message waits for the verification of this node's disk. Shorter than the sender's
/// timeout.
const ADMIT_TIMEOUT: Duration = Duration::from_millis(400);

/// Whether this node still has its promises in a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PromiseState {
    /// Not known yet.
    Unverified,
    /// It has all its promises, or the lost ones no longer count.
    Intact,
    /// It has lost promises on which other members may rely.
    PromisesLost,
}

/// The gate of one group.
pub(crate) struct Gate {
    state: watch::Sender<PromiseState>,
    votes_from: Cell<Instant>,
    /// Set when this node rejoins the group: the vote of the leader that removed this node's vote.
    /// The node rejects earlier leaders.
    min_vote: Cell<Option<Vote>>,
    /// Set when this node rejoins the group: it rejects candidates whose log ends earlier.
    min_log: Cell<Option<LogId>>,
    /// When the current rejoin began, or last admitted a message from a leader.
    rejoin_active_at: Cell<Instant>,
}

impl Gate {
    /// Creates a gate that rejects all candidates until `lease` has elapsed.
    pub(crate) fn new(state: PromiseState, lease: Duration) -> Self {
        Self {
            state: watch::Sender::new(state),
            votes_from: Cell::new(Instant::now() + lease),
            min_vote: Cell::new(None),
            min_log: Cell::new(None),
            rejoin_active_at: Cell::new(Instant::now()),
        }
    }

    pub(crate) fn promise_state(&self) -> PromiseState {
        *self.state.borrow()
    }

    /// Sets the promise state. Returns whether it has changed.
    pub(crate) fn set(&self, state: PromiseState) -> bool {
        self.state.send_replace(state) != state
    }

    /// From now on, admits only messages from this leader and later ones, and only candidates whose
    /// log reaches `min_log`.
    pub(crate) fn rejoin(&self, leader: Vote, min_log: Option<LogId>) {
        self.min_log.set(min_log);
        self.min_vote.set(Some(leader));
        self.rejoin_active_at.set(Instant::now());
        self.set(PromiseState::Intact);
    }

    /// How long the current rejoin has received nothing from a leader; `None` if this node is not
    /// rejoining.
    pub(crate) fn rejoin_idle_time(&self) -> Option<Duration> {
        let is_intact = self.promise_state() == PromiseState::Intact;
        (is_intact && self.min_vote.get().is_some()).then(|| self.rejoin_active_at.get().elapsed())
    }

    /// The minimum vote set by [`Self::rejoin`]; `None` if every leader is admitted.
    pub(crate) fn min_vote(&self) -> Option<Vote> {
        self.min_vote.get()
    }

    /// Clears the minimum vote, once this node's own vote has reached it.
    pub(crate) fn clear_min_vote(&self) {
        self.min_vote.set(None);
        self.min_log.set(None);
    }

    /// Waits up to [`ADMIT_TIMEOUT`] to learn whether this node may respond to a leader or a
    /// candidate with this vote.
    ///
    /// # Errors
    /// [`Error::Raft`] if it may not.
    pub(crate) async fn admit(&self, vote: &Vote) -> Result<(), Error> {
        if self.promise_state() == PromiseState::Unverified {
            let mut state = self.state.subscribe();
            let known = state.wait_for(|state| *state != PromiseState::Unverified);
            // After a timeout the state is still unverified, which is handled below.
            let _ = timeout(ADMIT_TIMEOUT, known).await;
        }
        match self.promise_state() {
            PromiseState::Unverified => {
                refuse("this node has not yet verified that its disk is up to date")
            }
            PromiseState::PromisesLost => refuse(
                "this node has lost its Raft state for this shard, and waits to be removed from the voters",
            ),
            PromiseState::Intact
                if self.min_vote.get().is_some_and(|min_vote| *vote < min_vote) =>
            {
                refuse("the request is from a former leader")
            }
            PromiseState::Intact => {
                if self.min_vote.get().is_some() && vote.committed {
                    self.rejoin_active_at.set(Instant::now());
                }
                Ok(())
            }
        }
    }

    /// Like [`Self::admit`], for a candidate that the current leader has not asked to take over.
    pub(crate) async fn admit_candidate(&self, vote: &Vote) -> Result<(), Error> {
        self.admit(vote).await?;
        match self.may_have_lease() {
            true => refuse("a lease that this node has supported or granted may still be valid"),
            false => Ok(()),
        }
    }

    /// Fails if a candidate with this last entry may lack an entry that this node has lost.
    pub(crate) fn check_log(&self, last: Option<LogId>) -> Result<(), Error> {
        match last < self.min_log.get() {
            true => refuse("another voter has a longer log"),
            false => Ok(()),
        }
    }

    /// Rejects candidates until `until`, even if this node stops leading before that.
    pub(crate) fn refuse_candidates_until(&self, until: Instant) {
        self.votes_from.set(self.votes_from.get().max(until));
    }

    /// Whether a lease that this node has supported or granted may still be valid.
    pub(crate) fn may_have_lease(&self) -> bool {
        Instant::now() < self.votes_from.get()
    }

    /// Whether this node has all its promises, and is not rejoining.
    pub(crate) fn is_settled(&self) -> bool {
        self.promise_state() == PromiseState::Intact && self.min_vote.get().is_none()
    }
}

fn refuse(why: &str) -> Result<(), Error> {
    Err(Error::Raft(why.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_leaders_keep_a_rejoin_active() -> Result<(), Box<dyn std::error::Error>> {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime
            .enable_time()
            .start_paused(true)
            .build()?
            .block_on(async {
                let (gate, pause) = (
                    Gate::new(PromiseState::PromisesLost, Duration::ZERO),
                    Duration::from_secs(5),
                );
                gate.rejoin(Vote::new_committed(1, 1), None);
                tokio::time::sleep(pause).await;
                gate.admit_candidate(&Vote::new(2, 3)).await?;
                assert!(gate.rejoin_idle_time() >= Some(pause));
                gate.admit(&Vote::new_committed(2, 3)).await?;
                assert_eq!(gate.rejoin_idle_time(), Some(Duration::ZERO));
                Ok(())
            })
    }
}
