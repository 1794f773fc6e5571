//! An operator who changes the cluster as `docs/operations/cluster.md` describes, during the other
//! faults. The operator does one thing at a time, and repeats a command until it succeeds.

use super::let_fault_last;
use crate::checks::{eventually, has_settled};
use crate::disk::DISK_BYTES;
use crate::event;
use crate::node::{Node, Standing};
use crate::random::{number, pick};
use crate::setup::{change_layout, join, role_of, text};
use crate::shape::NodeShape;
use crate::world::world;
use metadata_raft::raft_id_of;
use protocol::cluster::NodeStatus;
use protocol::metadata::request::{Drain, Health, Layout, SetStanding};
use protocol::metadata::{ArrangementReport, LayoutEdit, Role};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

/// The most actions in a run. Each move of blocks costs CPU time.
const ACTIONS_MAX: usize = 3;
/// The time limit of a step. Other faults can block it for minutes.
const TIMEOUT: Duration = Duration::from_secs(30 * 60);

/// What the operator has begun so far.
#[derive(Clone, Default)]
pub struct Actions {
    /// Whether any change of the layout or of the members has begun.
    pub has_changed_layout: bool,
    /// Whether the victim is lost for good, and is being revoked.
    pub has_revoked_victim: bool,
    /// The nodes that have been members without a role.
    pub unassigned: BTreeSet<usize>,
    copies: Vec<u8>,
    count: usize,
    is_busy: bool,
}

impl Actions {
    /// The lowest number of copies since the setup.
    pub fn copies_min(&self) -> u8 {
        let copies = self.copies.iter().copied();
        copies.fold(world().shape.copies, u8::min)
    }
}

thread_local! {
    static ACTIONS: RefCell<Actions> = RefCell::default();
}

/// What the operator has begun so far.
pub fn actions() -> Actions {
    ACTIONS.with_borrow(Actions::clone)
}

fn record(change: impl FnOnce(&mut Actions)) {
    ACTIONS.with_borrow_mut(change);
}

pub(super) async fn act() {
    let before = actions();
    if before.is_busy || before.count == ACTIONS_MAX {
        return;
    }
    record(|actions| (actions.is_busy, actions.count) = (true, actions.count + 1));
    // With fewer than three copies, the loss of a voter needs a recovery.
    let victim = world().nodes()[world().shape.victim];
    let may_lose_victim = before.copies_min() >= 3 && victim.is_member();
    match number(1..=9) {
        _ if world().members().len() == 1 => add_node().await,
        1 => add_node().await,
        2 => change_capacity().await,
        3 => change_zone().await,
        4 | 5 => change_copies().await,
        6 => drain().await,
        7 | 8 if may_lose_victim => replace_node(victim).await,
        _ => remove_node().await,
    }
    record(|actions| actions.is_busy = false);
}

/// Repeats a command through random nodes.
async fn run<T>(what: &str, command: impl AsyncFn(&'static Node) -> Result<T, String>) -> T {
    let invariant = format!("the operator can {what}");
    eventually(&invariant, TIMEOUT, async || {
        command(world().any_node()).await
    })
    .await
}

async fn newest_layout() -> ArrangementReport {
    let read = async |node: &'static Node| node.ask(Layout).await.map_err(text);
    run("read the layout", read).await.newest().clone()
}

fn storage_nodes() -> Vec<&'static Node> {
    let mut nodes = world().members();
    nodes.retain(|node| node.shape.capacity_bytes > 0);
    nodes
}

/// Does not wait for the move, so the next change may replace it.
async fn apply(edits: &[LayoutEdit]) {
    event!("the operator applies {edits:?}");
    record(|actions| actions.has_changed_layout = true);
    let change = async |node: &'static Node| change_layout(node, edits).await;
    run("change the layout", change).await;
}

fn any_zone() -> String {
    format!("z{}", number(1..=4))
}

/// Starts a new node and invites it. Returns the change that gives it blocks.
async fn admit(zone: String) -> LayoutEdit {
    let node = world().add_node(&NodeShape {
        zone,
        capacity_bytes: DISK_BYTES / number(1..=3),
    });
    event!("the operator invites {node} in {}", node.zone());
    node.standing.set(Standing::Outside);
    record(|actions| {
        actions.has_changed_layout = true;
        actions.unassigned.insert(node.index);
    });
    let invite = async |member: &'static Node| join(node, member).await;
    run("add a node", invite).await;
    node.standing.set(Standing::Member);
    LayoutEdit::Assign(role_of(node))
}

