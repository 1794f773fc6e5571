//! http3: serves HTTP/3 (RFC 9114) for web sites, by passing each request on to `web`.
//!
//! Given: `http3` (a UDP socket), `bus`. Serves: HTTP/3. Calls: `certificates`, `web`. It has no
//! door, and no access to S3, metadata or objects.
//!
//! How to read it: [`handshake`] accepts a client, after [`server_name`] has found its host in the
//! packets that [`socket`] has recorded. [`connection`] gives the client an HTTP/2 connection to
//! `web`, and [`request`] copies one request and its response. [`transport`] connects the libraries
//! for QUIC and HTTP/3, and [`frames`] limits what a client can make them buffer.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod connection;
mod frames;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod handshake;
mod limits;
mod request;
mod server_name;
mod socket;
mod transport;

use h3::error::Code;
use handshake::Acceptor;
use limits::CONNECTIONS_MAX;
use protocol::clients::{AltSvc, Clients};
use runtime::log::LimitWarning;
use runtime::{Given, Link};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tls_configs::Configs;
use tokio::sync::Semaphore;

/// The text of this service's manifest.
pub const MANIFEST: &str = include_str!("../manifest.toml");

/// How soon a restarted `web` advertises this service again.
const ADVERTISE_INTERVAL: Duration = Duration::from_secs(1);
/// The time allowed for notifying clients of a shutdown.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(200);

/// Takes the descriptors, and serves clients until the supervisor ends the process.
///
/// # Errors
/// A grant of its manifest is missing, or its supervisor has ended.
pub fn run(mut given: Given) -> Result<(), runtime::Error> {
    let (socket, bus) = (given.descriptor("http3")?, given.channel("bus")?);
    let supervisor = given.finish()?;
    runtime::run(bus, async |bus| {
        let configs = Configs::new(Rc::new(Link::new(bus.clone(), "certificates")));
        let acceptor = Rc::new(Acceptor::new(socket, configs).map_err(runtime::Error::Loop)?);
        let web = Rc::new(Link::new(bus.clone(), "web"));
        supervisor.ready("")?;
        tokio::select! {
            () = accept(&acceptor, &web) => {
                return Err(runtime::Error::Loop(std::io::Error::other("the UDP socket has failed")));
            }
            never = advertise(Link::new(bus, "web")) => match never {},
            stopped = runtime::supervise(&supervisor, || true) => stopped?,
        }
        let endpoint = &acceptor.endpoint;
        endpoint.close(transport::code(Code::H3_NO_ERROR.value()), b"");
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, endpoint.wait_idle()).await;
        Ok(())
    })
}

/// Serves each client in a separate task. A refused browser falls back to TCP.
async fn accept(acceptor: &Rc<Acceptor>, web: &Rc<Link<Clients>>) {
    let (permits, warning) = (
        Arc::new(Semaphore::new(CONNECTIONS_MAX)),
        LimitWarning::new(),
    );
    while let Some(incoming) = acceptor.next_client().await {
        let Ok(permit) = permits.clone().try_acquire_owned() else {
            warning.log(format_args!(
                "limit of {CONNECTIONS_MAX} connections reached: new clients use TCP"
            ));
            incoming.refuse();
            continue;
        };
        let (handshake, web) = (acceptor.clone().handshake(incoming), web.clone());
        tokio::task::spawn_local(async move {
            if let Some((quic, client)) = handshake.await {
                connection::serve(quic, client, &web).await;
            }
            drop(permit);
        });
    }
}

/// Keeps a connection to `web` open. While it is open, `web` sends `Alt-Svc`.
async fn advertise(web: Link<AltSvc>) -> ! {
    loop {
        let _ = web.client().await;
        tokio::time::sleep(ADVERTISE_INTERVAL).await;
    }
}
