//! A system that another appliance sends in pieces (`protocol::systems`).

use protocol::systems::{Piece, SignedSystem};
use rustix::fs::{Mode, OFlags, openat};
use std::fs::File;
use std::io;
use std::os::fd::BorrowedFd;
use std::os::unix::fs::FileExt;

/// The pieces that have arrived. Their file has no name, so nothing remains after a restart.
#[derive(Default)]
pub(crate) struct PeerUpload(Option<Receiving>);

struct Receiving {
    system: SignedSystem,
    file: File,
    length: u64,
}

/// The state after a piece.
pub(crate) enum Received {
    /// This number of bytes.
    Part(u64),
    /// The whole file, which is not verified yet.
    All(File),
}

impl PeerUpload {
    pub(crate) fn is_in_progress(&self) -> bool {
        self.0.is_some()
    }

    /// Whether a part of `system` has arrived.
    pub(crate) fn is_receiving(&self, system: &SignedSystem) -> bool {
        self.0
            .as_ref()
            .is_some_and(|upload| upload.system == *system)
    }

    /// Stores a piece in `directory`, if it is the next one. The first piece of another system
    /// discards the earlier pieces. The caller must have limited the length of the system.
    pub(crate) fn receive(
        &mut self,
        directory: BorrowedFd<'_>,
        piece: &Piece,
    ) -> io::Result<Received> {
        let mut upload = match self.0.take_if(|upload| upload.system == piece.system) {
            Some(upload) => upload,
            None if piece.offset > 0 || piece.bytes.is_empty() => return Ok(Received::Part(0)),
            None => {
                let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
                self.0 = None;
                Receiving {
                    system: piece.system.clone(),
                    file: openat(directory, ".", flags, Mode::RUSR)?.into(),
                    length: 0,
                }
            }
        };
        if piece.offset == upload.length {
            upload.file.write_all_at(&piece.bytes, piece.offset)?;
            upload.length += piece.bytes.len() as u64;
        }
        let length = upload.length;
        if length < upload.system.bytes {
            self.0 = Some(upload);
            return Ok(Received::Part(length));
        }
        Ok(Received::All(upload.file))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
    use super::*;
    use std::os::fd::AsFd;

    #[test]
    fn repeated_and_foreign_pieces_do_not_damage_the_file() {
        let path = tempfile::tempdir().unwrap();
        let (directory, mut upload) = (File::open(&path).unwrap(), PeerUpload::default());
        let mut send = |digest: u8, offset, bytes: &[u8]| {
            let system = SignedSystem {
                digest: [digest; 32],
                bytes: 6,
                signer: [0; 32],
                version: String::new(),
            };
            let piece = Piece {
                system,
                offset,
                bytes: bytes.into(),
            };
            match upload.receive(directory.as_fd(), &piece).unwrap() {
                Received::Part(length) => format!("needs {length}"),
                Received::All(file) => io::read_to_string(file).unwrap(),
            }
        };
        assert_eq!(send(2, 0, b"xx"), "needs 2");
        assert_eq!(send(1, 0, b"ab"), "needs 2");
        assert_eq!(send(1, 0, b"ab"), "needs 2");
        assert_eq!(send(1, 4, b"ef"), "needs 2");
        assert_eq!(send(2, 2, b"xx"), "needs 0");
        assert_eq!(send(2, 0, b""), "needs 0");
        assert_eq!(send(1, 0, b""), "needs 2", "a second run resumes");
        assert_eq!(send(1, 2, b"cdef"), "abcdef");
        assert_eq!(send(1, 0, b""), "needs 0");
        assert_eq!(std::fs::read_dir(&path).unwrap().count(), 0);
    }
}
