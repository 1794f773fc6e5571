//! Applies a command: dispatches its change, and writes the changed rows.

use super::changes::Changes;
use super::{
    AnyChange, Command, Error, Outcome, Rows, Store, aliases, backup_times, footprints, importing,
    journal, kms, layout, lifecycle, locks, notifications, objects, quotas, registry, renaming,
    restoring, roster, schedule, settings, snapshots, sweeping, upload_quota, uploads, user_quota,
    users, vault,
};
use protocol::block::{BlockRef, Epoch};
use protocol::metadata::{Change, Content, MetadataError};

/// Applies one command and returns its result.
///
/// A refused command changes nothing, with one exception: the new blocks of a refused put become
/// garbage at once, unless something else references them. Otherwise a stream of refused
/// conditional writes would fill the disk until the next full sweep. After `BlocksStale` no block
/// becomes garbage, because the same write is proposed again.
///
/// Returns an error only if the store fails or a row is damaged. Then nothing was changed.
pub fn apply<S: Store>(store: &mut S, command: &Command) -> Result<Outcome, Error> {
    let mut changes = Changes::new(&*store, command.at_ms);
    let outcome = change(&mut changes, &command.change)?;
    if outcome.is_err() {
        let blocks = match &command.change {
            AnyChange::Client(change) => new_blocks(change),
            AnyChange::Witnessed { change, .. }
            | AnyChange::Counted { change, .. }
            | AnyChange::Metered { change, .. }
                if !matches!(outcome, Err(MetadataError::BlocksStale(_))) =>
            {
                new_blocks(change)
            }
            _ => &[],
        };
        changes.abandon(blocks)?;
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

/// The newly uploaded blocks that a put references. Empty for a copy, because its blocks belong to
/// another object.
pub fn new_blocks(change: &Change) -> &[BlockRef] {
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
        _ => {
            let object = change.stored_version().and_then(|one| one.object.as_ref());
            match object.map(|object| &object.content) {
                Some(Content::Blocks(blocks)) => blocks,
                _ => &[],
            }
        }
    }
}

/// Whether a change scans many rows. See [`is_scanning_read`](crate::is_scanning_read) for reads.
pub fn is_scanning_change(change: &AnyChange) -> bool {
    matches!(
        change,
        AnyChange::CloseBucket { .. }
            | AnyChange::UnregisterBucket { .. }
            | AnyChange::Reclaim
            | AnyChange::Users { .. }
            | AnyChange::Revert { .. }
            | AnyChange::MeteredRevert { .. }
            | AnyChange::CountUploads { .. }
            | AnyChange::MeterBucket { .. }
            | AnyChange::Counted {
                change: Change::CompleteUpload { .. }
                    | Change::AbortUpload { .. }
                    | Change::Import { .. }
                    | Change::RestoreVersion { .. },
                ..
            }
            | AnyChange::Client(
                Change::CompleteUpload { .. }
                    | Change::RestoreVersion { .. }
                    | Change::Import { .. }
                    | Change::DeleteKey { .. }
                    | Change::PutNotification { .. }
            )
    )
}

fn change<R: Rows>(changes: &mut Changes<'_, R>, change: &AnyChange) -> Result<Outcome, Error> {
    match change {
        AnyChange::Client(change) => apply_client_change(changes, change),
        AnyChange::Expire { bucket, key, what } => {
            lifecycle::expire(changes, *bucket, key, *what, &[])
        }
        AnyChange::ExpireTagged {
            bucket,
            key,
            what,
            tags,
        } => lifecycle::expire(changes, *bucket, key, *what, tags),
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
        AnyChange::ForgetGarbage { garbage } => sweeping::remove_garbage(changes, garbage),
        AnyChange::Reclaim => sweeping::reclaim(changes),
        AnyChange::ForgetEvents { webhook, upto } => {
            notifications::remove_delivered(changes, webhook, *upto)
        }
        AnyChange::Layout(change) => layout::change(changes, change),
        AnyChange::Cluster(change) => roster::change(changes, change),
        AnyChange::Schedule(change) => schedule::change(changes, change),
        AnyChange::Witnessed { change, witness } => apply_with_witness(changes, change, witness),
        AnyChange::CountUploads {
            bucket,
            roster_version,
        } => upload_quota::count(changes, *bucket, *roster_version),
        AnyChange::Counted { change, witness } => {
            upload_quota::apply_counted(changes, change, |changes| {
                apply_with_witness(changes, change, witness)
            })
        }
        AnyChange::Users { change, fresh } => users::change(changes, change, fresh),
        AnyChange::MeterBucket { bucket } => footprints::meter(changes, *bucket),
        AnyChange::Metered {
            change: inner,
            witness,
            allowance,
        } => user_quota::apply_metered(changes, inner, allowance, |changes| {
            let apply = |changes: &mut Changes<'_, R>| apply_with_witness(changes, inner, witness);
            match upload_quota::bucket_with_byte_quota(changes.rows, change)? {
                Some(_) => upload_quota::apply_counted(changes, inner, apply),
                None => apply(changes),
            }
        }),
        AnyChange::MakeSnapshotsExact => Ok(snapshots::make_exact(changes)),
        AnyChange::Barrier { since } => sweeping::raise_barrier(changes, *since),
        AnyChange::Revert {
            bucket,
            snapshot,
            key,
        } => restoring::revert(changes, *bucket, *snapshot, key),
        AnyChange::MeteredRevert {
            bucket,
            snapshot,
            key,
            allowance,
        } => {
            let outcome = restoring::revert(changes, *bucket, *snapshot, key)?;
            user_quota::enforce(changes, *bucket, allowance, allowance.limit, outcome)
        }
    }
}

fn apply_with_witness<R: Rows>(
    changes: &mut Changes<'_, R>,
    change: &Change,
    witness: &[Epoch],
) -> Result<Outcome, Error> {
    let barriers = sweeping::later_barriers(changes.rows, witness)?;
    match barriers.is_empty() {
        true => apply_client_change(changes, change),
        false => Ok(Err(MetadataError::BlocksStale(barriers))),
    }
}

fn apply_client_change<R: Rows>(
    changes: &mut Changes<'_, R>,
    change: &Change,
) -> Result<Outcome, Error> {
    upload_quota::invalidate(changes, change)?;
    let outcome = dispatch(changes, change)?;
    if let Ok(reply) = &outcome {
        importing::record(changes, change, reply)?;
    }
    Ok(outcome)
}

fn dispatch<R: Rows>(changes: &mut Changes<'_, R>, change: &Change) -> Result<Outcome, Error> {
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
        Change::RestoreKmsKey(key) => kms::put_with_dates(changes, key),
        Change::NoteBackup => backup_times::record(changes),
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
                cause: notifications::Cause::Request,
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
            let completion = uploads::Completion {
                parts,
                etag,
                checksum,
                precondition,
            };
            uploads::complete(changes, *bucket, (key, upload), &completion)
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
        Change::DropSnapshot { bucket, snapshot } => snapshots::remove(changes, *bucket, *snapshot),
        Change::RestoreVersion { bucket, version } => restoring::restore(changes, *bucket, version),
        Change::StartJournal { bucket } => journal::start(changes, *bucket),
        Change::Import { bucket, step } => importing::step(changes, *bucket, step),
    }
}
