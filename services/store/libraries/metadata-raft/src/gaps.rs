//! Empty key ranges left by bulk deletions, which scans skip.
//!
//! The database keeps a tombstone for each removed row until a merge. Its iterator passes over
//! tombstones within a single step, at up to a microsecond each. To avoid that, this module samples
//! one in [`REMOVALS_PER_SAMPLE`] removals. A scan that is slow to reach the next row reports
//! the bounds of that empty range. The range from the first to the last sampled removal between
//! these keys becomes a *gap*, until a row is written into it. Gaps only make scans faster, so they
//! are kept only in memory, and are learned again after a restart.

use crate::Error;
use fjall::Slice;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// One in this many removals is sampled.
const REMOVALS_PER_SAMPLE: u64 = if cfg!(test) { 2 } else { 32 }; // Small in tests, so that they use gaps.
/// The maximum number of sampled removals. When it is reached, every second one is dropped.
const SAMPLES_MAX: usize = 1 << 16;
/// The maximum number of gaps. When it is reached, all are dropped. Updating the gaps while a scan
/// is using them requires a copy, which takes a few hundred microseconds at most.
const GAPS_MAX: usize = 4_096;
/// After this many removals another merge can make scans faster.
const REMOVALS_MIN: u64 = 10_000;
/// A scan that finds no row for this long has skipped dozens of tombstones.
const SLOW_STEP: Duration = Duration::from_micros(if cfg!(test) { 0 } else { 20 });
/// The maximum number of written rows that are remembered for running reads. When it is reached,
/// they are dropped, and the reports of reads that began earlier are ignored.
const WRITTEN_MAX: usize = 1 << 16;
/// The maximum number of empty ranges that one scan reports.
const EMPTY_RANGES_MAX: usize = 1_024;

/// Rows that are not in the database yet, with the last job that wrote each; `None` for a removed
/// row.
pub(super) type UnwrittenRows = BTreeMap<Slice, (u64, Option<Slice>)>;
/// Maps each gap's first key to its last key. Both bounds are inclusive.
pub(super) type Ranges = BTreeMap<Slice, Slice>;

/// A key range that a scan found empty: from `from` up to, but not including, `to`.
#[derive(Debug)]
pub(super) struct EmptyRange {
    from: Slice,
    to: Slice,
    elapsed: Duration,
}

/// The sampled removals and the gaps.
#[derive(Default)]
pub(super) struct Gaps {
    removals: u64,
    samples: BTreeSet<Slice>,
    ranges: Arc<Ranges>,
    /// The number of running reads. They do not see rows that are written after their start.
    reads: usize,
    /// The rows that were written during these reads, with the number of the job.
    written: BTreeMap<Slice, u64>,
    /// `written` is complete for reads that see this job or a later one.
    written_since: u64,
    /// The time that scans have spent on tombstones outside the gaps. These tombstones predate this
    /// process.
    tombstone_time: Duration,
    /// The number of removals at the last merge that tombstones triggered.
    removals_at_merge: Option<u64>,
}

impl Gaps {
    /// Records that a job writes or removes a row.
    pub(super) fn record_write(&mut self, key: &Slice, is_written: bool, job: u64) {
        if !is_written {
            self.removals += 1;
            if self.removals.is_multiple_of(REMOVALS_PER_SAMPLE) {
                self.add_sample(key);
            }
            return;
        }
        if self.reads > 0 {
            if self.written.len() >= WRITTEN_MAX {
                self.written.clear();
                self.written_since = job;
            }
            self.written.insert(key.clone(), job);
        }
        if !self.samples.is_empty() {
            self.samples.remove(key);
        }
        let before = self.ranges.range::<Slice, _>(..=key).next_back();
        if let Some((first, last)) = before
            && last >= key
        {
            let (first, last) = (first.clone(), last.clone());
            Arc::make_mut(&mut self.ranges).remove(&first);
            self.add_around(first, last, std::slice::from_ref(key));
        }
    }

    fn add_sample(&mut self, key: &Slice) {
        if self.samples.len() >= SAMPLES_MAX {
            let mut keep = false;
            self.samples.retain(|_| {
                keep = !keep;
                keep
            });
        }
        self.samples.insert(key.clone());
    }

    /// Returns the current gaps.
    pub(super) fn ranges(&self) -> Arc<Ranges> {
        self.ranges.clone()
    }

    /// Records the start of a read, which sees the rows as of now.
    pub(super) fn begin_read(&mut self) {
        self.reads += 1;
    }

    /// Records the end of a read, whether it succeeded or not.
    pub(super) fn end_read(&mut self) {
        self.reads = self.reads.saturating_sub(1);
        if self.reads == 0 {
            self.written.clear();
        }
    }

    /// Learns gaps from the empty ranges that a scan reports. The scan saw the rows as of `job`.
    pub(super) fn learn(&mut self, empty_ranges: Vec<EmptyRange>, job: u64) {
        if job < self.written_since {
            return;
        }
        for EmptyRange { from, to, elapsed } in empty_ranges {
            let mut inside = self.samples.range(from..to);
            let first = inside.next().cloned();
            let (Some(first), Some(last)) = (first, inside.next_back().cloned()) else {
                self.tombstone_time += elapsed;
                continue;
            };
            let new_rows = self.written.range(first.clone()..=last.clone());
            let new_rows = new_rows.filter(|(_, written)| **written > job);
            let new_rows: Vec<Slice> = new_rows.map(|(key, _)| key.clone()).collect();
            self.add_around(first, last, &new_rows);
        }
    }

