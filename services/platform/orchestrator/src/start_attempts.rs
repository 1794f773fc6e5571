//! Decides when an application that never becomes ready should try another node.

use std::time::{Duration, Instant};

/// A node gives up after this many failed starts in a row.
const FAILURES_MAX: u32 = 3;
/// They must span this time, in which the installer verifies and repairs the application's files.
const REPAIR_TIME: Duration = Duration::from_secs(30);
/// A crash loop of a container gets longer, because many programs exit until their database is ready.
const CRASH_LOOP_TIME: Duration = Duration::from_secs(120);
/// How long the node then stays unfit, so that an application that fails everywhere rarely moves.
const COOLDOWN: Duration = Duration::from_secs(600);

/// The starts on this node since the application was last ready.
#[derive(Default)]
pub(crate) struct StartAttempts {
    count: u32,
    first_at: Option<Instant>,
    given_up_at: Option<Instant>,
}

impl StartAttempts {
    /// Records a start, which implies that the earlier ones have failed. So a single slow start never
    /// counts.
    pub(crate) fn record(&mut self, now: Instant) {
        let first_at = *self.first_at.get_or_insert(now);
        if self.count >= FAILURES_MAX && now - first_at >= REPAIR_TIME {
            self.given_up_at = Some(now);
        }
        self.count = self.count.saturating_add(1);
    }

    /// Records that a container keeps crashing. Its init restarts it, so there is no further start.
    pub(crate) fn record_crash_loop(&mut self, now: Instant) {
        if self.first_at.is_some_and(|at| now - at >= CRASH_LOOP_TIME) {
            self.given_up_at = Some(now);
        }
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
            starts.iter().for_each(|one| attempts.record(at(*one)));
            assert_eq!(attempts.has_given_up(at(now)), expected, "{starts:?}");
        }
    }
}
