//! The row schema: key layout, sort order and values.
//!
//! A key consists of a letter and its fields. Numbers are big-endian, so that they sort by value.
//! The values of rows are encoded with postcard, except for documents that are stored as received.
//!
//! These rows are in shard 0:
//!
//! | letter | fields of the key | row |
//! |---|---|---|
//! | `R` | | [`Registry`] |
//! | `K` | access key | `AccessKey` |
//! | `N` | name of an access key | the access key |
//! | `A` | access key, 0, bucket name | `Rights` |
//! | `a` | bucket name, 0, access key | empty: finds the `A` rows of a bucket |
//! | `B` | bucket name | `Bucket` |
//! | `L` | alias of a bucket | the bucket's name |
//! | `P` | access key | the key's policy, as received |
//! | `S` | bucket, setting kind | the setting's document, as received |
//! | `D` | | [`Layout`](super::Layout): the nodes that store blocks |
//! | `d` | | the number of copies that the founder has chosen for the first layout |
//! | `C` | | `Roster`: the members and the latest former members |
//! | `F` | first 8 bytes of a node's key | [`FormerMember`] |
//! | `I` | hash of a secret | [`Invitation`] |
//! | `O` | | [`Schedule`](super::Schedule): the nodes of each placed service |
//! | `T` | | `BackupTimes`: when the last backups were completed |
//! | `V` | name | `VaultEntry`: a small value with a secret |
//! | `Z` | see [`users`] | users, groups, their keys and sessions |
//! | `M` | | `Vec<KmsKey>`: the SSE-KMS keys; first written when a feature that release 0.1 lacks
//! is used |
//!
//! These rows are in the shard of their bucket or, if they have no bucket, in every shard. Object
//! keys are escaped, except in `o` rows:
//!
//! | letter | fields of the key | row |
//! |---|---|---|
//! | `b` | bucket | [`BucketRow`] |
//! | `o` | bucket, object key | [`ObjectHead`] of the current version, unless it is a delete marker
//! |
//! | `v` | bucket, object key, order descending | [`OlderVersion`]: noncurrent version or delete marker |
//! | `n` | bucket, object key | order of the version `null`, if it is in a `v` row |
//! | `c` | bucket, object key, order | [`Content`] that is too long for the head |
//! | `U` | bucket, upload | [`UploadRow`] of an upload in progress |
//! | `u` | bucket, object key, time, upload | empty: uploads in the order of listings |
//! | `p` | bucket, name length, upload, number | [`PartHead`], also of completed and dead uploads |
//! | `q` | as `p` | the blocks of a part, if there are too many for its head |
//! | `y` | bucket | [`UploadBytes`]: the cached total size of its uploads in progress |
//! | `z` | bucket | `Footprint`: its delete markers, uploads and snapshots, once a user owns it |
//! | `x` | bucket, upload | the numbers of the parts to keep; the others are no longer needed |
//! | `i` | bucket | the phase of its unfinished import |
//! | `t` | bucket, object key | during an import, the key's `Origin` |
//! | `t` | bucket, object key, version | empty: a client has removed this version during an import |
//! | `s` | bucket | `Vec<SnapshotRow>`: its snapshots, the oldest first |
//! | `h` | bucket, snapshot, letter, rest of a key | a row as it was at the snapshot; empty if there was none |
//! | `H` | | empty: [snapshots](super::snapshots) keep nothing that is newer than themselves |
//! | `J` | bucket | the range of its [journal](super::journal), once a backup has started one |
//! | `j` | bucket, number | an entry of the journal: a key that has changed |
//! | `r` | block | the number of objects, parts and preserved rows that reference it |
//! | `g` | time, block | empty: the block had no references at this time |
//! | `k` | block-store | its barrier: the earliest epoch of this store that a witness may contain |
//! | `e` | bucket | `Notification`: the bucket's rules, if it has any |
//! | `W` | webhook | [`Queue`] of events; for the empty name, the first event number for a new
//! queue |
//! | `w` | webhook, 0, number | a queued `Event` |
//!
//! With this layout, one read finds the current version, and a listing of objects reads only
//! objects. Listings read the heads, so long content has its own row. A bucket that never had
//! versions has no `v` and no `n` rows.
//!
//! Invariants:
//!
//! - If a key has an `o` row, none of its `v` rows has a higher order.
//! - If a key has `v` rows but no `o` row, it is deleted, and its first `v` row is the current
//!   delete marker.
//! - A version keeps its order when a newer version is written, so its content stays in the same
//!   `c` row. Only its head moves.
//! - The `c` row of an object of at most [`INLINE_BYTES_MAX`] bytes has inline content.
//! - Every webhook in an `e` row has a `W` row.
//! - A bucket without snapshots has no `h` rows.
//!
//! [`INLINE_BYTES_MAX`]: protocol::metadata::INLINE_BYTES_MAX

