//! A shard as a Raft group: commands, reads and membership.

use super::Consensus;
use super::disk::Disk;
use super::gate::{Gate, PromiseState};
use super::log::Log;
use super::marks::Mark;
use super::network::Network;
use super::progress::Progress;
use super::read_leases::Grants;
use super::retention::batch_entries;
use super::shard::Shard;
use super::snapshot::{self, View};
use super::staged::Staged;
use super::state_machine::StateMachine;
use super::store::{LocalNode, OtherMembers};
use super::superblock::Superblock;
use super::transfer::receiver::IncomingSnapshot;
use super::types::{LogId, Peer, Proposal, Types};
use crate::Error;
use crate::peer_links::PeerLinks;
use metadata_state::{Command, Outcome};
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, LinearizableReadError, RaftError};
use openraft::{Config, Instant as _, LinearizerOption, Raft, SnapshotPolicy};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::Instant;

/// How long a lone voter may take to become the leader at startup.
const LONE_ELECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// The shortest interval of the leader's heartbeats, in milliseconds.
pub(super) const HEARTBEAT_INTERVAL_MS: u64 = 500;
/// The duration of the leader's lease, in milliseconds. Followers elect no other leader for this
/// long after the last message from the leader. Until then the leader may answer reads without
/// asking them.
const LEADER_LEASE_MS: u64 = 2_000;
/// The percentage of the lease that the leader relies on, to allow for clock drift.
pub(super) const LEASE_USED_PERCENT: u64 = 90;
pub(super) const LEASE_USED: Duration =
    Duration::from_millis(LEADER_LEASE_MS * LEASE_USED_PERCENT / 100);
/// A node that has received nothing from a leader for this long may have been removed from the
/// group. An election takes less time.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a read waits for a majority after the lease has expired.
const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a command waits for a majority. After that its outcome is unknown.
pub(super) const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// One shard's group on this node.
pub struct Group {
    pub(super) shard: Rc<Shard>,
    pub(super) raft: Raft<Types, StateMachine>,
    pub(super) node: u64,
    /// This node is the only member and the leader, and has applied all entries. No other node can
    /// have written, so reads need no check of the lease.
    ///
    /// Set to false before another node becomes a member. Only a restart can set it to true again,
    /// if this node is the only member of every group. A node of a cluster must first ask the
    /// others, because its disk could be a copy from before they joined this group.
    pub(super) alone: Rc<Cell<bool>>,
    pub(super) others: Rc<OtherMembers>,
    pub(super) superblock: Rc<Superblock>,
    pub(super) peer_links: Rc<PeerLinks>,
    /// The node that was asked to take over because this node's disk hangs. Cleared when the disk
    /// responds again.
    pub(super) successor: RefCell<Option<String>>,
    /// The last term in which a transfer of the leadership has begun, as far as this node knows.
    /// Voters ignore the leader's lease during a transfer.
    pub(super) transfer_term: Rc<Cell<u64>>,
    /// Whether this node may vote and acknowledge entries.
    pub(super) gate: Rc<Gate>,
    /// Set when this node rejoins the group: the leader's last entry at that time.
    pub(super) rejoin_point: Cell<Option<Option<LogId>>>,
    /// The end of this node's log when its rejoin began, until it receives an append. No member
    /// relies on that log, so it is no reason to reject a candidate.
    pub(super) void_log: Cell<Option<LogId>>,
    /// The durable progress that each other node reported about itself while it was leader.
    pub(super) leader_marks: RefCell<BTreeMap<u64, Mark>>,
    /// On the leader: the members that have lost promises, with the time of their latest report.
    pub(super) loss_reports: RefCell<BTreeMap<u64, Instant>>,
    /// When this node last received an append from a leader, or else when it started.
    pub(super) last_contact: Cell<Instant>,
    /// When this node last received an append that was not from an outdated leader.
    pub(super) last_accepted: Cell<Option<Instant>>,
    pub(super) incoming_snapshot: Mutex<Option<IncomingSnapshot>>,
    /// The applied index at the last part of a snapshot or at the start; `None` if no rows are staged.
    pub(super) staged_at: Cell<Option<u64>>,
    pub(super) progress: Progress,
    /// The read leases that this node has granted.
    pub(super) grants: Grants,
    /// The number of calls since the last [`Group::take_demand`], by the node that received them
    /// from clients.
    demand: RefCell<BTreeMap<u64, u64>>,
}

