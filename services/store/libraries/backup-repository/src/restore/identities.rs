//! Matches the users and groups of a backup with those of the node, and translates the documents
//! that name users. A name alone proves nothing, because it may have been reused.

use crate::node::Node;
use crate::records::Backup;
use crate::{Result, users};
use protocol::bucket_settings::SettingKind;
use protocol::metadata::identity::{FIRST_USER_PREFIX, ID_SEPARATOR, acl_name, unqualified};
use protocol::metadata::request::ListGroups;
use protocol::metadata::{
    ACCESS_LIST, ACCESS_LIST_BYTES_MAX, Grantee, Group, StoredVersion, User, VaultEntry,
    VaultSecret, user_id, user_of_id,
};
use protocol::site_login::SiteLogin;
use s3_wire::acl::{self, AccessList, BucketAcl};
use s3_wire::policy::rename_users;
use std::cell::RefCell;
use std::collections::{HashMap, HashSet};
use tokio::sync::Mutex;

/// What the node has under the name of a saved user or group.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Presence {
    Same,
    Missing,
    Namesake,
}

/// Qualified names, by name.
type Names = HashMap<String, String>;

pub(super) struct Identities<'a> {
    node: &'a Node,
    saved: Names,
    present: RefCell<Names>,
    /// The missing users whom this restore is going to create.
    expected: HashSet<String>,
    /// The backup's entries below [`FIRST_USER_PREFIX`].
    saved_first: Names,
    /// The users whom plain names mean in the node's ACLs, as far as they have been looked up.
    present_first: Mutex<HashMap<String, Vec<u8>>>,
    /// The saved groups, with the times of their creation.
    groups: HashMap<String, (Presence, u64)>,
    /// Whether the node's groups stand for the saved ones of the same names.
    has_adopted_groups: bool,
}

impl<'a> Identities<'a> {
    pub(super) async fn read(
        node: &'a Node,
        backup: &Backup,
        restores_all_users: bool,
    ) -> Result<Self> {
        let names = |user: &User| (user.name.clone(), user.qualified_name());
        let saved: Names = backup
            .users
            .users
            .iter()
            .map(|copy| names(&copy.user))
            .collect();
        let present: Names = users::list(node).await?.iter().map(names).collect();
        let mut expected = HashSet::new();
        if restores_all_users {
            expected.extend(
                saved
                    .keys()
                    .filter(|name| !present.contains_key(*name))
                    .cloned(),
            );
            for (key, _) in node.keys().await? {
                expected.remove(&key.name);
            }
        }
        let saved_first = backup.vault.iter().filter_map(|entry| {
            let name = entry.name.strip_prefix(FIRST_USER_PREFIX)?;
            Some((name.into(), String::from_utf8_lossy(&entry.value).into()))
        });
        Ok(Self {
            node,
            saved,
            present: RefCell::new(present),
            expected,
            saved_first: saved_first.collect(),
            present_first: Mutex::default(),
            groups: match_groups(node, backup).await?,
            has_adopted_groups: false,
        })
    }

    pub(super) fn presence(&self, grantee: &Grantee) -> Presence {
        match grantee {
            Grantee::Group(name) => self
                .groups
                .get(name)
                .map_or(Presence::Missing, |group| group.0),
            Grantee::User(name) => match self.present.borrow().get(name) {
                None => Presence::Missing,
                present if present == self.saved.get(name) => Presence::Same,
                Some(_) => Presence::Namesake,
            },
        }
    }

    /// Whether the owner of a bucket on the node is the owner of a saved one.
    pub(super) fn is_same_owner(&self, present: &str, saved: &str) -> bool {
        present == saved
            && Grantee::of_id(saved).is_none_or(|user| self.presence(&user) == Presence::Same)
    }

    /// Takes each group for the saved one of the same name.
    pub(super) fn adopt_groups(&mut self) {
        let namesakes = self
            .groups
            .values_mut()
            .filter(|group| group.0 == Presence::Namesake);
        namesakes.for_each(|group| group.0 = Presence::Same);
        self.has_adopted_groups = true;
    }

    pub(super) fn group_created_ms(&self, name: &str) -> u64 {
        self.groups.get(name).map_or(0, |group| group.1)
    }

    /// Records that the node now has a saved user.
    pub(super) fn add_user(&self, user: &User) {
        self.present
            .borrow_mut()
            .insert(user.name.clone(), user.qualified_name());
    }

    /// The plain name, if the node has the user with this qualified name.
    pub(super) fn current_name(&self, qualified: &str) -> Option<String> {
        let name = unqualified(qualified);
        (self.present.borrow().get(name)? == qualified).then(|| name.into())
    }

    /// Translates a saved setting of a bucket.
    pub(super) async fn setting(&self, kind: SettingKind, document: &[u8]) -> Result<Vec<u8>> {
        let text = String::from_utf8_lossy(document);
        if kind == SettingKind::Policy {
            return Ok(rename_users(&text, |name| self.policy_name(name)).into());
        }
        if kind == SettingKind::AccessLists
            && let Some(mut lists) = BucketAcl::from_text(&text)
        {
            self.access_list(&mut lists.list).await?;
            return Ok(lists.to_text().into());
        }
        if kind == SettingKind::Logging
            && let Some((id, target)) = text.split_once('\n')
        {
            return Ok(format!("{}\n{target}", self.acl_id(id).await?).into());
        }
        if kind == SettingKind::SitePassword && self.has_adopted_groups {
            return self.site_login(document).await;
        }
        Ok(document.into())
    }

