//! `bucket share`, `unshare`, `shares` and `owner`: the users and groups of a bucket.

use super::{find, functions};
use crate::users::groups::with_group_name;
use crate::users::{self, with_user_name};
use console::Console;
use console::report::{Answer, CommandError, Report, done};
use protocol::metadata::{Grantee, Rights, request};
use serde_json::{Value, json};

#[derive(clap::Args)]
#[group(required = true, multiple = false)]
pub(crate) struct GranteeOptions {
    /// The user.
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// The group.
    #[arg(long, value_name = "NAME")]
    group: Option<String>,
}

#[derive(clap::Args)]
pub(crate) struct RightsOptions {
    /// Read and list objects.
    #[arg(long)]
    read: bool,
    /// Write and delete objects.
    #[arg(long)]
    write: bool,
    /// Change the bucket's settings, and delete it.
    #[arg(long)]
    owner: bool,
}

impl RightsOptions {
    /// `None` if no right is specified.
    pub(crate) fn chosen(&self) -> Option<Rights> {
        let Self { read, write, owner } = *self;
        (read || write || owner).then_some(Rights { read, write, owner })
    }
}

/// `user` or `group`, and the name.
fn kind_and_name(grantee: &Grantee) -> (&'static str, &str) {
    match grantee {
        Grantee::User(name) => ("user", name),
        Grantee::Group(name) => ("group", name),
    }
}

fn to_json(bucket: &str, grantee: &Grantee, rights: Rights) -> Value {
    let (kind, name) = kind_and_name(grantee);
    json!({
        "bucket": bucket, "kind": kind, "name": name,
        "read": rights.read, "write": rights.write, "owner": rights.owner,
    })
}

/// The users and groups with rights on a bucket, including its owner.
pub(crate) async fn shares(
    console: &Console,
    bucket: &str,
) -> Result<Vec<(Grantee, Rights)>, CommandError> {
    let bucket = bucket.into();
    console.read(request::ListShares { bucket }).await
}

pub(crate) async fn list(console: &Console, name: &str) -> Answer {
    let (bucket, _) = find(console, name).await?;
    let shares = shares(console, &bucket.name).await?.into_iter();
    let rows = shares.map(|(grantee, rights)| {
        let mut row = to_json(&bucket.name, &grantee, rights);
        console::report::insert(&mut row, "owns_bucket", grantee.id() == bucket.owner);
        row
    });
    let columns = &["kind", "name", "read", "write", "owner", "owns_bucket"];
    Ok(Report::Table(columns, rows.collect()))
}

/// Replaces the rights of a user or a group. Empty rights remove the share.
pub(super) async fn share(
    console: &Console,
    bucket: &str,
    grantee: GranteeOptions,
    rights: Rights,
) -> Answer {
    let grantee = match grantee.user {
        Some(user) => Grantee::User(user),
        None => Grantee::Group(grantee.group.unwrap_or_default()),
    };
    let (kind, name) = kind_and_name(&grantee);
    let (bucket, _) = find(console, bucket).await?;
    let change = request::ShareBucket {
        bucket: bucket.name.clone(),
        grantee: grantee.clone(),
        rights,
    };
    let with_name = |error| with_group_name(name, with_user_name(name, error));
    console.change(change).await.map_err(with_name)?;
    functions::update_deployers(console, &bucket.name).await?;
    let sentence = format!(
        "Rights of {kind} {name} on bucket {}: {}.",
        bucket.name,
        crate::access_keys::describe_rights(rights)
    );
    done(sentence, to_json(&bucket.name, &grantee, rights))
}

/// `bucket owner`. Without `user`, the bucket has no owner.
pub(super) async fn set_owner(console: &Console, bucket: &str, user: Option<String>) -> Answer {
    let (bucket, _) = find(console, bucket).await?;
    let name = bucket.name.as_str();
    if let Some(user) = &user {
        let is_internal = protocol::volumes::application_of(name).is_some()
            || name.starts_with(&stored_functions::bucket_for(""));
        if is_internal && bucket.owner.is_empty() {
            return Err(CommandError::Failed(format!(
                "bucket {name} holds a volume or functions, and cannot belong to a user"
            )));
        }
        users::find(console, user).await?;
    }
    let change = request::SetBucketOwner {
        bucket: name.into(),
        user: user.clone(),
    };
    super::change(console, name, change).await?;
    functions::update_deployers(console, &bucket.name).await?;
    let mut sentence = match &user {
        Some(user) => {
            format!("Bucket {name} belongs to user {user}, and counts against their quota.")
        }
        None => format!("Bucket {name} belongs to no user."),
    };
    let previous = bucket.owning_user();
    if let Some(previous) = previous.filter(|previous| Some(*previous) != user.as_deref()) {
        sentence += &format!(
            " User {previous} has lost their own rights on it. Its other shares, keys, policy and ACLs are unchanged."
        );
    }
    let fields = json!({"bucket": name, "user": user, "previous": previous});
    done(sentence, fields)
}
