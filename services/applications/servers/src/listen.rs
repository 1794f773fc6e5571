//! One value of `--listen`.

use crate::routes::is_service_name;
use container_spec::{Port, PublishedPort};
use manifests::{Endpoint, EndpointRange};
use serde::{Deserialize, Serialize, Serializer};
use std::fmt;
use std::str::FromStr;

/// `ADDRESS:PORT[-LAST][:[CONTAINER:]INNER[-LAST]][/udp|/tls]`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Listen {
    /// Where clients connect.
    pub range: EndpointRange,
    /// The container that the operator has named.
    pub(crate) service: Option<String>,
    /// The first port on which the program listens. The default is its main port for a single TCP port,
    /// and otherwise the outer port.
    inner: Option<u16>,
    /// Whether the node terminates TLS.
    pub has_tls: bool,
}

impl Listen {
    /// The first inner port that it forwards to, for a server with this main port.
    pub(crate) fn inner(&self, main: Option<u16>) -> Option<Port> {
        let Endpoint { address, is_udp } = self.range.first;
        let default = if is_udp || self.is_range() {
            Some(address.port())
        } else {
            main
        };
        let number = self.inner.or(default)?;
        Some(Port { number, is_udp })
    }

    pub(crate) fn is_range(&self) -> bool {
        self.range.count > 1
    }

    fn parse(text: &str) -> Option<Self> {
        let (text, is_udp, has_tls) = match text.rsplit_once('/') {
            Some((rest, kind @ ("tcp" | "udp" | "tls"))) => (rest, kind == "udp", kind == "tls"),
            Some(_) => return None,
            None => (text, false, false),
        };
        let (ip, ports) = text.split_at(text.find("]:").map(|at| at + 1).or(text.find(':'))?);
        let (outer, service, inner) = match Vec::from_iter(ports.split(':'))[..] {
            [_, outer] => (outer, None, None),
            [_, outer, inner] => (outer, None, Some(inner)),
            [_, outer, name, inner] if is_service_name(name) => {
                (outer, Some(name.into()), Some(inner))
            }
            _ => return None,
        };
        let range_of = |ports| {
            format!("{ip}:{ports}")
                .parse::<EndpointRange>()
                .ok()
                .filter(|range| !range.first.is_udp)
        };
        let mut range = range_of(outer)?;
        range.first.is_udp = is_udp;
        let inner = match inner {
            Some(ports) => Some(range_of(ports).filter(|inner| inner.count == range.count)?),
            None => None,
        };
        let inner = inner.map(|inner| inner.first.address.port());
        (inner != Some(0)).then_some(Self {
            range,
            service,
            inner,
            has_tls,
        })
    }
}

impl From<PublishedPort> for Listen {
    fn from(port: PublishedPort) -> Self {
        let (address, is_udp) = (port.address, port.inner.is_udp);
        Self {
            range: EndpointRange {
                first: Endpoint { address, is_udp },
                count: port.count,
            },
            service: None,
            inner: Some(port.inner.number),
            has_tls: false,
        }
    }
}

impl FromStr for Listen {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::parse(text).ok_or(
"expected IP:PORT, IP:PORT:INNER or IP:PORT:CONTAINER:INNER, optionally with /udp or /tls; \
             PORT and INNER can be ranges of the same length, such as 5000-5999")
    }
}

impl fmt::Display for Listen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Endpoint { address, is_udp } = self.range.first;
        let end = |first: u16| match self.is_range() {
            true => format!("-{}", first.saturating_add(self.range.count - 1)),
            false => String::new(),
        };
        write!(f, "{address}{}", end(address.port()))?;
        if let Some(service) = &self.service {
            write!(f, ":{service}")?;
        }
        if let Some(inner) = self.inner {
            write!(f, ":{inner}{}", end(inner))?;
        }
        f.write_str(match (is_udp, self.has_tls) {
            (true, _) => "/udp",
            (_, true) => "/tls",
            _ => "",
        })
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
pub(crate) fn serialize<S: Serializer>(all: &[Listen], to: S) -> Result<S::Ok, S::Error> {
    match all {
        [] | [_] => all.first().serialize(to),
        _ => all.serialize(to),
    }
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
            ("[::]:2222:git:22", "22"),
            ("0.0.0.0:5000-5999", "5000"),
            ("[::]:10-19:sfu:20-29/udp", "20/udp"),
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
            "[::]:2-1",
            "[::]:0-65535",
            "[::]:1-2:3",
            "[::]:1:web",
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