    /// Ties a saved login to the adopted groups. A password stays as it is.
    async fn site_login(&self, document: &[u8]) -> Result<Vec<u8>> {
        let saved = Vec::from_iter(self.groups.iter().map(|(name, (_, created_ms))| Group {
            name: name.clone(),
            members: 0,
            created_ms: *created_ms,
        }));
        let Some(login) = SiteLogin::without_deleted_groups(document, &saved) else {
            return Ok(document.into());
        };
        // The first group of a name counts. The missing ones return later, with their saved times.
        Ok(login.to_setting(&[self.node.get(ListGroups).await?, saved].concat()))
    }

    /// Translates the ACL of a saved object.
    pub(super) async fn version(&self, version: &mut StoredVersion) -> Result<()> {
        for (name, value) in version
            .object
            .iter_mut()
            .flat_map(|object| &mut object.headers)
        {
            if name == ACCESS_LIST
                && let Some(mut list) = AccessList::from_text(value)
            {
                self.access_list(&mut list).await?;
                *value = list.to_text();
            }
        }
        Ok(())
    }

    /// The replacement for a name in a saved policy.
    fn policy_name(&self, name: &str) -> Option<String> {
        if name.contains(ID_SEPARATOR) {
            return self.current_name(name);
        }
        let is_same =
            self.saved.get(name) == self.present.borrow().get(name) || self.expected.contains(name);
        (!is_same).then(|| self.saved_name(name))
    }

    /// The qualified name of the saved user. Release 0.3 kept no record of the users it deleted.
    fn saved_name(&self, name: &str) -> String {
        let saved = self.saved.get(name).cloned();
        saved.unwrap_or_else(|| format!("{name}{ID_SEPARATOR}unknown"))
    }

    async fn access_list(&self, list: &mut AccessList) -> Result<()> {
        list.owner = self.acl_id(&list.owner).await?;
        for grant in &mut list.grants {
            if let acl::Grantee::Account(id) = &mut grant.grantee {
                *id = self.acl_id(id).await?;
            }
        }
        // Qualified names are longer. If they do not fit, drop those of missing users.
        if list.to_text().len() > ACCESS_LIST_BYTES_MAX {
            let is_absent =
                |name: &str| name.contains(ID_SEPARATOR) && self.current_name(name).is_none();
            list.grants.retain(|grant| match &grant.grantee {
                acl::Grantee::Account(id) => !user_of_id(id).is_some_and(is_absent),
                _ => true,
            });
        }
        Ok(())
    }

    /// The node's form of an ID in a saved ACL.
    async fn acl_id(&self, id: &str) -> Result<String> {
        let Some(stored) = user_of_id(id) else {
            return Ok(id.into());
        };
        let name = unqualified(stored);
        let qualified = match self.saved_first.get(name) {
            _ if stored != name => stored.into(),
            Some(first) => first.clone(),
            None => self.saved_name(name),
        };
        let mut present_first = self.present_first.lock().await;
        if !present_first.contains_key(name) {
            present_first.insert(name.into(), self.first_user(&qualified).await?);
        }
        let first = present_first.get(name).map(Vec::as_slice);
        Ok(user_id(acl_name(&qualified, first)))
    }

    /// The first user of a name on the node. If there is none, `qualified` becomes the first.
    async fn first_user(&self, qualified: &str) -> Result<Vec<u8>> {
        let name = format!("{FIRST_USER_PREFIX}{}", unqualified(qualified));
        if let Some(entry) = self.node.vault_entry(&name).await? {
            return Ok(entry.value);
        }
        if let Some(current) = self.present.borrow().get(unqualified(qualified)) {
            return Ok(current.clone().into());
        }
        let entry = VaultEntry {
            name,
            revision: 0,
            value: qualified.into(),
            due_ms: None,
            secret: VaultSecret::Plain(Vec::new()),
        };
        self.node.put_vault_entry(entry).await?;
        Ok(qualified.into())
    }
}

/// A group is identified by its name and the time of its creation. A backup of release 0.3 lacks
/// that time, so its own time stands in, and an older group of the same cluster matches, too.
async fn match_groups(node: &Node, backup: &Backup) -> Result<HashMap<String, (Presence, u64)>> {
    let (dates, present) = (
        users::group_dates(&backup.vault)?,
        node.get(ListGroups).await?,
    );
    let is_own = node.origin().await?.as_ref() == backup.scope.as_ref().map(|scope| &scope.origin);
    let groups = backup.users.groups.iter().map(|name| {
        let saved_ms = dates.get(name).copied().unwrap_or(backup.at_ms);
        let presence = match present.iter().find(|group| group.name == *name) {
            None => Presence::Missing,
            Some(group) if group.created_ms == saved_ms => Presence::Same,
            Some(group) if dates.is_empty() && is_own && group.created_ms < saved_ms => {
                Presence::Same
            }
            Some(_) => Presence::Namesake,
        };
        (name.clone(), (presence, saved_ms))
    });
    Ok(groups.collect())
}
