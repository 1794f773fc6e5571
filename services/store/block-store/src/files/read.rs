//! Reads and verifies block files for clients, other nodes and the scrub. A damaged file is
//! quarantined.

use crate::check::{Checks, Throttle, Unthrottled, Verdict, matches_id};
use crate::data_dir::{DATA_DIRECTORY, DiskNumber, is_file};
use crate::disk::{Disk, DiskFile};
use crate::files::Files;
use crate::footer::{FOOTER_BYTES, Footer};
use crate::integrity::FileStamp;
use crate::limits::length_mismatch;
use crate::pins::LocalId;
use protocol::block::{BLOCK_BYTES_MAX, BlockError, BlockId, BlockRef, HashKey};
use protocol::text::os_error;
use rustix::fs::Stat;
use rustix::io::Errno;
use std::os::fd::{AsFd, OwnedFd};

/// The maximum number of attempts to open a file that keeps changing while it is checked.
const OPEN_ATTEMPTS_MAX: usize = 3;

/// The file of a block, and its metadata when it was opened.
pub(super) struct OpenFile {
    pub(super) disk: DiskNumber,
    pub(super) file: OwnedFd,
    pub(super) stat: Stat,
}

impl<D: Disk> Files<D> {
    /// Reads a whole block and its hash key, and checks it against its id. A damaged block is
    /// quarantined.
    pub(crate) async fn read_block(&self, id: &BlockId) -> Result<(HashKey, Vec<u8>), BlockError> {
        if self.packs.locate(id)?.is_some() {
            return self.packs.read_by_id(id).await;
        }
        self.read_file(id, self.find(id).await?).await
    }

    /// Like [`Files::read_block`], for one open file of the block.
    pub(super) async fn read_file(
        &self,
        id: &BlockId,
        OpenFile { disk, file, stat }: OpenFile,
    ) -> Result<(HashKey, Vec<u8>), BlockError> {
        let file = self.adopt(disk, file);
        let bytes_max = BLOCK_BYTES_MAX as usize + FOOTER_BYTES;
        let size = usize::try_from(stat.st_size).map_or(bytes_max, |size| size.min(bytes_max));
        let (read, mut bytes) = file.read_at(Vec::new(), 0, size).await;
        let damaged = |reason| Some(Verdict::Damaged(reason));
        let verdict = match read {
            Err(errno) => Some(Verdict::Unreadable(errno)),
            Ok(()) => {
                let length = bytes.len().saturating_sub(FOOTER_BYTES);
                let footer = Footer::decode(bytes.get(length..).unwrap_or_default(), id);
                bytes.truncate(length);
                match footer {
                    Some(footer) if footer.length as usize != length => {
                        damaged("its length does not match its footer")
                    }
                    Some(footer) if matches_id(id, &footer.key, &bytes) => {
                        let mut cache = self.shared.check_cache.borrow_mut();
                        cache.insert(id, FileStamp::from(&stat));
                        return Ok((footer.key, bytes));
                    }
                    Some(_) => damaged("checksum mismatch"),
                    None => damaged("its footer is damaged"),
                }
            }
        };
        let result = self.apply_verdict(id, &file, verdict);
        Err(result.err().unwrap_or(BlockError::NoSuchBlock))
    }

    /// Opens the block read-only. The file was verified against its id and has not changed since.
    pub(crate) async fn open(&self, block: &BlockRef) -> Result<(u32, OwnedFd), BlockError> {
        for _ in 0..OPEN_ATTEMPTS_MAX {
            let OpenFile { file, stat, .. } = self.find(&block.id).await?;
            let is_checked = || self.is_checked(&block.id, &stat);
            if !is_checked() {
                // The check opens the file separately, so that the reader has its own offset and
                // read-ahead.
                self.check(&block.id, &Unthrottled).await?;
            }
            // If this test fails, the file was replaced or modified during the check: retry.
            if is_checked() {
                let length = stat.st_size - FOOTER_BYTES as i64;
                if length == i64::from(block.length) {
                    return Ok((block.length, file));
                }
                return Err(length_mismatch(length, block.length));
            }
        }
        let local_id = LocalId::ById(block.id);
        let reason = "its file keeps changing during reads";
        Err(self.shared.report_damage(local_id, reason))
    }

    /// Opens the file of a block, and returns it with its current metadata.
    pub(super) async fn find(&self, id: &BlockId) -> Result<OpenFile, BlockError> {
        self.inspect(id, self.shared.data_dir.open_block(id).await)
    }

    /// Like [`Files::find`], for the file on `disk`.
    pub(super) async fn find_on(
        &self,
        disk: DiskNumber,
        id: &BlockId,
    ) -> Result<OpenFile, BlockError> {
        let opened = self.shared.data_dir.open_block_on(disk, id).await;
        self.inspect(id, opened.map(|file| (disk, file)))
    }

