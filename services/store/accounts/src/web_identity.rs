//! `AssumeRoleWithWebIdentity`: finds the user of an ID token, and a session from which STS derives
//! temporary credentials.

use crate::Service;
use crate::registry::{Account, to_error};
use crate::sessions::DAY_MS;
use members::Registry as _;
use protocol::accounts::{AccountsError, WebIdentity, WebIdentityRequest};
use protocol::metadata::request::CreateSession;
use protocol::metadata::{MetadataError, SessionInfo, Sessions};

/// Much longer than temporary credentials last, so that a user has at most two such sessions.
/// Nobody outside the cluster learns their secrets.
const PARENT_SESSION_MS: u64 = 7 * DAY_MS;
/// Covers the time until the caller issues the credentials, and the difference between clocks.
const MARGIN_MS: u64 = 60_000;
/// Another node may change the same login record concurrently.
const ATTEMPTS_MAX: usize = 3;

impl Service {
    pub(crate) async fn web_identity(
        &self,
        request: &WebIdentityRequest,
    ) -> Result<WebIdentity, AccountsError> {
        let provider = self.provider()?;
        self.admit(request.address)?;
        let identity = provider.verify(&request.token).await;
        let identity = identity.inspect_err(|error| {
            if let AccountsError::Invalid(why) = error {
                self.count_failure(request.address, why);
            }
        })?;
        let mut turn = None;
        for _ in 0..=ATTEMPTS_MAX {
            let mut account = self.account_of(&identity).await?;
            let parent = match self.stored_parent(&account, request.duration_s).await? {
                Some(parent) => Some(parent),
                None if turn.is_some() => self.create_parent(&mut account, request).await?,
                // Concurrent calls wait for the first one, and then find its session.
                None => {
                    turn = Some(self.creating_parent.lock().await);
                    None
                }
            };
            if let Some(access_key) = parent {
                return Ok(WebIdentity {
                    user: account.user,
                    access_key,
                    subject: identity.subject.subject,
                    audience: provider.settings.client_id.clone(),
                    issuer: identity.subject.issuer,
                });
            }
        }
        Err(to_error(MetadataError::PreconditionFailed))
    }

    async fn stored_parent(
        &self,
        account: &Account,
        duration_s: u32,
    ) -> Result<Option<String>, AccountsError> {
        let Some(access_key) = &account.record.parent_session else {
            return Ok(None);
        };
        let end_ms = runtime::unix_ms() + u64::from(duration_s) * 1_000 + MARGIN_MS;
        let session = self.registry.session(access_key).await?;
        let session = session.filter(|one| one.user == account.user && !one.has_expired(end_ms));
        Ok(session.map(|one| one.access_key))
    }

    /// `None` if the account has changed meanwhile.
    async fn create_parent(
        &self,
        account: &mut Account,
        request: &WebIdentityRequest,
    ) -> Result<Option<String>, AccountsError> {
        let (user, address) = (account.user.clone(), request.address);
        let create = CreateSession {
            user: user.clone(),
            login_revision: account.revision,
            lifetime_ms: PARENT_SESSION_MS,
            info: SessionInfo {
                method: "web-identity".into(),
                address: address.to_string(),
                browser: String::new(),
            },
        };
        let access_key = match self.registry.ask(create).await {
            Err(MetadataError::PreconditionFailed) => return Ok(None),
            session => session.map_err(to_error)?.access_key,
        };
        account.record.parent_session = Some(access_key.clone());
        match self.registry.save(account, None).await {
            Ok(()) => {
                runtime::info!("{user} logged in from {address} (STS, session {access_key})");
                Ok(Some(access_key))
            }
            Err(MetadataError::PreconditionFailed) => {
                let unused = Sessions::One(access_key);
                self.end_sessions(account, unused).await.map(|()| None)
            }
            Err(error) => Err(to_error(error)),
        }
    }
}
