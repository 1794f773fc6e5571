//! Rate limits for failed logins, and for mail.
//!
//! Failures are counted per address, per user, and per user and network. A user's own count never
//! refuses a login: it only withdraws the free retries of each network. So attackers cannot lock
//! a user out, and each of their networks gets one guess a minute.

use protocol::addresses::subscriber;
use runtime::{Rate, RateLimit};
use std::hash::{BuildHasher, Hash, RandomState};
use std::net::{IpAddr, Ipv6Addr};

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
    counters: RateLimit<u64>,
}

impl Limits {
    /// The number of milliseconds until this address may try again; 0 if it may now.
    pub(crate) fn address_delay_ms(&self, address: IpAddr, now_ms: u64) -> u64 {
        self.counters
            .delay_ms(&self.key(subscriber(address)), PER_ADDRESS, now_ms)
    }

    pub(crate) fn count_failure(&mut self, address: IpAddr, now_ms: u64) {
        self.counters
            .count(self.key(subscriber(address)), PER_ADDRESS, now_ms);
    }

    /// The number of milliseconds until this address may try a password of this user again.
    pub(crate) fn password_delay_ms(&self, user: &str, address: IpAddr, now_ms: u64) -> u64 {
        let mut rate = PER_USER_AND_NETWORK;
        if self.counters.delay_ms(&self.key(user), PER_USER, now_ms) > 0 {
            rate.burst = 1;
        }
        self.counters
            .delay_ms(&self.key((user, network(address))), rate, now_ms)
    }

    pub(crate) fn count_wrong_password(&mut self, user: &str, address: IpAddr, now_ms: u64) {
        let pair = self.key((user, network(address)));
        self.counters.count(pair, PER_USER_AND_NETWORK, now_ms);
        self.counters.count(self.key(user), PER_USER, now_ms);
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
        self.counters.admit(key, rate, now_ms).err().unwrap_or(0)
    }

    /// The time until which the counters must be kept.
    pub(crate) fn end_ms(&self) -> u64 {
        self.counters.end_ms()
    }

    fn key(&self, of: impl Hash) -> u64 {
        self.hasher.hash_one(of)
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
    fn address_waits_after_thirty_failures() {
        let mut limits = Limits::default();
        (0..30).for_each(|_| limits.count_failure(address(0), 0));
        assert_eq!(limits.address_delay_ms(address(0), 0), 10_000);
        assert_eq!(limits.address_delay_ms(address(0), 10_000), 0);
    }
}
