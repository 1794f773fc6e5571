//! Rows of blocks: their reference counts, the garbage and the barriers.

use super::key;
use crate::Error;
use protocol::block::{BlockId, BlockLocation, BlockRef};

pub(crate) fn references(block: &BlockRef) -> Vec<u8> {
    key(b'r', None, &[&block_bytes(block)])
}

/// The key prefix of all `r` rows of a shard.
pub(crate) fn all_references() -> Vec<u8> {
    key(b'r', None, &[])
}

/// The key prefix of all `r` rows of blocks with this id, whatever their location.
pub(crate) fn references_of(id: &BlockId) -> Vec<u8> {
    key(b'r', None, &[&id.0])
}

/// The block, from the key of an `r` row.
pub(crate) fn block_of_reference_row(key: &[u8]) -> Option<BlockRef> {
    block_of(key.get(1..)?)
}

pub(crate) fn barrier(store: u64) -> Vec<u8> {
    key(b'k', None, &[&store.to_be_bytes()])
}

pub(crate) fn garbage(at_ms: u64, block: &BlockRef) -> Vec<u8> {
    key(b'g', None, &[&at_ms.to_be_bytes(), &block_bytes(block)])
}

/// The start of all garbage entries from `at_ms` on. With 0, the start of all garbage.
pub(crate) fn garbage_from(at_ms: u64) -> Vec<u8> {
    key(b'g', None, &[&at_ms.to_be_bytes()])
}

/// The time and the block, from the key of a `g` row.
pub(crate) fn garbage_of(key: &[u8]) -> Result<(u64, BlockRef), Error> {
    let parse = || {
        let (at_ms, block) = key.get(1..)?.split_first_chunk::<8>()?;
        Some((u64::from_be_bytes(*at_ms), block_of(block)?))
    };
    parse().ok_or(Error::Damaged("garbage"))
}

fn block_bytes(block: &BlockRef) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(45);
    bytes.extend_from_slice(&block.id.0);
    match block.place {
        BlockLocation::File => bytes.push(0),
        BlockLocation::Packed { pack, page } => {
            bytes.push(1);
            bytes.extend_from_slice(&pack.to_be_bytes());
            bytes.extend_from_slice(&page.to_be_bytes());
        }
    }
    bytes.extend_from_slice(&block.length.to_be_bytes());
    bytes
}

fn block_of(bytes: &[u8]) -> Option<BlockRef> {
    let (id, rest) = bytes.split_first_chunk::<32>()?;
    let (place, rest) = match rest {
        [0, rest @ ..] => (BlockLocation::File, rest),
        [1, rest @ ..] => {
            let (pack, rest) = rest.split_first_chunk::<4>()?;
            let (page, rest) = rest.split_first_chunk::<4>()?;
            let (pack, page) = (u32::from_be_bytes(*pack), u32::from_be_bytes(*page));
            (BlockLocation::Packed { pack, page }, rest)
        }
        _ => return None,
    };
    let length = u32::from_be_bytes(rest.try_into().ok()?);
    Some(BlockRef {
        id: BlockId(*id),
        length,
        place,
    })
}
