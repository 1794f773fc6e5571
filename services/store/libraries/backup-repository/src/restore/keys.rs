//! Restores access keys, their rights, certificates and KMS keys.

use super::progress::{Progress, Stage};
use super::summary::step;
use super::{Destination, Restore};
use crate::Result;
use crate::node::{CALLS_MAX, Node, OWN_ENTRIES};
use crate::records::{Backup, KeyCopy};
use protocol::metadata::identity::FIRST_USER_PREFIX;
use protocol::metadata::request::{
    self, CreateKey, GetKeyPolicy, KmsKeys, RestoreKmsKey, SetKeyPolicy, SetRights,
};
use protocol::metadata::{AccessKey, KmsKey, Rights, VaultEntry};
use std::collections::{HashMap, HashSet};

/// Maps each access key on the node to its per-bucket rights.
pub(super) type RightsByKey = HashMap<String, HashMap<String, Rights>>;

/// Whether the node has only its initial access key and is not the node that was backed up.
pub(super) async fn is_fresh_node(node: &Node, backup: &Backup) -> Result<bool> {
    if backup.is_from(node.origin().await?.as_deref()) {
        return Ok(false);
    }
    Ok(match node.keys().await?.as_slice() {
        [] => true,
        [(key, _)] => backup
            .keys
            .iter()
            .all(|copy| copy.key.access_key != key.access_key),
        _ => false,
    })
}

/// The keys with rights on one of these buckets; all keys if `buckets` is empty.
pub(super) fn select_keys<'a>(backup: &'a Backup, buckets: &[String]) -> Vec<&'a KeyCopy> {
    let has_rights = |copy: &KeyCopy| copy.rights.iter().any(|(name, _)| buckets.contains(name));
    let keys = backup.keys.iter();
    keys.filter(|copy| buckets.is_empty() || has_rights(copy))
        .collect()
}

/// The application for which the installer has created a key with this name.
pub(super) fn application_of_key(name: &str) -> Option<&str> {
    let (application, ms) = name.strip_prefix("server-")?.rsplit_once('-')?;
    ms.parse::<u64>().is_ok().then_some(application)
}

/// The rights as a list of words.
pub(super) fn describe(rights: Rights) -> String {
    let held = [rights.read, rights.write, rights.owner];
    let granted = ["read", "write", "owner"].into_iter().zip(held);
    Vec::from_iter(granted.filter(|one| one.1).map(|one| one.0)).join(", ")
}

