//! `user link`: links with which visitors read a file or a folder. A link is a read-only key of the
//! user, and a [`ShareLink`] that narrows it to a path. Its ID is that key.

use super::{change, find, invitation, profile, sessions_and_keys};
use crate::access_keys::authorize;
use crate::{buckets, key_uses};
use command_syntax::{Audience, admin, admin_unaudited, duration_ms};
use console::Console;
use console::report::{Answer, CommandError, Report, done, format_duration, insert};
use members::link::{self, ShareLink};
use members::vault;
use protocol::bucket_settings::SettingKind;
use protocol::message;
use protocol::metadata::{
    KEY_BYTES_MAX, KeyLimit, MetadataError, Rights, User, UserKey, request, user_id,
};
use s3_wire::sts::SESSION_POLICIES_BYTES_MAX;
use serde_json::{Value, json};

/// The label of a link's key has this many characters of the file's name.
const LABEL_CHARACTERS_MAX: usize = 20;
const READ: Rights = Rights {
    read: true,
    write: false,
    owner: false,
};

#[derive(clap::Subcommand)]
pub(crate) enum Command {
    /// Create a link with which anyone can read a file or a folder, and show it once.
    ///
    /// It works while the user may read the bucket. See docs/operations/users.md#share-links.
    #[command(add = admin("user link create ana photos/2027/ --for 30d").or(Audience::NamedUser))]
    Create {
        /// The user.
        user: String,
        /// A file, or a folder with a final slash.
        #[arg(value_name = "BUCKET/PATH", value_parser = target)]
        target: (String, String),
        /// The link expires after this time, such as 24h or 30d.
        #[arg(long = "for", value_name = "DURATION", value_parser = duration_ms)]
        for_ms: Option<u64>,
    },
    /// List the links of a user, with their last use.
    #[command(add = admin_unaudited("user link list ana").or(Audience::NamedUser))]
    List {
        /// The user.
        user: String,
    },
    /// Show the user, the ID and the path of a link.
    #[command(add = admin_unaudited("user link find https://console.example.org/s/TOKEN"))]
    Find {
        /// The link.
        url: String,
    },
    /// Revoke a link, also for visitors who have opened it already.
    #[command(add = admin("user link revoke ana ID").or(Audience::NamedUser))]
    Revoke {
        /// The user.
        user: String,
        /// The ID that `user link list` shows.
        id: String,
    },
}

impl Command {
    pub(super) async fn run(self, console: &Console) -> Answer {
        match self {
            Self::Create {
                user,
                target,
                for_ms,
            } => create(console, &find(console, &user).await?, target, for_ms).await,
            Self::List { user } => list(console, &find(console, &user).await?).await,
            Self::Find { url } => identify(console, &url).await,
            Self::Revoke { user, id } => revoke(console, &find(console, &user).await?, &id).await,
        }
    }
}

fn target(text: &str) -> Result<(String, String), &'static str> {
    let parts = text.trim_prefix("s3://").split_once('/');
    let (bucket, path) = parts.ok_or("expected BUCKET/FILE, BUCKET/FOLDER/ or BUCKET/")?;
    if path.split('/').any(|part| matches!(part, "." | "..")) {
        return Err("browsers cannot open a path with . or ..");
    }
    if path.starts_with(stored_sites::PREFIX) {
        return Err("this folder is reserved for the deploys of a site");
    }
    Ok((bucket.into(), path.into()))
}

/// A link without its key, if the user may read the target.
async fn prepare(
    console: &Console,
    user: &User,
    (name, path): (String, String),
) -> Result<ShareLink, CommandError> {
    let refuse = |why: String| Err(CommandError::Failed(why));
    if user.suspended {
        return refuse(format!("user {} is suspended", user.name));
    }
    let found = authorize(console, Some(&user_id(&user.name)), Some(&name)).await?;
    let Some(bucket) = found.bucket.filter(|_| found.rights.read) else {
        return Err(CommandError::Coded(message!(
            "link-needs-read",
            "user {user} may not read a bucket {name}",
            user = user.name,
            name
        )));
    };
    let link = ShareLink {
        user_id: user.id(),
        access_key: String::new(),
        bucket: bucket.name,
        path: path.clone(),
    };
    if path.len() > KEY_BYTES_MAX
        || link.policy(stored_sites::PREFIX).len() > SESSION_POLICIES_BYTES_MAX
    {
        return refuse("the path is too long for a link".into());
    }
    // During an import, the file may still be in the old store.
    let must_exist = !link.is_folder() && !found.documents.kinds.has(SettingKind::ReadThrough);
    if must_exist && buckets::object(console, bucket.id, path).await?.is_none() {
        return Err(CommandError::Coded(message!(
            "link-needs-file",
            "bucket {name} has no file {path}; the path of a folder ends with a slash",
            name,
            path = link.path
        )));
    }
    Ok(link)
}

fn key_label(link: &ShareLink) -> String {
    let name = link.path.rsplit('/').find(|part| !part.is_empty());
    let name = name.unwrap_or(&link.bucket).replace(char::is_control, "");
    let suffix = hex::encode(runtime::random::<3>());
    format!("Link to {name:.LABEL_CHARACTERS_MAX$} ({suffix})")
}

