//! Checks the proofs with which users log in: a password, a passkey, a login at the provider, or an
//! invitation.

use crate::Service;
use crate::encoding::sha256;
use crate::password::PasswordHash;
use crate::provider::{Flow, Identity};
use crate::registry::{Account, to_error};
use crate::sessions::Method;
use crate::webauthn::Assertion;
use members::Registry as _;
use protocol::accounts::{AccountsError, LoginRequest};
use protocol::message;
use protocol::message::Message;
use protocol::metadata::request::{CreateOpenIdUser, FindOpenIdUser};
use protocol::metadata::{MetadataError, OpenIdSubject, is_user_name};
use runtime::{since_boot_ms, unix_ms};
use serde::Deserialize;
use std::net::IpAddr;
use subtle::ConstantTimeEq;

/// The purpose of the tickets that are challenges for passkeys.
pub(crate) const CHALLENGE: &str = "challenge";

#[derive(Deserialize)]
#[serde(tag = "method", rename_all = "lowercase")]
pub(crate) enum Proof {
    Password { user: String, password: String },
    Passkey(Assertion),
    Provider(Callback),
}

/// The provider's redirect to the console, with the ticket that the browser has kept.
#[derive(Deserialize)]
pub(crate) struct Callback {
    ticket: String,
    state: String,
    code: String,
}

/// The purpose of the ticket of a flow.
pub(crate) fn flow_purpose(origin: &str, is_fresh: bool) -> String {
    format!("provider {is_fresh} {origin}")
}

impl Service {
    /// The account that the proof is for. `is_fresh`: a session at the provider is not enough.
    pub(crate) async fn authenticate(
        &self,
        proof: Proof,
        is_fresh: bool,
        request: &LoginRequest,
    ) -> Result<(Account, Method), AccountsError> {
        let address = request.address;
        self.admit(address)?;
        Ok(match proof {
            Proof::Password { user, password } => {
                let user = user.trim().to_ascii_lowercase();
                let account = self.check_password(&user, &password, address).await?;
                (account, Method::Password)
            }
            Proof::Passkey(assertion) => {
                let account = self.check_passkey(&assertion, address).await?;
                (account, Method::Passkey)
            }
            Proof::Provider(callback) => {
                let identity = self.finish_flow(&callback, is_fresh, request).await?;
                (self.account_of(&identity).await?, Method::Provider)
            }
        })
    }

    /// An unknown user gets the same response after the same work, and the same rate limit.
    async fn check_password(
        &self,
        user: &str,
        password: &str,
        address: IpAddr,
    ) -> Result<Account, AccountsError> {
        let account = self.registry.account(user).await?;
        let hash = account.as_ref().and_then(|one| one.record.password.clone());
        let hash = hash.unwrap_or_else(PasswordHash::unmatchable);
        // No other call runs between the check of the limits and the count.
        let check = || -> Result<Account, AccountsError> {
            self.admit(address)?;
            let now_ms = since_boot_ms();
            let delay_ms = self
                .limits
                .borrow()
                .password_delay_ms(user, address, now_ms);
            self.throttle(address, delay_ms)?;
            let why = match (hash.matches(password)?, account) {
                (true, Some(account)) => return Ok(account),
                (_, Some(_)) => format!("wrong password for {user}"),
                // The name may be a password that was typed into the wrong field.
                (_, None) => "unknown user".into(),
            };
            self.count_failure(address, &why);
            let mut limits = self.limits.borrow_mut();
            limits.count_wrong_password(user, address, now_ms);
            let why = message!("wrong-password", "the user name or the password is wrong");
            Err(AccountsError::Denied(why))
        };
        let mut account = self.with_hash_turn(check).await?;
        if hash.is_imported() {
            let upgraded = self.with_hash_turn(|| PasswordHash::of(password)).await?;
            account.record.password = Some(upgraded);
            let saved = self.registry.save(&mut account, None).await;
            saved.map_err(to_error)?;
            runtime::info!("replaced the imported password hash of {user}");
        }
        Ok(account)
    }

    /// Runs `work`, which blocks the thread, with pauses for heartbeats and other calls.
    pub(crate) async fn with_hash_turn<T>(&self, work: impl FnOnce() -> T) -> T {
        let _turn = self.hashing.lock().await;
        tokio::task::yield_now().await;
        work()
    }

    async fn check_passkey(
        &self,
        assertion: &Assertion,
        address: IpAddr,
    ) -> Result<Account, AccountsError> {
        let denied = |why: Message| {
            self.count_failure(address, &why);
            AccountsError::Denied(why)
        };
        let unknown = || {
            denied(message!(
                "unknown-passkey",
                "this passkey is not registered here"
            ))
        };
        let user = String::from_utf8_lossy(&assertion.user_handle.0);
        let mut account = self.registry.account(&user).await?.ok_or_else(unknown)?;
        let passkey = account.record.passkey_mut(&assertion.id);
        let passkey = passkey.ok_or_else(unknown)?;
        let (counter, challenge) = assertion.verify(&passkey.credential).map_err(denied)?;
        (passkey.credential.counter, passkey.used_ms) = (counter, Some(unix_ms()));
        self.redeem_challenge(&mut account, &challenge).await?;
        let saved = self.registry.save(&mut account, None).await;
        saved.map(|()| account).map_err(to_error)
    }