impl Group {
    /// Starts a group. It does nothing until [`Self::lead_alone`] or [`Self::confirm_promises`] is
    /// called.
    pub(super) async fn start(
        disk: &Rc<Disk>,
        superblock: Rc<Superblock>,
        number: u16,
        node: u64,
        local_node: &LocalNode,
        others: Rc<OtherMembers>,
    ) -> Result<Rc<Self>, Error> {
        let shard = Rc::new(Shard::open(disk, number)?);
        let has_staged_rows = snapshot::recover(&shard).await?;
        let (log, state_machine) = (
            Log::new(&shard),
            StateMachine {
                shard: shard.clone(),
            },
        );
        let config = Arc::new(config(number)?);
        let transfer_term = Rc::<Cell<u64>>::default();
        let network = Network {
            peer_links: local_node.peer_links.clone(),
            shard: number,
            node,
            superblock: superblock.clone(),
            stored: shard.stored.clone(),
            replica: Rc::downgrade(&shard),
            batch: shard.batch.clone(),
            paused: shard.paused.clone(),
            transfer_term: transfer_term.clone(),
        };
        let raft = Raft::new(node, config, network, log, state_machine)
            .await
            .map_err(raft_error)?;
        let is_shard_lost = superblock.loss_reason(number).is_some();
        // A node that has lost a group with other members must not bootstrap a replacement group.
        let had_others = superblock
            .contents()
            .is_some_and(|contents| contents.has_peers);
        let is_founder = local_node.is_founder && !is_shard_lost && !had_others;
        if !raft.is_initialized().await.map_err(raft_error)? && is_founder {
            let peer = Peer {
                name: local_node.name.clone(),
            };
            raft.initialize(BTreeMap::from([(node, peer)]))
                .await
                .map_err(raft_error)?;
        }
        let members = raft.with_raft_state(|state| state.membership_state.effective().clone());
        let members = members.await.map_err(raft_error)?;
        let is_only_member =
            members.voter_ids().eq([node]) && members.nodes().all(|(id, _)| *id == node);
        if !is_only_member || is_shard_lost {
            others.set_present();
        }
        let promise_state = match is_shard_lost {
            true => PromiseState::PromisesLost,
            false => PromiseState::Unverified,
        };
        let alone = shard.alone.clone();
        let gate = Gate::new(promise_state, Duration::from_millis(LEADER_LEASE_MS));
        Ok(Rc::new(Self {
            staged_at: Cell::new(has_staged_rows.then(|| shard.applied_index())),
            progress: Progress::default(),
            shard,
            raft,
            node,
            alone,
            others,
            superblock,
            peer_links: local_node.peer_links.clone(),
            successor: RefCell::default(),
            transfer_term,
            gate: Rc::new(gate),
            rejoin_point: Cell::new(None),
            void_log: Cell::new(None),
            leader_marks: RefCell::default(),
            loss_reports: RefCell::default(),
            last_contact: Cell::new(Instant::now()),
            last_accepted: Cell::new(None),
            incoming_snapshot: Mutex::new(None),
            grants: Grants::default(),
            demand: RefCell::default(),
        }))
    }

    /// On a standalone node: becomes the leader without waiting for an election timeout, and
    /// applies all entries.
    pub(super) async fn lead_alone(&self) -> Result<(), Error> {
        let raft = &self.raft;
        self.gate.set(PromiseState::Intact);
        if !raft.is_leader() {
            self.elect_without_pre_vote().await?;
        }
        let wait = raft.wait(Some(LONE_ELECTION_TIMEOUT));
        let ready = wait.metrics(
            |metrics| {
                let applied = metrics.last_applied.map(|applied| applied.index);
                metrics.state.is_leader() && applied >= metrics.last_log_index
            },
            "this node is the leader and has applied its log",
        );
        ready.await.map_err(raft_error)?;
        self.alone.set(true);
        Ok(())
    }

    /// Starts an election at once, whatever leases this node knows of. Only for a lone voter.
    pub(super) async fn elect_without_pre_vote(&self) -> Result<(), Error> {
        self.raft.trigger().elect(false).await.map_err(raft_error)
    }

    /// Returns openraft's metrics as text.
    #[cfg(any(test, feature = "testing"))]
    pub fn debug(&self) -> String {
        self.raft.metrics().borrow_watched().to_string()
    }

    /// The number of the shard.
    pub fn number(&self) -> u16 {
        self.shard.number
    }

    /// The current revision of the registry (keys, buckets and permissions). Only shard 0 has one.
    pub fn revision(&self) -> u64 {
        self.shard.revision()
    }

    /// Waits for the next change of the revision.
    pub async fn wait_for_revision(&self) {
        self.shard.wait_for_revision().await;
    }

    /// The local replica, without a leadership check. For estimates, and for reads under a lease.
    pub fn rows(&self) -> &Shard {
        &self.shard
    }

    /// Whether this node is the leader, as far as it knows. [`Consensus::read`] and
    /// [`Consensus::propose`] verify this.
    pub fn is_leader(&self) -> bool {
        self.alone.get() || (self.raft.is_leader() && self.successor.borrow().is_none())
    }