mod blocks;
mod cluster;
mod events;
mod snapshots;
mod uploads;
pub(crate) mod users;

pub(crate) use blocks::{
    all_references, barrier, block_of_reference_row, garbage, garbage_from, garbage_of, references,
    references_of,
};
pub(crate) use cluster::{
    FormerMember, Invitation, cluster, former_member, initial_copies, invitation, invitations,
    schedule,
};
pub(crate) use events::{
    Queue, event, event_number, notification, notifications, queue, webhook_of_queue,
};
pub(crate) use snapshots::{
    SnapshotRow, all_preserved_rows, all_snapshots, blocks_in, exact_snapshots, is_content_or_part,
    original, original_value, preserved, preserved_end, preserved_rows, preserved_value,
    snapshot_bucket_of, snapshots,
};
pub(crate) use uploads::{
    HEAD_BLOCKS_MAX, PartHead, UPLOAD_ID_BYTES_MAX, UploadBytes, UploadRow, all_uploads,
    dead_upload, dead_uploads, key_of_listed_upload, listed_upload, listed_uploads,
    listed_uploads_of, part, part_blocks, part_number, parts, upload, upload_bytes, upload_of,
    upload_of_listed, upload_of_part,
};

use crate::Error;

use protocol::bucket_settings::SettingKind;
use protocol::metadata::{
    Attributes, BucketId, BucketUsage, Checksum, Content, Encryption, ObjectLock, STORAGE_CLASS,
    VersionId, Versioning,
};
use protocol::wire;
use serde::de::{DeserializeOwned, Deserializer, SeqAccess, Visitor};
use serde::{Deserialize, Serialize};
use std::fmt;

/// Content with a longer encoding than this, in bytes, has its own row.
pub(crate) const HEAD_CONTENT_BYTES_MAX: usize = 512;
/// Most rows fit into this number of bytes.
const TYPICAL_ROW_BYTES: usize = 256;

/// The counters row in shard 0.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Registry {
    /// Incremented whenever a key, a right or a bucket changes. The first change sets it to 1.
    pub(crate) revision: u64,
    /// The number of the next bucket. All earlier buckets have lower numbers.
    pub(crate) next_bucket: u64,
    /// The number of root keys.
    pub(crate) roots: u32,
    /// The root key that [`protocol::metadata::Change::FirstKey`] returns.
    pub(crate) root: Option<String>,
}

/// A bucket in its own shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BucketRow {
    /// The bucket's name, as in the registry. Needed to repair an interrupted deletion.
    pub(crate) name: String,
    /// `false` if the bucket was found empty and is being deleted. Then it accepts no objects.
    pub(crate) open: bool,
    /// The bucket's usage, updated with each change.
    pub(crate) usage: BucketUsage,
    pub(crate) versioning: Versioning,
    pub(crate) lock: Option<ObjectLock>,
    /// The sequence number (`order`) of the newest version; 0 before the first.
    pub(crate) last_version: u64,
    /// Whether the bucket has notification rules, and so an `e` row.
    pub(crate) notifies: bool,
}

/// The position of a version among the versions of its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Version {
    /// The sequence number: higher for a newer version. 0 for objects that were written before the
    /// bucket had versions.
    pub(crate) order: u64,
    /// Whether this is the version `null`. The id of every other version is its order.
    pub(crate) null: bool,
}

impl Version {
    /// The version of every object in a bucket without versions.
    pub(crate) const UNVERSIONED: Self = Self {
        order: 0,
        null: true,
    };

    pub(crate) fn id(self) -> VersionId {
        match self.null {
            true => VersionId::Null,
            false => VersionId::Number(self.order),
        }
    }
}

/// An object without long content. Listings decode only the first six fields ([`ListedHead`]).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ObjectHead {
    pub(crate) size: u64,
    pub(crate) etag: String,
    pub(crate) modified_ms: u64,
    pub(crate) checksum: Option<Checksum>,
    pub(crate) version: Version,
    pub(crate) headers: Vec<(String, String)>,
    pub(crate) attributes: Attributes,
    pub(crate) encryption: Option<Encryption>,
    /// The client token of the rename that gave the object this key, and the previous key.
    pub(crate) renamed: Option<(String, String)>,
    /// `None` if the content is in a `c` row.
    pub(crate) content: Option<Content>,
}

