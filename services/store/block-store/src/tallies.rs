//! For each partition, the number of blocks here and a sum of their ids. With these, nodes are
//! compared without reading a directory.
//!
//! A block counts once, whether it is a file, a record, or several records. Files are counted at
//! the start. Records from before the node joined a cluster are added once there is a placement.

use protocol::block::BlockId;
use protocol::inventory::Tally;
use protocol::placement::PARTITIONS;
use std::cell::RefCell;
use std::collections::BTreeSet;

/// The maximum number of records in memory, about 40 bytes each. With more, no tallies are
/// reported.
const RECORDS_MAX: usize = 500_000;

/// The tallies of one store.
#[derive(Debug, Default)]
pub(crate) struct Tallies {
    inner: RefCell<Inner>,
}

#[derive(Debug)]
struct Inner {
    /// One entry for each of the [`PARTITIONS`].
    partitions: Vec<Option<PartitionCount>>,
    packed: RecordsState,
    /// Number of records in all partitions.
    records: usize,
    /// Blocks here that are left out of the reported tallies.
    excluded: BTreeSet<BlockId>,
}

impl Default for Inner {
    fn default() -> Self {
        Self {
            partitions: (0..PARTITIONS).map(|_| None).collect(),
            packed: RecordsState::default(),
            records: 0,
            excluded: BTreeSet::new(),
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
    /// Too many to count. None is kept in memory.
    TooMany,
}

/// The count of one partition.
#[derive(Debug, Default)]
struct PartitionCount {
    files: u64,
    tally: Tally,
    /// Short ids of records, with their packs and pages.
    records: BTreeSet<(u64, u32, u32)>,
    /// Short ids of records whose blocks are files, too.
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

impl Tallies {
    /// The tallies of all partitions, without the excluded blocks; `None` until all are counted, or
    /// if there are too many records.
    pub(crate) fn snapshot(&self, has_packs: bool) -> Option<Vec<Tally>> {
        let inner = self.inner.borrow();
        if has_packs && inner.packed != RecordsState::Known {
            return None;
        }
        let counts = inner.partitions.iter();
        let tallies = counts.map(|count| count.as_ref().map(|count| count.tally));
        let mut tallies: Vec<Tally> = tallies.collect::<Option<_>>()?;
        for id in &inner.excluded {
            if let Some(tally) = tallies.get_mut(usize::from(id.partition())) {
                subtract(tally, short_id(id));
            }
        }
        Some(tallies)
    }

    /// Number of files, in the partitions that are counted.
    pub(crate) fn files(&self) -> u64 {
        let inner = self.inner.borrow();
        inner
            .partitions
            .iter()
            .flatten()
            .map(|count| count.files)
            .sum()
    }

    /// Sets the files of a partition from a listing. Returns how many more (or fewer) there are
    /// than expected: something other than this store has added (or removed) them. 0 for the first
    /// count.
    pub(crate) fn set_files(&self, partition: u8, files: &[BlockId]) -> i64 {
        let mut inner = self.inner.borrow_mut();
        let Inner {
            partitions,
            excluded,
            ..
        } = &mut *inner;
        let Some(slot) = partitions.get_mut(usize::from(partition)) else {
            return 0;
        };
        let these = excluded.iter().filter(|id| id.partition() == partition);
        let mut removed: BTreeSet<BlockId> = these.copied().collect();
        for id in files {
            removed.remove(id);
        }
        excluded.retain(|id| !removed.contains(id));
        let (before, records) = match slot.take() {
            Some(before) => (Some(before.files), before.records),
            None => (None, BTreeSet::new()),
        };
        let mut count = PartitionCount {
            files: files.len() as u64,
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
        before.map_or(0, |before| now.cast_signed() - before.cast_signed())
    }

    /// Counts a new file (+1) or a removed one (-1). Ignored if the partition is not counted yet,
    /// because the first count will include it.
    pub(crate) fn count_file(&self, id: &BlockId, change: i64) {
        let mut inner = self.inner.borrow_mut();
        let Inner {
            partitions,
            excluded,
            ..
        } = &mut *inner;
        let (partition, short) = (id.partition(), short_id(id));
        let Some(Some(count)) = partitions.get_mut(usize::from(partition)) else {
            return;
        };
        count.files = count.files.saturating_add_signed(change);
        match (change > 0, count.is_packed(short)) {
            (true, true) => drop(count.also_files.insert(short)),
            (false, true) => drop(count.also_files.remove(&short)),
            (true, false) => count.add(short),
            (false, false) => {
                subtract(&mut count.tally, short);
                excluded.remove(id);
            }
        }
    }

    /// Leaves a block out of the reported tallies, or includes it again. Ends when the block is
    /// removed.
    pub(crate) fn exclude(&self, id: &BlockId, is_excluded: bool) {
        let excluded = &mut self.inner.borrow_mut().excluded;
        match is_excluded {
            true => excluded.insert(*id),
            false => excluded.remove(id),
        };
    }

    /// The blocks that are left out of the reported tallies.
    pub(crate) fn excluded(&self) -> Vec<BlockId> {
        self.inner.borrow().excluded.iter().copied().collect()
    }

    /// Counts a record. `is_file`: the same block is a file, too. Returns false if there are too
    /// many records. Requires that all files are counted.
    pub(crate) fn count_record(&self, id: &BlockId, pack: u32, page: u32, is_file: bool) -> bool {
        let mut inner = self.inner.borrow_mut();
        let Inner {
            partitions,
            packed,
            records,
            ..
        } = &mut *inner;
        let (partition, short) = (id.partition(), short_id(id));
        let Some(Some(count)) = partitions.get_mut(usize::from(partition)) else {
            return false;
        };
        if *records >= RECORDS_MAX {
            *packed = RecordsState::TooMany;
            for count in partitions.iter_mut().flatten() {
                count.records.clear();
                count.also_files.clear();
            }
            return false;
        }
        let known = count.is_packed(short);
        if count.records.insert((short, pack, page)) {
            *records += 1;
        }
        match (known, is_file) {
            (true, _) => {}
            (false, true) => drop(count.also_files.insert(short)),
            (false, false) => count.add(short),
        }
        true
    }

    /// Removes a record from the count.
    pub(crate) fn remove_record(&self, id: &BlockId, pack: u32, page: u32) {
        let mut inner = self.inner.borrow_mut();
        let Inner {
            partitions,
            records,
            excluded,
            ..
        } = &mut *inner;
        let (partition, short) = (id.partition(), short_id(id));
        let Some(Some(count)) = partitions.get_mut(usize::from(partition)) else {
            return;
        };
        if !count.records.remove(&(short, pack, page)) {
            return;
        }
        *records = records.saturating_sub(1);
        if !count.is_packed(short) && !count.also_files.remove(&short) {
            subtract(&mut count.tally, short);
            excluded.remove(id);
        }
    }

    /// All records are counted.
    pub(crate) fn end_of_records(&self) {
        let mut inner = self.inner.borrow_mut();
        if inner.packed == RecordsState::Unknown {
            inner.packed = RecordsState::Known;
        }
    }

    /// Whether all files are counted.
    pub(crate) fn are_files_counted(&self) -> bool {
        let inner = self.inner.borrow();
        inner.partitions.iter().all(Option::is_some)
    }
}

/// Eight bytes of the id that differ within a partition.
fn short_id(id: &BlockId) -> u64 {
    let [_, _, _, _, _, _, _, _, a, b, c, d, e, f, g, h, ..] = id.0;
    u64::from_le_bytes([a, b, c, d, e, f, g, h])
}

#[cfg(test)]
mod tests {
    #![allow(
        clippy::unwrap_used,
        clippy::indexing_slicing,
        reason = "a panic is how a test fails"
    )]
    use super::*;

    fn id(number: u8) -> BlockId {
        let mut id = [0; 32];
        (id[0], id[8]) = (7, number);
        BlockId(id)
    }

    fn with(files: &[u8]) -> Tallies {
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
        let tallies = with(&[1, 2]);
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
        tallies.end_of_records();
        let three = tally(&with_packs(&[1, 2, 3]));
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
            tally(&with_packs(&[1, 2])),
            "2 is still in a pack"
        );
        tallies.remove_record(&id(2), 0, 1);
        assert_eq!(tally(&tallies), tally(&with_packs(&[1])));
    }

    fn with_packs(files: &[u8]) -> Tallies {
        let tallies = with(files);
        tallies.end_of_records();
        tallies
    }

    #[test]
    fn recount_corrects_external_changes() {
        let tallies = with(&[1, 2, 3]);
        assert!(
            tallies.count_record(&id(2), 0, 1, true) && tallies.count_record(&id(4), 0, 2, false)
        );
        tallies.end_of_records();
        assert_eq!(tallies.set_files(7, &[id(1), id(2)]), -1, "3 has gone");
        assert_eq!(tally(&tallies), tally(&with_packs(&[1, 2, 4])));
        assert_eq!(tallies.set_files(7, &[id(1)]), -1, "2 is packed, too");
        assert_eq!(tally(&tallies), tally(&with_packs(&[1, 2, 4])));
        assert_eq!(tallies.set_files(7, &[id(1), id(2), id(5)]), 2);
        tallies.remove_record(&id(2), 0, 1);
        assert_eq!(tally(&tallies), tally(&with_packs(&[1, 2, 4, 5])));
    }

    #[test]
    fn excluded_block_is_not_in_the_tally() {
        let tallies = with_packs(&[1, 2, 3]);
        tallies.exclude(&id(2), true);
        assert_eq!(tally(&tallies), tally(&with_packs(&[1, 3])));
        tallies.set_files(7, &[id(1), id(2), id(3)]);
        assert_eq!(
            tally(&tallies),
            tally(&with_packs(&[1, 3])),
            "counted again"
        );
        tallies.exclude(&id(2), false);
        assert_eq!(tally(&tallies), tally(&with_packs(&[1, 2, 3])));
        tallies.exclude(&id(2), true);
        tallies.count_file(&id(2), -1);
        assert_eq!(tally(&tallies), tally(&with_packs(&[1, 3])));
        tallies.count_file(&id(2), 1);
        assert_eq!(
            tally(&tallies),
            tally(&with_packs(&[1, 2, 3])),
            "it was added again"
        );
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
        assert_ne!(tally(&with_packs(&[1, 2])), tally(&with_packs(&[1, 3])));
        assert_eq!(tally(&with_packs(&[1, 2])), tally(&with_packs(&[2, 1])));
    }
}
