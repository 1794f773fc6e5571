//! Fuzzes the log reader with files as a damaged disk may return them.

use raft_log::simulated::Disk;
use raft_log::{Error, Log};
use std::collections::BTreeMap;

/// Small, so that an input reaches a second segment.
const SEGMENT_BYTES: u64 = 4 << 10;
const NAMES: [&str; 3] = ["000000000001", "000000000002", "marks"];

/// The input is the files concatenated; each but the last is one segment long. A log that opens
/// must be readable and accept appends; a log that fails to open must be reported as damaged.
pub(crate) fn run(bytes: &[u8]) -> bool {
    let disk = Disk::default();
    let mut rest = bytes;
    for name in NAMES {
        let (file, tail) = rest.split_at(rest.len().min(SEGMENT_BYTES as usize));
        if !file.is_empty() {
            disk.put(name, Some(file.to_vec()));
        }
        rest = tail;
    }
    let salvaged = Log::read_damaged(&disk);
    let mut log = match Log::open(disk.clone(), SEGMENT_BYTES) {
        Ok(log) => log,
        Err(Error::Damaged(damage)) => {
            assert!(!damage.is_empty());
            return false;
        }
        Err(_) => return false,
    };
    assert!(salvaged.is_ok_and(|salvaged| salvaged.damage.is_empty()));
    let facts = log.shards().clone();
    let (shard, next) = (7, facts.get(&7).map_or(0, |facts| facts.next));
    if next < u64::MAX / 2 {
        let added = log
            .add_entry(shard, next, b"added")
            .and_then(|()| log.commit());
        assert!(added.is_ok(), "{added:?}");
        drop(log);
        let reopened = Log::open(disk, SEGMENT_BYTES).map(|log| log.shards()[&shard].next);
        std::assert_matches!(reopened, Ok(found) if found == next + 1);
    }
    true
}

/// A log of one segment, and one of two.
pub(crate) fn seeds() -> Vec<Vec<u8>> {
    [3, 40].into_iter().filter_map(seed).collect()
}

fn seed(entries: u64) -> Option<Vec<u8>> {
    let disk = Disk::default();
    let mut log = Log::create(disk.clone(), SEGMENT_BYTES, BTreeMap::new()).ok()?;
    log.vote(1, b"vote").ok()?;
    for index in 0..entries {
        log.add_entry(1, index, &[index as u8; 60]).ok()?;
    }
    log.close().ok()?;
    let files = disk.files();
    Some(
        NAMES
            .iter()
            .filter_map(|name| files.get(*name))
            .flatten()
            .copied()
            .collect(),
    )
}
