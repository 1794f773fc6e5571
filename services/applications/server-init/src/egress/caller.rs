//! Decides what the programs in one network namespace may look up and connect to. No I/O.

use super::{LDAP_HOST, LDAP_PORT, S3_HOST};
use crate::control::{LiveRights, Right};
use containers::network::HostNames;
use manifests::{Connections, UDP_SUFFIX, WEB_PORTS};
use std::net::SocketAddr;

/// The programs in one network namespace.
pub(super) struct Caller {
    pub(super) connections: Connections,
    /// The containers that they reach.
    pub(super) names: HostNames,
    /// See [`super::Outgoing::issuer`].
    pub(super) issuer: Option<(String, u16)>,
    pub(super) rights: LiveRights,
}

/// An allowed connection.
pub(super) struct Route {
    pub(super) right: Right,
    /// What the bus dials.
    pub(super) destination: String,
    /// For a right that names no host: the address that the program has chosen. The bus tries it
    /// first. If that fails, the name may have an IPv6 address.
    pub(super) any_host: Option<String>,
}

impl Caller {
    fn has(&self, right: &Right) -> bool {
        let granted = &self.connections;
        self.rights.allow(right)
            && match right {
                Right::Use(name) if name == S3_HOST => granted.has_s3,
                Right::Use(name) => granted.servers.contains(name),
                Right::Connect(host) => granted.hosts.contains(host),
                Right::Internet => granted.has_internet,
                Right::Issuer => granted.has_issuer,
                Right::Ldap => granted.has_ldap,
                Right::Listen => false,
            }
    }

    /// The services for logins, each with its host and port.
    fn login_services(&self) -> impl Iterator<Item = (Right, &str, u16)> {
        let issuer = self.issuer.iter();
        let issuer = issuer.map(|(host, port)| (Right::Issuer, host.as_str(), *port));
        issuer.chain([(Right::Ldap, LDAP_HOST, LDAP_PORT)])
    }

    /// The route to an address, to which these `names` have been resolved.
    pub(super) fn route(&self, to: SocketAddr, names: &[String], is_udp: bool) -> Option<Route> {
        let (port, suffix) = (to.port(), if is_udp { UDP_SUFFIX } else { "" });
        let (literal, at) = (format!("{to}{suffix}"), |host: &str| {
            format!("{host}:{port}{suffix}")
        });
        let logins = self.login_services().filter_map(|(right, host, own_port)| {
            let is_host = names.iter().any(|name| name == host) || host.parse() == Ok(to.ip());
            (is_host && port == own_port && !is_udp).then(|| (right, at(host)))
        });
        let servers = names
            .iter()
            .filter(|_| !is_udp)
            .map(|name| (Right::Use(name.clone()), at(name)));
        let hosts = [literal.clone()]
            .into_iter()
            .chain(names.iter().map(|name| at(name)));
        let mut named = logins
            .chain(servers)
            .chain(hosts.map(|host| (Right::Connect(host.clone()), host)));
        if let Some((right, destination)) = named.find(|(right, _)| self.has(right)) {
            return Some(Route {
                right,
                destination,
                any_host: None,
            });
        }
        // The bus refuses an address that is not on the internet.
        let internet = (!is_udp && WEB_PORTS.contains(&port)).then_some(Right::Internet);
        let mut wildcards = [Right::Connect(at("*"))].into_iter().chain(internet);
        Some(Route {
            right: wildcards.find(|right| self.has(right))?,
            destination: names.first().map_or(literal.clone(), |name| at(name)),
            any_host: Some(literal),
        })
    }

    /// Whether `name` is S3, a service for logins or another server that they may use.
    pub(super) fn uses(&self, name: &str) -> bool {
        self.has(&Right::Use(name.into()))
            || self
                .login_services()
                .any(|(right, host, _)| host == name && self.has(&right))
    }

    /// Whether a right names this host, or `*`.
    pub(super) fn has_host(&self, name: &str) -> bool {
        self.connections.hosts.iter().any(|entry| {
            entry.rsplit_once(':').is_some_and(|(host, _)| host == name)
                && self.has(&Right::Connect(entry.clone()))
        })
    }

    /// Whether they may query DNS records for `name`: an allowed host, or a service name under it,
    /// such as `_submission._tcp.HOST`.
    pub(super) fn may_look_up(&self, name: &str) -> bool {
        let labels = name.split('.').skip_while(|label| label.starts_with('_'));
        let host = Vec::from_iter(labels).join(".");
        self.has_host(&host)
            || (host.contains('.') && (self.has_host("*") || self.has(&Right::Internet)))
    }
}
