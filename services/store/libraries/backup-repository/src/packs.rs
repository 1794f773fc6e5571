//! The pack file format: concatenated encrypted pieces, an encrypted list of those pieces, and the
//! list's length in four bytes. Packs written by release 0.2 have no list.

use crate::Result;
use crate::files::{Files, PACKS, decode, encode, id_of_name};
use crate::secret::{Format, Id, Secret, TAG_BYTES};
use serde::{Deserialize, Serialize};
use std::collections::HashSet;

/// The maximum plaintext size of a piece. Even the part list of the largest object fits.
pub(crate) const PIECE_BYTES_MAX: u64 = 128 << 20;
/// A pack is written when it reaches this size or [`PIECES_MAX`] pieces.
const PACK_BYTES: usize = 32 << 20;
const PIECES_MAX: usize = 16_384;
const LIST_BYTES_MAX: u64 = 1 << 20;
/// The most that a piece adds to the list at the end of a pack, and the size of all the rest.
const LIST_ENTRY_BYTES_MAX: u64 = 40;
const LIST_OVERHEAD_BYTES_MAX: u64 = 256;
/// The label from which the encryption key for piece lists is derived.
const LIST_KEY: &str = "the pieces of a pack";

/// A prefix of the BLAKE3 hash of a pack's file.
pub(crate) type PackName = [u8; 16];
/// A release 0.2 index entry: a pack name, and its pieces with their plaintext lengths.
type FirstFormatEntry = (PackName, Vec<(Id, u32)>);

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Piece {
    pub(crate) id: Id,
    /// The stored size in bytes.
    pub(crate) bytes: u32,
    /// Whether the piece must be stored in two packs.
    pub(crate) is_doubled: bool,
}

/// A pack's index entry.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Pack {
    pub(crate) name: PackName,
    pub(crate) format: Format,
    /// The pack file's size.
    pub(crate) bytes: u64,
    pub(crate) pieces: Vec<Piece>,
}

impl Pack {
    /// Decodes the packs listed in an index file.
    pub(crate) fn from_index(format: Format, content: &[u8]) -> Result<Vec<Self>> {
        if format == Format::Second {
            return decode(content);
        }
        let packs: Vec<FirstFormatEntry> = decode(content)?;
        Ok(packs.into_iter().map(Self::from_first_format).collect())
    }

    /// Decodes as many packs as possible from a damaged release 0.2 index. A wrong entry does no
    /// harm, because each piece is authenticated when it is read.
    pub(crate) fn salvage_index(content: &[u8]) -> Vec<Self> {
        let mut packs = Vec::new();
        let mut rest = postcard::take_from_bytes::<u64>(content).map_or(&[][..], |(_, rest)| rest);
        while let Ok((entry, next)) = postcard::take_from_bytes(rest) {
            packs.push(Self::from_first_format(entry));
            rest = next;
        }
        packs
    }

    fn from_first_format((name, pieces): FirstFormatEntry) -> Self {
        let pieces = pieces.into_iter().map(|(id, length)| Piece {
            id,
            bytes: length.saturating_add(TAG_BYTES),
            is_doubled: false,
        });
        let pieces: Vec<Piece> = pieces.collect();
        Self {
            name,
            format: Format::First,
            bytes: pieces.iter().map(|piece| u64::from(piece.bytes)).sum(),
            pieces,
        }
    }

    /// Reads the list at the end of a pack's file. `None` if it is missing or damaged.
    pub(crate) fn from_file(files: &Files, file: &str, bytes: u64) -> Result<Option<Self>> {
        let pieces = read_list(files, file, bytes, LIST_BYTES_MAX)?;
        let with_name = |pieces| {
            let name = hex::decode(file.rsplit('/').next()?).ok()?;
            Some(Self {
                name: name.try_into().ok()?,
                format: Format::Second,
                bytes,
                pieces,
            })
        };
        Ok(pieces.and_then(with_name))
    }

