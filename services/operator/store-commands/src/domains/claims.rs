//! The claims of domains, in the vault as `domain/USER/CREATED/DOMAIN`. The time at which the user
//! was created keeps a restore from giving a claim to another user of the same name. Claims without
//! a user are named `domain//DOMAIN`. A domain that does not fit in the name is replaced by its hash.

use crate::access_keys::authorize;
use crate::{users, vault};
use console::report::CommandError;
use console::{Caller, Console};
use protocol::metadata::{
    Bucket, MetadataError, User, VAULT_NAME_BYTES_MAX, VaultEntry, VaultSecret, request, user_id,
};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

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
    /// In an operator's claim: the permanent ID of the user for whose site the proof was issued.
    site_owner: Option<String>,
    #[serde(skip)]
    entry_name: String,
    #[serde(skip)]
    revision: u64,
}

fn user_prefix(user: &User) -> String {
    format!("{PREFIX}{}/{}/", user.name, user.created_ms)
}

async fn prefix_of(console: &Console, user: Option<&str>) -> Result<String, CommandError> {
    Ok(match user {
        Some(name) => user_prefix(&users::find(console, name).await?),
        None => format!("{PREFIX}/"),
    })
}

fn entry_name(prefix: String, domain: &str) -> String {
    match prefix.len() + domain.len() <= VAULT_NAME_BYTES_MAX {
        true => prefix + domain,
        false => prefix + &hex::encode(Sha256::digest(domain)),
    }
}

fn new_proof() -> Result<String, CommandError> {
    let token: [u8; 16] = runtime::random();
    Ok(format!("{PROOF_PREFIX}{}", hex::encode(token)))
}

async fn owner_of(console: &Console, site: &Bucket) -> Result<Option<String>, CommandError> {
    Ok(match site.owning_user() {
        Some(name) => Some(users::find(console, name).await?.id()),
        None => None,
    })
}

impl Claim {
    /// A claim that has no site yet.
    pub(super) async fn new(
        console: &Console,
        user: Option<String>,
        domain: &str,
    ) -> Result<Self, CommandError> {
        Ok(Self {
            entry_name: entry_name(prefix_of(console, user.as_deref()).await?, domain),
            user,
            domain: domain.into(),
            site: String::new(),
            proof: new_proof()?,
            site_owner: None,
            revision: 0,
        })
    }

    /// Points the claim to a site, and stores it. A proof that an operator has issued for one
    /// user's site is replaced if this site has another owner.
    pub(super) async fn assign(
        &mut self,
        console: &Console,
        caller: &Caller,
        site: &Bucket,
    ) -> Result<(), CommandError> {
        if caller.is_operator() {
            let owner = owner_of(console, site).await?;
            if self.site_owner.is_some() && self.site_owner != owner {
                self.proof = new_proof()?;
            }
            self.site_owner = owner;
        } else {
            self.site_owner = None;
        }
        self.site.clone_from(&site.name);
        self.save(console).await
    }

    /// Whether the proof belongs to someone other than those who now manage the site: the names of
    /// the user and of the site may have been reused.
    pub(super) async fn is_orphaned(&self, console: &Console) -> Result<bool, CommandError> {
        if let Some(name) = &self.user {
            let user = match console.read(request::GetUser { user: name.clone() }).await {
                Err(CommandError::Metadata(MetadataError::NoSuchUser)) => return Ok(true),
                user => user?,
            };
            if !self.entry_name.starts_with(&user_prefix(&user)) {
                return Ok(true);
            }
            if self.site_owner.is_none() && user.role.is_none() && !user.suspended {
                let found = authorize(console, Some(&user_id(name)), Some(&self.site)).await?;
                return Ok(found.bucket.is_some() && !found.rights.owner);
            }
        }
        Ok(match super::holder_of(console, &self.site).await? {
            Some(site) if self.site_owner.is_some() => {
                self.site_owner != owner_of(console, &site).await?
            }
            _ => false,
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
        caller: &Caller,
        filter: impl Fn(&Self) -> bool,
    ) -> Result<Vec<Self>, CommandError> {
        let prefix = match caller.confined_user()? {
            Some(user) => prefix_of(console, Some(user)).await?,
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
    async fn save(&self, console: &Console) -> Result<(), CommandError> {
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
