//! Tells a service that starts on demand when to exit.

use crate::since_boot_ms;
use std::cell::Cell;
use std::time::Duration;

/// Expires when a service has not been used for some time.
pub struct IdleTimer {
    timeout: Duration,
    /// The time since boot.
    deadline: Cell<Duration>,
}

impl IdleTimer {
    /// Starts the timer.
    pub fn new(timeout: Duration) -> Self {
        Self {
            timeout,
            deadline: Cell::new(now() + timeout),
        }
    }

    /// Keeps the service for at least another timeout.
    pub fn record_use(&self) {
        self.stay_for(self.timeout);
    }

    /// Keeps the service for at least this long.
    pub fn stay_for(&self, duration: Duration) {
        self.deadline.set(self.deadline.get().max(now() + duration));
    }

    /// Returns when the timer has expired. If the service `is_busy` then, it gets another timeout.
    pub async fn wait(&self, is_busy: impl Fn() -> bool) {
        self.wait_past(|| 0, is_busy).await;
    }

    /// Like [`Self::wait`], for a service that must keep state, such as a rate limit, until
    /// `end_ms` since boot.
    pub async fn wait_past(&self, end_ms: impl Fn() -> u64, is_busy: impl Fn() -> bool) {
        loop {
            let deadline = self.deadline.get().max(Duration::from_millis(end_ms()));
            let delay = match deadline.saturating_sub(now()) {
                left if !left.is_zero() => left,
                _ if is_busy() => self.timeout,
                _ => return,
            };
            tokio::time::sleep(delay).await;
        }
    }
}

fn now() -> Duration {
    Duration::from_millis(since_boot_ms())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uses_state_and_work_delay_the_exit() {
        crate::event_loop().unwrap().block_on(async {
            let (start_ms, timer) = (since_boot_ms(), IdleTimer::new(Duration::from_millis(5)));
            timer.stay_for(Duration::from_millis(30));
            timer.record_use();
            timer.wait(|| false).await;
            assert!(since_boot_ms() >= start_ms + 30);
            timer.wait_past(|| start_ms + 60, || false).await;
            assert!(since_boot_ms() >= start_ms + 60);
            timer.wait(|| since_boot_ms() < start_ms + 90).await;
            assert!(since_boot_ms() >= start_ms + 90);
        });
    }
}
