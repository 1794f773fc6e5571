//! Restores users, groups, the owners of buckets, and shares. Like access keys, they need
//! `--with-keys`, except as [`Destination`] says. Existing ones stay as they are.

use super::identities::Presence;
use super::summary::{Step, step};
use super::{Destination, Restore};
use crate::records::Backup;
use crate::users::UserCopies;
use crate::{Result, with_context};
use protocol::bucket_settings::SettingKind;
use protocol::metadata::identity::ID_SEPARATOR;
use protocol::metadata::request::{
    Authorize, FindPolicies, ListShares, RestoreGroup, RestoreUser, SetBucketOwner,
    SetBucketSetting, SetMember, ShareBucket,
};
use protocol::metadata::{
    Grantee, MetadataError, PolicyHolder, Request, Rights, UserBackup, user_id,
};
use s3_wire::policy::rename_users;
use std::collections::HashSet;

impl Restore<'_> {
    /// Call it after the buckets exist, because keys can be limited to them. A restore of chosen
    /// buckets creates only the users and groups with rights on them.
    pub(super) async fn users(
        &mut self,
        backup: &Backup,
        destinations: &[Destination<'_>],
        is_full_restore: bool,
    ) -> Result<()> {
        let copies = &backup.users;
        let shares_of = |one: &Destination<'_>| {
            let shares = copies.shares.get(&one.copy.bucket.name);
            shares.map_or(&[][..], Vec::as_slice)
        };
        let shares = destinations.iter().flat_map(shares_of);
        let needed: HashSet<String> = shares.map(|(grantee, _)| grantee.id()).collect();
        let is_needed = |id: &String| is_full_restore || needed.contains(id);
        let users = copies.users.iter().map(|copy| &copy.user);
        let users = Vec::from_iter(users.filter(|user| is_needed(&user_id(&user.name))));
        self.profiles(backup, &users, is_full_restore).await?;
        if copies.users.is_empty() && copies.groups.is_empty() {
            return Ok(());
        }
        // The IDs of the users and groups that the node has, or would have with --with-keys.
        let mut known = HashSet::new();
        // One by one, because a rerun adds no members to an existing group.
        for name in &copies.groups {
            let group = Grantee::Group(name.clone());
            if self.identities.presence(&group) == Presence::Same
                || is_needed(&group.id()) && self.group(name, copies).await?
            {
                known.insert(group.id());
            }
        }
        let users = self.for_each(&copies.users, async |restore, copy| {
            let id = user_id(&copy.user.name);
            Ok((is_needed(&id) && restore.user(copy, &known).await?).then_some(id))
        });
        let users = users.await?;
        known.extend(users.into_iter().flatten());
        if self.with_keys {
            self.reinstate_in_policies().await?;
        }
        let shares = self.for_each(destinations, async |restore, destination| {
            restore
                .shares(destination, shares_of(destination), &known)
                .await
        });
        shares.await.map(drop)
    }

    /// Applies a change that grants access, or withholds it unless `is_regained`. Returns false if
    /// the node refuses it because of what it has now, such as a taken name or a full limit.
    async fn grant(
        &mut self,
        description: Step,
        change: impl Request,
        is_regained: bool,
    ) -> Result<bool> {
        if !self.with_keys && !is_regained {
            self.result.withheld.push(description);
            return Ok(true);
        }
        let result = match self.is_dry_run {
            true => Ok(()),
            false => self.node.try_get(change).await?.map(drop),
        };
        match result {
            Ok(()) => self.result.changes.push(description),
            Err(error @ (MetadataError::Unavailable(_) | MetadataError::Full)) => {
                return Err(with_context(format!("cannot {description}"))(error));
            }
            Err(error) => {
                self.result
                    .notes
                    .push(format!("Could not {description}: {error}."));
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Creates a missing group, with those of its members who exist. Returns false if its name is
    /// taken.
    async fn group(&mut self, name: &str, copies: &UserCopies) -> Result<bool> {
        if self.identities.presence(&Grantee::Group(name.into())) == Presence::Namesake {
            self.result.notes.push(format!(
                "Skipped group {name} and its rights: the name now belongs to another group."
            ));
            return Ok(false);
        }
        let create = RestoreGroup {
            group: name.into(),
            created_ms: self.identities.group_created_ms(name),
        };
        if !self
            .grant(step!("create the group {name}"), create, false)
            .await?
        {
            return Ok(false);
        }
        let identities = self.identities;
        let users = copies.users.iter().map(|copy| &copy.user);
        let members = users.filter(|user| {
            user.groups.iter().any(|group| group == name)
                && identities.presence(&Grantee::User(user.name.clone())) == Presence::Same
        });
        let added = self.for_each(members, async |restore, user| {
            let add = SetMember {
                group: name.into(),
                user: user.name.clone(),
                is_member: true,
            };
            let description = step!("add the user {} to the group {name}", user.name);
            restore.grant(description, add, false).await
        });
        added.await?;
        Ok(true)
    }

    /// Creates a missing user, as a member of those of their groups that are `known`. Returns
    /// whether the node's user is the one of the backup.
    async fn user(&mut self, copy: &UserBackup, known: &HashSet<String>) -> Result<bool> {
        let name = &copy.user.name;
        let presence = self.identities.presence(&Grantee::User(name.clone()));
        if presence == Presence::Namesake {
            self.result.notes.push(format!(
                "Skipped user {name} and their rights: the name now belongs to another user."
            ));
        }
        if presence != Presence::Missing {
            return Ok(presence == Presence::Same);
        }
        let role = copy.user.role.map_or("none", |role| role.as_str());
        let description = step!("create the user {name} (role: {role}) with login and keys");
        let mut restored = Box::new(copy.clone());
        let is_known = |group: &String| known.contains(&Grantee::Group(group.clone()).id());
        restored.user.groups.retain(is_known);
        let is_accepted = self
            .grant(description.with_variant(role), RestoreUser(restored), false)
            .await?;
        if is_accepted && self.with_keys {
            self.identities.add_user(&copy.user);
        }
        Ok(is_accepted)
    }

    /// Makes the node's policies apply again to users who were deleted and have been restored.
    async fn reinstate_in_policies(&mut self) -> Result<()> {
        let mut after = None;
        loop {
            let text = ID_SEPARATOR.into();
            let page = self.node.get(FindPolicies { text, after }).await?;
            for (holder, policy) in page.policies {
                if let PolicyHolder::Bucket(name) = holder
                    && self.reinstated(&policy) != policy
                {
                    self.reinstate_in_policy(name).await?;
                }
            }
            after = page.next;
            if after.is_none() {
                return Ok(());
            }
        }
    }

    fn reinstated(&self, policy: &str) -> String {
        rename_users(policy, |name| self.identities.current_name(name))
    }

    async fn reinstate_in_policy(&mut self, name: String) -> Result<()> {
        let description = step!("apply the policy of the bucket {name} to its restored users");
        let (access_key, bucket) = (None, Some(name));
        let current = self.node.get(Authorize { access_key, bucket }).await?;
        let Some((bucket, policy)) = current.bucket.zip(current.documents.bucket_policy) else {
            return Ok(());
        };
        let change = SetBucketSetting {
            name: bucket.name,
            bucket: bucket.id,
            kind: SettingKind::Policy,
            document: Some(self.reinstated(&policy).into()),
        };
        self.apply(description, change).await
    }

    /// Gives a bucket without an owner to its owner in the backup, and adds the saved rights.
    async fn shares(
        &mut self,
        destination: &Destination<'_>,
        saved: &[(Grantee, Rights)],
        known: &HashSet<String>,
    ) -> Result<()> {
        let (bucket, saved_bucket) = (&destination.bucket.name, &destination.copy.bucket);
        let mut owner = &destination.bucket.owner;
        if let Some(user) = saved_bucket.owning_user()
            && owner.is_empty()
            && known.contains(&saved_bucket.owner)
        {
            let change = SetBucketOwner {
                bucket: bucket.clone(),
                user: Some(user.into()),
            };
            let exists = self.identities.presence(&Grantee::User(user.into())) == Presence::Same;
            self.grant(
                step!("give the bucket {bucket} to the user {user}"),
                change,
                exists && destination.regains_owner,
            )
            .await?;
            owner = &saved_bucket.owner;
        }
        let present = match destination.is_new || saved.is_empty() {
            true => Vec::new(),
            false => {
                let bucket = bucket.clone();
                self.node.get(ListShares { bucket }).await?
            }
        };
        for (grantee, saved) in saved {
            let id = grantee.id();
            let present = present.iter().find(|(other, _)| other == grantee);
            let present = present.map(|(_, rights)| *rights).unwrap_or_default();
            let rights = present.union(*saved);
            // A previous owner gets nothing on a bucket that has been transferred.
            let is_owner = id == *owner || id == saved_bucket.owner;
            if rights == present || is_owner || !known.contains(&id) {
                continue;
            }
            let description = step!(
                "give {id} these rights on the bucket {bucket}: {}",
                super::keys::describe(rights)
            );
            let change = ShareBucket {
                bucket: bucket.clone(),
                grantee: grantee.clone(),
                rights,
            };
            let exists = self.identities.presence(grantee) == Presence::Same;
            self.grant(description, change, exists && destination.regains_rights)
                .await?;
        }
        Ok(())
    }
}
