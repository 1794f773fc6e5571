//! Keeps an application from writing while the installer copies its data.

use crate::operations::POLL_INTERVAL;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::atomic::{AtomicU32, Ordering};
use tokio::sync::RwLock;
use tokio::time::sleep;

/// The program does not start or resume while this file of the root filesystem is locked.
pub const PAUSE_FILE: &str = ".orders/pause";
/// Each attempt to suspend the processes waits twice as long, 13 s in all.
const ATTEMPTS: u32 = 8;

/// The start of a process holds this for reading, and a pause for writing.
pub(crate) static STARTS: RwLock<()> = RwLock::const_new(());
static COUNT: AtomicU32 = AtomicU32::new(0);

/// Returns when [`PAUSE_FILE`] is not locked.
pub async fn wait_while_paused() {
    while File::open(PAUSE_FILE).is_ok_and(|file| file.try_lock_shared().is_err()) {
        sleep(POLL_INTERVAL).await;
    }
}

/// The number of pauses that have begun.
pub(crate) fn count() -> u32 {
    COUNT.load(Ordering::Relaxed)
}

/// Returns when all other processes are suspended. They resume when [`PAUSE_FILE`] is unlocked, so
/// also if the installer is killed. `admission` is held until then.
pub(crate) async fn begin(admission: Option<Rc<()>>) -> io::Result<()> {
    let starts = STARTS.write().await;
    COUNT.fetch_add(1, Ordering::Relaxed);
    for attempt in 0..ATTEMPTS {
        signal_all(Signal::SIGSTOP);
        sleep(POLL_INTERVAL * (1 << attempt)).await;
        if are_all_suspended().unwrap_or(false) {
            tokio::task::spawn_local(async move {
                wait_while_paused().await;
                signal_all(Signal::SIGCONT);
                drop((starts, admission));
            });
            return Ok(());
        }
        // A parent in vfork(2) cannot stop until its child has run.
        signal_all(Signal::SIGCONT);
        sleep(POLL_INTERVAL).await;
    }
    Err(io::Error::other(
        "its containers cannot be paused; use --restart-all",
    ))
}

fn signal_all(signal: Signal) {
    // Only in the sandbox's own PID namespace does this reach nothing but the containers.
    if rustix::process::getpid().is_init() {
        let _ = kill(Pid::from_raw(-1), signal); // fails if none is running
    }
}

/// A thread stops only after its current write has finished.
fn are_all_suspended() -> io::Result<bool> {
    for process in other_tasks("/proc".as_ref())? {
        for thread in other_tasks(&process.join("task"))? {
            // proc_pid_stat(5): the state follows the name, which can contain any byte.
            let stat = fs::read(thread.join("stat"))?;
            let fields = stat.rsplit(|byte| *byte == b')').next();
            if !matches!(fields, Some([b' ', b'T' | b't' | b'Z' | b'X', ..])) {
                return Ok(false);
            }
        }
    }
    Ok(true)
}

/// The numbered entries of a directory in `/proc`, except for this process.
fn other_tasks(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut all = Vec::new();
    for entry in directory.read_dir()? {
        let entry = entry?;
        if let Ok(2_u32..) = entry.file_name().to_string_lossy().parse() {
            all.push(entry.path());
        }
    }
    Ok(all)
}
