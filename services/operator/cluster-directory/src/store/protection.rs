//! The login or the password in `[bucket.NAME]`.

use super::Planner;
use crate::Result;
use crate::format::{Bucket, SecretName};
use protocol::site_login::SiteLogin;
use store_commands::{check_site_login, check_site_password};
use stored_sites::Password;

/// One call of `bucket set-protection`.
pub(super) struct Change {
    kind: &'static str,
    input: Option<String>,
    /// What the plan says about the password.
    pub(super) detail: Option<&'static str>,
}

impl Planner<'_> {
    /// The change, if one is needed. Adds an undeclared protection to `new`, because the directory
    /// may be older than it.
    pub(super) fn protection(
        &mut self,
        name: &str,
        old: &Bucket,
        new: &mut Bucket,
    ) -> Result<Option<Change>> {
        let login = self.checked_login(name, new)?;
        if let Some(secret) = &new.password {
            return self.password(name, old, secret);
        }
        if old.is_protected() && !new.is_protected() && !new.unprotected {
            self.plan.kept.push(format!(
                "bucket {name}: the login or password of its site; `unprotected = true` removes it"
            ));
            new.login.clone_from(&old.login);
            new.login_exempt.clone_from(&old.login_exempt);
            new.password.clone_from(&old.password);
            return Ok(None);
        }
        let differs = old.password.is_some()
            || old.login != new.login
            || old.login_exempt != new.login_exempt;
        Ok(differs.then_some(Change {
            kind: if login.is_some() { "login" } else { "none" },
            input: login.as_ref().map(serde_json::to_string).transpose()?,
            detail: old.password.as_ref().map(|_| "password: removed"),
        }))
    }

    pub(super) fn protect(&mut self, name: &str, change: Option<Change>) {
        if let Some(Change { kind, input, .. }) = change {
            let words = ["bucket", "set-protection", name, kind];
            self.plan.command(&format!("bucket {name}"), &words, input);
        }
    }

    fn checked_login(&self, name: &str, bucket: &Bucket) -> Result<Option<SiteLogin>> {
        let mistake = |key, why: &str| self.directory.mistake(&["bucket", name, key], why);
        if bucket.unprotected && bucket.is_protected() {
            return Err(mistake("unprotected", "it excludes `login` and `password`"));
        }
        let Some(groups) = &bucket.login else {
            return match bucket.login_exempt.is_empty() {
                true => Ok(None),
                false => Err(mistake("login_exempt", "it needs `login`")),
            };
        };
        if bucket.password.is_some() {
            return Err(mistake("login", "use either `login` or `password`"));
        }
        if let Some(group) = groups
            .iter()
            .find(|one| !self.result.group.contains_key(*one))
        {
            return Err(mistake("login", &format!("there is no [group.{group}]")));
        }
        let login = SiteLogin {
            groups: groups.iter().cloned().collect(),
            exempt: bucket.login_exempt.iter().cloned().collect(),
        };
        check_site_login(&login).map_err(|why| mistake("login", &why))?;
        Ok(Some(login))
    }

    fn password(
        &mut self,
        name: &str,
        old: &Bucket,
        secret: &SecretName,
    ) -> Result<Option<Change>> {
        let keys = ["bucket", name, "password"];
        let text = match self.directory.secrets.bytes(secret) {
            Some(bytes) => String::from_utf8(bytes).unwrap_or_default(),
            None if old.password.is_some() => return Ok(None),
            None => return Err(self.directory.missing_secret(&keys, secret)),
        };
        check_site_password(&text).map_err(|why| self.directory.mistake(&keys, why))?;
        if old.login.is_some() {
            self.plan.notes.push(format!(
                "unlike the login, the password of {name} does not cover functions"
            ));
        }
        let is_current = self.observed.password_hashes.get(name).is_some_and(|hash| {
            *hash == text
                || Password::parse(hash.as_bytes()).is_some_and(|one| one.verify(text.as_bytes()))
        });
        Ok((!is_current).then_some(Change {
            kind: "password",
            input: Some(text),
            detail: Some("password: a new value"),
        }))
    }
}
