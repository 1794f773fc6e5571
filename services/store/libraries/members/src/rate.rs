//! A leaky bucket. Unlike the fixed windows of [`runtime::RateLimit`], it allows no second burst
//! while a client keeps trying, and it can delay a use instead of refusing it.

/// `burst` uses are allowed at once, and then one per `interval_ms`. The caller keeps each counter
/// as the time at which it is back at zero.
#[derive(Clone, Copy)]
pub struct Rate {
    /// At least 1.
    pub burst: u64,
    /// The time in which a counter falls by one.
    pub interval_ms: u64,
}

impl Rate {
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
