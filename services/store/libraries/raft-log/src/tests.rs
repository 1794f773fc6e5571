//! Tests of the log's guarantee: committed records are readable after any failure, or the log
//! reports damage.

use crate::simulated::{Disk, PAGE_BYTES};
use crate::{Error, Log, OnDisk, Purged, ShardState};
use proptest::prelude::*;
use std::collections::BTreeMap;

const SEGMENT_BYTES: u64 = 4 * PAGE_BYTES as u64;
const SHARDS: u16 = 3;

/// Votes and entries by shard.
type Contents = BTreeMap<u16, (Vec<u8>, BTreeMap<u64, Vec<u8>>)>;

fn create(disk: &Disk) -> Log<Disk> {
    Log::create(disk.clone(), SEGMENT_BYTES, BTreeMap::new()).unwrap()
}

fn open(disk: &Disk) -> Result<Log<Disk>, Error> {
    Log::open(disk.clone(), SEGMENT_BYTES)
}

fn contents(log: &Log<Disk>) -> Contents {
    let reader = log.reader();
    let contents = |(shard, state): (&u16, &ShardState)| {
        let first = state.purged.as_ref().map_or(0, |purged| purged.index + 1);
        let (entries, _) = reader.entries(*shard, first, u64::MAX, usize::MAX).unwrap();
        assert_eq!(first + entries.len() as u64, state.next);
        (
            *shard,
            (state.vote.clone(), (first..).zip(entries).collect()),
        )
    };
    log.shards().iter().map(contents).collect()
}

/// An entry whose content identifies it, padded with this many bytes.
fn entry(shard: u16, index: u64, bytes: usize) -> Vec<u8> {
    let mut entry = format!("{shard}/{index}/").into_bytes();
    entry.resize(entry.len() + bytes, index as u8);
    entry
}

#[derive(Debug, Clone)]
enum Step {
    Add { shard: u16, bytes: usize },
    Truncate { shard: u16, back: u64 },
    Vote { shard: u16, vote: u8 },
    Commit,
    Compact { keep: u64 },
    Mark,
}

fn step() -> impl Strategy<Value = Step> {
    let shard = || 0..SHARDS;
    prop_oneof![
        8 => (shard(), 0..3_000_usize).prop_map(|(shard, bytes)| Step::Add { shard, bytes }),
        1 => (shard(), 0..4_u64).prop_map(|(shard, back)| Step::Truncate { shard, back }),
        1 => (shard(), any::<u8>()).prop_map(|(shard, vote)| Step::Vote { shard, vote }),
        4 => Just(Step::Commit),
        1 => (0..6_u64).prop_map(|keep| Step::Compact { keep }),
        1 => Just(Step::Mark),
    ]
}

