//! Who may log in to a server, and the variables that tell it how.

mod values;

use crate::{Options, Permission, Server};
use containers::Application;
use serde::{Deserialize, Serialize};
use server_init::{LDAP_HOST, LDAP_PORT};
use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

const DEFAULT_REDIRECT: &str = "/oauth2/callback";
/// The most values of one option.
const VALUES_MAX: usize = 16;
/// These stand for what only a running node knows, while an installation is planned.
const PLANNED_URL: &str = "https://planned.invalid";
const PLANNED_SECRET: &str = "planned";

/// The login rights of a server.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Login {
    /// `--login`, sorted.
    pub groups: Vec<String>,
    /// `--login-redirect`.
    pub redirects: Vec<String>,
    /// `--login-public`.
    pub is_public: bool,
    /// `--require-login`. With no groups, nobody is admitted.
    pub is_required: bool,
    /// `--login-exempt`, sorted.
    pub exempt: Vec<String>,
    /// `--ldap`, sorted.
    pub ldap_groups: Vec<String>,
    /// With `--login`: `console.url` at the installation, without a final slash.
    pub issuer: Option<String>,
    /// The address of the first site at the installation, without a final slash.
    pub site_url: Option<String>,
    /// Unlike the access key, it outlives an update: applications copy it into their data.
    pub secret: Option<String>,
}

/// Why the login options cannot be granted.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the text of each variant describes it")]
pub enum Error {
    #[error("{0} needs {1}")]
    Needs(&'static str, &'static str),
    #[error("{0}: {1}")]
    Invalid(&'static str, &'static str),
    #[error("{0} takes at most {VALUES_MAX} values")]
    TooMany(&'static str),
    #[error(
        "--listen {0} reaches the port behind the site, so its clients would bypass --require-login; leave it out, or close it with `trousseau app withdraw {1} --listen`"
    )]
    Bypass(String, String),
}

impl Login {
    /// Whether no option is set.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The groups of `--login` and of `--ldap`.
    pub fn all_groups(&self) -> BTreeSet<&String> {
        self.groups.iter().chain(&self.ldap_groups).collect()
    }

    /// The URIs to which a code may be sent.
    pub fn redirect_uris(&self) -> Vec<String> {
        let complete = |one: &str| match one.starts_with('/') {
            true => Some(format!("{}{one}", self.site_url.as_ref()?)),
            false => Some(one.into()),
        };
        self.redirects_or_default().filter_map(complete).collect()
    }

    fn redirects_or_default(&self) -> impl Iterator<Item = &str> {
        let is_default = self.redirects.is_empty() && !self.groups.is_empty();
        let chosen = self.redirects.iter().map(String::as_str);
        chosen.chain(is_default.then_some(DEFAULT_REDIRECT))
    }

    /// Applies the options of one command. `has_site`: the server has a site afterwards.
    pub(crate) fn grant(&mut self, options: &Options, has_site: bool) -> Result<(), Error> {
        if options.no_require_login {
            (self.is_required, self.exempt) = Default::default();
        }
        replace(&mut self.groups, &options.login, "--login", values::group)?;
        replace(
            &mut self.ldap_groups,
            &options.ldap,
            "--ldap",
            values::group,
        )?;
        let (redirects, exempt) = (&options.login_redirect, &options.login_exempt);
        replace(
            &mut self.redirects,
            redirects,
            "--login-redirect",
            values::redirect,
        )?;
        replace(
            &mut self.exempt,
            exempt,
            "--login-exempt",
            values::exempt_path,
        )?;
        for list in [&mut self.groups, &mut self.ldap_groups, &mut self.exempt] {
            *list = Vec::from_iter(BTreeSet::from_iter(take(list)));
        }
        self.is_public |= options.login_public;
        self.is_required |= options.require_login;

        let (has_group, group) = (!self.groups.is_empty(), "--login GROUP");
        // `export` must be able to describe a server whose last group was withdrawn.
        let is_newly_required = options.require_login && options.declared.is_none();
        let has_path = self.redirects_or_default().any(|one| one.starts_with('/'));
        let address = "--site NAME, or complete URIs in --login-redirect";
        for (is_used, option, is_met, need) in [
            (!redirects.is_empty(), "--login-redirect", has_group, group),
            (self.is_public, "--login-public", has_group, group),
            (is_newly_required, "--require-login", has_group, group),
            (self.is_required, "--require-login", has_site, "--site NAME"),
            (
                !exempt.is_empty(),
                "--login-exempt",
                self.is_required,
                "--require-login",
            ),
            (has_path, "--login", has_site, address),
        ] {
            if is_used && !is_met {
                return Err(Error::Needs(option, need));
            }
        }
        self.forget_unused();
        Ok(())
    }

    /// See [`Server::withdraw`].
    pub(crate) fn withdraw(&mut self, right: &[&str]) -> bool {
        let (list, only) = match right {
            ["--login", only @ ..] => (&mut self.groups, only),
            ["--ldap", only @ ..] => (&mut self.ldap_groups, only),
            ["--login-exempt", only @ ..] => (&mut self.exempt, only),
            ["--login-public"] => return take(&mut self.is_public),
            _ => return false,
        };
        let before = list.len();
        list.retain(|one| !only.is_empty() && !only.contains(&one.as_str()));
        let had_it = list.len() < before;
        self.forget_unused();
        had_it
    }

