//! sync(2) for a server: flushes its data, and not the disks of the host. The supervisor traps the
//! call, and completes it when this process reports the flush.

use protocol::start::SupervisorMessage;
use runtime::Supervisor;
use rustix::fs::{Mode, OFlags};
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// A file counts as clean if its last change was this long before the previous flush, or before
/// the server's start. The kernel writes changes back after 30 s.
const CLEAN_AGE_S: u64 = 600;
/// A scan is repeated if a file disappears, because it may have been renamed.
const SCANS_MAX: usize = 3;

pub(crate) struct Flusher {
    supervisor: Supervisor,
    data: PathBuf,
    /// A replicated volume is a file system of its own. Other data is on one of the host.
    is_replicated: bool,
    /// When the previous flush or the server began, in seconds since 1970.
    last_flush_s: AtomicU64,
}

impl Flusher {
    pub(crate) fn new(
        supervisor: Supervisor,
        has_containers: bool,
        is_replicated: bool,
    ) -> Arc<Self> {
        Arc::new(Self {
            supervisor,
            data: match has_containers {
                true => containers::volumes(),
                false => "/data".into(),
            },
            is_replicated,
            last_flush_s: (runtime::unix_ms() / 1_000).into(),
        })
    }

    /// Like [`runtime::supervise`], and flushes the data on request.
    pub(crate) async fn supervise(self: &Arc<Self>) -> Result<(), runtime::Error> {
        let handle = |message, _| {
            if message == SupervisorMessage::Flush {
                // In a thread, so that heartbeats continue, unless the process limit is reached.
                let flusher = self.clone();
                let thread = std::thread::Builder::new().spawn(move || flusher.answer());
                if thread.is_err() {
                    self.answer();
                }
            }
            Ok(())
        };
        runtime::supervise_with_handler(&self.supervisor, || true, handle).await
    }

    fn answer(&self) {
        if let Err(error) = self.flush() {
            runtime::error!("sync has failed: {error}"); // sync(2) cannot return an error
        }
        let _ = self.supervisor.flushed();
    }

    fn flush(&self) -> io::Result<()> {
        if !self.data.try_exists()? {
            return Ok(()); // no container has a volume
        }
        let now_s = runtime::unix_ms() / 1_000;
        let last_s = self.last_flush_s.swap(now_s, Ordering::Relaxed);
        let since_s = last_s.min(now_s).saturating_sub(CLEAN_AGE_S);
        if !self.is_replicated && flush_tree(&self.data, since_s).is_ok() {
            return Ok(());
        }
        // Also the only way to flush a file that this process cannot open.
        Ok(rustix::fs::syncfs(File::open(&self.data)?)?)
    }
}

/// Flushes the files and directories that have changed since `since_s`. Flushing a clean file would
/// still cost a request to the disk.
fn flush_tree(root: &Path, since_s: u64) -> io::Result<()> {
    for _ in 0..SCANS_MAX {
        let (mut pending, mut is_complete) = (vec![root.to_owned()], true);
        while let Some(path) = pending.pop() {
            match flush_entry(&path, since_s, &mut pending) {
                Err(error) if error.kind() == ErrorKind::NotFound => is_complete = false,
                other => other?,
            }
        }
        if is_complete {
            return Ok(());
        }
    }
    Err(ErrorKind::NotFound.into())
}

/// Adds the entries of a directory to `pending`.
fn flush_entry(path: &Path, since_s: u64, pending: &mut Vec<PathBuf>) -> io::Result<()> {
    let found = path.symlink_metadata()?;
    if found.is_dir() {
        for entry in path.read_dir()? {
            pending.push(entry?.path());
        }
    }
    if (found.is_dir() || found.is_file()) && found.ctime().unsigned_abs() >= since_s {
        // The program may have replaced it with a link or a pipe meanwhile.
        let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        rustix::fs::fsync(rustix::fs::open(path, flags, Mode::empty())?)?;
    }
    Ok(())
}
