//! When a process may start: exponential back-off after failures, and a limit on starts per minute.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// The maximum number of starts within [`MINUTE`]; further starts wait until the oldest leaves that
/// window.
const STARTS_PER_MINUTE_MAX: usize = 40;
const MINUTE: Duration = Duration::from_secs(60);
/// Doubled with each failure in a row.
const BACK_OFF_MIN: Duration = Duration::from_millis(10);
const BACK_OFF_MAX: Duration = Duration::from_secs(5);
/// A process that was ready for this long resets the back-off. The time is short so that an
/// occasional kill from outside does not count as a failure; a process that fails at every start
/// exits within milliseconds.
const HEALTHY_UPTIME: Duration = Duration::from_secs(1);

/// The history of one process's starts, and the time of the next one.
pub(crate) struct StartSchedule {
    /// `None` while the process runs, after it was stopped, and after it failed permanently.
    next: Option<Instant>,
    /// The starts of the last minute.
    recent: VecDeque<Instant>,
    restarts: u32,
    /// Failures since the process was last ready for [`HEALTHY_UPTIME`].
    failures: u32,
    stopped: bool,
    is_waking: bool,
}

impl StartSchedule {
    /// The first start is due at once.
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            next: Some(now),
            recent: VecDeque::new(),
            restarts: 0,
            failures: 0,
            stopped: false,
            is_waking: false,
        }
    }

    /// The time of the next start, if there is to be one.
    pub(crate) fn next(&self) -> Option<Instant> {
        self.next
    }

    /// The number of starts after the first.
    pub(crate) fn restarts(&self) -> u32 {
        self.restarts
    }

    /// Whether [`StartSchedule::stop`] is in effect.
    pub(crate) fn is_stopped(&self) -> bool {
        self.stopped
    }

    /// Delays a start that is due.
    pub(crate) fn postpone(&mut self, until: Instant) {
        self.next = self.next.map(|_| until);
    }

    /// Records a start.
    pub(crate) fn started(&mut self, now: Instant) {
        let is_first = self.recent.is_empty() && self.restarts == 0;
        self.restarts += u32::from(!std::mem::take(&mut self.is_waking) && !is_first);
        while self.recent.front().is_some_and(|at| now - *at > MINUTE) {
            self.recent.pop_front();
        }
        self.recent.push_back(now);
        self.next = None;
    }

    /// Records an exit after the process was ready for `uptime`. Schedules the next start, unless
    /// the process was stopped.
    pub(crate) fn ended(&mut self, now: Instant, uptime: Duration) {
        if self.stopped {
            self.next = None;
            return;
        }
        self.failures = if uptime >= HEALTHY_UPTIME {
            0
        } else {
            self.failures + 1
        };
        let pause = BACK_OFF_MIN * 2u32.pow(self.failures.min(10));
        let mut at = now + pause.min(BACK_OFF_MAX);
        if self.recent.len() >= STARTS_PER_MINUTE_MAX {
            let first = self.recent.front();
            at = at.max(first.map_or(now, |first| *first + MINUTE));
        }
        self.next = Some(at);
    }

    /// Cancels the next start and prevents restarts.
    pub(crate) fn stop(&mut self) {
        self.stopped = true;
        self.next = None;
    }

    /// Undoes [`StartSchedule::stop`]: a process that still runs is started again once it has
    /// exited.
    pub(crate) fn resume(&mut self, now: Instant, is_running: bool) {
        self.stopped = false;
        if !is_running {
            self.next = Some(now);
        }
    }

    /// Starts an idle process, which does not count as a restart.
    pub(crate) fn wake(&mut self, now: Instant) {
        (self.next, self.is_waking, self.failures) = (Some(now), true, 0);
        // Its earlier processes have not failed, so they do not count towards the limit either.
        self.recent.clear();
    }

    /// Cancels the restart after an exit, because the process is idle or a restart would not help.
    pub(crate) fn cancel(&mut self) {
        self.next = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates a start and a failure after `uptime`; returns the delay until the next start.
    fn pause(schedule: &mut StartSchedule, now: Instant, uptime: Duration) -> Duration {
        schedule.started(now);
        schedule.ended(now, uptime);
        schedule.next().map_or(Duration::MAX, |next| next - now)
    }

    #[test]
    fn back_off_doubles_and_resets_after_healthy_service() {
        let now = Instant::now();
        let mut schedule = StartSchedule::new(now);
        let pauses = [(); 3].map(|()| pause(&mut schedule, now, Duration::ZERO).as_millis());
        assert_eq!(pauses, [20, 40, 80]);
        for _ in 0..10 {
            assert!(pause(&mut schedule, now, Duration::ZERO) <= BACK_OFF_MAX);
        }
        assert_eq!(pause(&mut schedule, now, HEALTHY_UPTIME), BACK_OFF_MIN);
        assert_eq!(schedule.restarts(), 13);
    }

    #[test]
    fn starts_per_minute_are_limited() {
        let now = Instant::now();
        let mut schedule = StartSchedule::new(now);
        for _ in 1..STARTS_PER_MINUTE_MAX {
            assert!(pause(&mut schedule, now, HEALTHY_UPTIME) < MINUTE);
        }
        assert_eq!(pause(&mut schedule, now, HEALTHY_UPTIME), MINUTE);
    }

    #[test]
    fn stopped_process_starts_only_after_resume() {
        let now = Instant::now();
        let mut schedule = StartSchedule::new(now);
        schedule.started(now);
        schedule.stop();
        schedule.ended(now, HEALTHY_UPTIME);
        assert_eq!(schedule.next(), None);
        schedule.resume(now, false);
        assert_eq!(schedule.next(), Some(now));
    }
}
