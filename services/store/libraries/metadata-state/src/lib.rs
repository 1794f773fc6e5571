//! The state of one shard as a deterministic state machine. From the current rows and a command, it
//! computes the new rows and a reply.
//!
//! It reads no clock, draws no random numbers and does no I/O of its own. The proposer of a command
//! writes the time and all random values into the command. So replicas that apply the same commands
//! in the same order have identical rows, byte for byte. A refused command changes nothing, except
//! that [`apply`] records the blocks of a refused write as garbage.
//!
//! Shard 0 also contains the registry: access keys, rights and the names of buckets. All objects of
//! a bucket are in one shard.

#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod aliases;
mod backup_times;
mod bounds;
mod changes;
mod damage;
mod error;
mod expiry;
mod kms;
mod layout;
mod lifecycle;
mod listing;
mod locks;
mod notifications;
mod objects;
mod policy_listing;
mod quotas;
mod registry;
mod renaming;
mod restoring;
mod roster;
mod rows;
mod schedule;
mod settings;
mod snapshots;
mod store;
mod sweeping;
mod upload_listing;
mod upload_quota;
mod uploads;
mod vault;
mod version_listing;
mod versions;

#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;

pub use bounds::check;
pub use damage::{find_objects, referenced_blocks};
pub use error::Error;
pub use expiry::{ExpiryTime, expiry_time_of};
pub use kms::has_kms_keys;
pub use layout::{Arrangement, Layout, LayoutChange, Moving, layout, wished_copies};
pub use lifecycle::{Cursor, Due, Expired, Look, look};
pub use listing::{Room, rolled_up};
pub use notifications::next_events;
pub use policy_listing::policies;
pub use registry::{
    BucketInShard, buckets_in_shard, find_bucket, is_versioned, next_bucket, registered, revision,
    usage,
};
pub use roster::{ClusterChange, is_invited, roster};
pub use schedule::{Rolling, STOPPED_BYTES_MAX, Schedule, ScheduleChange, schedule};
pub use settings::lifecycles;
pub use snapshots::changed_since;
pub use store::{MemoryStore, Rows, Store};
pub use sweeping::{garbage, has_barrier, is_referenced, reclaimable};
pub use upload_listing::Page as UploadPage;
pub use upload_quota::{has_upload_count, limited_bucket};

use changes::Changes;
use protocol::block::{BlockRef, Epoch, HashKey};
use protocol::metadata::{BucketId, Change, Content, MetadataError, Operation, Reply, Versioning};
use serde::{Deserialize, Serialize};
use snapshots::Past;

pub use rows::format_of_row;

/// The format version of commands and rows on disk. Raise it with each change that makes existing
/// data decode to something else, here or in the types of `protocol::metadata` that commands and
/// rows contain. A new enum variant behind the existing ones does not need a new version.
pub const FORMAT: u32 = 7;

/// The highest format that this program opens. A directory gets it with the first command that
/// needs it ([`AnyChange::format`]). Until then, release 0.2 can take over after a failed upgrade.
pub const FORMAT_MAX: u32 = 8;

/// The result of a command: a reply, or the reason for the refusal.
pub type Outcome = Result<Reply, MetadataError>;

/// One change of the state. Contains all values that a replica must not determine itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command {
    /// The time of the proposal, in milliseconds since 1970.
    pub at_ms: u64,
    /// The change.
    pub change: AnyChange,
}

