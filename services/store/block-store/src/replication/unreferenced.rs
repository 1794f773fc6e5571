//! Local blocks that no shard refers to and that are missing on some replica, for example after an
//! interrupted upload. No node needs a copy of them, so they are left out of comparisons between
//! nodes until the hourly sweep removes them, or an audit finds them on all replicas.

use super::Replication;
use crate::disk::Disk;
use protocol::block::{BlockId, BlockLocation, BlockRef, LIST_MAX};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

/// Interval for rechecking these blocks with metadata, because a later write may reference them.
const REVIEW_INTERVAL: Duration = Duration::from_secs(30);

impl<D: Disk> Replication<D> {
    /// Records which of `blocks` metadata has reported as unreferenced. The skipped copies of the
    /// others are pending again.
    pub(super) fn record_unreferenced(
        &self,
        blocks: &[BlockRef],
        unreferenced: &BTreeSet<BlockId>,
    ) {
        for BlockRef { id, place, .. } in blocks {
            // A sweep may have removed the block during the inquiry, or its record may be damaged.
            // It must not be subtracted from the tally a second time.
            let is_record = matches!(*place, BlockLocation::Packed { pack, page }
                if self.shared.tallies.has_record(id, pack, page));
            let is_here = || is_record || matches!(self.local_block(id), Ok(Some(_)));
            let is_excluded = unreferenced.contains(id) && is_here();
            let was_excluded = self.shared.tallies.exclude(id, is_excluded);
            if was_excluded && !unreferenced.contains(id) {
                self.restore_marker(id, REVIEW_INTERVAL);
            }
        }
    }

    /// Runs until the store exits.
    pub(crate) async fn run_unreferenced_reviews(self: Rc<Self>) {
        loop {
            tokio::time::sleep(REVIEW_INTERVAL).await;
            self.review_unreferenced().await;
            self.review_tombstones().await;
        }
    }

    pub(super) async fn review_unreferenced(&self) {
        for page in self.shared.tallies.excluded().chunks(LIST_MAX) {
            let blocks = Vec::from_iter(page.iter().filter_map(|id| self.local_block(id).ok()?));
            let unreferenced = self
                .inquiries
                .unreferenced(blocks.clone(), Vec::new())
                .await;
            self.record_unreferenced(&blocks, &unreferenced);
        }
    }
}
