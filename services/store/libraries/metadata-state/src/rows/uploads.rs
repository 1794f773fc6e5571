//! Rows of multipart uploads and their parts.

use super::{OBJECT_KEY_OFFSET, bucket_of, escaped, key, unescaped};
use crate::Error;
use protocol::block::BlockRef;
use protocol::metadata::{Attributes, BucketId, Checksum, Encryption, Salt};
use serde::{Deserialize, Serialize};

/// If a part has more blocks than this, they have their own row.
pub(crate) const HEAD_BLOCKS_MAX: usize = 8;

/// The longest upload id, in bytes.
pub(crate) const UPLOAD_ID_BYTES_MAX: usize = 128;

/// An upload in progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct UploadRow {
    pub(crate) key: String,
    pub(crate) headers: Vec<(String, String)>,
    pub(crate) checksum: Option<(String, bool)>,
    pub(crate) attributes: Attributes,
    pub(crate) encryption: Option<Encryption>,
    pub(crate) initiated_ms: u64,
}

/// The total part size of a bucket's in-progress uploads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct UploadBytes {
    pub(crate) bytes: u64,
    /// The version of the roster when the count began.
    pub(crate) roster_version: u64,
}

/// A part's metadata; includes its block list if the list is short.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PartHead {
    pub(crate) size: u64,
    pub(crate) etag: String,
    pub(crate) checksum: Option<Checksum>,
    pub(crate) modified_ms: u64,
    pub(crate) salt: Option<Salt>,
    /// `None` if the blocks are in a `q` row.
    pub(crate) blocks: Option<Vec<BlockRef>>,
}

pub(crate) fn upload(bucket: BucketId, upload: &str) -> Vec<u8> {
    key(b'U', Some(bucket), &[upload.as_bytes()])
}

/// The key prefix of all `U` rows of a shard.
pub(crate) fn all_uploads() -> Vec<u8> {
    key(b'U', None, &[])
}

pub(crate) fn upload_bytes(bucket: BucketId) -> Vec<u8> {
    key(b'y', Some(bucket), &[])
}

pub(crate) fn dead_upload(bucket: BucketId, upload: &str) -> Vec<u8> {
    key(b'x', Some(bucket), &[upload.as_bytes()])
}

/// The key prefix of all `x` rows of a shard.
pub(crate) fn dead_uploads() -> Vec<u8> {
    key(b'x', None, &[])
}

/// The bucket and the upload, from the key of a `U` or an `x` row.
pub(crate) fn upload_of(key: &[u8]) -> Result<(BucketId, &str), Error> {
    let damaged = || Error::Damaged("upload id");
    let rest = key.get(1..).unwrap_or_default();
    let (bucket, name) = rest.split_first_chunk::<8>().ok_or_else(damaged)?;
    let name = std::str::from_utf8(name).map_err(|_| damaged())?;
    Ok((BucketId(u64::from_be_bytes(*bucket)), name))
}

/// The key prefix of the `u` rows of all uploads whose object keys start with `prefix`.
pub(crate) fn listed_uploads(bucket: BucketId, prefix: &str) -> Vec<u8> {
    key(b'u', Some(bucket), &[&escaped(prefix)])
}

/// The key prefix of the `u` rows of all uploads of exactly this object key.
pub(crate) fn listed_uploads_of(bucket: BucketId, object_key: &str) -> Vec<u8> {
    key(b'u', Some(bucket), &[&escaped(object_key), &[0, 0]])
}

pub(crate) fn listed_upload(
    bucket: BucketId,
    object_key: &str,
    initiated_ms: u64,
    upload: &str,
) -> Vec<u8> {
    let rest: [&[u8]; 4] = [
        &escaped(object_key),
        &[0, 0],
        &initiated_ms.to_be_bytes(),
        upload.as_bytes(),
    ];
    key(b'u', Some(bucket), &rest)
}

/// The object's key, from the key of a `u` row.
pub(crate) fn key_of_listed_upload(key: &[u8]) -> Result<String, Error> {
    Ok(unescaped(key)?.0)
}

/// The upload id, from the key of a `u` row.
pub(crate) fn upload_of_listed(key: &[u8]) -> Result<&str, Error> {
    let damaged = Error::Damaged("upload in a listing");
    let mut rest = key.get(OBJECT_KEY_OFFSET..).unwrap_or_default();
    loop {
        rest = match rest {
            [0, 0, after @ ..] => {
                let name = after.get(8..).unwrap_or_default();
                return std::str::from_utf8(name).map_err(|_| damaged);
            }
            [_, after @ ..] => after,
            [] => return Err(damaged),
        };
    }
}

/// The key prefix of all parts of an upload. The upload id is length-prefixed, so it cannot match a
/// longer id with the same prefix.
pub(crate) fn parts(bucket: BucketId, upload: &str) -> Vec<u8> {
    // Call validation limits upload ids, so the length fits in a byte.
    let length = u8::try_from(upload.len()).unwrap_or(u8::MAX);
    key(b'p', Some(bucket), &[&[length], upload.as_bytes()])
}

pub(crate) fn part(bucket: BucketId, upload: &str, number: u16) -> Vec<u8> {
    let mut key = parts(bucket, upload);
    key.extend_from_slice(&number.to_be_bytes());
    key
}

pub(crate) fn part_blocks(bucket: BucketId, upload: &str, number: u16) -> Vec<u8> {
    let mut key = part(bucket, upload, number);
    if let Some(letter) = key.first_mut() {
        *letter = b'q';
    }
    key
}

/// The key of the `U` row of a part's upload, from the key of its `p` row.
pub(crate) fn upload_of_part(part: &[u8]) -> Result<Vec<u8>, Error> {
    match part.get(OBJECT_KEY_OFFSET..) {
        Some([_length, name @ .., _, _]) => Ok(key(b'U', Some(bucket_of(part)?), &[name])),
        _ => Err(Error::Damaged("key of a part")),
    }
}

/// The number of a part, from the key of a `p` row.
pub(crate) fn part_number(key: &[u8]) -> Result<u16, Error> {
    match key.last_chunk::<2>() {
        Some(number) => Ok(u16::from_be_bytes(*number)),
        None => Err(Error::Damaged("part number")),
    }
}
