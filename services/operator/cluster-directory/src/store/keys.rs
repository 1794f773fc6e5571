//! `[key.NAME]`. A key cannot change its credentials or its kind, so it is replaced for that.

use super::Planner;
use crate::Result;
use crate::format::Key;
use crate::plan::{Action, differences};
use protocol::roles::Role;
use s3_wire::policy::PolicyOwner;
use std::collections::BTreeSet;

impl Planner<'_> {
    pub(super) fn key(&mut self, name: &str, mut new: Key) -> Result<()> {
        let (subject, current) = (&format!("key {name}"), self.result.key.remove(name));
        self.check_key(name, &new)?;
        let mut old = current.clone().unwrap_or_default();
        let secret = new
            .secret_key
            .as_ref()
            .and_then(|one| self.directory.secrets.text(one));
        let is_rotated = secret.is_some() && secret.as_ref() != self.observed.key_secrets.get(name);
        new.create_buckets &= !new.root;
        new.access_key = new.access_key.or(old.access_key.clone());
        let kind = |key: &Key| (key.access_key.clone(), key.root, key.create_buckets);
        if current.is_none() || is_rotated || kind(&old) != kind(&new) {
            if let Some(id) = &old.access_key {
                self.plan.command(subject, &["key", "delete", id], None);
            }
            self.create_key(name, &new, secret)?;
            old = Key::default();
        }
        new.secret_key = None;
        // The policy comes before the rights, which it limits.
        if old.policy != new.policy {
            let policy = self.checked(
                &["key", name, "policy"],
                new.policy.clone(),
                PolicyOwner::Key,
            )?;
            let option = policy.as_ref().map_or("--none", |_| "--file=-");
            self.plan
                .command(subject, &["key", "policy", name, option], policy);
        }
        // The role of a deleted key stays with its ID.
        let is_imported = old.access_key != new.access_key;
        if new.root {
            new.role = current.as_ref().and_then(|one| one.role.clone());
        } else if old.role != new.role || is_imported {
            self.plan.command(
                subject,
                &["key", "role", name, new.role.as_deref().unwrap_or("none")],
                None,
            );
        }
        for (bucket, rights) in current.iter().flat_map(|one| &one.buckets) {
            // The key may have created that bucket.
            if !new.buckets.contains_key(bucket)
                && !self.directory.cluster.bucket.contains_key(bucket)
            {
                self.plan.kept.push(format!(
                    "{subject}: its rights on {bucket}; `buckets.{bucket} = []` revokes them"
                ));
                new.buckets.insert(bucket.clone(), rights.clone());
            }
        }
        self.key_rights(name, &old, &mut new);
        let mut details = differences(current.as_ref(), &new);
        details.extend(is_rotated.then(|| "secret_key: a new value".into()));
        self.plan.record(Action::on(current), subject, details);
        self.result.key.insert(name.into(), new);
        Ok(())
    }

    fn check_key(&self, name: &str, key: &Key) -> Result<()> {
        let mistake = |field, why: &str| Err(self.directory.mistake(&["key", name, field], why));
        let has_same_id =
            |other: &Key| key.access_key.is_some() && other.access_key == key.access_key;
        if !store_commands::is_declarable_key(name) || self.observed.users.contains(name) {
            mistake(
                "",
                "this name is not valid, or belongs to the system or to a user",
            )
        } else if key.access_key.is_some() != key.secret_key.is_some() {
            mistake("", "give both `access_key` and `secret_key`, or neither")
        } else if self.result.key.values().any(has_same_id) {
            mistake(
                "access_key",
                "another key has this ID; to rename a key, use --prune",
            )
        } else if key
            .role
            .as_ref()
            .is_some_and(|role| key.root || Role::named(role).is_none())
        {
            mistake("role", "expected \"admin\" or \"inspect\", and no `root`")
        } else {
            Ok(())
        }
    }

    fn create_key(&mut self, name: &str, key: &Key, secret: Option<String>) -> Result<()> {
        let (subject, keys) = (&format!("key {name}"), ["key", name, "secret_key"]);
        let flags = [
            (key.root, "--root"),
            (key.create_buckets, "--create-buckets"),
        ];
        let flags = Vec::from_iter(
            flags
                .into_iter()
                .filter_map(|(is_set, flag)| is_set.then_some(flag)),
        );
        let Some(id) = &key.access_key else {
            self.plan.command(
                subject,
                &[vec!["key", "create", name], flags].concat(),
                None,
            );
            return Ok(());
        };
        let missing = || match &key.secret_key {
            Some(secret) => self.directory.missing_secret(&keys, secret),
            None => self.directory.mistake(
                &keys,
                "a change of `root` or `create_buckets` needs `access_key` and `secret_key`",
            ),
        };
        let imported = key_exports::Key {
            access_key: id.clone(),
            secret_key: secret.ok_or_else(missing)?,
            name: name.into(),
            root: key.root,
            create_buckets: key.root || key.create_buckets,
            policy: None,
        };
        imported
            .check()
            .map_err(|why| self.directory.mistake(&keys, why))?;
        let batch = serde_json::to_string(&key_exports::Batch::Keys(vec![imported]))?;
        let name = format!("--name={name}");
        self.plan.command(
            subject,
            &[vec!["key", "import", id, &name], flags].concat(),
            Some(batch),
        );
        Ok(())
    }

    fn key_rights(&mut self, name: &str, old: &Key, new: &mut Key) {
        let subject = &format!("key {name}");
        new.buckets.retain(|bucket, rights| {
            // It can be a user's, which a restore brings back.
            let exists = self.result.bucket.contains_key(bucket)
                || self.observed.other_buckets.contains(bucket);
            self.plan
                .waiting
                .extend((!exists).then(|| format!("{subject}: there is no bucket {bucket} yet")));
            exists && !rights.is_empty()
        });
        for bucket in BTreeSet::from_iter(old.buckets.keys().chain(new.buckets.keys())) {
            let [old, new] =
                [old, &*new].map(|key| key.buckets.get(bucket).cloned().unwrap_or_default());
            let changes = [("deny", &old - &new), ("allow", &new - &old)];
            for (action, rights) in changes.iter().filter(|(_, rights)| !rights.is_empty()) {
                let mut words = vec!["key", action, name, "--bucket", bucket];
                words.extend(rights.iter().map(|one| one.flag()));
                self.plan.command(subject, &words, None);
            }
        }
    }
}
