//! `[https]`: client-facing TLS and certificates.

use crate::dns::https_destination;
use crate::encoding::written_as;
use crate::webhooks::is_mailbox;
use crate::{Secret, Violation, is_host, list};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use manifests::Destination;
use protocol::addresses::is_public_address;
use serde::{Deserialize, Serialize};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

/// The maximum number of domains.
const DOMAINS_MAX: usize = 16;
/// The maximum number of certificate files.
const FILES_MAX: usize = 64;
const HTTPS_PORT: u16 = 443;
const HTTP_PORT: u16 = 80;

/// Client-facing TLS. S3 and web sites share one address.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Https {
    /// The address of the listener; `None`: no https.
    #[serde(default, with = "crate::encoding::with_zone")]
    pub listen: Option<SocketAddr>,
    /// The address for plain HTTP clients, which are redirected to https; `None`: no such listener.
    #[serde(default, with = "crate::encoding::with_zone")]
    pub http: Option<SocketAddr>,
    /// Also serves web sites over HTTP/3, on the UDP port of `listen`. Off by default.
    pub http3: Option<bool>,
    /// The operator's domains: S3 is at `s3.DOMAIN`, and web sites are at `BUCKET.DOMAIN`. A
    /// certificate authority (CA) issues certificates for these names.
    pub domains: Vec<String>,
    /// The CA; `None`: Let's Encrypt.
    pub acme: Option<AcmeDirectory>,
    /// The contact address of the ACME account.
    pub acme_email: Option<String>,
    /// The key identifier for external account binding (RFC 8555, 7.3.4).
    pub acme_eab_key_id: Option<String>,
    /// The MAC key for external account binding, in base64url.
    pub acme_eab_hmac_key: Option<Secret>,
    /// Asks the home router to forward ports 443 and 80 to `listen` and `http`, and to forward the
    /// mesh port. Off by default.
    pub open_ports: Option<bool>,
    /// Public addresses whose ports 443 and 80 are forwarded to this node. If empty, the addresses
    /// of the router and this host are used.
    pub public_addresses: Vec<IpAddr>,
    /// The operator's own certificate and key files; for [`crate::Platform::Host`] only.
    pub certificates: Vec<PathBuf>,
}

/// The URL of a certificate authority's ACME directory (RFC 8555, 7.1.1), or `none`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct AcmeDirectory(String);
written_as!(String, AcmeDirectory);

impl AcmeDirectory {
    /// Let's Encrypt. Configuring a domain accepts its terms of service.
    fn lets_encrypt() -> Self {
        Self("https://acme-v02.api.letsencrypt.org/directory".into())
    }

    /// The address.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The CA's server.
    pub fn destination(&self) -> Option<Destination> {
        https_destination(&self.0)
    }
}

impl TryFrom<String> for AcmeDirectory {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let directory = Self(text);
        match directory.0 == "none" || https_destination(&directory.0).is_some() {
            true => Ok(directory),
            false => Err(format!(
                "{:?}: expected https://HOST[:PORT]/PATH, or none",
                directory.0
            )),
        }
    }
}

impl Https {
    /// Whether the operator wants the node to be reachable from the internet.
    pub fn is_public(&self) -> bool {
        !self.domains.is_empty()
            || !self.forwarded_ports().is_empty()
            || !self.public_addresses.is_empty()
    }

    /// The CA from which the node orders certificates.
    pub fn authority(&self) -> Option<AcmeDirectory> {
        let authority = || {
            self.acme
                .clone()
                .unwrap_or_else(AcmeDirectory::lets_encrypt)
        };
        self.is_public()
            .then(authority)
            .filter(|acme| acme.0 != "none")
    }