/// The content of a `v` row.
#[expect(
    clippy::large_enum_variant,
    reason = "values are short-lived and never stored in collections"
)]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum OlderVersion {
    /// A noncurrent version.
    Object(ObjectHead),
    /// A delete marker, current or not.
    Marker { version: Version, modified_ms: u64 },
}

impl OlderVersion {
    pub(crate) fn version(&self) -> Version {
        match self {
            Self::Object(head) => head.version,
            Self::Marker { version, .. } => *version,
        }
    }
}

/// The first fields of an [`OlderVersion`], borrowed from the row.
#[derive(Debug, Deserialize)]
pub(crate) enum ListedOlderVersion<'a> {
    #[serde(borrow)]
    Object(ListedHead<'a>),
    Marker {
        version: Version,
        modified_ms: u64,
    },
}

/// The first fields of an [`ObjectHead`], borrowed from the row.
#[derive(Debug, Deserialize)]
pub(crate) struct ListedHead<'a> {
    pub(crate) size: u64,
    #[serde(borrow)]
    pub(crate) etag: &'a str,
    pub(crate) modified_ms: u64,
    #[serde(borrow)]
    pub(crate) checksum: Option<ListedChecksum<'a>>,
    pub(crate) version: Version,
    #[serde(borrow, deserialize_with = "storage_class")]
    pub(crate) storage_class: Option<&'a str>,
}

/// Finds the storage class among the headers, without copying them.
fn storage_class<'de, D: Deserializer<'de>>(headers: D) -> Result<Option<&'de str>, D::Error> {
    struct Search;
    impl<'de> Visitor<'de> for Search {
        type Value = Option<&'de str>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("headers")
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut headers: A) -> Result<Self::Value, A::Error> {
            let mut found = None;
            // postcard encodes strings as bytes; decoding them as bytes skips UTF-8 validation.
            while let Some((name, value)) = headers.next_element::<(&[u8], &[u8])>()? {
                if name == STORAGE_CLASS.as_bytes() {
                    found = Some(str::from_utf8(value).map_err(serde::de::Error::custom)?);
                }
            }
            Ok(found)
        }
    }
    headers.deserialize_seq(Search)
}

/// A [`Checksum`], borrowed from the row.
#[derive(Debug, Deserialize)]
pub(crate) struct ListedChecksum<'a> {
    #[serde(borrow)]
    pub(crate) algorithm: &'a str,
    pub(crate) composite: bool,
    #[serde(borrow)]
    #[expect(
        dead_code,
        reason = "unused, but it must be decoded to reach the following fields"
    )]
    value: &'a [u8],
}

/// Encodes a row. The types of this project always encode.
pub(crate) fn encode(row: &impl Serialize) -> Result<Vec<u8>, Error> {
    let mut bytes = Vec::with_capacity(TYPICAL_ROW_BYTES);
    wire::append(row, &mut bytes).map_err(|_| Error::Damaged("a row that does not encode"))?;
    Ok(bytes)
}

/// Decodes a row. `what` names the row in the error.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8], what: &'static str) -> Result<T, Error> {
    postcard::from_bytes_exact(bytes).map_err(|_| Error::Damaged(what))
}

/// Decodes the first fields of an `o` or a `v` row, which listings show.
pub(crate) fn decode_listed<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, Error> {
    match postcard::take_from_bytes(bytes) {
        Ok((head, _)) => Ok(head),
        Err(_) => Err(Error::Damaged("object")),
    }
}

/// The first key after all keys that start with `prefix`.
pub(crate) fn prefix_end(mut prefix: Vec<u8>) -> Vec<u8> {
    while let Some(last) = prefix.pop() {
        if last < u8::MAX {
            prefix.push(last + 1);
            return prefix;
        }
    }
    // Only a prefix of 0xFF bytes reaches this line. All keys of this crate start with a letter.
    vec![u8::MAX]
}

/// The first key after `key`.
pub(crate) fn successor(mut key: Vec<u8>) -> Vec<u8> {
    key.push(0);
    key
}

