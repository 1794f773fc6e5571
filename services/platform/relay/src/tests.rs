//! Tests of the relay with rustls as the other node, because the two must be compatible.
#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a panic is how a test fails"
)]

use protocol::Channel;
use protocol::bus::{Accept, Door, Origin};
use protocol::relay::{Relay, RelayRequest};
use protocol::start::{Start, StartupGrants, SupervisorMessage};
use protocol::tls::{SessionKeys, TlsVersion};
use protocol::wire::Conversation;
use runtime::Given;
use rustix::net::SendFlags;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::ring::cipher_suite::TLS13_AES_128_GCM_SHA256;
use rustls::crypto::{CryptoProvider, ring::sign::any_eddsa_type};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use rustls::server::AlwaysResolvesServerRawPublicKeys;
use rustls::sign::CertifiedKey;
use rustls::{
    ClientConfig, ClientConnection, Connection, DigitallySignedStruct, Error as TlsError,
    ServerConfig, ServerConnection, SignatureScheme,
};
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;
use tls_records::session_keys;
use tls_records::testing::complete_handshake;

const TIMEOUT: Duration = Duration::from_secs(60);

/// A relay in a thread. The test delivers connections to it, as the bus does.
struct TestRelay {
    supervisor: Channel,
    bus: Channel,
    _door: Channel,
}

impl TestRelay {
    fn start() -> Self {
        let (supervisor, theirs) = Channel::pair().unwrap();
        let (door, relays) = Channel::pair().unwrap();
        let packed = SupervisorMessage::Packed(StartupGrants {
            service: "relay".into(),
            grants: vec!["door".into()],
            settings: vec![],
        });
        supervisor
            .send_message::<Start>(&packed, &[relays.as_fd()], SendFlags::empty())
            .unwrap();
        drop(relays);
        std::thread::spawn(move || crate::run(Given::over(theirs).unwrap()));
        let (bus, end) = Channel::pair().unwrap();
        let accept = Accept {
            client: "bus".into(),
            conversation: Relay::NAME.into(),
            origin: Origin::Here,
        };
        door.send_message::<Door>(&accept, &[end.as_fd()], SendFlags::empty())
            .unwrap();
        Self {
            supervisor,
            bus,
            _door: door,
        }
    }

    /// The service's end of a new connection, and the TLS session of the other node.
    fn connect(&self) -> (UnixStream, Peer) {
        let (relays, peer) = session();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let peer_socket = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (wire, _) = listener.accept().unwrap();
        (
            self.hand_over(relays, wire),
            Peer {
                tls: peer,
                socket: peer_socket,
            },
        )
    }

    fn hand_over(&self, keys: SessionKeys, wire: TcpStream) -> UnixStream {
        let (service, end) = UnixStream::pair().unwrap();
        let (wire, end) = (OwnedFd::from(wire), OwnedFd::from(end));
        let relayed = RelayRequest {
            keys: Some(keys),
            about: "a test".into(),
        };
        self.bus
            .send_message::<Relay>(&relayed, &[wire.as_fd(), end.as_fd()], SendFlags::empty())
            .unwrap();
        service.set_read_timeout(Some(TIMEOUT)).unwrap();
        service
    }
}

impl Drop for TestRelay {
    fn drop(&mut self) {
        let _ = self.supervisor.send_message::<Start>(
            &SupervisorMessage::Stop,
            &[],
            SendFlags::empty(),
        );
    }
}

/// The other node.
struct Peer {
    tls: Connection,
    socket: TcpStream,
}

impl Peer {
    fn write_all(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let count = self.tls.writer().write(bytes).unwrap();
            bytes = &bytes[count..];
            self.flush();
        }
    }

    fn flush(&mut self) {
        while self.tls.wants_write() {
            self.tls.write_tls(&mut self.socket).unwrap();
        }
    }

    /// Reads everything up to close_notify.
    fn read_to_end(&mut self) -> Vec<u8> {
        let mut all = Vec::new();
        loop {
            let count = self.tls.read_tls(&mut self.socket).unwrap();
            let state = self.tls.process_new_packets().unwrap();
            let mut plain = vec![0; state.plaintext_bytes_to_read()];
            self.tls.reader().read_exact(&mut plain).unwrap();
            all.extend(plain);
            if state.peer_has_closed() {
                return all;
            }
            assert_ne!(count, 0, "cut off after {} bytes", all.len());
        }
    }
}

