//! sigaction(2), behind a safe signature.
#![allow(unsafe_code, reason = "sigaction(2)")]

use nix::sys::signal::{SigHandler, Signal, signal};

/// Restores the default action of all signals but SIGPIPE, which Rust resets for each child.
///
/// A node that was started by nohup(1), or in the background of a script, ignores some signals, and
/// every program would inherit that. Programs could then not be interrupted, and scripts could not
/// trap those signals.
pub(crate) fn reset_signals() -> nix::Result<()> {
    let skipped = [Signal::SIGKILL, Signal::SIGSTOP, Signal::SIGPIPE];
    for one in Signal::iterator().filter(|one| !skipped.contains(one)) {
        // SAFETY: the default action runs no code of this process.
        unsafe { signal(one, SigHandler::SigDfl) }?;
    }
    Ok(())
}
