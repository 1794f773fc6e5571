//! Sends ranges of block files through hyper without reading their bytes into this process.
//!
//! hyper takes bodies as byte buffers and owns the socket. So a file range enters hyper as a
//! *placeholder*: a slice of unreadable address space. Each file that is being sent has a slot of
//! [`BLOCK_BYTES_MAX`] addresses, and the address identifies the file and the offset. hyper splits
//! and advances the slice like any other and passes it to [`super::socket::Socket`], which
//! recognises the address and calls sendfile(2) instead of write(2).
//!
//! Misuse cannot go unnoticed: copying a placeholder or writing it elsewhere would fault. If a file
//! is too short or the disk cannot read it, the rest of the range is read from a replacement file.
//! This happens at most once.

use crate::blocks::BlockFile;
use crate::sys::Reservation;
use bytes::{Buf, Bytes};
use protocol::block::BLOCK_BYTES_MAX;
use rustix::buffer::spare_capacity;
use rustix::io::Errno;
use std::cell::RefCell;
use std::io;
use std::os::fd::AsFd;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

/// Addresses per slot.
const SLOT_BYTES: usize = BLOCK_BYTES_MAX as usize;

/// The files that one thread is sending.
pub struct Placeholders {
    reservation: Reservation,
    slots: RefCell<Slots>,
}

struct Slots {
    files: Vec<Option<SentFile>>,
    free: Vec<usize>,
}

/// A file that is being sent.
struct SentFile {
    file: Rc<BlockFile>,
    replacement: Replacement,
}

/// Another file with the same bytes, in case this one cannot be read.
enum Replacement {
    Available(ReplacementSource),
    Pending(ReplacementFuture),
    /// The replacement was already used, or could not be fetched.
    Used,
}

/// Fetches another file with the same bytes; `None` if there is none.
pub type ReplacementFuture = Pin<Box<dyn Future<Output = Option<Rc<BlockFile>>>>>;
/// Starts to fetch a replacement. Lazy, to save memory: most files never need a replacement.
pub type ReplacementSource = Box<dyn FnOnce() -> ReplacementFuture>;

impl Placeholders {
    /// Slots for `count` files. Maps address space, so it must run before the service is sealed.
    pub fn new(count: usize) -> io::Result<Rc<Self>> {
        let bytes = count.checked_mul(SLOT_BYTES).ok_or(Errno::NOMEM)?;
        let slots = Slots {
            files: (0..count).map(|_| None).collect(),
            free: (0..count).collect(),
        };
        Ok(Rc::new(Self {
            reservation: Reservation::new(bytes)?,
            slots: RefCell::new(slots),
        }))
    }

    /// Sends the file range behind `slice` on `socket`, as much as possible without waiting; `None`
    /// for an ordinary slice.
    ///
    /// The socket must be non-blocking. A file that is too short or that the disk cannot read is
    /// [`io::ErrorKind::UnexpectedEof`]: see [`Placeholders::poll_replacement`].
    pub fn send(&self, slice: &[u8], socket: impl AsFd) -> Option<io::Result<usize>> {
        let at = self.reservation.locate(slice)?;
        let slots = self.slots.borrow();
        let Some(Some(file)) = slots.files.get(at / SLOT_BYTES) else {
            // Unreachable: a placeholder cannot outlive its range.
            return Some(Err(io::Error::other("placeholder without a file")));
        };
        let mut offset = (at % SLOT_BYTES) as u64;
        runtime::trace::begin(protocol::trace::Side::Asked, "kernel", &"sendfile").over(0, 0);
        loop {
            let file = file.file.as_ref();
            return Some(
                match rustix::fs::sendfile(&socket, file, Some(&mut offset), slice.len()) {
                    Err(Errno::INTR) => continue,
                    Ok(0) => Err(io::ErrorKind::UnexpectedEof.into()),
                    other => other.map_err(reading_error),
                },
            );
        }
    }

    /// Appends bytes of the file range behind `slice` to `out`, for a connection that this process
    /// encrypts; `None` for an ordinary slice. Fails like [`Placeholders::send`].
    pub fn read(&self, slice: &[u8], out: &mut Vec<u8>) -> Option<io::Result<()>> {
        let at = self.reservation.locate(slice)?;
        let slots = self.slots.borrow();
        let Some(Some(file)) = slots.files.get(at / SLOT_BYTES) else {
            return Some(Err(io::Error::other("placeholder without a file")));
        };
        out.reserve_exact(slice.len());
        let offset = (at % SLOT_BYTES) as u64;
        // The capacity may be larger than the range.
        let start_len = out.len();
        let read = loop {
            match rustix::io::pread(&*file.file, spare_capacity(out), offset) {
                Err(Errno::INTR) => {}
                read => break read,
            }
        };
        out.truncate(start_len + slice.len());
        Some(match read {
            Ok(0) => Err(io::ErrorKind::UnexpectedEof.into()),
            other => other.map(drop).map_err(reading_error),
        })
    }

