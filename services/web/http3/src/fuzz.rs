//! Entry points for the fuzzer, and inputs for the tests: streams, and the first QUIC packets.
#![allow(clippy::unwrap_used, reason = "only tests call it")]

use crate::frames::Frames;
use crate::limits::HEAD_BYTES_MAX;
use crate::server_name::NameReader;
use crate::socket::initial_destination;
use bytes::{Bytes, BytesMut};
use futures_util::FutureExt;
use quinn_proto::crypto::rustls::QuicClientConfig;
use quinn_proto::{ClientConfig, Endpoint};
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::Semaphore;

/// The size to which a client pads its first datagrams (RFC 9000, 14.1).
const DATAGRAM_BYTES: usize = 1_200;
pub(crate) const ADDRESS: SocketAddr =
    SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 443);

/// The first byte selects a request stream, a control stream, or a client's first datagrams.
/// Returns whether the other bytes are accepted.
pub fn receive(bytes: &[u8]) -> bool {
    match bytes {
        [kind @ (0 | 1), stream @ ..] => {
            let Ok(chunks) = filtered(stream, *kind == 1) else {
                return false;
            };
            assert!(chunks.iter().all(|chunk| !chunk.is_empty()));
            // The filter passes only whole, valid frames, so a second pass changes nothing.
            assert_eq!(filtered(&chunks.concat(), *kind == 1), Ok(chunks));
            true
        }
        [2, datagrams @ ..] => {
            let datagrams = datagrams.chunks(DATAGRAM_BYTES);
            let initials = datagrams.filter(|one| initial_destination(one).is_some());
            let reader = NameReader::new().unwrap();
            reader
                .read(ADDRESS, initials.map(Into::into).collect())
                .is_some()
        }
        _ => false,
    }
}

/// One input of each kind.
pub fn seeds() -> Vec<Vec<u8>> {
    let datagrams = first_datagrams("site.example.org").into_iter().flatten();
    vec![
        b"\x00\x01\x02hi\x00\x00\x21\x01?\x00\x40\x03abc".into(),
        b"\x01\x00\x04\x02\x06\x10\x07\x02\x40\x01".into(),
        std::iter::once(2).chain(datagrams).collect(),
    ]
}

pub(crate) fn filtered(bytes: &[u8], is_unidirectional: bool) -> Result<Vec<Bytes>, ErrorKind> {
    let memory = Rc::new(Semaphore::new(HEAD_BYTES_MAX));
    let mut frames = Frames::new(bytes, memory, is_unidirectional);
    let next = || frames.next().now_or_never().unwrap().transpose();
    let all: io::Result<_> = std::iter::from_fn(next).collect();
    all.map_err(|error| error.kind())
}

/// The first datagrams of a client whose ClientHello needs two, as a browser's does.
pub(crate) fn first_datagrams(host: &str) -> Vec<BytesMut> {
    let provider = Arc::new(tls_records::crypto_provider());
    let mut tls = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(rustls::RootCertStore::empty())
        .with_no_client_auth();
    tls.alpn_protocols = vec![vec![b'x'; 250]; 5];
    let config = ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls).unwrap()));
    let (now, mut endpoint) = (
        Instant::now(),
        Endpoint::new(Arc::default(), None, false, None),
    );
    let (_, mut client) = endpoint.connect(now, config, ADDRESS, host).unwrap();
    let next = || {
        let mut datagram = Vec::new();
        let _ = client.poll_transmit(now, 1, &mut datagram)?;
        Some(BytesMut::from(datagram.as_slice()))
    };
    std::iter::from_fn(next).collect()
}
