//! identity: logs users in to applications with OpenID Connect, and to sites that require a login.
//!
//! Given: `door`, `bus`. Serves: [`Identity`]. Calls: metadata, for users, its keys and the redeemed
//! codes; accounts, to verify a session's signature. It cannot read an object, a secret key or a
//! password hash, and cannot create a session. Each step of a login works on any node.
//!
//! A login begins in [`authorization`] or [`sites`], continues in [`approval`], and ends in
//! [`tokens`] or [`sites`]. See `docs/internals/identity.md`.

#![forbid(unsafe_code)]
#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod approval;
mod authorization;
mod endpoints;
mod form;
#[cfg(feature = "fuzz")]
pub mod fuzz;
mod grants;
mod keys;
mod login;
mod sealing;
mod sites;
mod tokens;

use keys::KeyCache;
use protocol::accounts::{self, Accounts, AccountsError};
use protocol::bus::Accept;
use protocol::identity::{Identity, IdentityAnswer, IdentityCall};
use protocol::metadata::{Metadata, MetadataError, scope};
pub use runtime::Error;
use runtime::{Given, IdleTimer, Link, Rate, RateLimit, Serve, since_boot_ms};
use serde::{Deserialize, Serialize};
use std::cell::RefCell;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::time::Duration;

/// The service's manifest.
pub const MANIFEST: &str = include_str!("../manifest.toml");

const MINUTE_MS: u64 = 60_000;
/// Longer than any call, and than the period of the rate limit.
const IDLE_TIMEOUT: Duration = Duration::from_secs(90);
/// For each address outside the cluster, and for each user of an application.
const REQUESTS: Rate = Rate::per_period(600, MINUTE_MS);

/// The service's part of the node configuration.
#[derive(Serialize, Deserialize)]
pub struct Settings {
    /// `console.url`, without a final slash.
    pub issuer: String,
}

/// Takes the descriptors, and answers calls until the service is idle.
///
/// # Errors
/// See [`Error`]; the supervisor restarts the process.
pub fn run(mut given: Given, settings: Settings) -> Result<(), Error> {
    let (door, bus) = (given.channel("door")?, given.channel("bus")?);
    let supervisor = given.finish()?;
    runtime::run(bus, async |bus| {
        let service = Rc::new(Service {
            issuer: settings.issuer,
            accounts: Link::in_scope(bus.clone(), accounts::SERVICE, accounts::SESSION_CHECKS),
            registry: Link::in_scope(bus, "metadata", scope::IDENTITY),
            keys: KeyCache::default(),
            requests: RefCell::default(),
            idle: IdleTimer::new(IDLE_TIMEOUT),
        });
        supervisor.ready("")?;
        tokio::select! {
            biased;
            stopped = runtime::serve::<Identity, _>(door, supervisor, service.clone()) => stopped,
            () = service.idle.wait(|| false) => Ok(()),
        }
    })
}

struct Service {
    issuer: String,
    registry: Link<Metadata>,
    accounts: Link<Accounts>,
    keys: KeyCache,
    requests: RefCell<RateLimit>,
    idle: IdleTimer,
}

impl Serve<Identity> for Service {
    type Session = ();

    fn connected(&self, _: Accept) {}

    async fn answer(
        &self,
        (): &(),
        call: IdentityCall,
        _: Vec<OwnedFd>,
    ) -> (Result<IdentityAnswer, AccountsError>, Vec<OwnedFd>) {
        self.idle.record_use();
        (Box::pin(self.dispatch(call)).await, Vec::new())
    }
}

impl Service {
    async fn dispatch(&self, call: IdentityCall) -> Result<IdentityAnswer, AccountsError> {
        match call {
            IdentityCall::Endpoint(request) => self.respond(&request).await,
            IdentityCall::BeginSiteLogin {
                site,
                target,
                nonce,
            } => self.begin_site_login(site, target, nonce.0).await,
            IdentityCall::FinishSiteLogin { site, code, nonce } => {
                self.finish_site_login(&site, &code.0, &nonce.0).await
            }
            IdentityCall::CheckSiteCookie { site, cookie } => {
                self.check_site_cookie(&site, &cookie.0).await
            }
        }
    }

    /// Counts a request against the rate limit.
    fn admit(&self, client: &str) -> Result<(), AccountsError> {
        let mut requests = self.requests.borrow_mut();
        let admitted = requests.admit(client.into(), REQUESTS, since_boot_ms());
        admitted.map_err(AccountsError::throttled)
    }
}

fn unavailable(error: MetadataError) -> AccountsError {
    AccountsError::Unavailable(error.message())
}
