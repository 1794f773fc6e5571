//! Sends and fetches a block in parts, as fast as the [`Window`](super::window::Window) allows.

use super::Replication;
use super::lanes::Lane;
use super::transfers::{SEND_TIMEOUT, unexpected_response};
use super::window::PARTS_MAX;
use crate::disk::Disk;
use crate::files::ranges::BlockRanges;
use crate::peers::PeerError;
use futures_util::stream::{StreamExt, once, unfold};
use protocol::block::{BlockError, BlockLocation, BlockRef, HashKey};
use protocol::copies::{CopyAnswer, CopyCall, TransferId};
use std::pin::pin;
use std::time::Duration;
use tokio::time::Instant;

/// Time limit for one call that fetches a block or a part.
pub(super) const FETCH_TIMEOUT: Duration = Duration::from_secs(60);

impl<D: Disk> Replication<D> {
    /// Opens a local block for reading in parts.
    pub(super) async fn open_ranges(&self, block: &BlockRef) -> Result<BlockRanges<D>, BlockError> {
        match block.place {
            BlockLocation::File => self.files.open_ranges(&block.id).await,
            BlockLocation::Packed { .. } => self.read_block(block).await.map(BlockRanges::from),
        }
    }

    /// Sends a block in parts. Returns the node's response to the whole block, or
    /// [`CopyAnswer::Discarded`]. Only the receiver hashes the block.
    pub(super) async fn send_parts(
        &self,
        node: &str,
        block: &BlockRef,
        lane: Lane,
    ) -> Result<CopyAnswer, PeerError> {
        let queue = &*self.transfer_queue(node);
        let (state, window) = (queue.lanes.get(lane), queue.outgoing(lane));
        let source = &match block.place {
            BlockLocation::File => self.files.open_unverified(&block.id).await?,
            BlockLocation::Packed { .. } => self.open_ranges(block).await?,
        };
        let (transfer, length) = (self.next_transfer(), source.length);
        let turn = state.sending.lock().await;
        // The next block may start as soon as the last part has been sent.
        let parts = unfold((0, turn), async |(offset, turn)| {
            if offset >= length {
                return None;
            }
            let slot = window.reserve(length - offset).await;
            if lane == Lane::Repair {
                self.limit_repair(node, slot.bytes).await;
            }
            let end = offset + slot.bytes;
            let call = source.read(offset, slot.bytes).await;
            let call = call.map(|bytes| CopyCall::PutPart {
                transfer,
                length,
                offset,
                bytes,
            });
            Some(((call, Some(slot)), (end, turn)))
        });
        // Sent right after the parts, without waiting for their responses, which saves a round
        // trip.
        let assemble = CopyCall::Assemble {
            transfer,
            id: block.id,
            key: source.key,
            repair: lane == Lane::Repair,
        };
        let calls = parts.chain(once(std::future::ready((Ok(assemble), None))));
        let answers = calls.map(async |(call, slot)| {
            let answer = self.call_peer(node, call?, SEND_TIMEOUT);
            match slot {
                Some(slot) => slot.measure(&queue.base_delay, answer).await,
                None => answer.await,
            }
        });
        let mut answers = pin!(answers.buffer_unordered(PARTS_MAX));
        while let Some(answer) = answers.next().await {
            match answer? {
                CopyAnswer::Received => state.last_progress.set(Some(Instant::now())),
                kept @ CopyAnswer::Kept(_) => {
                    self.files.record_verified(&block.id, source);
                    return Ok(kept);
                }
                answer => return Ok(answer),
            }
        }
        Err(unexpected_response())
    }

    fn next_transfer(&self) -> TransferId {
        let serial = self.transfer_count.get();
        self.transfer_count.set(serial + 1);
        let sender = self.shared.epochs.current();
        TransferId { sender, serial }
    }

    /// Fetches a block in parts. The caller verifies it.
    pub(super) async fn fetch_parts(
        &self,
        node: &str,
        block: &BlockRef,
        lane: Lane,
    ) -> Result<(HashKey, Vec<u8>), PeerError> {
        let mut bytes = Vec::new();
        let (key, length) = self.fetch_range(node, block, lane, &mut bytes).await?;
        // When a damaged block is repaired, its length is unknown until the first response arrives.
        if length > block.length {
            let block = BlockRef { length, ..*block };
            self.fetch_range(node, &block, lane, &mut bytes).await?;
        }
        Ok((key, bytes))
    }

    /// Extends `bytes` to the length of `block`. Returns the key and the length that the node
    /// reports.
    async fn fetch_range(
        &self,
        node: &str,
        block: &BlockRef,
        lane: Lane,
        bytes: &mut Vec<u8>,
    ) -> Result<(HashKey, u32), PeerError> {
        let queue = &*self.transfer_queue(node);
        let end = crate::limits::check_length(block.length)?;
        let start = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
        let turn = queue.lanes.get(lane).fetching.lock().await;
        let slots = unfold((start, turn), async |(offset, turn)| {
            if offset >= end {
                return None;
            }
            let slot = queue.incoming(lane).reserve(end - offset).await;
            let next = offset + slot.bytes;
            Some(((offset, slot), (next, turn)))
        });
        let answers = slots.map(async |(offset, slot)| {
            let call = CopyCall::GetPart {
                block: *block,
                offset,
                length: slot.bytes,
                repair: lane == Lane::Repair,
            };
            let answer = self.call_peer(node, call, FETCH_TIMEOUT);
            slot.measure(&queue.base_delay, answer).await
        });
        let mut answers = pin!(answers.buffered(PARTS_MAX));
        let mut reported = Err(unexpected_response());
        while let Some(answer) = answers.next().await {
            let CopyAnswer::Part {
                key,
                block_length,
                bytes: part,
            } = answer?
            else {
                return Err(unexpected_response());
            };
            let room = (end as usize).saturating_sub(bytes.len());
            if part.len() > room {
                return Err(unexpected_response());
            }
            bytes.reserve_exact(room);
            bytes.extend_from_slice(&part);
            reported = Ok((key, block_length));
        }
        reported
    }
}
