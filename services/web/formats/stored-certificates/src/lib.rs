//! TLS certificates: their vault format, and the PEM files that operators supply.
//!
//! The vault has one entry `certificate/HOST` for each host that a certificate names. Pure: bytes
//! in, types out.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod files;

pub use files::read;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use protocol::certificates::CertifiedKey;
use protocol::metadata::{VaultEntry, VaultSecret};
use serde::{Deserialize, Serialize};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::FromDer;

/// The entry with the root certificate of the local CA: its value is the certificate in DER.
pub const LOCAL_AUTHORITY: &str = "local-authority";
/// The prefix of the entries with certificates.
pub const PREFIX: &str = "certificate/";
/// The prefix of marker entries for hosts that need a certificate ordered now. They avoid a scan of
/// all certificates. The value is empty, or the name of the site that the host is about to serve.
pub const WANTED: &str = "wanted/";
/// The format version of the values. Increment it if a change would make old values decode
/// incorrectly.
const FORMAT: u8 = 1;
/// The length of a line in PEM (RFC 7468, 2).
const LINE_BYTES: usize = 64;

/// A certificate, or the request for one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredCertificate {
    /// Where it comes from.
    pub source: Source,
    /// The hosts that it names.
    pub names: Vec<String>,
    /// The certificate and its intermediates, in DER. Empty while the order is pending.
    pub chain: Vec<Vec<u8>>,
    /// The start of its validity, in milliseconds since 1970.
    pub from_ms: u64,
    /// When it expires, in milliseconds since 1970.
    pub until_ms: u64,
    /// The operator or the CA has requested an early renewal, so it is ordered when it is due.
    pub is_renewal_forced: bool,
    /// The last ACME order, if it failed.
    pub failure: Option<Failure>,
}

/// Where a certificate comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Source {
    /// Added by the operator, who is responsible for renewing it.
    Operator,
    /// Issued by a CA over ACME. The cluster renews it.
    Authority,
}

/// A failed order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// How many orders have failed since the last successful one.
    pub attempts: u32,
    /// When it failed, in milliseconds since 1970.
    pub at_ms: u64,
    /// The reason, as a readable message.
    pub why: String,
    /// The CA accepts no order before this time, in milliseconds since 1970; 0 if there is no such
    /// restriction.
    pub not_before_ms: u64,
}

/// The relevant fields of a certificate.
struct CertificateInfo {
    /// The hosts that it names: names in lower case, and addresses.
    names: Vec<String>,
    /// The start of its validity, in milliseconds since 1970.
    from_ms: u64,
    /// When it expires, in milliseconds since 1970.
    until_ms: u64,
    is_ca: bool,
}

/// Parses an X.509 certificate in DER.
fn parse(certificate: &[u8]) -> Result<CertificateInfo, String> {
    let (_, parsed) = X509Certificate::from_der(certificate)
        .map_err(|error| format!("not a certificate: {error}"))?;
    let mut names = Vec::new();
    let extension = parsed.subject_alternative_name();
    let extension = extension.map_err(|error| format!("invalid names in certificate: {error}"))?;
    for name in extension.iter().flat_map(|one| &one.value.general_names) {
        match name {
            GeneralName::DNSName(name) => names.push(name.to_ascii_lowercase()),
            GeneralName::IPAddress(bytes) => {
                let v4 = <[u8; 4]>::try_from(*bytes).map(std::net::IpAddr::from);
                let v6 = || <[u8; 16]>::try_from(*bytes).map(std::net::IpAddr::from);
                names.extend(v4.or_else(|_| v6()).ok().map(|address| address.to_string()));
            }
            _ => {}
        }
    }
    let ms = |seconds: i64| u64::try_from(seconds).unwrap_or(0).saturating_mul(1_000);
    let validity = parsed.validity();
    Ok(CertificateInfo {
        names,
        from_ms: ms(validity.not_before.timestamp()),
        until_ms: ms(validity.not_after.timestamp()),
        is_ca: parsed.is_ca(),
    })
}

