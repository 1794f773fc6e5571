//! `user list` and `user info`.

use super::groups::with_group_name;
use super::{find, profile, sessions_and_keys};
use command_syntax::number;
use console::report::{Answer, CommandError, Report, insert};
use console::{Console, optional_with_timeout};
use futures_util::{StreamExt, stream};
use members::Profile;
use protocol::metadata::reply::Users;
use protocol::metadata::{BucketId, Footprint, MetadataError, PAGE_MAX, User, request};
use protocol::roles::Role;
use serde_json::{Value, json};
use std::time::Duration;

/// The number of users whose usage is read at the same time if one batch cannot be used.
const CONCURRENCY: usize = 50;
/// How long to wait for the usage of users. A shard without a leader must not prevent a login.
const USAGE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(clap::Args)]
pub(crate) struct Options {
    /// List only the users whose name contains this text.
    #[arg(long, value_name = "TEXT")]
    search: Option<String>,
    /// List only the members of this group.
    #[arg(long)]
    group: Option<String>,
    /// Start after this name: the last one of the previous page.
    #[arg(long, value_name = "NAME")]
    after: Option<String>,
    /// List at most this many users: 1 to 1000.
    #[arg(long, value_name = "NUMBER", default_value = "100", value_parser = number(1..=PAGE_MAX))]
    limit: u32,
}

/// What counts against a user's quota; `None` if a shard does not respond.
pub(super) async fn footprint(console: &Console, user: &User) -> Option<Footprint> {
    footprints(console, std::slice::from_ref(user)).await?.pop()
}

/// The [`footprint`] of each of these users; `None` if they cannot be read together.
async fn footprints(console: &Console, users: &[User]) -> Option<Vec<Footprint>> {
    let buckets = Vec::from_iter(users.iter().flat_map(bucket_ids));
    let read = crate::buckets::listing::footprints(console, &buckets);
    let found = match (tokio::time::timeout(USAGE_TIMEOUT, read).await.ok()?, users) {
        (Ok(found), _) => found,
        (Err(CommandError::Metadata(MetadataError::Refused(_))), [user]) => {
            return Some(vec![footprint_before_0_4(console, user).await?]);
        }
        (Err(_), _) => return None,
    };
    let sum = |user: &User| {
        let parts = bucket_ids(user).filter_map(|id| found.get(&id).copied());
        parts.fold(Footprint::default(), Footprint::plus)
    };
    Some(users.iter().map(sum).collect())
}

/// Reads all users together, and each separately if that fails. So a shard that does not respond
/// hides the usage of its own users only.
async fn read_with_fallback<'a, F: Future<Output = Option<Vec<Footprint>>>>(
    users: &'a [User],
    read: impl Fn(&'a [User]) -> F,
) -> Vec<Option<Footprint>> {
    match read(users).await {
        Some(all) => all.into_iter().map(Some).collect(),
        None if users.len() == 1 => vec![None],
        None => {
            let reads = stream::iter(users.chunks(1))
                .map(read)
                .buffered(CONCURRENCY);
            reads.map(|found| found?.pop()).collect().await
        }
    }
}

/// While a member runs a release before 0.4, functions do not count against the quota.
async fn footprint_before_0_4(console: &Console, user: &User) -> Option<Footprint> {
    let buckets = bucket_ids(user).collect();
    optional_with_timeout(
        USAGE_TIMEOUT,
        console.read(request::GetFootprint { buckets }),
    )
    .await
}

fn bucket_ids(user: &User) -> impl Iterator<Item = BucketId> {
    user.buckets.iter().map(|(_, id)| *id)
}

fn state(user: &User) -> &'static str {
    let is_invited = user.invited_until_ms > Some(runtime::unix_ms());
    match user.last_login_ms {
        _ if user.suspended => "suspended",
        Some(_) => "active",
        None if is_invited => "invited",
        None => "never logged in",
    }
}

