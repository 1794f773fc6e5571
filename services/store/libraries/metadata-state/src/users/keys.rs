//! The keys and sessions of users.

use super::{Checked, FreshKey, active_user_row, logins, refuse, user_row};
use crate::changes::{self, Changes};
use crate::registry::{find_bucket, key_suffixes};
use crate::rows::{self, users as user_rows};
use crate::{Error, Outcome, Rows};
use protocol::metadata::{
    Hidden, KeyLimit, MetadataError, Reply, SessionInfo, Sessions, USER_KEYS_MAX,
    USER_SESSIONS_MAX, UserKey,
};

/// The maximum number of users' keys that are limited to one bucket, so that their list fits into a
/// message.
const BUCKET_KEYS_MAX: usize = 200;

/// Removes expired keys from the reply to a read. The state machine has no clock for reads, so the
/// service calls this.
pub fn hide_expired_keys(reply: &mut Reply, now_ms: impl Fn() -> u64) -> Result<(), MetadataError> {
    let expires_ms = match reply {
        Reply::AuthorizedUser(found) => found.user.as_ref().and_then(|user| user.expires_ms),
        Reply::UserKey(key) => key.expires_ms,
        Reply::UserKeys(keys) => {
            let now_ms = now_ms();
            keys.retain(|key| !key.has_expired(now_ms));
            None
        }
        _ => None,
    };
    match expires_ms {
        Some(at_ms) if at_ms <= now_ms() => Err(MetadataError::NoSuchAccessKey),
        _ => Ok(()),
    }
}

pub(super) fn find<R: Rows>(rows: &R, access_key: &str) -> Result<Option<UserKey>, Error> {
    changes::get(rows, &user_rows::user_key(access_key), "user's key")
}

/// The keys that an index lists, the oldest first.
fn indexed<R: Rows>(rows: &R, prefix: Vec<u8>) -> Result<Vec<UserKey>, Error> {
    let mut keys = Vec::new();
    for access_key in key_suffixes(rows, prefix)? {
        keys.push(find(rows, &access_key)?.ok_or(Error::Damaged("missing key of a user"))?);
    }
    keys.sort_by_key(|key| key.created_ms);
    Ok(keys)
}

/// The keys and sessions of a user, the oldest first.
pub(super) fn of_user<R: Rows>(rows: &R, user: &str) -> Result<Vec<UserKey>, Error> {
    indexed(rows, user_rows::key_by_user(user, ""))
}

/// The keys that are limited to a bucket.
pub(super) fn of_bucket<R: Rows>(rows: &R, bucket: &str) -> Result<Vec<UserKey>, Error> {
    indexed(rows, user_rows::key_by_bucket(bucket, ""))
}

fn without_secrets(mut keys: Vec<UserKey>) -> Reply {
    for key in &mut keys {
        key.secret_key = Hidden::default();
    }
    Reply::UserKeys(keys)
}

pub(super) fn list<R: Rows>(rows: &R, user: &str) -> Result<Outcome, Error> {
    accepted!(user_row(rows, user));
    Ok(Ok(without_secrets(of_user(rows, user)?)))
}

pub(super) fn list_for_bucket<R: Rows>(rows: &R, bucket: &str) -> Result<Outcome, Error> {
    Ok(match find_bucket(rows, bucket)? {
        Some(bucket) => Ok(without_secrets(of_bucket(rows, &bucket.name)?)),
        None => Err(MetadataError::NoSuchBucket),
    })
}

pub(super) fn get_session<R: Rows>(rows: &R, access_key: &str) -> Result<Outcome, Error> {
    let session = find(rows, access_key)?.filter(|key| key.session.is_some());
    Ok(session
        .map(Reply::UserKey)
        .ok_or(MetadataError::NoSuchAccessKey))
}

fn only_bucket(key: &UserKey) -> Option<&str> {
    key.limit.as_ref()?.bucket.as_deref()
}

/// Writes a new key and its index rows. `KeyExists` if its id is taken.
pub(super) fn insert<R: Rows>(changes: &mut Changes<'_, R>, key: &UserKey) -> Checked<()> {
    let id = &key.access_key;
    if changes.has(&rows::access_key(id))? || changes.has(&user_rows::user_key(id))? {
        return Ok(Err(MetadataError::KeyExists));
    }
    if let Some(bucket) = only_bucket(key) {
        // Nobody can list or delete an expired key, so it must not occupy a place.
        let others = of_bucket(changes.rows, bucket)?;
        let others = remove_expired(changes, others);
        if others.len() >= BUCKET_KEYS_MAX {
            return refuse(format!(
                "the limit is {BUCKET_KEYS_MAX} keys for the bucket {bucket}"
            ));
        }
        changes.put_empty(user_rows::key_by_bucket(bucket, id));
    }
    changes.put_empty(user_rows::key_by_user(&key.user, id));
    changes.put(user_rows::user_key(id), key)?;
    Ok(Ok(()))
}

