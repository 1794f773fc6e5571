//! setup: serves the setup page of an unconfigured appliance, and announces it by mDNS.
//!
//! Given: `https`, `http` (listeners), `mdns` (a UDP socket), `init` (a channel). It parses each
//! request into a [`calls::Call`] and passes it on to a [`Session`]. It does not know the setup
//! code, and cannot reach a disk. [`client`] is the other end, for `trousseau setup`.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

pub mod calls;
mod certificate;
pub mod client;
mod code;
mod guesses;
pub mod mdns;
mod server;
mod session;
#[cfg(test)]
mod tests;

pub use certificate::Certificate;
pub use code::Code;
pub use session::{Session, answer_call};

use runtime::{AsyncChannel, Given};
use serde::{Deserialize, Serialize};
use server::Server;
use std::cell::RefCell;
use std::io;
use std::net::Ipv4Addr;
use std::rc::Rc;
use tokio::net::{TcpListener, UdpSocket};
use tokio::task::{LocalSet, spawn_local};

/// The service's manifest, as TOML.
pub const MANIFEST: &str = include_str!("../manifest.toml");
/// The port of the page.
pub const HTTPS_PORT: u16 = 443;

/// Why the setup process exits.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The service did not get the grants in its manifest, or its supervisor has died.
    #[error(transparent)]
    Runtime(#[from] runtime::Error),
    /// A socket cannot be registered with the event loop.
    #[error("socket: {0}")]
    Socket(#[from] io::Error),
    /// The certificate or its key is invalid.
    #[error("certificate: {0}")]
    Certificate(#[from] rustls::Error),
}

/// The settings of the service. They are sent again when the addresses change.
#[derive(Serialize, Deserialize)]
pub struct Settings {
    /// The temporary host name, without `.local`.
    pub host: String,
    /// The addresses to announce.
    pub addresses: Vec<Ipv4Addr>,
    /// The session keeps it, so that a browser's exception outlasts a restart of this process.
    pub certificate: Certificate,
}

/// Takes the sockets, and serves until the supervisor requests a stop.
pub fn run(mut given: Given, settings: Settings) -> Result<(), Error> {
    let (https, http) = (given.listener("https")?, given.listener("http")?);
    let socket = std::net::UdpSocket::from(given.descriptor("mdns")?);
    let init = given.channel("init")?;
    let supervisor = given.finish()?;

    let tls = settings.certificate.server_config()?;
    LocalSet::new().block_on(&runtime::event_loop()?, async {
        let server = Server::new(tls, AsyncChannel::new(init)?);
        let https = spawn_local(server.clone().serve_https(TcpListener::from_std(https)?));
        spawn_local(server.clone().serve_http(TcpListener::from_std(http)?));
        let addresses = Rc::new(RefCell::new(settings.addresses));
        let socket = UdpSocket::from_std(socket)?;
        spawn_local(mdns::serve(socket, settings.host, addresses.clone()));
        supervisor.ready("")?;
        let update = |mut given: Given| {
            let parse = |text: &str| serde_json::from_str::<Settings>(text);
            let settings = given.parsed_with(manifests::ENCODED_SETTINGS, parse)?;
            addresses.replace(settings.addresses);
            Ok(())
        };
        runtime::supervise_with_updates(&supervisor, || true, update).await?;
        // New clients wait in the listen queue for the next process.
        https.abort();
        server.drain().await;
        Ok(())
    })
}
