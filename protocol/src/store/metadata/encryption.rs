//! The metadata of an object's encryption at rest. The encryption itself is in the crate
//! `object-encryption`.

use serde::{Deserialize, Serialize};

/// The salt of a stream of encrypted bytes: random and never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Salt(pub [u8; 32]);

/// The encryption of an object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Encryption {
    /// The salt for the object's data, and for the wrapped key or the SSE-C key check. Parts have
    /// their own salts.
    pub salt: Salt,
    /// The source of the secret.
    pub source: KeySource,
}

/// The source of the secret for an object's encryption.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeySource {
    /// SSE-S3, in calls and replies of metadata: the data key in plaintext.
    Managed(DataKey),
    /// SSE-S3, in rows and logs: the data key, wrapped with a master key that never leaves
    /// metadata. Refused in a call.
    Wrapped {
        /// The number of the master key.
        master: u32,
        /// The wrapped data key and its tag.
        key: ([u8; 32], [u8; 16]),
    },
    /// SSE-C: the client sends its key with each request.
    Customer {
        /// Verifies that the client has sent the same key again.
        proof: [u8; 32],
    },
    /// SSE-KMS, in calls and replies of metadata: the data key in plaintext.
    Kms {
        /// The KMS key that wraps the data key.
        kms: KmsUse,
        /// The data key.
        key: DataKey,
    },
    /// SSE-KMS, in rows and logs: as `Wrapped`, with a key that is derived from the master key for
    /// this KMS key. Refused in a call.
    KmsWrapped {
        /// The KMS key that wrapped the data key.
        kms: KmsUse,
        /// The number of the master key.
        master: u32,
        /// The wrapped data key and its tag.
        key: ([u8; 32], [u8; 16]),
    },
}

/// The KMS key of one object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KmsUse {
    /// Its ARN.
    pub arn: String,
    /// Its version when the object was written.
    pub version: u32,
    /// The encryption context, as the client sent it; empty for none. Authenticated together with
    /// the data key. At most [`KMS_CONTEXT_BYTES_MAX`].
    pub context: String,
    /// The client asked for a bucket key. The flag is just echoed to the client: its only effect on
    /// AWS is lower cost.
    pub bucket_key: bool,
}

/// The longest encryption context.
pub const KMS_CONTEXT_BYTES_MAX: usize = 2 * 1024;
/// The maximum number of KMS keys of a cluster.
pub const KMS_KEYS_MAX: usize = 100;

/// A key of SSE-KMS. Its secret is derived from the master key, the ARN and the version, so it is
/// never stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KmsKey {
    /// A random id in AWS's format.
    pub id: String,
    /// Chosen by the operator; clients may use it as an alias.
    pub name: String,
    /// New objects get the newest version. Starts at 1.
    pub version: u32,
    /// Milliseconds since 1970.
    pub created_ms: u64,
    /// When this version was created, in milliseconds since 1970.
    pub rotated_ms: u64,
}

impl KmsKey {
    /// The default key, like `aws/s3` on AWS. It always exists.
    pub fn default_key() -> Self {
        Self {
            id: "00000000-0000-4000-8000-000000000000".into(),
            name: "aws/s3".into(),
            version: 1,
            created_ms: 0,
            rotated_ms: 0,
        }
    }

    /// The key's name in responses.
    pub fn arn(&self, region: &str) -> String {
        format!("arn:aws:kms:{region}:000000000000:key/{}", self.id)
    }

    /// Whether `text` refers to this key by its id, its name, its alias, or the ARN of one of
    /// them.
    pub fn has_name(&self, text: &str) -> bool {
        let text = match text.strip_prefix("arn:") {
            Some(arn) => arn.rsplit(':').next().unwrap_or_default(),
            None => text,
        };
        match text.split_once('/') {
            Some(("key", id)) => id == self.id,
            Some(("alias", name)) => name == self.name,
            _ => text == self.id || text == self.name,
        }
    }
}

/// The random secret with which one object is encrypted.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataKey(pub [u8; 32]);

impl std::fmt::Debug for DataKey {
    // Keys must not appear in logs.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "DataKey(hidden)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kms_key_is_found_by_each_of_its_names() {
        let key = KmsKey {
            id: "1-2".into(),
            name: "media".into(),
            ..KmsKey::default_key()
        };
        let arn = key.arn("us-east-1");
        let alias = "arn:aws:kms:us-east-1:000000000000:alias/media";
        for text in ["1-2", "media", "alias/media", "key/1-2", &arn, alias] {
            assert!(key.has_name(text), "{text}");
        }
        for text in ["", "1", "alias/1-2", "key/media", "arn:", "aws/s3"] {
            assert!(!key.has_name(text), "{text}");
        }
        assert!(KmsKey::default_key().has_name("alias/aws/s3"));
    }
}