    fn inspect(
        &self,
        id: &BlockId,
        found: Result<(DiskNumber, OwnedFd), Errno>,
    ) -> Result<OpenFile, BlockError> {
        let local_id = LocalId::ById(*id);
        let found = found.and_then(|(disk, file)| {
            rustix::fs::fstat(&file).map(|stat| OpenFile { disk, file, stat })
        });
        match found {
            Ok(OpenFile { file, stat, .. }) if !is_file(&stat) => {
                let damaged = self.shared.report_damage(local_id, "not a regular file");
                self.quarantine(id, file);
                Err(damaged)
            }
            Ok(found) => Ok(found),
            Err(Errno::NOENT) if self.shared.is_damaged(id) => Err(BlockError::Damaged),
            Err(Errno::NOENT) => Err(BlockError::NoSuchBlock),
            Err(errno) => Err(self.shared.read_error(local_id, errno)),
        }
    }

    /// Whether something other than a regular file occupies the block's path, so that the block
    /// cannot be stored.
    pub(crate) fn is_path_obstructed(&self, id: &BlockId) -> bool {
        let stat = self.shared.data_dir.stat_block(id);
        stat.is_ok_and(|stat| stat.is_some_and(|stat| !is_file(&stat)))
    }

    /// Whether the file was checked recently and has not changed since.
    pub(super) fn is_checked(&self, id: &BlockId, stat: &Stat) -> bool {
        self.shared
            .check_cache
            .borrow()
            .is_checked(id, FileStamp::from(stat))
    }

    /// Checks a block, unless it was checked since its last change. Returns its length. A damaged
    /// block is quarantined.
    pub(crate) async fn check(
        &self,
        id: &BlockId,
        throttle: &impl Throttle,
    ) -> Result<u32, BlockError> {
        let OpenFile { disk, file, stat } = self.find(id).await?;
        let file = self.adopt(disk, file);
        let can_skip = || self.is_checked(id, &stat);
        let checks = file.extra_disk().map_or(&self.checks, |disk| &disk.checks);
        match checks.check_file(id, &file, throttle, can_skip).await {
            None => Ok(u32::try_from(stat.st_size - FOOTER_BYTES as i64).unwrap_or(0)),
            verdict => self.apply_verdict(id, &file, verdict),
        }
    }

    /// Verifies a block on `disk`, bypassing both the page cache and the check cache.
    pub(crate) async fn scrub_block(
        &self,
        disk: DiskNumber,
        id: &BlockId,
        checks: &Checks,
        throttle: &impl Throttle,
    ) -> Result<u32, BlockError> {
        if disk == DATA_DIRECTORY && self.packs.locate(id)?.is_some() {
            return self.scrub_record(id, throttle).await;
        }
        self.scrub_file(disk, id, checks, throttle).await
    }

    pub(super) async fn scrub_file(
        &self,
        disk: DiskNumber,
        id: &BlockId,
        checks: &Checks,
        throttle: &impl Throttle,
    ) -> Result<u32, BlockError> {
        let file = self.adopt(disk, self.find_on(disk, id).await?.file);
        // Best effort: if the kernel ignores the hint, the cached pages are checked instead.
        let _ = rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed);
        let verdict = checks.check_file(id, &file, throttle, || false).await;
        let _ = rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed);
        self.apply_verdict(id, &file, verdict)
    }

    async fn scrub_record(
        &self,
        id: &BlockId,
        throttle: &impl Throttle,
    ) -> Result<u32, BlockError> {
        self.packs.drop_page_cache(id).await;
        let (_, bytes) = self.packs.read_by_id(id).await?;
        self.packs.drop_page_cache(id).await;
        throttle.after_read(bytes.len()).await;
        Ok(u32::try_from(bytes.len()).unwrap_or(u32::MAX))
    }

    fn apply_verdict(
        &self,
        id: &BlockId,
        file: impl AsFd,
        verdict: Option<Verdict>,
    ) -> Result<u32, BlockError> {
        match verdict {
            Some(Verdict::Intact(length, stamp)) => {
                self.shared.check_cache.borrow_mut().insert(id, stamp);
                // An earlier read may have failed.
                self.shared.clear_damage(id);
                Ok(length)
            }
            Some(Verdict::Damaged(reason)) => {
                self.quarantine(id, file);
                Err(self.shared.report_damage(LocalId::ById(*id), reason))
            }
            Some(Verdict::Unreadable(errno)) => {
                // The file stays in place, because the next read may succeed.
                self.shared.check_cache.borrow_mut().remove(id);
                Err(self.shared.read_error(LocalId::ById(*id), errno))
            }
            None => Err(BlockError::NoSuchBlock),
        }
    }

    /// Moves the damaged `file` of block `id` to quarantine, unless it has been replaced in the
    /// meantime.
    fn quarantine(&self, id: &BlockId, file: impl AsFd) {
        self.shared.check_cache.borrow_mut().remove(id);
        match self.shared.data_dir.quarantine_block(id, file) {
            Ok(true) => self.shared.tallies.count_file(id, -1),
            Ok(false) => {}
            Err(errno) => runtime::warn!(
                "cannot quarantine damaged block {id:?}: {}",
                os_error(&errno)
            ),
        }
    }
}
