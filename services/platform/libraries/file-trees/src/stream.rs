//! A tree as a stream of bytes: the format of an application's files in the store.
//!
//! A frame is a length of 4 bytes, little-endian, and that many bytes. Each [`Entry`] is a frame. A
//! regular file continues with a frame for each chunk. An empty frame ends a file, and the tree.
//! Nodes of release 0.3 read this format, so it must never change.

use crate::{CHUNK_BYTES, Entry, Owners, Writer, fill, pieces, walk};
use std::ffi::OsString;
use std::io::{Cursor, Error, ErrorKind, Read, Result};
use std::path::{Path, PathBuf};

/// Larger than any entry or chunk.
const FRAME_BYTES_MAX: u32 = 2 << 20;
/// A frame of this size is a segment of its own, so that a renamed file keeps its segments.
const LARGE_FRAME_BYTES: usize = 32 << 10;
/// The average number of files in a segment of a large directory. A prime, for the hash.
const SEGMENT_FILES: u32 = 23;

/// Passes the stream of a tree to `emit`, in segments of at most about 1 MiB. A change to a file
/// changes only the segments around it, so a backup can store equal segments once.
pub fn encode(root: &Path, owners: Owners, emit: impl FnMut(&[u8]) -> Result<()>) -> Result<()> {
    encode_without(root, owners, &[], emit)
}

/// Like [`encode`], without the `excluded` subtrees, whose paths are relative to `root`.
pub fn encode_without(
    root: &Path,
    owners: Owners,
    excluded: &[PathBuf],
    mut emit: impl FnMut(&[u8]) -> Result<()>,
) -> Result<()> {
    let (mut segment, mut is_full) = (Vec::new(), false);
    let mut add_frame = |bytes: &[u8], is_boundary: bool| {
        let is_large = bytes.len() >= LARGE_FRAME_BYTES;
        if is_boundary || is_large || is_full {
            emit(&segment)?;
            segment.clear();
        }
        segment.extend((bytes.len() as u32).to_le_bytes());
        segment.extend_from_slice(bytes);
        is_full = is_large || segment.len() as u64 >= CHUNK_BYTES;
        Ok(())
    };
    let mut previous = OsString::new();
    walk(root, owners, excluded, |entry, file| {
        let frame = postcard::to_vec(&entry).map_err(Error::other)?;
        add_frame(&frame, is_boundary(previous.as_ref(), entry.path.as_ref()))?;
        previous = entry.path;
        let Some(file) = file else { return Ok(()) };
        pieces(&file).try_for_each(|chunk| add_frame(&chunk?, false))?;
        add_frame(&[], false)
    })?;
    add_frame(&[], false)?;
    emit(&segment)
}

/// Writes the tree in an untrusted stream to the new directory `root`.
pub fn decode(mut stream: impl Read, root: &Path, owners: Owners) -> Result<()> {
    let mut writer = Writer::new(root, owners);
    while let Some(frame) = read_frame(&mut stream)? {
        let entry: Entry = postcard::from_bytes(&frame)
            .map_err(|_| Error::other("an entry of the stream is malformed"))?;
        let chunks = std::iter::from_fn(|| read_frame(&mut stream).transpose());
        writer.add(&entry, |file| fill(file, chunks))?;
    }
    Ok(())
}

/// Reads the concatenation of `parts`, with one of them in memory at a time.
pub fn join(parts: impl Iterator<Item = Result<Vec<u8>>>) -> impl Read {
    let current = Cursor::default();
    Concatenation { parts, current }
}

struct Concatenation<I> {
    parts: I,
    current: Cursor<Vec<u8>>,
}

impl<I: Iterator<Item = Result<Vec<u8>>>> Read for Concatenation<I> {
    fn read(&mut self, buffer: &mut [u8]) -> Result<usize> {
        while self.current.position() == self.current.get_ref().len() as u64
            && let Some(part) = self.parts.next()
        {
            self.current = Cursor::new(part?);
        }
        self.current.read(buffer)
    }
}

/// Whether a segment ends between two entries. Only their paths count, so that a file that grows
/// moves no later boundary.
fn is_boundary(previous: &Path, next: &Path) -> bool {
    let bytes = next.as_os_str().as_encoded_bytes().iter();
    let hash = bytes.fold(0, |hash, byte| {
        (hash * 256 + u32::from(*byte)) % SEGMENT_FILES
    });
    previous != next && (hash == 0 || previous.parent() != next.parent())
}

/// `None` for the empty frame.
fn read_frame(stream: &mut impl Read) -> Result<Option<Vec<u8>>> {
    let mut length = [0; 4];
    stream.read_exact(&mut length)?;
    let length = u32::from_le_bytes(length);
    if length > FRAME_BYTES_MAX {
        return Err(ErrorKind::InvalidData.into());
    }
    let mut bytes = vec![0; length as usize];
    stream.read_exact(&mut bytes)?;
    Ok((length > 0).then_some(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    fn segments(root: &Path) -> Vec<Vec<u8>> {
        let mut all = Vec::new();
        let collect = |segment: &[u8]| {
            all.push(segment.to_vec());
            Ok(())
        };
        encode(root, Owners::Ignored, collect).unwrap();
        all
    }

    #[test]
    fn edit_and_rename_leave_the_other_segments_unchanged() {
        let root = tempfile::tempdir().unwrap();
        let at = |name: &str| root.path().join(name);
        for number in 0..1_000 {
            fs::write(at(&number.to_string()), [1; 100]).unwrap();
        }
        fs::write(at("large"), vec![2; 3 << 19]).unwrap();
        let before = segments(root.path());
        fs::write(at("500"), [3; 200]).unwrap();
        fs::rename(at("large"), at("renamed")).unwrap();
        let mut changed = segments(root.path());
        changed.retain(|segment| !before.contains(segment));
        assert!((30..60).contains(&before.len()));
        assert!((1..=5).contains(&changed.len()) && changed.concat().len() < 1 << 19);
    }

    #[test]
    fn truncated_stream_is_refused() {
        let [source, copies] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        fs::write(source.path().join("file"), "text").unwrap();
        let stream = segments(source.path()).concat();
        for length in 0..=stream.len() {
            let copy = copies.path().join(length.to_string());
            let parts = stream[..length].chunks(3).map(|part| Ok(part.to_vec()));
            let text = decode(join(parts), &copy, Owners::Ignored)
                .map(|()| fs::read_to_string(copy.join("file")).unwrap());
            assert_eq!(text.ok(), (length == stream.len()).then(|| "text".into()));
        }
    }
}
