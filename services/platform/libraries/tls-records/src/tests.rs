//! Tests of the record layer, including its compatibility with rustls.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "a panic is how a test fails"
)]

use crate::record::HEADER_BYTES;
use crate::testing::complete_handshake;
use crate::{Error, Opened, Opener, PLAIN_BYTES_MAX, Sealer, session_keys};
use proptest::prelude::*;
use protocol::tls::{Cipher, RecordKeys, SessionKeys, TlsVersion};
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::ALL_CIPHER_SUITES;
use rustls::pki_types::{PrivateKeyDer, ServerName};
use rustls::{
    ClientConfig, ClientConnection, Connection, ProtocolVersion, RootCertStore, ServerConfig,
    ServerConnection, SupportedCipherSuite,
};
use std::io::{Read, Write};
use std::sync::Arc;

/// Performs a handshake in memory. Returns the server's keys and the client's session.
fn session(suite: SupportedCipherSuite) -> (SessionKeys, Connection) {
    let provider = Arc::new(CryptoProvider {
        cipher_suites: vec![suite],
        ..crate::crypto_provider()
    });
    let signed = rcgen::generate_simple_self_signed(["node".to_owned()]).unwrap();
    let certificate = signed.cert.der().clone();
    let key = PrivateKeyDer::try_from(signed.signing_key.serialize_der()).unwrap();
    let mut server = ServerConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(rustls::ALL_VERSIONS)
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certificate.clone()], key)
        .unwrap();
    server.enable_secret_extraction = true;
    let mut roots = RootCertStore::empty();
    roots.add(certificate).unwrap();
    let client = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(rustls::ALL_VERSIONS)
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    let name = ServerName::try_from("node").unwrap();
    let mut client = Connection::from(ClientConnection::new(Arc::new(client), name).unwrap());
    let mut server = Connection::from(ServerConnection::new(Arc::new(server)).unwrap());
    complete_handshake(&mut client, &mut server);
    let version = match server.protocol_version() {
        Some(ProtocolVersion::TLSv1_2) => TlsVersion::Tls12,
        _ => TlsVersion::Tls13,
    };
    let secrets = server.dangerous_extract_secrets().unwrap();
    (session_keys(version, secrets).unwrap(), client)
}

#[test]
fn each_cipher_is_compatible_with_rustls() {
    // Omits the suites for RSA certificates, which use the same record format.
    let suites = ALL_CIPHER_SUITES.iter().copied();
    let suites = suites.filter(|suite| !format!("{suite:?}").contains("_RSA_"));
    let mut count = 0;
    for suite in suites {
        let (keys, mut client) = session(suite);
        let mut sealer = Sealer::new(&keys.seal).unwrap();
        let mut opener = Opener::new(&keys.open).unwrap();
        let long = vec![7; PLAIN_BYTES_MAX + 1];
        for plain in [&b"hello"[..], &long] {
            let mut sealed = Vec::new();
            sealer.seal(plain, &mut sealed).unwrap();
            let mut rest = sealed.as_slice();
            let mut found = Vec::new();
            while !rest.is_empty() {
                client.read_tls(&mut rest).unwrap();
                let state = client.process_new_packets().unwrap();
                let mut part = vec![0; state.plaintext_bytes_to_read()];
                client.reader().read_exact(&mut part).unwrap();
                found.extend(part);
            }
            assert!(found == plain, "{suite:?}");
            client.writer().write_all(b"an answer").unwrap();
            let mut bytes = Vec::new();
            client.write_tls(&mut bytes).unwrap();
            let opened = opener.open(&mut bytes).unwrap().unwrap().0;
            assert_eq!(opened, Opened::Data(b"an answer"), "{suite:?}");
        }
        client.send_close_notify();
        let mut bytes = Vec::new();
        client.write_tls(&mut bytes).unwrap();
        assert_eq!(opener.open(&mut bytes).unwrap().unwrap().0, Opened::Closed);
        let mut closed = Vec::new();
        sealer.close(&mut closed).unwrap();
        client.read_tls(&mut closed.as_slice()).unwrap();
        assert!(client.process_new_packets().unwrap().peer_has_closed());
        count += 1;
    }
    assert_eq!(count, 6);
}

fn keys(sequence: u64) -> RecordKeys {
    RecordKeys {
        version: TlsVersion::Tls13,
        cipher: Cipher::Aes128Gcm([3; 16]),
        iv: [4; 12],
        sequence,
    }
}

/// Decrypts as many records as possible.
fn open_all(bytes: &[u8], sequence: u64) -> (Vec<u8>, Result<bool, Error>) {
    let mut opener = Opener::new(&keys(sequence)).unwrap();
    let (mut bytes, mut found) = (bytes.to_vec(), Vec::new());
    let mut taken = 0;
    loop {
        match opener.open(&mut bytes[taken..]) {
            Ok(None) => return (found, Ok(false)),
            Ok(Some((Opened::Closed, _))) => return (found, Ok(true)),
            Ok(Some((Opened::Data(plain), count))) => {
                found.extend_from_slice(plain);
                taken += count;
            }
            Err(error) => return (found, Err(error)),
        }
    }
}

#[test]
fn record_numbers_never_wrap_around() {
    let mut sealer = Sealer::new(&keys(u64::MAX)).unwrap();
    assert_eq!(sealer.seal(b"x", &mut Vec::new()), Err(Error::KeyExhausted));
}

proptest! {
    #[test]
    fn records_decrypt_to_their_plaintext(
        sizes in proptest::collection::vec(0_usize..3 * PLAIN_BYTES_MAX, 1..4),
        sequence in 0..u64::MAX / 2,
    ) {
        let mut sealer = Sealer::new(&keys(sequence)).unwrap();
        let (mut plain, mut sealed) = (Vec::new(), Vec::new());
        for (number, size) in sizes.into_iter().enumerate() {
            let part = vec![number as u8; size];
            sealer.seal(&part, &mut sealed).unwrap();
            plain.extend(part);
        }
        sealer.close(&mut sealed).unwrap();
        prop_assert_eq!(open_all(&sealed, sequence), (plain, Ok(true)));
    }

    #[test]
    fn changed_or_truncated_records_yield_only_a_valid_prefix(
        plain in proptest::collection::vec(any::<u8>(), 1..200),
        at: prop::sample::Index,
        flip in 1_u8..,
        cut: bool,
    ) {
        let mut sealer = Sealer::new(&keys(7)).unwrap();
        let mut sealed = Vec::new();
        for part in plain.chunks(50) {
            sealer.seal(part, &mut sealed).unwrap();
        }
        sealer.close(&mut sealed).unwrap();
        let at = at.index(sealed.len());
        match cut {
            true => sealed.truncate(at),
            false => sealed[at] ^= flip,
        }
        let (found, end) = open_all(&sealed, 7);
        prop_assert!(plain.starts_with(&found));
        prop_assert_ne!(end, Ok(true), "close_notify is authenticated, too");
    }

    #[test]
    fn arbitrary_bytes_are_not_a_record(bytes in proptest::collection::vec(any::<u8>(), 0..2_000), header: bool) {
        let mut bytes = bytes;
        if header {
            let length = (bytes.len() as u16).to_be_bytes();
            bytes.splice(0..0, [23, 3, 3, length[0], length[1]]);
        }
        let whole = bytes.len() >= HEADER_BYTES;
        let (found, end) = open_all(&bytes, 0);
        prop_assert!(found.is_empty());
        prop_assert!(end.is_err() || (end == Ok(false) && (!whole || !header)));
    }
}