fn key(letter: u8, bucket: Option<BucketId>, rest: &[&[u8]]) -> Vec<u8> {
    let length: usize = rest.iter().map(|part| part.len()).sum();
    let mut key = Vec::with_capacity(9 + length);
    key.push(letter);
    if let Some(bucket) = bucket {
        key.extend_from_slice(&bucket.0.to_be_bytes());
    }
    for part in rest {
        key.extend_from_slice(part);
    }
    key
}

pub(crate) fn registry() -> Vec<u8> {
    key(b'R', None, &[])
}

pub(crate) fn layout() -> Vec<u8> {
    key(b'D', None, &[])
}

pub(crate) fn backup_times() -> Vec<u8> {
    key(b'T', None, &[])
}

pub(crate) fn vault_entry(name: &str) -> Vec<u8> {
    key(b'V', None, &[name.as_bytes()])
}

pub(crate) fn kms_keys() -> Vec<u8> {
    key(b'M', None, &[])
}

pub(crate) fn access_key(id: &str) -> Vec<u8> {
    key(b'K', None, &[id.as_bytes()])
}

pub(crate) fn key_name(name: &str) -> Vec<u8> {
    key(b'N', None, &[name.as_bytes()])
}

/// With an empty bucket name, the key prefix of all rights of this access key.
pub(crate) fn rights(access_key: &str, bucket: &str) -> Vec<u8> {
    key(
        b'A',
        None,
        &[access_key.as_bytes(), &[0], bucket.as_bytes()],
    )
}

/// With an empty access key, the key prefix of all rights on this bucket.
pub(crate) fn rights_by_bucket(bucket: &str, access_key: &str) -> Vec<u8> {
    key(
        b'a',
        None,
        &[bucket.as_bytes(), &[0], access_key.as_bytes()],
    )
}

pub(crate) fn bucket_name(name: &str) -> Vec<u8> {
    key(b'B', None, &[name.as_bytes()])
}

pub(crate) fn alias(name: &str) -> Vec<u8> {
    key(b'L', None, &[name.as_bytes()])
}

pub(crate) fn key_policy(access_key: &str) -> Vec<u8> {
    key(b'P', None, &[access_key.as_bytes()])
}

pub(crate) fn setting(id: BucketId, kind: SettingKind) -> Vec<u8> {
    key(b'S', Some(id), &[&[kind.number()]])
}

/// The key prefix of all settings of a bucket.
pub(crate) fn settings(id: BucketId) -> Vec<u8> {
    key(b'S', Some(id), &[])
}

/// The key prefix of all `S` rows.
pub(crate) fn all_settings() -> Vec<u8> {
    key(b'S', None, &[])
}

/// The kind of a setting, from the key of its `S` row.
pub(crate) fn setting_of(key: &[u8]) -> Result<SettingKind, Error> {
    key.last()
        .and_then(|number| SettingKind::of_number(*number))
        .ok_or(Error::Damaged("setting kind"))
}

pub(crate) fn bucket(id: BucketId) -> Vec<u8> {
    key(b'b', Some(id), &[])
}

pub(crate) fn overhead(id: BucketId) -> Vec<u8> {
    key(b'z', Some(id), &[])
}

pub(crate) fn journal(id: BucketId) -> Vec<u8> {
    key(b'J', Some(id), &[])
}

pub(crate) fn journal_entry(id: BucketId, number: u64) -> Vec<u8> {
    key(b'j', Some(id), &[&number.to_be_bytes()])
}

/// The key prefix of all `b` rows of a shard.
pub(crate) fn buckets() -> Vec<u8> {
    key(b'b', None, &[])
}

/// Also the key prefix of all objects whose keys start with `object_key`.
pub(crate) fn object(bucket: BucketId, object_key: &str) -> Vec<u8> {
    key(b'o', Some(bucket), &[object_key.as_bytes()])
}

/// The position of the object's key in the key of an `o`, `v` or `u` row.
pub(crate) const OBJECT_KEY_OFFSET: usize = 9;

pub(crate) fn content(bucket: BucketId, object_key: &str, version: Version) -> Vec<u8> {
    let rest: [&[u8]; 3] = [&escaped(object_key), &[0, 0], &version.order.to_be_bytes()];
    key(b'c', Some(bucket), &rest)
}

/// The key prefix of all `v` rows of the keys that start with `prefix`.
pub(crate) fn older(bucket: BucketId, prefix: &str) -> Vec<u8> {
    key(b'v', Some(bucket), &[&escaped(prefix)])
}

