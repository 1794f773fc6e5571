//! The QUIC endpoint, and the handshake with a client.

use crate::limits::{
    EARLY_BYTES_MAX, HEAD_TIMEOUT, IDLE_TIMEOUT_MS, INITIALS_MAX, RECEIVE_WINDOW_BYTES,
    SEND_WINDOW_BYTES, STREAMS_MAX, UNI_STREAMS_MAX, UNVALIDATED_MAX,
};
use crate::server_name::NameReader;
use crate::socket::Socket;
use quinn::crypto::rustls::QuicServerConfig;
use quinn::{
    Connection, Endpoint, EndpointConfig, Incoming, ServerConfig, TokioRuntime, TransportConfig,
    VarInt,
};
use std::cell::Cell;
use std::io;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::Arc;
use tls_configs::{Configs, Purpose};

/// The maximum number of datagrams for a ClientHello, including retransmissions. Most need two.
const HELLO_DATAGRAMS_MAX: usize = 16;

pub(crate) struct Acceptor {
    pub(crate) endpoint: Endpoint,
    socket: Arc<Socket>,
    names: NameReader,
    configs: Configs,
    /// The configuration of all connections, without a certificate.
    base: ServerConfig,
    /// The number of handshakes in progress.
    handshakes: Cell<usize>,
}

impl Acceptor {
    pub(crate) fn new(socket: OwnedFd, configs: Configs) -> io::Result<Self> {
        let (socket, names) = (Arc::new(Socket::new(socket)?), NameReader::new()?);
        let mut transport = TransportConfig::default();
        transport
            .max_concurrent_bidi_streams(STREAMS_MAX.into())
            .max_concurrent_uni_streams(UNI_STREAMS_MAX.into())
            .max_idle_timeout(Some(VarInt::from(IDLE_TIMEOUT_MS).into()))
            .receive_window(RECEIVE_WINDOW_BYTES.into())
            .stream_receive_window((RECEIVE_WINDOW_BYTES / 2).into())
            .send_window(SEND_WINDOW_BYTES.into())
            .datagram_receive_buffer_size(None);
        let mut base = names.server.clone();
        base.transport_config(Arc::new(transport))
            .max_incoming(INITIALS_MAX)
            .incoming_buffer_size(EARLY_BYTES_MAX)
            .incoming_buffer_size_total(EARLY_BYTES_MAX * UNVALIDATED_MAX as u64);
        let (config, server) = (EndpointConfig::default(), Some(base.clone()));
        let runtime = Arc::new(TokioRuntime);
        Ok(Self {
            endpoint: Endpoint::new_with_abstract_socket(config, server, socket.clone(), runtime)?,
            socket,
            names,
            configs,
            base,
            handshakes: Cell::new(0),
        })
    }

    /// The next client that may begin a handshake. `None` if the socket has failed.
    pub(crate) async fn next_client(&self) -> Option<Incoming> {
        loop {
            let incoming = self.endpoint.accept().await?;
            if incoming.remote_address_validated() || self.handshakes.get() < UNVALIDATED_MAX {
                return Some(incoming);
            }
            let _ = incoming.retry();
        }
    }

    /// Returns the connection, and the client's address, which the handshake has validated. The
    /// handshake is counted immediately, before the future is polled, so that a burst cannot exceed
    /// the limit.
    pub(crate) fn handshake(
        self: Rc<Self>,
        incoming: Incoming,
    ) -> impl Future<Output = Option<(Connection, IpAddr)>> {
        self.handshakes.update(|count| count + 1);
        async move {
            let client = incoming.remote_address().ip();
            let connection = tokio::time::timeout(HEAD_TIMEOUT, self.complete(incoming)).await;
            self.handshakes.update(|count| count - 1);
            Some((connection.ok()??, client))
        }
    }

    /// Completes the handshake. Returning early drops `incoming`, which refuses the client.
    async fn complete(&self, incoming: Incoming) -> Option<Connection> {
        // A client that sends no SNI has connected by IP address, where only S3 is served.
        let host = self
            .host_of(&incoming)
            .await
            .filter(|host| !host.is_empty())?;
        let tls = self.configs.find(&host, Purpose::Http3).await.ok()??;
        let mut config = self.base.clone();
        config.crypto = Arc::new(QuicServerConfig::try_from(tls).ok()?);
        incoming.accept_with(Arc::new(config)).ok()?.await.ok()
    }

    /// Waits until the ClientHello is complete, and returns its SNI name.
    async fn host_of(&self, incoming: &Incoming) -> Option<String> {
        let (client, mut tried) = (incoming.remote_address(), 0);
        loop {
            let arrival = self.socket.on_initial.notified();
            let datagrams = self.socket.initials_of(client, &incoming.orig_dst_cid());
            if !(1..=HELLO_DATAGRAMS_MAX).contains(&datagrams.len()) {
                return None;
            }
            if datagrams.len() > tried {
                tried = datagrams.len();
                if let Some(host) = self.names.read(client, datagrams) {
                    return Some(host);
                }
            }
            arrival.await;
        }
    }
}
