//! Recovery links that users request by email. Such a link is a ticket, so a request stores nothing,
//! and cancels neither an operator's invitation nor an earlier link.

use crate::Service;
use crate::registry::{Account, to_error};
use crate::tickets::MAIL_TICKET_MS;
use members::profile::find_by_email;
use members::{Profile, Registry as _};
use protocol::accounts::AccountsError;
use protocol::metadata::request::GetUser;
use runtime::{since_boot_ms, unix_ms};
use serde::Deserialize;
use serde_json::{Value, json};
use std::net::IpAddr;
use std::rc::Rc;
use tokio::sync::mpsc::Receiver;

/// The maximum number of requests that wait for the relay.
pub(crate) const QUEUE_MAX: usize = 64;

#[derive(Deserialize)]
pub(crate) struct Request {
    /// A name or an email address.
    user: String,
}

impl Service {
    /// Responds before any lookup, so that neither the response nor its time reveals an account.
    pub(crate) fn request_recovery(
        &self,
        request: Request,
        address: IpAddr,
    ) -> Result<Value, AccountsError> {
        self.mailer()?;
        let delay_ms = self
            .limits
            .borrow_mut()
            .take_recovery(address, since_boot_ms());
        self.throttle(address, delay_ms)?;
        match self
            .recoveries
            .try_send(request.user.trim().to_ascii_lowercase())
        {
            Ok(()) => Ok(json!({})),
            Err(_) => Err(AccountsError::Throttled(60)),
        }
    }

    /// Serves the queue. The counters of the rate limits keep the process running meanwhile.
    pub(crate) async fn send_recovery_links(self: Rc<Self>, mut queue: Receiver<String>) {
        while let Some(name) = queue.recv().await {
            if let Err(error) = self.send_recovery_link(name).await {
                runtime::warn!("sent no recovery link: {error}");
            }
        }
    }

    async fn send_recovery_link(&self, name_or_email: String) -> Result<(), AccountsError> {
        let owner = find_by_email(&self.registry, &name_or_email).await;
        let name = owner
            .map_err(to_error)?
            .map_or(name_or_email, |user| user.name);
        let Some(account) = self.registry.account(&name).await? else {
            return Ok(());
        };
        if self
            .limits
            .borrow_mut()
            .take_mail("recovery", &name, since_boot_ms())
            > 0
        {
            return Ok(());
        }
        let Some((email, purpose)) = self.recovery_of(&account).await? else {
            runtime::info!("{name} cannot recover by email, and needs `user invite`");
            return Ok(());
        };
        let (mailer, token) = (
            self.mailer()?,
            self.tickets()
                .await?
                .issue(&purpose, MAIL_TICKET_MS, unix_ms()),
        );
        let link = mailer.link(&[("view", "invitation"), ("user", &name), ("token", &token)]);
        let text = format!(
            "Open this link to choose a new login for your account {name}. It works once, within an hour:\n\n{link}\n\nIf you did not ask for it, ignore this email. Your login has not changed.\n"
        );
        mailer.send(&email, "Recover your account", text).await?;
        runtime::info!("sent a recovery link to {name}");
        Ok(())
    }

    /// Whether the token comes from a recovery link that is still valid for this account.
    pub(crate) async fn is_recovery_token(
        &self,
        account: &Account,
        token: &str,
    ) -> Result<bool, AccountsError> {
        Ok(match self.recovery_of(account).await? {
            Some((_, purpose)) => self
                .tickets()
                .await?
                .verify(token, &purpose, MAIL_TICKET_MS, unix_ms())
                .is_some(),
            None => false,
        })
    }

    /// The user's address, unless an operator has set it.
    pub(crate) async fn self_chosen_email(
        &self,
        user: &str,
    ) -> Result<Option<String>, AccountsError> {
        let user = self.registry.ask(GetUser { user: user.into() }).await;
        let profile = Profile::read(&self.registry, &user.map_err(to_error)?).await;
        let profile = profile.map_err(to_error)?;
        Ok(profile.email.filter(|_| profile.own_changes > 0))
    }

    /// The recipient and the purpose of a link, which works once because its use changes the
    /// revision. `None` if access to the mailbox must not be enough: it would give a role, outlast
    /// an invitation, bypass the provider, or undo a recovery by an operator.
    async fn recovery_of(
        &self,
        account: &Account,
    ) -> Result<Option<(String, String)>, AccountsError> {
        let Account {
            user,
            revision,
            record,
            openid,
            ..
        } = account;
        let user = self
            .registry
            .ask(GetUser { user: user.clone() })
            .await
            .map_err(to_error)?;
        let has_only_provider =
            openid.is_some() && record.password.is_none() && record.passkeys.is_empty();
        // A restore raises the revision, so only the record shows that a login was ever set up.
        if user.suspended || user.role.is_some() || !record.is_stored || has_only_provider {
            return Ok(None);
        }
        let profile = Profile::read(&self.registry, &user)
            .await
            .map_err(to_error)?;
        if profile.own_changes > 0 && profile.email == record.suspect_email {
            return Ok(None);
        }
        Ok(profile.email.map(|email| {
            let purpose = format!("recovery {} {revision} {email}", user.id());
            (email, purpose)
        }))
    }
}
