//! Detects a disk that was replaced by an earlier copy of itself, such as a snapshot of a virtual
//! disk or a backup. The check runs at startup and continuously afterwards.
//!
//! Such a disk has forgotten votes and log entries that this node had acknowledged. Nothing on the
//! disk shows it, because the disk looks the same as after a power cut. So the nodes remember each
//! other's progress.
//!
//! # What the other nodes know
//! 1. Once a second, a node sends its [`Marks`] (its progress in each shard) to all others, if they
//!    have changed. All of this progress is already on its disk.
//! 2. The others keep the latest marks, even across their own restarts.
//! 3. Between two reports, the leader of a shard knows what the node has acknowledged. If the node
//!    is a leader itself, each of its messages tells the followers how far its disk has progressed.
//!
//! # What a node does at startup
//! 1. It sends its marks, before it votes or acknowledges anything.
//! 2. Each peer replies with the latest marks that it had seen from this node. If they are ahead of
//!    the disk, the disk was rolled back.
//! 3. The node starts to participate in a shard when every other member has answered. After
//!    [`STARTUP_TIMEOUT`], a majority suffices: the voters that have answered, together with this
//!    node.
//!
//! Step 3 cannot demand more: after a power cut at all sites, the nodes that return must serve,
//! even if one does not return. So a rollback goes undetected only if no peer in this majority has
//! heard from the node since the disk copy was made.
//!
//! # How a node recovers
//! The node never guesses what it has forgotten. In each shard:
//! 1. The node does not vote and acknowledges nothing.
//! 2. The shard's leader removes the node from the group. The others commit this change without the
//!    node, so nothing relies on its promises any more.
//! 3. The node rejoins as a learner, and is promoted to voter like any new member.
//!
//! If the other nodes have no majority without this node, step 2 is impossible. One of two voters
//! then rejoins with its vote. In other cases, [`RollbackDetector::problem`] reports it.

use crate::garbage::sweep::Sweep;
use crate::proposer::Proposer;
use futures_util::future::join_all;
use metadata_raft::{Group, Mark, Marks, PromiseState};
use protocol::block::{BlockCall, Blocks, ROLLBACK_MESSAGE};
use protocol::cluster::NODES_MAX;
use protocol::peers::{PeersAnswer, PeersCall};
use protocol::release;
use runtime::Link;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long startup waits for all other nodes. After that, a majority suffices. Establishing a new
/// connection can take about this long.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(3);
/// The interval at which this node sends its marks, if they have changed.
const SEND_INTERVAL: Duration = Duration::from_secs(1);
/// The shorter send interval that applies until this node's disk is verified.
const STARTUP_INTERVAL: Duration = Duration::from_millis(100);
/// The timeout for another node's response.
const CALL_TIMEOUT: Duration = Duration::from_secs(1);
/// A warning is logged if this node is still inactive after this time.
const WARNING_DELAY: Duration = Duration::from_secs(15);

/// Compares this node's disk with the progress that the other nodes have seen.
pub(crate) struct RollbackDetector {
    proposer: Rc<Proposer>,
    blocks: Rc<Link<Blocks>>,
    sweep: Rc<Sweep>,
    /// The marks that the other nodes have reported, by Raft ID.
    peer_marks: RefCell<BTreeMap<u64, Marks>>,
    /// Whether new marks have arrived since `peer_marks` was last written to disk.
    is_dirty: Cell<bool>,
    /// The highest marks that any peer has seen from this node.
    known_marks: RefCell<Marks>,
    /// Why this node is inactive in some shards, for the operator.
    problem: RefCell<Option<String>>,
}

/// The marks that each peer has acknowledged.
type SentMarks = BTreeMap<u64, Marks>;

impl RollbackDetector {
    pub(crate) fn new(proposer: Rc<Proposer>, blocks: Link<Blocks>, sweep: Rc<Sweep>) -> Self {
        // Empty until marks are written for the first time.
        let peer_marks = postcard::from_bytes(proposer.store().last_note()).ok();
        Self {
            proposer,
            blocks: Rc::new(blocks),
            sweep,
            peer_marks: RefCell::new(peer_marks.unwrap_or_default()),
            is_dirty: Cell::new(false),
            known_marks: RefCell::default(),
            problem: RefCell::default(),
        }
    }

