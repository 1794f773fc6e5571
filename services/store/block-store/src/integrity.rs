//! Two bounded sets: the files verified since startup, and the damaged blocks.

use crate::pins::LocalId;
use protocol::block::BlockId;
use rustix::fs::Stat;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// The maximum number of ids in one generation of [`CheckCache`]. Two generations are kept.
const GENERATION_ENTRIES_MAX: usize = 1 << 15;
/// How long a check stays valid. Bit rot causes no I/O error, and evicted pages are read from the
/// disk again. So this bounds how long damaged bytes can be served, at the cost of one check per
/// hour for a frequently read file.
const CHECK_TTL: Duration = Duration::from_secs(3_600);
/// The maximum number of damaged blocks that are tracked individually.
const DAMAGED_MAX: usize = 4_096;

/// A 64-bit hash of a file's inode, length and timestamps, taken when its contents were verified. A
/// write to the file changes the stamp, and so does its replacement. Bit rot does not.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FileStamp(u64);

impl From<&Stat> for FileStamp {
    fn from(stat: &Stat) -> Self {
        let mut hasher = DefaultHasher::new();
        (stat.st_ino, stat.st_size).hash(&mut hasher);
        (stat.st_mtime, stat.st_mtime_nsec).hash(&mut hasher);
        (stat.st_ctime, stat.st_ctime_nsec).hash(&mut hasher);
        Self(hasher.finish())
    }
}

/// Cache of verified files, each with its stamp and check time. When full, it evicts the older
/// half, whose files are then verified again.
#[derive(Debug, Default)]
pub(crate) struct CheckCache {
    recent: HashMap<u64, (FileStamp, Instant)>,
    old: HashMap<u64, (FileStamp, Instant)>,
}

impl CheckCache {
    fn get(&self, id: &BlockId) -> Option<&(FileStamp, Instant)> {
        let short = short_id(id);
        self.recent.get(&short).or_else(|| self.old.get(&short))
    }

    /// Whether the file was checked recently and its stamp is unchanged.
    pub(crate) fn is_checked(&self, id: &BlockId, stamp: FileStamp) -> bool {
        let is_recent = |at: &Instant| at.elapsed() < CHECK_TTL;
        self.get(id)
            .is_some_and(|(checked_stamp, at)| *checked_stamp == stamp && is_recent(at))
    }

    /// Whether the file had a different stamp at its last check.
    pub(crate) fn has_changed(&self, id: &BlockId, stamp: FileStamp) -> bool {
        self.get(id)
            .is_some_and(|(checked_stamp, _)| *checked_stamp != stamp)
    }

    /// Records a successful check. `stamp` was taken before the check.
    pub(crate) fn insert(&mut self, id: &BlockId, stamp: FileStamp) {
        if self.recent.len() >= GENERATION_ENTRIES_MAX {
            self.old = std::mem::take(&mut self.recent);
        }
        self.recent.insert(short_id(id), (stamp, Instant::now()));
    }

    /// Forgets a file that was removed or has to be checked again.
    pub(crate) fn remove(&mut self, id: &BlockId) {
        let short = short_id(id);
        self.recent.remove(&short);
        self.old.remove(&short);
    }
}

/// Truncates an id, which is already a keyed hash, to 64 bits. A collision only causes extra
/// checks.
fn short_id(id: &BlockId) -> u64 {
    id.0.first_chunk()
        .map_or(0, |first| u64::from_le_bytes(*first))
}

/// Blocks that were found damaged or missing here, and are not repaired yet.
#[derive(Debug, Default)]
pub(crate) struct DamagedBlocks {
    blocks: HashSet<LocalId>,
    /// Damaged records whose blocks have since been restored as files. Metadata still refers to the
    /// records, so reads keep encountering them.
    replaced: HashSet<LocalId>,
    /// Number of damaged blocks found since startup, including repaired ones.
    total_found: u64,
    /// Notified of each new damaged block.
    damage_signal: Rc<Notify>,
}

impl DamagedBlocks {
    /// Whether the block is known to be damaged.
    pub(crate) fn contains(&self, local_id: &LocalId) -> bool {
        self.blocks.contains(local_id)
    }

