//! Bucket imports from another S3 store: the import steps in metadata, and the read-through
//! conversation between the frontends and `importer`. See docs/internals/import.md.

use crate::metadata::{After, BucketId, Entries, Object, StoredVersion, VersionId};
use crate::wire::Conversation;
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// The name of the service that connects to the old store.
pub const SERVICE: &str = "importer";
/// The prefix of the vault entries of imports. They are not backed up.
pub const VAULT_PREFIX: &str = "import/";
/// The prefix of the vault entries of unfinished imports, one for each bucket.
pub const UNFINISHED_PREFIX: &str = "import/unfinished/";
/// The `User-Agent` of requests to the old store. If the old store's address points back to this
/// store, the frontends recognise the header and break the loop.
pub const USER_AGENT: &str = "trousseau-import";
/// The maximum number of bytes in one [`SourceAnswer::Bytes`].
pub const READ_BYTES_MAX: usize = 120 * 1024;

/// A step of the import of a bucket. Each is harmless to repeat. New variants go at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::large_enum_variant, reason = "most steps are the large one")]
pub enum ImportStep {
    /// From now on, the bucket records the [`Origin`] of each key that changes.
    Begin,
    /// Adds or replaces a version, keeping its timestamp. Multipart content needs an upload in
    /// progress that has exactly these parts. `PreconditionFailed` if it would undo a client's
    /// change.
    Put(StoredVersion),
    /// Removes a version that the old store no longer has. `PreconditionFailed` if a client has
    /// changed the key.
    Remove {
        /// The object's key.
        key: String,
        /// The version.
        version: VersionId,
    },
    /// Ends the import and deletes one batch of origin records. The reply says whether more remain.
    End,
}

/// The last writer of a key in a bucket that is being imported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Origin {
    /// Nobody: the key has no version here.
    Unknown,
    /// The import. The old store may have a newer state.
    Imported,
    /// A client has written or deleted it here, so the old store is ignored for this key.
    Client,
}

/// Marker of the conversation of the frontends with `importer`.
pub enum ReadThrough {}

impl Conversation for ReadThrough {
    type Call = SourceCall;
    /// The error says why the old store cannot be read.
    type Answer = Result<SourceAnswer, String>;
    const NAME: &'static str = "read-through";
    const NUMBER: u8 = 56;
    const VERSION: u8 = 1;
}

/// A request for a read-through bucket. Harmless to repeat.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceCall {
    /// The local bucket.
    pub bucket: BucketId,
    /// The request.
    pub request: SourceRequest,
}

/// What a frontend needs from the old store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SourceRequest {
    /// The current object of a key: [`SourceAnswer::Object`] if only the old store has it.
    Find(String),
    /// Copies all versions of a key: [`SourceAnswer::Local`].
    Copy(String),
    /// Copies all versions of the keys with a prefix: [`SourceAnswer::Local`].
    CopyPrefix(String),
    /// The beginning of a range of an object: [`SourceAnswer::Bytes`].
    Read {
        /// The object's key.
        key: String,
        /// The read fails if the object has changed.
        etag: String,
        /// All bytes that the caller still needs.
        range: Range<u64>,
    },
    /// As [`ListObjects`](crate::metadata::request::ListObjects), for both stores together:
    /// [`SourceAnswer::Page`].
    List {
        /// Lists only keys with this prefix.
        prefix: String,
        /// The delimiter; empty for none.
        delimiter: String,
        /// The position at which to continue.
        after: Option<After>,
        /// At most [`PAGE_MAX`](crate::metadata::PAGE_MAX).
        limit: u32,
    },
}

/// The answer to a [`SourceRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SourceAnswer {
    /// Metadata has the current state.
    Local,
    /// An object with [`Content::Remote`](crate::metadata::Content::Remote).
    Object(Box<Object>),
    /// From 1 to [`READ_BYTES_MAX`] bytes.
    Bytes(#[serde(with = "crate::bytes")] Vec<u8>),
    /// A page of a listing. It can be empty although more entries follow.
    Page {
        /// Objects and common prefixes in byte order.
        entries: Entries,
        /// The position at which to continue, if more entries may follow.
        next: Option<After>,
    },
}