    /// Whether this node is the only member.
    pub fn is_alone(&self) -> bool {
        self.alone.get()
    }

    /// The leader's name, as far as this node knows.
    pub fn leader(&self) -> Option<String> {
        if let Some(successor) = &*self.successor.borrow() {
            return Some(successor.clone());
        }
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let members = metrics.membership_config.membership();
        let raft_id = metrics.current_leader?;
        let leader = members.get_node(&raft_id)?;
        Some(self.peer_links.name(raft_id, &leader.name))
    }

    /// Whether a leader has contacted this node recently. If not, [`Self::leader`] may stay outdated
    /// forever, because a node that was removed from the group learns of no election.
    pub fn has_recent_contact(&self) -> bool {
        self.last_contact.get().elapsed() < CONTACT_TIMEOUT
    }

    /// [`Self::leader`], unless it may be outdated.
    pub fn recent_leader(&self) -> Option<String> {
        let is_recent = self.has_recent_contact() || self.successor.borrow().is_some();
        self.leader().filter(|_| is_recent)
    }

    /// The current term. A node that has lost the leadership of a term never leads that term again.
    pub fn term(&self) -> u64 {
        self.raft.metrics().borrow_watched().current_term
    }

    /// Counts a client call for this shard that arrived through node `raft_id`.
    pub fn record_demand(&self, raft_id: u64) {
        *self.demand.borrow_mut().entry(raft_id).or_default() += 1;
    }

    /// Returns the client call counts, keyed by the node that received the calls, and resets them.
    pub fn take_demand(&self) -> BTreeMap<u64, u64> {
        self.demand.take()
    }

    /// Waits until the leader changes: to another node, to this node or to none.
    pub async fn wait_for_leader_change(&self) {
        let mut metrics = self.raft.server_metrics();
        let leader = metrics.borrow_watched().current_leader;
        while metrics.borrow_watched().current_leader == leader {
            if metrics.changed().await.is_err() {
                // The group has stopped, and the process will exit soon.
                return std::future::pending().await;
            }
        }
    }

    /// Revokes all read leases, and asks another voter to take over the leadership. Does not wait
    /// for the transfer.
    pub async fn transfer(&self, to: u64) -> Result<(), Error> {
        // The successor does not wait for this leader's lease, which covers the read leases.
        let _pause = self.pause_read_leases(None).await;
        let result = self.raft.trigger().transfer_leader(to).await;
        result.map_err(raft_error)
    }

    /// Commits an empty entry. Any entry that an earlier leader proposed either takes effect before
    /// this one or never does.
    pub async fn commit_blank_entry(&self) -> Result<(), Error> {
        match tokio::time::timeout(PROPOSE_TIMEOUT, self.raft.write_blank()).await {
            Ok(written) => written.map(|_| ()).map_err(write_error),
            Err(_) => Err(Error::Raft("timed out waiting for a majority".into())),
        }
    }

    /// Starts to receive a snapshot of this shard.
    pub async fn receive_snapshot(&self) -> Result<Staged, Error> {
        Staged::begin(&self.shard).await
    }

    /// Waits until the group stops, and returns the reason.
    pub(super) async fn wait_for_exit(&self) -> Error {
        // Unlike the metrics, this channel does not change with each append.
        let mut vote = self.raft.watch_vote_progress();
        while vote.changed().await.is_ok() {}
        let metrics = self.raft.metrics();
        let state = metrics.borrow_watched().running_state.clone();
        match state {
            Err(fatal) => Error::Raft(fatal.to_string()),
            Ok(()) => Error::Raft("a Raft group has stopped".into()),
        }
    }

    pub(super) async fn close(&self) {
        // An error means that the group has already stopped.
        let _ = self.raft.shutdown().await;
        self.shard.release_batch();
    }

    /// Whether a transfer of the leadership has begun in `term`, or later.
    pub(super) fn has_begun_transfer(&self, term: u64) -> bool {
        self.transfer_term.get() >= term
    }

    /// Whether this node leads under a valid lease, and has applied every committed entry. openraft
    /// checks the same, but on its own task, which costs more than a small read.
    fn can_read_now(&self) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let (term, raft_state) = (metrics.current_term, self.shard.raft_state());
        let is_own =
            |entry: LogId| (entry.leader_id.term, entry.leader_id.node_id) == (term, self.node);
        let confirmed = metrics.last_quorum_acked;
        metrics.state.is_leader()
            && !self.has_begun_transfer(term)
            && confirmed.is_some_and(|confirmed| confirmed.elapsed() < LEASE_USED)
            // All entries of earlier leaders precede this one.
            && raft_state.applied.is_some_and(is_own)
            && raft_state.applied >= raft_state.committed
    }
}

