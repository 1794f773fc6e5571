//! The changes that clients request. Each is one command of one shard, and is stored in this form
//! in the shard's log, so new variants go at the end.

use super::pairing::requests;
use super::{
    AccessKey, AttributeChange, BucketId, Checksum, Conditions, EventKind, KmsKey, NewObject,
    Notification, ObjectLock, Operation, Part, Precondition, Quota, Rights, Snapshot,
    StoredVersion, Upload, VaultEntry, VersionId, reply,
};
use crate::bucket_settings::SettingKind;
use crate::import::ImportStep;
use serde::{Deserialize, Serialize};

requests!(
    /// A change of the registry (keys, rights and bucket settings) or of the contents of a bucket.
    #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
    pub enum Change {
        /// Creates a root key with the given values, unless one exists. Returns the existing or new
        /// root key. Harmless to repeat.
        #[reply(AccessKey)]
        FirstKey {
            /// A new key.
            key: AccessKey,
        },
        /// Creates an access key. `KeyExists` if its name or its id is taken.
        #[reply(AccessKey)]
        CreateKey {
            /// A new key.
            key: AccessKey,
        },
        /// Removes an access key and its rights. Its buckets stay. `Refused` for the last root key.
        #[reply(())]
        DeleteKey {
            /// The access key.
            access_key: String,
        },
        /// Replaces the rights of an access key on a bucket. Harmless to repeat.
        #[reply(())]
        SetRights {
            /// The access key.
            access_key: String,
            /// The bucket's name.
            bucket: String,
            /// An empty set of rights removes the entry.
            rights: Rights,
        },
        /// Replaces the policy of an access key. `Refused` for a root key, which cannot have a
        /// policy. Harmless to repeat.
        #[reply(())]
        SetKeyPolicy {
            /// The access key.
            access_key: String,
            /// At most [`POLICY_BYTES_MAX`](crate::bucket_settings::POLICY_BYTES_MAX); `None`
            /// removes it.
            policy: Option<String>,
        },
        /// Replaces a setting of a bucket. `NoSuchBucket` if `name` no longer belongs to `bucket`.
        /// Harmless to repeat.
        #[reply(())]
        SetBucketSetting {
            /// The bucket's name.
            name: String,
            /// The bucket.
            bucket: BucketId,
            /// The kind of setting.
            kind: SettingKind,
            /// At most [`SETTING_BYTES_MAX`](crate::bucket_settings::SETTING_BYTES_MAX); `None`
            /// removes it.
            #[serde(with = "crate::bytes::optional")]
            document: Option<Vec<u8>>,
        },
        /// Writes an object: it replaces the current one, or becomes the newest version.
        /// `NoObjectLock` if the object has a retention or legal hold and the bucket has no object
        /// lock.
        #[reply(reply::Written)]
        PutObject {
            /// The bucket.
            bucket: BucketId,
            /// At most [`KEY_BYTES_MAX`](super::KEY_BYTES_MAX) bytes.
            key: String,
            /// The object.
            object: NewObject,
            /// The condition for the write.
            precondition: Precondition,
            /// True for a copy: the blocks already belong to an object of this bucket.
            /// `SourceChanged` if one of them no longer does.
            copied: bool,
            /// The operation of the client, for event notifications.
            event: EventKind,
        },
        /// Deletes an object, and succeeds even if there is none. Without `version`, it removes the
        /// object or creates a delete marker, depending on the bucket's versioning. With `version`,
        /// it removes exactly that version. `Locked` if the version is protected.
        #[reply(reply::Deleted)]
        DeleteObject {
            /// The bucket.
            bucket: BucketId,
            /// The object's key.
            key: String,
            /// The version to remove.
            version: Option<VersionId>,
            /// The condition for the deletion, checked against the current version.
            precondition: Precondition,
            /// The caller is allowed to bypass governance retention, and has requested it.
            bypass: bool,
        },
        /// Starts an upload. The caller chooses a new, unique id.
        #[reply(())]
        CreateUpload {
            /// The bucket.
            bucket: BucketId,
            /// The service sets `initiated_ms`.
            upload: Upload,
        },
        /// Adds a part, or replaces the one with the same number. Harmless to repeat.
        #[reply(())]
        PutPart {
            /// The bucket.
            bucket: BucketId,
            /// The object's key.
            key: String,
            /// The upload's id.
            upload: String,
            /// 1 to [`PARTS_MAX`](super::PARTS_MAX).
            number: u16,
            /// The part.
            part: Part,
            /// True for UploadPartCopy: the blocks already belong to an object of this bucket.
            /// `SourceChanged` if one of them no longer does.
            copied: bool,
        },
        /// Completes an upload: creates the object from the listed parts and drops the others.
        /// `InvalidPart` if a part is missing, or if `etag` does not match the ETags of the parts.
        /// `EntityTooSmall` if any part except the last is smaller than
        /// [`PART_BYTES_MIN`](super::PART_BYTES_MIN). Repeating it succeeds as long as the object
        /// is still the one that this upload created.
        #[reply(reply::Written)]
        CompleteUpload {
            /// The bucket.
            bucket: BucketId,
            /// The object's key.
            key: String,
            /// The upload's id.
            upload: String,
            /// The part numbers in ascending order.
            parts: Vec<u16>,
            /// The ETag of the whole object, computed by the caller from the ETags of the parts:
            /// `hex-N`.
            etag: String,
            /// The checksum of the whole object.
            checksum: Option<Checksum>,
            /// The condition for the write.
            precondition: Precondition,
        },
        /// Drops the upload and its parts. `NoSuchUpload` if there is none.
        #[reply(())]
        AbortUpload {
            /// The bucket.
            bucket: BucketId,
            /// The object's key.
            key: String,
            /// The upload's id.
            upload: String,
        },
        /// Sets or changes the object lock of a bucket. `WrongBucketState` if its versioning is not
        /// `Enabled`. Harmless to repeat.
        #[reply(())]
        PutObjectLock {
            /// The bucket.
            bucket: BucketId,
            /// The new object lock. Existing versions keep their retention.
            lock: ObjectLock,
        },
        /// Changes the tags, retention or legal hold of a version. `NoSuchKey`, `NoSuchVersion`,
        /// `DeleteMarker`. `Locked` if the current retention forbids the change. `NoObjectLock` if
        /// the bucket has none. Harmless to repeat.
        #[reply(reply::Changed)]
        ChangeAttributes {
            /// The bucket.
            bucket: BucketId,
            /// The object's key.
            key: String,
            /// `None`: the current version.
            version: Option<VersionId>,
            /// The change.
            change: AttributeChange,
        },
        /// Renames an object, and replaces the object that has the new key. `WrongBucketState` in a
        /// bucket with versions. With a token, repeating it succeeds as long as the object still
        /// has the new key. `TokenReused` if the token was used to rename another key.
        #[reply(reply::Written)]
        RenameObject {
            /// The bucket.
            bucket: BucketId,
            /// The current key.
            source: String,
            /// The new key.
            key: String,
            /// The conditions for the source.
            source_conditions: Conditions,
            /// The conditions for the object that has the new key.
            conditions: Conditions,
            /// The client's idempotency token, at most [`TOKEN_BYTES_MAX`](super::TOKEN_BYTES_MAX)
            /// bytes.
            token: Option<String>,
        },
        /// Replaces the notification configuration of a bucket. Harmless to repeat.
        #[reply(())]
        PutNotification {
            /// The bucket.
            bucket: BucketId,
            /// The configuration. Without rules there are no notifications.
            notification: Notification,
        },
        /// Adds an alias to a bucket. `BucketExists` if the alias is already a name or an alias of
        /// a bucket. `TooManyAliases`. Harmless to repeat.
        #[reply(())]
        AddAlias {
            /// The bucket's name.
            name: String,
            /// Valid by S3's rules of bucket names.
            alias: String,
        },
        /// Removes an alias. `NoSuchAlias` if the bucket does not have it.
        #[reply(())]
        RemoveAlias {
            /// The bucket's name.
            name: String,
            /// The alias.
            alias: String,
        },
        /// Replaces the quota of a bucket. Harmless to repeat.
        #[reply(())]
        SetQuota {
            /// The bucket.
            bucket: BucketId,
            /// The quota.
            quota: Quota,
        },
        /// Creates a KMS key with version 1, or rotates one to its next version. `Refused` if the
        /// name is taken, or if the key was rotated meanwhile.
        #[reply(Vec<KmsKey>)]
        PutKmsKey(KmsKey),
        /// Takes a snapshot of a bucket. `Refused` if the name is taken, or if the bucket already
        /// has [`SNAPSHOTS_MAX`](super::SNAPSHOTS_MAX) snapshots.
        #[reply(Snapshot)]
        TakeSnapshot {
            /// The bucket.
            bucket: BucketId,
            /// See [`is_snapshot_name`](super::is_snapshot_name).
            name: String,
            /// When the node removes it, in milliseconds since 1970; `None`: never.
            until_ms: Option<u64>,
        },
        /// Removes a snapshot. Harmless to repeat.
        #[reply(())]
        DropSnapshot {
            /// The bucket.
            bucket: BucketId,
            /// The number of the snapshot.
            snapshot: u64,
        },
        /// Adds a version from a backup, keeping its id and timestamp. Multipart content needs an
        /// upload in progress that has exactly these parts. `PreconditionFailed` if the bucket has
        /// this version already, or is unversioned and has an object with this key: data newer than
        /// the backup is never overwritten.
        #[reply(())]
        RestoreVersion {
            /// The bucket.
            bucket: BucketId,
            /// The version.
            version: StoredVersion,
        },
        /// Records that a backup of the whole store is complete.
        #[reply(())]
        NoteBackup,
        /// Writes an entry of the vault. `PreconditionFailed` if its revision differs.
        #[reply(())]
        PutVaultEntry(VaultEntry),
        /// Removes an entry of the vault, with the same condition.
        #[reply(())]
        DeleteVaultEntry {
            /// Its name.
            name: String,
            /// As in [`VaultEntry`].
            revision: u64,
        },
        /// A step of an import from another store. Returns whether the step must be repeated to
        /// complete it. Since release 0.3.
        #[reply(bool)]
        Import {
            /// The bucket.
            bucket: BucketId,
            /// The step.
            step: ImportStep,
        },
        /// `PutKmsKey` that keeps the given dates. Since release 0.4; until all members run it, the
        /// same as `PutKmsKey`.
        #[reply(Vec<KmsKey>)]
        RestoreKmsKey(KmsKey),
        /// Makes a bucket keep a journal of its changed keys, and returns the journal's end. Until
        /// all members run release 0.4, it has no effect and returns `None`. Harmless to repeat.
        #[reply(Option<super::JournalPosition>)]
        StartJournal {
            /// The bucket.
            bucket: BucketId,
        },
    }
);

