//! Handles requests from other nodes' block-stores.

use super::Replication;
use super::window::PART_BYTES_MAX;
use crate::contents::Contents;
use crate::disk::Disk;
use crate::limits::check_list;
use crate::pins::LocalId;
use crate::volume_reserve::Claim;
use protocol::block::{BlockError, BlockId, BlockRef, HashKey};
use protocol::bus::{Accept, Origin};
use protocol::copies::{Copies as Conversation, CopyAnswer, CopyCall};
use runtime::Serve;
use std::os::fd::OwnedFd;
use std::rc::Rc;

/// The service for other nodes.
pub struct CopyService<D: Disk>(pub(crate) Rc<Replication<D>>);

impl<D: Disk> Serve<Conversation> for CopyService<D> {
    /// The client's node, if it is another member of the cluster.
    type Session = Option<String>;

    fn connected(&self, accept: Accept) -> Option<String> {
        match accept.origin {
            Origin::Member { name, .. } => Some(name),
            Origin::Here | Origin::Stranger { .. } => None,
        }
    }

    async fn answer(
        &self,
        member: &Option<String>,
        call: CopyCall,
        _descriptors: Vec<OwnedFd>,
    ) -> (Result<CopyAnswer, BlockError>, Vec<OwnedFd>) {
        let answer = match member {
            Some(node) => self.0.answer_peer(node, call).await,
            None => Err(BlockError::Refused(
                "only other nodes may use this service".into(),
            )),
        };
        (answer, Vec::new())
    }
}

impl<D: Disk> Replication<D> {
    /// Handles one request from another node.
    pub(crate) async fn answer_peer(
        self: &Rc<Self>,
        node: &str,
        call: CopyCall,
    ) -> Result<CopyAnswer, BlockError> {
        self.shared.ensure_healthy()?;
        match call {
            CopyCall::Put {
                id,
                key,
                bytes,
                repair,
            } => self.store_copy(id, key, bytes.into(), repair).await,
            CopyCall::PutPart {
                transfer,
                length,
                offset,
                bytes,
            } => {
                if !self.assemblies.contains(&transfer) && !self.has_space_for(length as usize)? {
                    return Err(BlockError::Full);
                }
                if !self.assemblies.add(transfer, length, offset, bytes)? {
                    return Ok(CopyAnswer::Discarded);
                }
                self.forwards.wake(|request| request.transfer == transfer);
                Ok(CopyAnswer::Received)
            }
            CopyCall::Assemble {
                transfer,
                id,
                key,
                repair,
            } => match self.assemblies.take(&transfer).await {
                Some(contents) => self.store_copy(id, key, contents, repair).await,
                None => Ok(CopyAnswer::Discarded),
            },
            CopyCall::GetPart {
                block,
                offset,
                length,
                repair,
            } => {
                self.read_part(&block, offset, length, repair.then_some(node))
                    .await
            }
            CopyCall::Fetch { block } => self.answer_fetch(block).await,
            CopyCall::Forward(request) => self.answer_forward(request).await,
            CopyCall::Replicate { id, is_volume } => {
                // The caller pins the block, and its announcement may have been lost.
                self.announcements.record(node);
                Box::pin(self.answer_replicate(id, is_volume)).await
            }
            CopyCall::AnnouncePins => {
                self.announcements.record(node);
                Ok(CopyAnswer::Received)
            }
            CopyCall::FindPinned { blocks } => self.answer_find_pinned(blocks),
            CopyCall::Get { block } => {
                let (key, bytes) = self.read_block(&block).await?;
                Ok(CopyAnswer::Block { key, bytes })
            }
            CopyCall::Lacking { blocks } => self.answer_lacking(blocks),
            CopyCall::RangeSums {
                partition,
                digits,
                prefixes,
            } => self.answer_range_sums(partition, digits, &prefixes),
            CopyCall::Sum { partition } => {
                let (files, names) = self.partition_sum(partition)?;
                Ok(CopyAnswer::Sum { files, names })
            }
        }
    }

    /// See [`CopyCall::Lacking`].
    fn answer_lacking(&self, blocks: Vec<BlockId>) -> Result<CopyAnswer, BlockError> {
        check_list(&blocks)?;
        let mut missing = Vec::new();
        for id in blocks {
            match self.has_block(&id)? {
                // The other node relies on this response, so no sweep in progress may
                // remove the block.
                true => self.shared.pins.borrow_mut().unmark(LocalId::ById(id)),
                false => missing.push(id),
            }
        }
        // No other task has run since the first check, so this epoch holds for all blocks.
        let epoch = self.shared.epochs.current();
        let blocks = missing;
        Ok(CopyAnswer::Lacking { blocks, epoch })
    }

    /// See [`CopyCall::Put`].
    pub(super) async fn store_copy(
        &self,
        id: BlockId,
        key: HashKey,
        contents: Contents,
        repair: bool,
    ) -> Result<CopyAnswer, BlockError> {
        let is_new = !self.has_block(&id)?;
        if !repair {
            self.tombstones.borrow_mut().remove(&id);
        } else if is_new {
            self.check_tombstone(&id, contents.length() as u32)?;
        }
        if is_new {
            let claim = if repair { Claim::Repair } else { Claim::Upload };
            self.shared
                .check_reserve(claim, Some(key), contents.length())?;
        }
        let length = self.store_block(&id, key, contents).await?;
        self.forwards.wake(|request| request.id == id);
        if is_new {
            self.received_copies.borrow_mut().add(length);
        }
        if self.is_stray(&id) {
            self.strays.borrow_mut().add(id, length);
        }
        Ok(CopyAnswer::Kept(self.shared.epochs.current()))
    }

    /// See [`CopyCall::GetPart`]. `repaired_node` is the caller, if the part is for a repair.
    async fn read_part(
        &self,
        block: &BlockRef,
        offset: u32,
        length: u32,
        repaired_node: Option<&str>,
    ) -> Result<CopyAnswer, BlockError> {
        if length > PART_BYTES_MAX {
            return Err(BlockError::Refused(format!(
                "a part has at most {PART_BYTES_MAX} bytes"
            )));
        }
        let mut source = match length {
            // The caller wants only the key.
            0 => self.open_unverified(block).await?,
            _ => self.open_ranges(block).await?,
        };
        if let Some(node) = repaired_node {
            self.limit_repair(node, length).await;
        }
        let mut bytes = source.read(offset, length).await;
        if bytes.is_err() {
            // Reading the whole block records the damage.
            source = self.read_block(block).await?.into();
            bytes = source.read(offset, length).await;
        }
        Ok(CopyAnswer::Part {
            key: source.key,
            block_length: source.length,
            bytes: bytes?,
        })
    }
}
