//! `bucket key`: keys for one bucket, which its owners can create for friends and programs.
//!
//! Such a key is named `@BUCKET:NAME:RANDOM`. Policies grant access by key name, including by
//! prefix or suffix, so an owner must not be able to choose a name that another bucket's policy
//! trusts. If a user creates the key, it is one of the user's keys instead, limited to the bucket.

use super::find;
use crate::{access_keys, roles, users};
use command_syntax::{Audience, admin, admin_unaudited};
use console::report::{Answer, CommandError, Report, done};
use console::{Caller, Console};
use protocol::message;
use protocol::metadata::{KeyLimit, Rights, UserKey, request};
use serde_json::json;

/// The maximum number of bucket keys per bucket.
const KEYS_MAX: usize = 100;
/// The cluster-wide key count at which `bucket key add` fails, because commands read all keys.
const ALL_KEYS_MAX: usize = 100_000;

#[derive(clap::Subcommand)]
pub(crate) enum Command {
    /// List the keys with rights on a bucket.
    #[command(add = admin_unaudited("bucket key list photos").or(Audience::BucketOwners))]
    List {
        /// The bucket.
        bucket: String,
    },
    /// Create a key that may read this bucket only.
    ///
    /// Its full name is @BUCKET:NAME:RANDOM. A bucket can have 100 such keys. If a user creates
    /// it, it belongs to them, and never has more rights than they have.
    #[command(add = admin("bucket key add photos phone --write").or(Audience::BucketOwners))]
    Add {
        /// The bucket.
        bucket: String,
        /// A descriptive name.
        #[arg(allow_hyphen_values = true)]
        name: String,
        /// The key may also write and delete objects.
        #[arg(long)]
        write: bool,
    },
    /// Delete a key that `bucket key add` has created.
    #[command(add = admin("bucket key remove photos phone").or(Audience::BucketOwners))]
    Remove {
        /// The bucket.
        bucket: String,
        /// The name that it was given, or its access key.
        #[arg(allow_hyphen_values = true)]
        name: String,
    },
}

impl Command {
    pub(super) async fn run(self, console: &Console, caller: &Caller) -> Answer {
        match self {
            Self::List { bucket } => list(console, &bucket).await,
            Self::Add {
                bucket,
                name,
                write,
            } => add(console, caller, &bucket, &name, write).await,
            Self::Remove { bucket, name } => remove(console, &bucket, &name).await,
        }
    }
}

/// Extracts NAME from `@BUCKET:NAME:RANDOM`.
fn short_name<'a>(full_name: &'a str, bucket: &str) -> Option<&'a str> {
    let rest = full_name.strip_prefix(&format!("@{bucket}:"))?;
    Some(rest.rsplit_once(':')?.0)
}

/// The keys of users that are limited to a bucket.
async fn user_keys(console: &Console, bucket: &str) -> Result<Vec<UserKey>, CommandError> {
    let bucket = bucket.into();
    console.read(request::ListBucketKeys { bucket }).await
}

async fn list(console: &Console, bucket: &str) -> Answer {
    let (bucket, _) = find(console, bucket).await?;
    let keys = access_keys::all_keys(console).await?.into_iter();
    let rows = keys.filter_map(|(key, rights)| {
        let (_, rights) = rights.into_iter().find(|(name, _)| *name == bucket.name)?;
        let own = short_name(&key.name, &bucket.name);
        Some(json!({
            "name": own.unwrap_or(&key.name), "own": own.is_some(), "access_key": key.access_key,
            "read": rights.read, "write": rights.write, "owner": rights.owner,
        }))
    });
    let mut rows = Vec::from_iter(rows);
    for key in user_keys(console, &bucket.name).await? {
        let rights = key.limit.map(|limit| limit.rights).unwrap_or_default();
        rows.push(json!({
            "name": key.label, "own": true, "access_key": key.access_key, "user": key.user,
            "read": rights.read, "write": rights.write, "owner": rights.owner,
        }));
    }
    let columns = &[
        "name",
        "access_key",
        "read",
        "write",
        "owner",
        "own",
        "user",
    ];
    Ok(Report::Table(columns, rows))
}

