//! Support for the deterministic simulation (`qemu-tests/simulation`), in which all work runs on one
//! thread. Without the feature `simulation` it cannot be activated, and compiles to nothing.

use futures_util::future::LocalBoxFuture;
use tokio::task::JoinHandle;

/// The differences between a simulated node and a real one.
#[derive(Clone, Copy)]
pub struct Simulation {
    /// Waits as long as the disk needs for one batch of writes.
    pub wait_for_disk: fn() -> LocalBoxFuture<'static, ()>,
    /// The size of a log segment, in bytes.
    pub segment_bytes: u64,
    /// The number of applied log entries that are kept for followers.
    pub entries_kept_for_followers: u64,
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
