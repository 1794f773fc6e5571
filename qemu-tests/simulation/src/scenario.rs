//! The steps of one run.

use crate::application::Application;
use crate::workload::registry::Changes;
use crate::workload::uploads::Uploads;
use crate::world::{World, fail, world};
use crate::{absence, checks, faults, setup, status, sys, traffic, workload};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::time::Duration;
use tokio::task::LocalSet;

/// The futures of debug builds need a large stack.
const STACK_BYTES: usize = 256 << 20;
/// The simulation never waits for real time. If it uses no CPU for this long, it is deadlocked.
const IDLE_SECONDS_MAX: u32 = 20;

/// Runs one seed, prints the result, and exits the process.
pub fn run(seed: u64, prints_trace: bool) -> ! {
    // Opened first, so that the simulation's descriptors have the same numbers in each run.
    let statistics = File::open("/proc/self/stat").expect("the statistics of this process");
    // On a new thread, because thread-local state such as the keys of hash maps must not depend on
    // what the process has done before.
    let thread = std::thread::Builder::new().stack_size(STACK_BYTES);
    let thread = thread.spawn(move || {
        sys::activate(seed);
        World::create(seed, prints_trace);
        std::panic::set_hook(Box::new(|panic| fail("no panic", panic)));
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.enable_all().on_thread_start(|| {
            // Use `metadata_raft::simulation::spawn_blocking`.
            println!("FAILED: tokio started a thread, so the run is not deterministic");
            std::process::abort();
        });
        let runtime = runtime.build().expect("the event loop");
        LocalSet::new().block_on(&runtime, steps());
    });
    let thread = thread.expect("the simulation's thread");
    let (mut ticks, mut idle_seconds) = (Vec::new(), 0);
    while !thread.is_finished() {
        std::thread::sleep(Duration::from_secs(1));
        let before = std::mem::replace(&mut ticks, cpu_ticks(&statistics));
        idle_seconds = if ticks == before { idle_seconds + 1 } else { 0 };
        // A trace may wait for its reader.
        if idle_seconds == IDLE_SECONDS_MAX && !prints_trace {
            println!("seed {seed} FAILED: no deadlock\n  the simulation's thread is blocked");
            std::process::abort();
        }
    }
    std::process::exit(1)
}

/// The fields `utime` and `stime` of proc_pid_stat(5).
fn cpu_ticks(statistics: &File) -> Vec<String> {
    let mut bytes = [0; 512];
    statistics
        .read_at(&mut bytes, 0)
        .expect("reading statistics");
    let text = String::from_utf8_lossy(&bytes);
    let after_name = text.rsplit(')').next().unwrap_or_default();
    Vec::from_iter(
        after_name
            .split_whitespace()
            .skip(11)
            .take(2)
            .map(String::from),
    )
}

async fn steps() {
    let status = status::Oracle::start();
    setup::create_cluster().await;
    let (application, uploads) = (Application::install().await, Uploads::prepare().await);
    let changes = Changes::prepare().await;
    let mut clients = workload::start();
    if let Some(changes) = changes {
        clients.repeat(async move || changes.grant_and_revoke().await);
        clients.repeat(async move || changes.run_series().await);
    }
    if let Some(application) = application {
        clients.repeat(async move || application.disturb().await);
        clients.repeat(async move || application.take_snapshot().await);
    }
    if let Some(uploads) = uploads {
        clients.repeat(async move || uploads.upload().await);
    }
    status.watch(&mut clients);
    faults::run().await;
    clients.stop().await;
    checks::check_history();
    if let Some(application) = application {
        application.check_and_stop().await;
    }
    if let Some(uploads) = uploads {
        uploads.check().await;
    }
    if let Some(changes) = changes {
        changes.check().await;
    }
    checks::check_healing().await;
    absence::check().await;
    checks::check_history();
    status.finish().await;
    traffic::check_upload().await;
    checks::check_threads();
    world().finish()
}
