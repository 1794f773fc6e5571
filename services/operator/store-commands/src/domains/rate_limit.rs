//! Limits how often each user may do something on this node.

use std::collections::BTreeMap;

/// Counts the uses of each user in a window that begins with the first one.
pub(super) struct RateLimit {
    count_max: u32,
    window_ms: u64,
    /// The end of each open window, and its number of uses.
    windows: BTreeMap<String, (u64, u32)>,
}

impl RateLimit {
    pub(super) const fn new(count_max: u32, window_ms: u64) -> Self {
        Self {
            count_max,
            window_ms,
            windows: BTreeMap::new(),
        }
    }

    /// The end of the last window; 0 if there is none.
    pub(super) fn end_ms(&self) -> u64 {
        let ends = self.windows.values().map(|(end_ms, _)| *end_ms);
        ends.max().unwrap_or(0)
    }

    /// Counts one use. The error is the time until the next one is allowed, in milliseconds.
    pub(super) fn admit(&mut self, user: &str, now_ms: u64) -> Result<(), u64> {
        self.windows.retain(|_, (end_ms, _)| *end_ms > now_ms);
        let window = self.windows.entry(user.into());
        let (end_ms, count) = window.or_insert((now_ms + self.window_ms, 0));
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
    fn each_user_has_a_window_that_ends() {
        let mut limit = RateLimit::new(2, 100);
        assert_eq!(limit.admit("ana", 0), Ok(()));
        assert_eq!(limit.admit("ana", 10), Ok(()));
        assert_eq!(limit.admit("ana", 30), Err(70));
        assert_eq!(limit.admit("ben", 30), Ok(()));
        assert_eq!(limit.end_ms(), 130);
        assert_eq!(limit.admit("ana", 100), Ok(()));
    }
}
