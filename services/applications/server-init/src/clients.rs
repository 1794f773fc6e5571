//! The source addresses that a program sees for its clients. No I/O.
//!
//! Programs trust loopback addresses, and many trust private networks. So a client that cannot keep
//! its own address gets a substitute from 240.0.0.0/7, which is reserved (RFC 1112, 4).

use containers::network::{Address, GATEWAY};
use protocol::tunnel::Client;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::{IpAddr, Ipv4Addr};
use std::str::FromStr;

/// A client on the host's loopback interface.
const HOST: Ipv4Addr = Ipv4Addr::new(240, 0, 0, 1);
/// In a shared network: the `web` service, which passes the client address in `X-Forwarded-For`.
const WEB: Ipv4Addr = Ipv4Addr::new(240, 0, 0, 2);
/// Another installed server.
const SERVER: Ipv4Addr = Ipv4Addr::new(240, 0, 0, 3);
/// The first byte of each substitute address that is derived from a client's address.
const SUBSTITUTE_PREFIX: u8 = 241;

/// Which clients a program sees at a loopback address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LoopbackClients {
    /// No clients, because they arrive through the gateway of separate networks.
    Gateway,
    /// No clients, although the containers share the network of their init.
    None,
    /// Clients on the host's loopback interface and other servers that use this one, as if all ran
    /// on the host.
    Host,
    /// All clients, as in release 0.2.
    All,
}

impl LoopbackClients {
    /// Its value in the settings of a manifest.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Gateway => "gateway",
            Self::None => "none",
            Self::Host => "host",
            Self::All => "all",
        }
    }

    /// The source address of the init's own connections.
    pub(crate) fn own_address(self) -> Ipv4Addr {
        match self {
            Self::Gateway => GATEWAY.ipv4(),
            _ => Ipv4Addr::LOCALHOST,
        }
    }

    /// The source addresses for a client, to be tried in this order. The last is always IPv4,
    /// because many programs do not listen on IPv6.
    pub(crate) fn sources(self, client: Client) -> Vec<IpAddr> {
        let address = match client {
            _ if self == Self::All => return vec![Ipv4Addr::LOCALHOST.into()],
            Client::Web if self == Self::Gateway => return vec![GATEWAY.ipv4().into()],
            Client::Web => return vec![WEB.into()],
            Client::Server if self != Self::Host => return vec![SERVER.into()],
            Client::Server => Ipv4Addr::LOCALHOST.into(),
            Client::At(address) => address.to_canonical(),
        };
        match address {
            _ if address.is_loopback() && self != Self::Host => vec![HOST.into()],
            _ if self == Self::Gateway && !passes_gateway(address) => {
                vec![substitute_address(address)]
            }
            IpAddr::V4(own) if is_usable(own) => vec![address],
            IpAddr::V6(own) if own.is_loopback() => vec![address, Ipv4Addr::LOCALHOST.into()],
            IpAddr::V6(own) if !own.is_unspecified() && !own.is_multicast() => {
                vec![address, substitute_address(address)]
            }
            _ => vec![substitute_address(address)],
        }
    }
}

impl FromStr for LoopbackClients {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let mut all = [Self::Gateway, Self::None, Self::Host, Self::All].into_iter();
        all.find(|one| one.as_str() == text).ok_or(())
    }
}

/// Whether a client may keep its address. The kernel would replace an unspecified, multicast or
/// broadcast source with 127.0.0.1, and clients must not spoof a substitute address.
fn is_usable(address: Ipv4Addr) -> bool {
    matches!(address.octets(), [1..224, ..])
}

/// A client must not pose as the proxy or as a container, and link-local addresses are not routed.
fn passes_gateway(address: IpAddr) -> bool {
    Address::of(address).is_none()
        && !matches!(address, IpAddr::V6(ip) if ip.is_unicast_link_local())
}

fn substitute_address(address: IpAddr) -> IpAddr {
    let mut hasher = DefaultHasher::new();
    address.hash(&mut hasher);
    let [a, b, c, ..] = hasher.finish().to_le_bytes();
    Ipv4Addr::new(SUBSTITUTE_PREFIX, a, b, c).into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn only_the_chosen_clients_appear_as_loopback() {
        let at = |text: &str| Client::At(text.parse().unwrap());
        for (client, none, host) in [
            (at("192.0.2.7"), "192.0.2.7", "192.0.2.7"),
            (at("::ffff:192.0.2.7"), "192.0.2.7", "192.0.2.7"),
            (at("2001:db8::7"), "2001:db8::7", "2001:db8::7"),
            (at("127.0.0.9"), "240.0.0.1", "127.0.0.9"),
            (at("::ffff:127.0.0.1"), "240.0.0.1", "127.0.0.1"),
            (at("::1"), "240.0.0.1", "::1"),
            (Client::Web, "240.0.0.2", "240.0.0.2"),
            (Client::Server, "240.0.0.3", "127.0.0.1"),
        ] {
            for (setting, expected) in [("none", none), ("host", host), ("all", "127.0.0.1")] {
                let sources = setting.parse::<LoopbackClients>().unwrap().sources(client);
                assert_eq!(sources[0].to_string(), expected, "{client:?} {setting}");
            }
        }
    }

    #[test]
    fn only_the_proxy_has_an_address_of_the_containers_subnet() {
        let sources = |client| LoopbackClients::Gateway.sources(client);
        assert_eq!(sources(Client::Web)[0].to_string(), "172.18.0.1");
        for text in [
            "172.18.0.1",
            "::ffff:172.18.0.2",
            "fd74:726f:7573::1",
            "fe80::1",
        ] {
            let address = text.parse::<IpAddr>().unwrap();
            assert_eq!(
                sources(Client::At(address)),
                [substitute_address(address.to_canonical())]
            );
        }
    }

    proptest! {
        #[test]
        fn remote_client_never_gets_a_trusted_address(address in prop_oneof![
            any::<IpAddr>(),
            Just(WEB.into()),
            Just(Ipv4Addr::UNSPECIFIED.into()),
        ]) {
            prop_assume!(!address.to_canonical().is_loopback());
            let sources = LoopbackClients::Host.sources(Client::At(address));
            prop_assert!(sources.last().unwrap().is_ipv4());
            for source in sources {
                prop_assert!(!source.is_loopback() && !source.is_unspecified());
                prop_assert!(![HOST, WEB, SERVER].map(IpAddr::V4).contains(&source));
            }
        }
    }
}
