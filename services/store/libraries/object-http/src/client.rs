//! Identifies the sender of a request: the client's address, and whether its connection uses TLS.
//!
//! The node's own `https` reports both with the connection. A proxy in front of the node reports
//! them in the headers `X-Forwarded-For` and `X-Forwarded-Proto`. Any client can send these
//! headers, too. So they are trusted only if they come from a proxy that the operator has
//! configured (`--trusted-proxy`).

use http::{HeaderMap, HeaderName};
use ipnet::IpNet;
use protocol::tls::TlsVersion;
use std::net::{IpAddr, Ipv4Addr};

static FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
static FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");

/// The other end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Peer {
    /// Its address.
    pub address: IpAddr,
    /// Whether the connection uses TLS.
    pub uses_tls: bool,
    /// The version of TLS, if `https` performed the handshake.
    pub tls_version: Option<TlsVersion>,
}

/// The sender of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Client {
    /// The client's address, or the proxy's if the proxy is not trusted.
    pub address: IpAddr,
    /// Whether the client's own connection uses TLS, according to this node or to a header.
    /// `None` if unknown.
    ///
    /// Without trusted proxies, any client can claim this. That suffices where a false claim
    /// affects only the client itself: its redirects, and its encryption keys.
    pub uses_tls: Option<bool>,
    /// The version of TLS; unknown behind a proxy.
    pub tls_version: Option<TlsVersion>,
    /// Whether `uses_tls` comes from a trusted proxy or from this node.
    is_verified: bool,
}

impl Client {
    /// Determines the client from the connection's `peer` and the request headers.
    pub fn new(peer: Peer, headers: &HeaderMap, proxies: &[IpNet]) -> Self {
        let (peer_tls, tls_version) = (peer.uses_tls.then_some(true), peer.tls_version);
        let peer = peer.address.to_canonical();
        let is_trusted = |address: &IpAddr| proxies.iter().any(|network| network.contains(address));
        let is_proxy = is_trusted(&peer);
        if !is_proxy && (peer_tls.is_some() || !proxies.is_empty()) {
            return Self {
                address: peer,
                uses_tls: peer_tls,
                tls_version,
                is_verified: peer_tls.is_some(),
            };
        }
        // Each proxy appends its peer's address, so the client is the rightmost address that is not
        // a trusted proxy. Earlier addresses are client-supplied.
        let addresses = elements(headers, &FORWARDED_FOR);
        let mut addresses = addresses.iter().rev().map(|element| address(element));
        let mut client = peer;
        while is_trusted(&client) {
            match addresses.next() {
                Some(Some(address)) => client = address,
                _ => break,
            }
        }
        // A proxy may append its value to one that the client has forged, so all values must
        // agree.
        let protocols = elements(headers, &FORWARDED_PROTO);
        let all = |scheme: &str| {
            protocols
                .iter()
                .all(|element| element.eq_ignore_ascii_case(scheme))
        };
        let any = |scheme: &str| {
            protocols
                .iter()
                .any(|element| element.eq_ignore_ascii_case(scheme))
        };
        let uses_tls = match protocols.is_empty() {
            false if all("https") => Some(true),
            false if any("http") => Some(false),
            _ => peer_tls,
        };
        Self {
            address: client,
            uses_tls,
            tls_version: None,
            is_verified: is_proxy,
        }
    }

    /// The client for the node's internal requests, which do not cross a network.
    pub fn internal() -> Self {
        Self {
            address: IpAddr::V4(Ipv4Addr::LOCALHOST),
            uses_tls: Some(true),
            tls_version: None,
            is_verified: true,
        }
    }

    /// Whether the client's connection is known to use TLS.
    pub fn is_secure(&self) -> bool {
        self.is_verified && self.uses_tls == Some(true)
    }

    /// The URL scheme for this client.
    pub fn scheme(&self) -> &'static str {
        match self.uses_tls {
            Some(true) => "https",
            _ => "http",
        }
    }
}

/// The elements of a comma-separated header, across all its occurrences.
fn elements<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Vec<&'a str> {
    let lines = headers.get_all(name).iter();
    let lines = lines.filter_map(|line| line.to_str().ok());
    lines
        .flat_map(|line| line.split(','))
        .map(str::trim)
        .collect()
}

