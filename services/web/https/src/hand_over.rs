//! Hands a connection over to the service that serves its host.

use crate::handshake::Session;
use protocol::clients::{Clients, Handover, Http2Client};
use protocol::tls::{SessionKeys, TlsVersion};
use runtime::{Bus, CallError, Link};
use s3_wire::hosts::{HostService, KnownHosts};
use std::cell::Cell;
use std::net::IpAddr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use tokio::net::TcpStream;

/// The maximum number of attempts to reach a service that is restarting.
const ATTEMPTS_MAX: u32 = 3;

/// The listener to which a client has connected.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Port {
    /// S3, web sites, and the web console under its own host name.
    Store,
    /// The web console, whose origin must not serve any bucket.
    Console,
    /// Another node's listener for S3 and web sites. The socket is one end of a socket pair.
    Forwarded,
    /// The issuer's port inside an installed server. This socket is one end of a pair, too.
    Issuer,
}

/// Links to the services that take over connections, and the kTLS support of this host.
pub(crate) struct HandOver {
    known: KnownHosts,
    s3: Link<Clients>,
    web: Link<Clients>,
    pages: Link<Clients>,
    /// Whether the kernel handles TLS records (kTLS); `None` if not tried yet.
    has_kernel_tls: Cell<Option<bool>>,
    /// Whether `web` last reported capacity for more HTTP/2 connections.
    has_room_for_http2: Cell<bool>,
}

impl HandOver {
    pub(crate) fn new(bus: &Bus, known: KnownHosts) -> Self {
        Self {
            known,
            s3: Link::new(bus.clone(), "s3-frontend"),
            web: Link::new(bus.clone(), "web"),
            pages: Link::new(bus.clone(), "pages"),
            has_kernel_tls: Cell::new(None),
            has_room_for_http2: Cell::new(true),
        }
    }

    /// Whether a client may choose HTTP/2. S3 clients gain nothing from it, and would lose
    /// sendfile(2) and their parallel connections.
    pub(crate) fn offers_http2(&self, host: &str, port: Port) -> bool {
        self.has_room_for_http2.get() && self.is_for_web(host, port)
    }

    fn is_for_web(&self, host: &str, port: Port) -> bool {
        matches!(port, Port::Store | Port::Forwarded)
            && matches!(self.known.service_of(host), HostService::Site(_))
    }

    /// Gives the connection to the service for its host, which serves it from then on.
    pub(crate) async fn transfer(
        &self,
        tcp: TcpStream,
        client: IpAddr,
        session: Session,
        port: Port,
    ) {
        let Ok(socket) = tcp.into_std().map(OwnedFd::from) else {
            return;
        };
        let is_for_web = self.is_for_web(&session.host, port);
        let service = match port {
            Port::Console | Port::Issuer => &self.pages,
            _ if self.known.is_console(&session.host) => &self.pages,
            _ if is_for_web => &self.web,
            _ => &self.s3,
        };
        let tls_version = Some(session.keys.seal.version);
        let is_in_kernel = match port {
            Port::Forwarded | Port::Issuer => Ok(false),
            _ => self.enable_ktls(socket.as_fd(), &session.keys),
        };
        let keys = match is_in_kernel {
            Ok(true) => None,
            Ok(false) => Some(session.keys),
            Err(()) => return,
        };
        let http2 = session.is_http2.then(|| Http2Client {
            host: Some(session.host.clone()),
            is_direct: port == Port::Store,
        });
        let call = Handover {
            client,
            keys,
            tls_version,
            http2,
        };
        for _ in 0..ATTEMPTS_MAX {
            let result = match service.client().await {
                Ok(service) => service.call(&call, &[socket.as_fd()]).await,
                Err(error) => Err(error),
            };
            match result {
                Ok((taken, _)) if is_for_web => {
                    return self.has_room_for_http2.set(taken.has_room_for_http2);
                }
                Ok(_) => return,
                Err(CallError::NotSent) => {}
                Err(error) => return runtime::warn!("{}: {error}", session.host),
            }
        }
    }

    /// Tries to enable kTLS, and returns whether the kernel now handles the connection's
    /// encryption. Fails if the attempt leaves the socket unusable.
    fn enable_ktls(&self, socket: BorrowedFd<'_>, keys: &SessionKeys) -> Result<bool, ()> {
        if keys.seal.version != TlsVersion::Tls13 || self.has_kernel_tls.get() == Some(false) {
            return Ok(false);
        }
        let Err(ktls_error) = tls_records::enable_kernel_tls(socket, keys) else {
            if self.has_kernel_tls.replace(Some(true)).is_none() {
                runtime::info!("using kernel TLS");
            }
            return Ok(true);
        };
        self.has_kernel_tls.set(Some(false));
        runtime::info!("kernel TLS is unavailable, using user-space TLS: {ktls_error}");
        // Only a failure of the first step leaves the socket usable.
        match ktls_error.step {
            "TCP_ULP" => Ok(false),
            _ => Err(()),
        }
    }
}
