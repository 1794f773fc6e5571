//! Keeps one application from using up the service.

use runtime::Rate;
use std::cell::Cell;
use tokio::sync::Mutex;

/// Postfix opens a connection in each of its processes, by default up to 100.
pub(crate) const APPLICATION_CONNECTIONS_MAX: usize = 128;
/// Of all applications. It leaves descriptors for their calls.
pub(crate) const CONNECTIONS_MAX: usize = 768;
/// The sustained rate of an application: 200 requests a second.
const REQUESTS: Rate = Rate {
    burst: 1_000,
    interval_ms: 5,
};

/// An application, and what it uses.
pub(crate) struct Client {
    pub(crate) name: String,
    pub(crate) connections: Cell<usize>,
    /// Held while the list of all its users, or the response from it, is in memory.
    pub(crate) listing: Mutex<()>,
    /// When its requests so far would end at the sustained rate, in milliseconds since boot.
    busy_until_ms: Cell<u64>,
}

impl Client {
    pub(crate) fn new(name: &str) -> Self {
        Self {
            name: name.into(),
            connections: Cell::new(0),
            listing: Mutex::default(),
            busy_until_ms: Cell::new(0),
        }
    }

    /// Counts requests, and returns their delay in milliseconds. They are never refused, because a
    /// mail server would report that as a failed login.
    pub(crate) fn charge(&self, requests: u64, now_ms: u64) -> u64 {
        let until_ms = self.busy_until_ms.get();
        self.busy_until_ms
            .set(REQUESTS.count(until_ms, requests, now_ms));
        REQUESTS.delay_ms(until_ms, requests, now_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_beyond_the_burst_are_delayed() {
        let client = Client::new("mail");
        assert_eq!(client.charge(1_000, 60_000), 0);
        assert_eq!(client.charge(200, 60_000), 1_000);
        assert_eq!(client.charge(1, 61_000), 5);
        assert_eq!(client.charge(1_001, 900_000), 5);
    }
}
