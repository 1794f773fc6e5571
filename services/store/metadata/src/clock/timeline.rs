//! Decides which clock readings are trusted. Pure: every reading is an argument.
//!
//! The *expected time* is the last accepted time plus the node's uptime since then. A clock that
//! matches it is *steady*. Otherwise one of the two is wrong, and the node cannot know which. It
//! then stamps writes with the later one and checks expiry against the earlier one, until the clock
//! is corrected, a majority of nodes agrees on a time, or the operator accepts the clock.

use super::ClockReading;
use metadata_state::ExpiryTime;
use protocol::metadata::{CLOCK_TOLERANCE_MS, ClockGap, ClockReport};
use serde::{Deserialize, Serialize};

/// 2025-01-01, before the first release. A clock that shows an earlier time is wrong.
const EARLIEST_MS: u64 = 1_735_689_600_000;
/// The longest downtime that is accepted without confirmation, in milliseconds.
const DOWNTIME_MS_MAX: u64 = 24 * 3_600_000;
/// For this long after a start, a clock step may be the initial time synchronisation.
const STARTUP_PERIOD_MS: u64 = 15 * 60_000;
/// The interval at which the expected time is stored, in milliseconds.
pub(super) const SAVE_INTERVAL_MS: u64 = 5 * 60_000;
/// Timestamps can be this much later than the expected time after a restart.
const MARGIN_MS: u64 = SAVE_INTERVAL_MS + CLOCK_TOLERANCE_MS;
/// The maximum number of recorded clock gaps. The shortest ones are dropped first.
const GAPS_MAX: usize = 64;

/// The part of the timeline that survives a restart. Times are milliseconds since 1970.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    expected_ms: u64,
    /// The time of the first start, until another node has confirmed the time.
    unconfirmed_since_ms: Option<u64>,
    /// The start time of the process during which the clock jumped or was behind. Cleared once the
    /// clock is steady.
    wrong_since_ms: Option<u64>,
    /// See [`ClockReport::wrong_until_ms`].
    wrong_until_ms: Option<u64>,
    /// Sorted.
    gaps: Vec<ClockGap>,
}

impl Record {
    fn first(now_ms: u64) -> Self {
        let expected_ms = now_ms.max(EARLIEST_MS);
        Self {
            expected_ms,
            unconfirmed_since_ms: Some(expected_ms),
            wrong_since_ms: None,
            wrong_until_ms: None,
            gaps: Vec::new(),
        }
    }

    /// The fallback for an unreadable record. With this record, no clock reading counts as steady.
    pub(super) fn unknown() -> Self {
        Self {
            wrong_since_ms: Some(EARLIEST_MS),
            ..Self::first(EARLIEST_MS)
        }
    }

    /// Whether the records match, allowing their expected times to differ by less than `ms`.
    pub(super) fn is_close_to(&self, other: &Self, ms: u64) -> bool {
        self.expected_ms.abs_diff(other.expected_ms) < ms
            && self.unconfirmed_since_ms == other.unconfirmed_since_ms
            && self.wrong_since_ms == other.wrong_since_ms
            && self.gaps == other.gaps
    }
}

/// One node's view of the current time.
#[derive(Debug)]
pub(super) struct Timeline {
    record: Record,
    reading: ClockReading,
    /// The stored time and the time since boot at the start of this process.
    start: ClockReading,
    /// Whether a clock that is ahead can still be attributed to downtime before the start.
    is_starting: bool,
    /// Whether most steady nodes, including at least one other node, agree with the expected time.
    is_confirmed: bool,
    /// How far the earliest steady node is behind while the nodes disagree, in milliseconds.
    disagreement_ms: u64,
    last_stamp_ms: u64,
}

fn agree(one_ms: u64, other_ms: u64) -> bool {
    one_ms.abs_diff(other_ms) <= CLOCK_TOLERANCE_MS
}

impl Timeline {
    /// Resumes from `record`. Without a record, any plausible clock reading is accepted.
    pub(super) fn new(record: Option<Record>, reading: ClockReading) -> Self {
        let record = record.unwrap_or_else(|| Record::first(reading.unix_ms));
        let mut timeline = Self {
            start: ClockReading {
                unix_ms: record.expected_ms,
                ..reading
            },
            last_stamp_ms: record.expected_ms,
            record,
            reading,
            is_starting: true,
            is_confirmed: false,
            disagreement_ms: 0,
        };
        timeline.observe(reading);
        timeline
    }

