//! Restores the profiles of users, and the records that keep their names and addresses from other
//! users. Existing records stay as they are.

use super::Restore;
use super::identities::Presence;
use super::summary::{Step, step};
use crate::Result;
use crate::node::concurrently;
use crate::records::Backup;
use members::Profile;
use members::profile::{self, EmailOwner};
use protocol::metadata::scope::members::{EMAIL_PREFIX, NAME_PREFIX, PREFIX, PROFILE_PREFIX};
use protocol::metadata::{Grantee, User, VaultEntry, VaultSecret};
use protocol::text::count;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

/// The values of vault entries, by name.
type Records = BTreeMap<String, Vec<u8>>;

/// Whether this module restores the vault entry.
pub(super) fn covers(name: &str) -> bool {
    [PROFILE_PREFIX, EMAIL_PREFIX, NAME_PREFIX]
        .iter()
        .any(|prefix| name.starts_with(prefix))
}

impl Restore<'_> {
    /// Call it before `users` are created, so that none of them ever has another's login name.
    pub(super) async fn profiles(
        &mut self,
        backup: &Backup,
        users: &[&User],
        is_full_restore: bool,
    ) -> Result<()> {
        let saved = records(&backup.vault);
        let is_namesake = |user: &&User| {
            self.identities.presence(&Grantee::User(user.name.clone())) == Presence::Namesake
        };
        let (displaced, users): (Vec<_>, Vec<_>) = users.iter().copied().partition(is_namesake);
        let present = records(&crate::backup::vault(self.node, PREFIX).await?);
        let mut reservations = reservations(&saved, &users, is_full_restore);
        // The restored applications may have an account under this name.
        for user in displaced.iter().filter(|_| is_full_restore) {
            let name = format!("{NAME_PREFIX}{}", user.name);
            reservations
                .entry(name)
                .or_insert(json!(user.id()).to_string().into());
        }
        reservations.retain(|name, _| !present.contains_key(name));
        let mut profiles = Records::new();
        for user in users {
            let name = profile::entry(&user.id());
            let value = saved.get(&name).filter(|_| !present.contains_key(&name));
            let Some(Ok(mut copy)) = value.map(|one| serde_json::from_slice::<Profile>(one)) else {
                continue;
            };
            let is_reassigned = |address: &mut String| {
                let entry = profile::email_entry(address);
                let record = present.get(&entry).or(reservations.get(&entry));
                record.and_then(|one| owner_id(one)) != Some(user.id())
            };
            if copy.email.take_if(is_reassigned).is_some() {
                self.result.notes.push(format!(
                    "Skipped the email address of user {}: it now belongs to another user.",
                    user.name
                ));
            }
            profiles.insert(name, json!(copy).to_string().into());
        }
        let description = step!(
            "add {} of users' names and addresses",
            count(reservations.len(), "reservation")
        );
        self.add_records(description, reservations).await?;
        let description = step!("add {}", count(profiles.len(), "user profile"));
        self.add_records(description, profiles).await
    }

    async fn add_records(&mut self, description: Step, records: Records) -> Result<()> {
        if records.is_empty() {
            return Ok(());
        }
        if !self.with_keys {
            self.result.withheld.push(description);
            return Ok(());
        }
        if !self.is_dry_run {
            let entries = records.into_iter().map(|(name, value)| VaultEntry {
                name,
                revision: 0,
                value,
                due_ms: None,
                secret: VaultSecret::Plain(Vec::new()),
            });
            concurrently(entries.map(|entry| self.node.put_vault_entry(entry))).await?;
        }
        self.result.changes.push(description);
        Ok(())
    }
}

fn records(vault: &[VaultEntry]) -> Records {
    let covered = vault.iter().filter(|entry| covers(&entry.name));
    covered
        .map(|entry| (entry.name.clone(), entry.value.clone()))
        .collect()
}

/// The saved records about the names and addresses of these users, or of everybody.
fn reservations(saved: &Records, users: &[&User], is_full_restore: bool) -> Records {
    let ids = BTreeSet::from_iter(users.iter().map(|user| user.id()));
    let names = BTreeSet::from_iter(
        users
            .iter()
            .map(|user| format!("{NAME_PREFIX}{}", user.name)),
    );
    let mut selected = saved.clone();
    selected.retain(|name, value| {
        !name.starts_with(PROFILE_PREFIX)
            && (is_full_restore
                || names.contains(name)
                || owner_id(value).is_some_and(|id| ids.contains(&id)))
    });
    selected
}

fn owner_id(record: &[u8]) -> Option<String> {
    Some(serde_json::from_slice::<EmailOwner>(record).ok()?.id)
}
