//! Limits the bytes in flight to or from one node, so that the queue in a home router stays short.
//!
//! TCP alone fills that queue, and all other traffic of the home network then waits in it. A window
//! compares the round trip time of each part with that of the idle path, and adjusts its size until
//! the difference equals the target delay (compare FAST TCP, and LEDBAT in RFC 6817).

use std::cell::Cell;
use std::time::Duration;
use tokio::sync::{Mutex, Notify};
use tokio::time::Instant;

/// The smallest and the largest part of a block, in bytes.
pub(super) const PART_BYTES_MIN: u32 = 8 << 10;
pub(super) const PART_BYTES_MAX: u32 = 256 << 10;
/// A window has room for this many parts, unless they would exceed the limits above.
const PARTS_PER_WINDOW: u32 = 4;
/// The largest window in bytes: enough for 600 Mbit/s at a round trip time of 100 ms.
const BYTES_MAX: u32 = 8 << 20;
/// The maximum number of parts in a window.
pub(super) const PARTS_MAX: usize = (BYTES_MAX / PART_BYTES_MAX) as usize;
/// The bytes that a window adds in each round trip. This makes the windows on one link converge to
/// equal rates.
const INCREASE_BYTES: u32 = 8 << 10;
/// A round trip time counts towards the minimum for one to two of these periods.
const BASE_PERIOD: Duration = Duration::from_secs(120);
/// Busy windows pause once per interval, to measure the idle path. Otherwise their own queue
/// would become part of the minimum, and would grow with each [`BASE_PERIOD`].
const PAUSE_INTERVAL_MS: u64 = 60_000;
const PAUSE_MS: u64 = 300;

/// How much of a link's capacity a window uses.
#[derive(Clone, Copy)]
pub(super) struct Policy {
    target_delay: Duration,
    initial_bytes: u32,
    bytes_min: u32,
}

impl Policy {
    /// For client reads and writes.
    pub(super) const CLIENTS: Self = Self {
        target_delay: Duration::from_millis(80),
        initial_bytes: 256 << 10,
        bytes_min: 32 << 10,
    };
    /// For repairs. The lower target makes them yield to clients and to other traffic on the link.
    pub(super) const REPAIRS: Self = Self {
        target_delay: Duration::from_millis(30),
        initial_bytes: 32 << 10,
        bytes_min: 16 << 10,
    };
}

/// The round trip time of the idle path to a node: the minimum of the recent measurements.
#[derive(Default)]
pub(super) struct BaseDelay {
    /// The start and the minimum of the current period.
    current: Cell<Option<(Instant, Duration)>>,
    previous: Cell<Option<Duration>>,
}

impl BaseDelay {
    /// Adds a measurement, and returns the minimum.
    pub(super) fn add(&self, time: Duration) -> Duration {
        let (start, minimum) = match self.current.get() {
            Some((start, minimum)) if start.elapsed() < BASE_PERIOD => (start, minimum.min(time)),
            ended => {
                self.previous.set(ended.map(|(_, minimum)| minimum));
                (Instant::now(), time)
            }
        };
        self.current.set(Some((start, minimum)));
        self.get().unwrap_or(minimum)
    }

    /// The minimum; `None` before the first measurement.
    pub(super) fn get(&self) -> Option<Duration> {
        let (_, minimum) = self.current.get()?;
        Some(self.previous.get().map_or(minimum, |old| old.min(minimum)))
    }
}

/// The bytes in flight of one kind of traffic, in one direction.
pub(super) struct Window {
    policy: Policy,
    bytes: Cell<u32>,
    in_flight: Cell<u32>,
    /// Serves the waiting parts in order.
    wait_queue: Mutex<()>,
    freed: Notify,
    round: Cell<Round>,
    /// Whether the last round detected queueing delay.
    is_congested: Cell<bool>,
    /// Slow start: the window doubles in each round until a round detects queueing delay.
    is_starting: Cell<bool>,
    /// Parts that are sent before this time do not resize the window. They find the queue empty only
    /// because of a pause.
    ignore_until: Cell<Instant>,
    /// An instant and its wall clock time. All nodes pause at the same wall clock time, because
    /// their transfers share links.
    origin: (Instant, u64),
}