async fn add(console: &Console, caller: &Caller, bucket: &str, name: &str, write: bool) -> Answer {
    if name.is_empty() || name.starts_with("--") {
        return Err(CommandError::Usage(format!(
            "{name:?} is not a valid name for a key"
        )));
    }
    let bucket = find(console, bucket).await?.0.name;
    let rights = Rights {
        read: true,
        write,
        owner: false,
    };
    if let Some(user) = caller.user() {
        // An administrator may lack rights on the bucket, and the key would not work.
        let own = access_keys::authorize(console, Some(&user.access_key), Some(&bucket)).await?;
        if own.rights.intersection(rights) != rights {
            return Err(CommandError::Failed(format!(
                "the key would belong to user {0}, who lacks these rights on bucket {bucket}; see `trousseau bucket share {bucket} --user {0}`",
                user.name
            )));
        }
        let bucket = Some(bucket);
        let limit = Some(KeyLimit { bucket, rights });
        return users::keys::create(console, caller, &user.name, name, limit, None).await;
    }
    let keys = access_keys::all_keys(console).await?;
    let names = keys.iter().map(|(key, _)| &key.name);
    let own = Vec::from_iter(names.filter_map(|name| short_name(name, &bucket)));
    if own.contains(&name) {
        return Err(CommandError::Coded(message!(
            "bucket-key-exists",
            "bucket {bucket} already has a key {name}; choose another name",
            bucket,
            name
        )));
    }
    if own.len() >= KEYS_MAX || keys.len() >= ALL_KEYS_MAX {
        return Err(CommandError::Failed(format!(
            "cannot add a key to bucket {bucket}: the limit is {KEYS_MAX} per bucket and {ALL_KEYS_MAX} per cluster"
        )));
    }
    let suffix = hex::encode(runtime::random::<4>());
    let key = access_keys::new_key(&format!("@{bucket}:{name}:{suffix}"), false, false)?;
    let key = access_keys::store_key(console, key).await?;
    access_keys::grant(console, &key.access_key, &bucket, rights).await?;
    access_keys::show_new_key(&key)
}

async fn remove(console: &Console, bucket: &str, name: &str) -> Answer {
    let bucket = find(console, bucket).await?.0.name;
    let mut keys = access_keys::all_keys(console).await?.into_iter();
    let found = keys.find(|(key, _)| {
        short_name(&key.name, &bucket).is_some_and(|own| own == name || key.access_key == name)
    });
    let mut of_users = user_keys(console, &bucket).await?;
    of_users.retain(|key| key.label == name || key.access_key == name);
    match (of_users.as_slice(), &found) {
        ([], _) => {}
        ([key], None) => return users::keys::remove(console, key).await,
        _ => {
            return Err(CommandError::Failed(format!(
                "bucket {bucket} has several keys {name}; name the access key of one"
            )));
        }
    }
    let missing = || CommandError::Failed(format!("bucket {bucket} has no key {name} of its own"));
    let (key, rights) = found.ok_or_else(missing)?;
    let access_key = key.access_key;
    let found = access_keys::authorize(console, Some(&access_key), None).await?;
    if key.create_buckets
        || found.documents.key_policy.is_some()
        || rights.iter().any(|(other, _)| *other != bucket)
        || roles::all(console).await?.contains_key(&access_key)
    {
        return Err(CommandError::Coded(message!(
            "key-has-other-rights",
            "key {name} has other rights; an operator can remove it with `trousseau key delete`",
            name
        )));
    }
    let fields = json!({"deleted": access_key});
    console.change(request::DeleteKey { access_key }).await?;
    done(format!("Deleted key {name}."), fields)
}