    /// The key identifier and the MAC key for external account binding; `None` unless both are
    /// valid.
    pub fn external_account(&self) -> Option<(String, Vec<u8>)> {
        let id = self.acme_eab_key_id.clone().filter(|id| !id.is_empty())?;
        // Some CAs show the key with padding, or in the standard alphabet.
        let key = self.acme_eab_hmac_key.as_ref()?.0.trim_end_matches('=');
        let key = BASE64_URL_SAFE_NO_PAD.decode(key.replace('+', "-").replace('/', "_"));
        Some((id, key.ok().filter(|key| !key.is_empty())?))
    }

    /// Each port that the router should forward, with its listener.
    pub fn forwarded_ports(&self) -> Vec<(u16, SocketAddr)> {
        let listeners = [(HTTPS_PORT, self.listen), (HTTP_PORT, self.http)];
        let listeners = listeners
            .into_iter()
            .filter(|_| self.open_ports == Some(true));
        listeners
            .filter_map(|(port, at)| Some((port, at?)))
            .collect()
    }

    /// The UDP address for HTTP/3, if it is enabled.
    pub fn http3_address(&self) -> Option<SocketAddr> {
        self.listen.filter(|_| self.http3 == Some(true))
    }

    /// The UDP port that the router should forward for HTTP/3, with its socket.
    pub fn forwarded_http3(&self) -> Option<(u16, SocketAddr)> {
        let address = self
            .http3_address()
            .filter(|_| self.open_ports == Some(true));
        Some((HTTPS_PORT, address?))
    }

    pub(crate) fn overridden_by(self, overrides: Self) -> Self {
        Self {
            listen: overrides.listen.or(self.listen),
            http: overrides.http.or(self.http),
            http3: overrides.http3.or(self.http3),
            domains: list(overrides.domains, self.domains),
            acme: overrides.acme.or(self.acme),
            acme_email: overrides.acme_email.or(self.acme_email),
            acme_eab_key_id: overrides.acme_eab_key_id.or(self.acme_eab_key_id),
            acme_eab_hmac_key: overrides.acme_eab_hmac_key.or(self.acme_eab_hmac_key),
            open_ports: overrides.open_ports.or(self.open_ports),
            public_addresses: list(overrides.public_addresses, self.public_addresses),
            certificates: list(overrides.certificates, self.certificates),
        }
    }

    pub(crate) fn validation_error(&self) -> Option<Violation> {
        let violation = |key, message| Some(("https", key, message));
        let port_0 = |address: Option<SocketAddr>| address.is_some_and(|at| at.port() == 0);
        if port_0(self.listen) || port_0(self.http) {
            return violation(
                "listen",
                "listen and http: expected a port from 1 to 65535".into(),
            );
        }
        let is_loopback = |at: Option<SocketAddr>| at.is_some_and(|at| at.ip().is_loopback());
        if self.open_ports == Some(true) && (is_loopback(self.listen) || is_loopback(self.http)) {
            let message =
                "port forwarding cannot reach a loopback address; listen on [::]:443 and [::]:80";
            return violation("open_ports", message.into());
        }
        let others = [
            ("http", self.http.is_some()),
            ("http3", self.http3 == Some(true)),
            ("public_addresses", !self.public_addresses.is_empty()),
            ("domains", !self.domains.is_empty()),
            ("certificates", !self.certificates.is_empty()),
        ];
        if self.listen.is_none()
            && let Some((key, _)) = others.iter().find(|(_, is_set)| *is_set)
        {
            let message = format!(
                "{key} needs an https address: set --https ADDRESS:PORT, or `listen` in [https]"
            );
            return violation(key, message);
        }
        if self.domains.len() > DOMAINS_MAX || self.certificates.len() > FILES_MAX {
            let message = format!("at most {DOMAINS_MAX} domains and {FILES_MAX} files");
            return violation("domains", message);
        }
        let addresses = &self.public_addresses;
        if addresses.len() > 2 || !addresses.iter().all(|one| is_public_address(*one)) {
            return violation(
                "public_addresses",
                "public_addresses: expected one or two public IP addresses".into(),
            );
        }
        if let Some(invalid) = self.domains.iter().find(|name| !is_host(name)) {
            return violation("domains", format!("{invalid:?} is not a host name"));
        }
        self.account_error()
    }