    /// Runs until the service ends.
    pub(crate) async fn run(&self) {
        self.proposer.store().wait_for_other_members().await;
        let start = Instant::now();
        let mut sent = SentMarks::new();
        let mut has_warned = false;
        loop {
            let others = self.others();
            self.send_marks(&others, &mut sent).await;
            let all_answered = others.keys().all(|raft_id| sent.contains_key(raft_id));
            if (all_answered && !others.is_empty()) || start.elapsed() >= STARTUP_TIMEOUT {
                let answered = sent.keys().copied().collect();
                // After a recovery, a log may list voters that can never answer.
                let is_complete = all_answered && self.proposer.roster().borrow().is_some();
                let is_verified =
                    |group: &&Rc<Group>| is_complete || group.has_majority_with(&answered);
                self.groups()
                    .filter(is_verified)
                    .for_each(|group| group.confirm_promises());
            }
            join_all(self.groups().map(|group| self.rejoin(group, &others))).await;
            self.diagnose(&others, &sent);
            let problem = self.problem();
            if !has_warned
                && start.elapsed() >= WARNING_DELAY
                && let Some(problem) = &problem
            {
                runtime::warn!("{problem}");
            }
            has_warned = problem.is_some() && start.elapsed() >= WARNING_DELAY;
            if self.is_dirty.get() {
                self.save_marks().await;
            }
            let is_unverified = self
                .groups()
                .any(|group| group.promise_state() == PromiseState::Unverified);
            match is_unverified {
                true => sleep(STARTUP_INTERVAL).await,
                false => self.proposer.tick(SEND_INTERVAL).await,
            }
        }
    }

    fn groups(&self) -> impl Iterator<Item = &Rc<Group>> {
        self.proposer.groups().iter()
    }

    /// The peers that may hold this node's marks, by Raft ID. Uses the roster, or the Raft group
    /// members until the roster is known.
    fn others(&self) -> BTreeMap<u64, String> {
        if self.proposer.roster().borrow().is_some() {
            // Nodes that are still in a Raft group but have left the cluster are not asked.
            return self.proposer.other_members().into_iter().collect();
        }
        let own = self.proposer.store().raft_id();
        let peers = self.groups().flat_map(|group| group.peers());
        let others = peers.filter(|(raft_id, _)| *raft_id != own);
        others.map(|(raft_id, peer)| (raft_id, peer.name)).collect()
    }

    /// Sends this node's marks to every node that does not have them, and compares the answers.
    async fn send_marks(&self, others: &BTreeMap<u64, String>, sent: &mut SentMarks) {
        let marks: Marks = self
            .groups()
            .map(|group| (group.number(), group.durable_mark()))
            .collect();
        let Ok(bytes) = postcard::to_vec(&marks) else {
            return;
        };
        let call = PeersCall::Remember { marks: bytes };
        let links = self.proposer.peer_links();
        let mut outdated = others.clone();
        outdated.retain(|raft_id, _| sent.get(raft_id) != Some(&marks));
        let calls = outdated.iter().map(async |(raft_id, name)| {
            let marks_seen = match links.reported_release(*raft_id)? {
                // A node of the first release remembers no marks.
                release::FIRST => Marks::new(),
                _ => match links.call(name, &call, CALL_TIMEOUT).await {
                    Ok(PeersAnswer::Remembered(marks)) => postcard::from_bytes(&marks).ok()?,
                    _ => return None,
                },
            };
            self.compare(name, &marks_seen);
            Some(*raft_id)
        });
        for raft_id in join_all(calls).await.into_iter().flatten() {
            sent.insert(raft_id, marks.clone());
        }
    }

    /// Compares this node's progress with the marks that `peer` has seen from it.
    fn compare(&self, peer: &str, marks_seen: &Marks) {
        for group in self.groups() {
            let shard = group.number();
            let Some(mark) = marks_seen.get(&shard) else {
                continue;
            };
            let mut known_marks = self.known_marks.borrow_mut();
            let highest: &mut Mark = known_marks.entry(shard).or_default();
            *highest = (*highest).max(*mark);
            // Compare with the current mark, because the node may have advanced since it sent its
            // marks.
            if *mark <= group.current_mark() || group.promise_state() == PromiseState::PromisesLost
            {
                continue;
            }
            runtime::error!(
                "shard {shard}: node {peer} has seen a later state of this node: {ROLLBACK_MESSAGE}"
            );
            let store = self.proposer.store();
            match group.record_loss(ROLLBACK_MESSAGE) {
                Ok(false) => {}
                Ok(true) => store.abort(metadata_raft::Error::PromisesLost),
                Err(error) => store.abort(error),
            }
            self.sweep.record_rollback();
        }
    }

    /// Takes the next step in rejoining a shard whose Raft state this node has lost.
    async fn rejoin(&self, group: &Rc<Group>, others: &BTreeMap<u64, String>) {
        let shard = group.number();
        match group.try_finish_rejoin().await {
            Ok(false) => {}
            Ok(true) => runtime::info!("shard {shard}: this node has rejoined and caught up"),
            Err(error) => self.proposer.store().abort(error),
        }
        if group.promise_state() != PromiseState::PromisesLost {
            return;
        }
        // All nodes are asked, because this node follows no leader and so gets no redirect.
        let peer_links = self.proposer.peer_links();
        let call = PeersCall::Forgot { shard };
        let asked = others
            .iter()
            .filter(|(raft_id, _)| peer_links.release_of(**raft_id) > release::FIRST);
        let asked = asked.map(|(_, name)| peer_links.call(name, &call, CALL_TIMEOUT));
        let answers = Vec::from_iter(join_all(asked).await.into_iter().flatten());
        let rejoin_point = answers.iter().find_map(|answer| match answer {
            PeersAnswer::Parted(rejoin_point) => Some(rejoin_point),
            _ => None,
        });
        let known_mark = self.known_mark(shard);
        let has_begun = match rejoin_point {
            Some(rejoin_point) => group.begin_rejoin(rejoin_point, known_mark).map(|()| true),
            // A leader is removing this node.
            None if answers.iter().any(|one| matches!(one, PeersAnswer::Done)) => return,
            None => group.try_readmission(others, known_mark).await,
        };
        match has_begun {
            Ok(false) => {}
            Ok(true) => runtime::info!("shard {shard}: rejoining as a new member"),
            Err(error) => self.proposer.store().abort(error),
        }
    }