/// A user as a row of `user list`.
pub(crate) async fn summary(console: &Console, user: &User) -> Value {
    let profile = async { Ok(Profile::read(console, user).await?) };
    let (used, profile) = tokio::join!(
        footprint(console, user),
        optional_with_timeout(USAGE_TIMEOUT, profile)
    );
    row(user, &profile.unwrap_or_default(), used)
}

fn row(user: &User, profile: &Profile, used: Option<Footprint>) -> Value {
    let (used_bytes, used_objects) = used.map(|used| (used.bytes, used.objects)).unzip();
    let quota_objects = user
        .quota_bytes
        .map(|bytes| Footprint::limit_of(bytes).objects);
    let buckets = Vec::from_iter(user.buckets.iter().map(|(name, _)| name));
    json!({
        "name": user.name, "id": user.id(), "state": state(user), "suspended": user.suspended,
        "display_name": profile.display_name, "email": profile.email,
        "role": user.role.map(Role::as_str), "quota_bytes": user.quota_bytes, "used_bytes": used_bytes,
        "quota_objects": quota_objects, "used_objects": used_objects,
        "buckets": buckets, "groups": user.groups, "created_ms": user.created_ms,
        "last_login_ms": user.last_login_ms, "invited_until_ms": user.invited_until_ms,
    })
}

pub(super) async fn list(console: &Console, options: Options) -> Answer {
    let group = options.group.clone().unwrap_or_default();
    let page = request::ListUsers {
        search: crate::search::fold(&options.search.unwrap_or_default()),
        group: options.group,
        after: options.after,
        limit: options.limit,
    };
    let page = console.read(page).await;
    let Users { users, next, total } = page.map_err(|error| with_group_name(&group, error))?;
    let used = read_with_fallback(&users, |users| footprints(console, users)).await;
    let profiles = profile::of_users(console, &users).await?;
    let rows = users.iter().zip(&profiles).zip(used);
    let rows = Vec::from_iter(rows.map(|((user, profile), used)| row(user, profile, used)));
    let columns = &[
        "name",
        "state",
        "role",
        "used_bytes",
        "quota_bytes",
        "last_login_ms",
        "groups",
        "email",
    ];
    let fields = json!({"users": rows, "next": next, "total": total});
    let hint = next.map(|next| format!("More follow: add --after {next}"));
    let parts = vec![
        Report::Table(columns, rows),
        Report::Lines(Vec::from_iter(hint)),
    ];
    Ok(Report::Page(parts, fields))
}

pub(super) async fn info(console: &Console, name: &str) -> Answer {
    let user = find(console, name).await?;
    let (sessions, keys) = sessions_and_keys(console, name).await?;
    let profile = Profile::read(console, &user).await?;
    let mut fields = row(&user, &profile, footprint(console, &user).await);
    insert(&mut fields, "sessions", sessions.len());
    insert(&mut fields, "keys", keys.len());
    Ok(Report::Facts(fields))
}

/// Visits all users, with one page in memory at a time.
pub(crate) async fn each(
    console: &Console,
    mut visit: impl FnMut(&User),
) -> Result<(), CommandError> {
    let mut after = None;
    loop {
        let page = request::ListUsers {
            search: String::new(),
            group: None,
            after,
            limit: PAGE_MAX,
        };
        let Users { users, next, .. } = console.read(page).await?;
        users.iter().for_each(&mut visit);
        after = next;
        if after.is_none() {
            return Ok(());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_of_other_shards_keep_their_usage() {
        let user = |bucket: u64| crate::tests::user(bucket, [bucket]);
        let used = |bytes: u64| Footprint { bytes, objects: 1 };
        // The shard of bucket 2 does not respond.
        let read = |users: &[User]| {
            let buckets = users.iter().flat_map(bucket_ids);
            let found = buckets.map(|BucketId(id)| (id != 2).then_some(used(id)));
            std::future::ready(found.collect::<Option<Vec<_>>>())
        };
        console::testing::run(async {
            let found = read_with_fallback(&[1, 2, 3].map(user), read).await;
            assert_eq!(found, [Some(used(1)), None, Some(used(3))]);
        });
    }
}
