//! The claims of domains, in the vault as `domain/USER/CREATED/DOMAIN`. The time at which the user
//! was created keeps a restore from giving a claim to another user of the same name. Claims without
//! a user are named `domain//DOMAIN`.

use crate::{caller, random, users, vault};
use console::Console;
use console::report::CommandError;
use protocol::metadata::{VaultEntry, VaultSecret, request};
use serde::{Deserialize, Serialize};

const PREFIX: &str = "domain/";
/// The beginning of every proof.
pub(super) const PROOF_PREFIX: &str = "trousseau-proof=";

/// One user's request to serve a site under a domain. Several users can claim the same domain.
#[derive(Serialize, Deserialize)]
pub(super) struct Claim {
    pub(super) user: Option<String>,
    pub(super) domain: String,
    /// The name of the site's bucket.
    pub(super) site: String,
    /// The text of the TXT record. It is random, so it proves nothing for another user, in another
    /// cluster, or after the claim is removed.
    pub(super) proof: String,
    #[serde(skip)]
    entry_name: String,
    #[serde(skip)]
    revision: u64,
}

async fn prefix_of(console: &Console, user: Option<&str>) -> Result<String, CommandError> {
    Ok(match user {
        Some(name) => format!(
            "{PREFIX}{name}/{}/",
            users::find(console, name).await?.created_ms
        ),
        None => format!("{PREFIX}/"),
    })
}

impl Claim {
    /// A claim that has no site yet.
    pub(super) async fn new(
        console: &Console,
        user: Option<String>,
        domain: &str,
    ) -> Result<Self, CommandError> {
        let token: [u8; 16] = random::bytes()?;
        Ok(Self {
            entry_name: prefix_of(console, user.as_deref()).await? + domain,
            user,
            domain: domain.into(),
            site: String::new(),
            proof: format!("{PROOF_PREFIX}{}", hex::encode(token)),
            revision: 0,
        })
    }

    /// The claims of a user; for `None`, those made without a user.
    pub(super) async fn of_user(
        console: &Console,
        user: Option<&str>,
    ) -> Result<Vec<Self>, CommandError> {
        Self::select(console, &prefix_of(console, user).await?, |_| true).await
    }

    /// The claims of all users that match `filter`.
    pub(super) async fn all(
        console: &Console,
        filter: impl Fn(&Self) -> bool,
    ) -> Result<Vec<Self>, CommandError> {
        Self::select(console, PREFIX, filter).await
    }

    /// Like [`Self::all`], but a user without a role sees only their own.
    pub(super) async fn visible(
        console: &Console,
        filter: impl Fn(&Self) -> bool,
    ) -> Result<Vec<Self>, CommandError> {
        let prefix = match caller::confined_user() {
            Some(user) => prefix_of(console, Some(&user)).await?,
            None => PREFIX.into(),
        };
        Self::select(console, &prefix, filter).await
    }

    async fn select(
        console: &Console,
        prefix: &str,
        filter: impl Fn(&Self) -> bool,
    ) -> Result<Vec<Self>, CommandError> {
        let mut found = Vec::new();
        vault::each(console, prefix, |entry| {
            let claim = serde_json::from_slice::<Self>(&entry.value)
                .ok()
                .filter(&filter);
            found.extend(claim.map(|claim| Self {
                entry_name: entry.name,
                revision: entry.revision,
                ..claim
            }));
        })
        .await?;
        Ok(found)
    }

    /// Stores the claim, unless it has changed since it was read.
    pub(super) async fn save(&self, console: &Console) -> Result<(), CommandError> {
        let entry = VaultEntry {
            name: self.entry_name.clone(),
            revision: self.revision,
            value: serde_json::json!(self).to_string().into_bytes(),
            due_ms: None,
            secret: VaultSecret::Plain(Vec::new()),
        };
        console.change(request::PutVaultEntry(entry)).await
    }

    pub(super) async fn delete(&self, console: &Console) -> Result<(), CommandError> {
        let (name, revision) = (self.entry_name.clone(), self.revision);
        console
            .change(request::DeleteVaultEntry { name, revision })
            .await
    }
}

/// Deletes the claims of a user who is about to be deleted.
pub(crate) async fn delete_claims_of(console: &Console, user: &str) -> Result<(), CommandError> {
    for claim in Claim::of_user(console, Some(user)).await? {
        claim.delete(console).await?;
    }
    Ok(())
}
