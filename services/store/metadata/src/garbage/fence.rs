//! The fence between writes and the sweep: no write takes effect while one of its blocks is being
//! deleted.
//!
//! 1. A write calls [`Fence::enter`] before it takes effect. If the sweep is deleting one of its
//!    blocks, the write waits. The write keeps the [`Entry`] until it has taken effect or failed,
//!    or until the process ends if the outcome is unknown.
//! 2. The sweep calls [`Fence::begin`] before it checks for references, and deletes only the blocks
//!    that no write holds.
//! 3. The sweep calls [`Fence::end`] when the block-store has answered. The waiting writes
//!    continue, and learn which of their blocks may have been deleted.
//!
//! The module documentation of `sweep.rs` has the full correctness argument. Writes and the sweep
//! run on the same thread, so no other task runs between two awaits of a function.

use protocol::block::BlockRef;
use std::cell::RefCell;
use std::collections::{HashMap, HashSet};
use std::rc::Rc;
use tokio::sync::Notify;

/// The maximum number of deleted blocks that are tracked individually in each span of [`SPAN_MS`].
const RECENT_DELETIONS_MAX: usize = 1 << 16;
/// A deleted block is remembered for one to two of these spans, in milliseconds. That is far longer
/// than a call can stay unread: the supervisor kills a process whose event loop is blocked for 15
/// seconds.
const SPAN_MS: u64 = 10 * 60 * 1_000;

/// The blocks that writes hold, and the blocks that the sweep is deleting.
#[derive(Default)]
pub(crate) struct Fence {
    state: RefCell<State>,
    deletion_ended: Notify,
}

#[derive(Default)]
struct State {
    /// The blocks of writes in progress, each with the number of writes that hold it.
    held: HashMap<BlockRef, u32>,
    /// The blocks that the sweep is deleting, until the block-store has answered.
    deleting: HashSet<BlockRef>,
    deleted: RecentDeletions,
}

/// A guard that protects a write's blocks from the sweep until it is dropped.
pub(crate) struct Entry {
    fence: Rc<Fence>,
    blocks: Vec<BlockRef>,
}

impl Entry {
    /// Keeps the hold until the process ends, for a write that may still take effect at any later
    /// time.
    pub(crate) fn keep(mut self) {
        self.blocks.clear();
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        let mut state = self.fence.state.borrow_mut();
        for block in &self.blocks {
            if let Some(writes) = state.held.get_mut(block) {
                *writes -= 1;
                if *writes == 0 {
                    state.held.remove(block);
                }
            }
        }
    }
}

impl Fence {
    /// Holds `blocks` for a write, once none of them is being deleted. Also returns the blocks that
    /// were deleted recently: the caller must check that they have been stored again.
    pub(crate) async fn enter(
        self: &Rc<Self>,
        blocks: &[BlockRef],
        now_ms: u64,
    ) -> (Entry, Vec<BlockRef>) {
        loop {
            let finished = self.deletion_ended.notified();
            let busy = {
                let state = self.state.borrow();
                !state.deleting.is_empty()
                    && blocks.iter().any(|block| state.deleting.contains(block))
            };
            if !busy {
                break;
            }
            finished.await;
        }
        let mut state = self.state.borrow_mut();
        for block in blocks {
            *state.held.entry(*block).or_default() += 1;
        }
        state.deleted.forget_old(now_ms);
        let recently_swept = blocks
            .iter()
            .filter(|block| state.deleted.may_contain(block))
            .copied()
            .collect();
        let (fence, blocks) = (self.clone(), blocks.to_vec());
        (Entry { fence, blocks }, recently_swept)
    }

    /// Begins to delete the `blocks` that no write holds, and returns them. Writes that reference
    /// them wait until [`Fence::end`].
    pub(crate) fn begin(&self, blocks: impl IntoIterator<Item = BlockRef>) -> Vec<BlockRef> {
        let mut state = self.state.borrow_mut();
        let free: Vec<BlockRef> = blocks
            .into_iter()
            .filter(|block| !state.held.contains_key(block))
            .collect();
        state.deleting.extend(&free);
        free
    }

    /// Ends the deletion, after the block-store has answered or failed to. `deleted` lists the
    /// blocks that may now be gone.
    pub(crate) fn end(&self, deleted: &[BlockRef], now_ms: u64) {
        let mut state = self.state.borrow_mut();
        state.deleting.clear();
        state.deleted.remember(deleted, now_ms);
        drop(state);
        self.deletion_ended.notify_waiters();
    }

    /// Whether a write in progress references `block`.
    pub(crate) fn is_held(&self, block: &BlockRef) -> bool {
        self.state.borrow().held.contains_key(block)
    }
}

