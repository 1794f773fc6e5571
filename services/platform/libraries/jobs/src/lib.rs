//! Jobs: a confined process does one typed task for a more privileged one, and exits.
//!
//! A job has a manifest with a `[job]` table, and a system-call profile. [`Job`] starts it, and the
//! entry point of its role calls [`serve`]. The task and the result travel in a memory file, so
//! neither side waits for the other to read. A job parses foreign bytes, so the process that has
//! started it must not trust its result more than those bytes.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod job;
mod process;
pub mod standalone;
mod task_file;

pub use job::{Grants, Job, Launcher};
pub use process::{Outcome, Process, Request};
pub use task_file::TaskFile;

use manifests::TASK_FILE;
use runtime::Given;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The input of a job. Like its output, it is encoded with postcard.
pub trait Task: Serialize + DeserializeOwned {
    /// The text of the job's manifest.
    const MANIFEST: &'static str;
    /// The result, including the errors of the task itself.
    type Output: Serialize + DeserializeOwned;
}

/// Why a job has no result.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A built-in manifest is invalid.
    #[error(transparent)]
    Manifest(#[from] manifests::ManifestError),
    /// The job would get something that its manifest does not declare.
    #[error("the manifest of {0} does not declare {1}")]
    Undeclared(String, String),
    /// The process was not started.
    #[error("{0} {1}")]
    Start(String, supervision::StartError),
    /// The process has crashed, or was killed.
    #[error("{0} ended: {1}")]
    Ended(String, String),
    /// The task or the result is malformed or too large.
    #[error("the task or the result of a job is invalid")]
    Malformed,
    /// A system call has failed.
    #[error("job: {0}")]
    System(#[from] std::io::Error),
    /// The job did not get the descriptors that it needs.
    #[error(transparent)]
    Given(#[from] runtime::Error),
}

/// The body of a job's process, after it has taken its descriptors from `given`. `work` runs
/// without the start-up calls of the profile.
pub fn serve<T: Task>(given: Given, work: impl FnOnce(T) -> T::Output) -> Result<(), Error> {
    serve_opened(given, |_| (), |task, ()| work(task))
}

/// Like [`serve`], for a device that the job opens itself because open(2) can block. `open` still
/// has the start-up calls, so it must not read from the device.
pub fn serve_opened<T: Task, D>(
    mut given: Given,
    open: impl FnOnce(&T) -> D,
    work: impl FnOnce(T, D) -> T::Output,
) -> Result<(), Error> {
    let file = TaskFile::from(given.descriptor(TASK_FILE)?);
    let supervisor = given.finish()?;
    let task = file.read()?;
    let device = open(&task);
    supervisor.ready("")?;
    file.write(&work(task, device))
}
