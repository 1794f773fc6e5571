//! Resolves a user's key to the current rights of the user and of the user's groups.

use super::{Checked, describe, keys, suffix, user_row};
use crate::changes::{self, scan_range};
use crate::registry::find_bucket;
use crate::rows::{self, users::UserRow};
use crate::{Error, Outcome, Rows, settings, vault};
use protocol::metadata::identity::{FIRST_USER_PREFIX, acl_name};
use protocol::metadata::{
    AccessKey, Authorization, Grantee, KeyLimit, KeyUser, MetadataError, PAGE_MAX, Reply, Rights,
    UserKey, user_id, user_of_id,
};
use std::collections::BTreeMap;
use std::ops::ControlFlow;

/// The key and its user. A suspended user has no keys. The caller checks the expiry.
fn resolve<R: Rows>(rows: &R, access_key: &str) -> Checked<(UserKey, UserRow)> {
    let key = keys::find(rows, access_key)?;
    let name = key.as_ref().map(|key| key.user.as_str());
    let user = match name.or(user_of_id(access_key)) {
        Some(name) => user_row(rows, name)?.ok(),
        None => None,
    };
    let Some(user) = user.filter(|user| !user.suspended) else {
        return Ok(Err(MetadataError::NoSuchAccessKey));
    };
    let key = key.unwrap_or_else(|| UserKey {
        access_key: access_key.into(),
        secret_key: user.secret_key.clone(),
        user: user.name.clone(),
        label: String::new(),
        created_ms: user.created_ms,
        expires_ms: None,
        limit: None,
        session: None,
    });
    Ok(Ok((key, user)))
}

pub(super) fn get_acl_name<R: Rows>(rows: &R, name: &str) -> Result<Outcome, Error> {
    let user = describe(rows, accepted!(user_row(rows, name)))?;
    let first = vault::get(rows, &format!("{FIRST_USER_PREFIX}{name}"))?.map(|entry| entry.value);
    let name = acl_name(&user.qualified_name(), first.as_deref()).into();
    Ok(Ok(Reply::AclName { name }))
}

/// The IDs whose rights a user has.
fn grantee_ids(user: &UserRow) -> impl Iterator<Item = String> {
    let groups = user.groups.iter();
    let groups = groups.map(|group| Grantee::Group(group.clone()).id());
    std::iter::once(user_id(&user.name)).chain(groups)
}

/// The most that a limited key may do in a bucket.
fn ceiling(limit: &KeyLimit, bucket: Option<&str>) -> Rights {
    match &limit.bucket {
        Some(only) if Some(only.as_str()) != bucket => Rights::default(),
        _ => limit.rights,
    }
}

fn rights_on<R: Rows>(rows: &R, user: &UserRow, bucket: &str) -> Result<Rights, Error> {
    let mut all = Rights::default();
    for id in grantee_ids(user) {
        let rights: Option<Rights> = changes::get(rows, &rows::rights(&id, bucket), "rights")?;
        all = all.union(rights.unwrap_or_default());
    }
    Ok(all)
}

/// `Authorize` for an access key that has no `K` row.
pub(crate) fn authorize<R: Rows>(
    rows: &R,
    access_key: &str,
    bucket: Option<&str>,
) -> Result<Outcome, Error> {
    let (key, user) = accepted!(resolve(rows, access_key));
    let bucket = match bucket {
        Some(name) => find_bucket(rows, name)?,
        None => None,
    };
    let name = bucket.as_ref().map(|bucket| bucket.name.as_str());
    let ceiling = key.limit.as_ref().map(|limit| ceiling(limit, name));
    let rights = match name {
        Some(name) => rights_on(rows, &user, name)?,
        None => Rights::default(),
    };
    let is_session = key.session.is_some();
    Ok(Ok(Reply::AuthorizedUser(Box::new(Authorization {
        key: Some(AccessKey {
            access_key: key.access_key,
            secret_key: key.secret_key.0,
            name: key.user,
            root: false,
            create_buckets: ceiling.is_none(),
            created_ms: key.created_ms,
        }),
        rights: ceiling.map_or(rights, |ceiling| rights.intersection(ceiling)),
        documents: settings::access_documents(rows, None, bucket.as_ref())?,
        bucket,
        user: Some(KeyUser {
            name: user.name,
            role: user.role.filter(|_| is_session),
            is_session,
            expires_ms: key.expires_ms,
            ceiling,
        }),
    }))))
}

/// The first buckets after `after` on which a user has rights within `ceiling`: more than
/// [`PAGE_MAX`] of them, unless there are no more.
pub(super) fn rights_after<R: Rows>(
    rows: &R,
    user: &UserRow,
    ceiling: Rights,
    after: Option<&str>,
) -> Result<BTreeMap<String, Rights>, Error> {
    let mut all: BTreeMap<String, Rights> = BTreeMap::new();
    for id in grantee_ids(user) {
        let prefix = rows::rights(&id, "");
        let from = rows::successor(rows::rights(&id, after.unwrap_or_default()));
        let mut count = 0;
        let end = rows::prefix_end(prefix.clone());
        scan_range(rows, &from, &end, |key, value| {
            let rights = ceiling.intersection(rows::decode(value, "rights")?);
            if rights != Rights::default() {
                let entry = all.entry(suffix(key, &prefix)?.into()).or_default();
                *entry = entry.union(rights);
                count += 1;
            }
            Ok(match count > PAGE_MAX {
                true => ControlFlow::Break(()),
                false => ControlFlow::Continue(()),
            })
        })?;
    }
    Ok(all)
}

/// Like [`rights_after`], but only the names, and for a user's key.
pub(crate) fn buckets_after<R: Rows>(
    rows: &R,
    access_key: &str,
    after: Option<&str>,
) -> Checked<Vec<String>> {
    let (key, user) = accepted!(resolve(rows, access_key));
    let ceiling = key.limit.as_ref().map_or(Rights::ALL, |one| one.rights);
    Ok(Ok(match key.limit.and_then(|limit| limit.bucket) {
        Some(only) => {
            let rights = rights_on(rows, &user, &only)?.intersection(ceiling);
            let is_listed = rights != Rights::default() && after < Some(only.as_str());
            Vec::from_iter(is_listed.then_some(only))
        }
        None => Vec::from_iter(rights_after(rows, &user, ceiling, after)?.into_keys()),
    }))
}
