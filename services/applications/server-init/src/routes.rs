//! Where the clients of a server go. The installer decides it. No I/O.

use crate::LISTENER_PREFIX;
use manifests::{Endpoint, EndpointRange};
use protocol::tunnel::Client;
use serde::{Deserialize, Serialize};

/// A port inside a server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Target {
    /// `None` if all programs share one network, or if no container declares the port.
    pub container: Option<String>,
    /// The port's number.
    pub port: u16,
}

/// One value of `--listen`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Listener {
    /// Where clients connect.
    pub range: EndpointRange,
    /// The target of the first port. The following ports have consecutive targets.
    pub target: Target,
    /// Whether its clients use TLS.
    pub has_tls: bool,
}

/// The targets of all clients.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Routes {
    /// The main port, for other servers.
    pub main: Option<Target>,
    /// In the order of [`Listener::grant_name`].
    pub listeners: Vec<Listener>,
    /// Each site as `NAME[/PATH]`.
    pub sites: Vec<(String, Target)>,
}

impl Listener {
    /// The name of the grant of the listener at this position.
    pub fn grant_name(number: usize) -> String {
        match number {
            0 => LISTENER_PREFIX.into(),
            _ => format!("{LISTENER_PREFIX}-{number}"),
        }
    }

    /// Each of its ports, with its target.
    pub(crate) fn ports(&self) -> impl Iterator<Item = (Endpoint, Target)> {
        let targets = (self.target.port..=u16::MAX).map(|port| Target {
            container: self.target.container.clone(),
            port,
        });
        self.range.endpoints().zip(targets)
    }

    fn leads_to(&self, target: &Target, is_udp: bool) -> bool {
        let offset = target.port.checked_sub(self.target.port);
        (&self.target.container, self.range.first.is_udp) == (&target.container, is_udp)
            && offset.is_some_and(|offset| offset < self.range.count)
    }
}

impl Routes {
    /// The TCP ports to which clients are passed.
    pub fn tcp_ports(&self) -> impl Iterator<Item = u16> {
        let others = self
            .main
            .iter()
            .chain(self.sites.iter().map(|(_, target)| target));
        self.listener_ports(false)
            .chain(others.map(|target| target.port))
    }

    /// The UDP or TCP ports to which the clients of listeners are passed.
    pub fn listener_ports(&self, is_udp: bool) -> impl Iterator<Item = u16> {
        let listeners = self
            .listeners
            .iter()
            .filter(move |one| one.range.first.is_udp == is_udp);
        listeners
            .flat_map(Listener::ports)
            .map(|(_, target)| target.port)
    }

    /// The number of listening sockets.
    pub(crate) fn socket_count(&self) -> u64 {
        self.listeners
            .iter()
            .map(|one| u64::from(one.range.count))
            .sum()
    }

    pub(crate) fn has_range(&self) -> bool {
        self.listeners.iter().any(|one| one.range.count > 1)
    }

    /// The target for a call of `web`, which names a site, or of another server, which must not.
    pub(crate) fn of_call(&self, client: Client, site: Option<&str>) -> Option<&Target> {
        match (client, site) {
            (Client::Web, Some(site)) => self
                .sites
                .iter()
                .find(|(one, _)| one == site)
                .map(|(_, target)| target),
            (Client::Server, None) => self.main.as_ref(),
            _ => None,
        }
    }

    /// Whether this kind of client has a route to `target`.
    pub(crate) fn allows(&self, client: Client, target: &Target, is_udp: bool) -> bool {
        match client {
            Client::At(_) => self
                .listeners
                .iter()
                .any(|one| one.leads_to(target, is_udp)),
            Client::Web => self.sites.iter().any(|(_, one)| one == target),
            Client::Server => self.main.as_ref() == Some(target),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_of_client_reaches_only_its_own_targets() {
        let target = |name: &str, port| Target {
            container: Some(name.into()),
            port,
        };
        let routes = Routes {
            main: Some(target("api", 80)),
            listeners: vec![Listener {
                range: "0.0.0.0:10-11/udp".parse().unwrap(),
                target: target("sfu", 20),
                has_tls: false,
            }],
            sites: vec![("pad".into(), target("web", 80))],
        };
        let visitor = Client::At([192, 0, 2, 1].into());
        for (client, name, port, is_udp, expected) in [
            (visitor, "sfu", 21, true, true),
            (visitor, "sfu", 22, true, false),
            (visitor, "sfu", 21, false, false),
            (visitor, "web", 21, true, false),
            (Client::Web, "web", 80, false, true),
            (Client::Web, "api", 80, false, false),
            (Client::Server, "web", 80, false, false),
        ] {
            assert_eq!(
                routes.allows(client, &target(name, port), is_udp),
                expected,
                "{client:?} {name}:{port}"
            );
        }
        assert_eq!(routes.of_call(Client::Server, Some("pad")), None);
    }
}