    pub(crate) fn summary(&self) -> PackSummary {
        let doubled = self.pieces.iter().filter(|piece| piece.is_doubled);
        PackSummary {
            name: self.name,
            format: self.format,
            bytes: self.bytes,
            pieces: self.pieces.len(),
            doubled_bytes: doubled.map(|piece| u64::from(piece.bytes)).sum(),
        }
    }
}

/// A [`Pack`] without its piece list.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct PackSummary {
    pub(crate) name: PackName,
    pub(crate) format: Format,
    pub(crate) bytes: u64,
    pub(crate) pieces: usize,
    /// The stored size of the pieces that must be in two packs.
    pub(crate) doubled_bytes: u64,
}

impl PackSummary {
    pub(crate) fn file(&self) -> String {
        let [first, ..] = self.name;
        format!("{PACKS}/{first:02x}/{}", hex::encode(self.name))
    }

    /// Reads the list at the end of the pack's file. `None` if it is missing or damaged.
    pub(crate) fn read_pieces(&self, files: &Files) -> Result<Option<Vec<Piece>>> {
        let length = self.pieces as u64 * LIST_ENTRY_BYTES_MAX + LIST_OVERHEAD_BYTES_MAX;
        let pieces = read_list(files, &self.file(), self.bytes, length)?;
        Ok(pieces.filter(|pieces| pieces.len() == self.pieces))
    }

    pub(crate) fn with_pieces(&self, pieces: &[Piece]) -> Pack {
        Pack {
            name: self.name,
            format: self.format,
            bytes: self.bytes,
            pieces: pieces.into(),
        }
    }
}

/// Builds a pack in memory.
#[derive(Default)]
pub(crate) struct PackWriter {
    bytes: Vec<u8>,
    pieces: Vec<Piece>,
    ids: HashSet<Id>,
}

impl PackWriter {
    pub(crate) fn has(&self, id: &Id) -> bool {
        self.ids.contains(id)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.pieces.is_empty()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.bytes.len() >= PACK_BYTES || self.pieces.len() >= PIECES_MAX
    }

    /// Adds a sealed piece whose content has at most [`PIECE_BYTES_MAX`] bytes.
    pub(crate) fn add(&mut self, id: Id, sealed: &[u8], is_doubled: bool) {
        self.bytes.extend_from_slice(sealed);
        self.ids.insert(id);
        self.pieces.push(Piece {
            id,
            bytes: sealed.len() as u32,
            is_doubled,
        });
    }

    /// Returns the pack and its file contents. The list's random nonce makes the pack name unique.
    pub(crate) fn finish(mut self, secret: &Secret) -> Result<(Pack, Vec<u8>)> {
        let list = secret.seal(&id_of_name(LIST_KEY), &encode(&self.pieces)?)?;
        self.bytes.extend_from_slice(&list);
        self.bytes.extend((list.len() as u32).to_le_bytes());
        let pack = Pack {
            name: name_of(&self.bytes),
            format: Format::Second,
            bytes: self.bytes.len() as u64,
            pieces: self.pieces,
        };
        Ok((pack, self.bytes))
    }
}

/// Reads the piece list in the last `length` bytes of a pack's file of `bytes`.
fn read_list(files: &Files, file: &str, bytes: u64, length: u64) -> Result<Option<Vec<Piece>>> {
    let length = length.min(bytes);
    let tail = files.read_part(file, bytes - length, length)?;
    let parse = |tail: Vec<u8>| {
        let (tail, length) = tail.split_last_chunk()?;
        let start = tail
            .len()
            .checked_sub(u32::from_le_bytes(*length) as usize)?;
        let (key, sealed) = (id_of_name(LIST_KEY), tail.get(start..)?);
        let list = files
            .secret
            .open(Format::Second, &key, sealed, LIST_BYTES_MAX)?;
        decode(&list).ok()
    };
    Ok(tail.and_then(parse))
}

pub(crate) fn name_of(pack: &[u8]) -> PackName {
    let hash = blake3::hash(pack);
    hash.as_bytes().first_chunk().copied().unwrap_or_default()
}
