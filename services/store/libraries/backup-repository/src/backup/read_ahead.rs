//! Copies small blocks before their versions, many at a time. One by one, each block in another
//! home would take a round trip.

use crate::Result;
use crate::node::{CALLS_MAX, Node};
use crate::repository::Repository;
use futures_util::{StreamExt, stream};
use protocol::block::{BlockRef, HashKey};
use protocol::metadata::{Content, StoredVersion};
use std::collections::HashSet;
use tokio::sync::Semaphore;

/// The bytes that are requested at a time, which take 0.2 s at 10 Mbit/s. More would delay clients.
const IN_FLIGHT_BYTES_MAX: u32 = 256 << 10;

/// The block of a version that is small enough to be read ahead.
pub(super) fn small_block(version: &StoredVersion) -> Option<BlockRef> {
    match &version.object.as_ref()?.content {
        Content::Blocks(blocks) => match blocks.as_slice() {
            [block] if block.length <= IN_FLIGHT_BYTES_MAX => Some(*block),
            _ => None,
        },
        _ => None,
    }
}

/// Adds the blocks that the repository lacks, in order. An unreadable one is left to the copy of its
/// version, which tries again and reports it.
pub(super) async fn copy(
    node: &Node,
    repository: &mut Repository,
    blocks: impl Iterator<Item = (HashKey, BlockRef)>,
) -> Result<()> {
    let (mut missing, mut ids) = (Vec::new(), HashSet::new());
    for (key, block) in blocks {
        if ids.insert(block.id.0) && !repository.has(&block.id.0)? {
            missing.push((key, block));
        }
    }
    let budget = Semaphore::new(IN_FLIGHT_BYTES_MAX as usize);
    let reads = stream::iter(missing).map(async |(key, block)| {
        let _share = budget.acquire_many(block.length).await;
        (block, node.try_read_block(&key, &block, false).await)
    });
    let mut reads = reads.buffered(CALLS_MAX);
    while let Some((block, read)) = reads.next().await {
        if let Ok(bytes) = read? {
            repository.add(block.id.0, &bytes)?;
        }
    }
    Ok(())
}
