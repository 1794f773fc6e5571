//! Groups and their members.

use super::{Checked, buckets, counts, refuse, user_row};
use crate::changes::{self, Changes, scan_prefix};
use crate::registry::{find_key, key_suffixes};
use crate::rows::{self, users as user_rows};
use crate::{Error, Outcome, Rows};
use protocol::metadata::{GROUPS_MAX, Grantee, Group, MetadataError, Reply, USER_GROUPS_MAX};
use std::ops::ControlFlow;
use user_rows::UserRow;

pub(super) fn find<R: Rows>(rows: &R, name: &str) -> Checked<Group> {
    let group = changes::get(rows, &user_rows::group(name), "group")?;
    Ok(group.ok_or(MetadataError::NoSuchGroup))
}

pub(crate) fn list<R: Rows>(rows: &R) -> Result<Vec<Group>, Error> {
    let mut groups = Vec::new();
    scan_prefix(rows, &user_rows::group(""), |_, value| {
        groups.push(rows::decode(value, "group")?);
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(groups)
}

pub(super) fn create<R: Rows>(
    changes: &mut Changes<'_, R>,
    name: &str,
    created_ms: u64,
) -> Result<Outcome, Error> {
    let id = Grantee::Group(name.into()).id();
    if changes.has(&user_rows::group(name))? || find_key(changes.rows, &id)?.is_some() {
        return Ok(Err(MetadataError::GroupExists));
    }
    let mut counts = counts(changes.rows)?;
    if counts.groups >= GROUPS_MAX {
        return refuse(format!("the limit is {GROUPS_MAX} groups"));
    }
    counts.groups += 1;
    changes.put(user_rows::counts(), &counts)?;
    let group = Group {
        name: name.into(),
        members: 0,
        created_ms,
    };
    changes.put(user_rows::group(name), &group)?;
    Ok(Ok(Reply::Done))
}

pub(super) fn delete<R: Rows>(changes: &mut Changes<'_, R>, name: &str) -> Result<Outcome, Error> {
    accepted!(find(changes.rows, name));
    for user in key_suffixes(changes.rows, user_rows::member(name, ""))? {
        accepted!(set_member(changes, name, &user, false));
    }
    buckets::remove_rights(changes, &Grantee::Group(name.into()).id())?;
    changes.delete(user_rows::group(name));
    let mut counts = counts(changes.rows)?;
    counts.groups = counts.groups.saturating_sub(1);
    changes.put(user_rows::counts(), &counts)?;
    Ok(Ok(Reply::Done))
}

pub(super) fn set_member<R: Rows>(
    changes: &mut Changes<'_, R>,
    group: &str,
    user: &str,
    is_member: bool,
) -> Result<Outcome, Error> {
    let mut row = accepted!(user_row(changes.rows, user));
    accepted!(update_member(changes, group, &mut row, is_member));
    changes.put(user_rows::user(user), &row)?;
    Ok(Ok(Reply::Done))
}

/// Changes the group's rows and `user`, which the caller must save.
pub(super) fn update_member<R: Rows>(
    changes: &mut Changes<'_, R>,
    name: &str,
    user: &mut UserRow,
    is_member: bool,
) -> Checked<()> {
    let mut group = accepted!(find(changes.rows, name));
    let index = user_rows::member(name, &user.name);
    match (user.groups.binary_search(&group.name), is_member) {
        (Err(_), true) if user.groups.len() >= USER_GROUPS_MAX => {
            return refuse(format!(
                "the limit is {USER_GROUPS_MAX} groups for each user"
            ));
        }
        (Err(at), true) => {
            user.groups.insert(at, name.into());
            group.members += 1;
            changes.put_empty(index);
        }
        (Ok(at), false) => {
            user.groups.remove(at);
            group.members = group.members.saturating_sub(1);
            changes.delete(index);
        }
        _ => {}
    }
    changes.put(user_rows::group(name), &group)?;
    Ok(Ok(()))
}
