//! Tells the operator what Ctrl-C on the command line does to the node's job.

use crate::progress::block_signals_in_thread;
use backup_repository::terminating_signals;
use nix::sys::signal::{SigSet, Signal, raise};
use std::io::{Write, stderr};
use std::sync::{Mutex, Once};

const CANCELLED: &str =
    "cancelled; the node stops the command. `trousseau app list` shows what is installed";
const TOO_LATE: &str =
    "too late to cancel: the command continues until the new version is accepted or rolled back";

/// Locked while a signal is handled, so that no trial begins after [`CANCELLED`].
static MAY_CANCEL: Mutex<bool> = Mutex::new(true);

/// Handles SIGINT in a new thread. All other threads must block it.
pub(crate) fn watch() {
    // A process can submit several commands, so this undoes `forbid`.
    let _ = SigSet::from_iter([Signal::SIGTERM, Signal::SIGHUP]).thread_unblock();
    if let Ok(mut may_cancel) = MAY_CANCEL.lock() {
        *may_cancel = true;
    }
    static THREAD: Once = Once::new();
    THREAD.call_once(start_thread);
}

fn start_thread() {
    if !terminating_signals().contains(Signal::SIGINT) {
        return;
    }
    let interrupt = SigSet::from(Signal::SIGINT);
    let _ = interrupt.thread_block();
    std::thread::spawn(move || {
        block_signals_in_thread();
        while let (Ok(signal), Ok(may_cancel)) = (interrupt.wait(), MAY_CANCEL.lock()) {
            let text = if *may_cancel { CANCELLED } else { TOO_LATE };
            // Ctrl-C may have ended the reader of a pipe, too.
            let _ = writeln!(stderr(), "\ntrousseau: {text}");
            if *may_cancel {
                // A shell stops its script only if the signal has ended the command.
                let _ = interrupt.thread_unblock().and_then(|()| raise(signal));
            }
        }
    });
}

/// From now on, no signal from a terminal ends the command.
pub(crate) fn forbid() {
    block_signals_in_thread();
    if let Ok(mut may_cancel) = MAY_CANCEL.lock() {
        *may_cancel = false;
    }
}
