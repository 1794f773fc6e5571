//! Finds the host that a client names (SNI) before its handshake begins.
//!
//! rustls needs the certificate as soon as it has read the name, and cannot wait for `certificates`.
//! So a scratch endpoint reads copies of the client's first packets. It has no certificate, ends the
//! handshake before any key exchange, and sends nothing.

use bytes::BytesMut;
use quinn_proto::crypto::rustls::QuicServerConfig;
use quinn_proto::{DatagramEvent, Endpoint, EndpointConfig, ServerConfig};
use rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Instant;

pub(crate) struct NameReader {
    endpoint: Arc<EndpointConfig>,
    /// A configuration with which every handshake fails.
    pub(crate) server: ServerConfig,
    last_name: Arc<LastName>,
}

/// The name in the last ClientHello; empty if it had none.
#[derive(Debug, Default)]
struct LastName(Mutex<Option<String>>);

impl ResolvesServerCert for LastName {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        *self.0.lock().ok()? = Some(hello.server_name().unwrap_or_default().to_ascii_lowercase());
        None
    }
}

impl NameReader {
    pub(crate) fn new() -> io::Result<Self> {
        let last_name = Arc::new(LastName::default());
        let provider = Arc::new(tls_records::crypto_provider());
        let mut tls = rustls::ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(io::Error::other)?
            .with_no_client_auth()
            .with_cert_resolver(last_name.clone());
        tls.session_storage = Arc::new(NoServerSessionStorage {});
        let crypto = QuicServerConfig::try_from(tls).map_err(io::Error::other)?;
        Ok(Self {
            endpoint: Arc::default(),
            server: ServerConfig::with_crypto(Arc::new(crypto)),
            last_name,
        })
    }

    /// The name in the ClientHello that `datagrams` carry, in lower case. Empty if it has none, and
    /// `None` if the ClientHello is incomplete or invalid.
    pub(crate) fn read(&self, client: SocketAddr, datagrams: Vec<BytesMut>) -> Option<String> {
        let server = Some(Arc::new(self.server.clone()));
        let mut endpoint = Endpoint::new(self.endpoint.clone(), server, false, None);
        let (now, mut unsent, mut connection) = (Instant::now(), Vec::new(), None);
        for datagram in datagrams {
            match endpoint.handle(now, client, None, None, datagram, &mut unsent) {
                Some(DatagramEvent::NewConnection(incoming)) => {
                    connection = endpoint.accept(incoming, now, &mut unsent, None).ok();
                }
                Some(DatagramEvent::ConnectionEvent(_, event)) => {
                    if let Some((_, connection)) = &mut connection {
                        connection.handle_event(event);
                    }
                }
                Some(DatagramEvent::Response(_)) | None => {}
            }
            unsent.clear();
        }
        self.last_name.0.lock().ok()?.take()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
    use super::*;
    use crate::fuzz::{ADDRESS, first_datagrams};

    #[test]
    fn name_is_read_from_datagrams_in_any_order() {
        let (reader, both) = (
            NameReader::new().unwrap(),
            first_datagrams("Site.example.org"),
        );
        assert_eq!(both.len(), 2);
        let read = |order: &[usize]| {
            reader.read(ADDRESS, order.iter().map(|at| both[*at].clone()).collect())
        };
        for complete in [&[0, 1][..], &[1, 0], &[0, 0, 1]] {
            assert_eq!(read(complete).unwrap(), "site.example.org");
        }
        assert_eq!((read(&[0]), read(&[1])), (None, None));
        assert_eq!(
            reader.read(ADDRESS, first_datagrams("192.0.2.1")).unwrap(),
            ""
        );
    }
}
