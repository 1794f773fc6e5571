//! Decides when to limit the disk writes of a guest that delays the store.
//!
//! A guest can put seconds of writes into the disk's queue, and each fsync of the store waits behind
//! them. The queue stays short only while the guest writes more slowly than the disk.

use std::collections::VecDeque;
use supervision::DiskCounters;

/// Rates are averaged over this many intervals, because the kernel counts a write when it is queued.
const INTERVALS: usize = 4;
/// The store is delayed if it waits this long in one interval, and [`DELAY_PER_REQUEST_US`].
const DELAY_US: u64 = 200_000;
/// More than a seek. A store that is merely busy waits often, but briefly.
const DELAY_PER_REQUEST_US: u64 = 30_000;
/// The store is in use if it is delayed, or transfers this much in one interval.
const IN_USE_BYTES: u64 = 16 << 10;
/// The limit is suspended when the store has not been in use for this long.
const IDLE_MS: u64 = 5_000;
/// The limit is the guest's measured rate, divided by this.
const RATE_DIVISOR: u64 = 3;
/// The lowest limit, in bytes per second.
const RATE_MIN: u64 = 4 << 20;
/// A limit that works hides whether it is still needed, so it expires.
const LIFETIME_MS: u64 = 120_000;

/// The counters at one moment.
#[derive(Clone, Copy, Default)]
pub(crate) struct Sample {
    pub(crate) at_ms: u64,
    pub(crate) guest_written_bytes: u64,
    pub(crate) store: DiskCounters,
    pub(crate) store_waited_us: u64,
}

/// The state for one guest. Times are in milliseconds since boot.
#[derive(Default)]
pub(crate) struct WriteLimit {
    samples: VecDeque<Sample>,
    rate: u64,
    expires_ms: u64,
    store_idle_ms: u64,
    /// The limit that the kernel has.
    pub(crate) applied: Option<u64>,
}

impl WriteLimit {
    /// Returns the limit until the next sample, in bytes per second.
    pub(crate) fn update(&mut self, now: Sample) -> Option<u64> {
        let first = *self.samples.front().unwrap_or(&now);
        let last = *self.samples.back().unwrap_or(&now);
        if self.samples.len() == INTERVALS {
            self.samples.pop_front();
        }
        self.samples.push_back(now);
        let since = |old, counter: fn(Sample) -> u64| counter(now).saturating_sub(counter(old));
        let store_bytes = |old| since(old, |one| one.store.read_bytes + one.store.written_bytes);

        let expected_us = since(last, |one| one.store.requests) * DELAY_PER_REQUEST_US;
        let is_delayed = since(last, |one| one.store_waited_us) >= expected_us.max(DELAY_US);
        if is_delayed || store_bytes(last) >= IN_USE_BYTES {
            self.store_idle_ms = now.at_ms + IDLE_MS;
        }
        let written = since(first, |one| one.guest_written_bytes);
        let rate = written * 1_000 / since(first, |one| one.at_ms).max(1);
        let is_cause = rate > RATE_MIN && written > store_bytes(first);
        // A rate that was measured under a limit would lower each limit further.
        if is_delayed && is_cause && self.expires_ms <= first.at_ms {
            self.rate = (rate / RATE_DIVISOR).max(RATE_MIN);
            self.expires_ms = now.at_ms + LIFETIME_MS;
        }
        (now.at_ms < self.expires_ms.min(self.store_idle_ms)).then_some(self.rate)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One second of the store: MiB, requests, and milliseconds of waiting.
    type Store = (u64, u64, u64);
    const IDLE: Store = (0, 0, 0);
    const SERVING: Store = (1, 30, 20);
    const DELAYED: Store = (0, 2, 800);

    /// The limit in MiB/s after these phases: seconds, the guest's MiB/s, and the store.
    fn limit_after(phases: &[(u64, u64, Store)]) -> Option<u64> {
        let (mut limit, mut sample) = (WriteLimit::default(), Sample::default());
        let mut rate = limit.update(sample);
        for &(seconds, guest_mb, (store_mb, requests, waited_ms)) in phases {
            for _ in 0..seconds {
                sample.at_ms += 1_000;
                sample.guest_written_bytes += rate.unwrap_or(u64::MAX).min(guest_mb << 20);
                sample.store.written_bytes += store_mb << 20;
                sample.store.requests += requests;
                sample.store_waited_us += waited_ms * 1_000;
                rate = limit.update(sample);
            }
        }
        rate.map(|bytes| bytes >> 20)
    }

    #[test]
    fn only_a_guest_that_delays_the_store_is_limited() {
        for (guest_mb, store, expected) in [
            (90, DELAYED, Some(30)),
            (6, DELAYED, Some(4)),
            (3, DELAYED, None),
            (90, IDLE, None),
            (90, SERVING, None),
            (90, (5, 100, 1_000), None),
            (10, (20, 20, 1_000), None),
        ] {
            assert_eq!(limit_after(&[(9, guest_mb, store)]), expected, "{store:?}");
        }
    }

    #[test]
    fn bursts_are_averaged() {
        let phases = [(9, 0, IDLE), (1, 120, IDLE), (1, 0, DELAYED)];
        assert_eq!(limit_after(&phases), Some(10));
    }

    #[test]
    fn limit_applies_while_the_store_is_in_use_until_it_expires() {
        let phases = [
            (1, 90, DELAYED),
            (5, 90, IDLE),
            (114, 90, SERVING),
            (1, 90, SERVING),
        ];
        let limits = [1, 2, 3, 4].map(|count| limit_after(&phases[..count]));
        assert_eq!(limits, [Some(30), None, Some(30), None]);
    }

    #[test]
    fn lasting_delay_does_not_lower_the_limit_further() {
        assert_eq!(limit_after(&[(600, 90, DELAYED)]), Some(30));
    }
}