impl Restore<'_> {
    /// Adds the KMS keys and versions that are missing on the node. They grant no access, and
    /// encrypted objects depend on them.
    pub(super) async fn kms_keys(&mut self, copies: &[KmsKey]) -> Result<()> {
        let known = self.node.get(KmsKeys).await?;
        for copy in copies {
            let existing = known.iter().find(|key| key.id == copy.id);
            for version in existing.map_or(1, |key| key.version + 1)..=copy.version {
                let key = KmsKey {
                    version,
                    ..copy.clone()
                };
                let description = step!("add version {version} of the KMS key {:?}", copy.name);
                self.apply(description, RestoreKmsKey(key)).await?;
            }
        }
        Ok(())
    }

    /// Adds the certificates and roles that are missing on the node.
    pub(super) async fn vault(&mut self, copies: &[VaultEntry]) -> Result<()> {
        let is_skipped = |name: &str| {
            name.starts_with(OWN_ENTRIES)
                || self.is_left_to_installer(name.strip_prefix(protocol::volumes::RECORD_PREFIX))
                || name.starts_with(FIRST_USER_PREFIX)
                || super::profiles::covers(name)
        };
        let copies = Vec::from_iter(copies.iter().filter(|copy| !is_skipped(&copy.name)));
        // Page by page, because the node may create entries of its own during a long restore.
        for page in copies.chunks(CALLS_MAX) {
            let reads = page.iter().map(|copy| request::VaultEntry {
                name: copy.name.clone(),
            });
            let found = self.node.look_up(reads, |entry| entry.is_some()).await?;
            let found = page.iter().zip(found);
            let missing =
                found.filter_map(|(copy, exists)| (exists != Some(true)).then_some(*copy));
            self.for_each(missing, Self::add_vault_entry).await?;
        }
        Ok(())
    }

    async fn add_vault_entry(&mut self, copy: &VaultEntry) -> Result<()> {
        let (prefix, _) = copy.name.split_once('/').unwrap_or_default();
        let description =
            step!("add the certificate, role or domain {:?}", copy.name).with_variant(prefix);
        if !self.with_keys {
            self.result.withheld.push(description);
            return Ok(());
        }
        if !self.is_dry_run {
            let entry = VaultEntry {
                revision: 0,
                ..copy.clone()
            };
            self.node.put_vault_entry(entry).await?;
        }
        self.result.changes.push(description);
        Ok(())
    }

    /// Creates the access keys that are missing on the node, with their policies. A key whose name
    /// is taken gets a suffix. Returns the node's resulting set of keys. `functions_key` needs no
    /// `--with-keys`, because no client has it.
    pub(super) async fn access_keys(
        &mut self,
        copies: &[&KeyCopy],
        functions_key: Option<&str>,
        progress: &Progress<'_>,
    ) -> Result<RightsByKey> {
        let (mut names, mut unfinished, mut known) =
            (HashSet::new(), HashSet::new(), RightsByKey::new());
        for (key, rights) in self.node.keys().await? {
            // The interrupted run may have created this key without setting its policy.
            if progress.stage == Stage::KeysAndSettings && key.created_ms >= progress.began_ms {
                unfinished.insert(key.access_key.clone());
            }
            names.insert(key.name);
            known.insert(key.access_key, rights.into_iter().collect());
        }
        let users = crate::users::list(self.node).await?;
        names.extend(users.into_iter().map(|user| user.name));
        let copies = copies.iter().map(|copy| {
            let mut missing =
                Some(copy.key.clone()).filter(|key| !known.contains_key(&key.access_key));
            while let Some(key) = &mut missing
                && !names.insert(key.name.clone())
            {
                key.name.push_str("-restored");
            }
            (*copy, missing)
        });
        let created = self.for_each(copies, async |restore, (copy, missing)| {
            let access_key = &copy.key.access_key;
            let (is_new, needs_policy) = match missing {
                Some(key) => {
                    let is_created = restore.create_key(key, functions_key).await?;
                    (is_created, is_created)
                }
                None => (
                    false,
                    unfinished.contains(access_key) && !restore.has_policy(access_key).await?,
                ),
            };
            if let Some(policy) = copy.policy.as_ref().filter(|_| needs_policy) {
                let description = step!("set the policy of the key {access_key}");
                let change = SetKeyPolicy {
                    access_key: access_key.clone(),
                    policy: Some(String::from_utf8_lossy(policy).into_owned()),
                };
                restore.apply(description, change).await?;
            }
            Ok(is_new.then(|| (access_key.clone(), HashMap::new())))
        });
        let created = created.await?;
        known.extend(created.into_iter().flatten());
        Ok(known)
    }

    /// Returns false if the key is withheld.
    async fn create_key(&mut self, key: AccessKey, functions_key: Option<&str>) -> Result<bool> {
        let kind = if key.root { "root key" } else { "access key" };
        let description =
            step!("create the {kind} {} ({:?})", key.access_key, key.name).with_variant(kind);
        if !self.with_keys && functions_key != Some(&key.access_key) {
            self.result.withheld.push(description);
            return Ok(false);
        }
        self.apply(description, CreateKey { key }).await?;
        Ok(true)
    }

    async fn has_policy(&self, access_key: &str) -> Result<bool> {
        let access_key = access_key.into();
        let policy = self.node.get(GetKeyPolicy { access_key }).await?;
        Ok(policy.is_some())
    }

    /// Adds the rights that keys had on the restored buckets. Never revokes a right.
    pub(super) async fn rights(
        &mut self,
        copies: &[&KeyCopy],
        destinations: &[Destination<'_>],
        known: &RightsByKey,
    ) -> Result<()> {
        let names = destinations.iter().map(|one| (&one.copy.bucket.name, one));
        let names: HashMap<_, _> = names.collect();
        let mut changes = Vec::new();
        for KeyCopy { key, rights, .. } in copies {
            let known = known.get(&key.access_key);
            for (bucket, saved) in rights {
                let Some(destination) = names.get(bucket) else {
                    continue;
                };
                let bucket = &destination.bucket.name;
                let present = known
                    .and_then(|known| known.get(bucket))
                    .copied()
                    .unwrap_or_default();
                let rights = present.union(*saved);
                // A root key has all rights anyway.
                if rights == present || key.root && !self.with_keys {
                    continue;
                }
                let description = step!(
                    "give the key {} ({:?}) these rights on the bucket {bucket}: {}",
                    key.access_key,
                    key.name,
                    describe(rights)
                );
                if !(self.with_keys || destination.regains_rights && known.is_some()) {
                    self.result.withheld.push(description);
                    continue;
                }
                let change = SetRights {
                    access_key: key.access_key.clone(),
                    bucket: bucket.clone(),
                    rights,
                };
                changes.push((description, change));
            }
        }
        let apply = async |restore: &mut Self, (step, change)| restore.apply(step, change).await;
        self.for_each(changes, apply).await.map(drop)
    }
}