async fn create(
    console: &Console,
    user: &User,
    target: (String, String),
    lifetime_ms: Option<u64>,
) -> Answer {
    profile::require_release(console).await?;
    let mut link = prepare(console, user, target).await?;
    delete_records(console, user, |key| key.is_none()).await?;
    let token = link::new_token(&link.user_id);
    let entry = link::entry_name(&token).ok_or_else(unknown)?;
    let path = format!("/s/{token}");
    let (origin, warning) = match crate::web_console::origins() {
        Some((own, _)) => (Some(own), None),
        None => invitation::describe_address(&console::node::node(console).await?.name),
    };
    let create = request::CreateUserKey {
        user: user.name.clone(),
        label: key_label(&link),
        lifetime_ms,
        limit: Some(KeyLimit {
            bucket: Some(link.bucket.clone()),
            rights: READ,
        }),
    };
    let key = change(console, &user.name, create).await?;
    link.access_key.clone_from(&key.access_key);
    vault::write(console, &entry, 0, &link).await?;
    let url = origin.map(|origin| origin + &path);
    let mut text = format!(
        "Anyone with this link can read {}{}/{} {}. It is not shown again:\n\n  {}",
        if link.is_folder() {
            "all files in "
        } else {
            ""
        },
        link.bucket,
        link.path,
        lifetime_ms.map_or("until it is revoked".into(), |ms| format!(
            "for {}",
            format_duration(ms)
        )),
        url.clone().unwrap_or(format!("CONSOLE-URL{path}")),
    );
    text.extend(warning.map(|why| format!("\n\n{why} See docs/operations/console.md#address.")));
    let mut fields = to_json(&link, &key);
    insert(&mut fields, "link", url);
    insert(&mut fields, "token", token);
    done(text, fields)
}

fn unknown() -> CommandError {
    CommandError::Coded(message!(
        "no-such-link",
        "no such link; it may have expired or been revoked"
    ))
}

fn to_json(link: &ShareLink, key: &UserKey) -> Value {
    json!({
        "id": key.access_key, "user": key.user, "bucket": link.bucket, "path": link.path,
        "is_folder": link.is_folder(), "created_ms": key.created_ms, "expires_ms": key.expires_ms,
    })
}

/// The records of a user: the name of each entry, the link, and its key unless that has ended.
async fn records(
    console: &Console,
    user: &User,
) -> Result<Vec<(String, ShareLink, Option<UserKey>)>, CommandError> {
    let id = user.id();
    let prefix = link::entry_prefix(&id);
    let links = vault::list::<ShareLink>(console, &prefix).await?;
    // Read last, because a key is created before its record.
    let (_, keys) = sessions_and_keys(console, &user.name).await?;
    let own = links.into_iter().filter(|(_, link)| link.user_id == id);
    let records = own.map(|(name, link)| {
        let key = keys.iter().find(|key| key.access_key == link.access_key);
        (format!("{prefix}{name}"), link, key.cloned())
    });
    Ok(records.collect())
}

/// Deletes records of a user. `is_selected` gets the key of each, unless that has ended.
pub(super) async fn delete_records(
    console: &Console,
    user: &User,
    is_selected: fn(Option<&UserKey>) -> bool,
) -> Result<(), CommandError> {
    for (entry, _, key) in records(console, user).await? {
        if is_selected(key.as_ref()) {
            match vault::delete(console, &entry).await {
                // A concurrent command has deleted it.
                Err(MetadataError::PreconditionFailed) => {}
                deleted => deleted?,
            }
        }
    }
    Ok(())
}

pub(super) async fn list(console: &Console, user: &User) -> Answer {
    let all = records(console, user).await?.into_iter();
    let live = all.filter_map(|(_, link, key)| Some((link, key?)));
    let mut live = Vec::from_iter(live);
    live.sort_unstable_by_key(|(_, key)| key.created_ms);
    let ids = Vec::from_iter(live.iter().map(|(link, _)| link.access_key.clone()));
    let last_uses = key_uses::last_uses(console, &ids).await?;
    let rows = live.iter().zip(last_uses).map(|((link, key), used_ms)| {
        let mut fields = to_json(link, key);
        insert(&mut fields, "last_used_ms", used_ms);
        fields
    });
    let columns = &[
        "id",
        "bucket",
        "path",
        "created_ms",
        "last_used_ms",
        "expires_ms",
    ];
    Ok(Report::Table(columns, rows.collect()))
}

async fn identify(console: &Console, url: &str) -> Answer {
    let entry = url.rsplit(['/', '#', '?']).find_map(link::entry_name);
    let (link, _) = vault::read::<ShareLink>(console, &entry.ok_or_else(unknown)?).await?;
    let link = link.ok_or_else(unknown)?;
    let bucket = link.bucket.clone();
    let keys = console.read(request::ListBucketKeys { bucket }).await?;
    let key = keys.iter().find(|key| key.access_key == link.access_key);
    Ok(Report::Facts(to_json(&link, key.ok_or_else(unknown)?)))
}

async fn revoke(console: &Console, user: &User, id: &str) -> Answer {
    let mut all = records(console, user).await?.into_iter();
    let found = all.find(|(_, link, key)| key.is_some() && link.access_key == id);
    let (_, link, _) = found.ok_or_else(unknown)?;
    let delete = request::DeleteUserKey {
        user: user.name.clone(),
        access_key: link.access_key,
    };
    console.change(delete).await?;
    delete_records(console, user, |key| key.is_none()).await?;
    let sentence = format!("Revoked the link to {}/{}.", link.bucket, link.path);
    done(sentence, json!({"revoked": id}))
}
