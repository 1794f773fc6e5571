//! Errors for the operator, in a form that a job can return.

use crate::drives::printable_line;
use protocol::text::os_error;
use serde::{Deserialize, Serialize};
use std::{fmt, io};

/// Why an operation on a drive has failed. A string is the name of the drive or the partition.
#[derive(Debug, thiserror::Error, Serialize, Deserialize)]
pub enum Error {
    /// It is mounted or otherwise claimed. Nothing was written.
    #[error("{0} is in use")]
    InUse(String),
    /// Nothing was written.
    #[error("{0} is write-protected")]
    ReadOnly(String),
    /// The fingerprint differs. Nothing was written.
    #[error("{0} is not the disk that was confirmed, or its contents have changed")]
    Changed(String),
    /// The partitions do not fit. Nothing was written.
    #[error("{0} is too small")]
    TooSmall(String),
    /// The kernel does not list it.
    #[error("{0} is not connected")]
    NotConnected(String),
    /// Reading its contents.
    #[error("cannot read {0}: {1}")]
    Read(String, Cause),
    /// Erasing it, or creating its file system.
    #[error("cannot format {0}: {1}")]
    Format(String, Cause),
    /// Opening or unlocking it.
    #[error("cannot open {0}: {1}")]
    Open(String, Cause),
    /// Mounting, growing or unmounting its file system.
    #[error("{0}")]
    Mount(Cause),
    /// A service has not released it.
    #[error("the disk is still in use")]
    StillInUse,
    /// Opening it to ask for its health.
    #[error("cannot open the disk: {0}")]
    Unreachable(Cause),
    /// It has refused the request for its health, or its logs are damaged.
    #[error("the disk does not report it: {0}")]
    NoHealth(Cause),
}

/// The text of an underlying error. It may come from a job, so it is displayed as one short line.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cause(String);

impl<E: std::error::Error> From<E> for Cause {
    fn from(error: E) -> Self {
        Self(os_error(&error))
    }
}

impl From<Cause> for io::Error {
    fn from(cause: Cause) -> Self {
        Self::other(cause.to_string())
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&printable_line(&self.0))
    }
}
