//! Atomic replacement of a small file on a file system with a journal.

use rustix::io::Errno;
use std::io;

pub use file_trees::atomic::replace;

/// The error number of a failed system call.
pub fn errno(error: io::Error) -> Errno {
    Errno::from_io_error(&error).unwrap_or(Errno::IO)
}
