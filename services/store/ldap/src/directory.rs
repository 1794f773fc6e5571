//! Reads the users and groups that an application may see.

use crate::limits::Client;
use crate::wire::result;
use ldap3_proto::LdapResultCode;
use ldap3_proto::proto::LdapResult;
use members::{Application, Profile, Registry, vault};
use protocol::accounts::{self, Accounts, AccountsAnswer, AccountsCall, AccountsError};
use protocol::identity::Member;
use protocol::metadata::request::{ListGroups, ListUsers};
use protocol::metadata::scope::DIRECTORY;
use protocol::metadata::scope::members::{NAME_PREFIX, PROFILE_PREFIX};
use protocol::metadata::{Group, Hidden, Metadata, MetadataError, PAGE_MAX};
use runtime::log::LimitWarning;
use runtime::{Bus, Link};
use std::collections::BTreeMap;
use tokio::sync::{MutexGuard, OnceCell};

/// For the rate limit, listing this many users counts as one request.
const USERS_PER_REQUEST: usize = 100;

static FAILURE: LimitWarning = LimitWarning::new();

/// The error is the response to the request.
pub(crate) type Outcome<T> = Result<T, LdapResult>;

/// Identifies at most one user.
pub(crate) enum Key {
    LoginName(String),
    Email(String),
}

/// The data behind the entries. Users who are suspended or outside `groups` do not exist.
pub(crate) trait Directory {
    /// The rights of the caller.
    async fn application(&self) -> Outcome<Option<Application>>;
    async fn find_member(&self, key: &Key, groups: &[String]) -> Outcome<Option<Member>>;
    async fn list_members(&self, groups: &[String]) -> Outcome<Vec<Member>>;
    /// Those of `groups` that exist, ordered by name.
    async fn list_groups(&self, groups: &[String]) -> Outcome<Vec<Group>>;
    async fn is_device_password(&self, member: &Member, password: &str) -> Outcome<bool>;
}

pub(crate) struct Links {
    metadata: Link<Metadata>,
    accounts: Link<Accounts>,
}

impl Links {
    pub(crate) fn new(bus: Bus) -> Self {
        Self {
            metadata: Link::in_scope(bus.clone(), "metadata", DIRECTORY),
            accounts: Link::in_scope(bus, accounts::SERVICE, accounts::DEVICE_PASSWORDS),
        }
    }
}

/// The registry of the cluster, for one request and until its response is sent.
pub(crate) struct ClusterDirectory<'a> {
    links: &'a Links,
    client: &'a Client,
    listing: OnceCell<MutexGuard<'a, ()>>,
}

impl<'a> ClusterDirectory<'a> {
    pub(crate) fn new(links: &'a Links, client: &'a Client) -> Self {
        Self {
            links,
            client,
            listing: OnceCell::new(),
        }
    }

    async fn read_members(&self, groups: &[String]) -> Result<Vec<Member>, MetadataError> {
        let metadata = &self.links.metadata;
        let mut profiles = BTreeMap::<String, Profile>::new();
        profiles.extend(vault::list::<Profile>(metadata, PROFILE_PREFIX).await?);
        let (mut users, mut after) = (Vec::new(), None);
        loop {
            let request = ListUsers {
                search: String::new(),
                group: None,
                after,
                limit: PAGE_MAX,
            };
            let page = metadata.ask(request).await?;
            users.extend(page.users);
            after = page.next;
            if after.is_none() {
                break;
            }
        }
        let requests = (users.len() / USERS_PER_REQUEST) as u64;
        self.client.charge(requests, runtime::since_boot_ms());
        // After the users, so that a new namesake never appears under the old login name.
        let first_ids = BTreeMap::from_iter(vault::list::<String>(metadata, NAME_PREFIX).await?);
        Ok(Vec::from_iter(users.iter().filter_map(|user| {
            let profile = profiles.remove(&user.id()).unwrap_or_default();
            let first_id = first_ids.get(&user.name).map(String::as_str);
            members::to_member(user, profile, first_id, groups)
        })))
    }
}

impl Directory for ClusterDirectory<'_> {
    async fn application(&self) -> Outcome<Option<Application>> {
        let application = Application::read(&self.links.metadata, &self.client.name).await;
        application.map_err(unavailable)
    }

    async fn find_member(&self, key: &Key, groups: &[String]) -> Outcome<Option<Member>> {
        let metadata = &self.links.metadata;
        let name = match key {
            Key::LoginName(name) => members::user_name(name).to_owned(),
            Key::Email(address) => {
                let owner = members::profile::find_by_email(metadata, address).await;
                match owner.map_err(unavailable)? {
                    Some(user) => user.name,
                    None => return Ok(None),
                }
            }
        };
        let member = members::find_member(metadata, &name, groups).await;
        Ok(member.map_err(unavailable)?.filter(|one| key.matches(one)))
    }

    async fn list_members(&self, groups: &[String]) -> Outcome<Vec<Member>> {
        let turn = &self.client.listing;
        self.listing.get_or_init(|| turn.lock()).await;
        self.read_members(groups).await.map_err(unavailable)
    }

    async fn list_groups(&self, groups: &[String]) -> Outcome<Vec<Group>> {
        let all = self.links.metadata.ask(ListGroups).await;
        let mut all = all.map_err(unavailable)?;
        all.retain(|group| groups.contains(&group.name));
        Ok(all)
    }

    async fn is_device_password(&self, member: &Member, password: &str) -> Outcome<bool> {
        let call = AccountsCall::CheckDevicePassword {
            user: members::user_name(&member.login_name).into(),
            password: Hidden(password.into()),
        };
        let answer = self.links.accounts.repeat(&call).await;
        match answer.map_err(unavailable)?.0 {
            Ok(answer) => Ok(matches!(answer, AccountsAnswer::Accepted)),
            Err(AccountsError::Denied(_)) => Ok(false),
            Err(error) => Err(unavailable(error)),
        }
    }
}

impl Key {
    pub(crate) fn matches(&self, member: &Member) -> bool {
        match self {
            Self::LoginName(name) => member.login_name == *name,
            Self::Email(address) => member
                .email
                .iter()
                .any(|one| one.to_lowercase() == *address),
        }
    }
}

/// A failure must never look like a missing user, because a mail server would bounce their mail.
fn unavailable(error: impl std::fmt::Display) -> LdapResult {
    FAILURE.log(format_args!("cannot read the directory: {error}"));
    result(
        LdapResultCode::Unavailable,
        "the directory cannot be read now",
    )
}
