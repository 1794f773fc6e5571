//! The contents of a backup. Everything is stored as protocol types, whose encoding never changes.

use crate::Result;
use crate::files::decode;
use crate::record_parts::Parts;
use crate::repository::Repository;
use crate::secret::{Format, Id};
use crate::users::UserCopies;
use protocol::block::BlockRef;
use protocol::bucket_settings::SettingKind;
use protocol::metadata::{
    AccessKey, Bucket, Content, KmsKey, Notification, ObjectLock, Part, Quota, Rights,
    StoredVersion, VaultEntry, Versioning,
};
use serde::{Deserialize, Serialize};

/// The record of one backup.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Backup {
    /// The time of the backup, in milliseconds since 1970.
    pub(crate) at_ms: u64,
    pub(crate) keys: Vec<KeyCopy>,
    pub(crate) kms_keys: Vec<KmsKey>,
    pub(crate) buckets: Vec<BucketCopy>,
    /// Certificates, with their keys. Stored after the fields above; the oldest backups lack it.
    #[serde(skip)]
    pub(crate) vault: Vec<VaultEntry>,
    /// Stored after `vault`. `None` in a backup written by release 0.2.
    #[serde(skip)]
    pub(crate) scope: Option<Scope>,
    /// Stored after `scope`.
    #[serde(skip)]
    pub(crate) users: UserCopies,
    /// The pieces from which a large record was read.
    #[serde(skip)]
    pub(crate) parts: Parts,
}

impl Backup {
    /// Whether the cluster with this origin has made it.
    pub(crate) fn is_from(&self, origin: Option<&[u8]>) -> bool {
        self.scope
            .as_ref()
            .is_some_and(|scope| Some(scope.origin.as_slice()) == origin)
    }

    pub(crate) fn decode(format: Format, bytes: &[u8]) -> Result<Self> {
        let (backup, vault, scope, users): (Self, _, _, _) = match format {
            Format::Second => decode(bytes)?,
            Format::First => match decode(bytes) {
                Ok((backup, vault)) => (backup, vault, None, UserCopies::default()),
                Err(_) => (decode(bytes)?, Vec::new(), None, UserCopies::default()),
            },
        };
        Ok(Self {
            vault,
            scope,
            users,
            ..backup
        })
    }

    /// The value to serialize into the file of a small record.
    pub(crate) fn record(&self) -> impl Serialize {
        (self, &self.vault, &self.scope, &self.users)
    }

    pub(crate) fn bucket_names(&self) -> impl Iterator<Item = &str> {
        self.buckets.iter().map(|copy| copy.bucket.name.as_str())
    }

    pub(crate) fn versions(&self) -> u64 {
        self.buckets.iter().map(|copy| copy.versions).sum()
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.buckets.iter().map(|copy| copy.bytes).sum()
    }

    /// The number of versions whose data the node could not read.
    pub(crate) fn unsaved(&self) -> u64 {
        self.scope.as_ref().map_or(0, |scope| scope.unsaved)
    }
}

/// A backup's source cluster and coverage.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Scope {
    /// The cluster's random ID.
    pub(crate) origin: Vec<u8>,
    /// The buckets that were chosen with `--bucket`, in order; empty for all.
    pub(crate) chosen: Vec<String>,
    /// The buckets that were not selected.
    pub(crate) omitted: Vec<String>,
    /// See [`Backup::unsaved`]. These versions are listed, without their blocks.
    pub(crate) unsaved: u64,
}

impl Scope {
    /// Whether two backups come from the same cluster and the same bucket selection.
    pub(crate) fn is_same_series(&self, other: &Self) -> bool {
        self.origin == other.origin && self.chosen == other.chosen
    }
}

/// An access key, with its secret.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct KeyCopy {
    pub(crate) key: AccessKey,
    pub(crate) policy: Option<Vec<u8>>,
    /// The key's rights, by bucket name.
    pub(crate) rights: Vec<(String, Rights)>,
}

/// A bucket with its settings. Its objects are in `chunks`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct BucketCopy {
    pub(crate) bucket: Bucket,
    pub(crate) versioning: Versioning,
    pub(crate) lock: Option<ObjectLock>,
    pub(crate) quota: Quota,
    pub(crate) notification: Notification,
    /// The setting documents, by `SettingKind` number.
    pub(crate) settings: Vec<(u8, Vec<u8>)>,
    /// The number of versions, delete markers included.
    pub(crate) versions: u64,
    pub(crate) bytes: u64,
    /// The IDs of pieces that each contain a list of [`Record`]s.
    pub(crate) chunks: Vec<Id>,
}

