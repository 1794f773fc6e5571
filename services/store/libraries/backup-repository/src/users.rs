//! The users and groups in a backup.

use crate::Result;
use crate::files::{decode, encode};
use crate::node::{Node, OWN_ENTRIES};
use protocol::metadata::request::{ExportUser, ListGroups, ListShares, ListUsers};
use protocol::metadata::{
    Bucket, Grantee, Group, PAGE_MAX, Rights, User, UserBackup, VaultEntry, VaultSecret, reply,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::convert::identity;

/// Users with their login data and keys, groups, and their rights. The owner of a bucket is in the
/// bucket's own record.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct UserCopies {
    pub(crate) users: Vec<UserBackup>,
    pub(crate) groups: Vec<String>,
    /// By bucket name.
    pub(crate) shares: BTreeMap<String, Vec<(Grantee, Rights)>>,
}

/// The entry of a backup's vault that has the groups with their dates. Release 0.3 ignores it, but
/// could not read a record with a new field.
fn groups_entry() -> String {
    format!("{OWN_ENTRIES}groups")
}

/// When each group of a backup was created; empty for a backup of release 0.3.
pub(crate) fn group_dates(vault: &[VaultEntry]) -> Result<BTreeMap<String, u64>> {
    let name = groups_entry();
    let entry = vault.iter().find(|entry| entry.name == name);
    let groups: Vec<Group> = entry.map_or(Ok(Vec::new()), |entry| decode(&entry.value))?;
    Ok(groups
        .into_iter()
        .map(|group| (group.name, group.created_ms))
        .collect())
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
pub(crate) async fn copy(
    node: &Node,
    buckets: &[Bucket],
    vault: &mut Vec<VaultEntry>,
) -> Result<UserCopies> {
    let mut copies = UserCopies::default();
    let users = list(node).await?.into_iter();
    let reads = users.map(|user| ExportUser { user: user.name });
    let users = node.look_up(reads, |user| *user).await?;
    copies.users = users.into_iter().flatten().collect();
    let groups = node.get(ListGroups).await?;
    vault.push(VaultEntry {
        name: groups_entry(),
        revision: 0,
        value: encode(&groups)?,
        due_ms: None,
        secret: VaultSecret::Plain(Vec::new()),
    });
    copies.groups = groups.into_iter().map(|group| group.name).collect();
    if copies.users.is_empty() && copies.groups.is_empty() {
        return Ok(copies);
    }
    let names = buckets.iter().map(|bucket| bucket.name.clone());
    let reads = names.map(|bucket| ListShares { bucket });
    for (Bucket { name, .. }, shares) in buckets.iter().zip(node.look_up(reads, identity).await?) {
        if let Some(shares) = shares.filter(|shares| !shares.is_empty()) {
            copies.shares.insert(name.clone(), shares);
        }
    }
    Ok(copies)
}
