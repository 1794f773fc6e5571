//! The protocol between `https` and `certificates`: what a client needs for its TLS handshake, and
//! the responses to a certificate authority's (CA) challenges.

use crate::wire::Conversation;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The maximum length of a CA's challenge token, in bytes.
pub const TOKEN_BYTES_MAX: usize = 128;

/// Marker of this conversation.
pub enum Certificates {}

impl Conversation for Certificates {
    type Call = CertificatesCall;
    /// The error is a message for the log.
    type Answer = Result<CertificatesAnswer, String>;
    const NAME: &'static str = "certificates";
    const NUMBER: u8 = 29;
    const VERSION: u8 = 1;
}

/// A request from `https`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CertificatesCall {
    /// Returns the certificate for a host, which is a lowercase name or an address. May block until
    /// a CA has issued it → [`CertificatesAnswer::Certificate`].
    Find {
        /// The host.
        host: String,
    },
    /// The certificate with which a CA validates this cluster during an order (RFC 8737, 3) →
    /// [`CertificatesAnswer::Certificate`].
    FindChallenge {
        /// The host name of the pending certificate order.
        host: String,
    },
    /// The response to the CA's HTTP challenge (RFC 8555, 8.3) → [`CertificatesAnswer::Text`].
    AnswerChallenge {
        /// The token in the CA's request.
        token: String,
    },
    /// The private CAs that may sign a host's certificate, in PEM → [`CertificatesAnswer::Text`].
    Authorities {
        /// The host.
        host: String,
    },
}

/// A response from `certificates`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CertificatesAnswer {
    /// A certificate with its key.
    Certificate(CertifiedKey),
    /// A certificate from the local CA, for a public host whose own certificate has not been issued
    /// yet.
    Provisional(CertifiedKey),
    /// Nothing is served here under this host name.
    Absent,
    /// The body of a response.
    Text(String),
}

/// A certificate with its private key.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertifiedKey {
    /// The certificate and its intermediates, in DER.
    pub chain: Vec<Vec<u8>>,
    /// The key in DER: PKCS #8, PKCS #1 or SEC 1.
    pub key: Vec<u8>,
}

/// Omits the key, so that the value is safe to log.
impl fmt::Debug for CertifiedKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "CertifiedKey({} certificates)", self.chain.len())
    }
}
