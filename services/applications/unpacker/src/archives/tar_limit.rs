//! Limits how much the `tar` crate reads between two entries. That crate keeps pax headers, long
//! names and sparse file maps in memory, whatever their size.

use std::cell::Cell;
use std::io::{self, Error, ErrorKind, Read, Seek, SeekFrom};

/// The maximum size of all headers of one entry, plus any content of the previous entry that was
/// neither read nor skipped by a seek.
const HEADERS_BYTES_MAX: usize = 1 << 20;

/// The bytes that may still be read; `None` within the content of an entry.
#[derive(Default)]
pub(super) struct HeaderLimit(Cell<Option<usize>>);

/// The input of an archive with a [`HeaderLimit`].
pub(super) struct LimitedReader<'a, R>(R, &'a HeaderLimit);

impl HeaderLimit {
    /// An archive whose entries must be read through [`HeaderLimit::apply`].
    pub(super) fn archive<R: Read>(&self, input: R) -> tar::Archive<LimitedReader<'_, R>> {
        tar::Archive::new(LimitedReader(input, self))
    }

    /// Applies the limit to `entries`. Headers beyond the limit fail with
    /// [`ErrorKind::FileTooLarge`].
    pub(super) fn apply<I: Iterator>(&self, mut entries: I) -> impl Iterator<Item = I::Item> {
        std::iter::from_fn(move || {
            self.0.set(Some(HEADERS_BYTES_MAX));
            let entry = entries.next();
            self.0.set(None);
            entry
        })
    }
}

impl<R: Read> Read for LimitedReader<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Self(input, HeaderLimit(left)) = self;
        let count = input.read(buffer)?;
        if let Some(before) = left.get() {
            left.set(Some(before.checked_sub(count).ok_or_else(|| {
                let why =
                    format!("the headers of an entry have more than {HEADERS_BYTES_MAX} bytes");
                Error::new(ErrorKind::FileTooLarge, why)
            })?));
        }
        Ok(count)
    }
}

impl<R: Seek> Seek for LimitedReader<'_, R> {
    fn seek(&mut self, position: SeekFrom) -> io::Result<u64> {
        self.0.seek(position)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tar::{EntryType, Header};

    #[test]
    fn endless_header_fails_and_large_content_does_not() {
        for (kind, expected) in [
            (EntryType::XHeader, Err(ErrorKind::FileTooLarge)),
            (EntryType::GNULongName, Err(ErrorKind::FileTooLarge)),
            (EntryType::GNULongLink, Err(ErrorKind::FileTooLarge)),
            (EntryType::Regular, Ok(4 << 20)),
        ] {
            let mut header = Header::new_gnu();
            header.set_entry_type(kind);
            header.set_size(1 << 40);
            header.set_cksum();
            let limit = HeaderLimit::default();
            let mut archive = limit.archive(header.as_bytes().chain(io::repeat(b'a')));
            let entry = limit.apply(archive.entries().unwrap()).next().unwrap();
            let read = entry.and_then(|entry| io::copy(&mut entry.take(4 << 20), &mut io::sink()));
            assert_eq!(read.map_err(|error| error.kind()), expected, "{kind:?}");
        }
    }
}
