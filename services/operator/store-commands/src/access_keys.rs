//! `key`: the access keys of S3 clients, and their rights.

use crate::{buckets, key_import, key_list, key_policy, roles};
use command_syntax::{admin, admin_unaudited};
use console::report::{Answer, CommandError, Report, done};
use console::{Console, ReadOnlyConsole, node};
use protocol::metadata::reply::Keys;
use protocol::metadata::{AccessKey, Authorization, PAGE_MAX, Rights, request};
use serde_json::json;
use std::time::Duration;
use tokio::sync::Mutex;

/// A key without its secret, and its rights by bucket.
pub(crate) type KeyRights = (AccessKey, Vec<(String, Rights)>);

/// The longest name of a key in bytes.
const KEY_NAME_BYTES_MAX: usize = 100;

/// The delay between attempts to create the first key.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Held while rights are read, changed and written, so that concurrent changes are not lost.
static CHANGING_RIGHTS: Mutex<()> = Mutex::const_new(());

/// `first-key`: the root key, created if there is none. `trousseau up` shows it to the owner.
pub(crate) async fn first_key(console: &Console) -> Answer {
    let new = new_key("root", true, true)?;
    let key = console.change(request::FirstKey { key: new }).await?;
    let node = node::node(console).await?;
    Ok(Report::Facts(
        json!({"access_key": key.access_key, "secret_key": key.secret_key, "region": node.region}),
    ))
}

/// Creates the root key of a new cluster, if there is none. Retries until metadata responds.
pub(crate) async fn create_first(console: &Console) {
    loop {
        let result = match node::node(console).await {
            Ok(node) if !node.founder => return,
            Ok(_) => first_key(console).await.map(drop),
            Err(error) => Err(error),
        };
        match result {
            Ok(()) => return,
            Err(_) => tokio::time::sleep(RETRY_DELAY).await,
        }
    }
}

/// Creates the root key that is configured in `node.toml`, if it does not exist. Idempotent.
pub(crate) async fn create_configured(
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
    match all.is_empty() {
        true => console.change(request::FirstKey { key }).await?,
        false => console.change(request::CreateKey { key }).await?,
    };
    runtime::info!("created the access key {access_key} of node.toml");
    Ok(())
}

#[derive(clap::Subcommand)]
pub(crate) enum Command {
    /// Create an access key, and show its secret once.
    #[command(add = admin("key create laptop"))]
    Create {
        /// A descriptive name.
        #[arg(allow_hyphen_values = true)]
        name: String,
        /// The key may create buckets, and owns them.
        #[arg(long, conflicts_with = "root")]
        create_buckets: bool,
        /// The key has all rights.
        #[arg(long)]
        root: bool,
    },
    /// Import an access key with its secret, or all keys of a Garage or a MinIO with their rights.
    ///
    /// The secret of one key is read from the standard input. Garage's export also creates its
    /// buckets, without their objects. A second run changes nothing. The exit status is 1 if the
    /// export conflicts with a key or a bucket of this cluster. Not over ssh. See
    /// docs/reference/key-import.md.
    #[command(add = admin("key import GK31c2f218a2e44f485b94239e --name blog < secret.txt\nkey import --from garage.json --dry-run"))]
    Import(key_import::Options),
    /// List the access keys by name, with their rights and their last use.
    ///
    /// The last use is exact to an hour. It covers S3, temporary credentials and the web console,
    /// on all nodes since they run release 0.3.
    #[command(add = admin_unaudited("key list\nkey list --search photos --limit 50"))]
    List(key_list::Options),
    /// Delete an access key.
    #[command(add = admin("key delete laptop"))]
    Delete {
        /// The access key, or its name.
        #[arg(allow_hyphen_values = true)]
        key: String,
    },
    /// Grant a key rights on a bucket.
    #[command(add = admin("key allow laptop --bucket photos --read --write"))]
    Allow(RightsOptions),
    /// Revoke rights of a key on a bucket.
    #[command(add = admin("key deny laptop --bucket photos --write"))]
    Deny(RightsOptions),
    /// Show, set or remove the policy of a key, which replaces its rights.
    #[command(add = admin("key policy laptop --file policy.json"))]
    Policy(key_policy::Options),
    /// Give a key a role in the web console and for /metrics.
    ///
    /// See docs/operations/console.md#who-may-do-what.
    #[command(add = admin("key role laptop inspect"))]
    Role {
        /// The access key, or its name.
        #[arg(allow_hyphen_values = true)]
        key: String,
        /// `admin` may do everything; `inspect` may read everything except secrets.
        #[arg(value_name = "admin|inspect|none", value_parser = ["admin", "inspect", "none"])]
        role: String,
    },
}