async fn add_node() {
    apply(&[admit(any_zone()).await]).await;
}

async fn change_capacity() {
    let role = Role {
        capacity_bytes: DISK_BYTES / number(1..=8),
        ..role_of(pick(&storage_nodes()))
    };
    apply(&[LayoutEdit::Assign(role)]).await;
}

/// Restarts a node with another `--zone`, and assigns it again.
async fn change_zone() {
    let node = pick(&storage_nodes());
    node.kill();
    node.set_zone(any_zone());
    node.boot();
    apply(&[LayoutEdit::Assign(role_of(node))]).await;
}

async fn change_copies() {
    // The victim's faults assume a second copy, unless the run has begun without one.
    let allowed = usize::from(world().shape.copies.min(2))..=storage_nodes().len();
    let mut choices = vec![1, 2, 3, 5];
    choices.retain(|copies| allowed.contains(&usize::from(*copies)));
    let copies = pick(&choices);
    record(|actions| actions.copies.push(copies));
    apply(&[LayoutEdit::Copies(copies)]).await;
}

async fn drain() {
    let key = world().any_node().key;
    for draining in [true, false] {
        event!("the operator sets draining of {key} to {draining}");
        let ask = async |node: &'static Node| node.ask(Drain { key, draining }).await.map_err(text);
        run("drain a node", ask).await;
        let_fault_last().await;
    }
}

/// The changes that take a node out of the layout. Adds a node if the others are too few.
async fn edits_without(old: &'static Node) -> Vec<LayoutEdit> {
    let others = |nodes: Vec<&Node>| nodes.iter().filter(|one| one.index != old.index).count();
    let copies = usize::from(newest_layout().await.copies);
    let mut edits = Vec::new();
    if others(storage_nodes()) < copies || others(world().members()) < 2 {
        edits.push(admit(old.zone()).await);
    }
    edits.push(LayoutEdit::Remove(old.key));
    edits
}

async fn set_standing(old: &Node, standing: NodeStatus) {
    event!("the operator sets {old} to {standing:?}");
    let key = old.key;
    let ask = async |node: &'static Node| {
        let answer = node.ask(SetStanding { key, standing }).await;
        answer.map_err(text)
    };
    run("remove a member", ask).await;
}

/// `layout remove`, `layout apply`, and `node leave` as soon as that command allows it.
async fn remove_node() {
    let old = world().any_node();
    record(|actions| actions.unassigned.extend([old.index]));
    apply(&edits_without(old).await).await;
    // `node leave` accepts that a shard is one voter short for a moment. If the victim lost its
    // log just then, two voters would be lost.
    let needs_all_voters = world().shape.has_fault("lost-files");
    let may_leave = async |node: &'static Node| {
        if node.ask(Layout).await.map_err(text)?.moving.is_some() {
            return Err("blocks are moving".to_owned());
        }
        let health = node.ask(Health).await.map_err(text)?;
        let mut voters = health.shards.iter().flat_map(|shard| &shard.voters);
        if needs_all_voters && voters.any(|voter| *voter == raft_id_of(&old.key)) {
            return Err(format!("{old} is a voter"));
        }
        store_commands::offline::refusal_to_leave(&health, &old.key).map_or(Ok(()), Err)
    };
    run("empty a node", may_leave).await;
    old.standing.set(Standing::Outside);
    set_standing(old, NodeStatus::Left).await;
    old.switch_off_forever();
}

/// The victim is destroyed, also during a move. The operator revokes it, and moves its share.
async fn replace_node(victim: &'static Node) {
    if world().nodes().iter().any(|node| node.is_gone()) {
        run("wait for the voters", has_settled).await;
    }
    event!("{victim} is lost for good");
    record(|actions| (actions.has_changed_layout, actions.has_revoked_victim) = (true, true));
    victim.switch_off_forever();
    let_fault_last().await;
    set_standing(victim, NodeStatus::Revoked).await;
    apply(&edits_without(victim).await).await;
}
