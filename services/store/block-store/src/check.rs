//! Checks whether a block's bytes match its id. Blocks are read in chunks, so that other tasks can
//! run in between.

use crate::disk::DiskFile;
use crate::footer::{FOOTER_BYTES, Footer};
use crate::integrity::FileStamp;
use protocol::block::{BlockId, HashKey};
use rustix::io::Errno;
use std::cell::RefCell;
use tokio::sync::Semaphore;

/// Bytes that are read and hashed at a time. Hashing a chunk takes well below a millisecond, even
/// on a slow CPU.
pub(crate) const CHUNK_BYTES: usize = 128 * 1024;

/// The maximum number of concurrent first-read checks on one disk. Each uses one buffer.
pub(crate) const CHECKS_MAX: usize = 2;

/// The result of a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The block matches its id. Holds its length, and the file's stamp from before it was read.
    Intact(u32, FileStamp),
    /// The block does not match its id, for the given reason.
    Damaged(&'static str),
    /// Reading the file failed.
    Unreadable(Errno),
}

/// Limits the rate of a check.
pub(crate) trait Throttle {
    /// Called after each chunk.
    async fn after_read(&self, bytes: usize);

    /// Called between two directories or packs.
    async fn between_batches(&self) {
        self.after_read(0).await;
    }
}

/// Checks at full speed, but yields to other calls after each chunk.
pub(crate) struct Unthrottled;

impl Throttle for Unthrottled {
    async fn after_read(&self, _bytes: usize) {
        tokio::task::yield_now().await;
    }
}

/// Limits how many checks run at a time, and reuses their buffers.
#[derive(Debug)]
pub(crate) struct Checks {
    permits: Semaphore,
    buffers: RefCell<Vec<Vec<u8>>>,
}

impl Checks {
    /// At most `permits` checks at a time, each with a buffer of [`CHUNK_BYTES`].
    pub(crate) fn new(permits: usize) -> Self {
        Self {
            permits: Semaphore::new(permits),
            buffers: RefCell::default(),
        }
    }

    /// Acquires a permit, then checks the file. Returns `None` without a check if `can_skip()` has
    /// become true while it waited.
    pub(crate) async fn check_file(
        &self,
        id: &BlockId,
        file: &impl DiskFile,
        throttle: &impl Throttle,
        can_skip: impl Fn() -> bool,
    ) -> Option<Verdict> {
        let _permit = self.permits.acquire().await;
        if can_skip() {
            return None;
        }
        let buffer = self.buffers.borrow_mut().pop().unwrap_or_default();
        let (verdict, buffer) = check(id, file, throttle, buffer).await;
        self.buffers.borrow_mut().push(buffer);
        Some(verdict)
    }
}

/// Checks the whole file: footer, length, bytes. Returns the buffer for reuse.
async fn check(
    id: &BlockId,
    file: &impl DiskFile,
    throttle: &impl Throttle,
    buffer: Vec<u8>,
) -> (Verdict, Vec<u8>) {
    let (size, stamp) = match rustix::fs::fstat(file) {
        Ok(stat) => (
            u64::try_from(stat.st_size).unwrap_or(0),
            FileStamp::from(&stat),
        ),
        Err(errno) => return (Verdict::Unreadable(errno), buffer),
    };
    let Some(length) = size.checked_sub(FOOTER_BYTES as u64) else {
        return (
            Verdict::Damaged("its file is shorter than a footer"),
            buffer,
        );
    };
    let (read, mut buffer) = file.read_at(buffer, length, FOOTER_BYTES).await;
    if let Err(errno) = read {
        return (Verdict::Unreadable(errno), buffer);
    }
    let Some(footer) = Footer::decode(&buffer, id) else {
        return (Verdict::Damaged("its footer is damaged"), buffer);
    };
    if u64::from(footer.length) != length {
        return (
            Verdict::Damaged("its length does not match its footer"),
            buffer,
        );
    }
    let mut hasher = blake3::Hasher::new_keyed(&footer.key.0);
    let mut offset = 0;
    while offset < length {
        let chunk = usize::try_from(length - offset)
            .map_or(CHUNK_BYTES, |remaining| remaining.min(CHUNK_BYTES));
        let read;
        (read, buffer) = file.read_at(buffer, offset, chunk).await;
        match read {
            Err(errno) => return (Verdict::Unreadable(errno), buffer),
            Ok(()) if buffer.len() != chunk => {
                return (Verdict::Damaged("its file is truncated"), buffer);
            }
            Ok(()) => {}
        }
        hasher.update(&buffer);
        offset += chunk as u64;
        throttle.after_read(chunk).await;
    }
    if hasher.finalize().as_bytes() != &id.0 {
        return (Verdict::Damaged("checksum mismatch"), buffer);
    }
    (Verdict::Intact(footer.length, stamp), buffer)
}

/// Whether `bytes` are the block `id`, which was hashed with `key`.
pub(crate) fn matches_id(id: &BlockId, key: &HashKey, bytes: &[u8]) -> bool {
    blake3::keyed_hash(&key.0, bytes).as_bytes() == &id.0
}
