//! accounts: checks the logins of users, and issues their sessions.
//!
//! Given: `door`, `bus`. Serves: [`Accounts`]. Calls: metadata, for login records and sessions;
//! netfilter; the OpenID Connect provider. It cannot read an object or an access key, and a session
//! has only the rights of its user. The orchestrator starts it for its first client, and it exits
//! when it has no tickets, counts of failures or keys of the provider to remember.
//!
//! [`actions`] lists the requests of the web console, [`proofs`] checks credentials, and
//! [`web_identity`] serves STS.

#![forbid(unsafe_code)]
#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod actions;
mod device_passwords;
mod encoding;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod id_token;
mod imported_password;
mod limits;
mod mail;
mod methods;
mod password;
mod profile;
mod proofs;
mod provider;
mod public_key;
mod recovery;
mod registry;
mod sessions;
mod tickets;
mod transfer;
mod web_identity;
mod webauthn;

use limits::Limits;
use outside::Tls;
use protocol::accounts::{Accounts, AccountsAnswer, AccountsCall, AccountsError};
use protocol::bans::{self, Reason};
use protocol::bus::Accept;
use provider::Provider;
use registry::Registry;
use runtime::log::LimitWarning;
use runtime::{AbuseReports, Given, IdleTimer, Serve, since_boot_ms, unix_ms};
use serde::{Deserialize, Serialize};
use std::cell::{Cell, RefCell};
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::time::Duration;
use tickets::{TICKET_MS, Tickets};
use tokio::sync::{Mutex, OnceCell, mpsc};

/// The service's manifest.
pub const MANIFEST: &str = include_str!("../manifest.toml");

/// The process stays for at least this long after a call.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

static PROVIDER_FAILURE: LimitWarning = LimitWarning::new();

/// Why the service exits.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A grant of the manifest is missing, or the supervisor has exited.
    #[error(transparent)]
    Runtime(#[from] runtime::Error),
    /// TLS is unavailable.
    #[error("{0}")]
    Start(String),
}

/// The service's part of the node configuration.
#[derive(Serialize, Deserialize)]
pub struct Settings {
    /// `None`: the node has no `[oidc]`.
    pub provider: Option<ProviderSettings>,
    /// `console.url`, if the node has a mail relay.
    pub mail_url: Option<String>,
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
    /// Whether a confirmation needs a recent `auth_time`.
    pub requires_fresh_login: bool,
}

/// Takes the descriptors, and answers calls until the service is idle.
///
/// # Errors
/// See [`Error`]; the supervisor restarts the process.
pub fn run(mut given: Given, settings: Settings) -> Result<(), Error> {
    let (door, bus) = (given.channel("door")?, given.channel("bus")?);
    let tls = Tls::new(&given.setting("authorities")?);
    let tls = tls.map_err(|error| Error::Start(error.to_string()))?;
    let supervisor = given.finish()?;
    runtime::run(bus, async |bus| {
        let provider = settings.provider;
        let (recoveries, queue) = mpsc::channel(recovery::QUEUE_MAX);
        let service = Rc::new(Service {
            mailer: settings.mail_url.map(|console_url| mail::Mailer {
                bus: bus.clone(),
                console_url,
            }),
            recoveries,
            provider: provider.map(|settings| Provider::new(settings, bus.clone(), tls)),
            abuse: AbuseReports::new(settings.has_netfilter, &bus, bans::ABUSE),
            registry: Registry::new(bus),
            tickets: OnceCell::new(),
            limits: RefCell::default(),
            hashing: Mutex::default(),
            creating_parent: Mutex::default(),
            running_calls: Cell::new(0),
            idle: IdleTimer::new(IDLE_TIMEOUT),
        });
        tokio::task::spawn_local(service.clone().send_recovery_links(queue));
        supervisor.ready("")?;
        tokio::select! {
            biased;
            stopped = runtime::serve::<Accounts, _>(door, supervisor, service.clone()) => {
                stopped.map_err(Error::Runtime)
            }
            () = service.wait_until_idle() => Ok(()),
        }
    })
}

