//! Faults of processes, power and clocks.

use super::let_fault_last;
use crate::event;
use crate::node::Node;
use crate::random::{self, chance, number, pick};
use crate::services::STORE_SERVICES;
use crate::world::world;
use std::time::Duration;
use tokio::time::timeout;

/// How long a fault waits for the activity that it should interrupt.
const TRIGGER_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) async fn crash_process() {
    if let Some(process) = world().any_node().process(pick(&STORE_SERVICES)) {
        process.kill_after(number(0..=60));
        let _ = timeout(TRIGGER_TIMEOUT, process.wait_for_death()).await;
        process.kill();
    }
}

pub(super) async fn crash_node() {
    let node = world().any_node();
    if let Some(process) = node.process(pick(&STORE_SERVICES)) {
        process.kill_after(number(0..=60));
        let _ = timeout(TRIGGER_TIMEOUT, process.wait_for_death()).await;
        node.kill();
        let_fault_last().await;
        node.boot();
    }
}

/// Mostly in the middle of a sync, when there is something to lose.
pub(super) async fn cut_power() {
    let node = world().any_node();
    if let Some(process) = node.process("membership").filter(|_| chance(80)) {
        node.disk.syncs_until_power_cut.set(Some(number(0..=8)));
        let _ = timeout(TRIGGER_TIMEOUT, process.wait_for_death()).await;
    }
    node.cut_power();
    let_fault_last().await;
    node.boot();
}

/// All machines of a home lose power together, and boot at their own pace.
pub(super) async fn cut_zone_power() {
    let (zone, mut nodes) = (world().any_node().zone(), world().nodes());
    nodes.retain(|node| node.zone() == zone);
    nodes.iter().for_each(|node| node.cut_power());
    let_fault_last().await;
    restore_power(nodes).await;
}

pub(super) async fn cut_all_power() {
    let nodes = world().nodes();
    nodes.iter().for_each(|node| node.cut_power());
    restore_power(nodes).await;
}

async fn restore_power(nodes: Vec<&'static Node>) {
    let restore = nodes.into_iter().map(async |node| {
        random::sleep(10..=4_000).await;
        node.boot();
    });
    futures_util::future::join_all(restore).await;
}

/// Stops one process or all processes of a node, for less time than the supervisor tolerates.
pub(super) async fn pause() {
    let node = world().any_node();
    let processes = match chance(50) {
        true => node.processes(),
        false => Vec::from_iter(node.process(pick(&STORE_SERVICES))),
    };
    for process in &processes {
        event!("{node} {} is paused", process.name);
        process.pause();
    }
    random::sleep(100..=12_000).await;
    processes.iter().for_each(|process| process.resume());
}

pub(super) async fn jump_clock() {
    let node = world().any_node();
    let ms = number(1..=pick(&[5_000, 600_000, 3 * 86_400_000])) as i64 * pick(&[-1, 1]);
    event!("the clock of {node} jumps by {ms} ms");
    node.clock_ahead_ms.update(|ahead| ahead + ms);
    let_fault_last().await;
    node.clock_ahead_ms.update(|ahead| ahead - ms);
}
