//! foca's timers, ordered by time. There is no clock: the current time is an argument.

use std::collections::BTreeMap;
use std::time::Instant;

/// A queue of timers. Timers with the same time expire in the order in which they were set.
pub(crate) struct Timers<T> {
    queue: BTreeMap<(Instant, u64), T>,
    sequence: u64,
}

impl<T> Timers<T> {
    pub(crate) fn new() -> Self {
        Self {
            queue: BTreeMap::new(),
            sequence: 0,
        }
    }

    pub(crate) fn set(&mut self, at: Instant, timer: T) {
        self.sequence += 1;
        self.queue.insert((at, self.sequence), timer);
    }

    /// The time of the next timer that `has_work`.
    pub(crate) fn next(&self, has_work: impl Fn(&T) -> bool) -> Option<Instant> {
        let next = self.queue.iter().find(|(_, timer)| has_work(timer));
        next.map(|((at, _), _)| *at)
    }

    /// The next timer, if it has expired at `now`.
    pub(crate) fn take_due(&mut self, now: Instant) -> Option<T> {
        let first = self.queue.first_entry()?;
        (first.key().0 <= now).then(|| first.remove())
    }
}
