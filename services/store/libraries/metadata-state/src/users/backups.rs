//! Exports a user for a backup, and restores one.

use super::{FreshKey, create, describe, groups, keys, logins, save, user_row};
use crate::changes::Changes;
use crate::rows::{self, users as user_rows};
use crate::{Error, Outcome, Rows};
use protocol::metadata::{Reply, UserBackup};

pub(super) fn export<R: Rows>(rows: &R, name: &str) -> Result<Outcome, Error> {
    let row = accepted!(user_row(rows, name));
    let mut keys = keys::of_user(rows, name)?;
    keys.retain(|key| key.session.is_none());
    Ok(Ok(Reply::UserBackup(Box::new(UserBackup {
        user: describe(rows, row)?,
        login: logins::stored(rows, name)?,
        keys,
    }))))
}

pub(super) fn restore<R: Rows>(
    changes: &mut Changes<'_, R>,
    backup: &UserBackup,
    fresh: &FreshKey,
) -> Result<Outcome, Error> {
    let UserBackup { user, login, .. } = backup;
    let mut row = accepted!(create(changes, &user.name, fresh));
    (row.quota_bytes, row.role, row.suspended) = (user.quota_bytes, user.role, user.suspended);
    (row.created_ms, row.last_login_ms) = (user.created_ms, user.last_login_ms);
    let openid = login.openid.as_ref();
    accepted!(logins::replace(
        changes,
        &user.name,
        &login.record.0,
        openid
    ));
    for group in &user.groups {
        if changes.has(&user_rows::group(group))? {
            accepted!(groups::update_member(changes, group, &mut row, true));
        }
    }
    for key in &backup.keys {
        let has_bucket = match key.limit.as_ref().and_then(|one| one.bucket.as_ref()) {
            Some(bucket) => changes.has(&rows::bucket_name(bucket))?,
            None => true,
        };
        if has_bucket {
            accepted!(keys::insert(changes, key));
        }
    }
    save(changes, row)
}
