//! The DHCP client of one interface, from server discovery to lease renewal (RFC 2131, 4.4).
//! It performs no I/O: time, randomness and datagrams are arguments.
//!
//! An interface has one address at a time. The old one is removed before the new one is added,
//! because Linux makes a second address of the same network a *secondary* one, which is removed
//! together with the first.

use crate::packet::{ClientMessage, Lease, ServerMessage, decode, encode};
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

/// The initial retransmission timeout. It doubles with each attempt, up to [`RETRY_MAX`].
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(32);
/// The maximum number of requests for an offered address before discovery restarts.
const REQUESTS_MAX: u32 = 4;
/// The maximum number of requests for the previous address before discovery starts. A server that
/// does not know the client does not respond (RFC 2131, 4.3.2).
const REBOOTS_MAX: u32 = 2;
/// The minimum delay before retrying a renewal. Normally the wait is half of the remaining time.
const RENEWAL_RETRY_MIN: Duration = Duration::from_secs(60);
/// How long to wait for a conflicting host to answer an ARP probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long to wait for the kernel to report the probe result.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(100);
/// The pause after an address conflict (RFC 2131, 3.1, step 5).
const DECLINE_DELAY: Duration = Duration::from_secs(10);

/// An action that the caller must perform now.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Send a datagram to the DHCP server port of this address.
    Send(Vec<u8>, Ipv4Addr),
    /// Send an ARP probe for this address.
    Probe(Ipv4Addr),
    /// Request the result of the probe. If another host has answered, the caller must call
    /// [`Client::handle_conflict`].
    CheckProbe(Ipv4Addr),
    /// Configure the interface with this lease. Any other address has already been removed.
    Configure(Lease),
    /// Remove this address.
    Withdraw(HeldAddress),
}

/// The address of an interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct HeldAddress {
    pub(crate) ip: Ipv4Addr,
    pub(crate) prefix: u8,
    /// The expiry of its lease.
    pub(crate) until: Instant,
}

#[derive(Debug)]
enum State {
    /// The interface has an address, but may be connected to another network (INIT-REBOOT).
    Rebooting {
        ip: Ipv4Addr,
        tries: u32,
    },
    Discovering {
        tries: u32,
    },
    Requesting {
        lease: Lease,
        tries: u32,
    },
    /// The client checks whether another host uses the address. `since` is the time at which the
    /// lease began.
    Checking {
        lease: Lease,
        since: Instant,
        is_result_requested: bool,
    },
    Bound {
        lease: Lease,
        since: Instant,
    },
}

/// The DHCP client of one interface.
#[derive(Debug)]
pub(crate) struct Client {
    mac: [u8; 6],
    host: String,
    state: State,
    /// The address on the interface, regardless of `state`. It is used until its lease expires or a
    /// server revokes it.
    held: Option<HeldAddress>,
    xid: u32,
    started: Instant,
    next: Instant,
    random_state: u64,
}

impl Client {
    /// Starts server discovery. `held` is the address that a previous process has left on the
    /// interface. `seed` is any random number.
    pub(crate) fn new(
        mac: [u8; 6],
        host: &str,
        held: Option<HeldAddress>,
        now: Instant,
        seed: u64,
    ) -> Self {
        let mut client = Self {
            mac,
            host: host.into(),
            state: State::Discovering { tries: 0 },
            held,
            xid: 0,
            started: now,
            next: now,
            random_state: seed,
        };
        client.link_restored(now);
        client
    }

    /// The time of the next call to [`Client::tick`].
    pub(crate) fn deadline(&self) -> Instant {
        self.held
            .map_or(self.next, |held| held.until.min(self.next))
    }

    /// Handles a reconnected cable, which may now be plugged into another network. The address is
    /// used until a server refuses it (RFC 2131, 3.7).
    pub(crate) fn link_restored(&mut self, now: Instant) {
        match self.held {
            Some(HeldAddress { ip, until, .. }) if until > now => {
                self.state = State::Rebooting { ip, tries: 0 };
                self.started = now;
                self.next = now;
            }
            _ => self.start_discovery(now),
        }
    }

    fn start_discovery(&mut self, at: Instant) {
        self.state = State::Discovering { tries: 0 };
        self.started = at;
        self.next = at;
    }

    /// Performs all actions that are due.
    pub(crate) fn tick(&mut self, now: Instant) -> Vec<Action> {
        let mut actions = Vec::new();
        if let Some(held) = self.held.take_if(|held| held.until <= now) {
            actions.push(Action::Withdraw(held));
            if matches!(self.state, State::Bound { .. } | State::Rebooting { .. }) {
                self.start_discovery(now);
            }
        }
        if self.next <= now {
            actions.extend(self.process_pending(now));
        }
        actions
    }

