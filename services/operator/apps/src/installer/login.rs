//! The secret of `--login` and `--ldap`, and the record that the login services read.
//!
//! The record follows the committed definition, but the two cannot change in one step. A command
//! therefore marks the application first, and the next command completes an interrupted one.

use super::Installer;
use super::replicated::{CALL_TIMEOUT, records::Records};
use crate::progress::warn;
use crate::{Context, Error, Result};
use members::Application;
use node_client::running_node::{field, query};
use protocol::metadata::request::DeleteVaultEntry;
use protocol::metadata::scope::members::APPLICATION_PREFIX;
use servers::{Catalog, Server, State};
use std::path::Path;

const SECRET_BYTES: usize = 24;

/// Why the cluster cannot grant a login.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum LoginError {
    #[error("there is no group {0}; create it with `trousseau user group create {0}`")]
    NoGroup(String),
    #[error(
        "--login needs an https address for the console; set it with `trousseau config set --cluster console.url=https://console.DOMAIN`"
    )]
    NoIssuer,
    #[error("another application named {0} has a login, on {1}; choose another --name")]
    NameTaken(String, String),
    #[error(
        "cannot update the login of {0}: {1}. The next change of an application on this node tries again"
    )]
    Pending(String, Box<Error>),
}

/// This node's `console.url`.
pub(crate) fn issuer(data: &Path) -> Result<String> {
    match field(&query(data, &["console-url"])?, "url") {
        url if url.starts_with("https://") => Ok(url.trim_end_matches('/').into()),
        _ => Err(LoginError::NoIssuer.into()),
    }
}

/// Checks that the cluster can grant the login options of `server`. Changes nothing.
pub(super) fn check(context: Context<'_>, server: &Server, installed: &[Server]) -> Result<()> {
    server.check_login_bypass()?;
    for warning in server.login_warnings(installed) {
        warn(&warning);
    }
    if server.login.is_empty() {
        return Ok(());
    }
    let timeout = CALL_TIMEOUT;
    let records = Records { context, timeout };
    // Also for a local application, because a browser can reach the issuer at any node.
    if let Some(node) = records.member_before_0_4(true)? {
        return Err(Error::OldMember {
            name: server.name.clone(),
            feature: "--login or --ldap",
            node,
            way_out: "leave it out",
        });
    }
    let groups = query(context.data, &["group", "list"])?;
    for name in server.login.all_groups() {
        let mut rows = groups.as_array().into_iter().flatten();
        if !rows.any(|row| field(row, "name") == name) {
            return Err(LoginError::NoGroup(name.clone()).into());
        }
    }
    if !server.login.groups.is_empty() {
        issuer(context.data)?;
    }
    Entry::claim(records, server).map(drop)
}

impl Installer<'_> {
    /// Gives a confirmed version its secret and its addresses.
    pub(super) fn complete_login(&self, server: &mut Server) -> Result<()> {
        if server.login.all_groups().is_empty() {
            return Ok(());
        }
        let url = super::site::urls(self.data, server).next();
        let url = url.filter(|url| url.contains("://"));
        if url.is_none() && !server.sites.is_empty() {
            return Err(Error::WebDisabled);
        }
        let login = &mut server.login;
        login.site_url = url.map(|url| url.trim_end_matches('/').into());
        if !login.groups.is_empty() {
            login.issuer = Some(issuer(self.data)?);
        }
        let generate = || hex::encode(runtime::random::<SECRET_BYTES>());
        login.secret.get_or_insert_with(generate);
        Ok(())
    }

    /// Puts the credentials of `server` into the tree that was copied from `saved`.
    pub(super) fn renew_credentials(&self, server: &Server, saved: &Server) -> Result<()> {
        let source = server.sources.first();
        if source.is_some_and(|one| super::is_compose_file(one.as_ref()))
            && server.login.secret.is_some()
            && server.login_environment() != saved.login_environment()
        {
            warn(&format!(
                "its login variables have changed; if its Compose file refers to them, run `trousseau app set {} --restart-all`",
                server.name
            ));
        }
        Ok(servers::update_access_key(
            &self.change.tree(server),
            server,
        )?)
    }

    /// Precedes a trial or a withdrawal. The secret and LDAP work at once, because programs test
    /// them when they start. New groups can log in only after the commit.
    pub(super) fn begin_login_change(&self, new: &Server) -> Result<()> {
        let old = self.previous(&new.name).map(|old| &old.login);
        if new.login.secret.is_none() && old.is_none_or(|old| old.secret.is_none()) {
            return Ok(());
        }
        // A node syncs at its start only if the vault has an entry about applications.
        self.records().exchange_trust()?;
        self.change.mark_login(&new.name)?;
        let entry = match new.login.secret {
            Some(_) => Entry::claim(self.records(), new)?,
            None => Entry::read(self.records(), &new.name)?,
        };
        let mut narrowed = new.clone();
        let is_old = |group: &String| old.is_some_and(|old| old.groups.contains(group));
        narrowed.login.groups.retain(is_old);
        entry.write(&narrowed).map(drop)
    }

    /// Follows the commit or the failure of a change.
    pub(super) fn end_login_change(&self, name: &str) -> Result<()> {
        match Catalog(self.data)
            .marked_logins()
            .iter()
            .any(|one| one == name)
        {
            true => self.reconcile_login(name),
            false => Ok(()),
        }
    }

    /// Completes the changes of interrupted commands.
    pub(super) fn end_login_changes(&self) -> Result<()> {
        for name in Catalog(self.data).marked_logins() {
            self.reconcile_login(&name)?;
        }
        Ok(())
    }

    /// Makes the record match the committed definition.
    pub(super) fn reconcile_login(&self, name: &str) -> Result<()> {
        let reconcile = || -> Result<()> {
            let entry = Entry::read(self.records(), name)?;
            entry.write(&self.committed(name)?.unwrap_or_default())?;
            Ok(self.change.unmark_login(name)?)
        };
        reconcile().map_err(|why| LoginError::Pending(name.into(), why.into()).into())
    }

    /// Removes the record of an application whose node has left. Returns whether there was one.
    pub(super) fn remove_orphaned_login(&self, name: &str) -> bool {
        let (context, timeout) = (self.context, super::SYNC_TIMEOUT);
        let records = Records { context, timeout };
        let remove = || Entry::read(records, name)?.write(&Server::default());
        remove().unwrap_or(false)
    }

    /// This node's copy of a replicated definition can be outdated.
    fn committed(&self, name: &str) -> Result<Option<Server>> {
        let is_local = |one: &Server| one.volume.is_none() && one.state == State::Serves;
        let mut all = Catalog(self.data).all()?.into_iter();
        match all.find(|one| one.name == name).filter(is_local) {
            None => self.records().installed(name),
            local => Ok(local),
        }
    }
}

