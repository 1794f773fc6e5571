//! accounts: checks the logins of users, and issues their sessions.
//!
//! Given: `door`, `bus`. Serves: [`Accounts`].

#![forbid(unsafe_code)]
#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

use protocol::accounts::{Accounts, AccountsAnswer, AccountsCall, AccountsError};
use protocol::bus::Accept;
use runtime::{Error, Given, Serve};
use serde::{Deserialize, Serialize};
use std::os::fd::OwnedFd;
use std::rc::Rc;

/// The service's manifest.
pub const MANIFEST: &str = include_str!("../manifest.toml");

/// The service's part of the node configuration.
#[derive(Serialize, Deserialize)]
pub struct Settings {
    /// `None`: the node has no `[oidc]`.
    pub provider: Option<ProviderSettings>,
    /// Whether the node bans addresses.
    pub has_netfilter: bool,
}

/// The OpenID Connect provider.
#[derive(Serialize, Deserialize)]
pub struct ProviderSettings {
    /// Its URL, exactly as in its tokens.
    pub issuer: String,
    /// This cluster's name at the provider.
    pub client_id: String,
    /// `None` for a public client.
    pub client_secret: Option<String>,
    /// The claim that names a new user.
    pub user_claim: String,
    /// Whether a login of an unknown subject creates a user.
    pub creates_users: bool,
    /// The quota of such a user in bytes; `None`: unlimited.
    pub quota_bytes: Option<u64>,
}

/// Takes the descriptors and answers calls.
///
/// # Errors
/// A grant of the manifest is missing, or the supervisor has exited.
pub fn run(mut given: Given, _: Settings) -> Result<(), Error> {
    let (door, bus) = (given.channel("door")?, given.channel("bus")?);
    given.setting("authorities")?;
    let supervisor = given.finish()?;
    runtime::run(bus, async |_| {
        supervisor.ready("")?;
        runtime::serve::<Accounts, _>(door, supervisor, Rc::new(Service)).await
    })
}

struct Service;

impl Serve<Accounts> for Service {
    type Session = ();

    fn connected(&self, _: Accept) {}

    async fn answer(
        &self,
        (): &(),
        _: AccountsCall,
        _: Vec<OwnedFd>,
    ) -> (Result<AccountsAnswer, AccountsError>, Vec<OwnedFd>) {
        let why = "this node has no login method".into();
        (Err(AccountsError::Unavailable(why)), Vec::new())
    }
}