/// One change of a shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the fields are those of protocol::metadata")]
pub enum AnyChange {
    /// A client's change. Each one is a single command.
    Asked(Change),
    /// Removes a version for the lifecycle, if it is still the version that was found.
    Expire {
        bucket: BucketId,
        key: String,
        what: Expired,
    },
    /// Shard 0: registers the bucket's name, after [`AnyChange::OpenBucket`]. Refused if the number
    /// was given to another bucket in the meantime.
    RegisterBucket {
        id: BucketId,
        name: String,
        owner: String,
        hash_key: HashKey,
        versioned: bool,
    },
    /// Shard 0: records that the bucket has versions, after [`AnyChange::PutVersioning`]. Harmless
    /// to repeat.
    MarkVersioned { id: BucketId, name: String },
    /// Shard 0: removes the bucket's name, after [`AnyChange::CloseBucket`]. Harmless to repeat.
    UnregisterBucket { id: BucketId, name: String },
    /// The bucket's shard: opens the bucket for objects. Harmless to repeat before the bucket is
    /// registered.
    OpenBucket {
        id: BucketId,
        name: String,
        locked: bool,
    },
    /// The bucket's shard: closes the bucket if it is empty, so that it accepts no objects.
    /// Harmless to repeat.
    CloseBucket { id: BucketId },
    /// The bucket's shard: removes the row of a closed bucket, after
    /// [`AnyChange::UnregisterBucket`]. Harmless to repeat.
    ForgetBucket { id: BucketId },
    /// The bucket's shard: sets the versioning of the bucket.
    PutVersioning {
        bucket: BucketId,
        versioning: Versioning,
    },
    /// Removes garbage entries after the sweep has processed them: their blocks are deleted, or are
    /// referenced again. Harmless to repeat.
    ForgetGarbage { garbage: Vec<(u64, BlockRef)> },
    /// Drops some of the parts that are no longer needed. Harmless to repeat.
    Reclaim,
    /// Removes the queued events for a webhook up to this number, after their delivery. Refused for
    /// a number that [`next_events`] cannot have returned. Harmless to repeat.
    ForgetEvents { webhook: String, upto: u64 },
    /// Shard 0: changes the layout of blocks.
    Layout(LayoutChange),
    /// Shard 0: changes the roster or the invitations.
    Cluster(ClusterChange),
    /// Shard 0: changes the schedule of placed services.
    Schedule(ScheduleChange),
    /// A client's change that brings blocks which several nodes share. `witness` lists epochs at
    /// which enough block-stores had each block. If the shard has a later barrier for one of these
    /// stores, the change is refused with [`MetadataError::BlocksStale`] and has no other effect.
    Brought { change: Change, witness: Vec<Epoch> },
    /// A block-store has condemned blocks. From now on, the shard refuses writes that saw their
    /// blocks in this store at an earlier epoch. The barrier itself is refused if the shard has a
    /// later one for the same store: then the store's disk was restored from an old copy. Harmless
    /// to repeat.
    Barrier { since: Epoch },
    /// Makes the object of a snapshot the current one again. Harmless to repeat.
    Revert {
        bucket: BucketId,
        snapshot: u64,
        key: String,
    },
    /// Adds up the parts of a bucket's uploads in progress, so that [`AnyChange::Counted`] need not
    /// read them. Harmless to repeat. Since release 0.3.
    CountUploads {
        bucket: BucketId,
        roster_version: u64,
    },
    /// As [`AnyChange::Brought`], but the parts of uploads in progress count towards the bucket's
    /// quota. The witness may be empty. Since release 0.3.
    Counted { change: Change, witness: Vec<Epoch> },
}

impl AnyChange {
    /// The lowest format of a directory whose log can contain this change.
    pub fn format(&self) -> u32 {
        match self {
            Self::CountUploads { .. } | Self::Counted { .. } => FORMAT_MAX,
            _ => FORMAT,
        }
    }
}

impl From<Change> for AnyChange {
    fn from(change: Change) -> Self {
        Self::Asked(change)
    }
}

/// Applies one command and returns its result.
///
/// A refused command changes nothing, with one exception: if a refused put brings blocks, those
/// without references become garbage at once. Otherwise a stream of refused conditional writes
/// would fill the disk until the next full sweep. After `BlocksStale` no block becomes garbage,
/// because the same write is proposed again.
///
/// Returns an error only if the store fails or a row is damaged. Then nothing was changed.
pub fn apply<S: Store>(store: &mut S, command: &Command) -> Result<Outcome, Error> {
    let mut changes = Changes::new(&*store, command.at_ms);
    let outcome = change(&mut changes, &command.change)?;
    if outcome.is_err() {
        let brought = match &command.change {
            AnyChange::Asked(change) => brought_blocks(change),
            AnyChange::Brought { change, .. } | AnyChange::Counted { change, .. }
                if !matches!(outcome, Err(MetadataError::BlocksStale(_))) =>
            {
                brought_blocks(change)
            }
            _ => &[],
        };
        changes.abandon(brought)?;
    }
    // No step after `finish` can fail, so a command is applied as a whole or not at all.
    for (key, value) in changes.finish()? {
        match value {
            Some(value) => store.put(key, value),
            None => store.delete(key),
        }
    }
    Ok(outcome)
}