impl Consensus for Group {
    type State = Shard;

    async fn propose(&self, command: Command) -> Result<Outcome, Error> {
        let _pause = match command.change.bucket() {
            None => None,
            bucket => self.pause_read_leases(bucket).await,
        };
        self.ensure_not_resigned()?;
        let written = self.raft.client_write(Proposal(Arc::new(command)));
        if self.alone.get() {
            return Ok(written.await.map_err(write_error)?.data);
        }
        let _writer = self.shard.batch.add_writer();
        match tokio::time::timeout(PROPOSE_TIMEOUT, written).await {
            Ok(written) => Ok(written.map_err(write_error)?.data),
            Err(_) => Err(Error::Raft(
                "timed out waiting for a majority; the change may still take effect".into(),
            )),
        }
    }

    async fn read(&self) -> Result<&Shard, Error> {
        if !self.alone.get() {
            self.ensure_not_resigned()?;
            if !self.can_read_now() {
                let option = LinearizerOption::new(Some(LEASE_USED), true);
                let option = option.with_wait_timeout(READ_TIMEOUT);
                // openraft waits without a limit for a new leader's first commit. The waiting calls
                // would fill the connections, and block the messages that make this commit possible.
                let confirmed = self.raft.ensure_linearizable(option);
                let confirmed = Box::pin(tokio::time::timeout(PROPOSE_TIMEOUT, confirmed)).await;
                confirmed
                    .map_err(|_| raft_error("timed out waiting for the new leader's first commit"))?
                    .map_err(read_error)?;
            }
        }
        Ok(&self.shard)
    }

    async fn change_members(&self, members: Vec<(u64, Peer)>) -> Result<(), Error> {
        let voters: BTreeSet<u64> = members.iter().map(|(id, _)| *id).collect();
        for (id, peer) in members {
            if id != self.node {
                self.add_learner(id, peer).await?;
            }
        }
        self.set_voters(voters).await
    }

    async fn snapshot(&self) -> Result<View, Error> {
        View::of(&self.shard).await
    }

    fn status(&self) -> protocol::metadata::Shard {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let members = metrics.membership_config.membership();
        let voters = members.voter_ids().map(|id| match members.get_node(&id) {
            Some(peer) => self.peer_links.name(id, &peer.name),
            None => id.to_string(),
        });
        protocol::metadata::Shard {
            number: u32::from(self.shard.number),
            leader: metrics.state.is_leader(),
            term: metrics.current_term,
            applied: metrics.last_applied.map_or(0, |applied| applied.index),
            voters: voters.collect(),
        }
    }
}

/// Returns the Raft configuration, tuned for home nodes with 100 ms of latency. After the failure
/// of a leader, the group serves again within five seconds: two seconds until the lease expires,
/// one to two seconds of random election timeout, and two round trips. A lone voter needs none of
/// this.
fn config(number: u16) -> Result<Config, Error> {
    let config = Config {
        cluster_name: format!("metadata-{number}"),
        heartbeat_interval: HEARTBEAT_INTERVAL_MS,
        election_timeout_min: LEADER_LEASE_MS / 2,
        // openraft also uses this as the duration of the leader's lease.
        election_timeout_max: LEADER_LEASE_MS,
        max_payload_entries: 256,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(batch_entries()),
        // Only `retention.rs` purges the log.
        max_in_snapshot_log_to_keep: u64::MAX,
        enable_pre_vote: Some(true),
        // `heartbeats.rs` sends the heartbeats, and starts the election timer.
        enable_tick: false,
        enable_elect: false,
        // After a restart, a former leader may not stand before it has checked its promises.
        enable_leader_restore: Some(false),
        ..Config::default()
    };
    config.validate().map_err(raft_error)
}

pub(super) fn raft_error(error: impl std::fmt::Display) -> Error {
    Error::Raft(error.to_string())
}

/// Returns [`Error::NotLeader`] only if the entry was not appended.
pub(super) fn write_error(error: RaftError<Types, ClientWriteError<Types>>) -> Error {
    match error {
        RaftError::APIError(ClientWriteError::ForwardToLeader(forward)) => Error::NotLeader {
            leader: forward.leader_node.map(|peer| peer.name),
        },
        error => raft_error(error),
    }
}

fn read_error(error: RaftError<Types, LinearizableReadError<Types>>) -> Error {
    match error {
        RaftError::APIError(LinearizableReadError::ForwardToLeader(forward)) => Error::NotLeader {
            leader: forward.leader_node.map(|peer| peer.name),
        },
        RaftError::APIError(LinearizableReadError::QuorumNotEnough(_)) => {
            Error::Raft("a majority of the shard's voters is unreachable".into())
        }
        error => raft_error(error),
    }
}
