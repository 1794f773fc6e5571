//! Detects a disk that was replaced by an earlier copy of itself, such as a snapshot of a virtual
//! disk or a backup. The check runs at the start and as long as the node runs.
//!
//! Such a disk has forgotten votes and log entries that this node had acknowledged. Nothing on the
//! disk shows it, because the disk has the same form as after a power cut. So the nodes remember
//! each other's progress.
//!
//! # What the other nodes know
//! 1. Each second in which something has changed, a node sends its [`Marks`] to all others: its
//!    progress in each shard. All of this progress is already on its disk.
//! 2. The others keep the latest marks, also across their own restarts.
//! 3. Between two reports, the leader of a shard knows what the node has acknowledged. If the node
//!    is a leader itself, its followers know from each message what it had on its disk.
//!
//! # What a node does at its start
//! 1. It sends its marks, before it votes or acknowledges anything.
//! 2. Each other node answers with the latest marks that it knew of this node. If they are ahead of
//!    the disk, the disk is older.
//! 3. The node begins to act in a shard when every other member has answered. After [`PATIENCE`], a
//!    majority suffices: the voters that have answered, together with this node.
//!
//! Step 3 cannot demand more: after a power cut at all sites, the nodes that return must serve,
//! even if one does not return. So an older disk stays unnoticed only if no node of this majority
//! has received a message from the node since the copy was made.
//!
//! # How a node recovers
//! The node never guesses what it has forgotten. In each shard:
//! 1. The node does not vote and acknowledges nothing.
//! 2. The shard's leader removes the node from the group. The others commit this change without the
//!    node, so nothing relies on its promises any more.
//! 3. The node follows as a new member, and gets its vote back like one.
//!
//! If the others have no majority without this node, step 2 is impossible, and
//! [`RollbackDetector::trouble`] reports it.

use crate::garbage::sweep::Sweep;
use crate::proposer::Proposer;
use futures_util::future::join_all;
use metadata_raft::{Group, Mark, Marks, Standing, number_of};
use protocol::block::{BlockCall, Blocks, PUT_BACK};
use protocol::cluster::{NODES_MAX, Roster};
use protocol::peers::{PeersAnswer, PeersCall};
use protocol::release;
use runtime::Link;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long the start waits for all other nodes. After that, a majority suffices. New connections
/// take about as long.
const PATIENCE: Duration = Duration::from_secs(3);
/// The interval at which this node sends its marks, if they have changed …
const TELL_EVERY: Duration = Duration::from_secs(1);
/// … and the interval before this node may act.
const ASK_EVERY: Duration = Duration::from_millis(100);
/// The time limit for another node's answer.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);
/// A wait that lasts longer is logged.
const TOLD_AFTER: Duration = Duration::from_secs(15);

/// Compares this node's disk with the knowledge of the other nodes.
pub(crate) struct RollbackDetector {
    proposer: Rc<Proposer>,
    blocks: Rc<Link<Blocks>>,
    sweep: Rc<Sweep>,
    /// The marks of the other nodes, by number, as they have reported them.
    heard: RefCell<BTreeMap<u64, Marks>>,
    /// Whether marks have arrived since they were written to disk.
    unkept: Cell<bool>,
    /// The latest marks of this node that any other node knows.
    known: RefCell<Marks>,
    /// Why this node cannot act in some shards, for the operator.
    trouble: RefCell<Option<String>>,
}

/// The marks that each node has received and answered.
type Told = BTreeMap<u64, Marks>;

impl RollbackDetector {
    pub(crate) fn new(proposer: Rc<Proposer>, blocks: Link<Blocks>, sweep: Rc<Sweep>) -> Self {
        // Empty until marks are written for the first time.
        let heard = postcard::from_bytes(proposer.store().noted()).ok();
        Self {
            proposer,
            blocks: Rc::new(blocks),
            sweep,
            heard: RefCell::new(heard.unwrap_or_default()),
            unkept: Cell::new(false),
            known: RefCell::default(),
            trouble: RefCell::default(),
        }
    }

