//! Remembers the addresses that a server's programs were given for host names, so that a connection
//! can be matched with a right that names a host. No I/O.
//!
//! A name without a usable IPv4 address, such as `s3`, gets a substitute of its own.

use containers::network::Address;
use protocol::addresses::is_public_address;
use std::collections::VecDeque;
use std::net::{IpAddr, Ipv4Addr};

/// Reserved for benchmarks (RFC 2544), so no host has such an address.
const FIRST_SUBSTITUTE: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 0);
/// Programs that were set up for release 0.3 exempt this range from their SSRF protection.
const FIRST_SHARED_SUBSTITUTE: Ipv4Addr = Ipv4Addr::new(127, 128, 0, 0);
const SUBSTITUTES: u32 = (1 << 17) - 1;
/// The maximum number of entries. The least recently used one is evicted.
const ENTRIES_MAX: usize = 4_096;

pub(super) struct Hosts {
    has_separate_networks: bool,
    /// Most recently used first.
    entries: VecDeque<Entry>,
    last_number: u32,
}

#[derive(Clone, PartialEq, Eq)]
struct Entry {
    address: Ipv4Addr,
    name: String,
    is_substitute: bool,
}

impl Hosts {
    pub(super) fn new(has_separate_networks: bool) -> Self {
        Self {
            has_separate_networks,
            entries: VecDeque::new(),
            last_number: 0,
        }
    }

    /// Whether a host that the operator has named appears with this real address.
    pub(super) fn is_usable(&self, address: Ipv4Addr) -> bool {
        match self.has_separate_networks {
            true => !address.is_loopback() && Address::of(address.into()).is_none(),
            false => is_public_address(address.into()),
        }
    }

    /// Records a real address of `name`.
    pub(super) fn add(&mut self, name: &str, address: Ipv4Addr) {
        self.refresh(Entry {
            address,
            name: name.into(),
            is_substitute: false,
        });
    }

    pub(super) fn substitute(&mut self, name: &str) -> Ipv4Addr {
        let known = self
            .entries
            .iter()
            .find(|one| one.is_substitute && one.name == name);
        let address = known
            .map(|one| one.address)
            .unwrap_or_else(|| self.unused_address());
        self.refresh(Entry {
            address,
            name: name.into(),
            is_substitute: true,
        });
        address
    }

    /// The names with this address, most recently resolved first.
    pub(super) fn names_of(&mut self, address: IpAddr) -> Vec<String> {
        let (entries, mut names) = (self.entries.make_contiguous(), Vec::new());
        for at in 0..entries.len() {
            if let Some(skipped) = entries.get_mut(names.len()..=at)
                && let Some(found) = skipped.last().filter(|one| one.address == address)
            {
                names.push(found.name.clone());
                skipped.rotate_right(1);
            }
        }
        names
    }

    fn refresh(&mut self, entry: Entry) {
        self.entries.retain(|one| *one != entry);
        self.entries.push_front(entry);
        self.entries.truncate(ENTRIES_MAX);
    }

    fn unused_address(&mut self) -> Ipv4Addr {
        let first = match self.has_separate_networks {
            true => FIRST_SUBSTITUTE,
            false => FIRST_SHARED_SUBSTITUTE,
        };
        loop {
            self.last_number = self.last_number % SUBSTITUTES + 1;
            let address = Ipv4Addr::from_bits(first.to_bits() + self.last_number);
            if self.entries.iter().all(|one| one.address != address) {
                return address;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_in_use_keeps_its_address_exclusively() {
        let mut hosts = Hosts::new(true);
        let [used, unused] = ["db", "once"].map(|name| hosts.substitute(name).into());
        hosts.last_number = SUBSTITUTES - 9;
        for number in 0..ENTRIES_MAX {
            hosts.substitute(&number.to_string());
            assert_eq!(hosts.names_of(used), ["db"]);
        }
        assert!(hosts.names_of(unused).is_empty());
    }
}
