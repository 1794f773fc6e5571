//! Detects crash loops from the times of crashes.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Three crashes are a loop if each follows the one before within this time.
const INTERVAL_MAX: Duration = Duration::from_secs(600);
/// A loop has ended when the next crash is overdue by this time.
const MARGIN: Duration = Duration::from_secs(20);
/// The limits of a Compose file. They are enforced again because the names come from a sandbox.
const NAMES_MAX: usize = 32;
const NAME_BYTES_MAX: usize = 63;

/// The crashes of some processes or containers.
#[derive(Default)]
pub(crate) struct Crashes {
    count: u32,
    /// The last three crashes of each name, oldest first.
    times: BTreeMap<String, [Option<Instant>; 3]>,
}

impl Crashes {
    pub(crate) fn record(&mut self, name: &str, now: Instant) {
        self.count = self.count.saturating_add(1);
        let printable = name.chars().filter(char::is_ascii_graphic);
        let name = String::from_iter(printable.take(NAME_BYTES_MAX));
        if self.times.len() < NAMES_MAX || self.times.contains_key(&name) {
            let times = self.times.entry(name).or_default();
            let [_, second, third] = *times;
            *times = [second, third, Some(now)];
        }
    }

    pub(crate) fn count(&self) -> u32 {
        self.count
    }

    /// The names that are in a crash loop.
    pub(crate) fn loops(&self, now: Instant) -> impl Iterator<Item = String> {
        self.times
            .iter()
            .filter_map(move |(name, &[first, second, third])| {
                let interval = (second? - first?).max(third? - second?);
                // The next interval can be twice as long, because restart delays double.
                let is_loop = interval <= INTERVAL_MAX && now - third? < 2 * interval + MARGIN;
                is_loop.then(|| name.clone())
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loop_lasts_from_the_third_crash_until_one_is_overdue() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        for (times, now, loops) in [
            (&[0, 5][..], 6, 0),
            (&[0, 5, 10], 39, 1),
            (&[0, 5, 10], 40, 0),
            (&[0, 300, 600], 900, 1),
            (&[0, 5, 10, 3_600], 3_601, 0),
        ] {
            let mut crashes = Crashes::default();
            for time in times {
                crashes.record("db", at(*time));
            }
            assert_eq!(crashes.loops(at(now)).count(), loops, "{times:?} {now}");
        }
    }
}
