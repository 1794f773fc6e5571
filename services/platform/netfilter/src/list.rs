//! The bans, and the addresses that are never blocked. No I/O.

use ipnet::IpNet;
use protocol::addresses::{is_public_address, subscriber};
use protocol::bans::{Ban, Reason};
use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::time::{Duration, Instant};

/// The maximum number of bans; the full list fits in one message.
const BANS_MAX: usize = 4_096;
/// The maximum number of operator addresses. Beyond that, the address with the oldest login is
/// dropped.
const OPERATORS_MAX: usize = 256;
/// The longest ban that a service can request.
const REPORTED_S_MAX: u32 = 3_600;

pub(crate) struct BanList {
    bans: BTreeMap<IpAddr, (Reason, Instant)>,
    operators: VecDeque<IpAddr>,
    proxies: Vec<IpNet>,
}

impl BanList {
    pub(crate) fn new(proxies: Vec<IpNet>) -> Self {
        Self {
            bans: BTreeMap::new(),
            operators: VecDeque::new(),
            proxies,
        }
    }

    /// Exempts an address from bans because an operator has logged in from it.
    pub(crate) fn protect(&mut self, address: IpAddr) {
        let address = subscriber(address);
        self.operators.retain(|one| *one != address);
        self.operators.push_front(address);
        self.operators.truncate(OPERATORS_MAX);
    }

    /// Adds a ban if it is allowed and `block` succeeds. Returns the effective ban.
    pub(crate) fn add(
        &mut self,
        mut ban: Ban,
        members: &[IpAddr],
        now: Instant,
        block: impl Fn(&Ban) -> Result<(), String>,
    ) -> Result<Ban, String> {
        self.bans.retain(|_, (_, until)| *until > now);
        ban.address = subscriber(ban.address);
        let (address, is_reported) = (ban.address, ban.reason != Reason::Operator);
        let is_proxy = |net: &IpNet| net.contains(&address) || subscriber(net.addr()) == address;
        let refusal = match address {
            _ if members.contains(&address) => Some("it belongs to a cluster member"),
            _ if self.operators.contains(&address) => Some("an operator has logged in from it"),
            _ if self.proxies.iter().any(is_proxy) => Some("it is a trusted proxy"),
            _ if address.is_loopback() || address.is_unspecified() => Some("it is a local address"),
            _ if is_reported && !is_public_address(address) => Some("it is a private address"),
            _ if is_reported && self.bans.contains_key(&address) => Some("it is already banned"),
            _ => (self.bans.len() >= BANS_MAX).then_some("the ban list is full"),
        };
        if let Some(why) = refusal {
            return Err(format!("{address} cannot be blocked: {why}"));
        }
        if is_reported {
            ban.seconds = ban.seconds.min(REPORTED_S_MAX);
        }
        block(&ban)?;
        let until = now + Duration::from_secs(ban.seconds.into());
        self.bans.insert(address, (ban.reason, until));
        Ok(ban)
    }

    /// Removes a ban. Returns whether the address had one.
    pub(crate) fn remove(&mut self, address: IpAddr) -> bool {
        self.bans.remove(&subscriber(address)).is_some()
    }

    pub(crate) fn all(&self, now: Instant) -> Vec<Ban> {
        let active = self.bans.iter().filter_map(|(address, (reason, until))| {
            let remaining = until.checked_duration_since(now)?;
            Some(Ban {
                address: *address,
                reason: *reason,
                seconds: remaining.as_secs().try_into().ok()?,
            })
        });
        active.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_operators_and_the_lan_are_never_banned() {
        let (ip, now) = (|text: &str| text.parse::<IpAddr>().unwrap(), Instant::now());
        let mut list = BanList::new(vec!["2a01:3::7/128".parse().unwrap()]);
        list.protect(ip("2a01:2::1"));
        for (address, reason, expected) in [
            ("::ffff:9.9.0.1", Reason::Operator, "cluster member"),
            ("2a01:2::99", Reason::Operator, "an operator"),
            ("2a01:3::8", Reason::Flood, "proxy"),
            ("192.168.1.9", Reason::Probes, "private address"),
            ("192.168.1.9", Reason::Operator, "seconds: 9000"),
            ("2a01:4::1", Reason::Probes, "seconds: 3600"),
            ("2a01:4::2", Reason::Probes, "already"),
        ] {
            let ban = Ban {
                address: ip(address),
                reason,
                seconds: 9_000,
            };
            let added = list.add(ban, &[ip("9.9.0.1")], now, |_| Ok(()));
            assert!(
                format!("{added:?}").contains(expected),
                "{address}: {added:?}"
            );
        }
        let left = [0, 4_000, 10_000].map(|s| list.all(now + Duration::from_secs(s)).len());
        assert_eq!(left, [2, 1, 0]);
    }
}
