//! Measures a service's disk usage, a few files per loop iteration. Files that were deleted and are
//! still open are not seen; only a file system quota limits those.

use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags, fstatfs, openat, statat};
use rustix::io::Errno;
use std::ffi::CStr;
use std::os::fd::{AsFd, OwnedFd};
use std::time::{Duration, Instant};

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The files are scanned this often, and whenever the disk's free space has dropped by the
/// service's remaining allowance.
const SCAN_INTERVAL: Duration = Duration::from_secs(600);
const FILES_PER_ITERATION: usize = 200;
/// Every file counts as at least this size, because even an empty one uses an inode.
const FILE_BYTES_MIN: u64 = 4_096;
/// Deeper nesting counts as exceeding the limit.
const DEPTH_MAX: usize = 256;

pub(crate) struct DiskUse {
    root: OwnedFd,
    pub(crate) mb_max: u32,
    /// The stack of directories being scanned, root first.
    open: Vec<Dir>,
    used_bytes: u64,
    /// The highest free disk space since the last scan began.
    free_bytes: u64,
    next_scan: Instant,
    /// When the next check is due.
    pub(crate) deadline: Instant,
}

impl DiskUse {
    pub(crate) fn new(root: OwnedFd, mb_max: u32) -> Self {
        let now = Instant::now();
        Self {
            root,
            mb_max,
            open: Vec::new(),
            used_bytes: 0,
            free_bytes: 0,
            next_scan: now,
            deadline: now,
        }
    }

    /// Continues the scan. Returns whether the limit is exceeded.
    pub(crate) fn is_exceeded(&mut self, now: Instant) -> bool {
        let bytes_max = u64::from(self.mb_max) << 20;
        if now < self.deadline {
            return false;
        }
        if self.open.is_empty() {
            let free = fstatfs(&self.root).map_or(0, |disk| {
                (disk.f_bfree * disk.f_bsize.unsigned_abs())
                    .saturating_add(disk.f_ffree.saturating_mul(FILE_BYTES_MIN))
            });
            self.free_bytes = self.free_bytes.max(free);
            if self.next_scan <= now
                || self.free_bytes - free > bytes_max.saturating_sub(self.used_bytes)
            {
                (self.used_bytes, self.free_bytes, self.next_scan) = (0, free, now + SCAN_INTERVAL);
                self.open.extend(directory(&self.root, c"."));
            }
        }
        for _ in 0..FILES_PER_ITERATION {
            let _ = self.count_next(); // the service may have removed the file meanwhile
        }
        if self.open.is_empty() {
            self.deadline = now + CHECK_INTERVAL;
        }
        self.used_bytes > bytes_max || self.open.len() > DEPTH_MAX
    }

    fn count_next(&mut self) -> Result<(), Errno> {
        let parent = self.open.last_mut().ok_or(Errno::NOENT)?;
        let Some(Ok(entry)) = parent.read() else {
            self.open.pop();
            return Ok(());
        };
        let (parent, name) = (parent.fd()?, entry.file_name());
        if name == c"." || name == c".." {
            return Ok(());
        }
        let stat = statat(parent, name, AtFlags::SYMLINK_NOFOLLOW)?;
        #[allow(clippy::useless_conversion, reason = "it has 32 bits on aarch64")]
        let links = u64::from(stat.st_nlink).max(1);
        self.used_bytes += (stat.st_blocks.unsigned_abs() * 512 / links).max(FILE_BYTES_MIN);
        if FileType::from_raw_mode(stat.st_mode).is_dir() {
            let child = directory(parent, name)?;
            self.open.push(child);
        }
        Ok(())
    }
}

fn directory(parent: impl AsFd, name: &CStr) -> Result<Dir, Errno> {
    let flags = OFlags::DIRECTORY | OFlags::CLOEXEC | OFlags::NOFOLLOW;
    Dir::new(openat(parent, name, flags, Mode::empty())?)
}
