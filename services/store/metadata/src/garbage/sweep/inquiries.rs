//! Answers the query that this node's block-store sends before it repairs copies on other nodes:
//! which of the blocks that those nodes are missing are not referenced by any shard?
//!
//! Such blocks were deleted while this node was offline, or will be swept soon, so the block-store
//! does not send them. If every other node has already removed a block, the next sweep checks it
//! and removes it from this disk in the usual steps. So the answer decides only which blocks are
//! copied, never which are deleted.

use super::shared::without_location;
use super::{STEP_BLOCKS_MAX, Sweep};
use futures_util::future::try_join_all;
use protocol::block::{BlockAnswer, BlockCall, BlockId, BlockRef, Inquiry};
use protocol::block::{INQUIRY_PAUSE_MS, INQUIRY_RESPONSE_MS};
use protocol::metadata::MetadataError;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The time before the next attempt, if this node is standalone or a call has failed.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// The delay doubles up to this, because each attempt sends the list to the shards that work.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);
/// How long an inquiry is tried. Until the block-store asks again, only a late response tells it
/// that the shards are back; meanwhile it takes all garbage for missing copies.
const RETRY_TIME: Duration = Duration::from_millis(INQUIRY_RESPONSE_MS + INQUIRY_PAUSE_MS);
/// How long leftover blocks are accumulated before their count is logged.
const LOG_DELAY: Duration = Duration::from_secs(10);

impl Sweep {
    /// Answers inquiries until the service ends.
    pub(crate) async fn answer_inquiries(self: Rc<Self>) {
        loop {
            if self.proposer.is_alone() {
                sleep(RETRY_DELAY).await;
                continue;
            }
            match self.call(&BlockCall::NextInquiry).await {
                Ok(Ok(BlockAnswer::Inquiry(Some(inquiry)))) => {
                    // Answered concurrently, because a remote leader adds latency.
                    tokio::task::spawn_local(self.clone().answer(inquiry));
                }
                Ok(Ok(BlockAnswer::Inquiry(None))) => {}
                _ => sleep(RETRY_DELAY).await,
            }
        }
    }

    async fn answer(self: Rc<Self>, inquiry: Inquiry) {
        let (begin, mut delay) = (Instant::now(), RETRY_DELAY);
        let garbage = loop {
            match self.find_garbage(&inquiry).await {
                Ok(garbage) => break garbage,
                Err(error) if begin.elapsed() >= RETRY_TIME => {
                    runtime::warn!("cannot check block references: {error}");
                    return;
                }
                Err(_) => sleep(delay).await,
            }
            delay = RETRY_DELAY_MAX.min(2 * delay);
        };
        let mut leftover_count = inquiry.local_only;
        leftover_count.retain(|block| garbage.contains(&block.id));
        if !leftover_count.is_empty() {
            self.log_leftovers(leftover_count.len());
            self.queue_garbage(leftover_count);
        }
        let call = BlockCall::AnswerInquiry {
            number: inquiry.number,
            unreferenced: garbage.into_iter().collect(),
        };
        if let Err(error) = self.call(&call).await {
            runtime::warn!("cannot send block references to the block-store: {error}");
        }
    }

    /// Logs the number of blocks that were deleted while this node was offline: at most once per
    /// [`LOG_DELAY`], because there is one inquiry per partition.
    fn log_leftovers(self: &Rc<Self>, count: usize) {
        if self
            .leftover_count
            .replace(self.leftover_count.get() + count)
            > 0
        {
            return;
        }
        let this = self.clone();
        tokio::task::spawn_local(async move {
            sleep(LOG_DELAY).await;
            let blocks = protocol::text::count(this.leftover_count.take(), "block");
            runtime::info!("removing {blocks} deleted while this node was offline");
        });
    }

    /// The blocks that no shard references, according to the leaders. This node's own replicas may
    /// be just as outdated as its blocks.
    async fn find_garbage(&self, inquiry: &Inquiry) -> Result<BTreeSet<BlockId>, MetadataError> {
        let all = inquiry.shared.iter().chain(&inquiry.local_only);
        // Strip the location, because a block that is packed here may be a file on other nodes.
        let all: Vec<BlockRef> = all.map(without_location).collect();
        let parts = all.chunks(STEP_BLOCKS_MAX as usize);
        let parts = parts.map(|part| self.unreferenced(part.to_vec(), None));
        let garbage = try_join_all(parts).await?.into_iter().flatten();
        Ok(garbage.map(|block| block.id).collect())
    }
}
