//! One value of `--listen`.

use container_spec::{Port, PublishedPort};
use manifests::Endpoint;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use std::str::FromStr;

/// `ADDRESS:PORT[:INNER][/udp|/tls]`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Listen {
    /// Where clients connect.
    pub endpoint: Endpoint,
    /// Where the program listens. The default is its main port for TCP, and the endpoint's port for
    /// UDP.
    inner: Option<u16>,
    /// Whether the node terminates TLS.
    pub has_tls: bool,
}

impl Listen {
    /// The inner port that it forwards to, for a server with this main port.
    pub(crate) fn inner(&self, main: Option<u16>) -> Option<Port> {
        let Endpoint { address, is_udp } = self.endpoint;
        let default = if is_udp { Some(address.port()) } else { main };
        let number = self.inner.or(default)?;
        Some(Port { number, is_udp })
    }
}

impl From<PublishedPort> for Listen {
    fn from(PublishedPort { address, inner }: PublishedPort) -> Self {
        let is_udp = inner.is_udp;
        Self {
            endpoint: Endpoint { address, is_udp },
            inner: Some(inner.number),
            has_tls: false,
        }
    }
}

impl FromStr for Listen {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (text, is_udp, has_tls) = match text.rsplit_once('/') {
            Some((rest, kind @ ("tcp" | "udp" | "tls"))) => (rest, kind == "udp", kind == "tls"),
            _ => (text, false, false),
        };
        let with_inner = || {
            let (address, inner) = text.rsplit_once(':')?;
            Some((
                address.parse().ok()?,
                Some(inner.parse().ok().filter(|port| *port > 0)?),
            ))
        };
        let parsed = text
            .parse()
            .ok()
            .map(|address| (address, None))
            .or_else(with_inner);
        let (address, inner) =
            parsed.ok_or("expected IP:PORT, IP:PORT:INNER, or either with /udp or /tls")?;
        let endpoint = Endpoint { address, is_udp };
        Ok(Self {
            endpoint,
            inner,
            has_tls,
        })
    }
}

impl fmt::Display for Listen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let inner = self
            .inner
            .map(|port| format!(":{port}"))
            .unwrap_or_default();
        let suffix = match (self.endpoint.is_udp, self.has_tls) {
            (true, _) => "/udp",
            (_, true) => "/tls",
            _ => "",
        };
        write!(f, "{}{inner}{suffix}", self.endpoint.address)
    }
}

impl TryFrom<String> for Listen {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<Listen> for String {
    fn from(listen: Listen) -> Self {
        listen.to_string()
    }
}

/// The stored form. Release 0.2 writes `null` or a single address, and cannot read a list.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Stored {
    One(Option<Listen>),
    Several(Vec<Listen>),
}

pub(crate) fn serialize<S: Serializer>(all: &[Listen], to: S) -> Result<S::Ok, S::Error> {
    match all {
        [] | [_] => Stored::One(all.first().copied()),
        _ => Stored::Several(all.into()),
    }
    .serialize(to)
}

pub(crate) fn deserialize<'a, D: Deserializer<'a>>(from: D) -> Result<Vec<Listen>, D::Error> {
    Ok(match Stored::deserialize(from)? {
        Stored::One(one) => Vec::from_iter(one),
        Stored::Several(all) => all,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Server;

    #[test]
    fn inner_port_and_protocol_are_optional() {
        for (text, inner) in [
            ("127.0.0.1:8000", "80"),
            ("[::]:2222:22", "22"),
            ("[::]:993:143/tls", "143"),
            ("0.0.0.0:3478/udp", "3478/udp"),
            ("[::1]:5353:53/udp", "53/udp"),
        ] {
            let listen: Listen = text.parse().unwrap();
            assert_eq!(listen.inner(Some(80)).unwrap().to_string(), inner);
            assert_eq!(listen.to_string(), text);
        }
        for invalid in [
            "",
            "8000",
            "8000:80",
            "[::]:1:0",
            "[::]:1:2:3",
            "[::]:1/sctp",
            "[::]:1/udp/tls",
        ] {
            assert!(invalid.parse::<Listen>().is_err(), "{invalid}");
        }
    }

    #[test]
    fn single_address_is_stored_in_the_0_2_format() {
        let one = "127.0.0.1:80";
        for (count, stored) in [
            (0, serde_json::json!(null)),
            (1, one.into()),
            (2, vec![one; 2].into()),
        ] {
            let server = Server {
                listen: vec![one.parse().unwrap(); count],
                ..Server::default()
            };
            let record = serde_json::to_value(&server).unwrap();
            assert_eq!(record["listen"], stored);
            assert_eq!(serde_json::from_value::<Server>(record).unwrap(), server);
        }
    }
}
