//! The conversations with the resolver: the addresses of a host, and other records.

use crate::wire::Conversation;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

/// The maximum length of a host name in bytes, in text form (RFC 1035, 2.3.4).
pub const HOST_BYTES_MAX: usize = 253;
/// The maximum number of addresses in an answer.
pub const ADDRESSES_MAX: usize = 16;

/// Marker of this conversation.
pub enum Names {}

impl Conversation for Names {
    type Call = Resolve;
    type Answer = Result<Vec<IpAddr>, String>;
    const NAME: &'static str = "names";
    const NUMBER: u8 = 26;
    const VERSION: u8 = 1;
}

/// Asks for the addresses of a host. The answer has at least one and at most [`ADDRESSES_MAX`], in
/// the order in which to try them, or explains why there is none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resolve {
    /// The name: at most [`HOST_BYTES_MAX`] bytes.
    pub host: String,
    /// The source of the addresses.
    pub source: Source,
}

/// Where the addresses of a host come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Source {
    /// The host's `/etc/hosts`, or else DNS.
    HostsOrDns,
    /// The A and AAAA records.
    Dns,
    /// The A records. The answer is empty if a name server states that there are none.
    DnsIpv4,
}

/// The conversation in which an installed server's init looks up records.
pub enum Lookups {}

impl Conversation for Lookups {
    type Call = Lookup;
    /// A DNS message with the response code and the answer section of a name server's response, or
    /// the reason why there is none.
    type Answer = Result<Vec<u8>, String>;
    const NAME: &'static str = "lookups";
    const NUMBER: u8 = 41;
    const VERSION: u8 = 1;
}

/// Asks for the records of one type.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lookup {
    /// The name: at most [`HOST_BYTES_MAX`] bytes.
    pub name: String,
    /// The type.
    pub kind: RecordKind,
}

/// The types of records that a server may look up.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecordKind {
    /// Mail exchangers.
    Mx,
    /// Services (RFC 2782).
    Srv,
    /// Text records, as used by SPF and DKIM.
    Txt,
    /// IPv4 addresses. The host's `/etc/hosts` comes first.
    A,
    /// IPv6 addresses, likewise.
    Aaaa,
    /// The names of an address.
    Ptr,
}

/// The label in front of a domain under which its owner publishes a proof, as a TXT record.
pub const PROOF_LABEL: &str = "_trousseau";
/// The maximum number of texts in an answer of [`DomainProofs`].
pub const PROOFS_MAX: usize = 32;

/// The conversation in which the `console` service reads the proofs of a domain. It can look up no
/// other record.
pub enum DomainProofs {}

impl Conversation for DomainProofs {
    type Call = FindProofs;
    /// The texts, at most [`PROOFS_MAX`], or why no name server has answered.
    type Answer = Result<Vec<String>, String>;
    const NAME: &'static str = "domain-proofs";
    const NUMBER: u8 = 63;
    const VERSION: u8 = 1;
}

/// Asks for the TXT records at [`PROOF_LABEL`] below a domain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FindProofs {
    /// The domain: at most [`HOST_BYTES_MAX`] bytes.
    pub domain: String,
}
