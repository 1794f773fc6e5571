//! A server's outgoing connections, and which of its containers may open them.

use crate::Server;
use container_spec::Container;
use containers::network::{Address, Namespace, Topology};
use manifests::{Connections, ContainerRights, Destination, port_of_any_host, split_udp};
use serde::{Deserialize, Serialize};
use server_init::{LDAP_HOST, LDAP_PORT, Outgoing, Routes, S3_HOST, S3_PORT};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

/// Stands for all containers.
pub(crate) const ALL: &str = "*";
const INTERNET: &str = "--internet";
/// All buckets are one right, because a server has one access key.
const BUCKETS: &str = "--bucket";
const HTTPS_PORT: u16 = 443;

/// A choice of rights or networks that cannot be enforced.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the text of each variant describes it")]
pub enum Conflict {
    #[error("{0}: a right for single containers needs containers with --separate-networks")]
    SharedNetwork(String),
    #[error("{0}: there is no container named {1:?}")]
    UnknownContainer(String, String),
    #[error("{0}: the Compose file gives {1} no network that leads outside")]
    Internal(String, String),
    #[error(
        "--bucket: name the same containers for each bucket, also for those that it already has, because they share one access key"
    )]
    DifferentBuckets,
    #[error("--loopback-clients needs --shared-network")]
    LoopbackClients,
    #[error("--connect {0}: the containers use this subnet themselves; use the host's name")]
    OwnSubnet(String),
    #[error(
        "{0} has the same port as {1}, which it uses; change the port of one of them, or give containers --separate-networks"
    )]
    SamePort(String, String),
    #[error(
        "--ldap: the host name `ldap` already belongs to this application, to one of its containers or to an application that it uses"
    )]
    LdapName,
}

/// The rights that only some containers have, each under the option that grants it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Holders(pub(crate) BTreeMap<String, BTreeSet<String>>);

impl Holders {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn add(&mut self, right: String, containers: &str) {
        self.0
            .entry(right)
            .or_default()
            .extend(containers.split(',').map(Into::into));
    }
}

/// Splits `[CONTAINERS=]VALUE`.
pub(crate) fn split(text: &str) -> (&str, &str) {
    text.split_once('=').unwrap_or((ALL, text))
}

/// The buckets in these values of `--bucket`, without their containers.
pub fn bucket_names(values: &[String]) -> Vec<String> {
    values.iter().map(|one| split(one).1.into()).collect()
}

/// Parses a value of `--connect`.
pub(crate) fn host(text: &str) -> Result<String, &'static str> {
    let (containers, host) = split(text);
    let host = host.to_ascii_lowercase();
    let (host, is_udp) = split_udp(host.trim_suffix("/tcp"));
    let host = match (port_of_any_host(host), Destination::parse(host)) {
        (Some(port @ 1..), _) => format!("*:{port}"),
        // Inside the sandbox, these are the server's own addresses.
        (_, Some(Destination::Address(at)))
            if at.ip().to_canonical().is_loopback() || at.ip().is_unspecified() =>
        {
            return Err("expected a host name, or an address that is not a loopback address");
        }
        (_, Some(Destination::Address(at))) if is_udp && at.is_ipv6() => {
            return Err("UDP needs a host name or an IPv4 address");
        }
        (_, Some(host)) if host.port() > 0 => host.to_string(),
        _ => return Err("expected HOST:PORT or *:PORT"),
    };
    Ok(format!(
        "{containers}={host}{}",
        if is_udp { manifests::UDP_SUFFIX } else { "" }
    ))
}

impl Server {
    /// Whether each of its containers has a network of its own.
    pub fn has_separate_networks(&self) -> bool {
        self.containers.is_some() && !self.shared_network
    }

    /// Whether it has separate networks, but release 0.3 read its Compose file and dropped `networks`.
    pub fn has_unread_networks(&self) -> bool {
        let mut containers = self.containers.iter().filter(|_| !self.shared_network);
        containers.any(|all| all.is_compose && all.topology.is_none())
    }

    /// Whether several containers reach each other's loopback ports.
    pub(crate) fn shares_network(&self) -> bool {
        self.shared_network && matches!(self.container_names(), Some([_, _, ..]))
    }

