//! Typed configuration values, validated during parsing.

use crate::encoding::written_as;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::{IpAddr, SocketAddr};

/// The maximum length of a node or zone name in bytes: a DNS label (RFC 1035).
const NAME_BYTES_MAX: usize = 63;
/// The types of public keys that `[ssh]` accepts (RFC 8709, RFC 5656, OpenSSH's PROTOCOL.u2f).
pub const SSH_KEY_KINDS: [&str; 5] = [
    "ssh-ed25519",
    "ssh-rsa",
    "ecdsa-sha2-nistp256",
    "ecdsa-sha2-nistp384",
    "ecdsa-sha2-nistp521",
];

/// The name of a node, a zone or an interface: a-z, 0-9 and '-', with no leading or trailing '-'.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct Name(String);
written_as!(String, Name);

/// An IP address with a prefix length.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct Address {
    /// The address.
    pub ip: IpAddr,
    /// The prefix in bits.
    pub prefix: u8,
}
written_as!(String, Address);

/// The address of a proxy, or a network of proxies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct Proxies(pub IpNet);
written_as!(String, Proxies);

/// S3's Object Ownership setting, which says who owns a new object. All but the first variant
/// enable access control lists.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum ObjectOwnership {
    /// The owner of the bucket.
    #[default]
    BucketOwnerEnforced,
    /// The owner of the bucket, if the upload grants full control to it; otherwise the writer.
    BucketOwnerPreferred,
    /// The key that writes the object.
    ObjectWriter,
}

/// The address of a server, whose default port is `PORT`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct Server<const PORT: u16>(#[serde(with = "crate::encoding::with_zone")] pub SocketAddr);
written_as!(String, Server<PORT>);

/// A time server (SNTP).
pub type TimeServer = Server<123>;
/// A name server (DNS).
pub type NameServer = Server<53>;

/// A public key in OpenSSH format: type, base64, comment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct PublicKey(String);
written_as!(String, PublicKey);

impl Name {
    /// The text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for Name {
    type Error = String;

    fn try_from(name: String) -> Result<Self, String> {
        let allowed = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
        let valid = (1..=NAME_BYTES_MAX).contains(&name.len())
            && name.bytes().all(allowed)
            && !name.starts_with('-')
            && !name.ends_with('-');
        if valid {
            return Ok(Self(name));
        }
        Err(format!(
            "{name:?} is not a valid name: use up to {NAME_BYTES_MAX} of a-z, 0-9 and '-' (not first or last)"
        ))
    }
}

impl Address {
    /// Whether `ip` is in the address's network.
    pub fn contains(&self, ip: IpAddr) -> bool {
        IpNet::new(self.ip, self.prefix).is_ok_and(|network| network.contains(&ip))
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.ip, self.prefix)
    }
}

impl TryFrom<String> for Address {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let invalid =
            || format!("{text:?} is not an address with a prefix length, such as 192.168.1.20/24");
        let (ip, prefix) = text.split_once('/').ok_or_else(invalid)?;
        let ip: IpAddr = ip.parse().map_err(|_| invalid())?;
        let prefix: u8 = prefix.parse().map_err(|_| invalid())?;
        let prefix_max = if ip.is_ipv4() { 32 } else { 128 };
        if !(1..=prefix_max).contains(&prefix) || ip.is_unspecified() || ip.is_multicast() {
            return Err(invalid());
        }
        Ok(Self { ip, prefix })
    }
}

impl fmt::Display for ObjectOwnership {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

impl TryFrom<String> for ObjectOwnership {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let all = [
            Self::BucketOwnerEnforced,
            Self::BucketOwnerPreferred,
            Self::ObjectWriter,
        ];
        let found = all.into_iter().find(|one| one.to_string() == text);
        found.ok_or_else(|| format!("{text:?}: expected one of {all:?}").replace(['[', ']'], ""))
    }
}

impl TryFrom<String> for Proxies {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let address = text.parse::<IpAddr>().map(IpNet::from);
        let network = address.or_else(|_| text.parse::<IpNet>());
        network.map(Self).map_err(|_| {
            format!(
                "{text:?} is neither an IP address nor a network, such as 127.0.0.1 or 10.0.0.0/8"
            )
        })
    }
}

impl<const PORT: u16> From<IpAddr> for Server<PORT> {
    fn from(ip: IpAddr) -> Self {
        Self(SocketAddr::new(ip, PORT))
    }
}

impl<const PORT: u16> TryFrom<String> for Server<PORT> {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let with_port = text.parse().ok().map(Self);
        with_port
            .or_else(|| text.parse::<IpAddr>().ok().map(Self::from))
            .filter(|Self(server)| server.port() != 0 && !server.ip().is_unspecified())
            .ok_or_else(|| format!("{text:?} is not an IP address, such as 192.168.1.1"))
    }
}

impl PublicKey {
    pub(crate) fn new(line: &str) -> Result<Self, String> {
        let mut words = line.split_whitespace();
        let (kind, body) = (words.next(), words.next());
        let invalid = |what: &str| format!("not a public key: {what}");
        let Some(kind) = kind.filter(|kind| SSH_KEY_KINDS.contains(kind)) else {
            let kinds = SSH_KEY_KINDS.join(", ");
            return Err(invalid(&format!("it must begin with one of {kinds}")));
        };
        let body = body.and_then(|body| STANDARD.decode(body).ok());
        let body = body.ok_or_else(|| invalid("the second field must be base64"))?;
        // The data repeats the type, as a length-prefixed string (RFC 4253, 6.6).
        let mut expected = (kind.len() as u32).to_be_bytes().to_vec();
        expected.extend_from_slice(kind.as_bytes());
        if !body.starts_with(&expected) || body.len() <= expected.len() {
            return Err(invalid("its data is truncated or of another key type"));
        }
        Ok(Self(line.trim().to_owned()))
    }

    /// The whole line.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for PublicKey {
    type Error = String;

    fn try_from(line: String) -> Result<Self, String> {
        Self::new(&line)
    }
}
