//! The login rights of an installed application.

use crate::vault::{self, Registry};
use protocol::metadata::scope::members::APPLICATION_PREFIX;
use protocol::metadata::{MetadataError, VAULT_NAME_BYTES_MAX};
use serde::{Deserialize, Serialize};

/// The installer stores it under the application's name, which is also its client ID.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Application {
    /// The node of a local application; `None` for a replicated one.
    pub node: Option<String>,
    /// The address of its first site, for the members' home page.
    pub url: Option<String>,
    /// The groups of `--login`.
    pub login_groups: Vec<String>,
    /// The only URIs to which a code is sent.
    pub redirect_uris: Vec<String>,
    /// Whether it may redeem a code with PKCE alone, because it runs in the browser or on a phone.
    pub is_public: bool,
    /// The groups of `--ldap`.
    pub ldap_groups: Vec<String>,
    /// The [`Self::hash_secret`] of its secret. Tokens are valid only while it stays the same.
    pub secret_hash: String,
}

impl Application {
    /// `None` if no application of this name has a login right.
    pub async fn read(registry: &impl Registry, name: &str) -> Result<Option<Self>, MetadataError> {
        let name = format!("{APPLICATION_PREFIX}{name}");
        if name.len() > VAULT_NAME_BYTES_MAX || !name.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Ok(None);
        }
        Ok(vault::read(registry, &name).await?.0)
    }

    /// A fast hash is enough, because the secret is random.
    pub fn hash_secret(secret: &str) -> String {
        blake3::hash(secret.as_bytes()).to_string()
    }

    /// Compares in constant time.
    pub fn has_secret(&self, secret: &str) -> bool {
        let stored = blake3::Hash::from_hex(&self.secret_hash);
        stored.is_ok_and(|stored| stored == blake3::hash(secret.as_bytes()))
    }
}
