//! Limits how often each client may do something on this node.

use std::collections::BTreeMap;

/// The maximum number of windows. A further one replaces the one that ends first.
const WINDOWS_MAX: usize = 8_192;

/// Counts the uses of each client in a window that begins with the first one.
pub struct RateLimit {
    count_max: u32,
    window_ms: u64,
    /// The end of each open window, and its number of uses.
    windows: BTreeMap<String, (u64, u32)>,
}

impl RateLimit {
    /// Allows each client `count_max` uses in `window_ms`.
    pub const fn new(count_max: u32, window_ms: u64) -> Self {
        Self {
            count_max,
            window_ms,
            windows: BTreeMap::new(),
        }
    }

    /// The end of the last window; 0 if there is none.
    pub fn end_ms(&self) -> u64 {
        let ends = self.windows.values().map(|(end_ms, _)| *end_ms);
        ends.max().unwrap_or(0)
    }

    /// Counts one use. The error is the time until the next one is allowed, in milliseconds.
    pub fn admit(&mut self, client: &str, now_ms: u64) -> Result<(), u64> {
        if self.windows.len() >= WINDOWS_MAX && !self.windows.contains_key(client) {
            let first_end_ms = self.windows.values().map(|(end_ms, _)| *end_ms).min();
            let cutoff_ms = first_end_ms.unwrap_or(0).max(now_ms);
            self.windows.retain(|_, (end_ms, _)| *end_ms > cutoff_ms);
        }
        let (end_ms, count) = self.windows.entry(client.into()).or_default();
        if *end_ms <= now_ms {
            (*end_ms, *count) = (now_ms + self.window_ms, 0);
        }
        if *count >= self.count_max {
            return Err(*end_ms - now_ms);
        }
        *count += 1;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_client_has_a_window_that_ends() {
        let mut limit = RateLimit::new(2, 100);
        assert_eq!(limit.admit("ana", 0), Ok(()));
        assert_eq!(limit.admit("ana", 10), Ok(()));
        assert_eq!(limit.admit("ana", 30), Err(70));
        assert_eq!(limit.admit("ben", 30), Ok(()));
        assert_eq!(limit.end_ms(), 130);
        assert_eq!(limit.admit("ana", 100), Ok(()));
    }

    #[test]
    fn many_clients_need_bounded_memory() {
        let mut limit = RateLimit::new(1, 100_000);
        for number in 0..WINDOWS_MAX as u64 + 9 {
            assert_eq!(limit.admit(&number.to_string(), number), Ok(()));
        }
        assert_eq!(limit.windows.len(), WINDOWS_MAX);
        assert!(limit.admit("9", 9_000).is_err());
    }
}
