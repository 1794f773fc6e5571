//! Per-partition block counts and id checksums, used to compare nodes without listing directories.
//!
//! A block counts once, whether it is a file, a record, or several records. Files are counted at
//! startup. Records from before the node joined a cluster are added once there is a placement.

use protocol::block::BlockId;
use protocol::inventory::Tally;
use protocol::placement::PARTITIONS;
use std::cell::RefCell;
use std::collections::BTreeSet;

/// The maximum number of records in memory, about 40 bytes each. Above this limit, no tallies are
/// reported.
const RECORDS_MAX: usize = 500_000;

/// The tallies of one store.
#[derive(Debug, Default)]
pub(crate) struct Tallies {
    state: RefCell<TallyState>,
}

#[derive(Debug)]
struct TallyState {
    /// One entry for each of the [`PARTITIONS`].
    partitions: Vec<Option<PartitionCount>>,
    packed: RecordsState,
    /// Number of records in all partitions.
    records: usize,
    /// Blocks here that are left out of the reported tallies.
    excluded: BTreeSet<BlockId>,
    /// The packs and pages of damaged records, at most [`RECORDS_MAX`]. They stay on the disk, but
    /// do not count.
    damaged: BTreeSet<(u32, u32)>,
}

impl Default for TallyState {
    fn default() -> Self {
        Self {
            partitions: (0..PARTITIONS).map(|_| None).collect(),
            packed: RecordsState::default(),
            records: 0,
            excluded: BTreeSet::new(),
            damaged: BTreeSet::new(),
        }
    }
}

/// Whether the records are counted.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum RecordsState {
    /// Not yet.
    #[default]
    Unknown,
    Known,
    /// Too many to track, so no records are kept in memory.
    TooMany,
}

/// The count of one partition.
#[derive(Debug, Default)]
struct PartitionCount {
    files: u64,
    /// The XOR of the ids of these files.
    file_ids: [u8; 32],
    tally: Tally,
    /// Short ids of records, with their packs and pages.
    records: BTreeSet<(u64, u32, u32)>,
    /// Short ids of records whose blocks are also stored as files.
    also_files: BTreeSet<u64>,
}

impl PartitionCount {
    fn is_packed(&self, short: u64) -> bool {
        let all = (short, 0, 0)..=(short, u32::MAX, u32::MAX);
        self.records.range(all).next().is_some()
    }

    fn add(&mut self, short: u64) {
        self.tally.blocks += 1;
        self.tally.names ^= short;
    }
}

fn subtract(tally: &mut Tally, short: u64) {
    tally.blocks = tally.blocks.saturating_sub(1);
    tally.names ^= short;
}

/// The partition is the first byte of an id, so its ids are adjacent.
fn in_partition(ids: &BTreeSet<BlockId>, partition: u8) -> impl Iterator<Item = BlockId> {
    let mut first = BlockId([0; 32]);
    first.0[0] = partition;
    let rest = ids.range(first..).copied();
    rest.take_while(move |id| id.partition() == partition)
}

impl Tallies {
    /// The tallies of all partitions, without the excluded blocks; `None` until all are counted, or
    /// if there are too many records.
    pub(crate) fn snapshot(&self, has_packs: bool) -> Option<Vec<Tally>> {
        let state = self.state.borrow();
        if has_packs && state.packed != RecordsState::Known {
            return None;
        }
        let counts = state.partitions.iter();
        let tallies = counts.map(|count| count.as_ref().map(|count| count.tally));
        let mut tallies: Vec<Tally> = tallies.collect::<Option<_>>()?;
        for id in &state.excluded {
            if let Some(tally) = tallies.get_mut(usize::from(id.partition())) {
                subtract(tally, short_id(id));
            }
        }
        Some(tallies)
    }

    /// Number of files, in the partitions that are counted.
    pub(crate) fn files(&self) -> u64 {
        let state = self.state.borrow();
        state
            .partitions
            .iter()
            .flatten()
            .map(|count| count.files)
            .sum()
    }