    fn process_pending(&mut self, now: Instant) -> Vec<Action> {
        match &mut self.state {
            State::Rebooting { tries, .. } if *tries >= REBOOTS_MAX => {
                self.start_discovery(now);
                self.process_pending(now)
            }
            State::Rebooting { ip, tries } => {
                let (message, before) = (ClientMessage::Reboot { ip: *ip }, *tries);
                *tries += 1;
                self.xid = self.random() as u32;
                self.next = now + self.retry_after(before);
                vec![self.send(&message, Ipv4Addr::BROADCAST, now)]
            }
            State::Discovering { tries } => {
                let before = *tries;
                *tries += 1;
                self.xid = self.random() as u32;
                self.next = now + self.retry_after(before);
                vec![self.send(&ClientMessage::Discover, Ipv4Addr::BROADCAST, now)]
            }
            State::Requesting { tries, .. } if *tries >= REQUESTS_MAX => {
                self.start_discovery(now);
                self.process_pending(now)
            }
            State::Requesting { lease, tries } => {
                let (ip, server) = (lease.ip, lease.server);
                let before = *tries;
                *tries += 1;
                self.next = now + self.retry_after(before);
                let request = ClientMessage::Request { ip, server };
                vec![self.send(&request, Ipv4Addr::BROADCAST, now)]
            }
            State::Checking {
                lease,
                is_result_requested,
                ..
            } if !*is_result_requested => {
                *is_result_requested = true;
                self.next = now + LOOKUP_TIMEOUT;
                vec![Action::CheckProbe(lease.ip)]
            }
            State::Checking { lease, since, .. } => {
                let (lease, since) = (lease.clone(), *since);
                self.bind(lease, since)
            }
            State::Bound { lease, since } => {
                let (lease, since) = (lease.clone(), *since);
                self.renew(&lease, since, now)
            }
        }
    }

    fn renew(&mut self, lease: &Lease, since: Instant, now: Instant) -> Vec<Action> {
        let age = now.saturating_duration_since(since);
        let (rebind, end) = (seconds(lease.rebind_seconds), seconds(lease.lease_seconds));
        // Unicast to the lease's server until the rebinding time, then broadcast.
        let (to, until) = if age < rebind {
            (lease.server, rebind)
        } else {
            (Ipv4Addr::BROADCAST, end)
        };
        let left = until.saturating_sub(age);
        self.next = now + (left / 2).max(RENEWAL_RETRY_MIN).min(left);
        self.xid = self.random() as u32;
        vec![self.send(&ClientMessage::Renew { ip: lease.ip }, to, now)]
    }

    /// Handles a datagram that arrived at this interface.
    pub(crate) fn receive(&mut self, bytes: &[u8], now: Instant) -> Vec<Action> {
        let Some(answer) = decode(bytes, self.mac, self.xid) else {
            return Vec::new();
        };
        match (&self.state, answer) {
            (State::Discovering { .. }, ServerMessage::Offer(lease)) => {
                self.state = State::Requesting { lease, tries: 0 };
                self.next = now;
                self.process_pending(now)
            }
            (
                State::Requesting { .. } | State::Rebooting { .. } | State::Bound { .. },
                ServerMessage::Ack(lease),
            ) => {
                if self.held.is_some_and(|held| held.ip == lease.ip) {
                    return self.bind(lease, now);
                }
                let ip = lease.ip;
                self.next = now + PROBE_TIMEOUT;
                self.state = State::Checking {
                    lease,
                    since: now,
                    is_result_requested: false,
                };
                vec![Action::Probe(ip)]
            }
            (State::Requesting { .. }, ServerMessage::Nak) => {
                // Delays the restart, so that a server that always sends NAK cannot cause a busy
                // loop.
                self.start_discovery(now + RETRY_MIN);
                Vec::new()
            }
            (State::Rebooting { .. } | State::Bound { .. }, ServerMessage::Nak) => {
                self.start_discovery(now + RETRY_MIN);
                self.held.take().map(Action::Withdraw).into_iter().collect()
            }
            _ => Vec::new(),
        }
    }

    /// Handles an address conflict: another host uses this address.
    pub(crate) fn handle_conflict(&mut self, taken: Ipv4Addr, now: Instant) -> Vec<Action> {
        match &self.state {
            State::Checking { lease, .. } if lease.ip == taken => {
                let (ip, server) = (lease.ip, lease.server);
                let decline = ClientMessage::Decline { ip, server };
                let decline = self.send(&decline, Ipv4Addr::BROADCAST, now);
                self.start_discovery(now + DECLINE_DELAY);
                vec![decline]
            }
            _ => Vec::new(),
        }
    }

    fn bind(&mut self, lease: Lease, since: Instant) -> Vec<Action> {
        let held = HeldAddress {
            ip: lease.ip,
            prefix: lease.prefix,
            until: since + seconds(lease.lease_seconds),
        };
        let before = self.held.replace(held);
        let before = before.filter(|old| (old.ip, old.prefix) != (held.ip, held.prefix));
        self.next = since + seconds(lease.renew_seconds);
        self.state = State::Bound {
            lease: lease.clone(),
            since,
        };
        let mut actions: Vec<Action> = before.map(Action::Withdraw).into_iter().collect();
        actions.push(Action::Configure(lease));
        actions
    }

    fn send(&self, message: &ClientMessage, to: Ipv4Addr, now: Instant) -> Action {
        let seconds = now.saturating_duration_since(self.started).as_secs();
        let seconds = u16::try_from(seconds).unwrap_or(u16::MAX);
        Action::Send(encode(message, self.mac, self.xid, seconds, &self.host), to)
    }

    /// Exponential backoff with up to 25% jitter, so that hosts that start at the same time after a
    /// power failure do not send at the same time.
    fn retry_after(&mut self, tries: u32) -> Duration {
        let wait = (RETRY_MIN * 2_u32.pow(tries.min(8))).min(RETRY_MAX);
        wait + wait / 4 * (self.random() as u32 % 256) / 256
    }

    /// The next pseudo-random number (splitmix64: S. Vigna, "xorshift", prng.di.unimi.it).
    fn random(&mut self) -> u64 {
        self.random_state = self.random_state.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut mixed = self.random_state;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        mixed ^ (mixed >> 31)
    }
}

fn seconds(seconds: u32) -> Duration {
    Duration::from_secs(seconds.into())
}

#[cfg(test)]
#[path = "lease_tests.rs"]
mod tests;