    /// The caller saves the account.
    pub(crate) async fn redeem_challenge(
        &self,
        account: &mut Account,
        challenge: &str,
    ) -> Result<(), AccountsError> {
        let expiry_ms = self
            .verify_ticket(challenge, CHALLENGE)
            .await?
            .ok_or_else(expired)?;
        match account.record.used_challenges.redeem(expiry_ms, unix_ms()) {
            true => Ok(()),
            false => Err(expired()),
        }
    }

    /// The person who has logged in at the provider.
    pub(crate) async fn finish_flow(
        &self,
        callback: &Callback,
        is_fresh: bool,
        request: &LoginRequest,
    ) -> Result<Identity, AccountsError> {
        let (ticket, origin) = (callback.ticket.as_str(), request.origin.as_str());
        let flow = Flow {
            ticket,
            origin,
            is_fresh,
        };
        let purpose = flow_purpose(origin, is_fresh);
        let is_valid = self.verify_ticket(ticket, &purpose).await?.is_some();
        if !is_valid || callback.state != flow.state() {
            return Err(expired());
        }
        let identity = self.provider()?.finish(flow, &callback.code).await;
        identity.inspect_err(|error| {
            if !matches!(error, AccountsError::Unavailable(_)) {
                self.count_failure(request.address, &error.to_string());
            }
        })
    }

    /// The user who has this identity, or a new user. A name never selects an existing user,
    /// because the provider's users may choose their names.
    pub(crate) async fn account_of(&self, identity: &Identity) -> Result<Account, AccountsError> {
        let user = match self.find_user(&identity.subject).await? {
            Some(user) => user,
            None => self.create_user(identity).await?,
        };
        let account = self.registry.account(&user).await?;
        let account = account.filter(|one| one.openid.as_ref() == Some(&identity.subject));
        account.ok_or_else(|| to_error(MetadataError::PreconditionFailed))
    }

    async fn find_user(&self, subject: &OpenIdSubject) -> Result<Option<String>, AccountsError> {
        match self.registry.ask(FindOpenIdUser(subject.clone())).await {
            Ok(user) => Ok(Some(user.name)),
            Err(MetadataError::NoSuchUser) => Ok(None),
            Err(error) => Err(to_error(error)),
        }
    }

    async fn create_user(&self, identity: &Identity) -> Result<String, AccountsError> {
        let provider = self.provider()?;
        let denied = |why: Message| {
            let subject = &identity.subject.subject;
            runtime::warn!("refused the provider's subject {subject:?}: {why}");
            AccountsError::Denied(message!(
                "needs-invitation",
                "{why}; ask an operator for an invitation",
                why
            ))
        };
        if !provider.settings.creates_users {
            return Err(denied(message!(
                "unknown-identity",
                "no user has this identity"
            )));
        }
        let user = provider.name(identity).await?.to_ascii_lowercase();
        if !is_user_name(&user) {
            return Err(denied(message!(
                "invalid-provider-name",
                "the name at the provider is not a valid user name"
            )));
        }
        let create = CreateOpenIdUser {
            user: user.clone(),
            quota_bytes: provider.settings.quota_bytes,
            openid: identity.subject.clone(),
        };
        match self.registry.ask(create).await {
            Ok(_) => {
                let subject = &identity.subject.subject;
                runtime::info!("created the user {user} for the provider's subject {subject:?}");
                Ok(user)
            }
            // A concurrent login of the same person may have created the user.
            Err(MetadataError::UserExists) => {
                let same = self.find_user(&identity.subject).await?;
                same.ok_or_else(|| {
                    denied(message!("name-taken", "the name belongs to another user"))
                })
            }
            Err(error) => Err(to_error(error)),
        }
    }

    /// The account that has an unexpired invitation with this token. For the token of a link that
    /// the user has requested, the account is returned without the operator's invitation.
    pub(crate) async fn invited_account(
        &self,
        user: &str,
        token: &str,
        address: IpAddr,
    ) -> Result<Account, AccountsError> {
        self.admit(address)?;
        let (hash, now_ms) = (sha256(token), unix_ms());
        let is_invited = |account: &Account| {
            account.invitation.is_some_and(|one| {
                now_ms < one.expires_ms && bool::from(one.hash.as_slice().ct_eq(&hash))
            })
        };
        if let Some(mut account) = self.registry.account(user).await? {
            if is_invited(&account) {
                return Ok(account);
            }
            if self.is_recovery_token(&account, token).await? {
                account.invitation = None;
                return Ok(account);
            }
        }
        self.count_failure(address, "invalid invitation");
        Err(link_expired())
    }
}

pub(crate) fn link_expired() -> AccountsError {
    AccountsError::Denied(message!(
        "link-expired",
        "this link has expired, or has already been used"
    ))
}

pub(crate) fn expired() -> AccountsError {
    AccountsError::Denied(message!(
        "attempt-expired",
        "this attempt has expired; try again"
    ))
}
