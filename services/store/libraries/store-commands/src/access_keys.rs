//! `key`: the access keys of S3 clients, and their rights.

use crate::{random, roles};
use console::report::{Answer, CommandError, Report};
use console::{Console, node, unexpected_answer};
use protocol::metadata::{AccessKey, Change, Operation, PAGE_MAX, Reply, Rights};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::sync::Mutex;

/// The longest name of a key in bytes.
const KEY_NAME_BYTES_MAX: usize = 100;

/// The delay between attempts to create the first key.
const TRY_AGAIN_AFTER: Duration = Duration::from_secs(5);

/// Held while rights are read, changed and written, so that concurrent changes are not lost.
static CHANGING_RIGHTS: Mutex<()> = Mutex::const_new(());

/// `first-key`: the root key, created if there is none. `trousseau up` shows it to the owner.
pub(crate) async fn first_key(console: &Console) -> Answer {
    let new = new_key("root", true, true)?;
    let Reply::Key(key) = console.change(Change::FirstKey { key: new }).await? else {
        return Err(unexpected_answer("metadata"));
    };
    let node = node::node(console).await?;
    Ok(Report::Facts(
        json!({"access_key": key.access_key, "secret_key": key.secret_key, "region": node.region}),
    ))
}

/// Creates the root key of a new cluster, if there is none. Retries until metadata responds.
pub(crate) async fn make_first(console: &Console) {
    loop {
        let made = match node::node(console).await {
            Ok(node) if !node.founder => return,
            Ok(_) => first_key(console).await.map(drop),
            Err(error) => Err(error),
        };
        match made {
            Ok(()) => return,
            Err(_) => tokio::time::sleep(TRY_AGAIN_AFTER).await,
        }
    }
}

/// Creates the root key that is configured in `node.toml`, if it does not exist. Idempotent.
pub(crate) async fn make_configured(
    console: &Console,
    access_key: &str,
    secret_key: &str,
) -> Result<(), CommandError> {
    let all = all_keys(console).await?;
    if let Some((key, _)) = all.iter().find(|(key, _)| key.access_key == access_key) {
        if !key.root {
            runtime::warn!(
                "the access key {access_key} of node.toml exists, but is not a root key; it is not changed"
            );
        }
        return Ok(());
    }
    let key = AccessKey {
        access_key: access_key.into(),
        secret_key: secret_key.into(),
        ..new_key(access_key, true, true)?
    };
    // If it is the only key, `first-key` shows it.
    let operation = if all.is_empty() {
        Change::FirstKey { key }
    } else {
        Change::CreateKey { key }
    };
    console.change(operation).await?;
    runtime::info!("made the access key {access_key} of node.toml");
    Ok(())
}

/// `key create NAME [--create-buckets]`, `list`, `delete KEY`, `allow|deny KEY --bucket B [--read]
/// [--write] [--owner]`.
pub(crate) async fn key(console: &Console, words: &[&str]) -> Answer {
    match words {
        ["create", name] => create_key(console, new_key(name, false, false)?).await,
        ["create", name, "--create-buckets"] | ["create", "--create-buckets", name] => create_key(console, new_key(name, false, true)?).await,
        ["create", name, "--root"] | ["create", "--root", name] => create_key(console, new_key(name, true, true)?).await,
        ["list"] => list_keys(console).await,
        ["delete", key] => {
            let (AccessKey { access_key, name, .. }, _) = find(console, key).await?;
            console.change(Change::DeleteKey { access_key: access_key.clone() }).await?;
            Ok(Report::Done(format!("key {access_key} ({name}) is deleted"), json!({"deleted": access_key})))
        }
        ["allow", key, options @ ..] => set_rights(console, key, options, true).await,
        ["deny", key, options @ ..] => set_rights(console, key, options, false).await,
        _ => Err(CommandError::Usage(
            "usage: key create NAME [--create-buckets | --root] | key list | key delete KEY | key allow|deny KEY --bucket B [--read] [--write] [--owner] | key policy KEY [--file F | --none] | key role KEY admin|inspect|none".into(),
        )),
    }
}

/// Stores a new key, and shows it with its secret.
pub(crate) async fn create_key(console: &Console, new: AccessKey) -> Answer {
    let name = new.name.clone();
    let plain = |c: char| !c.is_control();
    if name.is_empty()
        || name.len() > KEY_NAME_BYTES_MAX
        || name.starts_with("--")
        || !name.chars().all(plain)
    {
        return Err(CommandError::Usage(format!(
            "{name:?} is not a valid name: use 1 to {KEY_NAME_BYTES_MAX} bytes, no control characters, and no -- at the start"
        )));
    }
    let Reply::Key(key) = console.change(Change::CreateKey { key: new }).await? else {
        return Err(unexpected_answer("metadata"));
    };
    let sentence = format!(
        "key {name}\n  access key  {}\n  secret key  {}\nThe secret key is not shown again.",
        key.access_key, key.secret_key
    );
    let facts = json!({
        "name": key.name, "access_key": key.access_key, "secret_key": key.secret_key, "create_buckets": key.create_buckets,
    });
    Ok(Report::Done(sentence, facts))
}

async fn list_keys(console: &Console) -> Answer {
    let all = all_keys(console).await?;
    // A cluster with nodes of the first release has no vault.
    let roles = roles::all(console).await.unwrap_or_default();
    let rows = all.into_iter().map(|(key, rights)| {
        let rights: Vec<Value> = rights
            .into_iter()
            .map(|(bucket, rights)| json!({"bucket": bucket, "read": rights.read, "write": rights.write, "owner": rights.owner}))
            .collect();
        let short: Vec<String> = rights.iter().map(short_rights).collect();
        json!({
            "access_key": key.access_key, "name": key.name, "root": key.root, "create_buckets": key.create_buckets,
            "created_ms": key.created_ms, "rights": rights, "may": short.join(" "),
            "role": roles.get(&key.access_key).map(|role| role.as_str()),
        })
    });
    Ok(Report::Table(
        &[
            "access_key",
            "name",
            "root",
            "create_buckets",
            "role",
            "may",
        ],
        rows.collect(),
    ))
}

