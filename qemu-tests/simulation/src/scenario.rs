//! The steps of one run.

use crate::application::Application;
use crate::workload::uploads::Uploads;
use crate::world::{World, fail, world};
use crate::{checks, faults, setup, status, sys, workload};
use tokio::task::LocalSet;

/// The futures of debug builds need a large stack.
const STACK_BYTES: usize = 256 << 20;

/// Runs one seed, prints the result, and exits the process.
pub fn run(seed: u64, prints_trace: bool) -> ! {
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
    let _ = thread.expect("the simulation's thread").join();
    std::process::exit(1)
}

async fn steps() {
    let status = status::Oracle::start();
    setup::create_cluster().await;
    let (application, uploads) = (Application::install().await, Uploads::prepare().await);
    let mut clients = workload::start();
    if let Some(application) = application {
        clients.repeat(async move || application.disturb().await);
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
    checks::check_healing().await;
    checks::check_history();
    status.finish().await;
    checks::check_threads();
    world().finish()
}