/// The key prefix of all `v` rows of exactly this key.
pub(crate) fn older_of(bucket: BucketId, object_key: &str) -> Vec<u8> {
    key(b'v', Some(bucket), &[&escaped(object_key), &[0, 0]])
}

pub(crate) fn older_version(bucket: BucketId, object_key: &str, order: u64) -> Vec<u8> {
    let mut row = older_of(bucket, object_key);
    row.extend_from_slice(&(u64::MAX - order).to_be_bytes());
    row
}

pub(crate) fn older_null(bucket: BucketId, object_key: &str) -> Vec<u8> {
    key(b'n', Some(bucket), &[&escaped(object_key)])
}

pub(crate) fn import(bucket: BucketId) -> Vec<u8> {
    key(b'i', Some(bucket), &[])
}

/// The key prefix of all `t` rows of the keys that start with `prefix`.
pub(crate) fn origins(bucket: BucketId, prefix: &str) -> Vec<u8> {
    key(b't', Some(bucket), &[&escaped(prefix)])
}

pub(crate) fn origin(bucket: BucketId, object_key: &str) -> Vec<u8> {
    key(b't', Some(bucket), &[&escaped(object_key), &[0, 0]])
}

pub(crate) fn removed_version(bucket: BucketId, object_key: &str, version: VersionId) -> Vec<u8> {
    let mut row = origin(bucket, object_key);
    row.extend_from_slice(version.to_string().as_bytes());
    row
}

/// Whether a row has the head or the content of a version.
pub(crate) fn is_version(row: &[u8]) -> bool {
    matches!(row.first(), Some(b'o' | b'v' | b'c'))
}

/// The object's key, from the key of a row for which [`is_version`] is true.
pub(crate) fn key_of_version(row: &[u8]) -> Result<String, Error> {
    if row.first() != Some(&b'o') {
        return key_of_older(row);
    }
    let name = row.get(OBJECT_KEY_OFFSET..).unwrap_or_default();
    String::from_utf8(name.to_vec()).map_err(|_| Error::Damaged("object key"))
}

/// The object's key, from the key of a `v` or `c` row.
pub(crate) fn key_of_older(key: &[u8]) -> Result<String, Error> {
    match unescaped(key)? {
        (name, order) if order.len() == 8 => Ok(name),
        _ => Err(Error::Damaged("key of an older version")),
    }
}

/// Decodes the escaped object key in the key of a row. Also returns the bytes that follow it.
fn unescaped(key: &[u8]) -> Result<(String, &[u8]), Error> {
    let mut name = Vec::with_capacity(key.len());
    let mut rest = key.get(OBJECT_KEY_OFFSET..).unwrap_or_default();
    loop {
        rest = match rest {
            [0, u8::MAX, after @ ..] => {
                name.push(0);
                after
            }
            [0, 0, after @ ..] => {
                let name = String::from_utf8(name).map_err(|_| Error::Damaged("object key"))?;
                return Ok((name, after));
            }
            [byte, after @ ..] if *byte != 0 => {
                name.push(*byte);
                after
            }
            _ => return Err(Error::Damaged("object key")),
        };
    }
}

/// The minimum data directory format that can contain this row. Release 0.2 would not update the
/// cached upload size or the origins of an import, and cannot decode newer bucket settings.
pub fn format_of_row(key: &[u8]) -> u32 {
    match key.first() {
        Some(b'y' | b'z' | b'i' | b'Z') => crate::FORMAT_0_3,
        Some(b'F' | b'H' | b'J') => crate::FORMAT_0_4,
        Some(b'S') => setting_of(key).map_or(crate::FORMAT, crate::format_of_setting),
        _ => crate::FORMAT,
    }
}

/// Escapes an object's key: a zero byte becomes `[0, 255]`. Where other fields follow, `[0, 0]`
/// marks the end of the key. So escaped keys sort like the original keys, and none is a prefix of
/// another.
fn escaped(object_key: &str) -> Vec<u8> {
    let mut escaped = Vec::with_capacity(object_key.len() + 2);
    for byte in object_key.bytes() {
        escaped.push(byte);
        if byte == 0 {
            escaped.push(u8::MAX);
        }
    }
    escaped
}

/// The bucket id, from a row key whose first field is the bucket.
pub(crate) fn bucket_of(key: &[u8]) -> Result<BucketId, Error> {
    match key.get(1..).and_then(|rest| rest.first_chunk::<8>()) {
        Some(id) => Ok(BucketId(u64::from_be_bytes(*id))),
        None => Err(Error::Damaged("bucket number")),
    }
}
