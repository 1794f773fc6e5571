//! The sweep in a cluster whose nodes share blocks. Each node removes unreferenced blocks from its
//! own disk only, and no message delay can make it remove a block on which a write relies.
//!
//! # The steps
//! A fence on one node cannot hold a write that arrives through another node. So each write states
//! the copies on which it relies:
//! - Each block-store counts *epochs* ([`Epoch`]). A new epoch begins with each start and each
//!   Condemn.
//! - A store that reports that it has a block also reports its epoch. At that moment it clears the
//!   block's condemned mark.
//! - A write that references new blocks carries a *witness*: for each block, the epochs that enough
//!   nodes reported.
//!
//! To remove blocks from store N:
//! 1. N's metadata service tells N to condemn the blocks, which begins epoch e.
//! 2. N's metadata commits a *barrier* (N, e) in every shard. After the barrier, the shard refuses
//!    each write whose witness names N with an epoch before e ([`MetadataError::BlocksStale`]).
//! 3. N's metadata searches each shard for references, using a replica that has applied the
//!    barrier.
//! 4. N deletes the blocks that have no reference and are still marked.
//!
//! # Why no node removes a block on which a write relies
//! Take a write that names N in its witness, with epoch w, for a block that N deletes in step 4.
//! The write has one of two positions in the log of its shard:
//!
//! 1. Before the barrier. Then the replica in step 3 has applied the write. If it does not
//!    reference the block, the reference has since been dropped.
//! 2. After the barrier. Then w is e or later, so N reported the block after step 1. This report
//!    removed the mark. If N had already deleted the block, it had received the block again before
//!    the report.
//!
//! The argument needs no clock, no lease and no in-memory state. Late calls, retries, lost
//! responses, restarts and new leaders only delay the write or a step, or lose marks. It relies on
//! these facts:
//! - Epochs rise across restarts, and a new disk is a new store.
//! - A store without a placement begins no epoch. So once a layout exists, nothing is deleted from
//!   such a store.
//! - A copy of an object needs blocks that are referenced in its own shard at that moment. So a
//!   write that introduced these blocks came before it.
//! - The copies named in a witness are enough for durability. Another node may remove a copy that
//!   arrived later and on which no write relied. If a write of this block then takes effect, the
//!   writer's block-store sends the block to that node again, or the audit finds it missing.
//!
//! If a shard refuses a write, the writer's node confirms the blocks again: its block-store asks
//! the other nodes and sends them the blocks that they are missing. Then the node proposes the
//! write again. The client does not notice. If a shard has no leader, no block is removed.
//!
//! # A disk that was restored from an earlier copy
//! A restored disk reuses old epochs. Three checks detect this:
//! 1. [`crate::cluster::disk_rollback`] asks the other nodes at startup.
//! 2. A shard refuses a barrier below the one that it has.
//! 3. When a shard refuses a write, it returns the barriers that the write violated. When the
//!    writer's block-store confirms the write again, it does not count a store that still reports
//!    an earlier epoch.
//!
//! Then the store takes a new identity, like a new disk that already has some blocks. Before that,
//! each shard gets a barrier above every epoch of the old identity, so it refuses every write
//! that relied on the old identity. From then on, the store's copies count like any others, because
//! it reports only blocks that it has. The audit fetches the blocks that it is missing.
//!
//! # How all nodes remove the same garbage
//! 1. The leader of a shard reports recorded garbage to the other nodes. Each of them checks it for
//!    itself.
//! 2. A node that was offline has missed such reports. Its block-store asks about these blocks
//!    before it would send them to the other nodes ([`super::inquiries`]).
//! 3. The full pass finds the rest.
//!
//! *Strays* are referenced blocks that belong to other nodes. They are removed in the same steps,
//! but in step 3 their assigned nodes confirm that they hold a copy.

use super::{Sweep, block_missing_error, unexpected};
use crate::error::unavailable;
use futures_util::future::try_join_all;
use metadata_state::AnyChange;
use protocol::block::{
    BlockAnswer, BlockCall, BlockError, BlockLocation, BlockRef, Epoch, LIST_MAX, ROLLBACK_MESSAGE,
};
use protocol::metadata::MetadataError;
use protocol::peers::{PeersCall, REFERENCED_MAX};

use std::time::Duration;
use tokio::time::Instant;