struct Service {
    registry: Registry,
    provider: Option<Provider>,
    mailer: Option<mail::Mailer>,
    /// The names and addresses for which a recovery link was requested.
    recoveries: mpsc::Sender<String>,
    abuse: AbuseReports,
    tickets: OnceCell<Tickets>,
    limits: RefCell<Limits>,
    /// Held during a password hash.
    hashing: Mutex<()>,
    /// Held while a session for STS is created.
    creating_parent: Mutex<()>,
    running_calls: Cell<usize>,
    idle: IdleTimer,
}

impl Serve<Accounts> for Service {
    type Session = ();

    fn connected(&self, _: Accept) {
        self.idle.record_use();
    }

    async fn answer(
        &self,
        (): &(),
        call: AccountsCall,
        _: Vec<OwnedFd>,
    ) -> (Result<AccountsAnswer, AccountsError>, Vec<OwnedFd>) {
        self.running_calls.set(self.running_calls.get() + 1);
        let answer = match call {
            AccountsCall::Login(request) => {
                let json = Box::pin(self.act(&request)).await;
                json.map(|json| AccountsAnswer::Json(json.to_string()))
            }
            AccountsCall::WebIdentity(request) => {
                let identity = Box::pin(self.web_identity(&request)).await;
                identity.map(AccountsAnswer::WebIdentity)
            }
            AccountsCall::CheckSession(body) => Box::pin(self.check_session(&body.0)).await,
            AccountsCall::CheckDevicePassword { user, password } => {
                Box::pin(self.check_device_password(&user, &password.0)).await
            }
        };
        if let Err(error @ AccountsError::Provider(_)) = &answer {
            PROVIDER_FAILURE.log(format_args!("{error}"));
        }
        self.running_calls.set(self.running_calls.get() - 1);
        self.idle.record_use();
        (answer, Vec::new())
    }
}

impl Service {
    /// Returns when an exit would lose nothing.
    async fn wait_until_idle(&self) {
        let end_ms = || self.limits.borrow().end_ms();
        let is_busy = || self.running_calls.get() > 0;
        self.idle.wait_past(end_ms, is_busy).await;
    }

    async fn tickets(&self) -> Result<&Tickets, AccountsError> {
        self.tickets
            .get_or_try_init(|| Tickets::load(&self.registry))
            .await
    }

    async fn issue_ticket(&self, purpose: &str) -> Result<String, AccountsError> {
        self.idle.stay_for(Duration::from_millis(TICKET_MS));
        Ok(self.tickets().await?.issue(purpose, TICKET_MS, unix_ms()))
    }

    /// The expiry of the ticket, if it is valid.
    async fn verify_ticket(
        &self,
        ticket: &str,
        purpose: &str,
    ) -> Result<Option<u64>, AccountsError> {
        Ok(self
            .tickets()
            .await?
            .verify(ticket, purpose, TICKET_MS, unix_ms()))
    }

    fn provider(&self) -> Result<&Provider, AccountsError> {
        let why = "this node has no OpenID Connect provider; see [oidc] in node.toml";
        let provider = self.provider.as_ref();
        let provider = provider.ok_or_else(|| AccountsError::Invalid(why.into()))?;
        self.idle.stay_for(provider::CACHE_DURATION);
        Ok(provider)
    }

    /// Refuses an address that has failed too often.
    fn admit(&self, address: IpAddr) -> Result<(), AccountsError> {
        let limits = self.limits.borrow();
        self.throttle(address, limits.address_delay_ms(address, since_boot_ms()))
    }

    /// Refuses an attempt that comes `delay_ms` too early.
    fn throttle(&self, address: IpAddr, delay_ms: u64) -> Result<(), AccountsError> {
        if delay_ms == 0 {
            return Ok(());
        }
        self.abuse.count(address, Reason::FailedLogins);
        Err(AccountsError::throttled(delay_ms))
    }

    /// Logs a failed login, and counts it for the rate limits and for bans.
    fn count_failure(&self, address: IpAddr, why: &str) {
        runtime::warn!("failed login from {address}: {why}");
        let mut limits = self.limits.borrow_mut();
        limits.count_failure(address, since_boot_ms());
        self.abuse.count(address, Reason::FailedLogins);
    }
}
