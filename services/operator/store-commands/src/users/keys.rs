//! `user key`: access keys that act for a user.

use super::{change, find, sessions_and_keys};
use crate::buckets::sharing::RightsOptions;
use crate::{access_keys, buckets, key_uses};
use command_syntax::{Audience, admin, admin_unaudited, duration_ms};
use console::report::{Answer, CommandError, Report, done};
use console::{Caller, Console};
use protocol::message;
use protocol::metadata::{KeyLimit, MetadataError, Rights, UserKey, request, user_id};
use serde_json::{Value, json};

#[derive(clap::Subcommand)]
pub(crate) enum Command {
    /// Create an access key that acts for a user, and show its secret once.
    ///
    /// It has the user's current rights. With --bucket, --read, --write or --owner, it has at most
    /// these, and cannot create buckets.
    #[command(add = admin("user key create ana laptop\nuser key create ana frame --bucket photos --read --for 30d").or(Audience::NamedUser))]
    Create {
        /// The user.
        user: String,
        /// A descriptive name.
        #[arg(allow_hyphen_values = true)]
        name: String,
        /// Limit the key to this bucket.
        #[arg(long)]
        bucket: Option<String>,
        #[command(flatten)]
        rights: RightsOptions,
        /// The key expires after this time, such as 24h or 30d.
        #[arg(long = "for", value_name = "DURATION", value_parser = duration_ms)]
        for_ms: Option<u64>,
    },
    /// List the access keys of a user, with their last use.
    #[command(add = admin_unaudited("user key list ana").or(Audience::NamedUser))]
    List {
        /// The user.
        user: String,
    },
    /// Delete an access key of a user.
    #[command(add = admin("user key delete ana laptop").or(Audience::NamedUser))]
    Delete {
        /// The user.
        user: String,
        /// The access key, or its name.
        #[arg(allow_hyphen_values = true)]
        key: String,
    },
}

impl Command {
    pub(super) async fn run(self, console: &Console, caller: &Caller) -> Answer {
        match self {
            Self::Create {
                user,
                name,
                bucket,
                rights,
                for_ms,
            } => {
                let rights = rights.chosen();
                let limit = (bucket.is_some() || rights.is_some()).then(|| KeyLimit {
                    bucket,
                    rights: rights.unwrap_or(Rights::ALL),
                });
                create(console, caller, &user, &name, limit, for_ms).await
            }
            Self::List { user } => list(console, &user).await,
            Self::Delete { user, key } => delete(console, &user, &key).await,
        }
    }
}

/// Creates a key of a user, and shows it with its secret.
pub(crate) async fn create(
    console: &Console,
    caller: &Caller,
    user: &str,
    name: &str,
    limit: Option<KeyLimit>,
    lifetime_ms: Option<u64>,
) -> Answer {
    access_keys::check_name(name)?;
    let bucket = limit.as_ref().and_then(|limit| limit.bucket.clone());
    if let Some(bucket) = &bucket {
        check_has_rights(console, caller, bucket).await?;
    }
    let create = request::CreateUserKey {
        user: user.into(),
        label: name.into(),
        lifetime_ms,
        limit,
    };
    let key = match change(console, user, create).await {
        Err(CommandError::Metadata(MetadataError::KeyExists)) => {
            return Err(CommandError::Coded(message!(
                "user-key-exists",
                "user {user} already has a key {name}; choose another name",
                user,
                name
            )));
        }
        Err(CommandError::Metadata(MetadataError::NoSuchBucket)) => {
            return Err(buckets::unknown(&bucket.unwrap_or_default()));
        }
        created => created?,
    };
    let sentence = format!(
        "key {name} of user {user}\n  access key  {}\n  secret key  {}\nThe secret key is not shown again.",
        key.access_key, key.secret_key.0
    );
    let mut fields = to_json(&key);
    console::report::insert(&mut fields, "secret_key", key.secret_key.0);
    done(sentence, fields)
}

/// Keeps users from filling the key list of a bucket on which they have no right.
async fn check_has_rights(
    console: &Console,
    caller: &Caller,
    bucket: &str,
) -> Result<(), CommandError> {
    let Some(user) = caller.confined_user()? else {
        return Ok(());
    };
    let found = access_keys::authorize(console, Some(&user_id(user)), Some(bucket)).await?;
    match found.rights == Rights::default() {
        true => Err(buckets::unknown(bucket)),
        false => Ok(()),
    }
}

fn to_json(key: &UserKey) -> Value {
    let bucket = key.limit.as_ref().and_then(|limit| limit.bucket.clone());
    let rights = key.limit.as_ref().map_or(Rights::ALL, |limit| limit.rights);
    let may = access_keys::short_rights(&(bucket.clone().unwrap_or("*".into()), rights));
    json!({
        "name": key.label, "access_key": key.access_key, "user": key.user,
        "create_buckets": key.limit.is_none(), "bucket": bucket, "read": rights.read,
        "write": rights.write, "owner": rights.owner, "may": may,
        "created_ms": key.created_ms, "expires_ms": key.expires_ms,
    })
}

pub(super) async fn list(console: &Console, user: &str) -> Answer {
    let (_, keys) = sessions_and_keys(console, user).await?;
    let ids = Vec::from_iter(keys.iter().map(|key| key.access_key.clone()));
    let last_uses = key_uses::last_uses(console, &ids).await?;
    let rows = keys.iter().zip(last_uses).map(|(key, last_used_ms)| {
        let mut fields = to_json(key);
        console::report::insert(&mut fields, "last_used_ms", last_used_ms);
        fields
    });
    let columns = &[
        "access_key",
        "name",
        "may",
        "created_ms",
        "last_used_ms",
        "expires_ms",
    ];
    let rows: Vec<Value> = rows.collect();
    if rows.is_empty() || !find(console, user).await?.suspended {
        return Ok(Report::Table(columns, rows));
    }
    let note = format!("User {user} is suspended, so these keys are disabled.");
    let table = Report::Table(columns, rows.clone());
    let parts = vec![table, Report::Lines(vec![note])];
    Ok(Report::Page(parts, Value::Array(rows)))
}

async fn delete(console: &Console, user: &str, id_or_name: &str) -> Answer {
    let (_, mut keys) = sessions_and_keys(console, user).await?;
    keys.retain(|key| key.access_key == id_or_name || key.label == id_or_name);
    let problem = match keys.as_slice() {
        [key] => return remove(console, key).await,
        [] => "no key",
        _ => "several keys with the name",
    };
    Err(CommandError::Failed(format!(
        "user {user} has {problem} {id_or_name}; see `trousseau user key list {user}`"
    )))
}

pub(crate) async fn remove(console: &Console, key: &UserKey) -> Answer {
    let delete = request::DeleteUserKey {
        user: key.user.clone(),
        access_key: key.access_key.clone(),
    };
    console.change(delete).await?;
    done(
        format!("Deleted key {} ({}).", key.label, key.access_key),
        json!({"deleted": key.access_key}),
    )
}
