//! `whoami`: the identity and the permissions of the signing key, for the web console.

use super::Signer;
use crate::{access_keys, users, web_console};
use console::Console;
use console::report::{CommandError, insert};
use protocol::metadata::reply::UserRights;
use protocol::metadata::{KeyUser, Rights, request};
use protocol::roles::Role;
use serde_json::{Value, json};

/// The maximum number of buckets in `rights`.
const RIGHTS_MAX: usize = 1_000;

impl Signer {
    pub(super) async fn whoami(&self, console: &Console) -> Result<Value, CommandError> {
        let key = &self.key;
        let (rights, user) = match &self.user {
            None => (access_keys::find(console, &key.access_key).await?.1, None),
            Some(user) => (
                self.user_rights(console, user).await?,
                self.account(console).await?,
            ),
        };
        let mut fields = json!({
            "name": key.name, "role": self.role.map(Role::as_str), "root": key.root,
            "create_buckets": key.create_buckets, "has_policy": self.has_policy, "rights": rights,
            "user": user, "session": self.session_user().is_some(),
            "expires_ms": self.user.as_ref().and_then(|user| user.expires_ms),
            "public_s3": web_console::public_s3_url(),
        });
        for (name, value) in web_console::fields() {
            insert(&mut fields, name, value);
        }
        Ok(fields)
    }

    /// The user as in `user list`. Only a session may see it: a key may be in a friend's hands.
    async fn account(&self, console: &Console) -> Result<Option<Value>, CommandError> {
        let Some(name) = self.session_user() else {
            return Ok(None);
        };
        let user = users::find(console, name).await?;
        Ok(Some(users::listing::summary(console, &user).await))
    }

    /// The rights of the key's user, within the key's limit.
    async fn user_rights(
        &self,
        console: &Console,
        user: &KeyUser,
    ) -> Result<Vec<(String, Rights)>, CommandError> {
        let name = || user.name.clone();
        let mut all: Vec<(String, Rights)> = Vec::new();
        while all.len() < RIGHTS_MAX {
            let after = all.last().map(|(bucket, _)| bucket.clone());
            let page = request::ListUserRights {
                user: name(),
                after,
            };
            let UserRights { rights, more } = console.read(page).await?;
            all.extend(rights);
            if !more {
                break;
            }
        }
        all.truncate(RIGHTS_MAX);
        if user.ceiling.is_some() {
            let keys = console.read(request::ListUserKeys { user: name() }).await?;
            let mut keys = keys.into_iter();
            let own = keys.find(|key| key.access_key == self.key.access_key);
            let limit = own.and_then(|key| key.limit);
            all.retain_mut(|(bucket, rights)| {
                let limit = limit.as_ref();
                let limit =
                    limit.filter(|one| one.bucket.as_ref().is_none_or(|only| only == bucket));
                *rights = rights.intersection(limit.map(|one| one.rights).unwrap_or_default());
                *rights != Rights::default()
            });
        }
        Ok(all)
    }
}
