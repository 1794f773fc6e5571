//! The addresses outside of the cluster to which the bus may connect services.

use protocol::resolver::HOST_BYTES_MAX;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::SocketAddr;

/// A category of addresses outside of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Outside {
    /// The receivers of events and alerts: `--webhook`, or `[webhooks]` in node.toml.
    Webhook,
    /// The DNS servers: `--nameserver`, or `nameservers` in node.toml.
    Nameserver,
    /// The certificate authority (CA): `--acme`, or `acme` in node.toml.
    Authority,
    /// The home router, which is the default gateway: `--open-ports`, or `open_ports` in node.toml.
    Router,
    /// The S3 endpoint of this node. The service is a client like any other: its access key
    /// determines its rights.
    S3,
    /// The server that changes the DNS records of the operator's domains: `[dns]` in node.toml.
    DnsProvider,
    /// The S3 store that receives scheduled backups: `endpoint` in `[backup]` of node.toml.
    BackupStore,
    /// The servers of the OpenID Connect provider: `[oidc]` in node.toml.
    IdentityProvider,
    /// The relay for mail to users: the first one in `alerts` of node.toml.
    MailRelay,
    /// The [`WEB_PORTS`] on any public address.
    PublicWeb,
    /// The same ports on any public address outside the members' home networks, also by host name.
    Internet,
    /// The destinations that the manifest names, whatever they resolve to.
    Host,
}

/// The HTTPS and HTTP ports.
pub const WEB_PORTS: [u16; 2] = [443, 80];

/// The port of a destination `*:PORT`, which stands for any host that [`Outside::Internet`] allows.
pub fn port_of_any_host(destination: &str) -> Option<u16> {
    destination.strip_prefix("*:")?.parse().ok()
}

/// The port of a destination in [`crate::Dial::to`].
pub fn port_of(destination: &str) -> Option<u16> {
    let (destination, _) = crate::split_udp(destination);
    port_of_any_host(destination).or_else(|| Some(Destination::parse(destination)?.port()))
}

/// A dialled name with this prefix uses only the entries `*:PORT`, even if the manifest also names
/// the host. A server's containers can have different rights.
pub const ANY_HOST_PREFIX: &str = "*/";

/// The name under which services dial [`Outside::S3`], which has only one address.
pub const OWN_S3: &str = "node";

/// One address outside of the cluster, as the operator has configured it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Destination {
    /// A numeric address.
    Address(SocketAddr),
    /// A host name that must be resolved by DNS.
    Host {
        /// Its name.
        name: String,
        /// The port.
        port: u16,
    },
}

impl Destination {
    /// Parses `IP:PORT` or `NAME:PORT`.
    pub fn parse(text: &str) -> Option<Self> {
        if let Ok(address) = text.parse() {
            return Some(Self::Address(address));
        }
        let (name, port) = text.rsplit_once(':')?;
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
        let is_host = (1..=HOST_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_plain);
        let (name, port) = (name.to_owned(), port.parse().ok()?);
        is_host.then_some(Self::Host { name, port })
    }

    /// Its port.
    pub fn port(&self) -> u16 {
        match self {
            Self::Address(address) => address.port(),
            Self::Host { port, .. } => *port,
        }
    }
}

impl Outside {
    /// The kinds whose addresses the operator configures.
    pub const CONFIGURED: [Self; 8] = [
        Self::Webhook,
        Self::Nameserver,
        Self::Authority,
        Self::DnsProvider,
        Self::BackupStore,
        Self::IdentityProvider,
        Self::MailRelay,
        Self::S3,
    ];

    /// Its name in a manifest.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Webhook => "webhook",
            Self::Nameserver => "nameserver",
            Self::Authority => "authority",
            Self::Router => "router",
            Self::DnsProvider => "dns-provider",
            Self::BackupStore => "backup-store",
            Self::IdentityProvider => "identity-provider",
            Self::MailRelay => "mail-relay",
            Self::PublicWeb => "public-web",
            Self::Internet => "internet",
            Self::S3 => "s3",
            Self::Host => "host",
        }
    }

    /// The node setting that must be non-empty for services to dial this kind of address.
    pub(crate) fn setting(self) -> &'static str {
        match self {
            Self::Webhook => "webhooks",
            Self::Nameserver | Self::Internet => "nameservers",
            Self::Authority => "authority",
            Self::Router => "router",
            Self::DnsProvider => "dns_provider",
            Self::BackupStore => "backup-store",
            Self::IdentityProvider => "identity-provider",
            Self::MailRelay => "mail-relay",
            Self::PublicWeb => "https",
            // Every node has this setting. A host name that cannot be resolved fails when it is
            // dialled.
            Self::S3 | Self::Host => "s3",
        }
    }
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address(address) => address.fmt(f),
            Self::Host { name, port } => write!(f, "{name}:{port}"),
        }
    }
}

/// The addresses that the operator has configured, each with its kind and its name.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Destinations(Vec<(Outside, String, Destination)>);

impl Destinations {
    /// Adds an address under the name by which services dial it.
    pub fn add(&mut self, kind: Outside, name: &str, destination: Destination) {
        self.0.push((kind, name.to_owned(), destination));
    }

    /// The addresses of one kind, with their names.
    pub fn of(&self, kind: Outside) -> impl Iterator<Item = (&String, &Destination)> {
        let matching = self.0.iter().filter(move |(one, ..)| *one == kind);
        matching.map(|(_, name, at)| (name, at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn destination_needs_a_valid_host_and_a_port() {
        for valid in ["127.0.0.1:80", "[::1]:80", "example.org:443"] {
            let parsed = Destination::parse(valid).map(|at| at.to_string());
            assert_eq!(parsed.as_deref(), Some(valid));
        }
        for invalid in ["", "localhost", "127.0.0.1", "a/b:80"] {
            assert_eq!(Destination::parse(invalid), None, "{invalid}");
        }
    }
}
