//! The users and groups in a backup.

use crate::Result;
use crate::node::Node;
use protocol::metadata::request::{ExportUser, ListGroups, ListShares, ListUsers};
use protocol::metadata::{
    Bucket, Grantee, MetadataError, PAGE_MAX, Rights, User, UserBackup, reply,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Users with their login data and keys, groups, and their rights. The owner of a bucket is in the
/// bucket's own record.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct UserCopies {
    pub(crate) users: Vec<UserBackup>,
    pub(crate) groups: Vec<String>,
    /// By bucket name.
    pub(crate) shares: BTreeMap<String, Vec<(Grantee, Rights)>>,
}

/// All users of the node, ordered by name.
pub(crate) async fn list(node: &Node) -> Result<Vec<User>> {
    let (mut all, mut after) = (Vec::new(), None);
    loop {
        let page = ListUsers {
            search: String::new(),
            group: None,
            after,
            limit: PAGE_MAX,
        };
        let reply::Users { users, next, .. } = node.get(page).await?;
        all.extend(users);
        after = next;
        if after.is_none() {
            return Ok(all);
        }
    }
}

/// Copies all users and groups, and their rights on `buckets`. Leaves out whatever is deleted in
/// the meantime.
pub(crate) async fn copy(node: &Node, buckets: &[Bucket]) -> Result<UserCopies> {
    let mut copies = UserCopies::default();
    for User { name, .. } in list(node).await? {
        match node.try_get(ExportUser { user: name }).await? {
            Err(MetadataError::NoSuchUser) => {}
            user => copies
                .users
                .push(*user.map_err(crate::with_context("users"))?),
        }
    }
    let groups = node.get(ListGroups).await?;
    copies.groups = groups.into_iter().map(|group| group.name).collect();
    if copies.users.is_empty() && copies.groups.is_empty() {
        return Ok(copies);
    }
    for Bucket { name, .. } in buckets {
        let bucket = name.clone();
        let shares = match node.try_get(ListShares { bucket }).await? {
            Err(MetadataError::NoSuchBucket) => continue,
            shares => shares.map_err(crate::with_context("shares"))?,
        };
        if !shares.is_empty() {
            copies.shares.insert(name.clone(), shares);
        }
    }
    Ok(copies)
}