#[derive(Debug)]
struct AcceptAnyKey;

impl ServerCertVerifier for AcceptAnyKey {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, TlsError> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, TlsError> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, TlsError> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}

/// Performs a handshake in memory. Returns the keys of one end (for encryption and decryption) and
/// the session of the other end.
fn session() -> (SessionKeys, Connection) {
    let provider = Arc::new(CryptoProvider {
        cipher_suites: vec![TLS13_AES_128_GCM_SHA256],
        ..tls_records::crypto_provider()
    });
    let prefix = [
        0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20,
    ];
    let private = PrivatePkcs8KeyDer::from([prefix.as_slice(), &[5; 32]].concat());
    let key = any_eddsa_type(&private).unwrap();
    let public = CertificateDer::from(key.public_key().unwrap().as_ref().to_vec());
    let certified = Arc::new(CertifiedKey::new(vec![public], key));
    let versions = [&rustls::version::TLS13];
    let mut server = ServerConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&versions)
        .unwrap()
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(certified)));
    server.send_tls13_tickets = 0;
    let mut client = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&versions)
        .unwrap()
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AcceptAnyKey))
        .with_no_client_auth();
    client.enable_secret_extraction = true;
    let name = ServerName::try_from("node").unwrap();
    let mut client = Connection::from(ClientConnection::new(Arc::new(client), name).unwrap());
    let mut server = Connection::from(ServerConnection::new(Arc::new(server)).unwrap());
    complete_handshake(&mut client, &mut server);
    let secrets = client.dangerous_extract_secrets().unwrap();
    (session_keys(TlsVersion::Tls13, secrets).unwrap(), server)
}

fn megabytes() -> Vec<u8> {
    let step = |number: u32| (number.wrapping_mul(2_654_435_761) >> 24) as u8;
    (0..3 << 20).map(step).collect()
}

#[test]
fn relay_and_rustls_exchange_data_in_both_directions() {
    let relay = TestRelay::start();
    let (mut service, mut peer) = relay.connect();
    let bytes = megabytes();
    std::thread::scope(|scope| {
        let mut writer = service.try_clone().unwrap();
        let written = &bytes;
        scope.spawn(move || {
            writer.write_all(written).unwrap();
            // This direction ends, the other one does not.
            writer.shutdown(Shutdown::Write).unwrap();
        });
        assert!(peer.read_to_end() == bytes);
    });
    std::thread::scope(|scope| {
        let (written, peer) = (&bytes, &mut peer);
        scope.spawn(move || {
            peer.write_all(written);
            peer.tls.send_close_notify();
            peer.flush();
        });
        let mut found = Vec::new();
        service.read_to_end(&mut found).unwrap();
        assert!(found == bytes);
    });
}

#[test]
fn slow_reader_slows_its_writer_and_loses_nothing() {
    let relay = TestRelay::start();
    let (mut service, mut peer) = relay.connect();
    service.set_nonblocking(true).unwrap();
    let mut written = 0;
    // Without a reader, the transfer stops when the socket buffers and the relay's own buffers are
    // full.
    let mut quiet = 0;
    while quiet < 50 {
        match service.write(&[7; 65_536]) {
            Ok(count) => (written, quiet) = (written + count, 0),
            Err(_) => {
                quiet += 1;
                std::thread::sleep(Duration::from_millis(10));
            }
        }
        assert!(written < 64 << 20, "the relay buffers without limit");
    }
    service.shutdown(Shutdown::Write).unwrap();
    let read = peer.read_to_end();
    assert!(read.len() == written && read.iter().all(|byte| *byte == 7));
    // A full connection does not delay others: a second one works at the same time.
    let (full, _slow) = relay.connect();
    full.set_nonblocking(true).unwrap();
    while (&full).write(&[1; 65_536]).is_ok() {}
    let (mut other, mut peer) = relay.connect();
    other.write_all(b"hello").unwrap();
    other.shutdown(Shutdown::Write).unwrap();
    assert_eq!(peer.read_to_end(), b"hello");
}

