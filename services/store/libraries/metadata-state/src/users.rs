//! Users: dispatches the calls about them, and creates, changes and deletes them.

/// Returns the refusal in a `Result<Result<T, MetadataError>, Error>` as the outcome.
macro_rules! accepted {
    ($result:expr) => {
        match $result? {
            Ok(value) => value,
            Err(refusal) => return Ok(Err(refusal)),
        }
    };
}

pub(super) mod access;
mod backups;
pub(super) mod bounds;
pub(super) mod buckets;
pub(super) mod groups;
mod keys;
mod listing;
mod logins;

pub(super) use keys::has_room_for_session;
pub use keys::hide_expired_keys;

use super::changes::{self, Changes, scan_prefix};
use super::registry::{find_key, raise_revision};
use super::rows::{self, users as user_rows};
use super::{Error, Outcome, Rows};
use protocol::metadata::{
    BucketId, Hidden, MetadataError, Reply, Sessions, USERS_MAX, User, UserChange, UserInvitation,
    UserRead, user_id,
};
use serde::{Deserialize, Serialize};
use std::ops::ControlFlow;
use user_rows::{Counts, UserRow};

/// A value, or the reason why the call is refused.
type Checked<T> = Result<Result<T, MetadataError>, Error>;

/// Random credentials, for a change that creates a key, a session or a user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FreshKey {
    /// The access key.
    pub access_key: String,
    /// Its secret.
    pub secret_key: Hidden<String>,
}

/// Whether a user or a group has ever been created.
pub fn has_users<R: Rows>(rows: &R) -> Result<bool, Error> {
    Ok(rows.get(&user_rows::counts())?.is_some())
}

/// The user with this name.
pub fn find_user<R: Rows>(rows: &R, name: &str) -> Result<Option<User>, Error> {
    let row = user_row(rows, name)?.ok();
    row.map(|row| describe(rows, row)).transpose()
}

