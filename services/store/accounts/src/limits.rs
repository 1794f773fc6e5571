//! Rate limits for failed logins, and for mail.
//!
//! Failures are counted per address, per user, and per user and network. A user's own count never
//! refuses a login: it only withdraws the free retries of each network. So attackers cannot lock
//! a user out, and each of their networks gets one guess a minute.

use members::Rate;
use protocol::addresses::subscriber;
use std::collections::BTreeMap;
use std::hash::{BuildHasher, Hash, RandomState};
use std::net::{IpAddr, Ipv6Addr};

/// The maximum number of counters. A new one replaces the counter that would end first.
const COUNTERS_MAX: usize = 16_384;

const PER_ADDRESS: Rate = Rate {
    burst: 30,
    interval_ms: 10_000,
};
const PER_USER: Rate = Rate {
    burst: 20,
    interval_ms: 60_000,
};
const PER_USER_AND_NETWORK: Rate = Rate {
    burst: 5,
    interval_ms: 60_000,
};
const RECOVERIES_PER_NETWORK: Rate = Rate {
    burst: 10,
    interval_ms: 60_000,
};
/// A link outlasts the interval, so a user has a valid one even if anonymous clients use up the limit.
const MAILS_PER_USER: Rate = Rate {
    burst: 3,
    interval_ms: 20 * 60_000,
};

#[derive(Default)]
pub(crate) struct Limits {
    hasher: RandomState,
    /// For each counter, the time at which it is back at zero.
    counters: BTreeMap<u64, u64>,
}

impl Limits {
    /// The number of milliseconds until this address may try again; 0 if it may now.
    pub(crate) fn address_delay_ms(&self, address: IpAddr, now_ms: u64) -> u64 {
        self.delay_ms(self.key(subscriber(address)), PER_ADDRESS, now_ms)
    }

    pub(crate) fn count_failure(&mut self, address: IpAddr, now_ms: u64) {
        self.count(self.key(subscriber(address)), PER_ADDRESS, now_ms);
    }

    /// The number of milliseconds until this address may try a password of this user again.
    pub(crate) fn password_delay_ms(&self, user: &str, address: IpAddr, now_ms: u64) -> u64 {
        let mut rate = PER_USER_AND_NETWORK;
        if self.delay_ms(self.key(user), PER_USER, now_ms) > 0 {
            rate.burst = 1;
        }
        self.delay_ms(self.key((user, network(address))), rate, now_ms)
    }

    pub(crate) fn count_wrong_password(&mut self, user: &str, address: IpAddr, now_ms: u64) {
        let pair = self.key((user, network(address)));
        self.count(pair, PER_USER_AND_NETWORK, now_ms);
        self.count(self.key(user), PER_USER, now_ms);
    }

    /// Counts a request for a recovery link, or returns the milliseconds until one is allowed.
    pub(crate) fn take_recovery(&mut self, address: IpAddr, now_ms: u64) -> u64 {
        self.take(
            self.key((network(address), "recovery")),
            RECOVERIES_PER_NETWORK,
            now_ms,
        )
    }

    /// The same for one kind of mail about a user.
    pub(crate) fn take_mail(&mut self, kind: &str, user: &str, now_ms: u64) -> u64 {
        self.take(self.key((kind, user)), MAILS_PER_USER, now_ms)
    }

    fn take(&mut self, key: u64, rate: Rate, now_ms: u64) -> u64 {
        let delay_ms = self.delay_ms(key, rate, now_ms);
        if delay_ms == 0 {
            self.count(key, rate, now_ms);
        }
        delay_ms
    }

    /// The time until which the counters must be kept.
    pub(crate) fn end_ms(&self) -> u64 {
        self.counters.values().copied().max().unwrap_or(0)
    }

    fn key(&self, of: impl Hash) -> u64 {
        self.hasher.hash_one(of)
    }

    fn delay_ms(&self, key: u64, rate: Rate, now_ms: u64) -> u64 {
        let zero_ms = self.counters.get(&key).copied().unwrap_or(0);
        rate.delay_ms(zero_ms, 1, now_ms)
    }

    fn count(&mut self, key: u64, rate: Rate, now_ms: u64) {
        if self.counters.len() >= COUNTERS_MAX && !self.counters.contains_key(&key) {
            let first = self.counters.iter().min_by_key(|(_, zero_ms)| **zero_ms);
            if let Some((&first, _)) = first {
                self.counters.remove(&first);
            }
        }
        let zero_ms = self.counters.entry(key).or_default();
        // The limit lets a user's count recover soon after an attack.
        let limit_ms = rate.count(0, rate.burst + 1, now_ms);
        *zero_ms = rate.count(*zero_ms, 1, now_ms).min(limit_ms);
    }
}

/// An IPv4 address, or the /48 of an IPv6 address, which one subscriber may have.
fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(v6) => Ipv6Addr::from_bits(v6.to_bits() >> 80 << 80).into(),
        v4 => v4,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(number: u32) -> IpAddr {
        std::net::Ipv4Addr::from_bits(number).into()
    }

    /// The number of passwords that an address may try at once.
    fn guesses(limits: &mut Limits, address: IpAddr, now_ms: u64) -> usize {
        let mut count = 0;
        while limits.password_delay_ms("alice", address, now_ms) == 0 {
            limits.count_wrong_password("alice", address, now_ms);
            count += 1;
        }
        count
    }

    #[test]
    fn network_gets_five_guesses_and_then_one_a_minute() {
        let mut limits = Limits::default();
        let home = |subnet| IpAddr::from([0x2001, 0xdb8, 0, subnet, 0, 0, 0, 1_u16]);
        assert_eq!(guesses(&mut limits, home(1), 0), 5);
        assert_eq!(limits.password_delay_ms("alice", home(2), 0), 60_000);
        assert_eq!(limits.password_delay_ms("bob", home(1), 0), 0);
        assert_eq!(guesses(&mut limits, home(1), 60_000), 1);
    }

    #[test]
    fn attack_from_many_addresses_does_not_lock_the_user_out() {
        let mut limits = Limits::default();
        let counts = Vec::from_iter((0..100).map(|at| guesses(&mut limits, address(at), 0)));
        assert_eq!(counts, [vec![5_usize; 4], vec![1; 96]].concat());
        assert_eq!(guesses(&mut limits, address(100), 0), 1);
        assert_eq!(limits.password_delay_ms("alice", address(100), 0), 60_000);
        assert_eq!(limits.end_ms(), 21 * 60_000);
    }

    #[test]
    fn full_table_keeps_the_highest_counts() {
        let mut limits = Limits::default();
        (0..30).for_each(|_| limits.count_failure(address(0), 0));
        (1..COUNTERS_MAX as u32 + 9).for_each(|at| limits.count_failure(address(at), 0));
        assert_eq!(limits.counters.len(), COUNTERS_MAX);
        assert_eq!(limits.address_delay_ms(address(0), 0), 10_000);
        assert_eq!(limits.address_delay_ms(address(0), 10_000), 0);
    }
}