    /// Whether scans have spent as much time on tombstones outside the gaps as a merge takes, and a
    /// merge would help. If true, the caller must merge, because the measurement restarts at zero.
    pub(super) fn wants_merge(&mut self, merge_duration: Duration) -> bool {
        let is_new = |removals_at_merge: u64| self.removals - removals_at_merge >= REMOVALS_MIN;
        let wants =
            self.tombstone_time >= merge_duration && self.removals_at_merge.is_none_or(is_new);
        if wants {
            self.removals_at_merge = Some(self.removals);
            self.tombstone_time = Duration::ZERO;
        }
        wants
    }

    /// Adds the gaps in a range that is empty except for `rows`, which must be sorted.
    fn add_around(&mut self, mut first: Slice, last: Slice, rows: &[Slice]) {
        for row in rows {
            if *row < first {
                continue;
            }
            if let Some(before) = self.samples.range(first.clone()..row.clone()).next_back() {
                self.add(first, before.clone());
            }
            let after = (Bound::Excluded(row.clone()), Bound::Included(last.clone()));
            match self.samples.range(after).next() {
                Some(after) => first = after.clone(),
                None => return,
            }
        }
        self.add(first, last);
    }

    fn add(&mut self, mut first: Slice, mut last: Slice) {
        if first >= last {
            return;
        }
        if self.ranges.len() >= GAPS_MAX {
            self.ranges = Arc::default();
        }
        let ranges = Arc::make_mut(&mut self.ranges);
        // Joins the new gap with any gaps that it overlaps.
        while let Some((other, end)) = ranges.range::<Slice, _>(..=&last).next_back()
            && *end >= first
        {
            let other = other.clone();
            if let Some(end) = ranges.remove(&other) {
                last = last.max(end);
            }
            first = first.min(other);
        }
        ranges.insert(first, last);
    }
}

/// Passes the rows from `from` up to, but not including, `to` to `visit` in order, until `visit`
/// returns false. Rows in `unwritten` override the rows that `stored` returns. Returns the
/// empty ranges.
pub(super) fn scan<I>(
    unwritten: &UnwrittenRows,
    gaps: &Ranges,
    stored: impl Fn(&[u8], &[u8]) -> I,
    (from, to): (&[u8], &[u8]),
    visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
) -> Result<Vec<EmptyRange>, Error>
where
    I: Iterator<Item = Result<(Slice, Slice), fjall::Error>>,
{
    if from >= to {
        return Ok(Vec::new());
    }
    let mut timer = StepTimer {
        last_key: from.into(),
        last_row_at: Instant::now(),
        empty_ranges: Vec::new(),
    };
    let mut from = Slice::from(from);
    while *from < *to {
        let at = gaps.range::<Slice, _>(..=&from).next_back();
        let at = at.filter(|(_, last)| **last >= from);
        let gap = at.or_else(|| gaps.range::<Slice, _>(&from..).next());
        let gap = gap.filter(|(first, _)| ***first < *to);
        let end = gap.map_or(to, |(first, _)| first);
        if *from < *end {
            let unwritten =
                unwritten.range::<[u8], _>((Bound::Included(&*from), Bound::Excluded(end)));
            let unwritten = unwritten.map(|(key, (_, value))| (key, value.as_ref()));
            let continues = merge_rows(unwritten, stored(&from, end), |key, value| {
                timer.record_row(key);
                visit(key, value)
            })?;
            if !continues {
                return Ok(timer.empty_ranges);
            }
        }
        let Some((_, last)) = gap else { break };
        from = Slice::from([&**last, &[0]].concat());
    }
    timer.record_row(&Slice::from(to));
    Ok(timer.empty_ranges)
}

/// Passes the rows of two sources to `visit` in order. If both have the same row, the one in
/// `unwritten` wins. Returns false if `visit` has ended the scan.
fn merge_rows<'a>(
    unwritten: impl Iterator<Item = (&'a Slice, Option<&'a Slice>)>,
    mut stored: impl Iterator<Item = Result<(Slice, Slice), fjall::Error>>,
    mut visit: impl FnMut(&Slice, &Slice) -> bool,
) -> Result<bool, Error> {
    let mut unwritten = unwritten.peekable();
    let mut next_stored = stored.next().transpose()?;
    loop {
        let is_unwritten_first = match (unwritten.peek(), &next_stored) {
            (None, None) => return Ok(true),
            (Some(_), None) => true,
            (None, Some(_)) => false,
            (Some((unwritten, _)), Some((stored, _))) => *unwritten <= stored,
        };
        if !is_unwritten_first {
            if let Some((key, value)) = next_stored.take()
                && !visit(&key, &value)
            {
                return Ok(false);
            }
            next_stored = stored.next().transpose()?;
            continue;
        }
        let Some((key, value)) = unwritten.next() else {
            return Ok(true);
        };
        // The version of this row in the database is older.
        if next_stored
            .as_ref()
            .is_some_and(|(stored, _)| stored == key)
        {
            next_stored = stored.next().transpose()?;
        }
        if let Some(value) = value
            && !visit(key, value)
        {
            return Ok(false);
        }
    }
}

/// Finds the ranges in which a scan found no row for [`SLOW_STEP`].
struct StepTimer {
    /// The key of the last row, or the start of the scan.
    last_key: Slice,
    /// When the scan reached `last_key`.
    last_row_at: Instant,
    empty_ranges: Vec<EmptyRange>,
}

impl StepTimer {
    fn record_row(&mut self, key: &Slice) {
        let now = Instant::now();
        let elapsed = now - std::mem::replace(&mut self.last_row_at, now);
        let from = std::mem::replace(&mut self.last_key, key.clone());
        if elapsed >= SLOW_STEP && self.empty_ranges.len() < EMPTY_RANGES_MAX {
            let to = key.clone();
            self.empty_ranges.push(EmptyRange { from, to, elapsed });
        }
    }
}

#[cfg(test)]
mod tests;
