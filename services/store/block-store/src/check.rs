//! Checks whether a block's bytes match its id. Blocks are read in pieces, so that other calls are
//! served between two pieces.

use crate::disk::DiskFile;
use crate::footer::{FOOTER_BYTES, Footer};
use crate::integrity::FileStamp;
use protocol::block::{BlockId, HashKey};
use rustix::io::Errno;
use std::cell::RefCell;
use tokio::sync::Semaphore;

/// Bytes that are read and hashed at a time. Hashing a piece takes well below a millisecond, also
/// on a slow CPU.
pub(crate) const PIECE_BYTES: usize = 128 * 1024;

/// The result of a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The block matches its id. Its length, and the file's stamp from before it was read.
    Intact(u32, FileStamp),
    /// The block does not match its id; the reason.
    Damaged(&'static str),
    /// Reading the file failed.
    Unreadable(Errno),
}

/// Limits the rate of a check.
pub(crate) trait Throttle {
    /// Called after each piece.
    async fn after(&self, bytes: usize);

    /// Called between two directories or packs.
    async fn between(&self) {
        self.after(0).await;
    }
}

/// Checks at full speed, but yields to other calls after each piece.
pub(crate) struct Unthrottled;

impl Throttle for Unthrottled {
    async fn after(&self, _bytes: usize) {
        tokio::task::yield_now().await;
    }
}

/// Limits how many checks run at a time, and reuses their buffers.
pub(crate) struct Checks {
    turns: Semaphore,
    buffers: RefCell<Vec<Vec<u8>>>,
}

impl Checks {
    /// At most `turns` checks at a time, each with a buffer of [`PIECE_BYTES`].
    pub(crate) fn new(turns: usize) -> Self {
        Self {
            turns: Semaphore::new(turns),
            buffers: RefCell::default(),
        }
    }

    /// Waits for its turn, then checks the file. Returns `None` without a check if `needless()` has
    /// become true while it waited.
    pub(crate) async fn file(
        &self,
        id: &BlockId,
        file: &impl DiskFile,
        throttle: &impl Throttle,
        needless: impl Fn() -> bool,
    ) -> Option<Verdict> {
        let _turn = self.turns.acquire().await;
        if needless() {
            return None;
        }
        let buffer = self.buffers.borrow_mut().pop().unwrap_or_default();
        let (verdict, buffer) = check(id, file, throttle, buffer).await;
        self.buffers.borrow_mut().push(buffer);
        Some(verdict.unwrap_or_else(|verdict| verdict))
    }
}

/// Checks the whole file: footer, length, bytes. Returns the buffer for reuse.
async fn check(
    id: &BlockId,
    file: &impl DiskFile,
    throttle: &impl Throttle,
    buffer: Vec<u8>,
) -> (Result<Verdict, Verdict>, Vec<u8>) {
    let (size, stamp) = match rustix::fs::fstat(file) {
        Ok(stat) => (
            u64::try_from(stat.st_size).unwrap_or(0),
            FileStamp::from(&stat),
        ),
        Err(errno) => return (Err(Verdict::Unreadable(errno)), buffer),
    };
    let Some(length) = size.checked_sub(FOOTER_BYTES as u64) else {
        return (Err(Verdict::Damaged("shorter than its footer")), buffer);
    };
    let (read, mut buffer) = file.read_at(buffer, length, FOOTER_BYTES).await;
    if let Err(errno) = read {
        return (Err(Verdict::Unreadable(errno)), buffer);
    }
    let Some(footer) = Footer::decode(&buffer, id) else {
        return (Err(Verdict::Damaged("its footer is damaged")), buffer);
    };
    if u64::from(footer.length) != length {
        return (Err(Verdict::Damaged("its length is wrong")), buffer);
    }
    let mut hasher = blake3::Hasher::new_keyed(&footer.key.0);
    let mut at = 0;
    while at < length {
        let piece = usize::try_from(length - at).map_or(PIECE_BYTES, |left| left.min(PIECE_BYTES));
        let read;
        (read, buffer) = file.read_at(buffer, at, piece).await;
        match read {
            Err(errno) => return (Err(Verdict::Unreadable(errno)), buffer),
            Ok(()) if buffer.len() != piece => {
                return (Err(Verdict::Damaged("its file is truncated")), buffer);
            }
            Ok(()) => {}
        }
        hasher.update(&buffer);
        at += piece as u64;
        throttle.after(piece).await;
    }
    if hasher.finalize().as_bytes() != &id.0 {
        return (
            Err(Verdict::Damaged("its bytes do not match its id")),
            buffer,
        );
    }
    (Ok(Verdict::Intact(footer.length, stamp)), buffer)
}

/// Whether `bytes` are the block `id`, which was hashed with `key`.
pub(crate) fn matches(id: &BlockId, key: &HashKey, bytes: &[u8]) -> bool {
    blake3::keyed_hash(&key.0, bytes).as_bytes() == &id.0
}