/// The interval at which a node removes shared garbage and strays, in milliseconds. A round that
/// finds something costs a command in every shard, and a second attempt for writes in progress.
pub(crate) const SHARED_INTERVAL_MS: u64 = 30 * 1_000;
/// The delay between collecting the garbage of the shards that this node leads and the garbage that
/// other nodes have reported. All nodes check at the same wall-clock times. So the same blocks
/// disappear everywhere within a few seconds, and the disks match for the rest of the time. Nothing
/// else depends on the clocks.
const REPORTED_DELAY: Duration = Duration::from_secs(10);
/// The time from the start to the first barriers. By then, every shard has a leader, if it can have
/// one. These barriers check that the disk was not rolled back, without waiting for garbage.
pub(super) const FIRST_BARRIER_DELAY: Duration = Duration::from_secs(30);
/// How long a block must have been unreferenced before it is deleted while the store is nearly
/// full, in milliseconds. A writer that uses another node has pinned its blocks only there, and
/// would have to send the object again.
pub(super) const LOW_SPACE_GRACE_MS: u64 = 10 * 60 * 1_000;
/// The timeout for a report of garbage to another node.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of reported blocks in the queue. The full pass finds the others.
const REPORTED_MAX: usize = 1 << 16;

/// The times of the next checks on a node that shares blocks.
pub(super) struct SharedDeadlines {
    /// When to collect garbage in the shards that this node leads.
    pub(super) own: Instant,
    /// When to collect strays and peer-reported garbage. `None` until the next check of the shards
    /// that this node leads.
    pub(super) reported: Option<Instant>,
}

impl SharedDeadlines {
    /// The next deadlines, given that the shards that this node leads were checked at `now`.
    pub(super) fn after(now: Instant, now_ms: u64) -> Self {
        let phase_ms = now_ms % SHARED_INTERVAL_MS;
        let left_ms = SHARED_INTERVAL_MS - phase_ms;
        // Keep checks at least half an interval apart, even if the clock is frozen.
        let skipped_ms = match left_ms < SHARED_INTERVAL_MS / 2 {
            true => SHARED_INTERVAL_MS,
            false => 0,
        };
        Self {
            own: now + Duration::from_millis(left_ms + skipped_ms),
            reported: Some(now + REPORTED_DELAY.saturating_sub(Duration::from_millis(phase_ms))),
        }
    }
}

impl Sweep {
    /// Records blocks that another node has found unreferenced.
    pub(crate) fn queue_garbage(&self, blocks: Vec<BlockRef>) {
        let mut reported = self.reported.borrow_mut();
        for block in blocks {
            if reported.len() < REPORTED_MAX {
                reported.insert(block);
            }
        }
    }

    /// The epochs at which enough nodes had these blocks. `barriers` lists the barriers that the
    /// previous attempt violated: earlier confirmations from those stores no longer count.
    ///
    /// # Errors
    /// [`MetadataError::Unavailable`]: no node has one of the blocks any more, or too few nodes
    /// answer.
    pub(crate) async fn witness(
        &self,
        blocks: &[BlockRef],
        barriers: Option<&[Epoch]>,
    ) -> Result<Vec<Epoch>, MetadataError> {
        let mut epochs = Vec::new();
        for page in blocks.chunks(LIST_MAX) {
            let (blocks, recheck) = (page.to_vec(), barriers.map(<[Epoch]>::to_vec));
            match self.call(&BlockCall::Confirm { blocks, recheck }).await? {
                Ok(BlockAnswer::Confirmed(confirmed)) => epochs.extend(confirmed),
                Err(BlockError::NoSuchBlock) => return Err(block_missing_error()),
                other => return Err(unexpected(other)),
            }
        }
        Ok(Epoch::earliest(epochs))
    }

    /// Commits a barrier in every shard. From then on, no shard accepts a write that saw its blocks
    /// in this node's store before `since`.
    pub(crate) async fn raise_barriers(&self, since: Epoch) -> Result<(), MetadataError> {
        let raising = self.proposer.groups().iter().map(async |group| {
            let barrier = AnyChange::Barrier { since };
            let why = match self.proposer.propose(group, barrier).await {
                Ok(_) => return Ok(()),
                // Text of release 0.3: a leader of that release refuses with these words.
                Err(MetadataError::Refused(why)) if why.starts_with(ROLLBACK_MESSAGE) => {
                    self.record_rollback();
                    ROLLBACK_MESSAGE.into()
                }
                Err(error) => error.to_string(),
            };
            let number = group.number();
            Err(unavailable(format!(
                "garbage collection is postponed: shard {number} did not commit the barrier: {why}"
            )))
        });
        try_join_all(raising).await?;
        Ok(())
    }

    /// Records that this node's disk was rolled back.
    pub(crate) fn record_rollback(&self) {
        if !self.is_rolled_back.replace(true) {
            runtime::error!("this node: {ROLLBACK_MESSAGE}; resetting the block-store's identity");
        }
    }

