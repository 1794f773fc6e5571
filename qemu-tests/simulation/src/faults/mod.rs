//! The faults, and their schedule. All stay within what the store promises to survive.
//!
//! To add one, write an async function that injects the fault, waits and undoes it, and list it in
//! [`FAULTS`]. Faults overlap, so the function must expect any state of nodes and lines.

mod disks;
mod lines;
mod machines;
pub mod operator;
mod timed;

pub(crate) use lines::isolate;

use crate::checks::{REPAIR_TIMEOUT, eventually, has_settled};
use crate::shape::Shape;
use crate::world::{now, world};
use crate::{event, random};
use futures_util::future::LocalBoxFuture;
use tokio::task::JoinSet;

/// The maximum number of faults at the same time.
const CONCURRENT_MAX: usize = 3;

/// A kind of fault.
pub struct Fault {
    /// Its name in shapes and traces.
    pub name: &'static str,
    /// Whether a cluster of this shape must survive it.
    pub applies: fn(&Shape) -> bool,
    /// Whether it needs a healthy cluster without other faults.
    pub is_exclusive: bool,
    /// Injects the fault, and returns when it has ended.
    pub run: fn() -> LocalBoxFuture<'static, ()>,
}

const fn fault(
    name: &'static str,
    applies: fn(&Shape) -> bool,
    run: fn() -> LocalBoxFuture<'static, ()>,
) -> Fault {
    Fault {
        name,
        applies,
        is_exclusive: false,
        run,
    }
}

fn always(_: &Shape) -> bool {
    true
}

fn has_peers(shape: &Shape) -> bool {
    shape.nodes.len() > 1
}

fn has_copies(shape: &Shape) -> bool {
    shape.copies > 1
}

fn can_elect(shape: &Shape) -> bool {
    shape.copies > 2
}

/// All kinds of faults.
pub static FAULTS: &[Fault] = &[
    fault("process-crash", always, || {
        Box::pin(machines::crash_process())
    }),
    fault("node-crash", always, || Box::pin(machines::crash_node())),
    fault("power-cut", always, || Box::pin(machines::cut_power())),
    fault(
        "blackout",
        has_peers,
        || Box::pin(machines::cut_all_power()),
    ),
    fault("zone-power-cut", has_peers, || {
        Box::pin(machines::cut_zone_power())
    }),
    fault("blackout-after-write", always, || {
        Box::pin(timed::cut_all_power_after_write())
    }),
    fault("stalled-upload", always, || Box::pin(timed::stall_upload())),
    fault("isolated-reader", has_peers, || {
        Box::pin(timed::isolate_reader())
    }),
    fault("isolated-leader", can_elect, || {
        Box::pin(timed::isolate_leader())
    }),
    fault("held-back-zone", has_copies, || {
        Box::pin(timed::hold_back_zone())
    }),
    fault("pause", always, || Box::pin(machines::pause())),
    fault("clock-jump", always, || Box::pin(machines::jump_clock())),
    fault("partition", has_peers, || Box::pin(lines::partition())),
    fault("cut-lines", has_peers, || Box::pin(lines::cut_some())),
    fault("slow-lines", has_peers, || Box::pin(lines::slow_down())),
    fault("resets", has_peers, || Box::pin(lines::reset_connections())),
    fault("hung-disk", always, || Box::pin(disks::hang())),
    fault("full-disk", always, || Box::pin(disks::fill())),
    fault("small-metadata-disk", always, || {
        Box::pin(disks::fill_metadata())
    }),
    fault("failed-syncs", always, || Box::pin(disks::fail_syncs())),
    fault(
        "damaged-blocks",
        always,
        || Box::pin(disks::damage_blocks()),
    ),
    fault("lost-files", has_copies, || Box::pin(disks::lose_files())),
    fault("operator", always, || Box::pin(operator::act())),
    Fault {
        is_exclusive: true,
        ..fault("old-disk", has_copies, || Box::pin(disks::roll_back()))
    },
];

/// Injects the faults of the shape, and returns when all have ended.
pub async fn run() {
    let shape = &world().shape;
    let end = now() + shape.fault_duration;
    let mut running = JoinSet::new();
    while now() < end {
        random::sleep(100..=4_000).await;
        while running.try_join_next().is_some() {}
        if shape.faults.is_empty() || running.len() >= CONCURRENT_MAX {
            continue;
        }
        let fault = random::pick(&shape.faults);
        let inject = async move {
            event!("fault {} begins", fault.name);
            world()
                .knowledge
                .record_fault(fault.name, (fault.run)())
                .await;
            event!("fault {} ends", fault.name);
        };
        if fault.is_exclusive {
            std::mem::take(&mut running).join_all().await;
            wait_until_healthy().await;
            inject.await;
        } else {
            running.spawn_local(inject);
        }
    }
    running.join_all().await;
}

/// Waits until all services run and all shards have their voters. No fault may be active.
pub async fn wait_until_healthy() {
    let is_healthy = async || match world()
        .members()
        .into_iter()
        .find(|node| !world().knowledge.is_running(node))
    {
        Some(node) => Err(format!("{node} is not running")),
        None => has_settled(world().any_node()).await,
    };
    eventually("every shard gets its voters", REPAIR_TIMEOUT, is_healthy).await;
}

/// Waits as long as a fault lasts: a moment, long enough for an election, or until connections
/// break. Rarely, it lasts until voters are replaced.
pub async fn let_fault_last() {
    random::sleep(match random::number(1..=400) {
        1..=120 => 10..=1_000,
        121..=379 => 1_000..=8_000,
        380..=399 => 20_000..=30_000,
        _ => 310_000..=330_000,
    })
    .await;
}