/// The buckets that a user owns, ordered by name.
pub fn owned_buckets<R: Rows>(rows: &R, user: &str) -> Result<Vec<(String, BucketId)>, Error> {
    let prefix = user_rows::owned_bucket(user, "");
    let mut buckets = Vec::new();
    scan_prefix(rows, &prefix, |key, value| {
        let id = rows::decode(value, "owned bucket")?;
        buckets.push((suffix(key, &prefix)?.to_owned(), id));
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(buckets)
}

/// The quota in bytes and all buckets of the user who owns this bucket. `None` if no user owns it,
/// or if the user has no quota.
pub fn quota_of_owner<R: Rows>(
    rows: &R,
    bucket: BucketId,
) -> Result<Option<(u64, Vec<(String, BucketId)>)>, Error> {
    let owner: Option<String> = changes::get(rows, &user_rows::owner(bucket), "owner")?;
    let Some(owner) = owner else {
        return Ok(None);
    };
    let Some(quota_bytes) = user_row(rows, &owner)?.ok().and_then(|row| row.quota_bytes) else {
        return Ok(None);
    };
    Ok(Some((quota_bytes, owned_buckets(rows, &owner)?)))
}

pub(super) fn read<R: Rows>(rows: &R, read: &UserRead) -> Result<Outcome, Error> {
    match read {
        UserRead::GetUser { user } => get(rows, user),
        UserRead::ListUsers {
            search,
            group,
            after,
            limit,
        } => listing::users(rows, search, group.as_deref(), after.as_deref(), *limit),
        UserRead::ListGroups => Ok(Ok(Reply::Groups(groups::list(rows)?))),
        UserRead::ListUserKeys { user } => keys::list(rows, user),
        UserRead::ListUserRights { user, after } => listing::rights(rows, user, after.as_deref()),
        UserRead::ListShares { bucket } => buckets::list_shares(rows, bucket),
        UserRead::ListBucketKeys { bucket } => keys::list_for_bucket(rows, bucket),
        UserRead::GetLogin { user } => logins::get(rows, user),
        UserRead::FindOpenIdUser(identity) => match logins::user_of(rows, identity)? {
            Some(user) => get(rows, &user),
            None => Ok(Err(MetadataError::NoSuchUser)),
        },
        UserRead::GetSession { access_key } => keys::get_session(rows, access_key),
        UserRead::ExportUser { user } => backups::export(rows, user),
        UserRead::GetAclName { user } => access::get_acl_name(rows, user),
        UserRead::FindPolicies { text, after } => {
            crate::policy_listing::find(rows, text, after.as_ref()).map(Ok)
        }
    }
}

pub(super) fn change<R: Rows>(
    changes: &mut Changes<'_, R>,
    change: &UserChange,
    fresh: &FreshKey,
) -> Result<Outcome, Error> {
    // A refusal discards this write, too.
    raise_revision(changes)?;
    match change {
        UserChange::CreateUser {
            user,
            quota_bytes,
            role,
        } => {
            let mut row = accepted!(create(changes, user, fresh));
            (row.quota_bytes, row.role) = (*quota_bytes, *role);
            save(changes, row)
        }
        UserChange::CreateOpenIdUser {
            user,
            quota_bytes,
            openid,
        } => {
            let mut row = accepted!(create(changes, user, fresh));
            row.quota_bytes = *quota_bytes;
            accepted!(logins::replace(changes, user, &[], Some(openid)));
            save(changes, row)
        }
        UserChange::InviteUser {
            user,
            hash,
            lifetime_ms,
        } => invite(changes, user, *hash, *lifetime_ms),
        UserChange::SetUserQuota { user, quota_bytes } => {
            let mut row = accepted!(user_row(changes.rows, user));
            row.quota_bytes = *quota_bytes;
            save(changes, row)
        }
        UserChange::SetUserRole { user, role } => {
            let mut row = accepted!(user_row(changes.rows, user));
            row.role = *role;
            save(changes, row)
        }
        UserChange::SuspendUser { user, suspended } => suspend(changes, user, *suspended),
        UserChange::DeleteUser { user } => delete(changes, user),
        UserChange::PutLogin {
            user,
            revision,
            record,
            openid,
            invitation,
        } => {
            let login = (record.0.as_slice(), openid.as_ref());
            logins::put(changes, user, *revision, login, *invitation)
        }
        UserChange::CreateSession {
            user,
            login_revision,
            lifetime_ms,
            info,
        } => keys::create_session(changes, (user, *login_revision), *lifetime_ms, info, fresh),
        UserChange::EndSessions { user, sessions } => {
            accepted!(user_row(changes.rows, user));
            keys::end_sessions(changes, user, sessions)?;
            Ok(Ok(Reply::Done))
        }
        UserChange::CreateUserKey {
            user,
            label,
            lifetime_ms,
            limit,
        } => keys::create(changes, (user, label), *lifetime_ms, limit.clone(), fresh),
        UserChange::DeleteUserKey { user, access_key } => keys::delete(changes, user, access_key),
        UserChange::CreateGroup { group } => groups::create(changes, group, changes.at_ms),
        UserChange::RestoreGroup { group, created_ms } => {
            groups::create(changes, group, *created_ms)
        }
        UserChange::DeleteGroup { group } => groups::delete(changes, group),
        UserChange::SetMember {
            group,
            user,
            is_member,
        } => groups::set_member(changes, group, user, *is_member),
        UserChange::ShareBucket {
            bucket,
            grantee,
            rights,
        } => buckets::share(changes, bucket, grantee, *rights),
        UserChange::SetBucketOwner { bucket, user } => {
            buckets::set_owner(changes, bucket, user.as_deref())
        }
        UserChange::RestoreUser(backup) => backups::restore(changes, backup, fresh),
    }
}

fn refuse<T>(why: String) -> Checked<T> {
    Ok(Err(MetadataError::Refused(why)))
}

/// The name that follows `prefix` in the key of a row.
fn suffix<'a>(key: &'a [u8], prefix: &[u8]) -> Result<&'a str, Error> {
    let rest = key.get(prefix.len()..).unwrap_or_default();
    std::str::from_utf8(rest).map_err(|_| Error::Damaged("name in a user's row"))
}

fn counts<R: Rows>(rows: &R) -> Result<Counts, Error> {
    changes::get(rows, &user_rows::counts(), "number of users").map(Option::unwrap_or_default)
}

fn user_row<R: Rows>(rows: &R, name: &str) -> Checked<UserRow> {
    let row = changes::get(rows, &user_rows::user(name), "user")?;
    Ok(row.ok_or(MetadataError::NoSuchUser))
}