/// The blocks that a put brings. Empty for a copy, because its blocks belong to another object.
pub fn brought_blocks(change: &Change) -> &[BlockRef] {
    match change {
        Change::PutObject {
            object,
            copied: false,
            ..
        } => match &object.content {
            Content::Blocks(blocks) => blocks,
            _ => &[],
        },
        Change::PutPart {
            part,
            copied: false,
            ..
        } => &part.blocks,
        Change::RestoreVersion { version, .. } => {
            match version.object.as_ref().map(|object| &object.content) {
                Some(Content::Blocks(blocks)) => blocks,
                _ => &[],
            }
        }
        _ => &[],
    }
}

/// Whether a read scans many rows, and the tombstones of removed ones. Such a read must not run on
/// a thread for which other calls wait.
pub fn lists(operation: &Operation) -> bool {
    matches!(
        operation,
        Operation::ListKeys { .. }
            | Operation::ListBuckets { .. }
            | Operation::ListObjects { .. }
            | Operation::ListVersions { .. }
            | Operation::ListUploads { .. }
            | Operation::ListUploadEntries { .. }
            | Operation::ListParts { .. }
            | Operation::ListObjectParts { .. }
            | Operation::ListVault { .. }
            | Operation::GetUploadUsage { .. }
            | Operation::SnapshotVersions { .. }
            | Operation::SnapshotParts { .. }
    )
}

/// Whether a change scans many rows, as [`lists`] does for reads.
pub fn searches(change: &AnyChange) -> bool {
    matches!(
        change,
        AnyChange::CloseBucket { .. }
            | AnyChange::UnregisterBucket { .. }
            | AnyChange::Reclaim
            | AnyChange::Revert { .. }
            | AnyChange::CountUploads { .. }
            | AnyChange::Counted {
                change: Change::CompleteUpload { .. }
                    | Change::AbortUpload { .. }
                    | Change::RestoreVersion { .. },
                ..
            }
            | AnyChange::Asked(
                Change::CompleteUpload { .. }
                    | Change::RestoreVersion { .. }
                    | Change::DeleteKey { .. }
                    | Change::PutNotification { .. }
            )
    )
}

