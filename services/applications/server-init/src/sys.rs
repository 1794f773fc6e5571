//! sigaction(2) and the registration of a descriptor with tokio, behind safe signatures.
#![allow(unsafe_code, reason = "neither has a safe wrapper")]

use nix::sys::signal::{SigHandler, Signal, signal};
use std::os::fd::OwnedFd;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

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

/// Registers a non-blocking descriptor with the event loop, for reading.
pub(crate) fn register(descriptor: OwnedFd) -> std::io::Result<AsyncFd<OwnedFd>> {
    // SAFETY: the descriptor must stay open and the same until the registration ends. The
    // registration owns it, and no caller replaces it.
    unsafe { AsyncFd::register_with_interest(descriptor, Interest::READABLE) }.map_err(Into::into)
}