    /// See `CopyCall::Sum`. `None` until the partition is counted.
    pub(crate) fn sum(&self, partition: u8) -> Option<(u64, [u8; 32])> {
        let state = self.state.borrow();
        let count = state.partitions.get(usize::from(partition))?.as_ref()?;
        Some((count.files, count.file_ids))
    }

    /// Sets the files of a partition from a listing. Returns the difference from the expected
    /// count, caused by external changes; 0 for the first count.
    pub(crate) fn set_files(&self, partition: u8, files: &[BlockId]) -> i64 {
        let state = &mut *self.state.borrow_mut();
        let Some(slot) = state.partitions.get_mut(usize::from(partition)) else {
            return 0;
        };
        let mut removed: BTreeSet<BlockId> = in_partition(&state.excluded, partition).collect();
        for id in files {
            removed.remove(id);
        }
        for id in &removed {
            state.excluded.remove(id);
        }
        let (previous, records) = match slot.take() {
            Some(previous) => (Some(previous.files), previous.records),
            None => (None, BTreeSet::new()),
        };
        let mut count = PartitionCount {
            files: files.len() as u64,
            file_ids: files.iter().fold([0; 32], xor),
            records,
            ..PartitionCount::default()
        };
        for short in files.iter().map(short_id) {
            match count.is_packed(short) {
                true => drop(count.also_files.insert(short)),
                false => count.add(short),
            }
        }
        let packed: BTreeSet<u64> = count.records.iter().map(|(short, ..)| *short).collect();
        packed.into_iter().for_each(|short| count.add(short));
        let now = count.files;
        *slot = Some(count);
        previous.map_or(0, |previous| now.cast_signed() - previous.cast_signed())
    }

    /// Counts a new file (+1) or a removed one (-1). Ignored if the partition is not counted yet,
    /// because the first count will include it.
    pub(crate) fn count_file(&self, id: &BlockId, change: i64) {
        let state = &mut *self.state.borrow_mut();
        let (partition, short) = (id.partition(), short_id(id));
        let Some(Some(count)) = state.partitions.get_mut(usize::from(partition)) else {
            return;
        };
        count.files = count.files.saturating_add_signed(change);
        count.file_ids = xor(count.file_ids, id);
        match (change > 0, count.is_packed(short)) {
            (true, true) => drop(count.also_files.insert(short)),
            (false, true) => drop(count.also_files.remove(&short)),
            (true, false) => count.add(short),
            (false, false) => {
                subtract(&mut count.tally, short);
                state.excluded.remove(id);
            }
        }
    }

    /// Leaves a block out of the reported tallies, or includes it again. An exclusion ends when the
    /// block is removed. Returns whether the block was excluded before.
    pub(crate) fn exclude(&self, id: &BlockId, is_excluded: bool) -> bool {
        let excluded = &mut self.state.borrow_mut().excluded;
        match is_excluded {
            true => !excluded.insert(*id),
            false => excluded.remove(id),
        }
    }

    /// The blocks that are left out of the reported tallies.
    pub(crate) fn excluded(&self) -> Vec<BlockId> {
        self.state.borrow().excluded.iter().copied().collect()
    }

    /// Those of one partition.
    pub(crate) fn excluded_in(&self, partition: u8) -> Vec<BlockId> {
        in_partition(&self.state.borrow().excluded, partition).collect()
    }

    /// Counts a record. `is_file` means that the block is also stored as a file. Returns false if
    /// there are too many records. All files must have been counted first.
    pub(crate) fn count_record(&self, id: &BlockId, pack: u32, page: u32, is_file: bool) -> bool {
        let state = &mut *self.state.borrow_mut();
        if state.damaged.contains(&(pack, page)) {
            return true;
        }
        let (partition, short) = (id.partition(), short_id(id));
        let Some(Some(count)) = state.partitions.get_mut(usize::from(partition)) else {
            return false;
        };
        if state.records >= RECORDS_MAX {
            state.packed = RecordsState::TooMany;
            for count in state.partitions.iter_mut().flatten() {
                count.records.clear();
                count.also_files.clear();
            }
            return false;
        }
        let was_counted = count.is_packed(short);
        if count.records.insert((short, pack, page)) {
            state.records += 1;
        }
        match (was_counted, is_file) {
            (true, _) => {}
            (false, true) => drop(count.also_files.insert(short)),
            (false, false) => count.add(short),
        }
        true
    }

