//! Garbage collection in one shard. It lists garbage, drops the parts of dead uploads in steps, and
//! keeps the barriers, which protect writes from concurrent sweeps on other nodes.

use super::Outcome;
use super::changes::{Changes, has_prefix, references, scan_prefix, scan_range};
use super::rows;
use super::snapshots;
use super::store::Rows;
use super::uploads::remove_part;
use crate::Error;
use protocol::block::{BlockId, BlockLocation, BlockRef, Epoch, LEGACY_ROLLBACK_MESSAGE};
use protocol::metadata::{MetadataError, Reply};
use protocol::peers::{BlockRange, REFERENCED_MAX};
use std::ops::ControlFlow;

/// The maximum number of parts that one step drops.
const PARTS_PER_STEP_MAX: usize = 256;
/// A step stops once it has released more than this many blocks.
const BLOCKS_PER_STEP_MAX: usize = 2_048;
/// The maximum number of rows that one call of [`fingerprints`] reads.
const FINGERPRINTS_MAX: usize = 4 * REFERENCED_MAX;

/// The oldest garbage up to `before_ms`, at most `limit` entries: the time at which a block lost
/// its last reference, and the block. A block may have been referenced again since then, and may
/// have several entries.
pub fn garbage<R: Rows>(
    rows: &R,
    before_ms: u64,
    limit: usize,
) -> Result<Vec<(u64, BlockRef)>, Error> {
    let mut found = Vec::new();
    let (from, to) = (
        rows::garbage_from(0),
        rows::garbage_from(before_ms.saturating_add(1)),
    );
    scan_range(rows, &from, &to, |key, _| {
        found.push(rows::garbage_of(key)?);
        Ok(if found.len() < limit {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        })
    })?;
    Ok(found)
}

/// Whether any object or part of this shard references `block`. A block in its own file also counts
/// as referenced if a packed block with the same id is referenced: the file is then another node's
/// copy of that packed block.
pub fn is_referenced<R: Rows>(rows: &R, block: &BlockRef) -> Result<bool, Error> {
    if references(rows, block)? > 0 {
        return Ok(true);
    }
    Ok(block.place == BlockLocation::File && has_prefix(rows, rows::references_of(&block.id))?)
}

