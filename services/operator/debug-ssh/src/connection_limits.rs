//! Limits on SSH connections: in total, before login, and per address.
//!
//! A client that holds connections open or tries keys without logging in competes only with other
//! unauthenticated clients, starting with those at its own address. Its slots are released when the
//! login timeout expires. Clients that are logged in are not affected.

use protocol::addresses::subscriber;
use protocol::bans::Reason;
use runtime::AbuseReports;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// The maximum number of connections, logged in or not.
pub(crate) const CONNECTIONS_MAX: usize = 24;
/// The maximum number of connections before login. The other half of the slots is reserved for
/// clients that are logged in.
pub(crate) const UNAUTHENTICATED_MAX: usize = 12;
/// The maximum number of connections before login per address. For IPv6 an address is a /64,
/// because a single home network or hosted server gets a whole /64.
pub(crate) const UNAUTHENTICATED_PER_ADDRESS_MAX: usize = 6;
/// The maximum number of connections per address that may close without logging in within
/// [`WINDOW`]. Further connections are refused until the window ends.
pub(crate) const FAILURES_MAX: u32 = 20;
/// See [`FAILURES_MAX`].
pub(crate) const WINDOW: Duration = Duration::from_secs(60);
/// The maximum number of tracked addresses; the one with the oldest window is dropped first.
const ADDRESSES_MAX: usize = 1_024;

/// The connection counters.
#[derive(Debug, Default)]
pub(crate) struct ConnectionLimits {
    counts: Mutex<Counts>,
    abuse: AbuseReports,
}

#[derive(Debug, Default)]
struct Counts {
    connections: usize,
    unauthenticated: usize,
    by_address: HashMap<IpAddr, Address>,
}

#[derive(Debug)]
struct Address {
    unauthenticated: usize,
    failures: u32,
    since: Instant,
    /// Whether a refusal of this address was logged in this window.
    logged: bool,
}

/// Why a connection is refused.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// [`CONNECTIONS_MAX`] or [`UNAUTHENTICATED_MAX`].
    Full,
    /// [`UNAUTHENTICATED_PER_ADDRESS_MAX`].
    AddressFull,
    /// [`FAILURES_MAX`].
    RateLimited {
        /// Whether a refusal was already logged during this window.
        logged: bool,
    },
}

/// A connection slot, released on drop.
#[derive(Debug)]
pub(crate) struct ConnectionSlot {
    limits: Arc<ConnectionLimits>,
    address: IpAddr,
    logged_in: bool,
}

impl ConnectionLimits {
    pub(crate) fn new(abuse: AbuseReports) -> Self {
        Self {
            counts: Mutex::default(),
            abuse,
        }
    }

    /// Takes a slot for a connection from `address`.
    pub(crate) fn acquire(
        self: &Arc<Self>,
        address: IpAddr,
        now: Instant,
    ) -> Result<ConnectionSlot, Refusal> {
        let address = subscriber(address);
        let mut counts = self.counts();
        counts.evict_oldest(address);
        let connections = counts.connections;
        let unauthenticated = counts.unauthenticated;
        let one = counts.by_address.entry(address).or_insert(Address {
            unauthenticated: 0,
            failures: 0,
            since: now,
            logged: false,
        });
        if now.duration_since(one.since) >= WINDOW {
            (one.failures, one.since, one.logged) = (0, now, false);
        }
        if one.failures >= FAILURES_MAX {
            let logged = std::mem::replace(&mut one.logged, true);
            return Err(Refusal::RateLimited { logged });
        }
        if one.unauthenticated >= UNAUTHENTICATED_PER_ADDRESS_MAX {
            return Err(Refusal::AddressFull);
        }
        if connections >= CONNECTIONS_MAX || unauthenticated >= UNAUTHENTICATED_MAX {
            return Err(Refusal::Full);
        }
        one.unauthenticated += 1;
        counts.connections += 1;
        counts.unauthenticated += 1;
        Ok(ConnectionSlot {
            limits: self.clone(),
            address,
            logged_in: false,
        })
    }