    /// Somebody else can take the name of a withdrawn site, and must not get the codes of logins.
    pub(crate) fn forget_sites(&mut self, earlier: &[crate::Site], now: &[crate::Site]) {
        if earlier.first() != now.first() {
            self.site_url = None;
        }
        for site in earlier
            .iter()
            .filter(|old| now.iter().all(|one| one.name != old.name))
        {
            let is_on_site = |uri: &str| {
                let rest = uri
                    .split_once("://")
                    .and_then(|(_, host)| host.strip_prefix(&site.name));
                rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', ':', '/', '?']))
            };
            self.redirects
                .retain(|uri| !is_on_site(&uri.to_ascii_lowercase()));
        }
    }

    /// `is_required` stays, because the loss of a right must not open a site.
    fn forget_unused(&mut self) {
        if self.groups.is_empty() {
            (self.redirects, self.is_public, self.issuer) = Default::default();
        }
        if self.all_groups().is_empty() {
            (self.secret, self.site_url) = (None, None);
        }
    }

    pub(crate) fn permissions(&self) -> impl Iterator<Item = Permission> {
        let list = |all: &Vec<String>| (!all.is_empty()).then(|| all.clone());
        let all = [
            list(&self.exempt).map(|names| Permission::LoginExempt { names }),
            list(&self.groups).map(|names| Permission::Login { names }),
            list(&self.redirects).map(|names| Permission::LoginRedirects { names }),
            self.is_public.then_some(Permission::LoginPublic {}),
            list(&self.ldap_groups).map(|names| Permission::Ldap { names }),
        ];
        all.into_iter().flatten()
    }
}

impl Server {
    /// The variables of `--login` and `--ldap`, with the values of `--env` where it sets them.
    pub fn login_environment(&self) -> BTreeMap<String, String> {
        let (login, mut all) = (&self.login, BTreeMap::new());
        let mut set = |name: &str, value: &str| {
            let chosen = self.start.environment.get(name).cloned();
            all.insert(name.to_owned(), chosen.unwrap_or(value.into()));
        };
        let secret = login.secret.as_deref().unwrap_or(PLANNED_SECRET);
        if !login.groups.is_empty() {
            let issuer = login.issuer.as_deref().unwrap_or(PLANNED_URL);
            let discovery = format!("{issuer}/.well-known/openid-configuration");
            let redirects = login.redirect_uris();
            set("OIDC_ISSUER", issuer);
            set("OIDC_DISCOVERY_URL", &discovery);
            set("OIDC_CLIENT_ID", &self.name);
            set("OIDC_CLIENT_SECRET", secret);
            set(
                "OIDC_REDIRECT_URI",
                redirects.first().map_or(PLANNED_URL, String::as_str),
            );
        }
        if !login.ldap_groups.is_empty() {
            let own = format!("cn={},ou=applications,dc=trousseau", self.name);
            set("LDAP_URL", &format!("ldap://{LDAP_HOST}:{LDAP_PORT}"));
            set("LDAP_HOST", LDAP_HOST);
            set("LDAP_PORT", &LDAP_PORT.to_string());
            set("LDAP_BASE_DN", "dc=trousseau");
            set("LDAP_USERS_DN", "ou=users,dc=trousseau");
            set("LDAP_GROUPS_DN", "ou=groups,dc=trousseau");
            set("LDAP_BIND_DN", &own);
            set("LDAP_BIND_PASSWORD", secret);
        }
        all
    }

    /// Replaces the login variables in the containers of a copied tree.
    pub(crate) fn renew_login_variables(&self, application: &mut Application) {
        let old = std::mem::replace(&mut application.login_variables, self.login_environment());
        for one in application.containers.values_mut() {
            let variables = &mut one.container.environment;
            variables.retain(|name, value| old.get(name) != Some(value));
            self.add_login_variables(variables);
        }
    }

    /// Adds those that a container does not set itself.
    pub(crate) fn add_login_variables(&self, variables: &mut BTreeMap<String, String>) {
        let own = std::mem::replace(variables, self.login_environment());
        variables.extend(own);
    }

    /// # Errors
    /// A listener forwards to a port that `--require-login` protects.
    pub fn check_login_bypass(&self) -> Result<(), Error> {
        let mut listeners = self.listen.iter();
        match listeners.find(|one| self.login.is_required && self.has_site_at(one)) {
            Some(one) => Err(Error::Bypass(one.to_string(), self.name.clone())),
            None => Ok(()),
        }
    }

    /// One warning for each other way around `--require-login`, to or from this server.
    pub fn login_warnings(&self, installed: &[Self]) -> Vec<String> {
        let listeners = self.listen.iter();
        let open = listeners.filter(|one| self.login.is_required && !one.range.first.is_udp);
        let mut all = Vec::from_iter(
            open.map(|one| format!("--require-login does not protect --listen {one}")),
        );
        for (client, server) in installed.iter().flat_map(|one| [(self, one), (one, self)]) {
            if server.login.is_required && client.uses.contains(&server.name) {
                all.push(format!(
                    "{} uses {} without a login, and can claim to be any user there",
                    client.name, server.name
                ));
            }
        }
        all
    }
}

/// Replaces `list` if values are `given`. They are checked here, because they can arrive in a
/// message instead of through the command line's parser.
fn replace(
    list: &mut Vec<String>,
    given: &[String],
    option: &'static str,
    check: fn(&str) -> Result<(), &'static str>,
) -> Result<(), Error> {
    if given.len() > VALUES_MAX {
        return Err(Error::TooMany(option));
    }
    for value in given {
        check(value).map_err(|why| Error::Invalid(option, why))?;
    }
    if !given.is_empty() {
        *list = given.into();
    }
    Ok(())
}
