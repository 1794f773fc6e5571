//! unpacker: the jobs that read packages, images and tar archives.
//!
//! [`describe`] starts `archive-reader`, which has no file system. [`unpack`] starts `unpacker`,
//! whose file system is one new directory. Both get their files as read-only descriptors. Their
//! results contain only what the author of those files could choose, and no rights.
#![forbid(unsafe_code)]

mod archives;
mod config;
mod program;
pub mod reader;
mod unpacking;

pub use config::{ImageConfig, PATH, below_root, signal};
pub use program::{Program, add_mount_points};
pub use reader::{Contents, describe};
pub use unpacking::{Image, MANIFEST, Purpose, Unpacked, inspect, run, unpack};

use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io;
use std::path::PathBuf;

/// Why files were not read or unpacked.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file is unreadable or damaged, or the directory cannot be written.
    #[error("{}: {}", .0.display(), .1)]
    Path(PathBuf, io::Error),
    /// The files lack something that the server needs.
    #[error(transparent)]
    Content(Failure),
    /// The job has no result.
    #[error("unpacking failed: {0}")]
    Job(#[from] jobs::Error),
}

/// An error that the job reports.
#[derive(Debug, thiserror::Error, Serialize, Deserialize)]
pub enum Failure {
    /// The file with this index cannot be unpacked.
    #[error("{1}")]
    File(usize, String),
    /// The files of the sandbox cannot be added.
    #[error("{0}")]
    Tree(String),
    /// The image lacks a container's user or group.
    #[error("{0}")]
    Account(String),
    /// A runtime lacks its interpreter.
    #[error("these files have no program {0}; name the interpreter after --")]
    NoInterpreter(String),
}

/// Replies to a job that asks for the file at `index`.
fn open_input(files: &[PathBuf], index: usize) -> jobs::standalone::Reply {
    let file = File::open(files.get(index).ok_or(io::ErrorKind::NotFound)?)?;
    // The descriptor of a directory would lead out of the job's root.
    match file.metadata()?.is_dir() {
        true => Err(rustix::io::Errno::ISDIR.into()),
        false => Ok(Some(file.into())),
    }
}
