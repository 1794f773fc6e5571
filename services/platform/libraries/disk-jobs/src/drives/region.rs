//! Reads a part of a disk, and fields of what was read, without ever going out of bounds.

use std::fs::File;
use std::os::unix::fs::FileExt;

/// A disk or a partition.
#[derive(Debug, Clone, Copy)]
pub(super) struct Region<'a> {
    file: &'a File,
    start: u64,
    pub(super) bytes: u64,
}

impl<'a> Region<'a> {
    pub(super) fn whole(file: &'a File, bytes: u64) -> Self {
        let start = 0;
        Self { file, start, bytes }
    }

    /// The part of the given range that is inside this region.
    pub(super) fn part(self, at: u64, bytes: u64) -> Self {
        let at = at.min(self.bytes);
        Self {
            file: self.file,
            start: self.start + at,
            bytes: bytes.min(self.bytes - at),
        }
    }

    /// A hash of the first bytes, which have the GUIDs and serial numbers of a table or a file
    /// system.
    pub(super) fn digest(self, key: &[u8; 32]) -> std::io::Result<[u8; 32]> {
        Ok(blake3::keyed_hash(key, &self.read(0, 128 << 10)?).into())
    }

    /// The result is shorter than `bytes` at the end of the region.
    pub(super) fn read(self, at: u64, bytes: usize) -> std::io::Result<Vec<u8>> {
        let part = self.part(at, bytes as u64);
        let mut buffer = vec![0; part.bytes as usize];
        self.file.read_exact_at(&mut buffer, part.start)?;
        Ok(buffer)
    }
}

/// The field of `length` bytes at `at`; empty if it is out of bounds.
pub(super) fn field(bytes: &[u8], at: usize, length: usize) -> &[u8] {
    let rest = bytes.get(at..).unwrap_or_default();
    rest.get(..length).unwrap_or_default()
}

pub(super) fn has(bytes: &[u8], at: usize, magic: &[u8]) -> bool {
    field(bytes, at, magic.len()) == magic
}

/// A little-endian number of at most 8 bytes; 0 if it is out of bounds.
pub(super) fn number(bytes: &[u8], at: usize, length: usize) -> u64 {
    let digits = field(bytes, at, length).iter().rev();
    digits.fold(0, |sum, byte| (sum << 8) | u64::from(*byte))
}

/// Printable text from UTF-16LE.
pub(super) fn utf16(bytes: &[u8]) -> Option<String> {
    let units = bytes.as_chunks().0.iter().copied().map(u16::from_le_bytes);
    super::printable(&String::from_utf16_lossy(&units.collect::<Vec<_>>()))
}
