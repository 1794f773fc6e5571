//! The conversation of `https` with `certificates`: what a client needs for its TLS handshake, and
//! the answers to an authority's questions.

use crate::wire::Conversation;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The longest token of an authority in bytes.
pub const TOKEN_BYTES_MAX: usize = 128;

/// Marker of this conversation.
pub enum Certificates {}

impl Conversation for Certificates {
    type Call = CertificatesCall;
    /// The error is a sentence for the log.
    type Answer = Result<CertificatesAnswer, String>;
    const NAME: &'static str = "certificates";
    const NUMBER: u8 = 29;
    const VERSION: u8 = 1;
}

/// What `https` asks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CertificatesCall {
    /// The certificate for a host: its name in lower case, or an address. May take as long as an
    /// order at an authority → [`CertificatesAnswer::Certificate`].
    Find {
        /// The host.
        host: String,
    },
    /// The certificate by which an authority recognises this cluster during an order (RFC 8737, 3)
    /// → [`CertificatesAnswer::Certificate`].
    FindChallenge {
        /// The host that is ordered.
        host: String,
    },
    /// The text by which it does so over HTTP (RFC 8555, 8.3) → [`CertificatesAnswer::Text`].
    AnswerChallenge {
        /// From the authority's request.
        token: String,
    },
}

/// What `certificates` answers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CertificatesAnswer {
    /// A certificate with its key.
    Certificate(CertifiedKey),
    /// One of the local authority, for a public host whose own is still to come.
    Provisional(CertifiedKey),
    /// The host leads to nothing here.
    Absent,
    /// The body of a response.
    Text(String),
}

/// A certificate with its private key.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertifiedKey {
    /// The certificate and its intermediate ones, in DER.
    pub chain: Vec<Vec<u8>>,
    /// The key in DER: PKCS #8, PKCS #1 or SEC 1.
    pub key: Vec<u8>,
}

/// Omits the key, so that it may appear in a log.
impl fmt::Debug for CertifiedKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "CertifiedKey({} certificates)", self.chain.len())
    }
}
