//! Writes a tar archive in the OCI layout. Layers go straight into it, and a failed attempt is
//! overwritten in place, so a pull needs no other file.

use crate::manifest::{Descriptor, Digest};
use ring::digest::{Context, SHA256};
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::FileExt;

const BLOCK_BYTES: u64 = 512;

pub(crate) struct Archive<'a> {
    file: &'a File,
    /// The offset of the next header.
    end: u64,
}

impl<'a> Archive<'a> {
    pub(crate) fn new(file: &'a File) -> Self {
        Self { file, end: 0 }
    }

    pub(crate) fn add(&mut self, name: &str, content: &[u8]) -> io::Result<()> {
        let start = self.reserve(name, content.len() as u64)?;
        self.file.write_all_at(content, start)
    }

    pub(crate) fn add_blob(&mut self, content: &[u8]) -> io::Result<()> {
        self.add(&blob_name(&Digest::of(content)), content)
    }

    pub(crate) fn begin_layer(&mut self, descriptor: &'a Descriptor) -> io::Result<Layer<'a>> {
        Ok(Layer {
            file: self.file,
            start: self.reserve(&blob_name(&descriptor.digest), descriptor.size)?,
            descriptor,
            written: 0,
            hash: Context::new(&SHA256),
        })
    }

    /// Two blocks of zeros end the archive. The padding of members is never written: holes read as
    /// zeros.
    pub(crate) fn finish(mut self) -> io::Result<()> {
        self.file.set_len(self.end + 2 * BLOCK_BYTES)?;
        self.file.rewind()
    }

    /// Writes a header, and returns the offset of the content.
    fn reserve(&mut self, name: &str, bytes: u64) -> io::Result<u64> {
        let mut header = tar::Header::new_gnu();
        header.set_path(name)?;
        header.set_entry_type(tar::EntryType::Regular);
        header.set_mode(0o644);
        header.set_uid(0);
        header.set_gid(0);
        header.set_size(bytes);
        header.set_cksum();
        self.file.write_all_at(header.as_bytes(), self.end)?;
        let start = self.end + BLOCK_BYTES;
        self.end = start + bytes.next_multiple_of(BLOCK_BYTES);
        Ok(start)
    }
}

/// A member whose content arrives in chunks.
pub(crate) struct Layer<'a> {
    file: &'a File,
    start: u64,
    pub(crate) descriptor: &'a Descriptor,
    pub(crate) written: u64,
    hash: Context,
}

impl Layer<'_> {
    /// Writes nothing and returns `false` if the layer would exceed its size.
    pub(crate) fn append(&mut self, chunk: &[u8]) -> io::Result<bool> {
        if chunk.len() as u64 > self.descriptor.size - self.written {
            return Ok(false);
        }
        self.file.write_all_at(chunk, self.start + self.written)?;
        self.hash.update(chunk);
        self.written += chunk.len() as u64;
        Ok(true)
    }

    pub(crate) fn restart(&mut self) {
        self.written = 0;
        self.hash = Context::new(&SHA256);
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.written == self.descriptor.size
    }

    pub(crate) fn is_intact(&self) -> bool {
        self.is_complete() && Digest::finish(self.hash.clone()) == self.descriptor.digest
    }

    pub(crate) fn content(&mut self) -> io::Result<impl Read> {
        self.file.seek(SeekFrom::Start(self.start))?;
        Ok(self.file.take(self.written))
    }
}

fn blob_name(digest: &Digest) -> String {
    format!("blobs/{}", digest.as_str().replace(':', "/"))
}
