//! Which containers reach each other, and at which addresses. No I/O.

use super::HostNames;
use container_spec::{Attachment, Container, DEFAULT_NETWORK, NetworkMode};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// Docker gives this subnet to the first Compose project, so many images trust a proxy in it.
pub(super) const SUBNET: Ipv4Addr = Ipv4Addr::new(172, 18, 0, 0);
pub(super) const PREFIX_BITS: u8 = 24;
const SUBNET_V6: Ipv6Addr = Ipv6Addr::new(0xfd74, 0x726f, 0x7573, 0, 0, 0, 0, 0);
/// The address of the application's init.
pub const GATEWAY: Address = Address(1);

/// The last byte of an IPv4 and of an IPv6 address inside an application.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Address(pub(super) u8);

impl Address {
    /// `None` for an address outside the application.
    pub fn of(ip: IpAddr) -> Option<Self> {
        let last = match ip.to_canonical() {
            IpAddr::V4(ip) => u128::from(ip.to_bits() ^ SUBNET.to_bits()),
            IpAddr::V6(ip) => ip.to_bits() ^ SUBNET_V6.to_bits(),
        };
        u8::try_from(last).ok().map(Self)
    }

    /// Its IPv4 form.
    pub fn ipv4(self) -> Ipv4Addr {
        Ipv4Addr::from_bits(SUBNET.to_bits() + u32::from(self.0))
    }

    /// Its IPv6 form.
    pub fn ipv6(self) -> Ipv6Addr {
        Ipv6Addr::from_bits(SUBNET_V6.to_bits() + u128::from(self.0))
    }
}

/// The network namespaces of an application. Stored with its definition.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Topology(Vec<Namespace>);

/// One network namespace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Namespace {
    /// Its owner, followed by the containers that join it.
    pub containers: Vec<String>,
    /// The networks to which it is attached.
    pub networks: BTreeSet<String>,
    /// Whether none of them leads out of the application.
    pub is_internal: bool,
    address: Address,
}

impl Namespace {
    /// `None` if it has only a loopback interface.
    pub fn address(&self) -> Option<Address> {
        (!self.networks.is_empty()).then_some(self.address)
    }
}

impl Topology {
    /// The namespaces of these containers.
    pub fn of<'a>(all: impl Iterator<Item = (&'a String, &'a Container)> + Clone) -> Self {
        let owners = all
            .clone()
            .filter(|(_, one)| !matches!(one.network_mode, NetworkMode::Service(_)));
        let namespaces = owners
            .zip(GATEWAY.0 + 1..u8::MAX)
            .map(|((name, owner), number)| {
                let mode = NetworkMode::Service(name.clone());
                let others = all.clone().filter(|(_, one)| one.network_mode == mode);
                let networks: BTreeMap<String, Attachment> = match owner.network_mode {
                    NetworkMode::None => Default::default(),
                    _ if owner.networks.is_empty() => {
                        [(DEFAULT_NETWORK.into(), Default::default())].into()
                    }
                    _ => owner.networks.clone(),
                };
                Namespace {
                    containers: [name]
                        .into_iter()
                        .chain(others.map(|(name, _)| name))
                        .cloned()
                        .collect(),
                    is_internal: networks.values().all(|one| one.is_internal),
                    networks: networks.into_keys().collect(),
                    address: Address(number),
                }
            });
        Self(namespaces.collect())
    }

    /// All namespaces.
    pub fn namespaces(&self) -> &[Namespace] {
        &self.0
    }

    /// The namespaces that `own` reaches, including itself.
    pub fn peers<'a>(&'a self, own: &'a Namespace) -> impl Iterator<Item = &'a Namespace> {
        self.0
            .iter()
            .filter(move |other| *other == own || !other.networks.is_disjoint(&own.networks))
    }

    pub(super) fn names_seen_by<'a>(
        &self,
        own: &Namespace,
        all: impl Iterator<Item = (&'a String, &'a Container)>,
    ) -> HostNames {
        let mut names = HostNames::new();
        for (name, container) in all {
            let peer = self.peers(own).find(|peer| peer.containers.contains(name));
            if let Some(address) = peer.and_then(Namespace::address) {
                let visible = names_of(name, container, |network| own.networks.contains(network));
                names.extend(visible.map(|name| (name, address.ipv4())));
            }
        }
        names
    }
}

/// A container's host names in lower case, with its aliases in the visible networks.
pub(super) fn names_of<'a>(
    name: &'a String,
    container: &'a Container,
    is_visible: impl Fn(&str) -> bool,
) -> impl Iterator<Item = String> {
    let networks = container
        .networks
        .iter()
        .filter(move |(network, _)| is_visible(network));
    [name]
        .into_iter()
        .chain(&container.hostname)
        .chain(&container.aliases)
        .chain(networks.flat_map(|(_, one)| &one.aliases))
        .map(|name| name.to_ascii_lowercase())
}