impl BucketCopy {
    pub(crate) fn setting(&self, kind: SettingKind) -> Option<&[u8]> {
        let found = self
            .settings
            .iter()
            .find(|(number, _)| *number == kind.number());
        found.map(|(_, document)| document.as_slice())
    }
}

/// An entry in a chunk.
#[expect(
    clippy::large_enum_variant,
    reason = "nearly all are of the larger variant"
)]
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Record {
    /// The parts, in order, of the multipart object in the next `Version` record.
    Parts(Vec<(u16, Part)>),
    Version(StoredVersion),
}

/// An object version, with its parts if it is a multipart object.
pub(crate) struct VersionCopy {
    pub(crate) version: StoredVersion,
    pub(crate) parts: Vec<(u16, Part)>,
}

impl VersionCopy {
    /// Reads the versions in a chunk, newest first within each key. `None` if the chunk is lost.
    pub(crate) fn read_chunk(repository: &mut Repository, chunk: &Id) -> Result<Option<Vec<Self>>> {
        let Some(bytes) = repository.find(chunk)? else {
            return Ok(None);
        };
        let (mut versions, mut parts) = (Vec::new(), Vec::new());
        for record in decode::<Vec<Record>>(&bytes)? {
            match record {
                Record::Parts(more) => parts.extend(more),
                Record::Version(version) => versions.push(Self {
                    version,
                    parts: std::mem::take(&mut parts),
                }),
            }
        }
        Ok(Some(versions))
    }

    pub(crate) fn blocks(&self) -> impl Iterator<Item = &BlockRef> {
        let own = match self.version.object.as_ref().map(|object| &object.content) {
            Some(Content::Blocks(blocks)) => blocks.as_slice(),
            _ => &[],
        };
        let part_blocks = self.parts.iter().flat_map(|(_, part)| &part.blocks);
        own.iter().chain(part_blocks)
    }

    /// Whether the repository has all of this version's blocks, given the damage found so far.
    pub(crate) fn is_complete(&self, repository: &mut Repository) -> Result<bool> {
        for block in self.blocks() {
            if !repository.has(&block.id.0)? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// Data that could not be backed up or restored.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(crate) struct Loss {
    pub(crate) bucket: String,
    /// `None` if the keys are unknown.
    pub(crate) key: Option<String>,
    /// `None` for the version `null`.
    pub(crate) version: Option<String>,
    pub(crate) reason: String,
}

impl Loss {
    pub(crate) fn is_same_version(&self, other: &Self) -> bool {
        (&self.bucket, &self.key, &self.version) == (&other.bucket, &other.key, &other.version)
    }

    pub(crate) fn for_version(bucket: &str, version: &StoredVersion, reason: &str) -> Self {
        Self {
            key: Some(version.key.clone()),
            version: (!version.null).then(|| version.id().to_string()),
            ..Self::in_bucket(bucket, reason)
        }
    }

    /// A version whose blocks the repository lacks.
    pub(crate) fn missing_data(bucket: &str, version: &StoredVersion) -> Self {
        Self::for_version(
            bucket,
            version,
            "its data is damaged or missing in the backup",
        )
    }

    /// The versions in a lost chunk. `after` is the last key of the preceding chunk.
    pub(crate) fn missing_chunk(bucket: &str, after: Option<&str>) -> Self {
        let position = after.map_or("at its start".into(), |key| {
            format!("after the key {key:?}")
        });
        Self::in_bucket(bucket, &format!("a list of objects {position} is lost"))
    }

    pub(crate) fn in_bucket(bucket: &str, reason: &str) -> Self {
        Self {
            bucket: bucket.into(),
            key: None,
            version: None,
            reason: reason.into(),
        }
    }
}

impl std::fmt::Display for Loss {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "bucket {}", self.bucket)?;
        if let Some(key) = &self.key {
            write!(f, ", key {key:?}")?;
        }
        if let Some(version) = &self.version {
            write!(f, ", version {version}")?;
        }
        write!(f, ": {}", self.reason)
    }
}