/// The measurements of one round trip.
#[derive(Clone, Copy)]
struct Round {
    start: Instant,
    /// The minimum ignores delays that affect only some parts, such as a disk's seek.
    time_min: Duration,
    /// The same for the parts that were sent behind at least half a window. Only they show whether
    /// the link can carry it: the first parts of a burst find the queue empty.
    loaded_time_min: Option<Duration>,
    /// Whether a part had to wait. A window that is not full does not grow.
    was_full: bool,
}

impl Round {
    fn begin() -> Self {
        Self {
            start: Instant::now(),
            time_min: Duration::MAX,
            loaded_time_min: None,
            was_full: false,
        }
    }
}

/// Room for one part; freed when dropped.
pub(super) struct Slot<'a> {
    window: &'a Window,
    /// The size of the part.
    pub(super) bytes: u32,
    /// See [`Round::loaded_time_min`].
    is_loaded: bool,
}

impl Window {
    pub(super) fn new(policy: Policy) -> Self {
        let unix_ms = if cfg!(test) { 0 } else { runtime::unix_ms() };
        Self {
            policy,
            bytes: Cell::new(policy.initial_bytes),
            in_flight: Cell::new(0),
            wait_queue: Mutex::new(()),
            freed: Notify::new(),
            round: Cell::new(Round::begin()),
            is_congested: Cell::new(false),
            is_starting: Cell::new(true),
            ignore_until: Cell::new(Instant::now()),
            origin: (Instant::now(), unix_ms),
        }
    }

    /// Waits for room for the next part of a block, of which `remaining` bytes are left.
    pub(super) async fn reserve(&self, remaining: u32) -> Slot<'_> {
        let _turn = self.wait_queue.lock().await;
        let mut part_bytes_max = PART_BYTES_MAX;
        if let Some(pause) = self.pause() {
            tokio::time::sleep(pause).await;
            self.ignore_until
                .set(Instant::now() + Duration::from_millis(PAUSE_MS));
            // A small part, because its own transmission time adds to the measurement.
            part_bytes_max = PART_BYTES_MIN;
        }
        loop {
            let bytes = (self.bytes.get() / PARTS_PER_WINDOW).clamp(PART_BYTES_MIN, part_bytes_max);
            // Whole pages, which the receiver writes and hashes faster.
            let bytes = (bytes - bytes % PART_BYTES_MIN).min(remaining);
            let in_flight = self.in_flight.get();
            if in_flight + bytes <= self.bytes.get() {
                self.in_flight.set(in_flight + bytes);
                return Slot {
                    window: self,
                    bytes,
                    is_loaded: in_flight >= self.bytes.get() / 2,
                };
            }
            self.round.set(Round {
                was_full: true,
                ..self.round.get()
            });
            self.freed.notified().await;
        }
    }

    /// The remaining duration of the pause, if one is due.
    fn pause(&self) -> Option<Duration> {
        let (instant, unix_ms) = self.origin;
        let elapsed_ms = u64::try_from(instant.elapsed().as_millis()).ok()?;
        let left_ms = PAUSE_INTERVAL_MS - unix_ms.wrapping_add(elapsed_ms) % PAUSE_INTERVAL_MS;
        (left_ms <= PAUSE_MS && self.is_congested.get()).then(|| Duration::from_millis(left_ms))
    }

    /// Records the response to a part. A round ends when the first part sent during that round is
    /// acknowledged.
    fn add_sample(&self, sent: Instant, is_loaded: bool, base: &BaseDelay) {
        let time = sent.elapsed();
        let base = base.add(time);
        if sent < self.ignore_until.get() {
            return;
        }
        let mut round = self.round.get();
        round.time_min = round.time_min.min(time);
        if is_loaded {
            round.loaded_time_min = Some(round.loaded_time_min.map_or(time, |min| min.min(time)));
        }
        if sent >= round.start {
            self.resize(round, base);
            round = Round::begin();
        }
        self.round.set(round);
    }

    fn resize(&self, round: Round, base: Duration) {
        let (bytes, target) = (self.bytes.get(), self.policy.target_delay);
        let time = round.loaded_time_min.unwrap_or(round.time_min);
        let is_congested = time.saturating_sub(base) > target / 4;
        self.is_congested.set(is_congested);
        self.is_starting
            .set(self.is_starting.get() && !is_congested);
        let wanted = match self.is_starting.get() {
            true => 2 * bytes,
            false => {
                let ratio = (base + target).div_duration_f64(time).min(2.0);
                // Apply half of the correction, because its effect shows only in the round after
                // the next.
                (bytes + (f64::from(bytes) * ratio) as u32 + INCREASE_BYTES) / 2
            }
        };
        let may_grow = round.was_full && round.loaded_time_min.is_some();
        let bytes_max = if may_grow { BYTES_MAX } else { bytes };
        self.bytes
            .set(wanted.clamp(self.policy.bytes_min, bytes_max));
    }
}

