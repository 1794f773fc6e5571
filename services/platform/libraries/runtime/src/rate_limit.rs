//! Limits how often each client may do something on this node, with a leaky bucket.

use std::collections::BTreeMap;

/// The maximum number of counters. A new one replaces the counter that would end first.
const COUNTERS_MAX: usize = 16_384;

/// `burst` uses are allowed at once, and then one per `interval_ms`. A counter is the time at
/// which it is back at zero.
#[derive(Clone, Copy)]
pub struct Rate {
    /// At least 1.
    pub burst: u64,
    /// The time in which a counter falls by one.
    pub interval_ms: u64,
}

impl Rate {
    /// `burst` uses at once, and as many in each further `period_ms`.
    pub const fn per_period(burst: u64, period_ms: u64) -> Self {
        Self {
            burst,
            interval_ms: period_ms.div_ceil(burst),
        }
    }

    /// The counter after these further uses.
    pub fn count(self, zero_ms: u64, uses: u64, now_ms: u64) -> u64 {
        zero_ms.max(now_ms) + uses * self.interval_ms
    }

    /// The time until these further uses are within the rate; 0 if they are now.
    pub fn delay_ms(self, zero_ms: u64, uses: u64, now_ms: u64) -> u64 {
        let full_ms = self.count(0, self.burst, now_ms);
        self.count(zero_ms, uses, now_ms).saturating_sub(full_ms)
    }
}

/// The counters of many clients, in bounded memory.
#[derive(Default)]
pub struct RateLimit<Client = String> {
    counters: BTreeMap<Client, u64>,
}

impl<Client: Ord + Clone> RateLimit<Client> {
    /// Counts one use if it is allowed. The error is the time until it is, in milliseconds.
    pub fn admit(&mut self, client: Client, rate: Rate, now_ms: u64) -> Result<(), u64> {
        let delay_ms = self.delay_ms(&client, rate, now_ms);
        if delay_ms > 0 {
            return Err(delay_ms);
        }
        self.count(client, rate, now_ms);
        Ok(())
    }

    /// The time until one more use is allowed; 0 if it is now.
    pub fn delay_ms(&self, client: &Client, rate: Rate, now_ms: u64) -> u64 {
        let zero_ms = self.counters.get(client).copied().unwrap_or(0);
        rate.delay_ms(zero_ms, 1, now_ms)
    }

    /// Counts one use, even if it exceeds the rate.
    pub fn count(&mut self, client: Client, rate: Rate, now_ms: u64) {
        if self.counters.len() >= COUNTERS_MAX && !self.counters.contains_key(&client) {
            self.make_room(now_ms);
        }
        let zero_ms = self.counters.entry(client).or_default();
        // The limit lets a counter recover soon after an attack.
        let limit_ms = rate.count(0, rate.burst + 1, now_ms);
        *zero_ms = rate.count(*zero_ms, 1, now_ms).min(limit_ms);
    }

    /// The time at which all counters are back at zero.
    pub fn end_ms(&self) -> u64 {
        self.counters.values().copied().max().unwrap_or(0)
    }

    fn make_room(&mut self, now_ms: u64) {
        match self.counters.iter().min_by_key(|(_, zero_ms)| **zero_ms) {
            Some((first, zero_ms)) if *zero_ms > now_ms => {
                let first = first.clone();
                self.counters.remove(&first);
            }
            _ => self.counters.retain(|_, zero_ms| *zero_ms > now_ms),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RATE: Rate = Rate::per_period(2, 100);

    #[test]
    fn each_client_gets_a_burst_and_then_the_rate() {
        let mut limit = RateLimit::<&str>::default();
        assert_eq!(limit.admit("ana", RATE, 0), Ok(()));
        assert_eq!(limit.admit("ana", RATE, 10), Ok(()));
        assert_eq!(limit.admit("ana", RATE, 30), Err(20));
        assert_eq!(limit.admit("ben", RATE, 30), Ok(()));
        assert_eq!(limit.end_ms(), 100);
        assert_eq!(limit.admit("ana", RATE, 50), Ok(()));
        assert_eq!(limit.admit("ana", RATE, 50), Err(50));
    }

    #[test]
    fn full_table_keeps_the_highest_counts() {
        let mut limit = RateLimit::<usize>::default();
        limit.count(0, RATE, 0);
        (0..COUNTERS_MAX + 9).for_each(|client| limit.count(client, RATE, 0));
        assert_eq!(limit.counters.len(), COUNTERS_MAX);
        assert_eq!(limit.delay_ms(&0, RATE, 0), 50);
        limit.count(usize::MAX, RATE, 50);
        assert_eq!(limit.counters.len(), 2);
    }
}
