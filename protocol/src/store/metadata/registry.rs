//! The contents of the registry: access keys, rights and buckets.

use crate::block::HashKey;
use serde::{Deserialize, Serialize};

/// The maximum number of aliases of a bucket.
pub const ALIASES_MAX: usize = 16;

/// A bucket's number. Never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct BucketId(pub u64);

/// The rights of an access key on a bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Rights {
    /// Get, head and list objects.
    pub read: bool,
    /// Put and delete objects, and use multipart uploads.
    pub write: bool,
    /// Delete the bucket and change its settings.
    pub owner: bool,
}

impl Rights {
    /// The rights of a bucket's owner on this bucket, and of a root key on every bucket.
    pub const ALL: Self = Self {
        read: true,
        write: true,
        owner: true,
    };

    /// The rights that are in either set.
    pub fn union(self, other: Self) -> Self {
        Self {
            read: self.read || other.read,
            write: self.write || other.write,
            owner: self.owner || other.owner,
        }
    }

    /// The rights that are in both sets.
    pub fn intersection(self, other: Self) -> Self {
        Self {
            read: self.read && other.read,
            write: self.write && other.write,
            owner: self.owner && other.owner,
        }
    }
}

/// An access key. Its secret is stored in plaintext, because SigV4 needs it to verify a signature.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessKey {
    /// As in `AWS_ACCESS_KEY_ID`: 20 characters.
    pub access_key: String,
    /// As in `AWS_SECRET_ACCESS_KEY`: 40 characters.
    pub secret_key: String,
    /// The operator's name for it.
    pub name: String,
    /// The key has all rights: it belongs to the node's operator.
    pub root: bool,
    /// The key may create buckets, and then owns them.
    pub create_buckets: bool,
    /// Milliseconds since 1970.
    pub created_ms: u64,
}

impl AccessKey {
    /// Encodes random bytes as credentials in the AWS format: an access key of 20 capital letters
    /// and digits, and a secret key of 40 letters, digits, `-` and `_`. The secret begins with a
    /// capital letter or a digit, because many programs treat `-` as the start of an option.
    pub fn credentials(random: &[u8; 58]) -> (String, String) {
        const CAPITALS: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZ234567"; // 32, so that each is equally likely
        const LETTERS: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_"; // 64
        let encode = |bytes: &[u8], alphabet: &[u8]| -> String {
            let pick = |byte: &u8| alphabet.get(usize::from(*byte) % alphabet.len()).copied();
            bytes.iter().filter_map(pick).map(char::from).collect()
        };
        let (id_bytes, secret_bytes) = random.split_at(18);
        let (first, others) = secret_bytes.split_at(1);
        (
            format!("TR{}", encode(id_bytes, CAPITALS)),
            encode(first, CAPITALS) + &encode(others, LETTERS),
        )
    }
}

impl std::fmt::Debug for AccessKey {
    // Secrets must not appear in logs.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "AccessKey({} {:?})", self.access_key, self.name)
    }
}

/// A bucket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bucket {
    /// Its number.
    pub id: BucketId,
    /// Its name, valid by S3's rules.
    pub name: String,
    /// The [`user_id`](super::user_id) of its owner, or else the access key that created it; empty
    /// for a bucket that was created on the command line.
    pub owner: String,
    /// Milliseconds since 1970.
    pub created_ms: u64,
    /// The hash key for its block ids.
    pub hash_key: HashKey,
    /// Whether versioning is or was enabled. Replies then include version ids, including the
    /// version `null`.
    pub versioned: bool,
    /// Its aliases, at most [`ALIASES_MAX`]. An alias belongs to one bucket.
    pub aliases: Vec<String>,
}

/// The usage and the quota of a bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct BucketUsage {
    /// The number of objects, including noncurrent versions, without delete markers.
    pub objects: u64,
    /// The size of these objects in bytes.
    pub bytes: u64,
    /// Checked by each write that adds objects or bytes.
    pub quota: Quota,
}

/// The quota of a bucket. If a bucket already exceeds a new quota, it keeps its objects and refuses
/// writes that add to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Quota {
    /// The maximum number of objects, counted as in [`BucketUsage::objects`]; `None` for no limit.
    pub objects_max: Option<u64>,
    /// The maximum number of bytes, including the parts of uploads in progress; `None` for no
    /// limit.
    pub bytes_max: Option<u64>,
}

/// The bucket or the access key that has a policy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PolicyHolder {
    /// The name of a bucket.
    Bucket(String),
    /// An access key.
    Key(String),
}
