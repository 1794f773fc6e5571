//! Recovery: reads all segments at startup and distinguishes an interrupted write from damage.
//!
//! An incomplete record is an *interrupted write* only if nothing proves that it had been durable:
//! no later record (each contains the number of the last durable record), no later segment, and no
//! mark. Every other incomplete record is a gap. Recovery continues after a gap at the next record
//! that is proven valid, so that it can report to the operator what is missing, and shards without
//! records in the gap lose nothing.

use crate::entries::{Entries, EntryLocation};
use crate::files::{Directory, File};
use crate::record::{self, ALIGNMENT, Checkpoint, Kind, Purged, Record, ShardState};
use crate::sync_marks::{SyncMark, SyncMarks};
use crate::{Damage, Error, segment_name, segment_number};
use std::collections::BTreeMap;
use std::io;

/// The recovered content of the log.
#[derive(Debug, Default)]
pub(crate) struct RecoveredLog {
    pub(crate) shards: BTreeMap<u16, ShardState>,
    pub(crate) note: Vec<u8>,
    pub(crate) entries: BTreeMap<u16, Entries>,
    /// The first segment that is still needed, according to the newest checkpoint.
    pub(crate) oldest: u64,
    /// The segment of the last record, and the offset after that record.
    pub(crate) end: Option<(u64, usize)>,
    /// The number of the next record, and the checksum of the last one.
    pub(crate) next: u64,
    pub(crate) previous_checksum: u64,
    pub(crate) damage: Vec<Damage>,
    /// The number of the last checkpoint record.
    last_checkpoint: u64,
    /// Whether each shard's log end is known despite the gaps. If so, [`ShardState::next`] accounts
    /// for all missing entries.
    pub(crate) ends_known: bool,
}

/// Reads everything. Gaps are reported in [`RecoveredLog::damage`]; an error means that reading
/// failed. An unreadable segment after the last readable record is always one or the other.
pub(crate) fn read<D: Directory>(
    directory: &D,
    marks: &SyncMarks<D::File>,
) -> Result<RecoveredLog, Error> {
    let mut numbers: Vec<u64> = directory
        .names()?
        .iter()
        .filter_map(|name| segment_number(name))
        .collect();
    numbers.sort_unstable();
    let mut recovered = RecoveredLog::default();
    let mut unreadable = None;
    for number in &numbers {
        let bytes = match directory.open(&segment_name(*number)) {
            Ok(file) => file.read_disk(),
            Err(error) => Err(error),
        };
        match bytes {
            Ok(bytes) => recovered.read_segment(*number, &bytes)?,
            // An unreadable sector is treated like a corrupted one.
            Err(error) if is_unreadable(&error) => unreadable = Some((*number, error)),
            Err(error) => return Err(error.into()),
        }
    }
    let first = numbers.first().copied().unwrap_or(u64::MAX);
    if recovered.end.is_none() || first > recovered.oldest {
        recovered.damage.push(Damage {
            segment: recovered.oldest.max(1),
            at: 0,
            first: 0,
            last: None,
        });
    }
    let mark = marks.last();
    if mark.synced >= recovered.next {
        let (segment, at) = recovered.end.unwrap_or_default();
        recovered.damage.push(Damage {
            segment: segment.max(1),
            at: at as u64,
            first: recovered.next,
            last: Some(mark.synced),
        });
    }
    // A busy log writes no marks, so nothing shows whether a segment after the end has records.
    unreadable.take_if(|(number, _)| recovered.end.is_some_and(|(end, _)| *number < end));
    recovered.ends_known = recovered.find_ends(mark) && unreadable.is_none();
    recovered.drop_purged();
    match unreadable {
        Some((_, error)) if recovered.damage.is_empty() => Err(error.into()),
        _ => Ok(recovered),
    }
}

fn is_unreadable(error: &io::Error) -> bool {
    error.raw_os_error() == Some(rustix::io::Errno::IO.raw_os_error())
}

impl RecoveredLog {
    fn find_ends(&mut self, mark: &SyncMark) -> bool {
        let gaps = self.damage.iter().map(|damage| damage.last.unwrap_or(0));
        let Some(last) = gaps.max() else {
            return true;
        };
        if self.last_checkpoint > last {
            return true;
        }
        if mark.synced < last || mark.ends.is_empty() {
            return false;
        }
        for (shard, (next, truncations)) in &mark.ends {
            let state = self.shards.entry(*shard).or_default();
            state.next = state.next.max(*next);
            if state.truncations < *truncations {
                self.entries.remove(shard);
            }
        }
        true
    }

    fn read_segment(&mut self, segment: u64, bytes: &[u8]) -> Result<(), Error> {
        let mut at = 0;
        loop {
            let rest = bytes.get(at..).unwrap_or_default();
            let found =
                record::decode(rest).filter(|found| self.is_next_record(segment, at, found));
            let Some(found) = found else {
                let Some(distance) = self.next_valid_record(rest) else {
                    return Ok(());
                };
                let (gap_segment, gap_at) = self.gap_start(segment, at, distance);
                at += distance;
                let found = bytes.get(at..).and_then(record::decode);
                let Some(found) = found else {
                    return Ok(());
                };
                self.damage.push(Damage {
                    segment: gap_segment,
                    at: gap_at as u64,
                    first: self.next,
                    last: Some(found.header.number.saturating_sub(1)),
                });
                self.apply_record(segment, at, &found)?;
                at += found.length;
                continue;
            };
            self.apply_record(segment, at, &found)?;
            at += found.length;
        }
    }

