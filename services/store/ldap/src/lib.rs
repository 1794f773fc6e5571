//! ldap: shows applications the members of their groups, as a read-only LDAP directory (RFC 4511).
//!
//! Given: `door`, `bus`. Serves: [`Port`]. Calls: metadata, accounts. The bus names the application
//! behind each connection, and that name alone decides what it sees. Nothing is cached. The
//! orchestrator starts the service for its first client, and it exits soon after the last one.
//!
//! A request passes through [`connection`], [`session`] and [`search`].

#![forbid(unsafe_code)]
#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod connection;
mod directory;
mod entry;
mod filter;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod limits;
mod name;
mod search;
mod session;
#[cfg(test)]
mod tests;
mod wire;

use directory::Links;
use limits::{APPLICATION_CONNECTIONS_MAX, CONNECTIONS_MAX, Client};
use protocol::bus::Accept;
use protocol::server_connections::Port;
use runtime::log::LimitWarning;
use runtime::{Given, IdleTimer, Serve};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::time::Duration;
use tokio::net::UnixStream;

/// The service's manifest.
pub const MANIFEST: &str = include_str!("../manifest.toml");

/// The process exits if it has no connection, and no client has connected for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

static REFUSED_CONNECTION: LimitWarning = LimitWarning::new();

/// Takes the descriptors, and answers requests until the service is idle.
///
/// # Errors
/// A grant of the manifest is missing, or the supervisor has exited.
pub fn run(mut given: Given) -> Result<(), runtime::Error> {
    let (door, bus) = (given.channel("door")?, given.channel("bus")?);
    let supervisor = given.finish()?;
    runtime::run(bus, async |bus| {
        let service = Rc::new(Service {
            links: Rc::new(Links::new(bus)),
            clients: RefCell::default(),
            idle: IdleTimer::new(IDLE_TIMEOUT),
        });
        supervisor.ready("")?;
        tokio::select! {
            biased;
            stopped = runtime::serve::<Port, _>(door, supervisor, service.clone()) => stopped,
            () = service.idle.wait(|| service.connections() > 0) => Ok(()),
        }
    })
}

struct Service {
    links: Rc<Links>,
    /// By the name of the application.
    clients: RefCell<BTreeMap<String, Rc<Client>>>,
    idle: IdleTimer,
}

impl Serve<Port> for Service {
    type Session = Rc<Client>;

    fn connected(&self, accept: Accept) -> Rc<Client> {
        self.idle.record_use();
        let mut clients = self.clients.borrow_mut();
        let client = clients.entry(accept.client);
        Rc::clone(client.or_insert_with_key(|name| Rc::new(Client::new(name))))
    }

    async fn answer(
        &self,
        client: &Rc<Client>,
        _: Option<String>,
        _: Vec<OwnedFd>,
    ) -> ((), Vec<OwnedFd>) {
        let socket = self.connect(client.clone()).inspect_err(|error| {
            let name = &client.name;
            REFUSED_CONNECTION.log(format_args!("refused a connection of {name}: {error}"));
        });
        ((), Vec::from_iter(socket))
    }
}

impl Service {
    /// Serves one end of a new socket pair, and returns the other.
    fn connect(&self, client: Rc<Client>) -> io::Result<OwnedFd> {
        if client.connections.get() >= APPLICATION_CONNECTIONS_MAX
            || self.connections() >= CONNECTIONS_MAX
        {
            return Err(io::Error::other("too many connections"));
        }
        let (ours, theirs) = UnixStream::pair()?;
        let links = self.links.clone();
        client.connections.set(client.connections.get() + 1);
        tokio::task::spawn_local(async move {
            // An error means that the application has hung up or timed out.
            let _ = connection::serve(ours, &client, &links).await;
            client.connections.set(client.connections.get() - 1);
        });
        Ok(theirs.into_std()?.into())
    }

    fn connections(&self) -> usize {
        let clients = self.clients.borrow();
        clients.values().map(|one| one.connections.get()).sum()
    }
}
