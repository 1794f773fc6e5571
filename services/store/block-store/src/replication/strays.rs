//! Strays: blocks on this disk that belong to other nodes only. They come from writes and reads
//! through this node, and from moved partitions.
//!
//! Some are kept, because a recently read block is often read again. The metadata service removes
//! the others in steps, as it does in garbage collection:
//!
//! 1. The strays are condemned.
//! 2. From then on the shards refuse writes that rely on an earlier confirmation by this node.
//! 3. All replicas are asked whether they have the blocks. Their responses remove the marks of
//!    sweeps in progress there.
//! 4. The strays that all replicas have are removed.
//!
//! So a stray is removed only after every replica has it, and only when no later write can rely on
//! the copy here.

use super::{ReplicaSet, Replication, block_ref};
use crate::disk::Disk;
use crate::pins::{LocalId, SessionId};
use protocol::block::{BlockId, BlockRef, LIST_MAX};
use std::collections::{HashMap, VecDeque};

/// Bytes of strays to keep as a read cache.
const CACHE_BYTES_MAX: u64 = 256 << 20;
/// The maximum number of strays tracked in memory. The audit finds the others again.
const TRACKED_MAX: usize = 1 << 16;

/// How many stale entries `order` may have, in addition to one for each tracked stray.
const STALE_ENTRIES_MAX: usize = 1_024;

/// The known strays, the oldest first.
#[derive(Debug, Default)]
pub(crate) struct Strays {
    /// May still include strays that have been removed.
    order: VecDeque<BlockId>,
    tracked: HashMap<BlockId, Stray>,
    bytes: u64,
}

#[derive(Debug)]
struct Stray {
    length: u32,
    /// The version of the placement under which all replicas have confirmed the block.
    confirmed: Option<u64>,
}

impl Strays {
    /// Adds a stray of `length` bytes.
    pub(crate) fn add(&mut self, id: BlockId, length: u32) {
        if self.order.len() >= TRACKED_MAX || self.tracked.contains_key(&id) {
            return;
        }
        let confirmed = None;
        self.tracked.insert(id, Stray { length, confirmed });
        self.order.push_back(id);
        self.bytes += u64::from(length);
    }

    /// Records that all `replicas` have a block. Does nothing unless it is a tracked stray.
    pub(super) fn confirm(&mut self, id: BlockId, replicas: &ReplicaSet) {
        if let Some(stray) = self.tracked.get_mut(&id) {
            stray.confirmed = Some(replicas.version());
        }
    }

    pub(super) fn is_confirmed(&self, id: &BlockId, replicas: &ReplicaSet) -> bool {
        self.tracked.get(id).and_then(|stray| stray.confirmed) == Some(replicas.version())
    }

    /// Removes a block that is no longer here.
    pub(crate) fn remove(&mut self, id: &BlockId) {
        if let Some(Stray { length, .. }) = self.tracked.remove(id) {
            self.bytes -= u64::from(length);
        }
        if self.order.len() > 2 * self.tracked.len() + STALE_ENTRIES_MAX {
            self.order.retain(|id| self.tracked.contains_key(id));
        }
    }

    /// Takes the oldest strays, at most [`LIST_MAX`], until the rest fit in `bytes_max`.
    fn take_surplus(&mut self, bytes_max: u64) -> Vec<(BlockId, u32)> {
        let mut surplus = Vec::new();
        while self.bytes > bytes_max && surplus.len() < LIST_MAX {
            let Some(id) = self.order.pop_front() else {
                break;
            };
            if let Some(Stray { length, .. }) = self.tracked.remove(&id) {
                self.bytes -= u64::from(length);
                surplus.push((id, length));
            }
        }
        surplus
    }
}

impl<D: Disk> Replication<D> {
    /// Condemns a batch of the strays that exceed the cache size, and returns them.
    pub(crate) fn condemn_strays(&self, session: SessionId) -> Vec<BlockRef> {
        self.condemn_strays_beyond(CACHE_BYTES_MAX, session)
    }

    pub(super) fn condemn_strays_beyond(
        &self,
        bytes_max: u64,
        session: SessionId,
    ) -> Vec<BlockRef> {
        let surplus = self.strays.borrow_mut().take_surplus(bytes_max);
        let mut marked = Vec::new();
        for (id, length) in surplus {
            let must_stay = self.pending.contains(&id) || !self.are_replicas_available(&id);
            if !self.is_stray(&id) || (!must_stay && self.local_block(&id) == Ok(None)) {
                continue;
            }
            // Keep tracking the stray until it is removed, at the back of the queue.
            self.strays.borrow_mut().add(id, length);
            let local_id = LocalId::ById(id);
            if !must_stay && self.shared.pins.borrow_mut().mark(session, local_id) {
                marked.push(block_ref(id, length));
            }
        }
        marked
    }

    fn are_replicas_available(&self, id: &BlockId) -> bool {
        self.replicas(id).is_some_and(|replicas| {
            replicas
                .others()
                .into_iter()
                .all(|node| self.is_available(replicas.name(node)))
        })
    }

    /// Removes strays that this connection has condemned, that are still marked, and that all
    /// replicas have. Returns the removed ones.
    pub(crate) async fn drop_strays(
        &self,
        session: SessionId,
        blocks: Vec<BlockRef>,
    ) -> Vec<BlockRef> {
        let ids: Vec<BlockId> = blocks.iter().map(|block| block.id).collect();
        let remaining = self.reconcile(&ids, |id| self.local_block(id)).await;
        let mut removed = Vec::new();
        for block in blocks {
            let (id, local_id) = (block.id, LocalId::from(&block));
            // An unreferenced block is garbage. Only a sweep that checks the shards may remove it.
            let is_elsewhere =
                !remaining.missing.contains(&id) && !remaining.unreferenced.contains(&id);
            let is_needed = !is_elsewhere || self.pending.contains(&id);
            // No other task runs between this check and the removal, so no commit of the block can
            // come in between.
            let is_condemned = self.shared.pins.borrow().is_condemned(session, local_id);
            if self.is_stray(&id) && is_condemned && !is_needed && self.files.remove(&id) {
                self.shared.pins.borrow_mut().unmark(local_id);
                self.strays.borrow_mut().remove(&id);
                removed.push(block);
            }
        }
        removed
    }

    /// Records that a sweep has removed a block.
    pub(crate) fn record_swept(&self, id: &BlockId) {
        self.unmark_pending(id);
        self.strays.borrow_mut().remove(id);
        // Without a cluster no other node could send the block again.
        if self.placement().is_some() {
            self.tombstones.borrow_mut().add(*id);
        }
    }
}
