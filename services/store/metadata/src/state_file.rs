//! Small files in the data directory, for node-local state.

use rustix::fs::{CWD, Mode, OFlags, openat};
use rustix::io::Errno;
use serde::{Serialize, de::DeserializeOwned};
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use tokio::sync::Mutex;

/// The maximum number of bytes that are read.
const BYTES_MAX: u64 = 64 * 1024;

/// A state file with JSON content.
pub(crate) struct StateFile {
    data_dir: PathBuf,
    name: &'static str,
    writing: Mutex<()>,
}

impl StateFile {
    pub(crate) fn new(data_dir: &Path, name: &'static str) -> Self {
        Self {
            data_dir: data_dir.to_owned(),
            name,
            writing: Mutex::new(()),
        }
    }

    /// The content; `None` if the file does not exist.
    pub(crate) fn read<T: DeserializeOwned>(&self) -> io::Result<Option<T>> {
        let bytes = read(&self.data_dir.join(self.name), BYTES_MAX)?;
        Ok(bytes
            .map(|bytes| serde_json::from_slice(&bytes))
            .transpose()?)
    }

    /// As [`replace`], on another thread. Writes take effect in the order of their calls.
    pub(crate) async fn write(&self, content: &impl Serialize) -> io::Result<()> {
        let bytes = serde_json::to_vec(content)?;
        let _guard = self.writing.lock().await;
        let (data_dir, name) = (self.data_dir.clone(), self.name);
        metadata_raft::simulation::spawn_blocking(move || replace(&data_dir, name, &bytes)).await?
    }
}

/// The first `bytes_max` bytes of a file; `None` if it does not exist.
pub(crate) fn read(path: &Path, bytes_max: u64) -> io::Result<Option<Vec<u8>>> {
    let file = match openat(CWD, path, OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty()) {
        Ok(file) => File::from(file),
        Err(Errno::NOENT) => return Ok(None),
        Err(errno) => return Err(errno.into()),
    };
    let mut bytes = Vec::new();
    file.take(bytes_max).read_to_end(&mut bytes)?;
    Ok(Some(bytes))
}

/// Replaces a file atomically: a power cut leaves the previous content or the new one.
pub(crate) fn replace(data_dir: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let directory = openat(CWD, data_dir, flags, Mode::empty())?;
    Ok(file_trees::atomic::replace(directory.as_fd(), name, bytes)?)
}