#[derive(clap::Args)]
#[command(group = clap::ArgGroup::new("rights").required(true).multiple(true))]
pub(crate) struct RightsOptions {
    /// The access key, or its name.
    #[arg(allow_hyphen_values = true)]
    key: String,
    /// The bucket.
    #[arg(long)]
    bucket: String,
    /// Read and list objects.
    #[arg(long, group = "rights")]
    read: bool,
    /// Write and delete objects.
    #[arg(long, group = "rights")]
    write: bool,
    /// Change the bucket's settings, and delete it.
    #[arg(long, group = "rights")]
    owner: bool,
}

impl Command {
    pub(crate) async fn run(self, console: &Console, input: Option<&str>) -> Answer {
        match self {
            Self::Create {
                name,
                create_buckets,
                root,
            } => create_key(console, new_key(&name, root, root || create_buckets)?).await,
            Self::Import(options) => key_import::run(console, &options, input).await,
            Self::List(options) => key_list::list(console, &options).await,
            Self::Delete { key } => delete_key(console, &key).await,
            Self::Allow(options) => set_rights(console, &options, true).await,
            Self::Deny(options) => set_rights(console, &options, false).await,
            Self::Policy(options) => key_policy::key_policy(console, options, input).await,
            Self::Role { key, role } => roles::set(console, &key, &role).await,
        }
    }
}

async fn delete_key(console: &Console, key: &str) -> Answer {
    let (key, _) = find(console, key).await?;
    let (access_key, name) = (key.access_key, key.name);
    let sentence = format!("Deleted key {name} ({access_key}).");
    let fields = json!({"deleted": access_key});
    console.change(request::DeleteKey { access_key }).await?;
    done(sentence, fields)
}

/// Checks the name of a new key.
pub(crate) fn check_name(name: &str) -> Result<(), CommandError> {
    if name.is_empty()
        || name.len() > KEY_NAME_BYTES_MAX
        || name.starts_with("--")
        || name.contains(char::is_control)
    {
        return Err(CommandError::Usage(format!(
            "{name:?} is not a valid name: use 1 to {KEY_NAME_BYTES_MAX} bytes, no control characters, and no -- at the start"
        )));
    }
    Ok(())
}

/// Stores a new key, and shows it with its secret.
pub(crate) async fn create_key(console: &Console, new: AccessKey) -> Answer {
    show_new_key(&store_key(console, new).await?)
}

/// Stores a new key, and returns it. For `self-service`, metadata replaces its credentials.
pub(crate) async fn store_key(
    console: &Console,
    key: AccessKey,
) -> Result<AccessKey, CommandError> {
    check_name(&key.name)?;
    console.change(request::CreateKey { key }).await
}

/// A key with its secret.
pub(crate) fn show_new_key(key: &AccessKey) -> Answer {
    let name = &key.name;
    let sentence = format!(
        "key {name}\n  access key  {}\n  secret key  {}\nThe secret key is not shown again.",
        key.access_key, key.secret_key
    );
    let fields = json!({
        "name": key.name, "access_key": key.access_key, "secret_key": key.secret_key, "create_buckets": key.create_buckets,
    });
    done(sentence, fields)
}

/// Abbreviates the rights on one bucket as `bucket:rwo`.
pub(crate) fn short_rights((bucket, rights): &(String, Rights)) -> String {
    let letters = [(rights.read, 'r'), (rights.write, 'w'), (rights.owner, 'o')];
    let letters = letters.map(|(has, letter)| if has { letter } else { '-' });
    format!("{bucket}:{}", String::from_iter(letters))
}

/// The data that S3 uses to authorize a request of this key to this bucket. Fails for an unknown
/// key.
pub(crate) async fn authorize(
    console: &ReadOnlyConsole,
    access_key: Option<&str>,
    bucket: Option<&str>,
) -> Result<Authorization, CommandError> {
    let (access_key, bucket) = (access_key.map(str::to_owned), bucket.map(str::to_owned));
    let request = request::Authorize { access_key, bucket };
    console.read(request).await
}

