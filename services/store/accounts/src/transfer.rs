//! Lets a user who is logged in at one address of the console create a passkey at another. A
//! passkey is valid at one origin only, so it cannot prove anything there.

use crate::Service;
use crate::methods::NewMethod;
use crate::proofs::expired;
use crate::registry::{Account, to_error};
use crate::webauthn::Registration;
use protocol::accounts::{AccountsError, LoginRequest};
use serde::Deserialize;
use serde_json::{Value, json};

#[derive(Deserialize)]
pub(crate) struct Start {
    confirmation: String,
    /// The origin of the new passkey.
    origin: String,
}

#[derive(Deserialize)]
pub(crate) struct Finish {
    user: String,
    token: String,
    registration: Registration,
}

impl Service {
    pub(crate) async fn start_transfer(
        &self,
        account: &Account,
        session: &str,
        start: Start,
    ) -> Result<Value, AccountsError> {
        self.check_confirmation(session, &start.confirmation)
            .await?;
        let ticket = self
            .issue_ticket(&purpose(account, session, &start.origin))
            .await?;
        Ok(json!({"token": format!("{session}.{ticket}")}))
    }

    /// Adds the passkey, and logs in. The token ends with the session that has requested it.
    pub(crate) async fn finish_transfer(
        &self,
        Finish {
            user,
            token,
            registration,
        }: Finish,
        request: &LoginRequest,
    ) -> Result<Value, AccountsError> {
        let (address, origin) = (request.address, &request.origin);
        self.admit(address)?;
        let denied = || {
            self.count_failure(address, "invalid transfer token");
            expired()
        };
        let (session, ticket) = token.split_once('.').ok_or_else(denied)?;
        let mut account = self.registry.account(&user).await?.ok_or_else(denied)?;
        let purpose = purpose(&account, session, origin);
        self.verify_ticket(ticket, &purpose)
            .await?
            .ok_or_else(denied)?;
        self.registry.session(session).await?.ok_or_else(denied)?;
        let name = String::new();
        let passkey = NewMethod::Passkey { name, registration };
        let method = self.add_method(&mut account, passkey, request).await?;
        let saved = self.registry.save(&mut account, None).await;
        saved.map_err(to_error)?;
        runtime::info!("{user} added a passkey for {origin:?} from {address}");
        self.start_session(&account, method, request).await
    }
}

/// The new passkey changes the revision, so a ticket works once.
fn purpose(Account { user, revision, .. }: &Account, session: &str, origin: &str) -> String {
    format!("transfer {user} {revision} {session} {origin}")
}
