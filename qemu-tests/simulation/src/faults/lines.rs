//! Faults of the network.

use super::let_fault_last;
use crate::event;
use crate::network::Line;
use crate::node::Node;
use crate::random::{self, chance, number, pick};
use crate::world::world;
use std::rc::Rc;

/// The lines for which `is_chosen` is true. `what` describes their fate in the trace.
fn choose(what: &str, is_chosen: impl Fn(&Node, &Node) -> bool) -> Vec<Rc<Line>> {
    let (nodes, mut lines, mut names) = (world().nodes(), Vec::new(), String::new());
    for from in &nodes {
        for to in nodes
            .iter()
            .filter(|to| to.index != from.index && is_chosen(from, to))
        {
            lines.push(world().network.line(from, to));
            names += &format!(" {from}>{to}");
        }
    }
    event!("{what}:{names}");
    lines
}

async fn cut(is_cut: impl Fn(&Node, &Node) -> bool) {
    cut_during(is_cut, let_fault_last()).await;
}

/// Separates one node from the rest until `wait` returns.
pub(crate) async fn isolate(node: &Node, wait: impl Future<Output = ()>) {
    cut_during(
        |from, to| [from.index, to.index].contains(&node.index),
        wait,
    )
    .await;
}

pub(super) async fn cut_during(
    is_cut: impl Fn(&Node, &Node) -> bool,
    wait: impl Future<Output = ()>,
) {
    let lines = choose("cut", is_cut);
    lines
        .iter()
        .for_each(|line| line.cuts.update(|cuts| cuts + 1));
    world().network.notify();
    wait.await;
    lines
        .iter()
        .for_each(|line| line.cuts.update(|cuts| cuts - 1));
    world().network.notify();
}

/// Separates one node, one zone or a random group from the rest, in one direction or in both.
pub(super) async fn partition() {
    let (one, kind) = (world().any_node(), number(1..=4));
    let is_inside = |node: &Node| match kind {
        1 => node.shape.zone == one.shape.zone,
        2 => node.index == one.index || chance(40),
        _ => node.index == one.index,
    };
    let inside = Vec::from_iter(world().nodes().into_iter().map(is_inside));
    let (outgoing, incoming) = pick(&[(true, true), (true, true), (true, false), (false, true)]);
    cut(|from, to| match (inside[from.index], inside[to.index]) {
        (true, false) => outgoing,
        (false, true) => incoming,
        _ => false,
    })
    .await;
}

/// Cuts arbitrary lines, so that nodes disagree about who is reachable.
pub(super) async fn cut_some() {
    cut(|_, _| chance(25)).await;
}

/// Slows down the uplink of one node.
pub(super) async fn slow_down() {
    let node = world().any_node();
    let (delay_ms, rate) = (number(0..=pick(&[100, 1_500])), number(30..=1_000));
    let lines = choose(&format!("{delay_ms} ms more, {rate} kB/s"), |from, _| {
        from.index == node.index
    });
    for line in &lines {
        line.delay_ms.update(|ms| ms + delay_ms);
        line.bytes_per_ms.set(Some(rate));
    }
    let_fault_last().await;
    for line in &lines {
        line.delay_ms.update(|ms| ms - delay_ms);
        line.bytes_per_ms.set(None);
    }
}

pub(super) async fn reset_connections() {
    for _ in 0..number(1..=8) {
        for line in choose("reset", |_, _| chance(40)) {
            line.resets.update(|resets| resets + 1);
        }
        world().network.notify();
        random::sleep(1..=600).await;
    }
}