    /// Removes a record from the count.
    pub(crate) fn remove_record(&self, id: &BlockId, pack: u32, page: u32) {
        let state = &mut *self.state.borrow_mut();
        let (partition, short) = (id.partition(), short_id(id));
        let Some(Some(count)) = state.partitions.get_mut(usize::from(partition)) else {
            return;
        };
        if !count.records.remove(&(short, pack, page)) {
            return;
        }
        state.records = state.records.saturating_sub(1);
        if !count.is_packed(short) && !count.also_files.remove(&short) {
            subtract(&mut count.tally, short);
            state.excluded.remove(id);
        }
    }

    /// Removes a damaged record from the count, even if the records are counted only later.
    pub(crate) fn remove_damaged_record(&self, id: &BlockId, pack: u32, page: u32) {
        self.remove_record(id, pack, page);
        let damaged = &mut self.state.borrow_mut().damaged;
        if damaged.len() < RECORDS_MAX {
            damaged.insert((pack, page));
        }
    }

    /// Whether the record is in the count.
    pub(crate) fn has_record(&self, id: &BlockId, pack: u32, page: u32) -> bool {
        let state = self.state.borrow();
        let count = state.partitions.get(usize::from(id.partition()));
        matches!(count, Some(Some(count)) if count.records.contains(&(short_id(id), pack, page)))
    }

    /// Marks the record count as complete.
    pub(crate) fn finish_record_count(&self) {
        let mut state = self.state.borrow_mut();
        if state.packed == RecordsState::Unknown {
            state.packed = RecordsState::Known;
        }
    }

    /// Whether all files are counted.
    pub(crate) fn are_files_counted(&self) -> bool {
        let state = self.state.borrow();
        state.partitions.iter().all(Option::is_some)
    }
}

/// Adds an id to a checksum, or removes it.
pub(crate) fn xor(mut sum: [u8; 32], id: &BlockId) -> [u8; 32] {
    sum.iter_mut()
        .zip(id.0)
        .for_each(|(sum, byte)| *sum ^= byte);
    sum
}

