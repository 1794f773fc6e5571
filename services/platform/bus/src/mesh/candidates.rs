//! The addresses at which a member may accept connections. They are only hints: the member
//! authenticates with its key, whichever address is used.

use protocol::addresses::is_public_address;
use protocol::paths::ADDRESSES_MAX;
use std::net::SocketAddr;

/// The addresses of one member, the most recently confirmed one first.
#[derive(Default)]
pub(super) struct Candidates(Vec<SocketAddr>);

impl Candidates {
    /// Adds or confirms an address. Returns whether it is new.
    pub(super) fn learn(&mut self, address: SocketAddr) -> bool {
        let ip = address.ip();
        // These do not identify another host.
        if ip.is_loopback() || ip.is_unspecified() || ip.is_multicast() || address.port() == 0 {
            return false;
        }
        let is_new = !self.0.contains(&address);
        self.0.retain(|known| *known != address);
        self.0.insert(0, address);
        self.0.truncate(ADDRESSES_MAX);
        is_new
    }

    /// The addresses, in a stable order that confirmations do not affect.
    pub(super) fn sorted(&self) -> Vec<SocketAddr> {
        let mut all = self.0.clone();
        all.sort();
        all
    }
}

/// The sort key for working addresses, best first: the local network, then IPv6, which needs no
/// NAT.
pub(super) fn rank(address: SocketAddr) -> impl Ord {
    (is_public_address(address.ip()), address.is_ipv4())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
    use super::*;

    fn address(text: &str) -> SocketAddr {
        text.parse().unwrap()
    }

    #[test]
    fn changing_addresses_do_not_displace_a_confirmed_one() {
        let mut candidates = Candidates::default();
        let stable = address("192.168.1.20:3901");
        assert!(candidates.learn(stable));
        for last_octet in 1..=30 {
            assert!(candidates.learn(([9, 9, 0, last_octet], 3901).into()));
            assert!(!candidates.learn(stable));
        }
        assert_eq!(candidates.sorted().len(), ADDRESSES_MAX);
        assert!(candidates.sorted().contains(&address("9.9.0.30:3901")));
    }

    #[test]
    fn addresses_that_identify_no_remote_host_are_ignored() {
        for text in [
            "127.0.0.1:1",
            "[::1]:1",
            "0.0.0.0:1",
            "224.0.0.1:1",
            "9.9.0.1:0",
        ] {
            assert!(!Candidates::default().learn(address(text)), "{text}");
        }
    }

    #[test]
    fn local_network_is_preferred_to_ipv6_and_ipv4() {
        let best_first = ["192.168.1.20:1", "[2a01::1]:1", "9.9.0.1:1"].map(address);
        assert!(best_first.is_sorted_by(|one, other| rank(*one) < rank(*other)));
    }
}
