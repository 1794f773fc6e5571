//! The fence between writes and the sweep: no write takes effect while one of its blocks is being
//! deleted.
//!
//! 1. A write calls [`Fence::enter`] before it takes effect. If the sweep is deleting one of its
//!    blocks, the write waits. The write keeps the [`Entry`] until it has taken effect or failed,
//!    or until the process ends if the outcome is unknown.
//! 2. The sweep calls [`Fence::begin`] before it checks for references, and deletes only the blocks
//!    that no write holds.
//! 3. The sweep calls [`Fence::end`] when the block-store has answered. The waiting writes
//!    continue.
//!
//! The module documentation of `sweep.rs` has the full correctness argument. Writes and the sweep
//! run on the same thread, so no other task runs between two awaits of a function.

use protocol::block::BlockRef;
use std::cell::RefCell;
use std::collections::{HashMap, HashSet};
use std::rc::Rc;
use tokio::sync::Notify;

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
    /// Holds `blocks` for a write, once none of them is being deleted. The caller must then check
    /// that they still exist.
    pub(crate) async fn enter(self: &Rc<Self>, blocks: &[BlockRef]) -> Entry {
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
        let (fence, blocks) = (self.clone(), blocks.to_vec());
        Entry { fence, blocks }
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

    /// Ends the deletion, after the block-store has answered or failed to.
    pub(crate) fn end(&self) {
        self.state.borrow_mut().deleting.clear();
        self.deletion_ended.notify_waiters();
    }

    /// Whether a write in progress references `block`.
    pub(crate) fn is_held(&self, block: &BlockRef) -> bool {
        self.state.borrow().held.contains_key(block)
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
        let entry = now(fence.enter(&[block(1), block(2)])).unwrap();
        assert_eq!(fence.begin([block(1), block(3)]), [block(3)]);
        fence.end();
        drop(entry);
        assert_eq!(fence.begin([block(1)]), [block(1)]);
    }

    #[test]
    fn write_waits_for_the_deletion_of_its_own_blocks() {
        let fence = Rc::new(Fence::default());
        fence.begin([block(1)]);
        let blocks = [block(1)];
        let mut held = Box::pin(fence.enter(&blocks));
        assert!(now(&mut held).is_none());
        assert!(now(fence.enter(&[block(2)])).is_some());
        fence.end();
        assert!(now(held).is_some());
    }

    #[test]
    fn kept_hold_outlives_its_write() {
        let fence = Rc::new(Fence::default());
        now(fence.enter(&[block(1)])).unwrap().keep();
        assert!(fence.is_held(&block(1)));
        assert!(fence.begin([block(1)]).is_empty());
    }
}
