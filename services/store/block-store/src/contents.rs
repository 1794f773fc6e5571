//! The bytes of a block in memory, in the parts in which they arrived. Joining the parts would cost
//! a copy, and page faults for its buffer.

use protocol::block::{BlockId, HashKey};

/// The parts of a block, in order.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Contents(pub(crate) Vec<Vec<u8>>);

impl From<Vec<u8>> for Contents {
    fn from(bytes: Vec<u8>) -> Self {
        Self(vec![bytes])
    }
}

impl Contents {
    /// The length of the block in bytes.
    pub(crate) fn length(&self) -> usize {
        self.0.iter().map(Vec::len).sum()
    }

    /// Whether these are the bytes of the block `id`, which was hashed with `key`.
    pub(crate) fn matches_id(&self, id: &BlockId, key: &HashKey) -> bool {
        let mut hasher = blake3::Hasher::new_keyed(&key.0);
        for part in &self.0 {
            hasher.update(part);
        }
        hasher.finalize().as_bytes() == &id.0
    }

    /// Joins the parts. A single part is not copied.
    pub(crate) fn into_bytes(self) -> Vec<u8> {
        match <[Vec<u8>; 1]>::try_from(self.0) {
            Ok([bytes]) => bytes,
            Err(parts) => parts.concat(),
        }
    }
}