    pub(super) fn record(&self) -> &Record {
        &self.record
    }

    pub(super) fn is_steady(&self) -> bool {
        agree(self.reading.unix_ms, self.record.expected_ms)
    }

    /// Advances to a new reading.
    pub(super) fn observe(&mut self, now: ClockReading) {
        let since = |then: ClockReading| now.since_boot_ms.saturating_sub(then.since_boot_ms);
        let (elapsed_ms, uptime_ms) = (since(self.reading), since(self.start));
        let has_jumped = !agree(now.unix_ms, self.reading.unix_ms.saturating_add(elapsed_ms));
        self.is_starting &= uptime_ms < STARTUP_PERIOD_MS || !self.is_steady();
        self.reading = now;
        self.record.expected_ms = self.record.expected_ms.saturating_add(elapsed_ms);

        let without_downtime_ms = self.start.unix_ms.saturating_add(uptime_ms);
        let after_downtime = without_downtime_ms.saturating_sub(CLOCK_TOLERANCE_MS)
            ..=without_downtime_ms.saturating_add(DOWNTIME_MS_MAX);
        let is_plausible =
            self.is_steady() || (self.is_starting && after_downtime.contains(&now.unix_ms));
        if has_jumped || (!is_plausible && now.unix_ms < self.record.expected_ms) {
            self.record.wrong_since_ms.get_or_insert(self.start.unix_ms);
        }
        if is_plausible {
            let wrong_since_ms = self.record.wrong_since_ms.take();
            self.move_to(now.unix_ms, wrong_since_ms);
        }
        if has_jumped || !is_plausible {
            self.record.wrong_until_ms = Some(self.record.expected_ms);
        }
    }

    /// Sets the expected time. If that moves it forward, timestamps since `early_since_ms` may be
    /// too early by the same amount.
    fn move_to(&mut self, to_ms: u64, early_since_ms: Option<u64>) {
        let from_ms = std::mem::replace(&mut self.record.expected_ms, to_ms);
        if agree(from_ms, to_ms) {
            return;
        }
        if to_ms < from_ms {
            // No write can be newer than the current time.
            for gap in &mut self.record.gaps {
                let room_ms = to_ms.saturating_add(MARGIN_MS).saturating_sub(gap.last_ms);
                gap.length_ms = gap.length_ms.min(room_ms);
            }
            self.record.gaps.retain(|gap| gap.length_ms > 0);
        } else if let Some(since_ms) = early_since_ms {
            self.add_gap(ClockGap {
                first_ms: since_ms.saturating_sub(CLOCK_TOLERANCE_MS),
                last_ms: from_ms.saturating_add(MARGIN_MS),
                length_ms: to_ms - from_ms,
            });
        }
    }

    fn add_gap(&mut self, gap: ClockGap) {
        let gaps = &mut self.record.gaps;
        if gaps.contains(&gap) {
            return;
        }
        gaps.push(gap);
        gaps.sort_by_key(|gap| std::cmp::Reverse(gap.length_ms));
        gaps.truncate(GAPS_MAX);
        gaps.sort_unstable();
    }

