//! Performs TLS handshakes for installed servers, whatever application protocol they use.

use crate::{Shared, handshake};
use protocol::bus::Accept;
use protocol::handshakes::Handshakes;
use protocol::tls::SessionKeys;
use runtime::Serve;
use s3_wire::hosts::{HostService, KnownHosts, is_public};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use tls_configs::Purpose;
use tokio::net::TcpStream;

pub(crate) struct ServerPorts {
    pub(crate) shared: Rc<Shared>,
    pub(crate) known: KnownHosts,
    /// See [`crate::Settings::tls_sites`].
    pub(crate) sites: RefCell<BTreeMap<String, String>>,
}

impl ServerPorts {
    async fn complete_handshake(&self, server: &str, socket: OwnedFd) -> Option<SessionKeys> {
        let site = self.sites.borrow().get(server)?.clone();
        let mut tcp = TcpStream::from_std(socket.into()).ok()?;
        let hello = handshake::read_hello(&mut tcp).await.ok()?;
        let host = hello.name().or_else(|| self.default_host(&site))?;
        if self.known.service_of(&host) != HostService::Site(site) {
            handshake::refuse_host(&mut tcp).await.ok()?;
            return None;
        }
        let session = handshake::accept(
            &mut tcp,
            hello,
            host,
            Purpose::ServerPort,
            &self.shared.configs,
        )
        .await;
        Some(session.ok()??.keys)
    }

    /// The host for a client that sends no SNI, as some mail programs do.
    fn default_host(&self, site: &str) -> Option<String> {
        match is_public(site) {
            true => Some(site.into()),
            false => Some(format!("{site}.{}", self.known.sites.first()?)),
        }
    }
}

impl Serve<Handshakes> for ServerPorts {
    /// The name of the server.
    type Session = String;

    fn connected(&self, accept: Accept) -> String {
        accept.client
    }

    async fn answer(
        &self,
        server: &String,
        (): (),
        mut sockets: Vec<OwnedFd>,
    ) -> (Option<SessionKeys>, Vec<OwnedFd>) {
        let keys = match sockets.pop() {
            Some(socket) => self.complete_handshake(server, socket).await,
            None => None,
        };
        (keys, Vec::new())
    }
}