/// The rights in one bucket, in short: `bucket:rwo`.
fn short_rights(rights: &Value) -> String {
    let has = |name: &str| rights.get(name).and_then(Value::as_bool).unwrap_or(false);
    let letters = [("read", 'r'), ("write", 'w'), ("owner", 'o')];
    let letters: String = letters
        .into_iter()
        .map(|(name, letter)| if has(name) { letter } else { '-' })
        .collect();
    format!(
        "{}:{letters}",
        rights
            .get("bucket")
            .and_then(Value::as_str)
            .unwrap_or_default()
    )
}

/// All keys without their secrets, each with its rights by bucket.
pub(crate) async fn all_keys(
    console: &Console,
) -> Result<Vec<(AccessKey, Vec<(String, Rights)>)>, CommandError> {
    let mut all: Vec<(AccessKey, Vec<(String, Rights)>)> = Vec::new();
    loop {
        let after = all.last().map(|(key, _)| key.access_key.clone());
        match console
            .read(Operation::ListKeys {
                after,
                limit: PAGE_MAX,
            })
            .await?
        {
            Reply::Keys { keys, more } => {
                let ended = keys.is_empty() || !more;
                all.extend(keys);
                if ended {
                    return Ok(all);
                }
            }
            _ => return Err(unexpected_answer("metadata")),
        }
    }
}

/// Looks up a key and its rights. `word` is the access key or the key's name.
pub(crate) async fn find(
    console: &Console,
    word: &str,
) -> Result<(AccessKey, Vec<(String, Rights)>), CommandError> {
    let mut all = all_keys(console).await?;
    if let Some(at) = all.iter().position(|(key, _)| key.access_key == word) {
        return Ok(all.swap_remove(at));
    }
    all.retain(|(key, _)| key.name == word);
    let failed =
        |why: &str| CommandError::Failed(format!("{why} {word}; see `trousseau key list`"));
    let found = all.pop().ok_or_else(|| failed("no access key"))?;
    match all.is_empty() {
        true => Ok(found),
        false => Err(failed("several access keys have the name")),
    }
}

/// `key allow` (`value`) adds rights, `key deny` removes them. Rights that are not specified are
/// unchanged.
async fn set_rights(console: &Console, key: &str, options: &[&str], value: bool) -> Answer {
    let (mut bucket, mut named) = (None, Rights::default());
    let mut options = options.iter();
    while let Some(option) = options.next() {
        match *option {
            "--bucket" => bucket = options.next(),
            "--read" => named.read = true,
            "--write" => named.write = true,
            "--owner" => named.owner = true,
            other => {
                return Err(CommandError::Usage(format!(
                    "unknown option {other}; there are --bucket B, --read, --write, --owner"
                )));
            }
        }
    }
    let (Some(bucket), true) = (bucket, named != Rights::default()) else {
        return Err(CommandError::Usage(
            "name a bucket (--bucket B) and at least one of --read, --write, --owner".into(),
        ));
    };
    let _lock = CHANGING_RIGHTS.lock().await;
    let (AccessKey { access_key, .. }, held) = find(console, key).await?;
    let held = held
        .into_iter()
        .find(|(name, _)| name == bucket)
        .map(|(_, rights)| rights)
        .unwrap_or_default();
    let change = |held: bool, named: bool| if named { value } else { held };
    let rights = Rights {
        read: change(held.read, named.read),
        write: change(held.write, named.write),
        owner: change(held.owner, named.owner),
    };
    let change = Change::SetRights {
        access_key: access_key.clone(),
        bucket: (*bucket).into(),
        rights,
    };
    console.change(change).await?;
    let facts = json!({"access_key": access_key, "bucket": bucket, "read": rights.read, "write": rights.write, "owner": rights.owner});
    Ok(Report::Done(
        format!("{access_key} may now {}", short_rights(&facts)),
        facts,
    ))
}

/// A random key in the AWS format: an access key of 20 capital letters and digits, and a secret key
/// of 40 letters, digits, `-` and `_`. The secret begins with a capital letter or a digit, because
/// many programs treat `-` as the start of an option.
pub(crate) fn new_key(
    name: &str,
    root: bool,
    create_buckets: bool,
) -> Result<AccessKey, CommandError> {
    const CAPITALS: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZ234567"; // 32, so that each is equally likely
    const LETTERS: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_"; // 64
    let mut bytes = [0; 58];
    random::fill(&mut bytes)?;
    let draw = |bytes: &[u8], from: &[u8]| -> String {
        bytes
            .iter()
            .filter_map(|byte| from.get(usize::from(*byte) % from.len()))
            .map(|byte| char::from(*byte))
            .collect()
    };
    let (short, long) = bytes.split_at(18);
    let (first, others) = long.split_at(1);
    Ok(AccessKey {
        access_key: format!("TR{}", draw(short, CAPITALS)),
        secret_key: draw(first, CAPITALS) + &draw(others, LETTERS),
        name: name.into(),
        root,
        create_buckets,
        created_ms: runtime::unix_ms(),
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
    use super::*;

    #[test]
    fn secret_keys_are_no_options() {
        for _ in 0..500 {
            let secret = new_key("a", false, false).ok().unwrap().secret_key;
            assert!(
                secret.len() == 40 && secret.starts_with(|first: char| first.is_alphanumeric())
            );
        }
    }
}
