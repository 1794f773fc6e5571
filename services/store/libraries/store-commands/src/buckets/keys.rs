//! `bucket key`: keys for one bucket, which its owners can create for friends and programs.
//!
//! Such a key is named `@BUCKET:NAME:RANDOM`. Policies grant access by key name, including by
//! prefix or suffix, so an owner must not be able to choose a name that another bucket's policy
//! trusts.

use super::find;
use crate::authorization::Authorization;
use crate::{access_keys, random, roles};
use console::Console;
use console::report::{Answer, CommandError, Report};
use protocol::metadata::{Change, Rights};
use serde_json::json;

/// The maximum number of such keys per bucket.
const KEYS_MAX: usize = 100;
/// This command adds no key once the cluster has this many, because commands read all keys.
const ALL_KEYS_MAX: usize = 5_000;

/// Extracts NAME from the full name of such a key.
fn own_name<'a>(whole: &'a str, bucket: &str) -> Option<&'a str> {
    let rest = whole.strip_prefix(&format!("@{bucket}:"))?;
    Some(rest.rsplit_once(':')?.0)
}

/// `bucket key list BUCKET`: all keys with rights on it.
pub(super) async fn list(console: &Console, bucket: &str) -> Answer {
    let (bucket, _) = find(console, bucket).await?;
    let keys = access_keys::all_keys(console).await?.into_iter();
    let rows = keys.filter_map(|(key, rights)| {
        let (_, rights) = rights.into_iter().find(|(name, _)| *name == bucket.name)?;
        let own = own_name(&key.name, &bucket.name);
        Some(json!({
            "name": own.unwrap_or(&key.name), "own": own.is_some(), "access_key": key.access_key,
            "read": rights.read, "write": rights.write, "owner": rights.owner,
        }))
    });
    Ok(Report::Table(
        &["name", "access_key", "read", "write", "owner", "own"],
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
    let keys = access_keys::all_keys(console).await?;
    let own: Vec<&str> = keys
        .iter()
        .filter_map(|(key, _)| own_name(&key.name, &bucket))
        .collect();
    if own.contains(&name) {
        return Err(CommandError::Failed(format!(
            "bucket {bucket} has a key {name}: choose another name"
        )));
    }
    if own.len() >= KEYS_MAX || keys.len() >= ALL_KEYS_MAX {
        return Err(CommandError::Failed(format!(
            "the bucket has {KEYS_MAX} keys, or the cluster {ALL_KEYS_MAX}: remove one first"
        )));
    }
    let mut end = [0; 4];
    random::fill(&mut end)?;
    let key = access_keys::new_key(
        &format!("@{bucket}:{name}:{}", hex::encode(end)),
        false,
        false,
    )?;
    let access_key = key.access_key.clone();
    let created = access_keys::create_key(console, key).await?;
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
    Ok(created)
}

/// `bucket key remove BUCKET NAME`.
pub(super) async fn remove(console: &Console, bucket: &str, name: &str) -> Answer {
    let bucket = find(console, bucket).await?.0.name;
    let mut keys = access_keys::all_keys(console).await?.into_iter();
    let found = keys.find(|(key, _)| own_name(&key.name, &bucket) == Some(name));
    let missing = || {
        CommandError::Failed(format!(
            "`bucket key add` has made no key {name} for {bucket}"
        ))
    };
    let (key, rights) = found.ok_or_else(missing)?;
    let documents = Authorization::of(console, Some(&key.access_key), None)
        .await?
        .documents;
    if key.create_buckets
        || documents.key_policy.is_some()
        || rights.iter().any(|(other, _)| *other != bucket)
        || roles::all(console).await?.contains_key(&key.access_key)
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