/// Eight id bytes that distinguish blocks within a partition.
pub(crate) fn short_id(id: &BlockId) -> u64 {
    let [_, _, _, _, _, _, _, _, a, b, c, d, e, f, g, h, ..] = id.0;
    u64::from_le_bytes([a, b, c, d, e, f, g, h])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: u8) -> BlockId {
        let mut id = [0; 32];
        (id[0], id[8]) = (7, number);
        BlockId(id)
    }

    fn tallies_of(files: &[u8]) -> Tallies {
        let tallies = Tallies::default();
        for partition in 0..=u8::MAX {
            let ids: Vec<BlockId> = match partition {
                7 => files.iter().map(|number| id(*number)).collect(),
                _ => Vec::new(),
            };
            tallies.set_files(partition, &ids);
        }
        tallies
    }

    fn tally(tallies: &Tallies) -> Tally {
        tallies.snapshot(true).unwrap()[7]
    }

    #[test]
    fn block_counts_once_as_file_and_records() {
        let tallies = tallies_of(&[1, 2]);
        assert_eq!(
            tallies.snapshot(true),
            None,
            "the packs are not counted yet"
        );
        assert!(tallies.snapshot(false).is_some());
        assert!(tallies.count_record(&id(2), 0, 1, true));
        assert!(tallies.count_record(&id(3), 0, 2, false));
        assert!(tallies.count_record(&id(3), 0, 3, false));
        assert!(tallies.count_record(&id(3), 0, 3, false), "counted twice");
        tallies.finish_record_count();
        let three = tally(&complete_tallies_of(&[1, 2, 3]));
        assert_eq!(tally(&tallies), three);
        tallies.count_file(&id(3), 1);
        tallies.remove_record(&id(3), 0, 2);
        assert_eq!(tally(&tallies), three);
        tallies.remove_record(&id(3), 0, 3);
        assert_eq!(tally(&tallies), three, "it is still a file");
        tallies.count_file(&id(3), -1);
        tallies.count_file(&id(2), -1);
        assert_eq!(
            tally(&tallies),
            tally(&complete_tallies_of(&[1, 2])),
            "2 is still in a pack"
        );
        tallies.remove_record(&id(2), 0, 1);
        assert_eq!(tally(&tallies), tally(&complete_tallies_of(&[1])));
    }

    fn complete_tallies_of(files: &[u8]) -> Tallies {
        let tallies = tallies_of(files);
        tallies.finish_record_count();
        tallies
    }

    #[test]
    fn recount_corrects_external_changes() {
        let tallies = tallies_of(&[1, 2, 3]);
        assert!(
            tallies.count_record(&id(2), 0, 1, true) && tallies.count_record(&id(4), 0, 2, false)
        );
        tallies.finish_record_count();
        assert_eq!(tallies.set_files(7, &[id(1), id(2)]), -1, "3 was removed");
        assert_eq!(tally(&tallies), tally(&complete_tallies_of(&[1, 2, 4])));
        assert_eq!(tallies.set_files(7, &[id(1)]), -1, "2 is packed, too");
        assert_eq!(tally(&tallies), tally(&complete_tallies_of(&[1, 2, 4])));
        assert_eq!(tallies.set_files(7, &[id(1), id(2), id(5)]), 2);
        tallies.remove_record(&id(2), 0, 1);
        assert_eq!(tally(&tallies), tally(&complete_tallies_of(&[1, 2, 4, 5])));
    }

    #[test]
    fn excluded_block_is_not_in_the_tally() {
        let tallies = complete_tallies_of(&[1, 2, 3]);
        tallies.exclude(&id(2), true);
        assert_eq!(tally(&tallies), tally(&complete_tallies_of(&[1, 3])));
        tallies.set_files(7, &[id(1), id(2), id(3)]);
        assert_eq!(
            tally(&tallies),
            tally(&complete_tallies_of(&[1, 3])),
            "counted again"
        );
        tallies.exclude(&id(2), false);
        assert_eq!(tally(&tallies), tally(&complete_tallies_of(&[1, 2, 3])));
        tallies.exclude(&id(2), true);
        tallies.count_file(&id(2), -1);
        assert_eq!(tally(&tallies), tally(&complete_tallies_of(&[1, 3])));
        tallies.count_file(&id(2), 1);
        assert_eq!(
            tally(&tallies),
            tally(&complete_tallies_of(&[1, 2, 3])),
            "it was added again"
        );
    }

    #[test]
    fn excluded_blocks_are_found_by_their_partition() {
        let tallies = Tallies::default();
        let ends = |partition: u8| {
            [0, u8::MAX].map(|rest| {
                let mut id = [rest; 32];
                id[0] = partition;
                BlockId(id)
            })
        };
        for id in [0, 1, u8::MAX].into_iter().flat_map(ends) {
            tallies.exclude(&id, true);
        }
        for partition in [0, 1, u8::MAX] {
            assert_eq!(tallies.excluded_in(partition), ends(partition));
        }
        assert_eq!(tallies.excluded_in(2), []);
        tallies.set_files(1, &[]);
        assert_eq!(tallies.excluded(), [ends(0), ends(u8::MAX)].concat());
    }

    #[test]
    fn tallies_need_a_count_of_all_partitions() {
        let tallies = Tallies::default();
        for partition in 0..u8::MAX {
            tallies.set_files(partition, &[]);
            assert!(!tallies.are_files_counted());
            assert_eq!(tallies.snapshot(false), None);
        }
        tallies.set_files(u8::MAX, &[]);
        assert!(tallies.are_files_counted() && tallies.snapshot(false).is_some());
    }

    #[test]
    fn tally_depends_on_the_ids() {
        assert_ne!(
            tally(&complete_tallies_of(&[1, 2])),
            tally(&complete_tallies_of(&[1, 3]))
        );
        assert_eq!(
            tally(&complete_tallies_of(&[1, 2])),
            tally(&complete_tallies_of(&[2, 1]))
        );
    }
}