    fn counts(&self) -> MutexGuard<'_, Counts> {
        // Ignores lock poisoning: the counters stay valid after a panic.
        self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Counts {
    /// If the table is full, evicts the address with the oldest window among those without
    /// unauthenticated connections.
    fn evict_oldest(&mut self, wanted: IpAddr) {
        if self.by_address.len() < ADDRESSES_MAX || self.by_address.contains_key(&wanted) {
            return;
        }
        let all = self.by_address.iter();
        let idle = all.filter(|(_, one)| one.unauthenticated == 0);
        let oldest = idle.min_by_key(|(_, one)| one.since);
        if let Some(address) = oldest.map(|(address, _)| *address) {
            self.by_address.remove(&address);
        }
    }

    fn release_unauthenticated(&mut self, address: IpAddr, failed: bool) {
        self.unauthenticated = self.unauthenticated.saturating_sub(1);
        if let Some(one) = self.by_address.get_mut(&address) {
            one.unauthenticated = one.unauthenticated.saturating_sub(1);
            one.failures = one.failures.saturating_add(u32::from(failed));
        }
    }
}

impl ConnectionSlot {
    /// The client has logged in: its connection no longer counts as unauthenticated.
    pub(crate) fn logged_in(&mut self) {
        if !std::mem::replace(&mut self.logged_in, true) {
            self.limits.abuse.logged_in(self.address);
            let mut counts = self.limits.counts();
            counts.release_unauthenticated(self.address, false);
        }
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let mut counts = self.limits.counts();
        counts.connections = counts.connections.saturating_sub(1);
        if !self.logged_in {
            self.limits.abuse.count(self.address, Reason::FailedLogins);
            counts.release_unauthenticated(self.address, true);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn unauthenticated_clients_leave_slots_for_others() {
        let (limits, now) = (Arc::new(ConnectionLimits::default()), Instant::now());
        let mut slots: Vec<ConnectionSlot> = (0..UNAUTHENTICATED_PER_ADDRESS_MAX)
            .map(|_| limits.acquire(ip("10.0.0.1"), now).unwrap())
            .collect();
        let refused = limits.acquire(ip("10.0.0.1"), now).unwrap_err();
        assert_eq!(refused, Refusal::AddressFull);
        for number in slots.len()..UNAUTHENTICATED_MAX {
            let address = ip(&format!("10.0.1.{number}"));
            slots.push(limits.acquire(address, now).unwrap());
        }
        let refused = limits.acquire(ip("10.0.2.1"), now).unwrap_err();
        assert_eq!(refused, Refusal::Full);
        // Each login makes room for another unauthenticated connection, until all slots are taken.
        slots.iter_mut().for_each(ConnectionSlot::logged_in);
        while slots.len() < CONNECTIONS_MAX {
            let mut slot = limits.acquire(ip("10.0.0.1"), now).unwrap();
            slot.logged_in();
            slots.push(slot);
        }
        let refused = limits.acquire(ip("10.0.2.1"), now).unwrap_err();
        assert_eq!(refused, Refusal::Full);
        drop(slots);
        let counts = limits.counts();
        assert_eq!((counts.connections, counts.unauthenticated), (0, 0));
    }

    #[test]
    fn address_with_too_many_failures_waits_for_its_window() {
        let (limits, now) = (Arc::new(ConnectionLimits::default()), Instant::now());
        for _ in 0..FAILURES_MAX {
            drop(limits.acquire(ip("2001:db8::1"), now).unwrap());
        }
        let acquire = |text: &str, at| limits.acquire(ip(text), at).map(drop);
        let neighbour = "2001:db8::ffff:1"; // in the same /64
        assert_eq!(
            acquire(neighbour, now),
            Err(Refusal::RateLimited { logged: false })
        );
        assert_eq!(
            acquire(neighbour, now),
            Err(Refusal::RateLimited { logged: true })
        );
        assert_eq!(acquire("2001:db8:0:1::1", now), Ok(()));
        assert_eq!(acquire(neighbour, now + WINDOW), Ok(()));
    }

    #[test]
    fn logins_do_not_count_as_failures_and_addresses_are_bounded() {
        let (limits, now) = (Arc::new(ConnectionLimits::default()), Instant::now());
        for _ in 0..3 * FAILURES_MAX {
            limits
                .acquire(ip("::ffff:10.0.0.1"), now)
                .unwrap()
                .logged_in();
        }
        assert!(limits.acquire(ip("10.0.0.1"), now).is_ok());
        for number in 0..5_000_u32 {
            let address = IpAddr::V4(std::net::Ipv4Addr::from_bits(number));
            drop(limits.acquire(address, now).unwrap());
        }
        assert!(limits.counts().by_address.len() <= ADDRESSES_MAX);
    }
}