    /// Records a damaged block. Returns whether it is a new one.
    pub(crate) fn insert(&mut self, local_id: LocalId) -> bool {
        if self.blocks.contains(&local_id) || self.replaced.contains(&local_id) {
            return false;
        }
        self.total_found += 1;
        if self.blocks.len() >= DAMAGED_MAX {
            // The set is full, so the block is reported as new each time that it is found.
            return true;
        }
        self.damage_signal.notify_one();
        self.blocks.insert(local_id)
    }

    /// Records that the block of a damaged record has been restored as a file.
    pub(crate) fn replace(&mut self, local_id: LocalId) {
        if self.blocks.remove(&local_id) && self.replaced.len() < DAMAGED_MAX {
            self.replaced.insert(local_id);
        }
    }

    /// Forgets a block that is intact again or no longer needed. Returns whether it was recorded as
    /// damaged.
    pub(crate) fn remove(&mut self, local_id: &LocalId) -> bool {
        self.blocks.remove(local_id)
    }

    /// The damaged blocks that are addressed by id.
    pub(crate) fn files(&self) -> BTreeSet<BlockId> {
        let file = |local_id: &LocalId| match local_id {
            LocalId::ById(id) => Some(*id),
            LocalId::Record { .. } => None,
        };
        self.blocks.iter().filter_map(file).collect()
    }

    /// Number of damaged blocks, at most [`DAMAGED_MAX`].
    pub(crate) fn count(&self) -> u64 {
        self.blocks.len() as u64
    }

    /// Number of blocks found damaged since startup.
    pub(crate) fn total_found(&self) -> u64 {
        self.total_found
    }

    /// The signal that fires when a block is found damaged.
    pub(crate) fn damage_signal(&self) -> Rc<Notify> {
        self.damage_signal.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: u64) -> BlockId {
        let mut id = [0; 32];
        for (to, from) in id.iter_mut().zip(number.to_le_bytes()) {
            *to = from;
        }
        BlockId(id)
    }

    #[test]
    fn checked_files_are_bounded() {
        let mut cache = CheckCache::default();
        for number in 0..5 * GENERATION_ENTRIES_MAX as u64 {
            cache.insert(&id(number), FileStamp(number));
            assert!(cache.is_checked(&id(number), FileStamp(number)));
        }
        assert!(cache.recent.len() + cache.old.len() <= 2 * GENERATION_ENTRIES_MAX);
        assert!(!cache.is_checked(&id(0), FileStamp(0)));
        let last = id(5 * GENERATION_ENTRIES_MAX as u64 - 1);
        cache.remove(&last);
        assert!(cache.get(&last).is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn check_is_valid_for_an_hour_unless_the_file_changes() {
        let mut cache = CheckCache::default();
        cache.insert(&id(1), FileStamp(1));
        tokio::time::sleep(CHECK_TTL - Duration::from_secs(1)).await;
        assert!(cache.is_checked(&id(1), FileStamp(1)) && !cache.has_changed(&id(1), FileStamp(1)));
        assert!(!cache.is_checked(&id(1), FileStamp(2)) && cache.has_changed(&id(1), FileStamp(2)));
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert!(
            !cache.is_checked(&id(1), FileStamp(1)) && !cache.has_changed(&id(1), FileStamp(1))
        );
    }

    #[test]
    fn damaged_block_counts_once_until_repaired() {
        let mut damaged = DamagedBlocks::default();
        assert!(damaged.insert(LocalId::ById(id(1))));
        assert!(!damaged.insert(LocalId::ById(id(1))));
        assert_eq!((damaged.count(), damaged.files()), (1, [id(1)].into()));
        assert!(damaged.remove(&LocalId::ById(id(1))));
        assert_eq!((damaged.count(), damaged.files()), (0, BTreeSet::new()));
        let record = LocalId::Record { pack: 1, page: 2 };
        assert!(damaged.insert(record));
        damaged.replace(record);
        assert!(!damaged.insert(record), "the block was restored as a file");
        assert_eq!((damaged.count(), damaged.total_found()), (0, 2));
    }
}
