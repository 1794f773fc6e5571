//! The conversation with `names`: the DNS records of the operator's domains at their provider.

use crate::wire::Conversation;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

/// The scope of [`RecordsCall::Addresses`].
pub const ADDRESSES: &str = "addresses";
/// The scope of [`RecordsCall::Proof`].
pub const PROOFS: &str = "proofs";

/// Marker of this conversation.
pub enum Records {}

impl Conversation for Records {
    type Call = RecordsCall;
    type Answer = Result<(), RecordsError>;
    const NAME: &'static str = "records";
    const NUMBER: u8 = 33;
    const VERSION: u8 = 1;
    const SCOPES: &'static [&'static str] = &[ADDRESSES, PROOFS];
    fn is_in_scope(scope: &str, call: &RecordsCall) -> bool {
        match call {
            RecordsCall::Addresses { .. } => scope == ADDRESSES,
            RecordsCall::Proof { .. } => scope == PROOFS,
        }
    }
}

/// A change of records. Each is harmless to repeat.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecordsCall {
    /// Points a domain's subdomains at exactly these addresses.
    Addresses {
        /// One of the operator's domains.
        domain: String,
        /// Empty if the addresses are unknown.
        addresses: Vec<IpAddr>,
    },
    /// Sets the TXT record with which a certificate authority validates ownership of a name (RFC
    /// 8555, 8.4).
    Proof {
        /// One of the operator's domains, or a subdomain.
        host: String,
        /// The record's value; `None` removes the record.
        text: Option<String>,
    },
}

/// Why the records were not changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordsError {
    /// A message for the operator.
    pub why: String,
    /// The provider forbids further updates, so `names` sends none until it restarts.
    pub has_stopped: bool,
}