    /// Whether this node's disk was rolled back, and its store has no new identity yet.
    pub(crate) fn is_rolled_back(&self) -> bool {
        self.is_rolled_back.get()
    }

    /// Gives the store of a restored disk a new identity:
    /// 1. Every shard gets a barrier above every epoch of the old identity. So no shard accepts
    ///    a write that saw its blocks under the old identity, because these blocks may be gone.
    /// 2. The store takes the new identity.
    ///
    /// If this process dies between the two steps, the next barrier is refused, and both steps are
    /// repeated.
    pub(super) async fn reset_identity(&self) -> Result<(), MetadataError> {
        if let Some(since) = self.condemn(Vec::new()).await?.since {
            let number = u64::MAX;
            self.raise_barriers(Epoch { number, ..since }).await?;
            match self.call(&BlockCall::ResetIdentity).await? {
                Ok(BlockAnswer::Done) => {}
                other => return Err(unexpected(other)),
            }
        }
        self.is_rolled_back.set(false);
        runtime::info!("the block-store has a new identity; fetching missing blocks from peers");
        Ok(())
    }

    /// Prepares a pass: begins an epoch, and commits its barrier in every shard. `None` if
    /// this node shares no blocks.
    pub(super) async fn begin_pass(&self) -> Result<Option<Epoch>, MetadataError> {
        let since = self.condemn(Vec::new()).await?.since;
        if let Some(since) = since {
            self.raise_barriers(since).await?;
        }
        Ok(since)
    }

    /// Removes strays, and the garbage that other nodes have reported. Returns the number of blocks
    /// that were deleted as garbage.
    pub(super) async fn collect_shared(&self) -> Result<u64, MetadataError> {
        if self.proposer.is_alone() {
            return Ok(0);
        }
        let mut removed = 0;
        loop {
            let next = || self.reported.borrow_mut().pop_first();
            let page: Vec<BlockRef> = std::iter::from_fn(next).take(LIST_MAX).collect();
            if page.is_empty() {
                break;
            }
            let (gone, _) = self.remove(page).await?;
            removed += gone;
        }
        while self.drop_strays().await? == LIST_MAX {}
        Ok(removed)
    }

    /// Removes some strays, and returns their number.
    async fn drop_strays(&self) -> Result<usize, MetadataError> {
        let (blocks, since) = match self.call(&BlockCall::CondemnStrays).await? {
            Ok(BlockAnswer::Condemned {
                blocks,
                since: Some(since),
                ..
            }) => (blocks, since),
            Ok(BlockAnswer::Condemned { .. }) => return Ok(0),
            other => return Err(unexpected(other)),
        };
        self.raise_barriers(since).await?;
        match self.call(&BlockCall::DropStrays { blocks }).await? {
            Ok(BlockAnswer::Deleted(gone)) => Ok(gone.len()),
            other => Err(unexpected(other)),
        }
    }

    /// Reports garbage to every other node. If a report is lost, that node's own pass finds the
    /// blocks.
    pub(super) fn report_garbage(&self, blocks: &[BlockRef]) {
        for name in self.proposer.others() {
            let proposer = self.proposer.clone();
            let blocks: Vec<BlockRef> = blocks.iter().map(without_location).collect();
            tokio::task::spawn_local(async move {
                for page in blocks.chunks(REFERENCED_MAX) {
                    let blocks = page.to_vec();
                    let garbage = PeersCall::Garbage { blocks };
                    let sent = proposer.peer_links().call(&name, &garbage, REPORT_TIMEOUT);
                    if sent.await.is_err() {
                        return;
                    }
                }
            });
        }
    }
}

/// The block without its location on this node: a block that is packed on one node may be a file on
/// another.
pub(super) fn without_location(block: &BlockRef) -> BlockRef {
    BlockRef {
        place: BlockLocation::File,
        ..*block
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_sweep_at_the_same_moments_whenever_they_started() {
        let now = Instant::now();
        let check = |phase_ms: u64, own_ms: u64, reported_ms: u64| {
            let deadlines = SharedDeadlines::after(now, 7 * SHARED_INTERVAL_MS + phase_ms);
            let after_ms = |at: Instant| u64::try_from((at - now).as_millis());
            assert_eq!(after_ms(deadlines.own), Ok(own_ms), "{phase_ms}");
            assert_eq!(
                deadlines.reported.map(after_ms),
                Some(Ok(reported_ms)),
                "{phase_ms}"
            );
        };
        check(0, 30_000, 10_000);
        check(4_000, 26_000, 6_000);
        check(15_000, 15_000, 0);
        check(29_000, 31_000, 0);
    }
}
