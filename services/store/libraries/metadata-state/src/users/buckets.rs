//! The buckets of users: their owners, and the rights of other users and of groups.

use super::{Checked, groups, keys, owned_buckets, refuse, user_row};
use crate::changes::{self, Changes};
use crate::registry::{buckets_of, delete_rights, find_bucket, keys_of, put_rights};
use crate::rows::{self, users as user_rows};
use crate::{Error, Outcome, Rows};
use protocol::metadata::{
    Bucket, BucketId, Grantee, MetadataError, Reply, Rights, SHARES_MAX, USER_BUCKETS_MAX, user_id,
    user_of_id,
};

fn find<R: Rows>(rows: &R, name: &str) -> Checked<Bucket> {
    Ok(find_bucket(rows, name)?.ok_or(MetadataError::NoSuchBucket))
}

fn shares<R: Rows>(rows: &R, bucket: &str) -> Result<Vec<(Grantee, Rights)>, Error> {
    let mut shares = Vec::new();
    for id in keys_of(rows, bucket)? {
        if let Some(grantee) = Grantee::of_id(&id) {
            let rights: Option<Rights> = changes::get(rows, &rows::rights(&id, bucket), "rights")?;
            shares.push((grantee, rights.unwrap_or_default()));
        }
    }
    Ok(shares)
}

pub(super) fn list_shares<R: Rows>(rows: &R, bucket: &str) -> Result<Outcome, Error> {
    let bucket = accepted!(find(rows, bucket));
    Ok(Ok(Reply::Shares(shares(rows, &bucket.name)?)))
}

pub(super) fn share<R: Rows>(
    changes: &mut Changes<'_, R>,
    bucket: &str,
    grantee: &Grantee,
    rights: Rights,
) -> Result<Outcome, Error> {
    let Bucket { name, owner, .. } = accepted!(find(changes.rows, bucket));
    accepted!(match grantee {
        Grantee::User(user) => user_row(changes.rows, user).map(|found| found.map(drop)),
        Grantee::Group(group) => groups::find(changes.rows, group).map(|found| found.map(drop)),
    });
    let id = grantee.id();
    if id == owner {
        return refuse(format!("the owner of {name} always has all rights on it"));
    }
    if rights == Rights::default() {
        delete_rights(changes, &id, &name);
        return Ok(Ok(Reply::Done));
    }
    if !changes.has(&rows::rights(&id, &name))? && shares(changes.rows, &name)?.len() >= SHARES_MAX
    {
        return refuse(format!(
            "the limit is {SHARES_MAX} users and groups for each bucket; share it with a group"
        ));
    }
    put_rights(changes, &id, &name, rights)?;
    Ok(Ok(Reply::Done))
}

pub(super) fn set_owner<R: Rows>(
    changes: &mut Changes<'_, R>,
    bucket: &str,
    user: Option<&str>,
) -> Result<Outcome, Error> {
    let mut bucket = accepted!(find(changes.rows, bucket));
    if bucket.owning_user() == user {
        return Ok(Ok(Reply::Done));
    }
    if let Some(previous) = bucket.owning_user() {
        delete_rights(changes, &bucket.owner, &bucket.name);
        changes.delete(user_rows::owned_bucket(previous, &bucket.name));
        changes.delete(user_rows::owner(bucket.id));
    }
    if let Some(user) = user {
        accepted!(add_owner(changes, user, &bucket.name, bucket.id));
    }
    bucket.owner = user.map(user_id).unwrap_or_default();
    changes.put(rows::bucket_name(&bucket.name), &bucket)?;
    Ok(Ok(Reply::Done))
}

fn add_owner<R: Rows>(
    changes: &mut Changes<'_, R>,
    user: &str,
    bucket: &str,
    id: BucketId,
) -> Checked<()> {
    accepted!(user_row(changes.rows, user));
    if owned_buckets(changes.rows, user)?.len() >= USER_BUCKETS_MAX {
        let why = format!("the limit is {USER_BUCKETS_MAX} buckets for each user");
        return Ok(Err(MetadataError::QuotaExceeded(why)));
    }
    changes.put(user_rows::owned_bucket(user, bucket), &id)?;
    changes.put(user_rows::owner(id), &user)?;
    put_rights(changes, &user_id(user), bucket, Rights::ALL)?;
    Ok(Ok(()))
}

/// Gives a new bucket to an `owner` that is not an access key. `NoSuchAccessKey` unless it is the
/// ID of a user.
pub(crate) fn register<R: Rows>(
    changes: &mut Changes<'_, R>,
    owner: &str,
    bucket: &str,
    id: BucketId,
) -> Checked<()> {
    match user_of_id(owner) {
        Some(user) if changes.has(&user_rows::user(user))? => add_owner(changes, user, bucket, id),
        _ => Ok(Err(MetadataError::NoSuchAccessKey)),
    }
}

/// Removes the ownership of a bucket that is being deleted, and the keys that are limited to it.
pub(crate) fn unregister<R: Rows>(
    changes: &mut Changes<'_, R>,
    bucket: &Bucket,
) -> Result<(), Error> {
    if let Some(user) = bucket.owning_user() {
        changes.delete(user_rows::owned_bucket(user, &bucket.name));
        changes.delete(user_rows::owner(bucket.id));
    }
    for key in keys::of_bucket(changes.rows, &bucket.name)? {
        keys::remove(changes, &key);
    }
    Ok(())
}

/// Removes all rights of a user or a group.
pub(super) fn remove_rights<R: Rows>(changes: &mut Changes<'_, R>, id: &str) -> Result<(), Error> {
    for bucket in buckets_of(changes.rows, id)? {
        delete_rights(changes, id, &bucket);
    }
    Ok(())
}
