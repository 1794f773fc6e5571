//! Restores users, groups, the owners of buckets, and shares. Like access keys, they need
//! `--with-keys`, and existing ones stay as they are.

use super::{Destination, Restore};
use crate::users::{self, UserCopies};
use crate::{Result, with_context};
use protocol::metadata::request::{
    CreateGroup, ListGroups, ListShares, RestoreUser, SetBucketOwner, ShareBucket,
};
use protocol::metadata::{Grantee, MetadataError, Request, Rights, UserBackup, user_id};
use std::collections::{HashMap, HashSet};

impl Restore<'_> {
    /// Call it after the buckets exist, because keys can be limited to them. A restore of chosen
    /// buckets creates only the users and groups with rights on them.
    pub(super) async fn users(
        &mut self,
        copies: &UserCopies,
        destinations: &[Destination<'_>],
        is_full_restore: bool,
    ) -> Result<()> {
        if copies.users.is_empty() && copies.groups.is_empty() {
            return Ok(());
        }
        let shares_of = |one: &Destination<'_>| {
            let shares = copies.shares.get(&one.copy.bucket.name);
            shares.map_or(&[][..], Vec::as_slice)
        };
        let shares = destinations.iter().flat_map(shares_of);
        let needed: HashSet<String> = shares.map(|(grantee, _)| grantee.id()).collect();
        let is_needed = |id: &String| is_full_restore || needed.contains(id);
        // The IDs of the users and groups that the node has, or would have with --with-keys.
        let mut known = HashSet::new();
        let groups = self.node.get(ListGroups).await?;
        for name in &copies.groups {
            let id = Grantee::Group(name.clone()).id();
            if is_needed(&id) && groups.iter().all(|group| group.name != *name) {
                let create = CreateGroup {
                    group: name.clone(),
                };
                self.grant(format!("create the group {name}"), create)
                    .await?;
            }
            known.insert(id);
        }
        let present = users::list(self.node).await?.into_iter();
        let present: HashMap<_, _> = present.map(|user| (user.name, user.created_ms)).collect();
        for copy in &copies.users {
            let id = user_id(&copy.user.name);
            let created_ms = present.get(&copy.user.name).copied();
            if is_needed(&id) && self.user(copy, created_ms).await? {
                known.insert(id);
            }
        }
        for destination in destinations {
            self.shares(destination, shares_of(destination), &known)
                .await?;
        }
        Ok(())
    }

    /// Applies a change that grants access, or withholds it. Returns false if the node refuses it
    /// because of what it has now, such as a taken name or a full limit.
    async fn grant(&mut self, description: String, change: impl Request) -> Result<bool> {
        if !self.with_keys {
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

    /// Creates a user unless the node has one of this name, which was created at `created_ms`.
    /// Returns whether the node's user is the one of the backup.
    async fn user(&mut self, copy: &UserBackup, created_ms: Option<u64>) -> Result<bool> {
        let name = &copy.user.name;
        let Some(created_ms) = created_ms else {
            let role = copy.user.role.map_or("none", |role| role.as_str());
            let description = format!("create the user {name} (role: {role}) with login and keys");
            return self
                .grant(description, RestoreUser(Box::new(copy.clone())))
                .await;
        };
        if created_ms != copy.user.created_ms {
            self.result.notes.push(format!(
                "Skipped user {name} and their rights: the name now belongs to a newer user."
            ));
        }
        Ok(created_ms == copy.user.created_ms)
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
            self.grant(
                format!("give the bucket {bucket} to the user {user}"),
                change,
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
            let description = format!(
                "give {id} these rights on the bucket {bucket}: {}",
                super::keys::describe(rights)
            );
            let change = ShareBucket {
                bucket: bucket.clone(),
                grantee: grantee.clone(),
                rights,
            };
            self.grant(description, change).await?;
        }
        Ok(())
    }
}