/// A short hash of an id. Two ids that collide under one salt are unlikely to under another. Nodes
/// compare these hashes, so the function never changes.
pub fn fingerprint(id: &BlockId, salt: u64) -> [u8; 4] {
    let hash = id.0.as_chunks().0.iter().fold(salt, |hash, word| {
        // The multiplier is 2^64 divided by the golden ratio.
        let product = (hash ^ u64::from_le_bytes(*word)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        product ^ (product >> 32)
    });
    (hash as u32).to_le_bytes()
}

/// See [`protocol::peers::PeersCall::Fingerprints`].
pub fn fingerprints<R: Rows>(
    rows: &R,
    ranges: &[BlockRange],
    salt: u64,
) -> Result<Vec<[u8; 4]>, Error> {
    let (mut found, mut budget) = (Vec::new(), FINGERPRINTS_MAX);
    for range in ranges
        .iter()
        .take(REFERENCED_MAX)
        .filter(|range| range.first <= range.last)
    {
        let [from, last] = [range.first, range.last]
            .map(|prefix| [rows::all_references(), prefix.into()].concat());
        let start = found.len();
        scan_range(rows, &from, &rows::prefix_end(last), |key, _| {
            if budget == 0 || found.len() - start == usize::from(range.blocks_max) {
                found.truncate(start);
                return Ok(ControlFlow::Break(()));
            }
            budget -= 1;
            let block =
                rows::block_of_reference_row(key).ok_or(Error::Damaged("block reference count"))?;
            found.push(fingerprint(&block.id, salt));
            Ok(ControlFlow::Continue(()))
        })?;
    }
    Ok(found)
}

/// Whether these rows contain a barrier for the store at epoch `since` or later.
///
/// If they do, the shard refuses all further writes that saw their blocks in this store before
/// `since`. Consider a block that the store condemned at `since` and that these rows do not
/// reference. No write after the barrier can rely on the condemned copy: it saw the block at
/// `since` or later, and the store clears a block's condemned mark before it confirms the block.
pub fn has_barrier<R: Rows>(rows: &R, since: &Epoch) -> Result<bool, Error> {
    Ok(barrier(rows, since.store)? >= since.number)
}

fn barrier<R: Rows>(rows: &R, store: u64) -> Result<u64, Error> {
    let number = super::changes::get(rows, &rows::barrier(store), "barrier")?;
    Ok(number.unwrap_or_default())
}

/// The barriers that are later than the epoch of the same store in `witness`. These stores have
/// begun a sweep since they confirmed the blocks.
pub(super) fn later_barriers<R: Rows>(rows: &R, witness: &[Epoch]) -> Result<Vec<Epoch>, Error> {
    let mut barriers = Vec::new();
    for seen in witness {
        let number = barrier(rows, seen.store)?;
        if seen.number < number {
            barriers.push(Epoch { number, ..*seen });
        }
    }
    Ok(barriers)
}

/// Raises the barrier of a store.
///
/// The store's own node raises its barriers one after the other, each to the epoch that has just
/// begun. So if the shard has a later barrier, the store's epoch has gone backwards, because its
/// disk was restored from an old copy. A write between the two epochs may rely on a block that the
/// store would remove now, so the barrier is refused.
pub(super) fn raise_barrier<R: Rows>(
    changes: &mut Changes<'_, R>,
    since: Epoch,
) -> Result<Outcome, Error> {
    let current = barrier(changes.rows, since.store)?;
    if current > since.number {
        return Ok(Err(MetadataError::Refused(LEGACY_ROLLBACK_MESSAGE.into())));
    }
    if current < since.number {
        changes.put(rows::barrier(since.store), &since.number)?;
    }
    Ok(Ok(Reply::Done))
}

/// Whether there are parts or snapshots that are no longer needed.
pub fn reclaimable<R: Rows>(rows: &R, now_ms: u64) -> Result<bool, Error> {
    Ok(has_prefix(rows, rows::dead_uploads())? || snapshots::reclaimable(rows, now_ms)?)
}

pub(super) fn remove_garbage<R: Rows>(
    changes: &mut Changes<'_, R>,
    garbage: &[(u64, BlockRef)],
) -> Result<Outcome, Error> {
    for (at_ms, block) in garbage {
        changes.delete(rows::garbage(*at_ms, block));
    }
    Ok(Ok(Reply::Done))
}

/// Drops some parts of the first dead upload; the last step also removes its `x` row. If there is
/// no dead upload, removes some rows of an obsolete snapshot.
pub(super) fn reclaim<R: Rows>(changes: &mut Changes<'_, R>) -> Result<Outcome, Error> {
    let mut dead = None;
    let from = rows::dead_uploads();
    scan_prefix(changes.rows, &from, |key, value| {
        let (bucket, upload) = rows::upload_of(key)?;
        let keep: Vec<u16> = rows::decode(value, "dead upload")?;
        dead = Some((bucket, upload.to_owned(), keep));
        Ok(ControlFlow::Break(()))
    })?;
    let Some((bucket, upload, keep)) = dead else {
        snapshots::reclaim(changes)?;
        return Ok(Ok(Reply::Done));
    };
    let mut numbers = Vec::new();
    let from = rows::parts(bucket, &upload);
    scan_prefix(changes.rows, &from, |key, _| {
        let number = rows::part_number(key)?;
        if keep.binary_search(&number).is_err() {
            numbers.push(number);
        }
        let enough = numbers.len() > PARTS_PER_STEP_MAX;
        Ok(if enough {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        })
    })?;
    let mut blocks = 0;
    for (done, number) in numbers.into_iter().enumerate() {
        if done == PARTS_PER_STEP_MAX || blocks > BLOCKS_PER_STEP_MAX {
            return Ok(Ok(Reply::Done));
        }
        blocks += remove_part(changes, bucket, &upload, number)?;
    }
    changes.delete(rows::dead_upload(bucket, &upload));
    Ok(Ok(Reply::Done))
}
