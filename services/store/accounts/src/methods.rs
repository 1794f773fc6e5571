//! Adds, lists and removes the login methods of an account.

use crate::Service;
use crate::encoding::Bytes;
use crate::password::PasswordHash;
use crate::proofs::Callback;
use crate::registry::{Account, Passkey};
use crate::sessions::{Method, describe_browser};
use crate::webauthn::Registration;
use protocol::accounts::{AccountsError, LoginRequest};
use protocol::message;
use protocol::message::Message;
use serde::Deserialize;
use serde_json::{Value, json};

/// With this many, a record stays below [`protocol::metadata::LOGIN_BYTES_MAX`].
const PASSKEYS_MAX: usize = 16;
const PASSKEY_NAME_CHARACTERS_MAX: usize = 40;

#[derive(Deserialize)]
#[serde(tag = "method", rename_all = "lowercase")]
pub(crate) enum NewMethod {
    Password {
        password: String,
    },
    Passkey {
        /// By default, the passkey is named after the browser.
        #[serde(default)]
        name: String,
        registration: Registration,
    },
    Provider(Callback),
}

#[derive(Deserialize)]
#[serde(tag = "method", rename_all = "lowercase")]
pub(crate) enum OldMethod {
    Password,
    Passkey { id: Bytes },
    Provider,
}

impl Service {
    /// Adds a passkey, or replaces the password or the identity. The caller saves the account.
    pub(crate) async fn add_method(
        &self,
        account: &mut Account,
        new: NewMethod,
        request: &LoginRequest,
    ) -> Result<Method, AccountsError> {
        match new {
            NewMethod::Password { password } => {
                let hash = || PasswordHash::new(&account.user, &password);
                let hash = self.with_hash_turn(hash).await?;
                account.record.password = Some(hash);
                Ok(Method::Password)
            }
            NewMethod::Passkey { name, registration } => {
                let passkey = self
                    .new_passkey(account, name.trim(), &registration, request)
                    .await?;
                if account.record.passkey_mut(&passkey.credential.id).is_some() {
                    return Err(invalid("this passkey is already registered"));
                }
                if account.record.passkeys.len() >= PASSKEYS_MAX {
                    return Err(invalid(message!(
                        "too-many-passkeys",
                        "the limit is {max} passkeys",
                        max = PASSKEYS_MAX
                    )));
                }
                account.record.passkeys.push(passkey);
                Ok(Method::Passkey)
            }
            NewMethod::Provider(callback) => {
                let identity = self.finish_flow(&callback, false, request).await?;
                account.openid = Some(identity.subject);
                Ok(Method::Provider)
            }
        }
    }

    async fn new_passkey(
        &self,
        account: &mut Account,
        name: &str,
        registration: &Registration,
        request: &LoginRequest,
    ) -> Result<Passkey, AccountsError> {
        if name.chars().count() > PASSKEY_NAME_CHARACTERS_MAX || name.contains(char::is_control) {
            return Err(invalid(format!(
                "the name of a passkey is one line of at most {PASSKEY_NAME_CHARACTERS_MAX} characters"
            )));
        }
        let (credential, challenge) = registration.verify(&request.origin).map_err(invalid)?;
        self.redeem_challenge(account, &challenge).await?;
        Ok(Passkey {
            credential,
            name: match name {
                "" => describe_browser(&request.user_agent),
                name => name.into(),
            },
            created_ms: runtime::unix_ms(),
            used_ms: None,
        })
    }

    /// Refuses to remove the last method. The caller saves the account.
    pub(crate) fn remove_method(
        &self,
        account: &mut Account,
        old: OldMethod,
    ) -> Result<Method, AccountsError> {
        let record = &mut account.record;
        let method = match old {
            OldMethod::Password => record.password.take().map(|_| Method::Password),
            OldMethod::Provider => account.openid.take().map(|_| Method::Provider),
            OldMethod::Passkey { id } => {
                let at = record
                    .passkeys
                    .iter()
                    .position(|one| one.credential.id == id);
                at.map(|at| record.passkeys.remove(at))
                    .map(|_| Method::Passkey)
            }
        };
        let method = method.ok_or_else(|| invalid("the account does not have this method"))?;
        let record = &account.record;
        match record.password.is_some() || !record.passkeys.is_empty() || self.is_linked(account) {
            true => Ok(method),
            false => Err(invalid(message!(
                "last-login-method",
                "this is your only way to log in; add another first"
            ))),
        }
    }

    pub(crate) fn list_methods(&self, account: &Account) -> Value {
        let describe = |one: &Passkey| {
            json!({
                "id": one.credential.id, "name": one.name, "origin": one.credential.origin,
                "created_ms": one.created_ms, "used_ms": one.used_ms,
            })
        };
        json!({
            "password": account.record.password.is_some(),
            "passkeys": Vec::from_iter(account.record.passkeys.iter().map(describe)),
            "provider": self.is_linked(account),
        })
    }

    /// Whether the account has an identity at the provider that is configured now.
    fn is_linked(&self, account: &Account) -> bool {
        let both = self.provider.as_ref().zip(account.openid.as_ref());
        both.is_some_and(|(provider, identity)| provider.settings.issuer == identity.issuer)
    }
}

fn invalid(why: impl Into<Message>) -> AccountsError {
    AccountsError::Invalid(why.into())
}