/// A certificate in PEM format.
pub fn to_pem(certificate: &[u8]) -> String {
    let text = STANDARD.encode(certificate);
    let lines = text.as_bytes().chunks(LINE_BYTES);
    let lines = lines.map(String::from_utf8_lossy);
    let lines: String = lines.map(|line| format!("{line}\n")).collect();
    format!("-----BEGIN CERTIFICATE-----\n{lines}-----END CERTIFICATE-----\n")
}

/// The name of the vault's entry for a host.
pub fn entry_name(host: &str) -> String {
    format!("{PREFIX}{host}")
}

/// The vault entries that may hold a host's certificate: the exact name, and the wildcard, which
/// covers one label (RFC 9525, 6.3).
pub fn entry_names(host: &str) -> impl Iterator<Item = String> {
    let parent = host.split_once('.').filter(|_| !is_address(host));
    let wildcard = parent.map(|(_, parent)| entry_name(&format!("*.{parent}")));
    std::iter::once(entry_name(host)).chain(wildcard)
}

/// Whether a host is an IP address and not a name.
pub fn is_address(host: &str) -> bool {
    host.parse::<std::net::IpAddr>().is_ok()
}

impl StoredCertificate {
    /// The request for a certificate for one host.
    pub fn requested(host: &str) -> Self {
        Self {
            source: Source::Authority,
            names: vec![host.to_owned()],
            chain: Vec::new(),
            from_ms: 0,
            until_ms: 0,
            is_renewal_forced: false,
            failure: None,
        }
    }

    /// Decodes the value of an entry. `None` if a newer release wrote it in an unknown format.
    pub fn from_entry(entry: &VaultEntry) -> Option<Self> {
        match entry.value.split_first() {
            Some((&FORMAT, value)) => postcard::from_bytes(value).ok(),
            _ => None,
        }
    }

    /// Encodes this certificate as the vault entry `name`.
    ///
    /// # Errors
    /// None in practice.
    pub fn to_entry(
        &self,
        name: String,
        revision: u64,
        due_ms: Option<u64>,
        key: Vec<u8>,
    ) -> Result<VaultEntry, String> {
        let value = postcard::to_vec(&(FORMAT, self));
        Ok(VaultEntry {
            name,
            revision,
            value: value.map_err(|error| error.to_string())?,
            due_ms,
            secret: VaultSecret::Plain(key),
        })
    }

    /// Pairs the certificate with its private key, if it is valid at `now_ms`.
    pub fn certified(self, secret: VaultSecret, now_ms: u64) -> Option<CertifiedKey> {
        let is_valid = !self.chain.is_empty() && now_ms < self.until_ms;
        match secret {
            VaultSecret::Plain(key) if is_valid => Some(CertifiedKey {
                chain: self.chain,
                key,
            }),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
    use super::*;

    #[test]
    fn host_matches_exact_and_wildcard_entries() {
        let check = |host: &str, expected: &[&str]| {
            assert_eq!(entry_names(host).collect::<Vec<_>>(), expected, "{host}");
        };
        check(
            "a.example.org",
            &["certificate/a.example.org", "certificate/*.example.org"],
        );
        check("localhost", &["certificate/localhost"]);
        check("10.0.0.1", &["certificate/10.0.0.1"]);
    }

    #[test]
    fn certificate_round_trips_through_an_entry() {
        let stored = StoredCertificate {
            chain: vec![vec![1, 2]],
            until_ms: 10,
            ..StoredCertificate::requested("a.example.org")
        };
        let entry = stored.to_entry("x".into(), 3, None, vec![7]).unwrap();
        let read = StoredCertificate::from_entry(&entry).unwrap();
        assert_eq!(read, stored);
        let certified = read.clone().certified(entry.secret.clone(), 9).unwrap();
        assert_eq!(
            (certified.chain, certified.key),
            (vec![vec![1, 2]], vec![7])
        );
        assert!(read.certified(entry.secret.clone(), 10).is_none());
        let newer = VaultEntry {
            value: vec![FORMAT + 1, 0],
            ..entry
        };
        assert_eq!(StoredCertificate::from_entry(&newer), None);
    }
}
