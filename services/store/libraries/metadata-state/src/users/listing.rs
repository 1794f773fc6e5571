//! Paged listings of users, and of the rights of one user.

use super::{access, counts, describe, groups, suffix, user_row};
use crate::changes::scan_range;
use crate::listing::{PAGE_BYTES_MAX, PageBudget};
use crate::rows::{self, users as user_rows};
use crate::{Error, Outcome, Rows};
use protocol::metadata::{PAGE_MAX, Reply, Rights};
use std::ops::ControlFlow::{Break, Continue};

pub(super) fn users<R: Rows>(
    rows: &R,
    search: &str,
    group: Option<&str>,
    after: Option<&str>,
    limit: u32,
) -> Result<Outcome, Error> {
    let (prefix, total) = match group {
        None => (user_rows::user(""), counts(rows)?.users),
        Some(group) => (
            user_rows::member(group, ""),
            accepted!(groups::find(rows, group)).members,
        ),
    };
    let last = [prefix.as_slice(), after.unwrap_or_default().as_bytes()].concat();
    let (from, end) = (rows::successor(last), rows::prefix_end(prefix.clone()));
    let mut room = PageBudget::new(limit.max(1), PAGE_BYTES_MAX);
    let (mut users, mut more) = (Vec::new(), false);
    scan_range(rows, &from, &end, |key, _| {
        let name = suffix(key, &prefix)?;
        if !name.contains(search) {
            return Ok(Continue(()));
        }
        let row = user_row(rows, name)?.map_err(|_| Error::Damaged("missing user"))?;
        let user = describe(rows, row)?;
        let buckets = user.buckets.iter().map(|(name, _)| name.len() + 12);
        let groups = user.groups.iter().map(|name| name.len() + 2);
        more = !room.take(name.len() + buckets.chain(groups).sum::<usize>());
        if more {
            return Ok(Break(()));
        }
        users.push(user);
        Ok(Continue(()))
    })?;
    let next = users.last().filter(|_| more).map(|user| user.name.clone());
    Ok(Ok(Reply::Users { users, next, total }))
}

pub(super) fn rights<R: Rows>(rows: &R, user: &str, after: Option<&str>) -> Result<Outcome, Error> {
    let user = accepted!(user_row(rows, user));
    let all = access::rights_after(rows, &user, Rights::ALL, after)?;
    let count = all.len();
    let mut room = PageBudget::new(PAGE_MAX, PAGE_BYTES_MAX);
    let rights = Vec::from_iter(all.into_iter().take_while(|one| room.take(one.0.len())));
    let more = rights.len() < count;
    Ok(Ok(Reply::UserRights { rights, more }))
}
