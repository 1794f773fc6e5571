//! Tracks which nodes hold each under-replicated block, and builds the backlog report. `status`
//! uses the report to compute what the loss of a zone would cost.

use super::{ReplicaSet, Replication};
use crate::disk::Disk;
use protocol::backlog::{Amount, HOLDER_SETS_MAX, OwedCopies, StoreBacklog};
use protocol::block::{BlockError, BlockId};
use protocol::placement::{PARTITIONS, Placement};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// The state of a block with pending copies. Kept small, because a node that is offline for days
/// leaves millions of them.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct PendingBlock {
    /// The other nodes that have it: bit N stands for node N in the placement.
    holders: u64,
    /// The block's length in bytes; 0 for a marker from before startup that has not been compared
    /// yet.
    length: u32,
    /// When the block was acknowledged, in seconds since startup plus one; 0 means before startup.
    written_s: u32,
}

impl PendingBlock {
    /// A block that is acknowledged `uptime` after startup.
    pub(super) fn new(length: u32, uptime: Duration) -> Self {
        let written_s = u32::try_from(uptime.as_secs() + 1).unwrap_or(u32::MAX);
        Self {
            holders: 0,
            length,
            written_s,
        }
    }

    fn amount(self, uptime: Duration) -> Amount {
        let written = Duration::from_secs(self.written_s.saturating_sub(1).into());
        Amount {
            blocks: 1,
            bytes: self.length.into(),
            age_ms: milliseconds(uptime.saturating_sub(written)),
            predates_start: self.written_s == 0,
        }
    }
}

impl<D: Disk> Replication<D> {
    /// Records whether a node has a block, if copies of that block are pending.
    pub(super) fn record_holder(&self, id: &BlockId, node: &str, has_block: bool) {
        let mut blocks = self.pending.blocks.borrow_mut();
        if let (Some(block), Some(placement)) = (blocks.get_mut(id), self.placement()) {
            let bit = node_bit(&placement, node);
            block.holders = (block.holders & !bit) | if has_block { bit } else { 0 };
        }
    }

    /// Records that a block was compared with all reachable nodes.
    pub(super) fn record_compared(&self, id: &BlockId) {
        let mut blocks = self.pending.blocks.borrow_mut();
        if let Some(block) = blocks.get_mut(id).filter(|block| block.length == 0) {
            block.length = self.local_block(id).map_or(0, |local| local.length);
        }
    }

    /// Translates the holders of all blocks to the node numbers of a new placement.
    pub(super) fn renumber_holders(&self, old: &Placement, new: &Placement) {
        let bits: Vec<u64> = old
            .nodes
            .iter()
            .map(|node| node_bit(new, &node.name))
            .collect();
        for block in self.pending.blocks.borrow_mut().values_mut() {
            let holders = (0..)
                .zip(&bits)
                .filter(|(node, _)| is_holder(block.holders, *node));
            block.holders = holders.fold(0, |all, (_, bit)| all | bit);
        }
    }

    /// See [`protocol::block::BlockCall::Backlog`].
    pub(crate) fn backlog(&self) -> Result<StoreBacklog, BlockError> {
        let losses = self.shared.damage.borrow().total_found() + self.shared.missing_files.get();
        // On an empty disk the epochs begin again, and only the store's identity differs.
        let start = self.pending.first_epoch ^ self.shared.epochs.current().store;
        let mut backlog = StoreBacklog {
            generation: start.wrapping_add(losses),
            is_capped: self.shared.total_space()?.is_capped,
            ..StoreBacklog::default()
        };
        let Some(placement) = self.placement() else {
            backlog.unchecked_blocks = self.pending.count();
            return Ok(backlog);
        };
        let others =
            (0..=u8::MAX).map(|partition| ReplicaSet::new(placement.clone(), partition).others());
        let others: Vec<Vec<u8>> = others.collect();
        let mut by_node = vec![OwedCopies::default(); placement.nodes.len()];
        let mut by_holders: BTreeMap<u64, Amount> = BTreeMap::new();
        let uptime = self.pending.start_time.elapsed();
        for (id, block) in self.pending.blocks.borrow().iter() {
            let partition = usize::from(id.partition());
            let replicas = others.get(partition).into_iter().flatten();
            let missing = replicas.filter(|node| !is_holder(block.holders, **node));
            if missing.clone().next().is_none() {
                continue;
            }
            let fits =
                by_holders.len() < HOLDER_SETS_MAX || by_holders.contains_key(&block.holders);
            if block.length == 0 || !fits {
                backlog.unchecked_blocks += 1;
                continue;
            }
            let amount = block.amount(uptime);
            by_holders.entry(block.holders).or_default().add(amount);
            for node in missing {
                if let Some(pending) = by_node.get_mut(usize::from(*node)) {
                    add_copy(pending, partition, amount);
                }
            }
        }
        for (pending, node) in by_node.iter_mut().zip(&placement.nodes) {
            let accepted = self.transfer_queue(&node.name).last_accepted.get();
            let idle = accepted.map_or(uptime, |at: Instant| at.elapsed());
            pending.stalled_ms = milliseconds(idle).min(pending.amount.age_ms);
            pending.node.clone_from(&node.name);
        }
        backlog.by_node = by_node;
        backlog.by_holders = by_holders.into_iter().collect();
        Ok(backlog)
    }
}

fn add_copy(pending: &mut OwedCopies, partition: usize, amount: Amount) {
    pending.amount.add(amount);
    pending.partitions.resize(PARTITIONS, 0);
    if let Some(count) = pending.partitions.get_mut(partition) {
        *count = count.saturating_add(1);
    }
}

/// The named node's bit in a holder mask; 0 if the node is not in the placement.
fn node_bit(placement: &Placement, name: &str) -> u64 {
    let node = (0..u64::BITS)
        .zip(&placement.nodes)
        .find(|(_, node)| node.name == name);
    node.map_or(0, |(node, _)| 1 << node)
}

fn is_holder(holders: u64, node: u8) -> bool {
    holders.checked_shr(node.into()).unwrap_or(0) & 1 == 1
}

fn milliseconds(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
