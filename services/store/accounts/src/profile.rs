//! Lets users change their display name, and their email address through a link that is sent there.

use crate::Service;
use crate::actions::parse;
use crate::proofs::link_expired;
use crate::registry::to_error;
use crate::sessions::Signed;
use crate::tickets::MAIL_TICKET_MS;
use members::profile::{Change, parse_display_name, parse_email};
use members::{Profile, Registry as _};
use protocol::accounts::AccountsError;
use protocol::message;
use protocol::metadata::request::GetUser;
use protocol::metadata::{MetadataError, User};
use runtime::{since_boot_ms, unix_ms};
use serde::Deserialize;
use serde_json::{Value, json};
use std::net::IpAddr;

/// Each address stays reserved, so a user cannot have any number of them.
const EMAIL_CHANGES_MAX: u8 = 10;

#[derive(Deserialize)]
struct NewName {
    display_name: String,
}

#[derive(Deserialize)]
struct NewEmail {
    confirmation: String,
    email: String,
}

#[derive(Deserialize)]
struct EmailProof {
    email: String,
    token: String,
}

impl Service {
    /// Also a link needs the user's session. Otherwise another person who opens it would give the user
    /// their address.
    pub(crate) async fn change_profile(
        &self,
        action: &str,
        signed: Signed,
        address: IpAddr,
    ) -> Result<Value, AccountsError> {
        let user = self.signer(action, &signed).await?.user;
        let user = self
            .registry
            .ask(GetUser { user })
            .await
            .map_err(to_error)?;
        let (session, body) = (&signed.access_key, signed.request.as_bytes());
        Ok(json!(match action {
            "set-display-name" => self.set_display_name(&user, parse(body)?).await?,
            "request-email" =>
                self.request_email(&user, session, parse(body)?, address)
                    .await?,
            _ => self.confirm_email(&user, parse(body)?).await?,
        }))
    }

    async fn set_display_name(&self, user: &User, new: NewName) -> Result<Profile, AccountsError> {
        let name = parse_display_name(&new.display_name)
            .map_err(|why| AccountsError::Invalid(why.into()))?;
        let change = Change {
            display_name: Some(name),
            ..Change::default()
        };
        change.store(&self.registry, user).await.map_err(to_error)
    }

    /// The address can recover the account, so it needs a confirmation like a login method. The
    /// response does not tell whether another user has it.
    async fn request_email(
        &self,
        user: &User,
        session: &str,
        new: NewEmail,
        address: IpAddr,
    ) -> Result<Profile, AccountsError> {
        let (mailer, name) = (self.mailer()?, &user.name);
        self.check_confirmation(session, &new.confirmation).await?;
        let Some(email) = parse_email(&new.email).ok().filter(|one| !one.is_empty()) else {
            return Err(AccountsError::Invalid(message!(
                "invalid-email",
                "this email address is not valid"
            )));
        };
        let delay_ms = self
            .limits
            .borrow_mut()
            .take_mail("address", name, since_boot_ms());
        self.throttle(address, delay_ms)?;
        let profile = Profile::read(&self.registry, user)
            .await
            .map_err(to_error)?;
        if profile.own_changes >= EMAIL_CHANGES_MAX {
            return Err(AccountsError::Denied(message!(
                "too-many-addresses",
                "you have changed your address too often; ask an operator"
            )));
        }
        let token = self.tickets().await?.issue(
            &purpose(user, &profile, &email),
            MAIL_TICKET_MS,
            unix_ms(),
        );
        let link = mailer.link(&[
            ("view", "confirm-email"),
            ("email", &email),
            ("token", &token),
        ]);
        let text = format!(
            "Open this link within an hour, and log in as {name}, to use this address for that account:\n\n{link}\n\nIf the account is not yours, ignore this email, and give the link to nobody.\n"
        );
        mailer
            .send(&email, "Confirm your email address", text)
            .await?;
        Ok(profile)
    }

    async fn confirm_email(
        &self,
        user: &User,
        EmailProof { email, token }: EmailProof,
    ) -> Result<Profile, AccountsError> {
        let old = Profile::read(&self.registry, user)
            .await
            .map_err(to_error)?;
        if old.email.as_ref() == Some(&email) {
            return Ok(old);
        }
        if self
            .tickets()
            .await?
            .verify(
                &token,
                &purpose(user, &old, &email),
                MAIL_TICKET_MS,
                unix_ms(),
            )
            .is_none()
        {
            return Err(link_expired());
        }
        let change = Change {
            email: Some(email.clone()),
            is_by_user: true,
            ..Change::default()
        };
        let new = change
            .store(&self.registry, user)
            .await
            .map_err(|error| match error {
                MetadataError::UserExists => AccountsError::Denied(message!(
                    "email-taken",
                    "another user has or had this address; ask an operator"
                )),
                error => to_error(error),
            })?;
        let name = &user.name;
        runtime::info!("{name} confirmed a new email address");
        if let Some((mailer, previous)) = self.mailer.as_ref().zip(old.email) {
            let text = format!(
                "Your account {name} at {} now has the address {email}.\n\nIf you did not change it, tell an operator at once.\n",
                mailer.console_url
            );
            // The old mailbox may be gone, and a failure is logged.
            let _ = mailer
                .send(&previous, "Your email address has changed", text)
                .await;
        }
        Ok(new)
    }
}

/// A link is valid only while the user has the address that it replaces.
fn purpose(user: &User, current: &Profile, email: &str) -> String {
    let current = current.email.as_deref().unwrap_or_default();
    format!("email {} {current} {email}", user.id())
}
