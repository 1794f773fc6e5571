//! The requests of the web console: `POST /login/ACTION`. `docs/internals/logins.md` has their
//! bodies.

use crate::Service;
use crate::methods::{NewMethod, OldMethod};
use crate::proofs::{CHALLENGE, Proof, flow_purpose};
use crate::provider::Flow;
use crate::registry::{Account, Record, to_error};
use crate::sessions::{Method, Signed};
use protocol::accounts::{AccountsAnswer, AccountsError, BODY_BYTES_MAX, LoginRequest};
use protocol::message;
use protocol::metadata::Sessions;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

#[derive(Deserialize)]
struct StartFlow {
    #[serde(default)]
    fresh: bool,
}

#[derive(Deserialize)]
struct Invitation {
    user: String,
    token: String,
    /// Without it, the invitation is only checked.
    add: Option<NewMethod>,
}

#[derive(Deserialize)]
struct Change {
    confirmation: String,
    add: Option<NewMethod>,
    remove: Option<OldMethod>,
}

impl Service {
    pub(crate) async fn act(&self, request: &LoginRequest) -> Result<Value, AccountsError> {
        let body = request.body.as_slice();
        match request.action.as_str() {
            "challenge" => Ok(json!({"challenge": self.issue_ticket(CHALLENGE).await?})),
            "provider" => self.start_flow(parse(body)?, &request.origin).await,
            "session" => {
                let (account, method) = self.authenticate(parse(body)?, false, request).await?;
                self.start_session(&account, method, request).await
            }
            "invitation" => self.accept(parse(body)?, request).await,
            "recover" => self.request_recovery(parse(body)?, request.address),
            action @ ("set-display-name" | "request-email" | "confirm-email") => {
                self.change_profile(action, parse(body)?, request.address)
                    .await
            }
            "finish-transfer" => self.finish_transfer(parse(body)?, request).await,
            action @ ("methods"
            | "confirm"
            | "change"
            | "start-transfer"
            | "add-device-password"
            | "remove-device-password") => {
                let signed: Signed = parse(body)?;
                let account = self.signer(action, &signed).await?;
                let (session, body) = (signed.access_key.as_str(), signed.request.as_bytes());
                match action {
                    "methods" => self.list_methods_and_devices(&account).await,
                    "add-device-password" => {
                        self.add_device_password(account, session, parse(body)?)
                            .await
                    }
                    "remove-device-password" => {
                        self.remove_device_password(account, parse(body)?).await
                    }
                    "confirm" => self.confirm(&account, session, parse(body)?, request).await,
                    "start-transfer" => self.start_transfer(&account, session, parse(body)?).await,
                    _ => self.change(account, session, parse(body)?, request).await,
                }
            }
            _ => Err(AccountsError::Invalid("no such action".into())),
        }
    }

    /// Verifies the request with which a user continues to an application.
    pub(crate) async fn check_session(&self, body: &[u8]) -> Result<AccountsAnswer, AccountsError> {
        let signed: Signed = parse(body)?;
        Ok(AccountsAnswer::Signed {
            user: self.signer("approve", &signed).await?.user,
            session: signed.access_key,
            request: signed.request,
        })
    }

    async fn start_flow(&self, start: StartFlow, origin: &str) -> Result<Value, AccountsError> {
        let provider = self.provider()?;
        let ticket = self
            .issue_ticket(&flow_purpose(origin, start.fresh))
            .await?;
        let flow = Flow {
            ticket: &ticket,
            origin,
            is_fresh: start.fresh,
        };
        let url = provider.login_url(flow).await?;
        Ok(json!({"url": url, "ticket": ticket, "state": flow.state()}))
    }

    /// Replaces all login methods, because a recovery may follow their theft. It also ends all
    /// sessions, which metadata does automatically for a stored invitation.
    async fn accept(
        &self,
        Invitation { user, token, add }: Invitation,
        request: &LoginRequest,
    ) -> Result<Value, AccountsError> {
        let address = request.address;
        let mut account = self.invited_account(&user, &token, address).await?;
        let Some(new) = add else {
            return Ok(json!({"is_recovery": account.revision > 0}));
        };
        (account.record, account.openid) = (Record::default(), None);
        let method = self.add_method(&mut account, new, request).await?;
        let hash = account.invitation.map(|invitation| invitation.hash);
        match hash {
            Some(_) => account.record.suspect_email = self.self_chosen_email(&user).await?,
            // Also first, because the link is spent if the second call fails.
            None => self.end_sessions(&account, Sessions::All).await?,
        }
        let saved = self.registry.save(&mut account, hash).await;
        saved.map_err(to_error)?;
        if hash.is_none() {
            self.end_sessions(&account, Sessions::All).await?;
        }
        runtime::info!("{user} accepted an invitation from {address}");
        self.start_session(&account, method, request).await
    }

    /// Exchanges a fresh proof for a ticket with which this session may change the login methods.
    async fn confirm(
        &self,
        account: &Account,
        session: &str,
        proof: Proof,
        request: &LoginRequest,
    ) -> Result<Value, AccountsError> {
        let (proved, _) = self.authenticate(proof, true, request).await?;
        if proved.user != account.user {
            let why = message!(
                "foreign-credentials",
                "these credentials belong to another user"
            );
            return Err(AccountsError::Denied(why));
        }
        let ticket = self.issue_ticket(&confirmation_purpose(session)).await?;
        Ok(json!({"confirmation": ticket}))
    }

    pub(crate) async fn check_confirmation(
        &self,
        session: &str,
        ticket: &str,
    ) -> Result<(), AccountsError> {
        match self
            .verify_ticket(ticket, &confirmation_purpose(session))
            .await?
        {
            Some(_) => Ok(()),
            None => Err(AccountsError::Denied(message!(
                "confirmation-expired",
                "the confirmation has expired"
            ))),
        }
    }

    async fn change(
        &self,
        mut account: Account,
        session: &str,
        change: Change,
        request: &LoginRequest,
    ) -> Result<Value, AccountsError> {
        self.check_confirmation(session, &change.confirmation)
            .await?;
        let identity = account.openid.clone();
        let (method, is_added) = match (change.add, change.remove) {
            (Some(new), None) => (self.add_method(&mut account, new, request).await?, true),
            (None, Some(old)) => (self.remove_method(&mut account, old)?, false),
            _ => return Err(AccountsError::Invalid("expected `add` or `remove`".into())),
        };
        let saved = self.registry.save(&mut account, None).await;
        saved.map_err(to_error)?;
        let (user, address) = (&account.user, request.address);
        let change = if is_added { "set" } else { "removed" };
        runtime::info!(
            "{user} {change} a login method from {address} ({})",
            method.as_str()
        );
        // The method that was replaced or removed may have been stolen.
        let replaces_identity = identity.is_some() && identity != account.openid;
        if !is_added || method == Method::Password || replaces_identity {
            let others = Sessions::AllExcept(session.into());
            self.end_sessions(&account, others).await?;
        }
        Ok(self.list_methods(&account))
    }
}

fn confirmation_purpose(session: &str) -> String {
    format!("confirmation {session}")
}

/// The error omits the parser's message, which can quote a password.
pub(crate) fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, AccountsError> {
    let parsed = (body.len() <= BODY_BYTES_MAX).then(|| serde_json::from_slice(body).ok());
    let invalid = || AccountsError::Invalid("the request is malformed".into());
    parsed.flatten().ok_or_else(invalid)
}
