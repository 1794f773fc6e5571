//! When a process sends its heartbeats: at the same ticks as all others, so that their supervisor
//! wakes once.

use crate::{Error, Supervisor, since_boot_ms, trace};
use protocol::start::HEARTBEAT_MS;
use std::time::{Duration, Instant};

/// Heartbeats are the only work of most idle services, so they are rare unless they carry a trace.
pub(crate) fn interval_ms() -> u64 {
    HEARTBEAT_MS * if trace::is_enabled() { 1 } else { 3 }
}

/// The heartbeats of a service with its own poll loop. The first is due at once.
#[derive(Default)]
pub struct Heartbeats {
    /// In milliseconds since boot.
    last_ms: Option<u64>,
}

impl Heartbeats {
    /// Sends a heartbeat if one is due. Returns the time of the next one.
    ///
    /// # Errors
    /// The supervisor has exited.
    pub fn send_if_due(&mut self, supervisor: &Supervisor) -> Result<Instant, Error> {
        let (now_ms, interval_ms) = (since_boot_ms(), interval_ms());
        if self.take_due(now_ms, interval_ms) {
            supervisor.alive()?;
        }
        Ok(Instant::now() + Duration::from_millis(interval_ms - now_ms % interval_ms))
    }

    fn take_due(&mut self, now_ms: u64, interval_ms: u64) -> bool {
        let tick_ms = now_ms - now_ms % interval_ms;
        let is_due = self.last_ms < Some(tick_ms);
        if is_due {
            self.last_ms = Some(now_ms);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_heartbeat_is_due_in_each_interval() {
        let mut heartbeats = Heartbeats::default();
        for (now_ms, interval_ms, is_due) in [
            (500, 3_000, true),
            (2_999, 3_000, false),
            (3_000, 3_000, true),
            (3_000, 3_000, false),
            (4_000, 3_000, false),
            (4_100, 1_000, true), // a trace has begun
            (5_000, 3_000, false),
            (20_000, 3_000, true),
            (20_001, 3_000, false),
        ] {
            assert_eq!(heartbeats.take_due(now_ms, interval_ms), is_due, "{now_ms}");
        }
    }
}
