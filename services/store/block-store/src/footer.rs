//! The footer: 64 bytes after a block's contents, with the block's length and hash key. With it the
//! store can check a block without metadata.
//!
//! A reader of the file can see its bucket's hash key. That is harmless: the key can only be used
//! to compute block ids in that same bucket, and no call tells a reader whether a block with a
//! given id exists.

use protocol::block::{BLOCK_BYTES_MAX, BlockId, HashKey};

/// Length of the footer in bytes.
pub(crate) const FOOTER_BYTES: usize = 64;

const MAGIC: &[u8; 8] = b"trsBLK1\n";

/// The fields of the footer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Footer {
    /// Length of the block in bytes.
    pub(crate) length: u32,
    /// The hash key of the block's id.
    pub(crate) key: HashKey,
}

impl Footer {
    /// The layout: magic, length, four zero bytes, key, checksum.
    pub(crate) fn encode(&self, id: &BlockId) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(FOOTER_BYTES);
        bytes.extend_from_slice(MAGIC);
        bytes.extend_from_slice(&self.length.to_le_bytes());
        bytes.extend_from_slice(&[0; 4]);
        bytes.extend_from_slice(&self.key.0);
        bytes.extend_from_slice(&checksum(&bytes, id));
        bytes
    }

    /// `None` if the bytes are not a valid footer of block `id`.
    pub(crate) fn decode(bytes: &[u8], id: &BlockId) -> Option<Self> {
        let (body, found) = bytes.split_at_checked(FOOTER_BYTES - CHECKSUM_BYTES)?;
        let rest = body.strip_prefix(MAGIC)?;
        let (length, rest) = rest.split_first_chunk::<4>()?;
        let rest = rest.strip_prefix(&[0; 4])?;
        let key = HashKey(rest.try_into().ok()?);
        let length = u32::from_le_bytes(*length);
        let is_valid =
            found == checksum(body, id) && (1..=BLOCK_BYTES_MAX).contains(&u64::from(length));
        is_valid.then_some(Self { length, key })
    }
}

const CHECKSUM_BYTES: usize = 16;

/// Detects bit rot, and a file stored under another block's name. It does not detect forgery, which
/// needs write access to the data directory.
pub(crate) fn checksum(body: &[u8], id: &BlockId) -> [u8; CHECKSUM_BYTES] {
    let mut hasher = blake3::Hasher::new();
    hasher.update(body);
    hasher.update(&id.0);
    let mut checksum = [0; CHECKSUM_BYTES];
    hasher.finalize_xof().fill(&mut checksum);
    checksum
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn footer_with_a_flipped_bit_is_invalid() {
        let id = BlockId([7; 32]);
        let footer = Footer {
            length: 4_194_304,
            key: HashKey([9; 32]),
        };
        let bytes = footer.encode(&id);
        assert_eq!(bytes.len(), FOOTER_BYTES);
        assert_eq!(Footer::decode(&bytes, &id), Some(footer));
        for bit in 0..FOOTER_BYTES * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Footer::decode(&flipped, &id), None, "bit {bit}");
        }
        assert_eq!(Footer::decode(&bytes, &BlockId([8; 32])), None);
    }

    proptest::proptest! {
        #[test]
        fn arbitrary_bytes_are_not_a_footer(bytes in proptest::collection::vec(proptest::prelude::any::<u8>(), 0..200)) {
            proptest::prop_assert_eq!(Footer::decode(&bytes, &BlockId([0; 32])), None);
        }
    }
}