    /// The highest mark that any peer has seen from this node in a shard.
    pub(crate) fn known_mark(&self, shard: u16) -> Mark {
        self.known_marks
            .borrow()
            .get(&shard)
            .copied()
            .unwrap_or_default()
    }

    /// Records the marks of another node, and answers with the highest marks seen from that node.
    pub(crate) fn receive_marks(&self, node: u64, marks: &[u8]) -> PeersAnswer {
        let Ok(reported) = postcard::from_bytes::<Marks>(marks) else {
            return PeersAnswer::Refused("this release cannot decode the marks".into());
        };
        let mut peer_marks = self.peer_marks.borrow_mut();
        if peer_marks.len() >= NODES_MAX && !peer_marks.contains_key(&node) {
            // Some of the nodes have left the cluster.
            let members = self.proposer.other_members();
            peer_marks.retain(|raft_id, _| members.iter().any(|(member, _)| member == raft_id));
        }
        let known = peer_marks.entry(node).or_default();
        let mut is_behind = false;
        for group in self.groups() {
            let shard = group.number();
            let Some(reported) = reported.get(&shard) else {
                continue;
            };
            let mark = known.entry(shard).or_default();
            let before = (*mark).max(group.known_mark_of(node, reported.rejoins));
            is_behind |= *reported < before;
            self.is_dirty
                .set(self.is_dirty.get() || *mark < before.max(*reported));
            *mark = before.max(*reported);
        }
        if is_behind {
            // That node is also missing blocks, and this node may have them.
            let blocks = self.blocks.clone();
            tokio::task::spawn_local(async move { blocks.repeat(&BlockCall::Audit).await.is_ok() });
        }
        match postcard::to_vec(&*known) {
            Ok(known) => PeersAnswer::Remembered(known),
            Err(_) => PeersAnswer::Refused("cannot encode the marks".into()),
        }
    }

    /// Writes the marks of the other nodes to the disk. The write is not delayed for batching:
    /// peers do not resend their marks after this node restarts, and without them it could not
    /// detect the rollback of a peer's disk.
    async fn save_marks(&self) {
        self.is_dirty.set(false);
        let Ok(peer_marks) = postcard::to_vec(&*self.peer_marks.borrow()) else {
            return;
        };
        if let Err(error) = self.proposer.store().save_note(peer_marks).await {
            self.proposer.store().abort(error);
        }
    }

    /// Determines why this node is inactive.
    fn diagnose(&self, others: &BTreeMap<u64, String>, sent: &SentMarks) {
        let shards = |state: PromiseState| {
            let matching = self.groups().filter(|group| group.promise_state() == state);
            let numbers: Vec<String> = matching.map(|group| group.number().to_string()).collect();
            (!numbers.is_empty()).then(|| numbers.join(", "))
        };
        let unreachable: Vec<&str> = others
            .iter()
            .filter(|(raft_id, _)| !sent.contains_key(raft_id))
            .map(|(_, name)| name.as_str())
            .collect();
        let problem = if let Some(shards) = shards(PromiseState::PromisesLost) {
            let reason = self.groups().find_map(|group| group.loss_reason());
            let reason = reason.unwrap_or_default();
            let peer_links = self.proposer.peer_links();
            let is_old =
                |raft_id: &u64| peer_links.reported_release(*raft_id) == Some(release::FIRST);
            let remedy = match others.keys().any(is_old) {
                true => "nodes of release 0.1 cannot readmit it: upgrade them",
                false => "this needs a majority of the other voters: start any that are offline",
            };
            Some(format!(
                "this node has no vote in shards {shards} until the other nodes readmit it: {reason}; {remedy}"
            ))
        } else {
            let remedy = match unreachable.join(", ") {
                names if names.is_empty() => names,
                names => format!(": start {names}, if offline"),
            };
            shards(PromiseState::Unverified).map(|shards| format!(
                "this node is inactive in shards {shards} until enough nodes confirm that its disk is current{remedy}"
            ))
        };
        self.problem.replace(problem);
    }

    /// Why this node is inactive in some shards, and the remedy.
    pub(crate) fn problem(&self) -> Option<String> {
        self.problem.borrow().clone()
    }

    /// Whether a disk rollback was detected, and the node has not recovered yet. It has nothing to
    /// recover in a shard that continues without it.
    pub(crate) fn is_rolled_back(&self) -> bool {
        self.groups()
            .filter(|group| !group.is_left_out())
            .any(|group| group.loss_reason().as_deref() == Some(ROLLBACK_MESSAGE))
    }
}