/// The vault entry of one name.
struct Entry<'a> {
    records: Records<'a>,
    name: &'a str,
    own_node: String,
    revision: u64,
    current: Option<Application>,
}

impl<'a> Entry<'a> {
    fn read(records: Records<'a>, name: &'a str) -> Result<Self> {
        let found = records.get(format!("{APPLICATION_PREFIX}{name}"))?;
        let (revision, value, _) = found.unwrap_or_default();
        Ok(Self {
            records,
            name,
            own_node: records.own_name()?,
            revision,
            current: serde_json::from_slice(&value).ok(),
        })
    }

    /// Fails if the entry belongs to another application.
    fn claim(records: Records<'a>, server: &'a Server) -> Result<Self> {
        let entry = Self::read(records, &server.name)?;
        match entry.other_owner(server)? {
            Some(place) => Err(LoginError::NameTaken(server.name.clone(), place).into()),
            None => Ok(entry),
        }
    }

    /// Where the owner runs, if it is not `server`. A copy that was restored on another node has
    /// the same secret, and takes the entry over.
    fn other_owner(&self, server: &Server) -> Result<Option<String>> {
        let Some(current) = &self.current else {
            return Ok(None);
        };
        let secret = server.login.secret.as_deref();
        let is_copy = secret.is_some_and(|secret| current.has_secret(secret));
        Ok(match &current.node {
            Some(node) if is_copy || *node == self.own_node => None,
            Some(node) => self
                .records
                .members()?
                .into_values()
                .find(|one| one == node),
            None if server.volume.is_some() => None,
            None => self
                .records
                .installed(self.name)?
                .map(|_| "all nodes".into()),
        })
    }

    /// Returns whether the entry has changed. That of another application stays.
    fn write(self, server: &Server) -> Result<bool> {
        let login = &server.login;
        let new = login.secret.as_ref().map(|secret| Application {
            node: server.volume.is_none().then(|| self.own_node.clone()),
            url: login.site_url.clone(),
            login_groups: login.groups.clone(),
            redirect_uris: login.redirect_uris(),
            is_public: login.is_public,
            ldap_groups: login.ldap_groups.clone(),
            secret_hash: Application::hash_secret(secret),
        });
        if new == self.current || self.other_owner(server)?.is_some() {
            return Ok(false);
        }
        let (name, revision) = (format!("{APPLICATION_PREFIX}{}", self.name), self.revision);
        let Some(new) = new else {
            self.records.call(DeleteVaultEntry { name, revision })?;
            return Ok(true);
        };
        let value = serde_json::to_vec(&new)?;
        match self.records.put(name, revision, value, Vec::new())? {
            true => Ok(true),
            false => Err(Error::Conflict(self.name.into())),
        }
    }
}