    /// Adds the rights of these options. Each replaces the containers that had it.
    pub(crate) fn grant(
        &mut self,
        internet: &[String],
        hosts: &[String],
        uses: &[String],
        buckets: &[String],
    ) -> Result<(), Conflict> {
        let mut given = Holders::default();
        self.internet |= !internet.is_empty();
        internet
            .iter()
            .for_each(|containers| given.add(INTERNET.into(), containers));
        for (option, values, granted) in [
            ("--connect", hosts, &mut self.hosts),
            ("--use", uses, &mut self.uses),
        ] {
            for (containers, value) in values.iter().map(|text| split(text)) {
                given.add(format!("{option} {value}"), containers);
                granted.insert(value.into());
            }
        }
        let mut by_bucket = Holders::default();
        for (containers, bucket) in buckets.iter().map(|text| split(text)) {
            by_bucket.add(bucket.into(), containers);
            given.add(BUCKETS.into(), containers);
        }
        // The buckets that this command omits keep their containers.
        let previous = self.key_holders().unwrap_or([ALL.into()].into());
        for bucket in self.buckets.iter().filter(|_| !buckets.is_empty()) {
            by_bucket
                .0
                .entry(bucket.clone())
                .or_insert(previous.clone());
        }
        if by_bucket
            .0
            .values()
            .any(|one| Some(one) != given.0.get(BUCKETS))
        {
            return Err(Conflict::DifferentBuckets);
        }
        self.buckets.extend(by_bucket.0.into_keys());
        self.holders.0.extend(given.0);
        self.forget_unused_holders();
        Ok(())
    }

    pub(crate) fn forget_unused_holders(&mut self) {
        self.holders.0.retain(|right, containers| {
            !containers.contains(ALL)
                && match right.split_once(' ') {
                    Some((_, value)) => self.hosts.contains(value) || self.uses.contains(value),
                    None if right == INTERNET => self.internet,
                    None => !self.buckets.is_empty(),
                }
        });
    }

    /// The containers that get its access key; `None` for all.
    pub(crate) fn key_holders(&self) -> Option<BTreeSet<String>> {
        self.holders.0.get(BUCKETS).cloned()
    }

    /// Checks that its networks can enforce its rights.
    ///
    /// # Errors
    /// A usage error.
    pub fn check_networks(&self) -> Result<(), Conflict> {
        if self.loopback_clients && self.has_separate_networks() {
            return Err(Conflict::LoopbackClients);
        }
        let own_names = self
            .container_names()
            .unwrap_or(std::slice::from_ref(&self.name));
        if !self.login.ldap_groups.is_empty()
            && own_names
                .iter()
                .chain(&self.uses)
                .any(|name| name == LDAP_HOST)
        {
            return Err(Conflict::LdapName);
        }
        let is_hidden = |host: &&String| {
            let address = split_udp(host).0.parse::<SocketAddr>();
            self.has_separate_networks() && address.is_ok_and(|at| Address::of(at.ip()).is_some())
        };
        if let Some(host) = self.hosts.iter().find(is_hidden) {
            return Err(Conflict::OwnSubnet(host.clone()));
        }
        let Some(first) = self.holders.0.keys().next() else {
            return Ok(());
        };
        let topology = self
            .topology()
            .ok_or(Conflict::SharedNetwork(first.clone()))?;
        for (right, containers) in self.holders.0.clone() {
            for name in containers {
                match topology
                    .namespaces()
                    .iter()
                    .find(|one| one.containers.contains(&name))
                {
                    None => return Err(Conflict::UnknownContainer(right, name)),
                    Some(found) if found.is_internal => {
                        return Err(Conflict::Internal(right, name));
                    }
                    Some(_) => {}
                }
            }
        }
        Ok(())
    }

    /// `None` for a shared network.
    fn topology(&self) -> Option<Topology> {
        let containers = self.containers.as_ref().filter(|_| !self.shared_network)?;
        let plain = Container::default();
        let one_network = || Topology::of(containers.names.iter().map(|name| (name, &plain)));
        Some(containers.topology.clone().unwrap_or_else(one_network))
    }

