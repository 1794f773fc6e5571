//! A file that an operator sends by ssh: a new system for an appliance, or a server.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use system_files::system_file::SYSTEM_BYTES_MAX;

/// An upload without a new chunk for this long is discarded.
const PAUSE_MAX: Duration = Duration::from_secs(3_600);

pub(crate) struct Upload {
    path: PathBuf,
    /// The file, and its hash so far.
    receiving: Option<(File, blake3::Hasher)>,
    last_chunk: Instant,
}

impl Upload {
    pub(crate) fn new(data: &Path) -> Self {
        Self {
            path: data.join(node_data::PARTIAL_UPLOAD),
            last_chunk: Instant::now(),
            receiving: None,
        }
    }

    /// Writes a chunk. Offset 0 starts a new file, and an empty chunk cancels it.
    pub(crate) fn receive(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        if offset == 0 {
            let mut options = File::options();
            let file = options
                .write(true)
                .create(true)
                .truncate(true)
                .mode(0o600)
                .open(&self.path)?;
            self.receiving = Some((file, blake3::Hasher::new()));
        }
        let next = self
            .receiving
            .take_if(|(_, hasher)| hasher.count() == offset);
        let (mut file, mut hasher) =
            next.ok_or(io::Error::other("another upload is in progress; try again"))?;
        if bytes.is_empty() {
            return Ok(());
        }
        let disk = rustix::fs::fstatvfs(&file)?;
        if offset > SYSTEM_BYTES_MAX.max(disk.f_bavail * disk.f_frsize) {
            return Err(io::Error::other(
                "the file takes more than half of the free space",
            ));
        }
        file.write_all(bytes)?;
        hasher.update(bytes);
        self.last_chunk = Instant::now();
        self.receiving = Some((file, hasher));
        Ok(())
    }

    /// Finishes the upload, and returns the file's path if the hash matches.
    pub(crate) fn complete(&mut self, hash: &[u8; 32]) -> io::Result<&Path> {
        match self.receiving.take() {
            Some((file, hasher)) if hasher.finalize() == *hash => {
                file.sync_all().map(|()| &*self.path)
            }
            _ => Err(io::Error::other(
                "the file is empty or was corrupted in transit; try again",
            )),
        }
    }

    /// Removes the file of an upload that has ended. Returns whether one is in progress.
    pub(crate) fn turn(&mut self) -> bool {
        // `updater` removes a system itself.
        self.receiving
            .take_if(|_| self.last_chunk.elapsed() > PAUSE_MAX || !self.path.exists());
        if self.receiving.is_none() {
            let _ = fs::remove_file(&self.path);
        }
        self.receiving.is_some()
    }
}
