//! The messages in [`SnapshotPart::Sync`](protocol::peers::SnapshotPart::Sync), and their responses.
//! Like all messages between nodes, they must not change, nor may [`RowHasher`].

use crate::Error;
use crate::overlay::{KeyRange, all_keys};
use crate::snapshot::Chunk;
use crate::types::Vote;
use serde::{Deserialize, Serialize};

/// The maximum number of ranges in a step.
pub(super) const ITEMS_MAX: usize = 1_024;
/// The maximum length of a key, in bytes. The longest keys of the state have a third of that.
const KEY_BYTES_MAX: usize = 8 << 10;

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Request {
    /// Replaces any other transfer. The response is the `u64` that identifies the later parts. The
    /// receiver chooses it, so that a delayed duplicate cannot revive a replaced transfer.
    Begin { vote: Vote, committed: u64 },
    /// The response is an `Option<Vec<Verdict>>`; `None` if the transfer must begin again.
    Step {
        /// Increases, so that a delayed step cannot overwrite newer rows.
        number: u32,
        /// The index of an entry that the leader has committed.
        committed: u64,
        /// The size of the ranges that may still differ, once it is known.
        bytes_left: Option<u64>,
        items: Items,
    },
}

/// What the sender has in a range.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Content {
    Hash { rows: usize, hash: [u8; 16] },
    Rows(Chunk),
}

/// What the receiver has in a range after a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Verdict {
    Same,
    Different,
    Empty,
}

/// Ranges with their contents. Each bound is stored as the length of the prefix that it shares with
/// the previous one, and the rest.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Items {
    items: Vec<([(usize, Vec<u8>); 2], Content)>,
    #[serde(skip)]
    last_bound: Vec<u8>,
}

impl Items {
    /// Adds a range, and returns the stored bytes of its bounds.
    pub(super) fn push(&mut self, range: &KeyRange, content: Content) -> usize {
        let bounds = [&range.start, &range.end].map(|bound| {
            let shared = common_prefix(&self.last_bound, bound);
            self.last_bound.clone_from(bound);
            (shared, bound.split_at(shared).1.to_vec())
        });
        let bytes = bounds.iter().map(|(_, rest)| rest.len()).sum();
        self.items.push((bounds, content));
        bytes
    }

    /// Decodes and validates the ranges.
    pub(super) fn parse(self) -> Result<Vec<(KeyRange, Content)>, Error> {
        let (mut parsed, mut bound) = (Vec::new(), Vec::new());
        for (bounds, content) in self.items {
            let [start, end] = bounds.map(|(shared, rest)| {
                bound.truncate(shared);
                bound.extend(rest);
                bound.clone()
            });
            let range = start..end;
            if parsed.len() >= ITEMS_MAX || !is_valid(&range, &content) {
                return Err(Error::Damaged("snapshot: invalid range"));
            }
            parsed.push((range, content));
        }
        Ok(parsed)
    }
}

fn is_valid(range: &KeyRange, content: &Content) -> bool {
    let rows = match content {
        Content::Hash { .. } => [].iter(),
        Content::Rows(chunk) => chunk.rows.iter(),
    };
    let keys = rows.map(|(key, _)| &key.0);
    !range.is_empty()
        && range.end <= all_keys().end
        && keys.clone().all(|key| range.contains(key))
        && keys
            .chain([&range.start, &range.end])
            .all(|key| key.len() <= KEY_BYTES_MAX)
}

/// The length of the longest common prefix.
pub(super) fn common_prefix(one: &[u8], other: &[u8]) -> usize {
    one.iter().zip(other).take_while(|(a, b)| a == b).count()
}

/// Hashes the rows of a range.
pub(super) struct RowHasher(blake3::Hasher);

impl RowHasher {
    /// The random number of the transfer keeps users from preparing a collision.
    pub(super) fn new(transfer: u64) -> Self {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&transfer.to_le_bytes());
        Self(hasher)
    }

    pub(super) fn add(&mut self, key: &[u8], value: &[u8]) {
        let lengths = (key.len() as u64) << 32 | value.len() as u64;
        self.0
            .update(&lengths.to_le_bytes())
            .update(key)
            .update(value);
    }

    pub(super) fn finish(&self) -> [u8; 16] {
        let mut hash = [0; 16];
        self.0.finalize_xof().fill(&mut hash);
        hash
    }
}