/// The row of a user who is not suspended.
fn active_user_row<R: Rows>(rows: &R, name: &str) -> Checked<UserRow> {
    match accepted!(user_row(rows, name)) {
        row if row.suspended => refuse(format!("user {name} is suspended")),
        row => Ok(Ok(row)),
    }
}

fn describe<R: Rows>(rows: &R, row: UserRow) -> Result<User, Error> {
    Ok(User {
        buckets: owned_buckets(rows, &row.name)?,
        name: row.name,
        quota_bytes: row.quota_bytes,
        role: row.role,
        suspended: row.suspended,
        created_ms: row.created_ms,
        last_login_ms: row.last_login_ms,
        invited_until_ms: row.invitation.map(|invitation| invitation.expires_ms),
        groups: row.groups,
    })
}

fn get<R: Rows>(rows: &R, name: &str) -> Result<Outcome, Error> {
    let row = accepted!(user_row(rows, name));
    Ok(Ok(Reply::User(describe(rows, row)?)))
}

/// Writes a user's row, and replies with the user.
fn save<R: Rows>(changes: &mut Changes<'_, R>, row: UserRow) -> Result<Outcome, Error> {
    changes.put(user_rows::user(&row.name), &row)?;
    Ok(Ok(Reply::User(describe(changes.rows, row)?)))
}

/// Reserves the name of a new user, and returns the row for the caller to save.
fn create<R: Rows>(changes: &mut Changes<'_, R>, name: &str, fresh: &FreshKey) -> Checked<UserRow> {
    let id = user_id(name);
    if changes.has(&rows::key_name(name))? || find_key(changes.rows, &id)?.is_some() {
        return Ok(Err(MetadataError::UserExists));
    }
    let mut counts = counts(changes.rows)?;
    if counts.users >= USERS_MAX {
        return refuse(format!("the limit is {USERS_MAX} users"));
    }
    counts.users += 1;
    changes.put(user_rows::counts(), &counts)?;
    changes.put(rows::key_name(name), &id)?;
    Ok(Ok(UserRow {
        name: name.into(),
        quota_bytes: None,
        role: None,
        suspended: false,
        created_ms: changes.at_ms,
        last_login_ms: None,
        invitation: None,
        groups: Vec::new(),
        secret_key: fresh.secret_key.clone(),
    }))
}

fn invite<R: Rows>(
    changes: &mut Changes<'_, R>,
    name: &str,
    hash: [u8; 32],
    lifetime_ms: u64,
) -> Result<Outcome, Error> {
    let mut row = accepted!(active_user_row(changes.rows, name));
    let expires_ms = changes.at_ms.saturating_add(lifetime_ms);
    row.invitation = Some(UserInvitation { hash, expires_ms });
    save(changes, row)
}

fn suspend<R: Rows>(
    changes: &mut Changes<'_, R>,
    name: &str,
    suspended: bool,
) -> Result<Outcome, Error> {
    let mut row = accepted!(user_row(changes.rows, name));
    row.suspended = suspended;
    if suspended {
        row.invitation = None;
        keys::end_sessions(changes, name, &Sessions::All)?;
    }
    save(changes, row)
}

fn delete<R: Rows>(changes: &mut Changes<'_, R>, name: &str) -> Result<Outcome, Error> {
    let mut row = accepted!(user_row(changes.rows, name));
    if let Some((bucket, _)) = owned_buckets(changes.rows, name)?.first() {
        return refuse(format!("user {name} still owns the bucket {bucket}"));
    }
    for key in keys::of_user(changes.rows, name)? {
        keys::remove(changes, &key);
    }
    for group in row.groups.clone() {
        accepted!(groups::update_member(changes, &group, &mut row, false));
    }
    logins::remove(changes, name)?;
    buckets::remove_rights(changes, &user_id(name))?;
    changes.delete(rows::key_name(name));
    changes.delete(user_rows::user(name));
    let mut counts = counts(changes.rows)?;
    counts.users = counts.users.saturating_sub(1);
    changes.put(user_rows::counts(), &counts)?;
    Ok(Ok(Reply::Done))
}

/// Whether a user has this key or session.
pub(crate) fn has_key<R: Rows>(rows: &R, access_key: &str) -> Result<bool, Error> {
    Ok(keys::find(rows, access_key)?.is_some())
}
