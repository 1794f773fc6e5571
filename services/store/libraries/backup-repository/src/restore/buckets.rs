//! Creates the buckets that are missing on the node, and restores their settings.

use super::identities::Presence;
use super::keys::RightsByKey;
use super::progress::{Progress, Stage};
use super::summary::step;
use super::{Destination, Restore};
use crate::records::{BucketCopy, Loss};
use crate::{Failure, Result, with_context};
use protocol::bucket_settings::SettingKind;
use protocol::metadata::request::{
    AddAlias, Authorize, CreateBucket, GetBucketSetting, GetUsage, ListShares, PutNotification,
    PutObjectLock, PutVersioning, SetBucketSetting, SetQuota, SetRights,
};
use protocol::metadata::{Bucket, MetadataError, Quota, Rights, Versioning};
use s3_wire::policy::{Policy, PolicyOwner, rename_bucket};
use std::cell::RefCell;
use std::collections::HashMap;

/// The bucket settings that grant access.
const GRANTS: [SettingKind; 3] = [
    SettingKind::Policy,
    SettingKind::AccessLists,
    SettingKind::Functions,
];

impl Restore<'_> {
    /// Whether an existing bucket is someone else's, who would receive the saved objects. The saved
    /// bucket itself is not if an operator has transferred it, except to a namesake of its owner.
    pub(super) async fn is_foreign(&self, known: &Bucket, saved: &Bucket) -> Result<bool> {
        let is_transferred = known.hash_key == saved.hash_key && known.owner != saved.owner;
        if is_transferred || self.identities.is_same_owner(&known.owner, &saved.owner) {
            return Ok(false);
        }
        if !known.owner.is_empty() || saved.owning_user().is_none() {
            return Ok(known.owning_user().or(saved.owning_user()).is_some());
        }
        let bucket = known.name.clone();
        let shares = self.node.get(ListShares { bucket }).await?;
        Ok(shares
            .iter()
            .any(|(grantee, _)| self.identities.presence(grantee) != Presence::Same))
    }

    /// Whether a public bucket has taken the name of a private one.
    async fn would_publish(&self, known: &Bucket, copy: &BucketCopy) -> Result<bool> {
        let is_public = |policy: Option<&[u8]>| {
            let policy =
                policy.and_then(|text| Policy::parse(text, PolicyOwner::Bucket(&known.name)).ok());
            policy.is_some_and(|policy| policy.is_public())
        };
        if known.name != copy.bucket.name
            || known.hash_key == copy.bucket.hash_key
            || is_public(copy.setting(SettingKind::Policy))
                && copy.setting(SettingKind::SitePassword).is_none()
        {
            return Ok(false);
        }
        let (access_key, bucket) = (None, Some(known.name.clone()));
        let current = self
            .node
            .get(Authorize { access_key, bucket })
            .await?
            .documents;
        if !is_public(current.bucket_policy.as_deref().map(str::as_bytes)) {
            return Ok(false);
        }
        if !current.kinds.has(SettingKind::SitePassword) {
            return Ok(true);
        }
        let (bucket, kind) = (known.id, SettingKind::SitePassword);
        let protection = self.node.get(GetBucketSetting { bucket, kind }).await?;
        let exempt = |setting: Option<&[u8]>| {
            let login = setting.and_then(protocol::site_login::SiteLogin::from_setting);
            login.unwrap_or_default().exempt
        };
        let saved = exempt(copy.setting(kind));
        Ok(exempt(protection.as_deref())
            .iter()
            .any(|path| !saved.contains(path)))
    }

    /// Whether `apply` has created this bucket, which therefore gets its missing settings.
    async fn is_prepared_for(&self, known: &Bucket, copy: &BucketCopy) -> Result<bool> {
        Ok(self.applications.is_some()
            && known.owner.is_empty()
            && copy.bucket.owning_user().is_none()
            // The password returns before the objects do.
            && (copy.setting(SettingKind::SitePassword).is_some() || !self.would_publish(known, copy).await?))
    }

    /// Finds or creates the destination bucket `name`. `None` if another bucket has taken the name.
    pub(super) async fn open_bucket<'a>(
        &mut self,
        copy: &'a BucketCopy,
        name: &str,
        existing: &HashMap<String, Bucket>,
        progress: &Progress<'_>,
        rights: &RefCell<RightsByKey>,
    ) -> Result<Option<Destination<'a>>> {
        let mut bucket = Bucket {
            name: name.into(),
            hash_key: progress.hash_key(name),
            aliases: Vec::new(),
            ..copy.bucket.clone()
        };
        let is_new = !existing.contains_key(name);
        let is_created_by_restore = match existing.get(name) {
            Some(known) => {
                known.hash_key == bucket.hash_key || self.is_prepared_for(known, copy).await?
            }
            None => true,
        };
        if !rights.borrow().contains_key(&bucket.owner) {
            bucket.owner.clear();
        }
        let found = match existing.get(name) {
            Some(known)
                if !is_created_by_restore && self.is_foreign(known, &copy.bucket).await? =>
            {
                None
            }
            Some(known) if !is_created_by_restore && self.would_publish(known, copy).await? => {
                let why = "it was private, and a public bucket now has its name; unpublish that one, or use --as with a new name";
                self.result.lost.push(Loss::in_bucket(name, why));
                return Ok(None);
            }
            Some(known) => Some(known.clone()),
            None => self.create_bucket(bucket, copy.lock.is_some()).await?,
        };
        let Some(bucket) = found else {
            let loss = Loss::in_bucket(
                name,
                "another bucket has this name or alias; use --as with a new name",
            );
            self.result.lost.push(loss);
            return Ok(None);
        };
        // The original bucket may have been transferred or made private since the backup.
        let original = existing
            .get(&copy.bucket.name)
            .filter(|one| one.name != name);
        let is_transferred = original.is_some_and(|one| {
            one.hash_key == copy.bucket.hash_key && one.owner != copy.bucket.owner
        });
        let regains_access = self.is_console && is_created_by_restore;
        let destination = Destination {
            is_declared: is_created_by_restore && bucket.hash_key != progress.hash_key(name),
            regains_owner: regains_access && !is_transferred,
            regains_rights: regains_access && original.is_none(),
            copy,
            bucket,
            is_new,
            is_created_by_restore,
        };
        if is_new || is_created_by_restore && progress.stage != Stage::Objects {
            self.reset_owner(&destination.bucket, rights).await?;
            self.settings(&destination, self.with_keys || original.is_none())
                .await?;
        }
        Ok(Some(destination))
    }

    async fn create_bucket(&mut self, bucket: Bucket, locked: bool) -> Result<Option<Bucket>> {
        let description = step!("create the bucket {}", bucket.name);
        let create = CreateBucket {
            name: bucket.name.clone(),
            owner: bucket.owner.clone(),
            hash_key: bucket.hash_key,
            locked,
        };
        let created = match self.is_dry_run {
            true => bucket,
            false => match self.node.try_get(create).await? {
                Ok(bucket) => bucket,
                // An earlier attempt whose reply was lost may have created it.
                Err(MetadataError::BucketExists { .. }) => {
                    match self.node.bucket(&bucket.name).await? {
                        Some(found) if found.hash_key == bucket.hash_key => found,
                        _ => return Ok(None),
                    }
                }
                Err(error) => return Err(with_context(format!("cannot {description}"))(error)),
            },
        };
        self.result.changes.push(description);
        Ok(Some(created))
    }

    /// Revokes the rights that the owner gets on bucket creation; rights come from the backup.
    async fn reset_owner(&self, bucket: &Bucket, rights: &RefCell<RightsByKey>) -> Result<()> {
        match rights.borrow_mut().get_mut(&bucket.owner) {
            Some(rights) => rights.remove(&bucket.name),
            None => return Ok(()),
        };
        if !self.is_dry_run {
            let change = SetRights {
                access_key: bucket.owner.clone(),
                bucket: bucket.name.clone(),
                rights: Rights::default(),
            };
            self.node.get(change).await?;
        }
        Ok(())
    }

    /// Restores all settings except those handled by [`Restore::limits`].
    async fn settings(&mut self, destination: &Destination<'_>, with_grants: bool) -> Result<()> {
        let copy = destination.copy;
        let (bucket, name) = (destination.bucket.id, &destination.bucket.name);
        let describe =
            |setting: &str| step!("set the {setting} of the bucket {name}").with_variant(setting);
        if copy.versioning != Versioning::Off {
            let change = PutVersioning {
                name: name.clone(),
                versioning: copy.versioning,
            };
            self.apply(describe("versioning"), change).await?;
        }
        if let Some(lock) = copy.lock {
            self.apply(describe("object lock"), PutObjectLock { bucket, lock })
                .await?;
        }
        for (kind, document) in documents(copy)? {
            if !with_grants && GRANTS.contains(&kind) {
                self.result.notes.push(format!(
                    "Skipped the {kind:?} setting of bucket {name}: it grants access."
                ));
            } else if kind != SettingKind::Lifecycle
                && !(destination.is_declared && kind == SettingKind::Policy)
            {
                self.document(destination, kind, document).await?;
            }
        }
        if !copy.notification.rules.is_empty() {
            let change = PutNotification {
                bucket,
                notification: copy.notification.clone(),
            };
            self.apply(describe("notifications"), change).await?;
        }
        // Restore aliases only if the bucket keeps its original name.
        let aliases = copy
            .bucket
            .aliases
            .iter()
            .filter(|_| *name == copy.bucket.name);
        for alias in aliases.filter(|alias| !destination.bucket.aliases.contains(alias)) {
            let add = AddAlias {
                name: name.clone(),
                alias: alias.clone(),
            };
            let added = match self.is_dry_run {
                true => Ok(()),
                false => self.node.try_get(add).await?,
            };
            match added {
                Ok(()) => self
                    .result
                    .changes
                    .push(step!("set the alias {alias} of the bucket {name}")),
                Err(MetadataError::BucketExists { .. }) => self.result.notes.push(format!(
                    "Skipped alias {alias} of bucket {name}: another bucket uses it."
                )),
                Err(MetadataError::Refused(why)) => self
                    .result
                    .notes
                    .push(format!("Skipped alias {alias} of bucket {name}: {why}.")),
                Err(error) => return Err(with_context(format!("bucket {name}"))(error)),
            }
        }
        Ok(())
    }

    /// Sets the lifecycle rules and the quota, unless they have been set in the meantime.
    pub(super) async fn limits(&mut self, destination: &Destination<'_>) -> Result<()> {
        for (kind, document) in documents(destination.copy)? {
            if kind == SettingKind::Lifecycle {
                self.document(destination, kind, document).await?;
            }
        }
        let (bucket, quota) = (destination.bucket.id, destination.copy.quota);
        if quota == Quota::default() {
            return Ok(());
        }
        if !destination.is_new
            && self.node.get(GetUsage { bucket }).await?.quota != Quota::default()
        {
            return Ok(());
        }
        let description = step!("set the quota of the bucket {}", destination.bucket.name);
        self.apply(description, SetQuota { bucket, quota }).await
    }

    /// Stores a setting document, unless the bucket already has one of this kind.
    async fn document(
        &mut self,
        destination: &Destination<'_>,
        kind: SettingKind,
        document: &[u8],
    ) -> Result<()> {
        let (bucket, name) = (destination.bucket.id, &destination.bucket.name);
        let present = GetBucketSetting { bucket, kind };
        if !destination.is_new && self.node.get(present).await?.is_some() {
            return Ok(());
        }
        let mut document = match self.is_dry_run {
            true => document.into(),
            false => self.identities.setting(kind, document).await?,
        };
        if kind == SettingKind::Policy && *name != destination.copy.bucket.name {
            document = rename_bucket(&String::from_utf8_lossy(&document), name).into();
        }
        let change = SetBucketSetting {
            name: name.clone(),
            bucket,
            kind,
            document: Some(document),
        };
        let kind = format!("{kind:?}");
        let description = step!("set the {kind} setting of the bucket {name}").with_variant(&kind);
        self.apply(description, change).await
    }
}

fn documents(copy: &BucketCopy) -> Result<Vec<(SettingKind, &[u8])>> {
    let settings = copy.settings.iter().map(|(number, document)| {
        let kind = SettingKind::of_number(*number);
        let kind =
            kind.ok_or_else(|| Failure("unknown bucket setting; use a newer release".into()))?;
        Ok((kind, document.as_slice()))
    });
    settings.collect()
}