impl Change {
    /// The bucket whose shard commits the change; `None` for the registry.
    pub fn bucket(&self) -> Option<BucketId> {
        match self {
            Self::FirstKey { .. }
            | Self::CreateKey { .. }
            | Self::DeleteKey { .. }
            | Self::SetRights { .. }
            | Self::SetKeyPolicy { .. }
            | Self::SetBucketSetting { .. }
            | Self::AddAlias { .. }
            | Self::RemoveAlias { .. }
            | Self::PutKmsKey(_)
            | Self::RestoreKmsKey(_)
            | Self::NoteBackup
            | Self::PutVaultEntry(_)
            | Self::DeleteVaultEntry { .. } => None,
            Self::PutObject { bucket, .. }
            | Self::DeleteObject { bucket, .. }
            | Self::PutObjectLock { bucket, .. }
            | Self::ChangeAttributes { bucket, .. }
            | Self::RenameObject { bucket, .. }
            | Self::CreateUpload { bucket, .. }
            | Self::PutPart { bucket, .. }
            | Self::CompleteUpload { bucket, .. }
            | Self::AbortUpload { bucket, .. }
            | Self::PutNotification { bucket, .. }
            | Self::SetQuota { bucket, .. }
            | Self::TakeSnapshot { bucket, .. }
            | Self::DropSnapshot { bucket, .. }
            | Self::Import { bucket, .. }
            | Self::StartJournal { bucket }
            | Self::RestoreVersion { bucket, .. } => Some(*bucket),
        }
    }

    /// The version that a restore or an import adds.
    pub fn stored_version(&self) -> Option<&StoredVersion> {
        match self {
            Self::RestoreVersion { version, .. }
            | Self::Import {
                step: ImportStep::Put(version),
                ..
            } => Some(version),
            _ => None,
        }
    }
}

impl From<Change> for Operation {
    fn from(change: Change) -> Self {
        Self::Change(change)
    }
}