    fn account_error(&self) -> Option<Violation> {
        let violation = |key, message: &str| Some(("https", key, format!("{key}: {message}")));
        if self.acme_email.as_ref().is_some_and(|one| !is_mailbox(one)) {
            return violation(
                "acme_email",
                "expected a mail address such as me@example.org",
            );
        }
        match (&self.acme_eab_key_id, &self.acme_eab_hmac_key) {
            (None, None) => None,
            (Some(_), None) => violation("acme_eab_key_id", "needs acme_eab_hmac_key"),
            _ if self.external_account().is_none() => violation(
                "acme_eab_hmac_key",
                "expected the CA's key in base64url, together with acme_eab_key_id",
            ),
            _ if self.acme.is_none() => violation(
                "acme_eab_key_id",
                "needs the CA that issued it: --acme URL, or `acme` in [https]",
            ),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
    use super::*;

    #[test]
    fn acme_directory_has_a_host() {
        let check = |text: &str, destination: &str| {
            let directory = AcmeDirectory::try_from(text.to_owned()).unwrap();
            assert_eq!(
                directory.destination(),
                Destination::parse(destination),
                "{text}"
            );
        };
        check("https://ca.example.org/dir", "ca.example.org:443");
        check("https://127.0.0.1:14000/dir", "127.0.0.1:14000");
        check("https://[::1]:14000/dir", "[::1]:14000");
        check("none", "");
        for invalid in [
            "http://ca.example.org/",
            "ca.example.org",
            "",
            "https://",
            "https://a b/",
        ] {
            let why = AcmeDirectory::try_from(invalid.to_owned()).unwrap_err();
            assert!(why.contains("expected https://"), "{why}");
        }
    }

    #[test]
    fn account_settings_are_checked_without_revealing_the_key() {
        let check = |settings: &[&str], expected: Result<&[u8], &str>| {
            let read = crate::NodeConfig::parse(&format!("[https]\n{}", settings.join("\n")));
            assert!(!format!("{read:?}").contains("c2Vj"));
            match expected {
                Ok(key) => assert_eq!(read.unwrap().https.external_account().unwrap().1, key),
                Err(part) => assert!(read.unwrap_err().to_string().contains(part), "{part}"),
            }
        };
        let (ca, id) = ("acme = 'https://ca.a.org/'", "acme_eab_key_id = 'k'");
        let key = "acme_eab_hmac_key = 'c2Vj-_8'";
        check(&[ca, id, key], Ok(b"sec\xfb\xff"));
        check(
            &[ca, id, "acme_eab_hmac_key = 'c2Vj+/8='"],
            Ok(b"sec\xfb\xff"),
        );
        check(&[ca, id, "acme_eab_hmac_key = 'c2Vj!'"], Err("base64url"));
        check(&[ca, id], Err("needs acme_eab_hmac_key"));
        check(&[ca, key], Err("together with acme_eab_key_id"));
        check(&[id, key], Err("--acme URL"));
        check(&["acme_email = 'me'"], Err("a mail address"));
    }

    #[test]
    fn certificates_are_ordered_for_public_nodes_only() {
        let https = |domains: &[&str], acme: Option<&str>| Https {
            listen: Some("0.0.0.0:443".parse().unwrap()),
            domains: domains.iter().map(|name| (*name).to_owned()).collect(),
            acme: acme.map(|acme| AcmeDirectory(acme.into())),
            ..Https::default()
        };
        assert_eq!(https(&[], None).authority(), None);
        assert_eq!(https(&["a.org"], Some("none")).authority(), None);
        let lets_encrypt = https(&["a.org"], None).authority().unwrap();
        assert!(lets_encrypt.as_str().contains("letsencrypt"));
    }
}
