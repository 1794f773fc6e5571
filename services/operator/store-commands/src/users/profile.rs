//! `user set`, and the profiles in the output of other commands.

use super::find;
use console::Console;
use console::report::{Answer, CommandError, done};
use members::profile::{Change, email_owner, parse_display_name, parse_email};
use members::{Profile, Registry, vault};
use protocol::message;
use protocol::metadata::scope::members::PROFILE_PREFIX;
use protocol::metadata::{MetadataError, User, request};
use serde_json::json;
use std::collections::BTreeMap;

#[derive(clap::Args)]
#[group(skip)]
pub(crate) struct Options {
    /// The name that applications show; "" removes it.
    #[arg(long, value_name = "TEXT", value_parser = parse_display_name)]
    display_name: Option<String>,
    /// The email address, which counts as verified; "" removes it.
    #[arg(long, value_name = "ADDRESS", value_parser = parse_email)]
    email: Option<String>,
    /// Take the address from the user who has or had it. Applications may then give this user the
    /// other's account.
    #[arg(long, requires = "email")]
    reassign_email: bool,
}

impl Options {
    fn is_empty(&self) -> bool {
        self.display_name.is_none() && self.email.is_none()
    }

    pub(super) fn address(&self) -> Option<&str> {
        self.email.as_deref().filter(|one| !one.is_empty())
    }

    /// Checks the options for a user who need not exist yet. Returns the name of the user who loses
    /// the address.
    pub(super) async fn check(
        &self,
        console: &Console,
        name: &str,
    ) -> Result<Option<String>, CommandError> {
        if !self.is_empty() {
            require_release(console).await?;
        }
        let Some(address) = self.address() else {
            return Ok(None);
        };
        let id = match console.ask(request::GetUser { user: name.into() }).await {
            Err(MetadataError::NoSuchUser) => None,
            user => Some(user?.id()),
        };
        let owner = email_owner(console, address).await?;
        match owner
            .filter(|owner| Some(&owner.id) != id.as_ref())
            .map(|owner| owner.user)
        {
            Some(owner) if !self.reassign_email => Err(CommandError::Coded(message!(
                "email-reserved",
                "{address} is reserved for the current or deleted user {owner}. Applications may give its next owner that user's account; --reassign-email accepts this",
                address,
                owner
            ))),
            owner => Ok(owner),
        }
    }

    pub(super) async fn store(
        &self,
        console: &Console,
        user: &User,
    ) -> Result<Profile, MetadataError> {
        let change = Change {
            display_name: self.display_name.clone(),
            email: self.email.clone(),
            reassigns: self.reassign_email,
            is_by_user: false,
        };
        change.store(console, user).await
    }
}

pub(super) async fn require_release(console: &Console) -> Result<(), CommandError> {
    match crate::site_owners::member_before_0_4(console).await? {
        Some(node) => Err(CommandError::Coded(message!(
            "needs-upgrade",
            "nodes before release 0.4 do not support this: upgrade {node} first",
            node
        ))),
        None => Ok(()),
    }
}

pub(super) async fn set(console: &Console, name: &str, options: &Options) -> Answer {
    if options.is_empty() {
        return Err(CommandError::Usage(
            "expected --display-name or --email".into(),
        ));
    }
    let user = find(console, name).await?;
    let previous = options.check(console, name).await?;
    let Profile {
        display_name,
        email,
        ..
    } = options.store(console, &user).await?;
    let [shown_name, shown_email] =
        [&display_name, &email].map(|one| one.as_deref().unwrap_or("none"));
    let mut text =
        format!("Updated user {name} (display name: {shown_name}, email: {shown_email}).");
    text.extend(
        previous
            .iter()
            .map(|owner| format!(" The address was taken from user {owner}.")),
    );
    done(
        text,
        json!({"user": name, "display_name": display_name, "email": email, "reassigned_from": previous}),
    )
}

/// All stored profiles, by the user's ID.
pub(crate) async fn all(console: &Console) -> Result<BTreeMap<String, Profile>, MetadataError> {
    vault::list(console, PROFILE_PREFIX)
        .await
        .map(BTreeMap::from_iter)
}

/// The profile of each of these users.
pub(super) async fn of_users(
    console: &Console,
    users: &[User],
) -> Result<Vec<Profile>, CommandError> {
    let names = users.iter().map(|user| members::profile::entry(&user.id()));
    let requests = names.map(|name| request::VaultEntry { name });
    let decode = |entry: Option<_>| entry.as_ref().map(vault::decode);
    let found = crate::lookups::read(console, requests, decode).await?;
    let profiles = found.into_iter();
    profiles
        .map(|one| Ok(one.transpose()?.unwrap_or_default()))
        .collect()
}