fn apply(log: &mut Log<Disk>, step: &Step) -> Result<(), Error> {
    let state = |shard: u16| log.shards().get(&shard).cloned().unwrap_or_default();
    match *step {
        Step::Add { shard, bytes } => {
            let next = state(shard).next;
            log.add_entry(shard, next, &entry(shard, next, bytes))
        }
        Step::Truncate { shard, back } => {
            let state = state(shard);
            let first = state.purged.map_or(0, |purged| purged.index + 1);
            log.truncate(shard, state.next.saturating_sub(back).max(first))
        }
        Step::Vote { shard, vote } => log.vote(shard, &[vote]),
        Step::Commit => log.commit(),
        Step::Compact { keep } => {
            log.commit()?;
            let purged = log.shards().iter().filter_map(|(shard, state)| {
                let index = state.next.checked_sub(keep + 1)?;
                Some((*shard, Purged { index, id: vec![1] }))
            });
            log.compact(purged.collect()).map(drop)
        }
        Step::Mark => log.commit().and_then(|()| log.mark()),
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    /// On an undamaged disk, no committed record is lost and no damage is reported, no matter which
    /// unsynced pages survive a power failure.
    #[test]
    fn committed_records_survive_power_failures(
        runs in proptest::collection::vec((proptest::collection::vec(step(), 0..60), any::<u64>()), 1..4),
    ) {
        let disk = Disk::default();
        let mut log = create(&disk);
        for (steps, mut random_bits) in runs {
            let mut committed = contents(&log);
            for step in &steps {
                apply(&mut log, step).unwrap();
                if !matches!(step, Step::Add { .. } | Step::Truncate { .. } | Step::Vote { .. }) {
                    committed = contents(&log);
                }
            }
            drop(log);
            disk.cut_power(|| {
                random_bits = random_bits.rotate_left(1);
                random_bits & 1 == 1
            });
            log = open(&disk).unwrap();
            let found = contents(&log);
            // Records after the last commit may be missing; a truncation among them may have
            // removed entries.
            let truncations = steps.iter().rev().take_while(|step| !matches!(step, Step::Commit | Step::Compact { .. } | Step::Mark));
            if !truncations.into_iter().any(|step| matches!(step, Step::Truncate { .. })) {
                for (shard, (_, entries)) in &committed {
                    for (index, entry) in entries {
                        let purged = found[shard].1.keys().next().is_none_or(|first| index < first);
                        prop_assert!(purged || found[shard].1.get(index) == Some(entry), "{shard}/{index}");
                    }
                }
            }
        }
    }

    /// One damaged page in any file: either everything is readable, or the log reports damage.
    #[test]
    fn damaged_page_is_harmless_or_reported(
        steps in proptest::collection::vec(step(), 0..120),
        clean: bool,
        file: prop::sample::Index,
        page: prop::sample::Index,
        byte: Option<u8>,
    ) {
        let disk = Disk::default();
        let mut log = create(&disk);
        for step in &steps {
            apply(&mut log, step).unwrap();
        }
        if clean {
            log.close().unwrap();
        } else {
            apply(&mut log, &Step::Mark).unwrap();
        }
        let committed = contents(&log);
        drop(log);
        let files = disk.files();
        let (name, bytes) = files.iter().nth(file.index(files.len())).unwrap();
        let (mut bytes, at) = (bytes.clone(), page.index(bytes.len() / PAGE_BYTES) * PAGE_BYTES);
        match byte {
            None => bytes[at..at + PAGE_BYTES].fill(0),
            Some(byte) => bytes[at + usize::from(byte)] ^= 0x10,
        }
        disk.put(name, Some(bytes));
        match open(&disk) {
            Ok(log) => {
                let mut found = contents(&log);
                // Purged entries remain readable until the next segment begins.
                for (shard, (_, entries)) in &mut found {
                    let first = log.shards()[shard].next - committed[shard].1.len() as u64;
                    *entries = entries.split_off(&first);
                }
                prop_assert_eq!(found, committed);
            }
            Err(Error::Damaged(damage)) => {
                prop_assert!(!damage.is_empty());
                // The readable entries have their original content.
                let damaged = Log::read_damaged(&disk).unwrap();
                for (shard, indexes) in &damaged.indexes {
                    for index in indexes {
                        let found = damaged.reader.entry(*shard, *index).unwrap();
                        let purged = committed[shard].1.keys().next().is_none_or(|first| index < first);
                        prop_assert!(purged || committed[shard].1.get(index) == found.as_ref());
                    }
                }
            }
            Err(error) => prop_assert!(false, "{}", error),
        }
    }
}

/// A log of several segments after a clean shutdown.
fn long_log(disk: &Disk) -> Contents {
    let mut log = create(disk);
    for _ in 0..40 {
        for shard in 0..SHARDS {
            apply(&mut log, &Step::Add { shard, bytes: 500 }).unwrap();
        }
        log.commit().unwrap();
    }
    log.close().unwrap();
    contents(&log)
}

fn is_damaged(disk: &Disk) -> bool {
    matches!(open(disk), Err(Error::Damaged(damage)) if !damage.is_empty())
}

#[test]
fn excess_counts_bytes_and_shared_segments() {
    let mut log = create(&Disk::default());
    log.add_entry(1, 0, b"idle").unwrap();
    for index in 0..40 {
        // The record takes 1,000 bytes.
        log.add_entry(0, index, &[7; 952]).unwrap();
    }
    log.commit().unwrap();
    let reader = log.reader();
    assert_eq!(log.segment(), 3);
    assert_eq!(reader.excess(0, 40_000, 3), None);
    assert_eq!(reader.excess(0, 10_000, 3), Some(29));
    assert_eq!(reader.excess(1, 10_000, 3), None);
    assert_eq!(reader.excess(1, 10_000, 2), Some(0));
}

#[test]
fn a_missing_segment_is_damage() {
    let disk = Disk::default();
    long_log(&disk);
    let files = disk.files();
    let segments: Vec<_> = files.iter().filter(|(name, _)| *name != "marks").collect();
    assert!(segments.len() > 3);
    for (name, bytes) in segments {
        disk.put(name, None);
        assert!(is_damaged(&disk), "without {name}");
        disk.put(name, Some(bytes.clone()));
    }
    assert!(open(&disk).is_ok());
}

#[test]
fn an_unreadable_last_segment_does_not_count_as_unused() {
    let (disk, last) = (Disk::default(), "000000000002");
    let mut log = create(&disk);
    for index in 0..20 {
        log.add_entry(0, index, &entry(0, index, 900)).unwrap();
        log.commit().unwrap();
    }
    assert_eq!(log.segment(), 2);
    drop(log);
    disk.set_unreadable(last, true);
    assert!(matches!(open(&disk), Err(Error::Io(_))));
    disk.set_unreadable(last, false);
    let mut log = open(&disk).unwrap();
    assert_eq!(contents(&log)[&0].1.len(), 20);

    // A mark proves that records are missing, but not that they were the last ones.
    log.mark().unwrap();
    log.add_entry(0, 20, b"after the mark").unwrap();
    log.commit().unwrap();
    drop(log);
    disk.set_unreadable(last, true);
    assert!(is_damaged(&disk));
    assert!(!Log::read_damaged(&disk).unwrap().ends_known);
}

#[test]
fn a_truncated_segment_is_damage() {
    let disk = Disk::default();
    long_log(&disk);
    for (name, bytes) in disk.files() {
        if name != "marks" {
            disk.put(&name, Some(bytes[..PAGE_BYTES / 2].to_vec()));
            assert!(is_damaged(&disk), "{name}");
            disk.put(&name, Some(bytes));
        }
    }
}

#[test]
fn a_segment_restored_from_a_backup_is_damage() {
    let disk = Disk::default();
    let mut log = create(&disk);
    let add = Step::Add {
        shard: 0,
        bytes: 500,
    };
    apply(&mut log, &add).unwrap();
    log.commit().unwrap();
    let older = disk.files();
    for _ in 0..4 {
        apply(&mut log, &add).unwrap();
        log.commit().unwrap();
    }
    log.close().unwrap();
    drop(log);
    disk.put("000000000001", older.get("000000000001").cloned());
    assert!(is_damaged(&disk));
}

#[test]
fn recovery_ignores_the_cache_after_a_failed_sync() {
    let disk = Disk::default();
    let mut log = create(&disk);
    log.add_entry(0, 0, b"stored").unwrap();
    log.commit().unwrap();
    log.add_entry(0, 1, b"never stored").unwrap();
    disk.fail_sync_after(0);
    std::assert_matches!(log.commit(), Err(Error::Io(_)));
    drop(log);
    let cached = disk.files()["000000000001"].clone();
    assert!(cached.windows(12).any(|part| part == b"never stored"));
    let log = open(&disk).unwrap();
    assert_eq!(
        contents(&log)[&0].1,
        BTreeMap::from([(0, b"stored".to_vec())])
    );
}

#[test]
fn shrinking_frees_the_segments_of_a_purged_shard() {
    for count in [100, 500] {
        let disk = Disk::default();
        let mut log = create(&disk);
        for index in 0..count {
            log.add_entry(0, index, &entry(0, index, 900)).unwrap();
            if index % 50 == 0 {
                log.add_entry(2, index / 50, b"stays").unwrap();
            }
        }
        let purged = Purged {
            index: count - 2,
            id: Vec::new(),
        };
        log.install_snapshot(0, purged).unwrap();
        log.shrink().unwrap();
        assert!(disk.files().len() <= 5, "{:?}", disk.files().keys());
        drop(log);
        let found = contents(&open(&disk).unwrap());
        assert_eq!(Vec::from_iter(found[&0].1.keys()), [&(count - 1)]);
        assert_eq!(found[&2].1.len() as u64, count / 50);
    }
}

#[test]
fn an_idle_shard_does_not_block_segment_reuse() {
    let disk = Disk::default();
    let mut log = create(&disk);
    log.vote(2, b"vote").unwrap();
    log.add_entry(2, 0, b"rests").unwrap();
    for index in 0..500 {
        let segment = log.segment();
        log.add_entry(0, index, &entry(0, index, 900)).unwrap();
        log.commit().unwrap();
        if log.segment() != segment {
            let purged = Purged {
                index: index - 1,
                id: Vec::new(),
            };
            log.compact(BTreeMap::from([(0, purged)])).unwrap();
        }
    }
    assert!(disk.files().len() < 12, "{:?}", disk.files().keys());
    drop(log);
    let found = contents(&open(&disk).unwrap());
    let idle_entries = BTreeMap::from([(0, b"rests".to_vec())]);
    assert_eq!(found[&2], (b"vote".to_vec(), idle_entries));
    assert_eq!(found[&0].1.last_key_value().unwrap().0, &499);
}

#[test]
fn a_snapshot_replaces_entries_that_never_arrived() {
    let disk = Disk::default();
    let mut log = create(&disk);
    log.add_entry(1, 0, b"old").unwrap();
    let purged = Purged {
        index: 900,
        id: b"id".to_vec(),
    };
    log.install_snapshot(1, purged.clone()).unwrap();
    log.add_entry(1, 901, b"new").unwrap();
    log.commit().unwrap();
    drop(log);
    let log = open(&disk).unwrap();
    assert_eq!(log.shards()[&1].purged, Some(purged));
    assert_eq!(
        contents(&log)[&1].1,
        BTreeMap::from([(901, b"new".to_vec())])
    );
}

#[test]
fn a_log_works_in_a_real_directory() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("log");
    let create = Log::create(OnDisk::open(&path).unwrap(), 1 << 16, BTreeMap::new());
    let mut log = create.unwrap();
    for index in 0..100 {
        log.add_entry(0, index, &entry(0, index, 2_000)).unwrap();
        log.commit().unwrap();
    }
    log.close().unwrap();
    drop(log);
    let log = Log::open(OnDisk::open(&path).unwrap(), 1 << 16).unwrap();
    let (entries, all) = log.reader().entries(0, 0, 1_000, usize::MAX).unwrap();
    assert!(all);
    assert_eq!(entries.len(), 100);
    assert_eq!(entries[77], entry(0, 77, 2_000));
    let second = std::fs::read(path.join("000000000002")).unwrap();
    std::fs::write(path.join("000000000002"), vec![0; second.len()]).unwrap();
    let damaged = Log::open(OnDisk::open(&path).unwrap(), 1 << 16);
    assert!(matches!(damaged, Err(Error::Damaged(_))));
}
