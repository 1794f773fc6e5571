//! Rows of snapshots: the snapshots of each bucket, and the rows that are preserved for them.

use super::{bucket_of, decode, key, prefix_end};
use crate::Error;
use crate::rows::{ObjectHead, OlderVersion, PartHead};
use protocol::block::BlockRef;
use protocol::metadata::{BucketId, Content, Snapshot};
use serde::{Deserialize, Serialize};

/// A snapshot in the `s` row of its bucket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SnapshotRow {
    pub(crate) snapshot: Snapshot,
    /// The snapshot is deleted and no longer listed, but its rows are still being removed in steps.
    pub(crate) dropped: bool,
}

/// The type letters of the rows that snapshots cover: objects and the parts of completed uploads.
const SNAPSHOT_ROW_TYPES: &[u8] = b"ovncpq";
/// The offset of the original row's type letter in the key of an `h` row.
const LETTER_OFFSET: usize = 17;

/// The bucket of a row that snapshots contain; `None` for other rows.
pub(crate) fn snapshot_bucket_of(row: &[u8]) -> Option<BucketId> {
    let letter = row.first()?;
    SNAPSHOT_ROW_TYPES
        .contains(letter)
        .then(|| bucket_of(row).ok())?
}

/// Whether this row of a snapshot is only reached through the head of an object.
pub(crate) fn is_content_or_part(row: &[u8]) -> bool {
    matches!(row.first(), Some(b'c' | b'p' | b'q'))
}

pub(crate) fn exact_snapshots() -> Vec<u8> {
    key(b'H', None, &[])
}

/// The key prefix of all `s` rows of a shard.
pub(crate) fn all_snapshots() -> Vec<u8> {
    key(b's', None, &[])
}

pub(crate) fn snapshots(bucket: BucketId) -> Vec<u8> {
    key(b's', Some(bucket), &[])
}

/// The key prefix of all `h` rows of a bucket.
pub(crate) fn all_preserved_rows(bucket: BucketId) -> Vec<u8> {
    key(b'h', Some(bucket), &[])
}

/// The key prefix of all `h` rows of a snapshot.
pub(crate) fn preserved_rows(bucket: BucketId, snapshot: u64) -> Vec<u8> {
    key(b'h', Some(bucket), &[&snapshot.to_be_bytes()])
}

/// The key under which a row of the bucket is preserved for a snapshot.
pub(crate) fn preserved(bucket: BucketId, snapshot: u64, row: &[u8]) -> Vec<u8> {
    let mut preserved = preserved_rows(bucket, snapshot);
    preserved.extend(row.first());
    preserved.extend_from_slice(row.get(9..).unwrap_or_default());
    preserved
}

/// Maps the end of the range `from..to`, whose rows share one letter, to a snapshot's `h` rows.
pub(crate) fn preserved_end(bucket: BucketId, snapshot: u64, from: &[u8], to: &[u8]) -> Vec<u8> {
    match from.get(..9) == to.get(..9) {
        true => preserved(bucket, snapshot, to),
        false => prefix_end(preserved(
            bucket,
            snapshot,
            from.get(..9).unwrap_or_default(),
        )),
    }
}

/// The key of the original row.
pub(crate) fn original(preserved: &[u8]) -> Vec<u8> {
    let mut row = Vec::with_capacity(preserved.len());
    row.extend(preserved.get(LETTER_OFFSET));
    row.extend_from_slice(preserved.get(1..9).unwrap_or_default());
    row.extend_from_slice(preserved.get(LETTER_OFFSET + 1..).unwrap_or_default());
    row
}

/// The value of an `h` row: empty if the row did not exist, otherwise a marker byte followed by the
/// value.
pub(crate) fn preserved_value(value: Option<&[u8]>) -> Vec<u8> {
    match value {
        None => Vec::new(),
        Some(value) => [&[1], value].concat(),
    }
}

/// The value of the original row, from the value of its `h` row.
pub(crate) fn original_value(preserved: &[u8]) -> Option<&[u8]> {
    preserved.split_first().map(|(_, value)| value)
}

/// The blocks that a row references.
pub(crate) fn blocks_in(row: &[u8], value: &[u8]) -> Result<Vec<BlockRef>, Error> {
    let content = match row.first() {
        Some(b'o') => decode::<ObjectHead>(value, "object")?.content,
        Some(b'v') => match decode(value, "version")? {
            OlderVersion::Object(head) => head.content,
            OlderVersion::Marker { .. } => None,
        },
        Some(b'c') => Some(decode(value, "content")?),
        Some(b'p') => {
            let part: PartHead = decode(value, "part")?;
            return Ok(part.blocks.unwrap_or_default());
        }
        Some(b'q') => return decode(value, "blocks of a part"),
        _ => None,
    };
    Ok(match content {
        Some(Content::Blocks(blocks)) => blocks,
        _ => Vec::new(),
    })
}
