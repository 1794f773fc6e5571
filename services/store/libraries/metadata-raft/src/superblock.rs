//! The superblock: the small file `memory`, which survives the loss of the database. It contains
//! the identity of the node and the shards that the node has lost.
//!
//! A voter that has lost its log or its vote must not vote or acknowledge entries as if it still
//! had them: it could help to elect a leader that lacks entries that this voter had acknowledged.
//! So before damaged files are removed, their shards are recorded here as lost. The record
//! stays until the shard's other voters have admitted this node again.
//!
//! The file has two slots of [`SLOT_BYTES`]. A slot contains a magic number, a sequence number, a
//! length, an XXH3 checksum (128 bits) of all other parts, and the content. Each change is written
//! to both slots, one after the other, with a sync after each. So a power failure leaves one of
//! them intact, and later damage to one slot loses no record.

use super::encoding;
use crate::Error;
use rustix::fs::{Mode, OFlags};
use serde::{Deserialize, Serialize};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::path::Path;
use xxhash_rust::xxh3::Xxh3;

/// The size of each of the two slots, in bytes.
const SLOT_BYTES: usize = 32 << 10;
const MAGIC: [u8; 8] = *b"trmemory";
/// The maximum length of a loss reason, in bytes. A longer one is truncated.
const REASON_BYTES_MAX: usize = 200;

/// The content of the file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Contents {
    /// The format version of all other files; 0 until they are initialized.
    pub(crate) format: u32,
    /// The number of shards.
    pub(crate) shards: u32,
    /// This node's Raft ID in every group.
    pub(crate) node: u64,
    /// Whether peers exist to copy the state from: a group has other members, or this node is
    /// waiting to be added to one.
    pub(crate) has_peers: bool,
    /// The shards whose log, votes and state this node has lost, each with the reason as a message
    /// for the operator.
    pub(crate) lost_shards: BTreeMap<u16, String>,
    /// Damage that the running node has detected. The next start handles it.
    pub(crate) damage: Option<String>,
    /// The database failed for an unknown reason. The next start verifies all of it.
    pub(crate) needs_verification: bool,
    /// The last token with which the operator accepted data loss. Each token is valid once.
    pub(crate) accepted_loss: String,
    /// How many times this node has rejoined each shard after a loss. Shards without a rejoin are
    /// left out.
    pub(crate) rejoins: BTreeMap<u16, u32>,
}

/// The open file. Its writes block until they are durable. All of them are rare.
pub(crate) struct Superblock {
    file: OwnedFd,
    cached: RefCell<Cached>,
}

#[derive(Default)]
struct Cached {
    sequence: u64,
    /// `None` if nothing was written yet, or nothing is readable.
    contents: Option<Contents>,
}

impl Superblock {
    /// Opens the file at `path`; creates an empty one if it does not exist.
    pub(crate) fn open(path: &Path) -> Result<Self, Error> {
        let flags = OFlags::RDWR | OFlags::CREATE | OFlags::CLOEXEC;
        let file = rustix::fs::openat(rustix::fs::CWD, path, flags, Mode::RUSR | Mode::WUSR)?;
        let mut cached = Cached::default();
        for slot in [0, 1] {
            let bytes = read_slot(&file, slot)?;
            if let Some((sequence, contents)) = decode(&bytes)
                && (cached.contents.is_none() || sequence > cached.sequence)
            {
                (cached.sequence, cached.contents) = (sequence, Some(contents));
            }
        }
        Ok(Self {
            file,
            cached: RefCell::new(cached),
        })
    }

    /// Returns the content. `None` for a new file and for an unreadable one. In the second case it
    /// is unknown whether a shard was lost.
    pub(crate) fn contents(&self) -> Option<Contents> {
        self.cached.borrow().contents.clone()
    }

    /// Returns why this node has lost a shard; `None` if it has not.
    pub(crate) fn loss_reason(&self, shard: u16) -> Option<String> {
        let cached = self.cached.borrow();
        cached.contents.as_ref()?.lost_shards.get(&shard).cloned()
    }

    /// Records shards as lost. Durable on return.
    pub(crate) fn set_shards_lost(
        &self,
        shards: impl IntoIterator<Item = u16>,
        reason: &str,
    ) -> Result<(), Error> {
        let reason = reason.get(..reason.floor_char_boundary(REASON_BYTES_MAX));
        let reason = reason.unwrap_or_default();
        self.change(|contents| {
            for number in shards {
                contents.lost_shards.insert(number, reason.into());
            }
        })
    }

    /// Returns how many times this node has rejoined a shard.
    pub(crate) fn rejoin_count(&self, shard: u16) -> u32 {
        let cached = self.cached.borrow();
        let rejoins = cached
            .contents
            .as_ref()
            .and_then(|contents| contents.rejoins.get(&shard));
        rejoins.copied().unwrap_or_default()
    }

    /// Removes the record of a lost shard. The other voters have admitted this node again, so
    /// it may vote and acknowledge entries as they do. Durable on return.
    pub(crate) fn clear_lost_shard(&self, shard: u16) -> Result<(), Error> {
        self.change(|contents| {
            contents.lost_shards.remove(&shard);
        })
    }

