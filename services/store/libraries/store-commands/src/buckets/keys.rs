//! `bucket key`: keys for one bucket, which its owners can make for friends and programs.
//!
//! Such a key is named `BUCKET:NAME`. Policies grant by the names of keys, so an owner must not be
//! able to choose the name that the policy of another bucket trusts.

use super::find;
use crate::{access_keys, roles};
use console::Console;
use console::report::{Answer, CommandError, Report};
use protocol::metadata::{Change, Rights};
use serde_json::json;

/// The most such keys of one bucket.
const KEYS_MAX: usize = 100;

/// `bucket key list BUCKET`: all keys with rights on it.
pub(super) async fn list(console: &Console, bucket: &str) -> Answer {
    let (bucket, _) = find(console, bucket).await?;
    let keys = access_keys::all_keys(console).await?.into_iter();
    let rows = keys.filter_map(|(key, rights)| {
        let (_, rights) = rights.into_iter().find(|(name, _)| *name == bucket.name)?;
        Some(json!({
            "name": key.name, "access_key": key.access_key,
            "read": rights.read, "write": rights.write, "owner": rights.owner,
        }))
    });
    Ok(Report::Table(
        &["name", "access_key", "read", "write", "owner"],
        rows.collect(),
    ))
}

/// `bucket key add BUCKET NAME [--write]`.
pub(super) async fn add(console: &Console, bucket: &str, name: &str, write: bool) -> Answer {
    if name.is_empty() || name.starts_with("--") {
        return Err(CommandError::Usage(
            "usage: bucket key add BUCKET NAME [--write]".into(),
        ));
    }
    let bucket = find(console, bucket).await?.0.name;
    let (prefix, name) = (format!("{bucket}:"), format!("{bucket}:{name}"));
    let mut keys = access_keys::all_keys(console).await?;
    keys.retain(|(key, _)| key.name.starts_with(&prefix));
    if keys.iter().any(|(key, _)| key.name == name) {
        return Err(CommandError::Failed(format!(
            "a key {name} exists: choose another name"
        )));
    }
    if keys.len() >= KEYS_MAX {
        return Err(CommandError::Failed(format!(
            "bucket {bucket} has {KEYS_MAX} keys: remove one first"
        )));
    }
    let key = access_keys::create(console, &name, false).await?;
    let access_key = key.access_key.clone();
    let rights = Rights {
        read: true,
        write,
        owner: false,
    };
    console
        .change(Change::SetRights {
            access_key,
            bucket,
            rights,
        })
        .await?;
    Ok(access_keys::created(&key))
}

/// `bucket key remove BUCKET NAME`.
pub(super) async fn remove(console: &Console, bucket: &str, name: &str) -> Answer {
    let bucket = find(console, bucket).await?.0.name;
    let prefix = format!("{bucket}:");
    let name = format!("{prefix}{}", name.strip_prefix(&prefix).unwrap_or(name));
    let (key, rights) = access_keys::find(console, &name).await?;
    let has_role = roles::all(console)
        .await
        .is_ok_and(|roles| roles.contains_key(&key.access_key));
    if key.root
        || key.create_buckets
        || has_role
        || rights.iter().any(|(other, _)| *other != bucket)
    {
        return Err(CommandError::Failed(format!(
            "key {name} has further rights: an operator removes it by `trousseau key delete`"
        )));
    }
    let facts = json!({"deleted": key.access_key});
    console
        .change(Change::DeleteKey {
            access_key: key.access_key,
        })
        .await?;
    Ok(Report::Done(format!("key {name} is deleted"), facts))
}