#[test]
fn closing_service_delivers_last_bytes_and_close_notify() {
    let relay = TestRelay::start();
    let (mut service, mut peer) = relay.connect();
    peer.write_all(b"never read");
    service.write_all(b"last words").unwrap();
    drop(service);
    assert_eq!(peer.read_to_end(), b"last words");
    // The other node does not end its direction. The relay waits for it only for a limited time.
    peer.socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    let ended = peer.socket.read(&mut [0]);
    assert!(matches!(ended, Ok(0)), "{ended:?}");
}

/// Runs `peer_action` as the other node, and returns the data that the service receives.
fn service_reads(peer_action: impl FnOnce(&mut Peer)) -> Vec<u8> {
    let relay = TestRelay::start();
    let (mut service, mut peer) = relay.connect();
    peer_action(&mut peer);
    let mut found = Vec::new();
    let _ = service.read_to_end(&mut found);
    // The service cannot write any more either.
    let limit = std::time::Instant::now() + TIMEOUT;
    while service.write_all(b"x").is_ok() {
        assert!(
            std::time::Instant::now() < limit,
            "the connection stays open"
        );
    }
    found
}

#[test]
fn changed_or_truncated_stream_ends_the_connection() {
    let good = |peer: &mut Peer| peer.write_all(b"good");
    let tampered = service_reads(|peer| {
        good(peer);
        let mut record = Vec::new();
        peer.tls.writer().write_all(b"bad").unwrap();
        peer.tls.write_tls(&mut record).unwrap();
        *record.last_mut().unwrap() ^= 1;
        peer.socket.write_all(&record).unwrap();
    });
    assert_eq!(tampered, b"good");
    let repeated = service_reads(|peer| {
        let mut record = Vec::new();
        peer.tls.writer().write_all(b"once").unwrap();
        peer.tls.write_tls(&mut record).unwrap();
        peer.socket.write_all(&record.repeat(2)).unwrap();
    });
    assert_eq!(repeated, b"once");
    let cut = service_reads(|peer| {
        good(peer);
        peer.socket.shutdown(Shutdown::Write).unwrap();
    });
    assert_eq!(cut, b"good");
    let key_update = service_reads(|peer| {
        good(peer);
        peer.tls.refresh_traffic_keys().unwrap();
        peer.flush();
    });
    assert_eq!(key_update, b"good");
    for nonsense in [b"GET / HTTP/1.1\r\n".to_vec(), vec![23, 3, 3, 0xff, 0xff]] {
        let found = service_reads(|peer| peer.socket.write_all(&nonsense).unwrap());
        assert_eq!(found, b"");
    }
}

#[test]
fn message_without_its_descriptors_is_harmless() {
    let relay = TestRelay::start();
    let relayed = RelayRequest {
        keys: Some(session().0),
        about: "a test".into(),
    };
    relay
        .bus
        .send_message::<Relay>(&relayed, &[], SendFlags::empty())
        .unwrap();
    let (mut service, mut peer) = relay.connect();
    service.write_all(b"hello").unwrap();
    drop(service);
    assert_eq!(peer.read_to_end(), b"hello");
}

#[test]
fn forwarded_bytes_arrive_unchanged_after_a_half_close() {
    let relay = TestRelay::start();
    let [(mut one, first), (mut other, second)] = [(); 2].map(|()| UnixStream::pair().unwrap());
    for end in [&first, &second] {
        end.set_nonblocking(true).unwrap();
    }
    let request = RelayRequest {
        keys: None,
        about: "a test".into(),
    };
    let ends = [first.as_fd(), second.as_fd()];
    let sent = relay
        .bus
        .send_message::<Relay>(&request, &ends, SendFlags::empty());
    sent.unwrap();
    // More than all buffers hold.
    let bytes: Vec<u8> = (0..3_000_000_u32).map(|at| (at % 251) as u8).collect();
    let echo = std::thread::spawn(move || {
        let mut received = Vec::new();
        other.read_to_end(&mut received).unwrap();
        other.write_all(&received).unwrap();
    });
    one.set_read_timeout(Some(TIMEOUT)).unwrap();
    one.write_all(&bytes).unwrap();
    one.shutdown(std::net::Shutdown::Write).unwrap();
    let mut returned = Vec::new();
    one.read_to_end(&mut returned).unwrap();
    assert!(returned == bytes);
    echo.join().unwrap();
}
