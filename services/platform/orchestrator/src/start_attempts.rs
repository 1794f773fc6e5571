//! Decides when an application that cannot start should try another node.

use std::time::{Duration, Instant};
use supervision::SupervisedProcess;

/// A node gives up after this many failed starts in a row.
const FAILURES_MAX: u32 = 3;
/// They must span this time, in which the installer verifies and repairs the application's files.
const REPAIR_TIME: Duration = Duration::from_secs(30);
/// A crash loop of a container gets longer, because many programs exit until their database is ready.
const CRASH_LOOP_TIME: Duration = Duration::from_secs(120);
/// How long the node then stays unfit, so that an application that fails everywhere rarely moves.
const COOLDOWN: Duration = Duration::from_secs(600);
/// An application without a port is ready at once. It has started after this time without a crash.
const STABLE_TIME: Duration = Duration::from_secs(10);
/// Longer than the longest delay between two starts of a container.
const STABLE_TIME_AFTER_LOOP: Duration = Duration::from_secs(60);

/// The starts on this node since the last successful one.
#[derive(Default)]
pub(crate) struct StartAttempts {
    count: u32,
    first_at: Option<Instant>,
    given_up_at: Option<Instant>,
    is_portless: bool,
    /// While it is ready: the number of its crashes, and since when that is unchanged.
    crashes: Option<(u32, Instant)>,
}

impl StartAttempts {
    /// Records a start, which implies that the earlier ones have failed. So a single slow start never
    /// counts.
    pub(crate) fn record(&mut self, now: Instant, is_portless: bool) {
        (self.is_portless, self.crashes) = (is_portless, None);
        let first_at = *self.first_at.get_or_insert(now);
        if self.count >= FAILURES_MAX && now - first_at >= REPAIR_TIME {
            self.given_up_at = Some(now);
        }
        self.count = self.count.saturating_add(1);
    }

    /// Follows the current start until it has succeeded.
    pub(crate) fn observe(&mut self, process: &SupervisedProcess, now: Instant) {
        let Some(first_at) = self.first_at else {
            return;
        };
        let state = process.describe(Vec::new());
        let is_looping = !state.crash_loops.is_empty();
        let stable_time = match is_looping {
            true => STABLE_TIME_AFTER_LOOP,
            false => STABLE_TIME,
        };
        if process.is_ready()
            && (!self.is_portless || self.time_without_crash(state.crashes, now) >= stable_time)
        {
            *self = Self::default();
        } else if is_looping && now - first_at >= CRASH_LOOP_TIME {
            // Its init restarts a crashing container, so there is no further start to count.
            self.given_up_at = Some(now);
        }
    }

    fn time_without_crash(&mut self, crashes: u32, now: Instant) -> Duration {
        self.crashes.take_if(|(known, _)| *known != crashes);
        let (_, since) = *self.crashes.get_or_insert((crashes, now));
        now - since
    }

    pub(crate) fn has_given_up(&self, now: Instant) -> bool {
        self.given_up_at.is_some_and(|at| now - at < COOLDOWN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_gives_up_after_several_failures_and_some_time() {
        let begin = Instant::now();
        let at = |seconds| begin + Duration::from_secs(seconds);
        for (starts, now, expected) in [
            (&[0, 100, 200][..], 300, false),
            (&[0, 1, 2, 3, 29], 300, false),
            (&[0, 1, 2, 30], 629, true),
            (&[0, 1, 2, 30], 630, false),
        ] {
            let mut attempts = StartAttempts::default();
            starts
                .iter()
                .for_each(|one| attempts.record(at(*one), false));
            assert_eq!(attempts.has_given_up(at(now)), expected, "{starts:?}");
        }
    }
}
