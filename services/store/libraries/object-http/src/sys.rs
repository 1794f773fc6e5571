//! Reserves address space that no memory backs. The only `unsafe` code of this crate.
#![allow(unsafe_code, reason = "mmap has no safe form")]

use rustix::io::Errno;
use rustix::mm::{MapFlags, ProtFlags, mmap_anonymous};
use std::ptr::NonNull;

/// A range of addresses that serve as identifiers; every access faults. It exists as long as the
/// process.
///
/// Slices of it are compared by address and never read. Reading one is a segmentation fault in this
/// process, and `EFAULT` in a system call. So misuse of a slice is an error and never produces
/// wrong bytes.
pub(crate) struct Reservation {
    start: NonNull<u8>,
    bytes: usize,
}

impl Reservation {
    /// Reserves `bytes` of address space. This needs no memory: the kernel accounts nothing for a
    /// private mapping without access (mmap(2)).
    pub(crate) fn new(bytes: usize) -> Result<Self, Errno> {
        let flags = MapFlags::PRIVATE | MapFlags::NORESERVE;
        // SAFETY: the kernel picks the address (no hint, not FIXED), so no existing mapping is
        // touched.
        let start =
            unsafe { mmap_anonymous(std::ptr::null_mut(), bytes, ProtFlags::empty(), flags)? };
        let start = NonNull::new(start.cast()).ok_or(Errno::NOMEM)?;
        Ok(Self { start, bytes })
    }

    /// The slice of `length` addresses at offset `from`; empty if that exceeds the reservation.
    pub(crate) fn slice(&self, from: usize, length: usize) -> &'static [u8] {
        if from.checked_add(length).is_none_or(|end| end > self.bytes) {
            return &[];
        }
        // SAFETY: `from` lies within the mapping (just checked), which is one allocation and is
        // never unmapped.
        let start = unsafe { self.start.add(from) };
        // SAFETY: the range is mapped for the rest of the process, nothing else uses it, and it is
        // never written. It is unreadable on purpose. A slice is only a pointer and a length until
        // code reads through it; the compiler may not insert reads (the length could be 0), and our
        // code contains none. An accidental read faults, as intended.
        unsafe { std::slice::from_raw_parts(start.as_ptr(), length) }
    }

    /// The offset of `slice` in the reservation, or `None` if it lies outside. Looks at the address
    /// only.
    pub(crate) fn locate(&self, slice: &[u8]) -> Option<usize> {
        let from = slice.as_ptr().addr().checked_sub(self.start.addr().get())?;
        (from < self.bytes && !slice.is_empty()).then_some(from)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test that fails may panic")]
    use super::*;

    #[test]
    fn reserved_slice_is_recognised_and_unreadable() {
        let reservation = Reservation::new(1 << 40).unwrap();
        let slice = reservation.slice(5 << 20, 4096);
        assert_eq!(reservation.locate(slice), Some(5 << 20));
        assert_eq!(
            reservation.locate(slice.get(100..).unwrap()),
            Some((5 << 20) + 100)
        );
        assert_eq!(reservation.locate(b"ordinary"), None);
        assert!(reservation.slice(1 << 40, 1).is_empty());
        // Simulates hyper writing a placeholder to a descriptor other than our socket.
        let (_reader, writer) = rustix::pipe::pipe().unwrap();
        assert_eq!(rustix::io::write(&writer, slice), Err(Errno::FAULT));
    }
}