impl Slot<'_> {
    /// Runs the call that carries the part, and measures its round trip time if it succeeds.
    pub(super) async fn measure<T, E>(
        self,
        base: &BaseDelay,
        call: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let sent = Instant::now();
        let answer = call.await?;
        self.window.add_sample(sent, self.is_loaded, base);
        Ok(answer)
    }
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        let window = self.window;
        window.in_flight.set(window.in_flight.get() - self.bytes);
        window.freed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::stream::{StreamExt, repeat};
    use std::ops::Range;

    /// Sends blocks through one window until the end of `seconds`. Returns the link utilisation, and
    /// the longest queueing delay within `seconds`.
    async fn simulate(
        policy: Policy,
        rate: u32,
        path_ms: u64,
        block_bytes: u32,
        seconds: Range<u64>,
    ) -> (f64, Duration) {
        let (window, base) = (Window::new(policy), BaseDelay::default());
        let (start, path) = (Instant::now(), Duration::from_millis(path_ms));
        base.add(path);
        let (free, sent) = (Cell::new(start), Cell::new(0.0));
        let queue_max = Cell::new(Duration::ZERO);
        let transmit = async |bytes: u32| {
            let time = Duration::from_secs(1) * bytes / rate;
            free.set(free.get().max(Instant::now()) + time);
            if start.elapsed() >= Duration::from_secs(seconds.start) {
                queue_max.set(queue_max.get().max(free.get() - Instant::now()));
            }
            tokio::time::sleep_until(free.get() + path).await;
            sent.set(sent.get() + time.as_secs_f64());
            Ok::<(), ()>(())
        };
        let parts = repeat(())
            .then(|()| window.reserve(block_bytes))
            .map(|slot| {
                let call = transmit(slot.bytes);
                slot.measure(&base, call)
            });
        let sending = parts.buffer_unordered(usize::MAX).count();
        let _ = tokio::time::timeout(Duration::from_secs(seconds.end), sending).await;
        (sent.get() / seconds.end as f64, queue_max.get())
    }

    #[tokio::test(start_paused = true)]
    async fn window_fills_the_link_and_keeps_the_queue_short() {
        for (policy, queue_ms_max) in [(Policy::CLIENTS, 200), (Policy::REPAIRS, 120)] {
            for (rate, path_ms, seconds) in [
                (250_000, 30, 60),
                (1_250_000, 2, 60),
                (1_250_000, 40, 900),
                (12_500_000, 100, 60),
            ] {
                let (used, queue) = simulate(policy, rate, path_ms, u32::MAX, 10..seconds).await;
                let found = format!("{rate} B/s, {path_ms} ms: {used}, {queue:?}");
                // After a pause, the whole window enters the queue at once.
                let burst = policy.target_delay + Duration::from_millis(path_ms + 30);
                let queue_max = burst.max(Duration::from_millis(queue_ms_max));
                assert!(used > 0.9 && queue < queue_max, "{found}");
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn first_burst_does_not_enlarge_the_window_on_a_slow_link() {
        for block_bytes in [17_000, 40_000, u32::MAX] {
            for path_ms in [10, 60] {
                let simulated = simulate(Policy::CLIENTS, 1_250_000, path_ms, block_bytes, 0..5);
                let (used, queue) = simulated.await;
                let found = format!("{block_bytes} B, {path_ms} ms: {used}, {queue:?}");
                // The initial window takes 210 ms.
                assert!(used > 0.95 && queue.as_millis() <= 210, "{found}");
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn repairs_yield_to_a_queue_of_other_traffic() {
        let (window, base) = (Window::new(Policy::REPAIRS), BaseDelay::default());
        window.bytes.set(BYTES_MAX);
        base.add(Duration::from_millis(20));
        for _ in 0..30 {
            let sent = Instant::now();
            tokio::time::sleep(Duration::from_millis(220)).await;
            window.add_sample(sent, false, &base);
        }
        assert_eq!(window.bytes.get(), Policy::REPAIRS.bytes_min);
    }
}
