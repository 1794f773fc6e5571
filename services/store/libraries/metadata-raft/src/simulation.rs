//! Support for the deterministic simulation (`qemu-tests/simulation`), in which all work runs on one
//! thread. Without the feature `simulation` it cannot be activated, and compiles to nothing.

use crate::Group;
use futures_util::future::LocalBoxFuture;
use std::rc::Rc;
use tokio::task::JoinHandle;

/// The differences between a simulated node and a real one.
#[derive(Clone, Copy)]
pub struct Simulation {
    /// Waits as long as the disk needs for one batch of writes.
    pub wait_for_disk: fn() -> LocalBoxFuture<'static, ()>,
    /// The size of a log segment, in bytes.
    pub segment_bytes: u64,
    /// The bytes of each shard's log that are kept for offline followers; `None` for the usual rule.
    pub log_bytes_per_shard: Option<u64>,
}

#[cfg(feature = "simulation")]
thread_local! {
    static ACTIVE: std::cell::Cell<Option<Simulation>> = const { std::cell::Cell::new(None) };
}

/// Makes all stores that this thread opens from now on work without other threads.
#[cfg(feature = "simulation")]
pub fn activate(simulation: Simulation) {
    ACTIVE.set(Some(simulation));
}

#[cfg(feature = "simulation")]
pub(crate) fn active() -> Option<Simulation> {
    ACTIVE.get()
}

#[cfg(not(feature = "simulation"))]
pub(crate) fn active() -> Option<Simulation> {
    None
}

/// Like [`tokio::task::spawn_blocking`]. In a simulation, the work runs on this thread after a
/// delay.
pub fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    match active() {
        None => tokio::task::spawn_blocking(work),
        Some(simulation) => tokio::task::spawn_local(async move {
            (simulation.wait_for_disk)().await;
            work()
        }),
    }
}

/// The state of one node's replica of a shard, as the simulator observes it.
#[cfg(feature = "simulation")]
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Replica {
    /// Raft's term.
    pub term: u64,
    /// Whether it is the leader of that term.
    pub leads: bool,
    /// Whether it has begun to hand over that leadership, so that it serves nothing.
    pub is_resigning: bool,
    /// The index of its last durable entry.
    pub stored: u64,
    /// The index of its last applied entry.
    pub applied: u64,
    /// The voters according to its log: the old and the new set until a change is committed.
    pub voters: Vec<Vec<u64>>,
    /// Whether it knows that its disk has lost votes or entries.
    pub has_lost_promises: bool,
}

#[cfg(feature = "simulation")]
thread_local! {
    /// The groups of each node's latest store, by Raft ID.
    static GROUPS: std::cell::RefCell<std::collections::BTreeMap<u64, Vec<std::rc::Weak<Group>>>> =
        std::cell::RefCell::default();
}

#[cfg(feature = "simulation")]
pub(crate) fn register(node: u64, groups: &[Rc<Group>]) {
    if active().is_some() {
        GROUPS.with_borrow_mut(|all| all.insert(node, groups.iter().map(Rc::downgrade).collect()));
    }
}

#[cfg(not(feature = "simulation"))]
pub(crate) fn register(_: u64, _: &[Rc<Group>]) {}

/// The replica of a shard in the store that the node with this Raft ID has opened last.
#[cfg(feature = "simulation")]
pub fn replica(node: u64, shard: usize) -> Option<Replica> {
    use openraft::async_runtime::WatchReceiver;
    let group = GROUPS.with_borrow(|all| all.get(&node)?.get(shard)?.upgrade())?;
    let metrics = group.raft.metrics();
    let metrics = metrics.borrow_watched();
    let voters = crate::members::voter_sets(&metrics);
    let voters = voters.iter().map(|set| set.iter().copied().collect());
    Some(Replica {
        term: metrics.current_term,
        leads: metrics.state.is_leader(),
        is_resigning: metrics.state.is_leader() && group.has_begun_transfer(metrics.current_term),
        stored: group.shard.stored.get().map_or(0, |stored| stored.index),
        applied: metrics.last_applied.map_or(0, |applied| applied.index),
        voters: voters.collect(),
        has_lost_promises: group.gate.promise_state() == crate::gate::PromiseState::PromisesLost,
    })
}
