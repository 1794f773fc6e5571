//! The node's key and the TLS configuration. Each side authenticates with an Ed25519 key (RFC 8446
//! with the raw public keys of RFC 7250), and nothing else is exchanged or trusted. There is only
//! one TLS version, one cipher suite and one key exchange group, because both ends run this
//! program.

use super::MeshError;
use protocol::cluster::NodeKey;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{AlwaysResolvesClientRawPublicKeys, Resumption};
use rustls::crypto::ring::cipher_suite::TLS13_AES_128_GCM_SHA256;
use rustls::crypto::ring::{kx_group::X25519, sign::any_eddsa_type};
use rustls::crypto::{CryptoProvider, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{
    CertificateDer, PrivatePkcs8KeyDer, ServerName, SubjectPublicKeyInfoDer, UnixTime,
};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{AlwaysResolvesServerRawPublicKeys, NoServerSessionStorage};
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, ClientConnection, Connection, DigitallySignedStruct,
    DistinguishedName, Error as TlsError, ServerConfig, ServerConnection, SignatureScheme,
};
use std::sync::Arc;

/// The DER encoding of a public key is this prefix and the 32 bytes of the key (RFC 8410, 4).
const PUBLIC_PREFIX: [u8; 12] = [
    0x30, 0x2a, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x03, 0x21, 0x00,
];
/// The PKCS#8 encoding of a private key is this prefix and the seed (RFC 8410, 7).
const PRIVATE_PREFIX: [u8; 16] = [
    0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20,
];

/// The identity of this node in a handshake.
pub(crate) struct Identity {
    key: NodeKey,
    certified: Arc<CertifiedKey>,
    provider: Arc<CryptoProvider>,
    server: Arc<ServerConfig>,
}

impl Identity {
    /// Creates the identity from the seed of its key (RFC 8032, 5.1.5).
    pub(crate) fn from_seed(seed: &[u8; 32]) -> Result<Self, MeshError> {
        let private = [&PRIVATE_PREFIX[..], seed].concat();
        let signing = any_eddsa_type(&PrivatePkcs8KeyDer::from(private))?;
        let public = signing.public_key().ok_or(MeshError::InvalidKey)?;
        let public = CertificateDer::from(public.as_ref().to_vec());
        let key = node_key(&public).ok_or(MeshError::InvalidKey)?;
        let certified = Arc::new(CertifiedKey::new(vec![public], signing));
        let provider = Arc::new(CryptoProvider {
            cipher_suites: vec![TLS13_AES_128_GCM_SHA256],
            kx_groups: vec![X25519],
            ..tls_records::crypto_provider()
        });
        let mut server = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(Arc::new(AnyKeyVerifier))
            .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(
                certified.clone(),
            )));
        // Only the two mesh frames follow the handshake, so the first record that the kernel or the
        // relay sees is application data.
        server.send_tls13_tickets = 0;
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.enable_secret_extraction = true;
        Ok(Self {
            key,
            certified,
            provider,
            server: Arc::new(server),
        })
    }

    /// The public key of this node.
    pub(crate) fn key(&self) -> NodeKey {
        self.key
    }

    /// The accepting side of a session. It accepts any key, which the caller must check afterwards.
    pub(crate) fn accept(&self) -> Result<Connection, MeshError> {
        Ok(ServerConnection::new(self.server.clone())?.into())
    }

    /// The dialling side of a session. It accepts only the node with the key `expected`.
    pub(crate) fn dial(&self, expected: NodeKey) -> Result<Connection, MeshError> {
        let mut config = ClientConfig::builder_with_provider(self.provider.clone())
            .with_protocol_versions(&[&TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(PinnedKeyVerifier(expected)))
            .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(
                self.certified.clone(),
            )));
        config.resumption = Resumption::disabled();
        config.enable_sni = false;
        config.enable_secret_extraction = true;
        // The library requires a name. It is neither sent nor checked.
        let name = ServerName::try_from("node").map_err(|_| MeshError::InvalidKey)?;
        Ok(ClientConnection::new(Arc::new(config), name)?.into())
    }
}

/// The Ed25519 key in a raw public key, if it is one.
pub(super) fn node_key(certificate: &CertificateDer<'_>) -> Option<NodeKey> {
    let key = certificate.as_ref().strip_prefix(&PUBLIC_PREFIX)?;
    key.try_into().ok().map(NodeKey)
}

fn bad_encoding() -> TlsError {
    TlsError::InvalidCertificate(CertificateError::BadEncoding)
}

fn verify(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, TlsError> {
    let key = SubjectPublicKeyInfoDer::from(certificate.as_ref());
    let algorithms = &tls_records::crypto_provider().signature_verification_algorithms;
    verify_tls13_signature_with_raw_key(message, &key, signed, algorithms)
}

/// Accepts any peer that proves possession of its key. Authorization happens once the request has
/// arrived.
#[derive(Debug)]
struct AnyKeyVerifier;

impl ClientCertVerifier for AnyKeyVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, TlsError> {
        node_key(end_entity).ok_or_else(bad_encoding)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, TlsError> {
        Err(bad_encoding())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, TlsError> {
        verify(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}

/// Accepts only the expected node.
#[derive(Debug)]
struct PinnedKeyVerifier(NodeKey);

impl ServerCertVerifier for PinnedKeyVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, TlsError> {
        let found = node_key(end_entity).ok_or_else(bad_encoding)?;
        if found == self.0 {
            Ok(ServerCertVerified::assertion())
        } else {
            let refused = CertificateError::ApplicationVerificationFailure;
            Err(TlsError::InvalidCertificate(refused))
        }
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, TlsError> {
        Err(bad_encoding())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, TlsError> {
        verify(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}