    /// Fetches a replacement for the file behind `slice` after sending failed. `false` if there is
    /// none or it was used before; the caller must then close the connection.
    pub fn poll_replacement(&self, slice: &[u8], context: &mut Context<'_>) -> Poll<bool> {
        let Some(at) = self.reservation.locate(slice) else {
            return Poll::Ready(false);
        };
        let slot = at / SLOT_BYTES;
        // Move the future out, so that the slots are not borrowed while it is polled.
        let Some(mut fetching) = self.take_replacement(slot) else {
            return Poll::Ready(false);
        };
        let polled = fetching.as_mut().poll(context);
        let mut slots = self.slots.borrow_mut();
        let Some(Some(sent)) = slots.files.get_mut(slot) else {
            return Poll::Ready(false);
        };
        match polled {
            Poll::Pending => {
                sent.replacement = Replacement::Pending(fetching);
                Poll::Pending
            }
            Poll::Ready(None) => Poll::Ready(false),
            Poll::Ready(Some(file)) => {
                sent.file = file;
                Poll::Ready(true)
            }
        }
    }

    fn take_replacement(&self, slot: usize) -> Option<ReplacementFuture> {
        let mut slots = self.slots.borrow_mut();
        let sent = slots.files.get_mut(slot)?.as_mut()?;
        match std::mem::replace(&mut sent.replacement, Replacement::Used) {
            Replacement::Available(source) => Some(source()),
            Replacement::Pending(fetching) => Some(fetching),
            Replacement::Used => None,
        }
    }

    /// Whether a replacement for the file behind `slice` is being fetched.
    pub fn is_replacement_pending(&self, slice: &[u8]) -> bool {
        let slot = self.reservation.locate(slice).map(|at| at / SLOT_BYTES);
        let slots = self.slots.borrow();
        let sent = slot.and_then(|slot| slots.files.get(slot)?.as_ref());
        sent.is_some_and(|sent| matches!(sent.replacement, Replacement::Pending(_)))
    }

    /// Whether `slice` is a placeholder.
    pub fn is_placeholder(&self, slice: &[u8]) -> bool {
        self.reservation.locate(slice).is_some()
    }
}

/// Maps file read errors to `UnexpectedEof`: a bad sector, a page that fails fs-verity, a damaged
/// file system or a lost NFS server. Sockets never return these errors.
fn reading_error(errno: Errno) -> io::Error {
    match errno {
        Errno::IO | Errno::UCLEAN | Errno::BADMSG | Errno::STALE => {
            io::ErrorKind::UnexpectedEof.into()
        }
        other => other.into(),
    }
}

/// A range of one block file, as a buffer. Its bytes must not be read; see the module
/// documentation. Closes the file when dropped.
pub struct FileRange {
    placeholders: Rc<Placeholders>,
    slot: usize,
    /// Offsets in the file.
    from: usize,
    to: usize,
}

impl FileRange {
    /// The bytes `from..to` of `file`, a regular file opened for reading;
    /// `replacement` fetches another one if reading fails. `None` if every slot is in use or the
    /// range exceeds a block.
    pub fn new(
        placeholders: &Rc<Placeholders>,
        file: Rc<BlockFile>,
        (from, to): (u32, u32),
        replacement: ReplacementSource,
    ) -> Option<Self> {
        let (from, to) = (usize::try_from(from).ok()?, usize::try_from(to).ok()?);
        if from > to || to > SLOT_BYTES {
            return None;
        }
        let mut slots = placeholders.slots.borrow_mut();
        let slot = slots.free.pop()?;
        let entry = slots.files.get_mut(slot)?;
        *entry = Some(SentFile {
            file,
            replacement: Replacement::Available(replacement),
        });
        drop(slots);
        Some(Self {
            placeholders: placeholders.clone(),
            slot,
            from,
            to,
        })
    }

    /// Reads and consumes at most `bytes_max` of the range, from the replacement if necessary.
    pub(crate) fn poll_read(
        &mut self,
        context: &mut Context<'_>,
        bytes_max: usize,
    ) -> Poll<io::Result<Bytes>> {
        let (files, rest) = (&self.placeholders, self.chunk());
        let (slice, mut bytes) = (rest.get(..bytes_max).unwrap_or(rest), Vec::new());
        while let Some(Err(error)) = files.read(slice, &mut bytes) {
            let is_unreadable = error.kind() == io::ErrorKind::UnexpectedEof;
            if !is_unreadable || !ready!(files.poll_replacement(slice, context)) {
                return Poll::Ready(Err(error));
            }
        }
        self.advance(bytes.len());
        Poll::Ready(Ok(bytes.into()))
    }
}