/// Recently deleted blocks, in two time windows. Only a prefix of each block ID is kept: a
/// collision costs just one extra query to the block-store.
#[derive(Default)]
struct RecentDeletions {
    current: HashSet<u64>,
    previous: HashSet<u64>,
    current_since_ms: u64,
    /// Set if there were too many blocks to remember: until this time, every block counts as
    /// deleted.
    all_until_ms: Option<u64>,
}

impl RecentDeletions {
    fn remember(&mut self, blocks: &[BlockRef], now_ms: u64) {
        self.forget_old(now_ms);
        for block in blocks {
            if self.current.len() == RECENT_DELETIONS_MAX {
                self.all_until_ms = Some(now_ms + 2 * SPAN_MS);
                return;
            }
            if self.current.is_empty() {
                self.current_since_ms = now_ms;
            }
            self.current.insert(Self::id_prefix(block));
        }
    }

    fn forget_old(&mut self, now_ms: u64) {
        if self.all_until_ms.is_some_and(|until| until <= now_ms) {
            self.all_until_ms = None;
        }
        if (self.current.is_empty() && self.previous.is_empty())
            || now_ms < self.current_since_ms + SPAN_MS
        {
            return;
        }
        self.previous = std::mem::take(&mut self.current);
        self.current_since_ms = now_ms;
    }

    fn may_contain(&self, block: &BlockRef) -> bool {
        let prefix = Self::id_prefix(block);
        self.all_until_ms.is_some()
            || self.current.contains(&prefix)
            || self.previous.contains(&prefix)
    }

    fn id_prefix(block: &BlockRef) -> u64 {
        // A block ID is already a hash.
        let prefix = block.id.0.first_chunk::<8>();
        prefix.map_or(0, |bytes| u64::from_be_bytes(*bytes))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;
    use protocol::block::{BlockId, BlockLocation};

    fn block(number: u32) -> BlockRef {
        let mut id = [0; 32];
        id[..4].copy_from_slice(&number.to_be_bytes());
        BlockRef {
            id: BlockId(id),
            length: 1,
            place: BlockLocation::File,
        }
    }

    fn now<F: Future>(future: F) -> Option<F::Output> {
        use futures_util::FutureExt;
        future.now_or_never()
    }

    #[test]
    fn block_held_by_a_write_is_not_deleted() {
        let fence = Rc::new(Fence::default());
        let (entry, recently_swept) = now(fence.enter(&[block(1), block(2)], 0)).unwrap();
        assert!(recently_swept.is_empty());
        assert_eq!(fence.begin([block(1), block(3)]), [block(3)]);
        fence.end(&[block(3)], 0);
        drop(entry);
        assert_eq!(fence.begin([block(1)]), [block(1)]);
    }

    #[test]
    fn write_waits_for_deletion_and_learns_its_result() {
        let fence = Rc::new(Fence::default());
        fence.begin([block(1)]);
        let blocks = [block(1)];
        let mut held = Box::pin(fence.enter(&blocks, 0));
        assert!(now(&mut held).is_none());
        fence.end(&[block(1)], 0);
        let (_entry, recently_swept) = now(held).unwrap();
        assert_eq!(recently_swept, [block(1)]);
        // A write of an unrelated block is unaffected.
        assert!(now(fence.enter(&[block(2)], 0)).unwrap().1.is_empty());
    }

    #[test]
    fn deleted_blocks_are_remembered_for_one_to_two_spans() {
        let fence = Rc::new(Fence::default());
        fence.begin([block(1)]);
        fence.end(&[block(1)], 1_000);
        assert_eq!(
            now(fence.enter(&[block(1)], 1_000 + SPAN_MS)).unwrap().1,
            [block(1)]
        );
        assert_eq!(
            now(fence.enter(&[block(1)], 1_000 + 2 * SPAN_MS))
                .unwrap()
                .1,
            []
        );
    }

    #[test]
    fn overflow_marks_every_block_as_recently_swept() {
        let fence = Rc::new(Fence::default());
        let many: Vec<BlockRef> = (0..=RECENT_DELETIONS_MAX as u32).map(block).collect();
        fence.begin(many.iter().copied());
        fence.end(&many, 0);
        let other = block(u32::MAX);
        assert_eq!(now(fence.enter(&[other], 1)).unwrap().1, [other]);
        assert_eq!(now(fence.enter(&[other], 3 * SPAN_MS)).unwrap().1, []);
    }

    #[test]
    fn kept_hold_outlives_its_write() {
        let fence = Rc::new(Fence::default());
        now(fence.enter(&[block(1)], 0)).unwrap().0.keep();
        assert!(fence.is_held(&block(1)));
        assert!(fence.begin([block(1)]).is_empty());
    }
}
