//! Measures the rate at which other nodes accept bytes, as a side effect of transfers.

use super::lanes::SMALL_BYTES_MAX;
use std::cell::Cell;
use std::time::Duration;
use tokio::time::Instant;

/// The bytes that have crossed one path, and their rate.
#[derive(Default)]
pub(super) struct Meter {
    total: Cell<u64>,
    last_bytes: Cell<Option<Instant>>,
    rate: Cell<Option<(f64, Instant)>>,
}

/// Measures all bytes that cross a path from a moment on.
pub(super) struct Sample<'a> {
    meter: &'a Meter,
    start: Instant,
    total_at_start: u64,
}

impl Meter {
    pub(super) fn add(&self, bytes: u32) {
        self.total.set(self.total.get() + u64::from(bytes));
        self.last_bytes.set(Some(Instant::now()));
    }

    /// When bytes were last added.
    pub(super) fn last_bytes(&self) -> Option<Instant> {
        self.last_bytes.get()
    }

    /// The smoothed rate during transfers, in bytes per second.
    pub(super) fn rate(&self) -> Option<f64> {
        self.rate.get().map(|(rate, _)| rate)
    }

    /// Like [`Meter::rate`], unless the last sample is older than `age`.
    pub(super) fn recent_rate(&self, age: Duration) -> Option<f64> {
        let (rate, time) = self.rate.get()?;
        (time.elapsed() < age).then_some(rate)
    }

    pub(super) fn begin_sample(&self) -> Sample<'_> {
        Sample {
            meter: self,
            start: Instant::now(),
            total_at_start: self.total.get(),
        }
    }
}

impl Sample<'_> {
    fn bytes(&self) -> u64 {
        self.meter.total.get() - self.total_at_start
    }

    pub(super) fn seconds(&self) -> f64 {
        self.start.elapsed().as_secs_f64().max(1e-6)
    }

    /// Bytes per second so far.
    pub(super) fn rate(&self) -> f64 {
        self.bytes() as f64 / self.seconds()
    }

    /// Updates the rate of the meter. A sample of few bytes would measure only latency.
    pub(super) fn finish(self) {
        if self.bytes() > SMALL_BYTES_MAX.into() {
            // The geometric mean quickly follows a change by orders of magnitude.
            let rate = self.rate();
            let mean = (rate * self.meter.rate().unwrap_or(rate)).sqrt();
            self.meter.rate.set(Some((mean, Instant::now())));
        }
    }
}