impl Drop for FileRange {
    fn drop(&mut self) {
        let mut slots = self.placeholders.slots.borrow_mut();
        let sent = slots.files.get_mut(self.slot).and_then(Option::take);
        slots.free.push(self.slot);
        drop(slots);
        // The replacement may own more than a file, so it is dropped after the borrow ends.
        drop(sent);
    }
}

impl Buf for FileRange {
    fn remaining(&self) -> usize {
        self.to - self.from
    }

    fn chunk(&self) -> &[u8] {
        self.placeholders
            .reservation
            .slice(self.slot * SLOT_BYTES + self.from, self.remaining())
    }

    fn advance(&mut self, count: usize) {
        assert!(count <= self.remaining(), "advanced beyond the range");
        self.from += count;
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test that fails may panic")]
    use super::*;
    use std::io::{Read, Write};
    use std::os::unix::net::UnixStream;

    fn file_of(bytes: &[u8]) -> Rc<BlockFile> {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(bytes).unwrap();
        Rc::new(file.into())
    }

    #[test]
    fn placeholder_sends_its_own_file() {
        let placeholders = Placeholders::new(2).unwrap();
        let (ours, mut theirs) = UnixStream::pair().unwrap();
        let range = |bytes, range| FileRange::new(&placeholders, file_of(bytes), range, never());
        let first = range(b"0123456789", (0, 10)).unwrap();
        let mut second = range(b"abcdefghij", (2, 8)).unwrap();
        assert!(range(b"", (0, 0)).is_none(), "all slots taken");
        second.advance(1);
        assert_eq!(
            placeholders.send(second.chunk(), &ours).unwrap().unwrap(),
            5
        );
        assert_eq!(
            placeholders.send(first.chunk(), &ours).unwrap().unwrap(),
            10
        );
        assert!(placeholders.send(b"ordinary", &ours).is_none());
        drop(ours);
        let mut sent = String::new();
        theirs.read_to_string(&mut sent).unwrap();
        assert_eq!(sent, "defgh0123456789");
    }

    fn never() -> ReplacementSource {
        Box::new(|| Box::pin(std::future::ready(None)))
    }

    #[test]
    fn truncated_file_is_replaced_once() {
        let placeholders = Placeholders::new(1).unwrap();
        let (ours, mut theirs) = UnixStream::pair().unwrap();
        let (give, given) = tokio::sync::oneshot::channel();
        let replacement: ReplacementSource = Box::new(|| Box::pin(async { given.await.ok() }));
        let mut range =
            FileRange::new(&placeholders, file_of(b"0123"), (2, 8), replacement).unwrap();
        let sent = placeholders.send(range.chunk(), &ours).unwrap().unwrap();
        range.advance(sent);
        let ended = placeholders.send(range.chunk(), &ours).unwrap();
        assert_eq!(ended.unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
        let mut context = Context::from_waker(std::task::Waker::noop());
        assert!(!placeholders.is_replacement_pending(range.chunk()));
        assert!(
            placeholders
                .poll_replacement(range.chunk(), &mut context)
                .is_pending()
        );
        assert!(placeholders.is_replacement_pending(range.chunk()));
        give.send(file_of(b"0123456")).unwrap();
        let poll = |range: &FileRange| {
            let mut context = Context::from_waker(std::task::Waker::noop());
            placeholders.poll_replacement(range.chunk(), &mut context)
        };
        assert_eq!(poll(&range), Poll::Ready(true));
        let sent = placeholders.send(range.chunk(), &ours).unwrap().unwrap();
        range.advance(sent);
        drop(ours);
        let mut received = String::new();
        theirs.read_to_string(&mut received).unwrap();
        assert_eq!(received, "23456");
        assert_eq!(poll(&range), Poll::Ready(false), "only once");
    }

    #[test]
    fn reading_continues_in_the_replacement() {
        let placeholders = Placeholders::new(1).unwrap();
        let other: ReplacementSource = Box::new(|| Box::pin(async { Some(file_of(b"0123456")) }));
        let mut range = FileRange::new(&placeholders, file_of(b"0123"), (1, 8), other).unwrap();
        let mut context = Context::from_waker(std::task::Waker::noop());
        for expected in [Some("12"), Some("3"), Some("45"), Some("6"), None] {
            let read = range.poll_read(&mut context, 2).map(Result::ok);
            assert_eq!(read, Poll::Ready(expected.map(Bytes::from)));
        }
    }

    #[test]
    fn dropped_range_frees_its_slot() {
        let placeholders = Placeholders::new(1).unwrap();
        let (ours, _theirs) = UnixStream::pair().unwrap();
        for _ in 0..3 {
            let range = FileRange::new(&placeholders, file_of(b"short"), (5, 9), never()).unwrap();
            let error = placeholders
                .send(range.chunk(), &ours)
                .unwrap()
                .unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof);
        }
    }
}
