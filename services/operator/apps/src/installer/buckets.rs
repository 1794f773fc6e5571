//! The access key of a server, and its rights on buckets. An operator can delete the key or a
//! bucket at any time.

use super::Installer;
use crate::progress::notice;
use crate::recipes::RecipeError;
use crate::{Error, Result};
use node_client::running_node::{allow, field, query};
use serde_json::Value;
use servers::{Installation, Server};
use std::collections::BTreeSet;

impl Installer<'_> {
    /// Checks that the server's buckets exist. Each version gets its rights by name, so this also
    /// keeps it out of a user's new bucket that has the name of a deleted one.
    pub(super) fn check_buckets(&self, installation: &Installation) -> Result<()> {
        let name = &installation.server.name;
        for bucket in installation
            .server
            .buckets
            .difference(&installation.new_buckets)
        {
            let info = query(self.data, &["bucket", "info", bucket])
                .map_err(|why| Error::Bucket(bucket.clone(), why))?;
            let user = field(&info, "user");
            if user.is_empty() {
                continue;
            }
            let was_chosen = installation.server.overridden_options().contains("bucket")
                && self
                    .previous(name)
                    .is_none_or(|old| old.buckets.contains(bucket));
            // Any user can create a bucket with the name that a recipe will choose.
            if installation.server.recipe.is_some()
                && !installation.named_buckets.contains(bucket)
                && !was_chosen
            {
                return Err(RecipeError::BucketOfUser(bucket.clone(), user.into()).into());
            }
            if !installation.named_buckets.contains(bucket)
                && let Some(previous) = self.previous(name)
                && let Some(granted) = self.granted_buckets(previous)?
                && !granted.iter().any(|one| one == field(&info, "name"))
            {
                return Err(Error::BucketLost(name.clone(), bucket.clone(), user.into()));
            }
            notice(&format!("The bucket {bucket} belongs to user {user}.\n"));
        }
        Ok(())
    }

    /// Creates an access key for this version, so that a failed update leaves no permissions
    /// behind. A version that another node has built has its key already.
    pub(super) fn create_key(&self, server: &mut Server) -> Result<()> {
        if server.buckets.is_empty() || server.key.is_some() {
            return Ok(());
        }
        let name = format!("server-{}-{}", server.name, runtime::unix_ms());
        let created = query(self.data, &["key", "create", &name])?;
        let key = field(&created, "access_key");
        server.key = Some((key.into(), field(&created, "secret_key").into()));
        for bucket in &server.buckets {
            allow(self.data, key, bucket, &["--read", "--write"])?;
        }
        Ok(())
    }

    /// Revokes the key's rights on every bucket that `server` no longer lists. The withdrawn name
    /// is of no use here: it may be a deleted bucket, or an alias that has moved.
    pub(super) fn revoke_unlisted_buckets(&self, server: &Server) -> Result<()> {
        let (Some((key, _)), Some(granted)) = (&server.key, self.granted_buckets(server)?) else {
            return Ok(());
        };
        for bucket in granted.iter().filter(|one| !server.buckets.contains(*one)) {
            let info = query(self.data, &["bucket", "info", bucket])?;
            let mut aliases = items(info.get("aliases")).filter_map(Value::as_str);
            if !aliases.any(|alias| server.buckets.contains(alias)) {
                query(
                    self.data,
                    &["key", "deny", key, "--bucket", bucket, "--read", "--write"],
                )?;
            }
        }
        Ok(())
    }

    pub(super) fn delete_key(&self, server: &Server) -> Result<()> {
        let Some((key, _)) = &server.key else {
            return Ok(());
        };
        match query(self.data, &["key", "delete", key]) {
            Err(why) if !matches!(self.granted_buckets(server), Ok(None)) => Err(why.into()),
            _ => Ok(()),
        }
    }

    /// Whether the key of `old` has the rights that the key of `new` has just been given.
    pub(super) fn can_keep_key(&self, old: &Server, new: &Server) -> bool {
        let rights = |server: &Server| {
            let (key, _) = server.key.as_ref()?;
            let keys = query(self.data, &["key", "list", "--search", key]).ok()?;
            items(Some(&keys))
                .find(|one| field(one, "access_key") == key)?
                .get("rights")
                .cloned()
        };
        new.key.is_none() || rights(old).is_some_and(|own| Some(own) == rights(new))
    }

    /// The buckets on which the server's key has a right; `None` if there is no such key.
    fn granted_buckets(&self, server: &Server) -> Result<Option<Vec<String>>> {
        let Some((key, _)) = &server.key else {
            return Ok(None);
        };
        let keys = query(self.data, &["key", "list", "--search", key])?;
        let found = items(Some(&keys)).find(|one| field(one, "access_key") == key);
        Ok(found.map(|found| {
            items(found.get("rights"))
                .map(|one| field(one, "bucket").into())
                .collect()
        }))
    }
}

/// The lines that follow the rights.
pub(crate) fn describe_new_buckets(names: &BTreeSet<String>) -> String {
    let line = |name| format!("The installation creates the bucket {name}.\n");
    names.iter().map(line).collect()
}

fn items(list: Option<&Value>) -> impl Iterator<Item = &Value> {
    list.and_then(Value::as_array).into_iter().flatten()
}