    /// The segment and offset at which a gap begins. The gap was detected at offset `at` of
    /// `segment`, and valid records resume `distance` bytes later.
    fn gap_start(&self, segment: u64, at: usize, distance: usize) -> (u64, usize) {
        match self.end {
            // This segment is intact from its beginning, so the missing records were at the end of
            // the previous segment or in a missing one.
            Some((last, _)) if (at, distance) == (0, 0) && last + 1 < segment => (last + 1, 0),
            Some(end) if (at, distance) == (0, 0) => end,
            _ => (segment, at),
        }
    }

    /// Whether this is the next record in sequence.
    fn is_next_record(&self, segment: u64, at: usize, found: &Record<'_>) -> bool {
        let header = &found.header;
        if self.end.is_none() {
            // The very first record: there is no earlier one to compare with.
            let is_first_checkpoint =
                decode_checkpoint(found).is_some_and(|found| found.segment == segment);
            return at == 0 && is_first_checkpoint;
        }
        (header.number, header.previous_checksum) == (self.next, self.previous_checksum)
    }

    /// Searches `rest` for a later record proving that the expected record was once durable, and
    /// returns its offset. Stale records in a reused segment have lower numbers and prove nothing.
    fn next_valid_record(&self, rest: &[u8]) -> Option<usize> {
        let proves_durability = |at: &usize| -> bool {
            let bytes = rest.get(*at..).unwrap_or_default();
            let Some((header, _)) = record::peek(bytes) else {
                return false;
            };
            header.number >= self.next
                && header.synced >= self.next
                && record::decode(bytes).is_some()
        };
        (0..rest.len()).step_by(ALIGNMENT).find(proves_durability)
    }

    fn apply_record(&mut self, segment: u64, at: usize, found: &Record<'_>) -> Result<(), Error> {
        let header = &found.header;
        (self.next, self.previous_checksum) = (header.number.saturating_add(1), found.checksum);
        self.end = Some((segment, at + found.length));
        let state = self.shards.entry(header.shard);
        match header.kind {
            Kind::Checkpoint => {
                let Some(found) = decode_checkpoint(found) else {
                    return Err(Error::Corrupt(segment_name(segment)));
                };
                if found.version != record::VERSION {
                    return Err(Error::Version(found.version));
                }
                self.oldest = self.oldest.max(found.oldest);
                self.last_checkpoint = header.number;
                for (shard, state) in &found.shards {
                    let previous = self.shards.get(shard).map(|previous| previous.truncations);
                    if previous.is_some_and(|truncations| truncations != state.truncations) {
                        // A truncation record is in a gap.
                        self.entries.remove(shard);
                    }
                }
                self.shards = found.shards;
                self.note = found.note;
            }
            Kind::Entry => {
                let index = record::split_index(found.payload).map(|(index, _)| index);
                let index = index.ok_or_else(|| Error::Corrupt(segment_name(segment)))?;
                let state = state.or_default();
                state.next = state.next.max(index.saturating_add(1));
                let location = EntryLocation::new(segment, at as u64, found.length);
                let location = location.ok_or_else(|| Error::Corrupt(segment_name(segment)))?;
                let entries = self.entries.entry(header.shard).or_default();
                entries.insert(index, location);
            }
            Kind::Truncate => {
                let from = record::split_index(found.payload).map(|(from, _)| from);
                let from = from.ok_or_else(|| Error::Corrupt(segment_name(segment)))?;
                let state = state.or_default();
                state.next = from;
                state.truncations += 1;
                self.entries
                    .entry(header.shard)
                    .or_default()
                    .remove_from(from);
            }
            Kind::Snapshot => {
                let purged = postcard::from_bytes::<Purged>(found.payload);
                let purged = purged.map_err(|_| Error::Corrupt(segment_name(segment)))?;
                let state = state.or_default();
                state.next = state.next.max(purged.index.saturating_add(1));
                state.purged = Some(purged);
            }
            Kind::Vote => state.or_default().vote = found.payload.to_vec(),
            Kind::Committed => state.or_default().committed = found.payload.to_vec(),
            Kind::Note => self.note = found.payload.to_vec(),
        }
        Ok(())
    }

    /// Removes the purged entries and checks that the remaining ones have no gap, unless damage is
    /// reported already.
    fn drop_purged(&mut self) {
        // Earlier segments are only kept for reuse.
        self.damage.retain(|damage| damage.segment >= self.oldest);
        for (shard, state) in &self.shards {
            let first = state.purged.as_ref().map_or(0, Purged::first_retained);
            let entries = self.entries.entry(*shard).or_default();
            entries.remove_before(first);
            entries.remove_from(state.next);
            let expected = state.next.saturating_sub(first);
            if entries.iter().count() as u64 != expected && self.damage.is_empty() {
                self.damage.push(Damage {
                    segment: self.oldest,
                    at: 0,
                    first: 0,
                    last: None,
                });
            }
        }
    }
}

fn decode_checkpoint(found: &Record<'_>) -> Option<Checkpoint> {
    if found.header.kind != Kind::Checkpoint {
        return None;
    }
    postcard::from_bytes(found.payload).ok()
}
