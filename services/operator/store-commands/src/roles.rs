//! `key role`: the access keys that may use the operator's commands. Roles are stored in the vault,
//! so they are replicated and backed up.

use crate::{access_keys, vault};
use console::Console;
use console::report::{Answer, CommandError, done};
use protocol::metadata::{ROLE_PREFIX, VaultEntry};
use protocol::roles::Role;
use serde_json::json;
use std::collections::BTreeMap;

/// The assigned roles, by access key.
pub(crate) async fn all(console: &Console) -> Result<BTreeMap<String, Role>, CommandError> {
    let role = |entry: VaultEntry| {
        let role = Role::named(std::str::from_utf8(&entry.value).ok()?)?;
        Some((entry.name.strip_prefix(ROLE_PREFIX)?.to_owned(), role))
    };
    let entries = vault::list(console, ROLE_PREFIX).await?;
    Ok(entries.into_iter().filter_map(role).collect())
}

/// `key role KEY admin|inspect|none`.
pub(crate) async fn set(console: &Console, key: &str, role: &str) -> Answer {
    let (key, _) = access_keys::find(console, key).await?;
    if key.root {
        let why = "a root key has the role admin, unless it has a policy; use `trousseau key create` for another key";
        return Err(CommandError::Failed(why.into()));
    }
    let name = format!("{ROLE_PREFIX}{}", key.access_key);
    let existing = vault::get(console, name.clone()).await?;
    // `none` is stored too, so that a restore does not bring back an earlier role.
    vault::put(console, name, existing, role.into()).await?;
    done(
        format!("Set the role of key {} to {role}.", key.name),
        json!({"access_key": key.access_key, "role": Role::named(role).map(Role::as_str)}),
    )
}