/// All keys.
pub(crate) async fn all_keys(console: &Console) -> Result<Vec<KeyRights>, CommandError> {
    let mut all: Vec<KeyRights> = Vec::new();
    loop {
        let after = all.last().map(|(key, _)| key.access_key.clone());
        let limit = PAGE_MAX;
        let Keys { keys, more } = console.read(request::ListKeys { after, limit }).await?;
        let is_last = keys.is_empty() || !more;
        all.extend(keys);
        if is_last {
            return Ok(all);
        }
    }
}

/// Looks up a key and its rights. `id_or_name` is the access key or the key's name.
pub(crate) async fn find(console: &Console, id_or_name: &str) -> Result<KeyRights, CommandError> {
    let mut all = all_keys(console).await?;
    if let Some(at) = all.iter().position(|(key, _)| key.access_key == id_or_name) {
        return Ok(all.swap_remove(at));
    }
    all.retain(|(key, _)| key.name == id_or_name);
    if all.is_empty()
        && let Ok(found) = authorize(console, Some(id_or_name), None).await
        && let Some(user) = found.user
    {
        let (kind, name) = (if user.is_session { "session" } else { "key" }, user.name);
        return Err(CommandError::Failed(format!(
            "{id_or_name} is a {kind} of user {name}; see `trousseau user {kind} list {name}`"
        )));
    }
    let failed =
        |why: &str| CommandError::Failed(format!("{why} {id_or_name}; see `trousseau key list`"));
    let found = all.pop().ok_or_else(|| failed("no access key"))?;
    match all.is_empty() {
        true => Ok(found),
        false => Err(failed("several access keys have the name")),
    }
}

/// Adds rights if `value` is true (`key allow`), otherwise removes them (`key deny`). Rights that
/// are not specified are unchanged.
async fn set_rights(console: &Console, requested: &RightsOptions, value: bool) -> Answer {
    let RightsOptions { key, bucket, .. } = requested;
    let _lock = CHANGING_RIGHTS.lock().await;
    let (key, current) = find(console, key).await?;
    let (access_key, name) = (key.access_key, key.name);
    let current = current.into_iter().find(|(name, _)| name == bucket);
    let current = current.map(|(_, rights)| rights).unwrap_or_default();
    let change = |current: bool, requested: bool| if requested { value } else { current };
    let rights = Rights {
        read: change(current.read, requested.read),
        write: change(current.write, requested.write),
        owner: change(current.owner, requested.owner),
    };
    if current.owner && !rights.owner {
        buckets::functions::remove_deployer(console, &access_key, bucket).await?;
    }
    grant(console, &access_key, bucket, rights).await?;
    let fields = json!({"access_key": access_key, "bucket": bucket, "read": rights.read, "write": rights.write, "owner": rights.owner});
    let current = describe_rights(rights);
    let message = format!("Rights of key {name} on bucket {bucket}: {current}.");
    done(message, fields)
}

pub(crate) fn right_names(rights: Rights) -> Vec<&'static str> {
    let all = [
        (rights.read, "read"),
        (rights.write, "write"),
        (rights.owner, "owner"),
    ];
    Vec::from_iter(all.iter().filter(|one| one.0).map(|one| one.1))
}

/// The rights as a list of words, or `none`.
pub(crate) fn describe_rights(rights: Rights) -> String {
    let current = right_names(rights).join(", ");
    if current.is_empty() {
        "none".into()
    } else {
        current
    }
}

/// Replaces the rights of a key on a bucket.
pub(crate) async fn grant(
    console: &Console,
    access_key: &str,
    bucket: &str,
    rights: Rights,
) -> Result<(), CommandError> {
    let change = request::SetRights {
        access_key: access_key.into(),
        bucket: bucket.into(),
        rights,
    };
    buckets::change(console, bucket, change).await
}

/// A key with random credentials.
pub(crate) fn new_key(
    name: &str,
    root: bool,
    create_buckets: bool,
) -> Result<AccessKey, CommandError> {
    let (access_key, secret_key) = AccessKey::credentials(&runtime::random());
    Ok(AccessKey {
        access_key,
        secret_key,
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
    fn secret_keys_do_not_look_like_options() {
        for _ in 0..500 {
            let secret = new_key("a", false, false).ok().unwrap().secret_key;
            assert!(
                secret.len() == 40 && secret.starts_with(|first: char| first.is_alphanumeric())
            );
        }
    }
}
