//! Dispatches the reads that need only one shard.

use super::snapshots::{self, SnapshotView};
use super::{
    Error, Outcome, Rows, backup_times, bucket_states, importing, journal, kms, listing, locks,
    notifications, objects, policy_listing, registry, restoring, roster, settings, upload_listing,
    upload_quota, uploads, usage, users, vault, version_listing,
};
use protocol::metadata::{Lookup, Operation, Reply, UserRead};
use protocol::wire;

/// Whether a read scans many rows, or the tombstones of removed ones. Such a read must not run on a
/// thread where it would block other calls.
pub fn is_scanning_read(operation: &Operation) -> bool {
    if let Operation::GetOrigins { keys, .. } = operation {
        return keys.len() > 1;
    }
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
            | Operation::SumApplicationRevisions
            | Operation::ListNonSitePolicies { .. }
            | Operation::ListSiteLogins { .. }
            | Operation::LookUp { .. }
            | Operation::ReadUsers(
                UserRead::ListUsers { .. }
                    | UserRead::ListGroups
                    | UserRead::ListUserRights { .. }
                    | UserRead::ListShares { .. }
                    | UserRead::ListUserKeys { .. }
                    | UserRead::ListBucketKeys { .. }
                    | UserRead::ExportUser { .. }
                    | UserRead::FindPolicies { .. }
            )
            | Operation::GetUploadUsage { .. }
            | Operation::GetLastChange { .. }
            | Operation::SnapshotVersions { .. }
            | Operation::SnapshotParts { .. }
            | Operation::SnapshotKeys { .. }
            | Operation::ReadJournal { .. }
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
        Operation::ReadUsers(read) => users::read(rows, read)?,
        Operation::KmsKeys => Ok(Reply::KmsKeys(kms::keys(rows)?)),
        Operation::BackupTimes => Ok(Reply::BackupTimes(backup_times::read(rows)?)),
        Operation::VaultEntry { name } => Ok(Reply::VaultEntry(vault::get(rows, name)?)),
        Operation::ListVault {
            prefix,
            after,
            due_ms,
        } => vault::list(rows, prefix, after.as_deref(), *due_ms)?,
        Operation::SumApplicationRevisions => Ok(Reply::ApplicationRevisions {
            sum: Some(vault::sum_revisions(rows, protocol::volumes::VAULT_PREFIX)?),
        }),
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
        } => objects::get(rows, *bucket, key, *version, true)?,
        Operation::HeadObject {
            bucket,
            key,
            version,
        } => objects::get(rows, *bucket, key, *version, false)?,
        Operation::GetOrigins {
            bucket,
            keys,
            are_prefixes,
        } => importing::origins(rows, *bucket, keys, *are_prefixes)?,
        Operation::Roster => Ok(Reply::Roster(roster(rows)?)),
        Operation::GetUsage { bucket } => Ok(Reply::Usage(usage(rows, *bucket)?)),
        Operation::GetUploadUsage { bucket } => {
            let (uploads, bytes) = upload_quota::scan(rows, *bucket)?;
            Ok(Reply::UploadUsage { uploads, bytes })
        }
        Operation::GetLastChange { bucket } => super::last_change::newest_object(rows, *bucket)?,
        Operation::GetVersioning { bucket } => locks::get_versioning(rows, *bucket)?,
        Operation::GetNotification { bucket } => notifications::get(rows, *bucket)?,
        Operation::ListVersions {
            bucket,
            prefix,
            delimiter,
            after,
            limit,
        } => {
            let filter = listing::ListFilter { prefix, delimiter };
            version_listing::versions(rows, *bucket, &filter, after.as_ref(), *limit)?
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
            let filter = listing::ListFilter { prefix, delimiter };
            listing::objects(rows, *bucket, &filter, after.as_ref(), *limit)?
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
            let filter = listing::ListFilter { prefix, delimiter };
            upload_listing::entries(rows, *bucket, &filter, after.as_ref(), *limit)?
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
        } => match SnapshotView::at(rows, *bucket, *snapshot)? {
            Ok(view) => restoring::versions(&view, *bucket, after.as_ref())?,
            Err(error) => Err(error),
        },
        Operation::SnapshotParts {
            bucket,
            snapshot,
            upload,
            numbers,
        } => match SnapshotView::at(rows, *bucket, *snapshot)? {
            Ok(view) => restoring::parts(&view, *bucket, upload, numbers)?,
            Err(error) => Err(error),
        },
        Operation::SnapshotKeys {
            bucket,
            snapshot,
            keys,
            after,
        } => match SnapshotView::at(rows, *bucket, *snapshot)? {
            Ok(view) => Ok(restoring::versions_of_keys(
                &view,
                *bucket,
                keys,
                after.as_ref(),
            )?),
            Err(error) => Err(error),
        },
        Operation::ReadJournal { bucket, since } => journal::read(rows, *bucket, *since)?,
        Operation::GetTriggerStates { buckets } => Ok(Reply::TriggerStates(Some(
            bucket_states::triggers(rows, buckets)?,
        ))),
        Operation::ListNonSitePolicies { after } => {
            Ok(policy_listing::except_sites(rows, after.as_ref())?)
        }
        Operation::ListSiteLogins { after } => {
            Ok(policy_listing::site_logins(rows, after.as_ref())?)
        }
        Operation::GetTotals { .. } => Ok(Reply::Totals(Some(bucket_states::totals(rows)?))),
        Operation::LookUp { lookups } => {
            let outcomes = lookups.iter().map(|one| read(rows, &one.to_operation()));
            batch_reply(outcomes.map_while(Result::transpose))?
        }
        _ => return Ok(None),
    }))
}

/// The reply to [`Operation::LookUp`]: the first outcome, and as many others as fit a message.
pub fn batch_reply<E>(outcomes: impl Iterator<Item = Result<Outcome, E>>) -> Result<Outcome, E> {
    let (mut replies, mut encoded) = (Vec::new(), Vec::new());
    for outcome in outcomes {
        let entry = match Lookup::entry(outcome?) {
            Ok(entry) => entry,
            Err(error) => return Ok(Err(error)),
        };
        let fits =
            wire::append(&entry, &mut encoded).is_ok() && encoded.len() <= listing::PAGE_BYTES_MAX;
        if !fits && !replies.is_empty() {
            break;
        }
        replies.push(entry);
    }
    Ok(Ok(Reply::Lookups { replies }))
}
