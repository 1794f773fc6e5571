//! The load during the faults: S3 clients on a few keys, and an operator who starts sweeps.

mod archive;
mod client;
pub mod registry;
pub mod uploads;

pub use archive::{ARCHIVE_KEYS_MAX, archive_object};
pub use client::{Client, Precondition};

use crate::history::Value;
use crate::random::{self, chance, index, number, pick};
use crate::world::world;
use protocol::block::PACKED_BYTES_MAX;
use protocol::metadata::INLINE_BYTES_MAX;
use protocol::metadata::request::Sweep;
use std::cell::Cell;
use std::rc::Rc;
use tokio::task::{JoinHandle, spawn_local};

thread_local! {
    /// The number of calls of [`without_writes`] in progress.
    static WRITE_SUSPENSIONS: Cell<u32> = const { Cell::new(0) };
}

/// The running workloads.
pub struct Workloads {
    is_stopped: Rc<Cell<bool>>,
    tasks: Vec<JoinHandle<()>>,
}

/// Starts all workloads.
pub fn start() -> Workloads {
    let mut workloads = Workloads {
        is_stopped: Rc::default(),
        tasks: Vec::new(),
    };
    for _ in 0..world().shape.clients {
        workloads.repeat(use_objects);
    }
    workloads.repeat(archive::use_archive);
    workloads.repeat(sweep);
    workloads
}

impl Workloads {
    /// Repeats `step` until [`Self::stop`]. Each step must sleep.
    pub fn repeat(&mut self, mut step: impl AsyncFnMut() + 'static) {
        let is_stopped = self.is_stopped.clone();
        self.tasks.push(spawn_local(async move {
            while !is_stopped.get() {
                step().await;
            }
        }));
    }

    /// Waits until all steps in progress have ended.
    pub async fn stop(self) {
        self.is_stopped.set(true);
        for task in self.tasks {
            task.await.expect("a workload");
        }
    }
}

/// The S3 clients only read until `during` has completed.
pub async fn without_writes(during: impl Future<Output = ()>) {
    WRITE_SUSPENSIONS.set(WRITE_SUSPENSIONS.get() + 1);
    during.await;
    WRITE_SUSPENSIONS.set(WRITE_SUSPENSIONS.get() - 1);
}

fn are_writes_suspended() -> bool {
    WRITE_SUSPENSIONS.get() > 0
}

/// A value of any kind: inline, packed, a file, or a file that travels in parts. Some values are
/// not new, so that uploads race with the removal of the same blocks.
pub fn any_value() -> Rc<Value> {
    let history = &world().history;
    if let Some(value) = history.recent_value(8).filter(|_| chance(20)) {
        return value;
    }
    let (inline, packed) = (INLINE_BYTES_MAX as u64, PACKED_BYTES_MAX as u64);
    history.new_value(match number(1..=100) {
        1..=40 => number(16..=2_000),
        41..=78 => inline + number(1..=4_000),
        79..=95 => packed + number(1..=4_000),
        // On a slow uplink, the other zones forward these to each other.
        _ => 2 * packed + number(1..=400_000),
    })
}

/// A short burst of requests for one bucket, each through any node.
async fn use_objects() {
    random::sleep(1..=1_500).await;
    let bucket = pick(&world().history.buckets());
    let keys = world().shape.keys;
    let (mut key, mut seen) = (index(keys), None);
    for _ in 0..number(1..=4) {
        // Some clients give up in the middle of a request.
        let patience = random::duration(if chance(5) { 1..=100 } else { 1_000..=6_000 });
        let client = Client::new(world().any_node(), &bucket, patience);
        let first_choice = if are_writes_suspended() { 51 } else { 1 }; // reads only, or all
        // The history has the outcomes.
        let _ = match (number(first_choice..=100), seen.clone()) {
            (1..=25, Some(old)) => client.put(key, &any_value(), Precondition::Is(old)).await,
            (26..=50, Some(old)) => {
                client
                    .copy(key, &old, (key + 1 + index(keys - 1)) % keys)
                    .await
            }
            (1..=25, None) => client.put(key, &any_value(), Precondition::None).await,
            (26..=32, None) => client.put(key, &any_value(), Precondition::Absent).await,
            (33..=42, None) => client.delete(key).await,
            (43..=55, _) => client.head(key).await.map(|value| seen = value),
            (56..=85, _) => client.get(key).await.map(|value| seen = value),
            _ => client.list().await.map(drop),
        };
        if chance(25) {
            (key, seen) = (index(keys), None);
        }
    }
}

/// Without a grace period, only pins, marks and barriers protect the blocks of uploads.
async fn sweep() {
    random::sleep(1..=3_000).await;
    let node = world().any_node();
    let patience = random::duration(1_000..=4_000);
    let swept = tokio::time::timeout(patience, node.ask(Sweep { grace_ms: 0 })).await;
    crate::event!("sweep on {node}: {swept:?}");
}
