//! debug-ssh: runs the operator's commands over SSH for clients with an authorised key. It offers
//! no shell, program execution, forwarding or file access.
//!
//! Given: `bus`, `authorized-keys`, `host-key` (sealed memory files, read once); the listener `ssh`
//! comes from the bus. Serves: SSH clients. Calls: the `console` service, which executes every
//! command. An attacker who controls this process can send commands to that service and reports to
//! netfilter.
//!
//! One process serves all connections, for two reasons: the limits on unauthenticated connections
//! need shared counters, and a process per connection would let unauthenticated clients make the
//! supervisor spawn processes. Therefore the number of connections is limited
//! ([`connection_limits`]), as are the time and bytes that a connection may use before login
//! ([`login_guard`]). A crash ends all connections, but nothing else: commands are short, and init
//! restarts this process.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod command_line;
mod config_upload;
mod connection;
mod connection_limits;
mod console;
mod context_session;
mod interactive_session;
mod keys;
mod line_editor;
mod login;
mod login_guard;
mod server;
mod session_output;
mod system_upload;
#[cfg(test)]
mod tests;
mod user_import;

pub use keys::check_key;

use connection_limits::ConnectionLimits;
use console::Console;
use keys::AuthorizedKeys;
use runtime::{AbuseReports, CallError, Given};
use serde::{Deserialize, Serialize};
use server::Server;
use std::io;
use std::net::TcpListener;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The service's manifest, as TOML.
pub const MANIFEST: &str = include_str!("../manifest.toml");

/// How long a stop waits for running commands. The supervisor kills the process after 5 s.
const COMMANDS_TIMEOUT: Duration = Duration::from_secs(3);
/// The time for their responses to reach the clients.
const DELIVERY_TIME: Duration = Duration::from_secs(1);

/// Why debug-ssh exits.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Its descriptors or settings differ from its manifest, or its supervisor has exited.
    #[error(transparent)]
    Runtime(#[from] runtime::Error),
    /// The listener failed.
    #[error("listener: {0}")]
    Listener(io::Error),
    /// A memory file with keys could not be read.
    #[error("cannot read keys: {0}")]
    Keys(io::Error),
    /// The host key is not 64 hexadecimal digits.
    #[error("invalid ssh/host_key in the data directory; delete it to generate a new key")]
    HostKey,
    /// The bus did not grant the listener.
    #[error("the bus did not grant the listener: {0}")]
    Refused(CallError),
}

/// The service's part of the node configuration.
#[derive(Serialize, Deserialize)]
pub struct Settings {
    /// The node's name.
    pub node: String,
    /// Whether `netfilter` runs, so that addresses can be banned.
    pub has_netfilter: bool,
}

/// Takes the descriptors, reads the keys, and serves connections until the supervisor requests a
/// stop.
pub fn run(mut given: Given, settings: Settings) -> Result<(), Error> {
    let bus = given.channel("bus")?;
    let authorized = read(given.descriptor("authorized-keys")?)?;
    let host_key = read(given.descriptor("host-key")?)?;
    let supervisor = given.finish()?;

    let (authorized_keys, errors) = AuthorizedKeys::read(&String::from_utf8_lossy(&authorized));
    for error in errors {
        runtime::warn!("authorized keys: {error}");
    }
    let host_key = keys::host_key(&host_key).ok_or(Error::HostKey)?;
    let fingerprint = keys::fingerprint(host_key.public_key());
    let config = Arc::new(server::config(host_key));
    runtime::run(bus, async |bus| {
        let listener = bus.listen("ssh").await.map_err(Error::Refused)?;
        let listener = TcpListener::from(listener);
        listener.set_nonblocking(true).map_err(Error::Listener)?;
        let listener = tokio::net::TcpListener::from_std(listener).map_err(Error::Listener)?;
        let abuse = AbuseReports::new(settings.has_netfilter, &bus, protocol::bans::LOGINS);
        let keys = protocol::text::count(authorized_keys.len(), "authorised key");
        let server = Arc::new(Server {
            node: settings.node,
            authorized_keys,
            console: Console::new(bus),
            limits: Arc::new(ConnectionLimits::new(abuse)),
        });
        runtime::info!("host key {fingerprint}, {keys}");
        supervisor.ready(fingerprint)?;
        tokio::select! {
            // After a stop, new connections must wait for the next process, which has the new keys.
            biased;
            ended = runtime::supervise(&supervisor, || true) => ended.map_err(Error::Runtime),
            ended = server::serve(listener, config, server.clone()) => ended.map_err(Error::Listener),
        }?;
        // A session may have requested this shutdown, and may still be waiting for its response.
        let _ = timeout(COMMANDS_TIMEOUT, server.console.wait_until_idle()).await;
        sleep(DELIVERY_TIME).await;
        Ok(())
    })
}

/// Reads a memory file, of at most [`keys::FILE_BYTES_MAX`] bytes.
fn read(file: OwnedFd) -> Result<Vec<u8>, Error> {
    let mut bytes = vec![0; keys::FILE_BYTES_MAX];
    let count =
        rustix::io::pread(&file, &mut bytes, 0).map_err(|errno| Error::Keys(errno.into()))?;
    bytes.truncate(count);
    Ok(bytes)
}
