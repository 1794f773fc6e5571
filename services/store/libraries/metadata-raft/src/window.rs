//! Limits the unanswered bytes from one group to one node. All groups share a connection, so a
//! follower that catches up over a slow line would otherwise delay their heartbeats by seconds.

use std::cell::Cell;
use std::time::Duration;
use tokio::time::Instant;

const BYTES_MIN: usize = 64 << 10;
pub(crate) const BYTES_MAX: usize = 1 << 20;
/// The window shrinks if a response takes this much longer than the fastest one.
const QUEUEING_DELAY_MAX: Duration = Duration::from_millis(250);

/// A congestion window.
pub(crate) struct Window {
    bytes: Cell<usize>,
    fastest: Cell<Duration>,
}

impl Default for Window {
    fn default() -> Self {
        Self {
            bytes: Cell::new(BYTES_MIN),
            fastest: Cell::new(Duration::MAX),
        }
    }
}

impl Window {
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.get()
    }

    /// Runs a call with a message of this size, and adapts the window.
    pub(crate) async fn measure<T, E>(
        &self,
        bytes: usize,
        call: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let sent = Instant::now();
        let response = call.await;
        match response {
            Ok(_) => self.record(bytes, sent.elapsed()),
            Err(_) => self.bytes.set(BYTES_MIN),
        }
        response
    }

    fn record(&self, bytes: usize, elapsed: Duration) {
        self.fastest.update(|fastest| fastest.min(elapsed));
        let next = match elapsed > self.fastest.get() + QUEUEING_DELAY_MAX {
            true => self.bytes().saturating_sub(bytes / 2),
            false => self.bytes() + bytes / 2,
        };
        self.bytes.set(next.clamp(BYTES_MIN, BYTES_MAX));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn window_follows_the_speed_of_the_line() {
        let window = Window::default();
        for (bytes_per_ms, expected) in [
            (100_000, BYTES_MAX..=BYTES_MAX),
            (1_250, 150_000..=500_000),
            (100, BYTES_MIN..=BYTES_MIN),
        ] {
            for _ in 0..20 {
                let ms = 400 + window.bytes() as u64 / bytes_per_ms;
                window.record(window.bytes(), Duration::from_millis(ms));
            }
            assert!(expected.contains(&window.bytes()), "{}", window.bytes());
        }
    }
}