    /// Runs until the service ends.
    pub(crate) async fn run(&self) {
        self.proposer.store().company().await;
        let begun = Instant::now();
        let mut told = Told::new();
        let mut complained = false;
        loop {
            let others = self.others();
            self.tell(&others, &mut told).await;
            let is_asked = others.keys().all(|number| told.contains_key(number));
            if (is_asked && !others.is_empty()) || begun.elapsed() >= PATIENCE {
                let heard = told.keys().copied().collect();
                // After a recovery, a log may list voters that can never answer.
                let is_complete = is_asked && self.proposer.roster().borrow().is_some();
                let suffice = |group: &&Rc<Group>| is_complete || group.suffice(&heard);
                self.groups()
                    .filter(suffice)
                    .for_each(|group| group.trust());
            }
            join_all(self.groups().map(|group| self.begin_anew(group, &others))).await;
            self.look(&others, &told);
            let trouble = self.trouble();
            if !complained
                && begun.elapsed() >= TOLD_AFTER
                && let Some(trouble) = &trouble
            {
                runtime::warn!("{trouble}");
            }
            complained = trouble.is_some() && begun.elapsed() >= TOLD_AFTER;
            if self.unkept.get() {
                self.keep().await;
            }
            let is_unsure = self
                .groups()
                .any(|group| group.standing() == Standing::Unsure);
            sleep(if is_unsure { ASK_EVERY } else { TELL_EVERY }).await;
        }
    }

    fn groups(&self) -> impl Iterator<Item = &Rc<Group>> {
        self.proposer.groups().iter()
    }

    /// All other nodes that may know marks of this node, by number: the members of the cluster.
    /// Until the roster is known, the members of the groups.
    fn others(&self) -> BTreeMap<u64, String> {
        let own = self.proposer.store().number();
        let peers = self.groups().flat_map(|group| group.peers());
        let mut others: BTreeMap<u64, String> =
            peers.map(|(number, peer)| (number, peer.name)).collect();
        let roster = self.proposer.roster().borrow();
        if let Some(roster) = &*roster {
            // A member of a group that no longer belongs to the cluster is not asked.
            others.clear();
            let members = roster.members();
            others.extend(members.map(|node| (number_of(&node.key), node.name.clone())));
        }
        others.remove(&own);
        others
    }

    /// Sends this node's marks to every node that does not have them, and compares the answers.
    async fn tell(&self, others: &BTreeMap<u64, String>, told: &mut Told) {
        let marks: Marks = self
            .groups()
            .map(|group| (group.number(), group.stored()))
            .collect();
        let Ok(bytes) = postcard::to_allocvec(&marks) else {
            return;
        };
        let call = PeersCall::Remember { marks: bytes };
        let news = others
            .iter()
            .filter(|(number, _)| told.get(number) != Some(&marks));
        let calls = news.map(|(number, name)| {
            let call = &call;
            async move {
                let knows = match self.proposer.peer_links().heard_release(*number)? {
                    // A node of the first release remembers no marks.
                    release::FIRST => Marks::new(),
                    _ => match self
                        .proposer
                        .peer_links()
                        .call(name, call, ANSWER_WITHIN)
                        .await
                    {
                        Ok(PeersAnswer::Remembered(marks)) => postcard::from_bytes(&marks).ok()?,
                        _ => return None,
                    },
                };
                self.compare(name, &knows);
                Some(*number)
            }
        });
        for number in join_all(calls).await.into_iter().flatten() {
            told.insert(number, marks.clone());
        }
    }

    /// Compares this node's progress with the marks that the node `by` knows.
    fn compare(&self, by: &str, knows: &Marks) {
        for group in self.groups() {
            let number = group.number();
            let Some(mark) = knows.get(&number) else {
                continue;
            };
            let mut known = self.known.borrow_mut();
            let most: &mut Mark = known.entry(number).or_default();
            *most = (*most).max(*mark);
            // The current progress counts, not the marks that were sent, because the node has made
            // progress since.
            if *mark <= group.taken() || group.standing() == Standing::Forgotten {
                continue;
            }
            runtime::error!(
                "shard {number}: node {by} knows more of this node than this node does: {PUT_BACK}"
            );
            match group.forget(PUT_BACK) {
                Ok(false) => {}
                Ok(true) => self.proposer.store().end(metadata_raft::Error::Forgotten),
                Err(error) => self.proposer.store().end(error),
            }
            self.sweep.doubt();
        }
    }

    /// Takes one step of the recovery of a shard that this node has forgotten.
    async fn begin_anew(&self, group: &Rc<Group>, others: &BTreeMap<u64, String>) {
        let shard = group.number();
        match group.has_caught_up() {
            Ok(false) => {}
            Ok(true) => runtime::info!(
                "shard {shard}: this node has its rows again, and remembers from now on"
            ),
            Err(error) => self.proposer.store().end(error),
        }
        if group.standing() != Standing::Forgotten {
            return;
        }
        // All nodes are asked, because this node follows no leader that could name another one.
        let peer_links = self.proposer.peer_links();
        let call = PeersCall::Forgot { shard };
        let asked = others
            .iter()
            .filter(|(number, _)| peer_links.release_of(**number) > release::FIRST);
        let asked = asked.map(|(_, name)| peer_links.call(name, &call, ANSWER_WITHIN));
        let answers = join_all(asked).await.into_iter();
        let mut parting = answers.filter_map(|answer| match answer {
            Ok(PeersAnswer::Parted(parting)) => Some(parting),
            _ => None,
        });
        let Some(parting) = parting.next() else {
            return;
        };
        match group.begin_anew(&parting, self.known_mark(shard)) {
            Ok(()) => runtime::info!(
                "shard {shard}: nothing rests on this node any more, and it gets the rows anew"
            ),
            Err(error) => self.proposer.store().end(error),
        }
    }

