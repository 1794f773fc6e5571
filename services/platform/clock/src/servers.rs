//! The time servers, and the intervals at which they may be queried (RFC 4330, sections 8 and 10;
//! RFC 5905, section 7.4). No I/O.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// The shortest interval between two requests to a server (RFC 4330, section 10, requires 15 s).
pub(crate) const INTERVAL_MIN: Duration = Duration::from_secs(16);
/// The polling interval while the clock is synchronized.
pub(crate) const INTERVAL: Duration = Duration::from_secs(1_024);
/// The maximum backoff for a server that rate-limits us (NTP's own limit, a day and a half).
const INTERVAL_MAX: Duration = Duration::from_secs(1 << 17);
/// The initial retry delay after a failed or unconfirmed round, once the clock has been set.
const RETRY_DELAY: Duration = Duration::from_secs(64);
/// The interval while there is no network.
const OFFLINE_DELAY: Duration = Duration::from_secs(4);

/// A kiss-o'-death response from a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// The server permanently denies access: DENY or RSTR.
    Denied([u8; 4]),
    /// The interval between requests is too short: RATE.
    RateLimited,
}

/// One time server.
#[derive(Debug)]
pub(crate) struct Server {
    pub(crate) address: SocketAddr,
    /// The time of the last request.
    last_query: Option<Instant>,
    /// The interval between the last two requests.
    gap: Duration,
    /// The shortest allowed interval between two requests; `None` if the server may not be queried
    /// again.
    interval: Option<Duration>,
}

impl Server {
    pub(crate) fn new(address: SocketAddr) -> Self {
        Self {
            address,
            last_query: None,
            gap: INTERVAL_MIN,
            interval: Some(INTERVAL_MIN),
        }
    }

    /// The earliest time of the next request; `None` if the server must not be queried again.
    pub(crate) fn next_query_at(&self, now: Instant) -> Option<Instant> {
        let interval = self.interval?;
        Some(self.last_query.map_or(now, |last| last + interval))
    }

    /// Whether the server must not be queried again.
    pub(crate) fn has_denied(&self) -> bool {
        self.interval.is_none()
    }

    /// Records a request to the server.
    pub(crate) fn record_query(&mut self, now: Instant) {
        if let Some(before) = self.last_query.replace(now) {
            self.gap = now.saturating_duration_since(before);
        }
    }

    /// Updates the polling interval after a kiss-o'-death response.
    pub(crate) fn apply_refusal(&mut self, refusal: Refusal) {
        self.interval = match refusal {
            Refusal::Denied(_) => None,
            // The new interval must exceed both the actual and the allowed interval.
            Refusal::RateLimited => self
                .interval
                .map(|interval| (interval.max(self.gap) * 2).min(INTERVAL_MAX)),
        };
    }
}

/// The interval until the next round. It is long while the clock is correct, and grows while rounds
/// fail. `sent` is false if no request could be sent.
pub(crate) fn interval(is_set: bool, rounds_failed: u32, sent: bool) -> Duration {
    let first = if is_set { RETRY_DELAY } else { INTERVAL_MIN };
    match rounds_failed {
        0 => INTERVAL,
        _ if !sent => OFFLINE_DELAY,
        failed => (first * 2_u32.pow((failed - 1).min(10))).min(INTERVAL),
    }
}

#[cfg(test)]
mod tests {
    #![allow(
        clippy::unwrap_used,
        clippy::indexing_slicing,
        reason = "a panic is how a test fails"
    )]
    use super::*;

    fn server() -> Server {
        Server::new(SocketAddr::from(([192, 0, 2, 1], 123)))
    }

    #[test]
    fn server_that_denies_is_never_queried_again() {
        for code in [*b"DENY", *b"RSTR"] {
            let (mut server, now) = (server(), Instant::now());
            assert_eq!(server.next_query_at(now), Some(now));
            server.record_query(now);
            server.apply_refusal(Refusal::Denied(code));
            assert_eq!(server.next_query_at(now + INTERVAL_MAX), None);
            server.apply_refusal(Refusal::RateLimited);
            assert_eq!(server.next_query_at(now + INTERVAL_MAX), None);
        }
    }

    #[test]
    fn rate_refusal_doubles_the_interval() {
        let (mut server, mut now) = (server(), Instant::now());
        let mut intervals = Vec::new();
        for _ in 0..20 {
            server.record_query(now);
            server.apply_refusal(Refusal::RateLimited);
            let next = server.next_query_at(now).unwrap();
            intervals.push(next - now);
            now = next;
        }
        assert_eq!(intervals.first(), Some(&(INTERVAL_MIN * 2)));
        assert!(
            intervals
                .array_windows()
                .all(|&[earlier, later]| later == (earlier * 2).min(INTERVAL_MAX))
        );
        // If the server was queried at the usual interval, that interval is doubled.
        let (mut server, now) = (self::server(), Instant::now());
        server.record_query(now);
        server.record_query(now + INTERVAL);
        server.apply_refusal(Refusal::RateLimited);
        assert_eq!(server.next_query_at(now), Some(now + INTERVAL * 3));
    }

    #[test]
    fn interval_grows_while_servers_do_not_answer() {
        for is_set in [false, true] {
            let intervals: Vec<Duration> = (1..20)
                .map(|failed| interval(is_set, failed, true))
                .collect();
            assert!(intervals.iter().all(|interval| *interval >= INTERVAL_MIN));
            assert!(intervals.is_sorted() && intervals.first() < intervals.last());
            assert_eq!(intervals.last(), Some(&INTERVAL));
        }
        assert!(
            interval(false, 9, false) < INTERVAL_MIN,
            "a restored network is noticed quickly"
        );
    }
}