pub(super) fn remove<R: Rows>(changes: &mut Changes<'_, R>, key: &UserKey) {
    if let Some(bucket) = only_bucket(key) {
        changes.delete(user_rows::key_by_bucket(bucket, &key.access_key));
    }
    changes.delete(user_rows::key_by_user(&key.user, &key.access_key));
    changes.delete(user_rows::user_key(&key.access_key));
}

/// Removes those of `keys` that have expired, and returns the others.
fn remove_expired<R: Rows>(changes: &mut Changes<'_, R>, mut keys: Vec<UserKey>) -> Vec<UserKey> {
    let at_ms = changes.at_ms;
    for key in keys.extract_if(.., |key| key.has_expired(at_ms)) {
        remove(changes, &key);
    }
    keys
}

fn new_key(user: &str, at_ms: u64, lifetime_ms: Option<u64>, fresh: &FreshKey) -> UserKey {
    UserKey {
        access_key: fresh.access_key.clone(),
        secret_key: fresh.secret_key.clone(),
        user: user.into(),
        label: String::new(),
        created_ms: at_ms,
        expires_ms: lifetime_ms.map(|lifetime_ms| at_ms.saturating_add(lifetime_ms)),
        limit: None,
        session: None,
    }
}

pub(super) fn create<R: Rows>(
    changes: &mut Changes<'_, R>,
    (user, label): (&str, &str),
    lifetime_ms: Option<u64>,
    mut limit: Option<KeyLimit>,
    fresh: &FreshKey,
) -> Result<Outcome, Error> {
    accepted!(active_user_row(changes.rows, user));
    if let Some(name) = limit.as_mut().and_then(|limit| limit.bucket.as_mut()) {
        // The caller may have used an alias.
        match find_bucket(changes.rows, name)? {
            Some(bucket) => *name = bucket.name,
            None => return Ok(Err(MetadataError::NoSuchBucket)),
        }
    }
    let key = UserKey {
        label: label.into(),
        limit,
        ..new_key(user, changes.at_ms, lifetime_ms, fresh)
    };
    let all = of_user(changes.rows, user)?;
    let mut others = remove_expired(changes, all);
    others.retain(|other| other.session.is_none());
    let is_same = |other: &UserKey| other.label == label && only_bucket(other) == only_bucket(&key);
    if others.iter().any(is_same) {
        return Ok(Err(MetadataError::KeyExists));
    }
    if others.len() >= USER_KEYS_MAX {
        return refuse(format!("the limit is {USER_KEYS_MAX} keys for each user"));
    }
    accepted!(insert(changes, &key));
    Ok(Ok(Reply::UserKey(key)))
}

pub(super) fn delete<R: Rows>(
    changes: &mut Changes<'_, R>,
    user: &str,
    access_key: &str,
) -> Result<Outcome, Error> {
    let Some(key) = find(changes.rows, access_key)?.filter(|key| key.user == user) else {
        return Ok(Err(MetadataError::NoSuchAccessKey));
    };
    remove(changes, &key);
    Ok(Ok(Reply::Done))
}

/// Whether a new session of this user ends no other.
pub(crate) fn has_room_for_session<R: Rows>(rows: &R, user: &str) -> Result<bool, Error> {
    let keys = of_user(rows, user)?;
    Ok(keys.iter().filter(|key| key.session.is_some()).count() < USER_SESSIONS_MAX)
}

pub(super) fn create_session<R: Rows>(
    changes: &mut Changes<'_, R>,
    (user, login_revision): (&str, u64),
    lifetime_ms: u64,
    info: &SessionInfo,
    fresh: &FreshKey,
) -> Result<Outcome, Error> {
    let mut row = accepted!(active_user_row(changes.rows, user));
    if logins::stored(changes.rows, user)?.revision != login_revision {
        return Ok(Err(MetadataError::PreconditionFailed));
    }
    let all = of_user(changes.rows, user)?;
    let mut sessions = remove_expired(changes, all);
    sessions.retain(|key| key.session.is_some());
    for oldest in sessions.iter().rev().skip(USER_SESSIONS_MAX - 1) {
        remove(changes, oldest);
    }
    let key = UserKey {
        session: Some(info.clone()),
        ..new_key(user, changes.at_ms, Some(lifetime_ms), fresh)
    };
    accepted!(insert(changes, &key));
    row.last_login_ms = Some(changes.at_ms);
    changes.put(user_rows::user(user), &row)?;
    Ok(Ok(Reply::UserKey(key)))
}

pub(super) fn end_sessions<R: Rows>(
    changes: &mut Changes<'_, R>,
    user: &str,
    sessions: &Sessions,
) -> Result<(), Error> {
    for key in of_user(changes.rows, user)? {
        let is_selected = match sessions {
            Sessions::All => true,
            Sessions::One(id) => key.access_key == *id,
            Sessions::AllExcept(id) => key.access_key != *id,
        };
        if is_selected && key.session.is_some() {
            remove(changes, &key);
        }
    }
    Ok(())
}