/// Performs a read that needs only this shard. `None` if the operation is not such a read.
///
/// [`Operation::ListBuckets`] leaves the usage empty, because the buckets' own shards store it
/// ([`usage`]).
pub fn read<R: Rows>(rows: &R, operation: &Operation) -> Result<Option<Outcome>, Error> {
    Ok(Some(match operation {
        Operation::Authorize { access_key, bucket } => {
            registry::authorize(rows, access_key.as_deref(), bucket.as_deref())?
        }
        Operation::GetKeyPolicy { access_key } => settings::get_key_policy(rows, access_key)?,
        Operation::KmsKeys => Ok(Reply::KmsKeys(kms::keys(rows)?)),
        Operation::BackupTimes => Ok(Reply::BackupTimes(backup_times::read(rows)?)),
        Operation::VaultEntry { name } => Ok(Reply::VaultEntry(vault::get(rows, name)?)),
        Operation::ListVault {
            prefix,
            after,
            due_ms,
        } => vault::list(rows, prefix, after.as_deref(), *due_ms)?,
        Operation::GetBucketSetting { bucket, kind } => settings::get(rows, *bucket, *kind)?,
        Operation::ListKeys { after, limit } => listing::keys(rows, after.as_deref(), *limit)?,
        Operation::ListBuckets {
            access_key,
            after,
            limit,
        } => listing::buckets(rows, access_key.as_deref(), after.as_deref(), *limit)?,
        Operation::GetObject {
            bucket,
            key,
            version,
        } => objects::get(rows, *bucket, key, *version)?,
        Operation::Roster => Ok(Reply::Roster(roster(rows)?)),
        Operation::GetUsage { bucket } => Ok(Reply::Usage(usage(rows, *bucket)?)),
        Operation::GetUploadUsage { bucket } => {
            let (uploads, bytes) = upload_quota::scan(rows, *bucket)?;
            Ok(Reply::UploadUsage { uploads, bytes })
        }
        Operation::GetVersioning { bucket } => locks::get_versioning(rows, *bucket)?,
        Operation::GetNotification { bucket } => notifications::get(rows, *bucket)?,
        Operation::ListVersions {
            bucket,
            prefix,
            delimiter,
            after,
            limit,
        } => {
            let which = listing::Which { prefix, delimiter };
            version_listing::versions(rows, *bucket, &which, after.as_ref(), *limit)?
        }
        Operation::ListObjectParts {
            bucket,
            upload,
            after,
            limit,
        } => listing::object_parts(rows, *bucket, upload, *after, *limit)?,
        Operation::GetPart {
            bucket,
            upload,
            number,
        } => uploads::get_part(rows, *bucket, upload, *number)?,
        Operation::ListObjects {
            bucket,
            prefix,
            delimiter,
            after,
            limit,
        } => {
            let which = listing::Which { prefix, delimiter };
            listing::objects(rows, *bucket, &which, after.as_ref(), *limit)?
        }
        Operation::GetUpload {
            bucket,
            key,
            upload,
        } => uploads::get(rows, *bucket, key, upload)?,
        Operation::ListUploads {
            bucket,
            prefix,
            after,
            limit,
        } => {
            let after = after
                .as_ref()
                .map(|(key, upload)| (key.as_str(), upload.as_str()));
            listing::uploads(rows, *bucket, prefix, after, *limit)?
        }
        Operation::ListUploadEntries {
            bucket,
            prefix,
            delimiter,
            after,
            limit,
        } => {
            let which = listing::Which { prefix, delimiter };
            upload_listing::entries(rows, *bucket, &which, after.as_ref(), *limit)?
        }
        Operation::ListParts {
            bucket,
            key,
            upload,
            after,
            limit,
        } => listing::parts(rows, *bucket, (key, upload), *after, *limit)?,
        Operation::Snapshots { bucket } => snapshots::list(rows, *bucket)?,
        Operation::SnapshotVersions {
            bucket,
            snapshot,
            after,
        } => match Past::at(rows, *bucket, *snapshot)? {
            Ok(past) => restoring::versions(&past, *bucket, after.as_ref())?,
            Err(error) => Err(error),
        },
        Operation::SnapshotParts {
            bucket,
            snapshot,
            upload,
            numbers,
        } => match Past::at(rows, *bucket, *snapshot)? {
            Ok(past) => restoring::parts(&past, *bucket, upload, numbers)?,
            Err(error) => Err(error),
        },
        _ => return Ok(None),
    }))
}

fn change<R: Rows>(changes: &mut Changes<'_, R>, change: &AnyChange) -> Result<Outcome, Error> {
    match change {
        AnyChange::Asked(change) => asked(changes, change),
        AnyChange::Expire { bucket, key, what } => lifecycle::expire(changes, *bucket, key, *what),
        AnyChange::RegisterBucket {
            id,
            name,
            owner,
            hash_key,
            versioned,
        } => registry::register_bucket(changes, *id, name, owner, *hash_key, *versioned),
        AnyChange::MarkVersioned { id, name } => registry::mark_versioned(changes, *id, name),
        AnyChange::UnregisterBucket { id, name } => registry::unregister_bucket(changes, *id, name),
        AnyChange::OpenBucket { id, name, locked } => {
            registry::open_bucket(changes, *id, name, *locked)
        }
        AnyChange::CloseBucket { id } => registry::close_bucket(changes, *id),
        AnyChange::ForgetBucket { id } => registry::forget_bucket(changes, *id),
        AnyChange::PutVersioning { bucket, versioning } => {
            locks::put_versioning(changes, *bucket, *versioning)
        }
        AnyChange::ForgetGarbage { garbage } => sweeping::forget(changes, garbage),
        AnyChange::Reclaim => sweeping::reclaim(changes),
        AnyChange::ForgetEvents { webhook, upto } => notifications::forget(changes, webhook, *upto),
        AnyChange::Layout(change) => layout::change(changes, change),
        AnyChange::Cluster(change) => roster::change(changes, change),
        AnyChange::Schedule(change) => schedule::change(changes, change),
        AnyChange::Brought { change, witness } => brought(changes, change, witness),
        AnyChange::CountUploads {
            bucket,
            roster_version,
        } => upload_quota::count(changes, *bucket, *roster_version),
        AnyChange::Counted { change, witness } => {
            upload_quota::counted(changes, change, |changes| brought(changes, change, witness))
        }
        AnyChange::Barrier { since } => sweeping::raise(changes, *since),
        AnyChange::Revert {
            bucket,
            snapshot,
            key,
        } => restoring::revert(changes, *bucket, *snapshot, key),
    }
}