    /// Changes the content; writes nothing if it stays the same. Durable on return. After an error
    /// the content on the disk is unknown, so the process must exit.
    pub(crate) fn change(&self, change: impl FnOnce(&mut Contents)) -> Result<(), Error> {
        let mut cached = self.cached.borrow_mut();
        let mut contents = cached.contents.clone().unwrap_or_default();
        change(&mut contents);
        if cached.contents.as_ref() == Some(&contents) {
            return Ok(());
        }
        let sequence = cached.sequence + 1;
        let bytes = encode(sequence, &contents).ok_or(Error::Damaged("memory: too many shards"))?;
        for slot in [0, 1] {
            write_at(&self.file, &bytes, slot * SLOT_BYTES as u64)?;
            rustix::fs::fdatasync(&self.file)?;
        }
        *cached = Cached {
            sequence,
            contents: Some(contents),
        };
        Ok(())
    }
}

fn write_at(file: &OwnedFd, mut bytes: &[u8], mut at: u64) -> Result<(), Error> {
    while !bytes.is_empty() {
        let written = rustix::io::pwrite(file, bytes, at)?;
        if written == 0 {
            return Err(rustix::io::Errno::NOSPC.into());
        }
        at += written as u64;
        bytes = bytes.get(written..).unwrap_or_default();
    }
    Ok(())
}

fn read_slot(file: &OwnedFd, slot: u64) -> Result<Vec<u8>, Error> {
    let mut bytes = vec![0; SLOT_BYTES];
    let mut filled = 0;
    while let Some(room) = bytes.get_mut(filled..).filter(|room| !room.is_empty()) {
        match rustix::io::pread(file, room, slot * SLOT_BYTES as u64 + filled as u64)? {
            0 => break, // the rest was never written
            count => filled += count,
        }
    }
    Ok(bytes)
}

/// Encodes a slot; `None` if the content does not fit.
fn encode(sequence: u64, contents: &Contents) -> Option<Vec<u8>> {
    let content = encoding::encode(contents).ok()?;
    let length = u32::try_from(content.len()).ok()?.to_le_bytes();
    let sequence = sequence.to_le_bytes();
    let checksum = checksum(&sequence, &length, &content);
    let parts: [&[u8]; 5] = [&MAGIC, &sequence, &length, &checksum, &content];
    let bytes = parts.concat();
    (bytes.len() <= SLOT_BYTES).then_some(bytes)
}

/// Returns the sequence number and the content of an intact slot. Accepts any bytes.
fn decode(bytes: &[u8]) -> Option<(u64, Contents)> {
    let (magic, rest) = bytes.split_first_chunk::<8>()?;
    let (sequence, rest) = rest.split_first_chunk::<8>()?;
    let (length, rest) = rest.split_first_chunk::<4>()?;
    let (found, rest) = rest.split_first_chunk::<16>()?;
    let content = rest.get(..usize::try_from(u32::from_le_bytes(*length)).ok()?)?;
    if *magic != MAGIC || checksum(sequence, length, content) != *found {
        return None;
    }
    let contents = encoding::decode(content, "memory").ok()?;
    Some((u64::from_le_bytes(*sequence), contents))
}

fn checksum(sequence: &[u8; 8], length: &[u8; 4], content: &[u8]) -> [u8; 16] {
    let mut hasher = Xxh3::new();
    for part in [&MAGIC[..], sequence, length, content] {
        hasher.update(part);
    }
    hasher.digest128().to_le_bytes()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
    use super::*;
    use proptest::prelude::*;
    use std::fs;

    fn example() -> Contents {
        Contents {
            shards: 8,
            node: 7,
            has_peers: true,
            ..Contents::default()
        }
    }

    #[test]
    fn shard_stays_lost_until_its_record_is_cleared() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("memory");
        let superblock = Superblock::open(&path).unwrap();
        assert_eq!(superblock.contents(), None);
        superblock.change(|contents| *contents = example()).unwrap();
        superblock.set_shards_lost(0..8, &"ü".repeat(500)).unwrap();
        superblock.clear_lost_shard(3).unwrap();
        let superblock = Superblock::open(&path).unwrap();
        assert_eq!(superblock.loss_reason(3), None);
        assert_eq!(superblock.loss_reason(7), Some("ü".repeat(100)));
        assert_eq!(superblock.contents().unwrap().lost_shards.len(), 7);
    }

    #[test]
    fn slot_has_room_for_64_lost_shards() {
        let reason = "x".repeat(REASON_BYTES_MAX);
        let lost_shards = (0..64).map(|shard| (shard, reason.clone())).collect();
        let rejoins = (0..64).map(|shard| (shard, u32::MAX)).collect();
        let contents = Contents {
            lost_shards,
            rejoins,
            ..example()
        };
        assert!(encode(u64::MAX, &contents).is_some());
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]

        #[test]
        fn damage_to_one_slot_loses_no_record(slot in 0..2_usize, at in 0..40_usize, flip in 1_u8..) {
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path().join("memory");
            let superblock = Superblock::open(&path).unwrap();
            superblock.change(|contents| *contents = example()).unwrap();
            superblock.set_shards_lost(0..8, "a damaged log").unwrap();
            let mut bytes = fs::read(&path).unwrap();
            *bytes.get_mut(slot * SLOT_BYTES + at).unwrap() ^= flip;
            fs::write(&path, &bytes).unwrap();
            let superblock = Superblock::open(&path).unwrap();
            prop_assert_eq!(superblock.loss_reason(0), Some("a damaged log".into()));
            // With both slots damaged, the contents are unreadable.
            bytes.fill(0x55);
            fs::write(&path, &bytes).unwrap();
            let superblock = Superblock::open(&path).unwrap();
            prop_assert_eq!(superblock.contents(), None);
        }

        #[test]
        fn any_bytes_decode_to_a_valid_slot_or_none(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            if let Some((sequence, contents)) = decode(&bytes) {
                prop_assert!(bytes.starts_with(&encode(sequence, &contents).unwrap()));
            }
        }
    }
}
