//! `key role`: the access keys that may use the operator's commands. Each role is an entry of the
//! vault, so all nodes and backups have it.

use crate::{access_keys, vault};
use console::Console;
use console::report::{Answer, CommandError, Report};
use protocol::metadata::{Change, ROLE_PREFIX, VaultEntry, VaultSecret};
use protocol::verbs::Role;
use serde_json::json;
use std::collections::BTreeMap;

/// The assigned roles, by access key.
pub(crate) async fn all(console: &Console) -> Result<BTreeMap<String, Role>, CommandError> {
    let role = |entry: VaultEntry| {
        let role = Role::named(std::str::from_utf8(&entry.value).ok()?)?;
        Some((entry.name.strip_prefix(ROLE_PREFIX)?.to_owned(), role))
    };
    Ok(vault::list(console, ROLE_PREFIX)
        .await?
        .into_iter()
        .filter_map(role)
        .collect())
}

/// `key role KEY admin|inspect|none`.
pub(crate) async fn set(console: &Console, key: &str, role: &str) -> Answer {
    if role != "none" && Role::named(role).is_none() {
        return Err(CommandError::Usage(format!(
            "{role:?} is no role: use admin, inspect or none"
        )));
    }
    let (key, _) = access_keys::find(console, key).await?;
    if key.root {
        let why = "a root key has the role admin, unless it has a policy; `trousseau key create` makes another key";
        return Err(CommandError::Failed(why.into()));
    }
    let name = format!("{ROLE_PREFIX}{}", key.access_key);
    let entry = VaultEntry {
        revision: vault::get(console, name.clone())
            .await?
            .map_or(0, |entry| entry.revision),
        name,
        // `none` is stored too, so that a restore does not bring back an earlier role.
        value: role.into(),
        due_ms: None,
        secret: VaultSecret::Plain(Vec::new()),
    };
    console.change(Change::PutVaultEntry(entry)).await?;
    Ok(Report::Done(
        format!("key {} has the role {role}", key.name),
        json!({"access_key": key.access_key, "role": Role::named(role).map(Role::as_str)}),
    ))
}