fn brought<R: Rows>(
    changes: &mut Changes<'_, R>,
    change: &Change,
    witness: &[Epoch],
) -> Result<Outcome, Error> {
    let begun = sweeping::begun_since(changes.rows, witness)?;
    match begun.is_empty() {
        true => asked(changes, change),
        false => Ok(Err(MetadataError::BlocksStale(begun))),
    }
}

fn asked<R: Rows>(changes: &mut Changes<'_, R>, change: &Change) -> Result<Outcome, Error> {
    upload_quota::invalidate(changes, change)?;
    match change {
        Change::FirstKey { key } => registry::first_key(changes, key),
        Change::CreateKey { key } => registry::create_key(changes, key),
        Change::DeleteKey { access_key } => registry::delete_key(changes, access_key),
        Change::SetRights {
            access_key,
            bucket,
            rights,
        } => registry::set_rights(changes, access_key, bucket, *rights),
        Change::PutKmsKey(key) => kms::put(changes, key),
        Change::NoteBackup => backup_times::note(changes),
        Change::PutVaultEntry(entry) => vault::put(changes, entry),
        Change::DeleteVaultEntry { name, revision } => vault::delete(changes, name, *revision),
        Change::SetKeyPolicy { access_key, policy } => {
            settings::set_key_policy(changes, access_key, policy.as_deref())
        }
        Change::SetBucketSetting {
            name,
            bucket,
            kind,
            document,
        } => settings::set(changes, (name, *bucket), *kind, document.as_deref()),
        Change::PutObject {
            bucket,
            key,
            object,
            precondition,
            copied,
            event,
        } => objects::put(
            changes,
            (*bucket, key),
            object,
            precondition,
            *copied,
            *event,
        ),
        Change::DeleteObject {
            bucket,
            key,
            version,
            precondition,
            bypass,
        } => {
            let deletion = objects::Deletion {
                version: *version,
                precondition,
                bypass: *bypass,
                by: notifications::By::Request,
            };
            objects::delete(changes, *bucket, key, &deletion)
        }
        Change::PutObjectLock { bucket, lock } => locks::put_lock(changes, *bucket, *lock),
        Change::ChangeAttributes {
            bucket,
            key,
            version,
            change,
        } => locks::change_attributes(changes, *bucket, key, *version, change),
        Change::RenameObject {
            bucket,
            source,
            key,
            source_conditions,
            conditions,
            token,
        } => {
            let rename = renaming::Rename {
                source,
                key,
                source_conditions,
                conditions,
                token: token.as_deref(),
            };
            renaming::rename(changes, *bucket, &rename)
        }
        Change::CreateUpload { bucket, upload } => uploads::create(changes, *bucket, upload),
        Change::PutPart {
            bucket,
            key,
            upload,
            number,
            part,
            copied,
        } => uploads::put_part(changes, *bucket, (key, upload), *number, part, *copied),
        Change::CompleteUpload {
            bucket,
            key,
            upload,
            parts,
            etag,
            checksum,
            precondition,
        } => {
            let whole = uploads::Whole {
                parts,
                etag,
                checksum,
                precondition,
            };
            uploads::complete(changes, *bucket, (key, upload), &whole)
        }
        Change::AbortUpload {
            bucket,
            key,
            upload,
        } => uploads::abort(changes, *bucket, key, upload),
        Change::AddAlias { name, alias } => aliases::add(changes, name, alias),
        Change::RemoveAlias { name, alias } => aliases::remove(changes, name, alias),
        Change::SetQuota { bucket, quota } => quotas::set(changes, *bucket, *quota),
        Change::PutNotification {
            bucket,
            notification,
        } => notifications::put(changes, *bucket, notification),
        Change::TakeSnapshot {
            bucket,
            name,
            until_ms,
        } => snapshots::take(changes, *bucket, name, *until_ms),
        Change::DropSnapshot { bucket, snapshot } => {
            snapshots::drop_one(changes, *bucket, *snapshot)
        }
        Change::RestoreVersion { bucket, version } => restoring::restore(changes, *bucket, version),
    }
}