    /// The latest mark of this node in a shard that any other node knows.
    pub(crate) fn known_mark(&self, shard: u16) -> Mark {
        self.known.borrow().get(&shard).copied().unwrap_or_default()
    }

    /// Records the marks of another node, and answers with the marks that were known of it.
    pub(crate) fn hear(&self, node: u64, marks: &[u8]) -> PeersAnswer {
        let told: Marks = match postcard::from_bytes(marks) {
            Ok(told) => told,
            Err(_) => return PeersAnswer::Refused("not marks of this version".into()),
        };
        let mut heard = self.heard.borrow_mut();
        if heard.len() >= NODES_MAX && !heard.contains_key(&node) {
            // Some of the nodes have left the cluster.
            let roster = self.proposer.roster().borrow();
            let members: BTreeSet<u64> = roster
                .iter()
                .flat_map(Roster::members)
                .map(|node| number_of(&node.key))
                .collect();
            heard.retain(|number, _| members.contains(number));
        }
        let known = heard.entry(node).or_default();
        let mut is_behind = false;
        for group in self.groups() {
            let number = group.number();
            let Some(told) = told.get(&number) else {
                continue;
            };
            let mark = known.entry(number).or_default();
            let before = (*mark).max(group.known_of(node, told.begun));
            is_behind |= *told < before;
            self.unkept
                .set(self.unkept.get() || *mark < before.max(*told));
            *mark = before.max(*told);
        }
        if is_behind {
            // That node is also missing blocks, and this node may have them.
            let blocks = self.blocks.clone();
            tokio::task::spawn_local(async move { blocks.repeat(&BlockCall::Audit).await.is_ok() });
        }
        match postcard::to_allocvec(&*known) {
            Ok(known) => PeersAnswer::Remembered(known),
            Err(_) => PeersAnswer::Refused("marks that do not encode".into()),
        }
    }

    /// Writes the marks of the other nodes to the disk. This waits neither for more of them nor for
    /// other records, because marks are not resent to a node that restarts, and without them it
    /// would not notice an older copy of another node's disk.
    async fn keep(&self) {
        self.unkept.set(false);
        let Ok(heard) = postcard::to_allocvec(&*self.heard.borrow()) else {
            return;
        };
        if let Err(error) = self.proposer.store().note(heard).await {
            self.proposer.store().end(error);
        }
    }

    /// Determines why this node does not act.
    fn look(&self, others: &BTreeMap<u64, String>, told: &Told) {
        let shards = |standing: Standing| {
            let these = self.groups().filter(|group| group.standing() == standing);
            let numbers: Vec<String> = these.map(|group| group.number().to_string()).collect();
            (!numbers.is_empty()).then(|| numbers.join(", "))
        };
        let silent: Vec<&str> = others
            .iter()
            .filter(|(number, _)| !told.contains_key(number))
            .map(|(_, name)| name.as_str())
            .collect();
        let trouble = if let Some(shards) = shards(Standing::Forgotten) {
            let reason = self
                .groups()
                .find_map(|group| group.forgotten())
                .unwrap_or_default();
            let peer_links = self.proposer.peer_links();
            let is_old = |number: &u64| peer_links.heard_release(*number) == Some(release::FIRST);
            let waits = match others.keys().any(is_old) {
                true => "those that run release 0.1 cannot do that: upgrade them",
                false => {
                    "that needs a majority of the shards' other voters: start those that are away"
                }
            };
            Some(format!(
                "this node has no vote in the shards {shards} until the others have taken it in anew, because of this: {reason}; {waits}"
            ))
        } else {
            shards(Standing::Unsure).map(|shards| format!(
                "this node does not act in the shards {shards} before enough others have said what they know of it: start {}", silent.join(", ")
            ))
        };
        self.trouble.replace(trouble);
    }

    /// Why this node does not act in some shards, and the remedy.
    pub(crate) fn trouble(&self) -> Option<String> {
        self.trouble.borrow().clone()
    }

    /// Whether the disk is older than the other nodes know, and the node has not recovered yet.
    pub(crate) fn is_on_older_disk(&self) -> bool {
        self.groups()
            .any(|group| group.forgotten().as_deref() == Some(PUT_BACK))
    }
}