    /// The host and the port at which its init serves the issuer. `--connect` takes precedence,
    /// because the node has no certificate for a console behind a proxy.
    fn local_issuer(&self) -> Option<(String, u16)> {
        self.login.groups.first()?;
        let authority = self.login.issuer.as_ref()?.strip_prefix("https://")?;
        let with_port = authority
            .rsplit_once(':')
            .and_then(|(host, port)| Some((host, port.parse().ok()?)));
        let (host, port) = with_port.unwrap_or((authority, HTTPS_PORT));
        let host = host.to_ascii_lowercase();
        (!self.hosts.contains(&format!("{host}:{port}"))).then_some((host, port))
    }

    /// The rights of the whole server, or of one namespace.
    fn connections_of(&self, namespace: Option<&Namespace>) -> Connections {
        let has = |right: &str| {
            namespace.is_none_or(|own| {
                let is_holder =
                    |all: &BTreeSet<String>| own.containers.iter().any(|one| all.contains(one));
                !own.is_internal && self.holders.0.get(right).is_none_or(is_holder)
            })
        };
        let held = |option, all: &BTreeSet<String>| {
            all.iter()
                .filter(|one| has(&format!("{option} {one}")))
                .cloned()
                .collect()
        };
        Connections {
            servers: held("--use", &self.uses),
            hosts: held("--connect", &self.hosts),
            has_s3: !self.buckets.is_empty() && has(BUCKETS),
            has_internet: self.internet && has(INTERNET),
            has_issuer: !self.login.groups.is_empty() && has("--login"),
            has_ldap: !self.login.ldap_groups.is_empty() && has("--ldap"),
        }
    }

    /// The `containers` of its manifest.
    pub(crate) fn container_rights(&self) -> BTreeMap<String, ContainerRights> {
        let (topology, mut all) = (self.topology().unwrap_or_default(), BTreeMap::new());
        for namespace in topology.namespaces() {
            for name in &namespace.containers {
                let peers = topology.peers(namespace).flat_map(|one| &one.containers);
                let rights = ContainerRights {
                    peers: peers.filter(|one| *one != name).cloned().collect(),
                    connections: self.connections_of(Some(namespace)),
                };
                all.insert(name.clone(), rights);
            }
        }
        all
    }

    /// The settings of its init. `servers` are the running servers that it uses, with their ports.
    /// `containers` are its [`Self::container_rights`].
    pub(crate) fn outgoing(
        &self,
        routes: &Routes,
        servers: &BTreeMap<&str, u16>,
        containers: &BTreeMap<String, ContainerRights>,
    ) -> Result<Outgoing, Conflict> {
        self.check_networks()?;
        let mut own_ports = BTreeSet::from_iter(routes.tcp_ports());
        let (mut taken, mut udp_conflict) = (BTreeMap::new(), None);
        if !self.has_separate_networks() {
            let hosts = self
                .hosts
                .iter()
                .filter_map(|one| Some((manifests::port_of(one)?, one.as_str())));
            let (udp, tcp): (BTreeMap<_, _>, _) = hosts.partition(|(_, one)| split_udp(one).1);
            udp_conflict = routes
                .listener_ports(true)
                .find_map(|port| udp.get(&port).copied());
            taken = tcp;
            taken.extend(servers.iter().map(|(name, port)| (*port, *name)));
            taken.extend(self.buckets.first().map(|_| (S3_PORT, S3_HOST)));
            taken.extend(
                self.login
                    .ldap_groups
                    .first()
                    .map(|_| (LDAP_PORT, LDAP_HOST)),
            );
            taken.extend(self.local_issuer().map(|(_, port)| (port, "console.url")));
        }
        let tcp_conflict = own_ports.iter().find_map(|port| taken.get(port).copied());
        if let Some(other) = tcp_conflict.or(udp_conflict) {
            return Err(Conflict::SamePort(self.name.clone(), other.into()));
        }
        // An image can expose a port on which it does not listen.
        let declared = self.containers.iter().flat_map(|all| &all.ports);
        own_ports.extend(declared.filter(|port| !taken.contains_key(port)));
        Ok(Outgoing {
            all: self.connections_of(None),
            containers: containers
                .iter()
                .map(|(name, rights)| (name.clone(), rights.connections.clone()))
                .collect(),
            server_ports: servers.values().copied().collect(),
            own_ports,
            issuer: self.local_issuer(),
            has_ipv6: self.hosts.iter().any(|one| one.starts_with('['))
                || self
                    .listen
                    .iter()
                    .any(|one| one.range.first.address.is_ipv6()),
        })
    }
}