    /// Accepts the clock at the operator's request. `Err` is the reason for a refusal.
    pub(super) fn accept(&mut self, is_downtime: bool) -> Result<(), &'static str> {
        if self.reading.unix_ms < EARLIEST_MS {
            return Err("the clock shows a time before 2025: set it first");
        }
        if self.is_confirmed && !self.is_steady() {
            return Err("the other nodes agree on a different time: set the clock of this node");
        }
        let wrong_since_ms = self.record.wrong_since_ms.take();
        let early_since_ms = if is_downtime { wrong_since_ms } else { Some(0) };
        self.move_to(self.reading.unix_ms, early_since_ms);
        self.record.wrong_until_ms = None;
        self.is_starting = false;
        Ok(())
    }

    /// Adopts the time on which a majority of the nodes with a steady clock agree, and merges the
    /// other nodes' gaps.
    pub(super) fn compare(&mut self, peers: &[&ClockReport]) {
        let voters = peers.iter().filter(|peer| self.has_vote(peer));
        let others: Vec<u64> = voters.map(|peer| peer.expected_ms).collect();
        let own = self.is_steady().then_some(self.record.expected_ms);
        let votes: Vec<u64> = others.iter().copied().chain(own).collect();
        let support = |ms: u64| votes.iter().filter(|vote| agree(**vote, ms)).count();
        let mut candidates = others.iter().copied();
        let majority = candidates.find(|ms| 2 * support(*ms) > votes.len());
        // While this node's time is unconfirmed, every peer's expected time counts, even from peers
        // without a vote.
        let earliest_ms = match self.record.unconfirmed_since_ms {
            Some(_) => peers.iter().map(|peer| peer.expected_ms).min(),
            None => others.iter().copied().min(),
        };
        self.is_confirmed = majority.is_some();
        self.disagreement_ms = match (majority, earliest_ms) {
            (None, Some(ms)) => self.record.expected_ms.saturating_sub(ms),
            _ => 0,
        };
        if let Some(majority_ms) = majority {
            self.follow(majority_ms);
        }
        let latest_ms = self.record.expected_ms.saturating_add(2 * MARGIN_MS);
        for gap in peers
            .iter()
            .flat_map(|peer| peer.gaps.iter().take(GAPS_MAX))
        {
            if gap.last_ms.saturating_add(gap.length_ms) <= latest_ms {
                self.add_gap(*gap);
            }
        }
    }

    /// Whether a peer's time counts towards the majority. A new node accepts any clock, so its
    /// report alone must not move an established time forward.
    fn has_vote(&self, peer: &ClockReport) -> bool {
        let has_no_time = self.record.unconfirmed_since_ms == Some(EARLIEST_MS);
        let limit_ms = self.record.expected_ms.saturating_add(CLOCK_TOLERANCE_MS);
        let is_new_and_ahead = peer.unconfirmed_since_ms.is_some_and(|ms| ms > limit_ms);
        peer.is_steady() && (has_no_time || !is_new_and_ahead)
    }

    fn follow(&mut self, majority_ms: u64) {
        let unconfirmed_since_ms = self.record.unconfirmed_since_ms.take();
        if agree(majority_ms, self.record.expected_ms) {
            return;
        }
        // The timestamps of this run came from the clock or from the expected time. They are
        // correct only if the clock is correct and has not jumped.
        let wrong_clock = (!agree(majority_ms, self.reading.unix_ms)).then_some(self.start.unix_ms);
        let wrong_since_ms = self.record.wrong_since_ms.take().or(wrong_clock);
        if wrong_since_ms.is_none() {
            self.record.wrong_until_ms = None;
        }
        self.move_to(majority_ms, unconfirmed_since_ms.or(wrong_since_ms));
        self.is_starting = false;
    }

    /// The timestamp of a write: the upper bound of the current time. It decreases only after a
    /// clock jump.
    pub(super) fn stamp_ms(&mut self) -> u64 {
        let now_ms = match self.is_confirmed {
            true => self.record.expected_ms,
            false => self.record.expected_ms.max(self.reading.unix_ms),
        };
        if now_ms > self.last_stamp_ms || !agree(now_ms, self.last_stamp_ms) {
            self.last_stamp_ms = now_ms;
        }
        self.last_stamp_ms
    }

    /// A lower bound on the current time, plus the recorded clock gaps.
    pub(super) fn expiry_time(&self) -> ExpiryTime {
        let expected_ms = self.record.expected_ms.saturating_sub(self.disagreement_ms);
        ExpiryTime {
            now_ms: match self.is_confirmed {
                true => expected_ms,
                false => expected_ms.min(self.reading.unix_ms),
            },
            gaps: self.record.gaps.clone(),
        }
    }

    pub(super) fn report(&self) -> ClockReport {
        ClockReport {
            clock_ms: self.reading.unix_ms,
            expected_ms: self.record.expected_ms,
            is_confirmed: self.is_confirmed,
            unconfirmed_since_ms: self.record.unconfirmed_since_ms,
            may_be_downtime: self.record.wrong_since_ms.is_none(),
            wrong_until_ms: self.record.wrong_until_ms,
            gaps: self.record.gaps.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_node_with_a_wrong_clock_does_not_advance_expiry() {
        let at = |days: u64| ClockReading {
            unix_ms: EARLIEST_MS + days * DOWNTIME_MS_MAX,
            since_boot_ms: 0,
        };
        let stored = Record {
            unconfirmed_since_ms: None,
            ..Record::first(at(100).unix_ms)
        };
        let mut returning = Timeline::new(Some(stored), at(130));
        let mut new = Timeline::new(None, at(4_000));
        returning.compare(&[&new.report()]);
        new.compare(&[&returning.report()]);
        for node in [&returning, &new] {
            assert_eq!(node.expiry_time().now_ms, at(100).unix_ms);
        }
        assert_eq!(returning.accept(true), Ok(()));
    }
}
