//! Replaces damaged blocks with intact copies from other nodes, regardless of who found the damage:
//! a reader, another node or the scrub.

use super::fetch::UNKNOWN_LENGTH;
use super::{FetchOutcome, Replication, block_ref};
use crate::check::Unthrottled;
use crate::disk::Disk;
use protocol::block::{BLOCK_BYTES_MAX, BlockError, BlockId};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

/// Interval between two attempts, if no other node has the block or the disk is full.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

impl<D: Disk> Replication<D> {
    /// Runs until the store exits.
    pub(crate) async fn run_repairs(self: Rc<Self>) {
        let mut logged = BTreeSet::new();
        loop {
            // Registered before the checks, so that no request in between is missed.
            let repair_needed = self.shared.repair_needed.notified();
            self.check_changed_files().await;
            let damaged = match self.placement() {
                Some(_) => self.shared.damage.borrow().files(),
                None => BTreeSet::new(),
            };
            logged.retain(|id| damaged.contains(id));
            for id in damaged {
                // Skips blocks that a read is fetching already, and logs each failure once.
                if self.fetches.get(&id).is_none()
                    && let Err(reason) = self.try_repair(&id).await
                    && !self.forget_unreferenced(&id).await
                    && logged.insert(id)
                {
                    runtime::error!("{reason}");
                }
            }
            let _ = tokio::time::timeout(RETRY_INTERVAL, repair_needed).await;
        }
    }

    /// Discards a damaged block that no shard references, as after an interrupted upload: no other
    /// node has it, and it is not needed. Returns whether it was unreferenced.
    async fn forget_unreferenced(&self, id: &BlockId) -> bool {
        let request = self
            .inquiries
            .unreferenced(vec![block_ref(*id, UNKNOWN_LENGTH)], Vec::new());
        let is_unreferenced = request.await.contains(id);
        // A client may have sent the block again meanwhile. Then it is not damaged any more.
        if is_unreferenced {
            self.files.forget_damage(id);
        }
        is_unreferenced
    }

    /// Checks the files that have changed since their last check. This flags the damaged ones, so
    /// that they can be replaced.
    async fn check_changed_files(&self) {
        loop {
            let next = self.shared.changed_files.borrow_mut().pop_first();
            let Some(id) = next else { return };
            let _ = self.files.check(&id, &Unthrottled).await;
        }
    }

    /// Replaces a damaged block, if it belongs to this node, and logs the result.
    pub(crate) async fn repair(&self, id: &BlockId) {
        if let Err(reason) = self.try_repair(id).await {
            runtime::error!("{reason}");
        }
    }

    /// Replaces a damaged block. The error is a message for the operator.
    async fn try_repair(&self, id: &BlockId) -> Result<(), String> {
        let Some(replicas) = self.replicas(id) else {
            return Ok(());
        };
        if replicas.own_node().is_none() {
            // The block does not belong to this node.
            self.shared.clear_damage(id);
            return Ok(());
        }
        if self.files.is_path_obstructed(id) {
            return Err(format!(
                "the path of block {id:?} is not a regular file; remove it from blocks/files"
            ));
        }
        let fetched = match self.has_space_for(BLOCK_BYTES_MAX as usize) {
            // The length is unknown, but fetching a block by its id does not need it.
            Ok(true) => self.fetch(&block_ref(*id, UNKNOWN_LENGTH)).await,
            Ok(false) => Err(BlockError::Full),
            Err(error) => Err(error),
        };
        self.record_fetch(&block_ref(*id, UNKNOWN_LENGTH), &fetched);
        match fetched {
            Ok(FetchOutcome::Stored) => {
                runtime::info!("repaired damaged block {id:?}");
                Ok(())
            }
            Ok(FetchOutcome::Transient(_) | FetchOutcome::Bytes(_)) | Err(BlockError::Full) => Err(
                format!("block {id:?} is damaged, and there is no space for an intact copy"),
            ),
            Err(error) => Err(format!(
                "block {id:?} is damaged, and no other node has an intact copy: {error}"
            )),
        }
    }
}