/// The address in an element, which may also have a port.
fn address(element: &str) -> Option<IpAddr> {
    let bare = element.trim_start_matches('[').split(']').next()?;
    let address = bare.parse().ok();
    let with_port = || {
        element
            .parse()
            .ok()
            .map(|one: std::net::SocketAddr| one.ip())
    };
    address
        .or_else(with_port)
        .map(|address: IpAddr| address.to_canonical())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test that fails may panic")]
    use super::*;

    fn client(peer: &str, forwarded: &[&str], protocol: &str, proxies: &[&str]) -> Client {
        let mut headers = HeaderMap::new();
        for line in forwarded {
            headers.append("x-forwarded-for", line.parse().unwrap());
        }
        if !protocol.is_empty() {
            headers.insert("x-forwarded-proto", protocol.parse().unwrap());
        }
        let proxies: Vec<IpNet> = proxies.iter().map(|one| one.parse().unwrap()).collect();
        let peer = Peer {
            address: peer.parse().unwrap(),
            uses_tls: false,
            tls_version: None,
        };
        Client::new(peer, &headers, &proxies)
    }

    #[test]
    fn connection_with_tls_needs_no_header() {
        let check = |address: &str, header: Option<&str>, proxies: &[&str], expected| {
            let mut headers = HeaderMap::new();
            if let Some(header) = header {
                headers.insert("x-forwarded-proto", header.parse().unwrap());
            }
            let proxies: Vec<IpNet> = proxies.iter().map(|one| one.parse().unwrap()).collect();
            let peer = Peer {
                address: address.parse().unwrap(),
                uses_tls: true,
                tls_version: None,
            };
            let client = Client::new(peer, &headers, &proxies);
            assert_eq!(client.is_secure(), expected, "{address} {header:?}");
        };
        check("1.2.3.4", None, &[], true);
        check("1.2.3.4", Some("http"), &[], true);
        check("1.2.3.4", Some("http"), &["10.0.0.0/8"], true);
        check("10.0.0.1", None, &["10.0.0.0/8"], true);
        // The proxy uses TLS, and its client does not.
        check("10.0.0.1", Some("http"), &["10.0.0.0/8"], false);
    }

    #[test]
    fn trusted_proxy_reports_the_client_address() {
        let proxies = ["127.0.0.1/32", "10.0.0.0/8"];
        for (peer, forwarded, expected) in [
            ("127.0.0.1", &["1.2.3.4"][..], "1.2.3.4"),
            ("::ffff:127.0.0.1", &["1.2.3.4:5000"], "1.2.3.4"),
            ("127.0.0.1", &["[2001:db8::1]:80"], "2001:db8::1"),
            ("127.0.0.1", &["2001:db8::1"], "2001:db8::1"),
            ("127.0.0.1", &["6.6.6.6, 1.2.3.4, 10.1.1.1"], "1.2.3.4"),
            ("127.0.0.1", &["6.6.6.6", "1.2.3.4"], "1.2.3.4"),
            ("127.0.0.1", &["unknown"], "127.0.0.1"),
            ("127.0.0.1", &[], "127.0.0.1"),
            ("10.9.9.9", &["10.1.1.1"], "10.1.1.1"),
            ("9.9.9.9", &["1.2.3.4"], "9.9.9.9"),
        ] {
            let client = client(peer, forwarded, "https", &proxies);
            assert_eq!(client.address.to_string(), expected, "{peer} {forwarded:?}");
            assert_eq!(client.is_secure(), peer != "9.9.9.9");
        }
        assert!(!client("127.0.0.1", &[], "http", &proxies).is_secure());
        assert!(client("127.0.0.1", &[], "https, https", &proxies).is_secure());
        // The first value can come from the client.
        assert!(!client("127.0.0.1", &[], "https, http", &proxies).is_secure());
    }

    #[test]
    fn untrusted_proxy_headers_prove_nothing() {
        let any = client("127.0.0.1", &["1.2.3.4"], "https", &[]);
        assert_eq!(any.address.to_string(), "127.0.0.1");
        assert_eq!((any.is_secure(), any.scheme()), (false, "https"));
        let untrusted = client("9.9.9.9", &[], "https", &["127.0.0.1/32"]);
        assert_eq!((untrusted.is_secure(), untrusted.scheme()), (false, "http"));
    }
}
