//! The client of `POST /call`, for `trousseau setup`.
//!
//! It never sends the code. Its first request is [`Action::Status`] with a proof for the server's
//! certificate. If the response has the appliance's proof, the client pins that certificate, and
//! only then sends a plan.

use crate::Code;
use crate::calls::{Action, Answer, Credential, Request, State};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{
    ClientConfig, ClientConnection, DigitallySignedStruct, PeerIncompatible, SignatureScheme,
    StreamOwned,
};
use std::io::{self, Read, Write};
use std::net::Ipv4Addr;
use std::sync::Arc;

const RESPONSE_BYTES_MAX: u64 = 1 << 20;

/// Why a call failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The connection failed. Repeating the call is harmless.
    #[error("{0}")]
    Connection(#[from] io::Error),
    /// The appliance has refused the code or the action.
    #[error("{0}")]
    Refused(String),
    /// The server is not an appliance in setup mode, or not the one with this code.
    #[error("the server cannot prove that it is the appliance with this setup code")]
    Unauthenticated,
}

/// A client that has authenticated an appliance. `connect` opens a connection to it.
pub struct Client<C> {
    connect: C,
    code: Code,
    pinned: Option<Vec<u8>>,
}

impl<S: Read + Write, C: FnMut() -> io::Result<S>> Client<C> {
    /// Authenticates the appliance, and returns its state.
    pub fn open(connect: C, code: Code) -> Result<(Self, State), Error> {
        let mut client = Self {
            connect,
            code,
            pinned: None,
        };
        let state = client.call(Action::Status)?;
        Ok((client, state))
    }

    /// Performs an action, and returns the state after it.
    pub fn call(&mut self, action: Action) -> Result<State, Error> {
        let mut stream = handshake((self.connect)()?)?;
        let certificate = stream.conn.peer_certificates().and_then(<[_]>::first);
        let certificate = certificate.ok_or(Error::Unauthenticated)?.to_vec();
        if *self.pinned.get_or_insert_with(|| certificate.clone()) != certificate {
            return Err(Error::Unauthenticated);
        }
        let credential = Credential::Proof(self.code.client_proof(&certificate).into());
        match exchange(&mut stream, &Request { credential, action })? {
            Some(Answer::State(state)) if self.code.server_proof(&certificate) == state.proof => {
                Ok(state)
            }
            Some(Answer::Denied(why) | Answer::Error(why)) => Err(Error::Refused(why)),
            _ => Err(Error::Unauthenticated),
        }
    }
}

fn handshake<S: Read + Write>(mut stream: S) -> io::Result<StreamOwned<ClientConnection, S>> {
    let provider = tls_records::crypto_provider();
    let verifier = AnyCertificate(provider.signature_verification_algorithms);
    let config = ClientConfig::builder_with_provider(Arc::new(provider))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(io::Error::other)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth();
    // The name is not verified, and an IP address sends no SNI.
    let name = ServerName::from(Ipv4Addr::UNSPECIFIED);
    let mut connection = ClientConnection::new(Arc::new(config), name).map_err(io::Error::other)?;
    while connection.is_handshaking() {
        connection.complete_io(&mut stream)?;
    }
    Ok(StreamOwned::new(connection, stream))
}

/// Returns `None` if the response is not an [`Answer`].
fn exchange(stream: &mut (impl Read + Write), request: &Request) -> io::Result<Option<Answer>> {
    let body = serde_json::to_string(request)?;
    let head = "POST /call HTTP/1.1\r\nhost: setup\r\nconnection: close\r\ncontent-length";
    stream.write_all(format!("{head}: {}\r\n\r\n{body}", body.len()).as_bytes())?;
    stream.flush()?;
    let mut response = String::new();
    stream
        .take(RESPONSE_BYTES_MAX)
        .read_to_string(&mut response)?;
    let body = response.split_once("\r\n\r\n").map(|(_, body)| body);
    Ok(body.and_then(|body| serde_json::from_str(body).ok()))
}

/// Checks only that the server has the certificate's key. The proofs authenticate the certificate.
#[derive(Debug)]
struct AnyCertificate(WebPkiSupportedAlgorithms);

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(PeerIncompatible::Tls12NotOffered.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signature, &self.0)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }
}
