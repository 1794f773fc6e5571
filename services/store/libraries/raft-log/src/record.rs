//! The format of one record.
//!
//! | bytes | field |
//! |---|---|
//! | 0–7 | XXH3 checksum of all following bytes, including the payload |
//! | 8–15 | sequence number, contiguous across segments |
//! | 16–23 | number of the last record that was durable when this one was written |
//! | 24–31 | checksum of the previous record |
//! | 32–35 | length of the payload |
//! | 36–37 | shard |
//! | 38, 39 | kind, magic byte |
//!
//! All numbers are little-endian. Records begin at multiples of [`ALIGNMENT`].

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use xxhash_rust::xxh3::xxh3_64;

pub(crate) const HEADER_BYTES: usize = 40;
pub(crate) const ALIGNMENT: usize = 8;
const MAGIC: u8 = 0xa7;
/// The format version of the records and of [`Checkpoint`].
pub(crate) const VERSION: u32 = 1;

/// A record without its checksum and payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Header {
    pub(crate) number: u64,
    pub(crate) synced: u64,
    pub(crate) previous_checksum: u64,
    pub(crate) shard: u16,
    pub(crate) kind: Kind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// The state of all shards without their entries: a [`Checkpoint`]. The first record of each
    /// segment is one, and so is the last record before a clean shutdown.
    Checkpoint = 1,
    /// An entry: its index in eight bytes, then its data.
    Entry = 2,
    /// Removes a shard's entries from an index on. Payload: the index.
    Truncate = 3,
    /// The shard's vote.
    Vote = 4,
    /// How far the shard's log is committed.
    Committed = 5,
    /// A snapshot replaces all entries up to an index: [`Purged`].
    Snapshot = 6,
    /// Opaque caller data that belongs to no shard.
    Note = 7,
}

/// The state of a shard's log without its entries. Votes and log IDs are opaque to this crate;
/// empty means none.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardState {
    /// The latest vote.
    pub vote: Vec<u8>,
    /// How far the log is known to be committed.
    pub committed: Vec<u8>,
    /// The last purged entry.
    pub purged: Option<Purged>,
    /// The index after the last entry.
    pub next: u64,
    /// How many times the log was truncated. After a gap, this count shows whether a truncation
    /// record was lost, in which case older entries may have been replaced.
    pub truncations: u64,
}

/// The last entry that was purged from the start of a shard's log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Purged {
    /// Its index.
    pub index: u64,
    /// Its log ID.
    pub id: Vec<u8>,
}

impl Purged {
    /// The index of the first entry that may still exist.
    pub(crate) fn first_retained(&self) -> u64 {
        self.index.saturating_add(1)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Checkpoint {
    pub(crate) version: u32,
    pub(crate) segment: u64,
    /// The first segment that is still needed.
    pub(crate) oldest: u64,
    pub(crate) shards: BTreeMap<u16, ShardState>,
    /// The latest [`Kind::Note`].
    pub(crate) note: Vec<u8>,
}

/// A decoded record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Record<'a> {
    pub(crate) header: Header,
    pub(crate) checksum: u64,
    pub(crate) payload: &'a [u8],
    /// The distance to the next record, in bytes.
    pub(crate) length: usize,
}

/// The size of a record with a payload of this size.
pub(crate) fn length(payload_bytes: usize) -> usize {
    (HEADER_BYTES + payload_bytes).next_multiple_of(ALIGNMENT)
}

/// Appends a record to `bytes` and returns its checksum. Returns `None` and appends nothing if the
/// payload is too long.
pub(crate) fn encode(bytes: &mut Vec<u8>, header: Header, payload: &[&[u8]]) -> Option<u64> {
    let payload_bytes: usize = payload.iter().map(|part| part.len()).sum();
    let length_field = u32::try_from(payload_bytes).ok()?;
    let start = bytes.len();
    bytes.reserve(length(payload_bytes));
    bytes.extend_from_slice(&[0; 8]);
    for field in [header.number, header.synced, header.previous_checksum] {
        bytes.extend_from_slice(&field.to_le_bytes());
    }
    bytes.extend_from_slice(&length_field.to_le_bytes());
    bytes.extend_from_slice(&header.shard.to_le_bytes());
    bytes.extend_from_slice(&[header.kind as u8, MAGIC]);
    for part in payload {
        bytes.extend_from_slice(part);
    }
    let checksum = xxh3_64(bytes.get(start + 8..)?);
    bytes
        .get_mut(start..start + 8)?
        .copy_from_slice(&checksum.to_le_bytes());
    bytes.resize(start + length(payload_bytes), 0);
    Some(checksum)
}

/// Reads the header at the start of `bytes` and the length of the payload. Does not verify the
/// checksum.
pub(crate) fn peek(bytes: &[u8]) -> Option<(Header, usize)> {
    let (header, _) = bytes.split_first_chunk::<HEADER_BYTES>()?;
    let [fields @ .., a, b, c, d, e, f, kind, MAGIC] = header else {
        return None;
    };
    let kind = match kind {
        1 => Kind::Checkpoint,
        2 => Kind::Entry,
        3 => Kind::Truncate,
        4 => Kind::Vote,
        5 => Kind::Committed,
        6 => Kind::Snapshot,
        7 => Kind::Note,
        _ => return None,
    };
    let field = |at: usize| -> Option<u64> {
        let bytes = fields.get(at..)?.first_chunk::<8>()?;
        Some(u64::from_le_bytes(*bytes))
    };
    let header = Header {
        number: field(8)?,
        synced: field(16)?,
        previous_checksum: field(24)?,
        shard: u16::from_le_bytes([*e, *f]),
        kind,
    };
    let payload_bytes = u32::from_le_bytes([*a, *b, *c, *d]);
    Some((header, usize::try_from(payload_bytes).ok()?))
}

/// Reads the record at the start of `bytes`, if it is complete and valid. Accepts any bytes.
pub(crate) fn decode(bytes: &[u8]) -> Option<Record<'_>> {
    let (header, payload_bytes) = peek(bytes)?;
    let (checksum, rest) = bytes.split_first_chunk::<8>()?;
    let checksum = u64::from_le_bytes(*checksum);
    let covered = rest.get(..(HEADER_BYTES - 8).checked_add(payload_bytes)?)?;
    if xxh3_64(covered) != checksum {
        return None;
    }
    Some(Record {
        header,
        checksum,
        payload: covered.get(HEADER_BYTES - 8..)?,
        length: length(payload_bytes),
    })
}

/// Splits the payload of an entry or a truncation into the index and the rest.
pub(crate) fn split_index(payload: &[u8]) -> Option<(u64, &[u8])> {
    let (index, rest) = payload.split_first_chunk::<8>()?;
    Some((u64::from_le_bytes(*index), rest))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_record_decodes_unchanged_or_not_at_all(
            payload in proptest::collection::vec(any::<u8>(), 0..300), at: prop::sample::Index, flip in 1_u8..,
        ) {
            let header = Header { number: 7, synced: 5, previous_checksum: 99, shard: 3, kind: Kind::Entry };
            let mut bytes = Vec::new();
            let checksum = encode(&mut bytes, header, &[&payload]).unwrap();
            let length = bytes.len();
            bytes.extend_from_slice(b"behind it");
            let found = decode(&bytes).unwrap();
            prop_assert_eq!(found, Record { header, checksum, payload: &payload, length });
            bytes[at.index(HEADER_BYTES + payload.len())] ^= flip;
            prop_assert_eq!(decode(&bytes), None);
        }
    }
}
