//! Decides which nodes have all blocks of a partition, by comparing their tallies over several
//! rounds.
//!
//! Pending copies, which are queued for a node, are known exactly, and are reported in the backlog.
//! The comparison finds other missing blocks. At any single moment, nodes can differ although no
//! acknowledged block is missing: a write is in progress, or one node has removed garbage that
//! another will remove soon. So a node has one of three states:
//! - *Complete*: it agrees with the others, apart from its pending copies. Or it has agreed
//!   recently, and since then no store has restarted or lost a block, no move has begun, and all
//!   nodes have reported their pending copies.
//! - *Undecided*: it differs, and either it has just come back online or it may lack copies that no
//!   node has reported.
//! - *Incomplete*: it has differed for longer than any write or removal takes.
//!
//! Majorities decide which set of blocks is correct. Every acknowledged write is on a majority of a
//! partition's nodes. Consider a set of nodes with identical blocks that intersects every majority.
//! These nodes have all blocks, whatever another node has. The other node has missed writes, or
//! still has blocks that were deleted while it was offline.
//!
//! After an earlier copy of a disk was restored, this does not hold: an acknowledged write may
//! exist on only one node. So no node is complete while another node has as many blocks or more,
//! until the extra blocks are removed or replicated, or have existed for too long to be garbage.
//! The same applies if one of the identical nodes may have lost blocks since it last agreed.

use protocol::cluster::NodeKey;
use protocol::health::BlockPlacement;
use protocol::inventory::Tally;
use protocol::placement::PARTITIONS;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// How long nodes may differ. Longer than a write takes, and longer than garbage stays on one node
/// after another has removed it.
const SETTLE_TIME: Duration = Duration::from_secs(3 * 60);
/// A node that does not respond for this long is assumed to have missed writes. A shorter delay
/// counts as a slow response.
const OFFLINE_TIMEOUT: Duration = Duration::from_secs(10);
/// For this long after the start of a move, a store may still use the previous placement. It then
/// neither sends its new blocks to the targets of the move nor marks those copies as pending.
const PLACEMENT_DELAY: Duration = Duration::from_secs(10);
/// A node has probably lost files or its disk if, between two comparisons, it has lost more than
/// 1/N of its blocks and more than [`LOST_BLOCKS`], or has less than 1/N left. Its history is then
/// discarded.
const LOST_DIVISOR: u64 = 10;
const LOST_BLOCKS: u64 = 64;

/// The result of a comparison.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Comparison {
    /// See [`protocol::health::Layout::complete`].
    pub(super) complete: Vec<Vec<u8>>,
    /// See [`protocol::health::Layout::undecided`].
    pub(super) undecided: Vec<Vec<u8>>,
    /// For each holder, the number of blocks that it is missing in its partitions. `None` if it did
    /// not answer.
    pub(super) missing_blocks: Vec<Option<u64>>,
}

/// What is known about one holder.
#[derive(Debug, Clone, Default)]
pub(super) struct HolderState<'a> {
    /// Empty if it did not answer.
    pub(super) tallies: &'a [Tally],
    /// For each partition, the number of blocks that other nodes have yet to send to it. Empty if
    /// there are none.
    pub(super) pending: Vec<u64>,
    /// See [`protocol::backlog::StoreBacklog::generation`].
    pub(super) generation: u64,
}

impl HolderState<'_> {
    fn pending_in(&self, partition: usize) -> u64 {
        self.pending.get(partition).copied().unwrap_or(0)
    }
}

/// The state carried over from earlier comparisons.
#[derive(Debug, Default)]
pub(super) struct History {
    nodes: BTreeMap<NodeKey, Node>,
    /// The members whose block-stores answered at the last comparison, with their generations.
    responding: BTreeSet<(NodeKey, u64)>,
    /// The start of the move that was in progress at the last comparison.
    moving_since_ms: Option<u64>,
    /// Agreements before this time do not prove that the target of a move is complete.
    targets_valid_from: Option<Instant>,
}

/// A node that stores blocks.
#[derive(Debug)]
struct Node {
    /// When tracking began, or restarted after a long outage.
    since: Instant,
    /// When the current run of unanswered comparisons began.
    unresponsive_since: Option<Instant>,
    blocks: u64,
    /// For each partition, the last time at which the node agreed with the others.
    agreed_at: Vec<Option<Instant>>,
    /// Agreements before this time do not prove that the node is complete.
    valid_from: Instant,
    generation: u64,
    /// For each partition, when the generation changed, unless the node has agreed since while all
    /// replicas answered.
    suspect_since: Vec<Option<Instant>>,
}

impl Node {
    fn new(now: Instant) -> Self {
        Self {
            since: now,
            unresponsive_since: None,
            blocks: 0,
            agreed_at: vec![None; PARTITIONS],
            valid_from: now,
            generation: 0,
            suspect_since: vec![None; PARTITIONS],
        }
    }

    /// Whether the store has recently restarted or lost blocks, and has not agreed since.
    fn may_have_lost_blocks(&self, now: Instant, partition: usize) -> bool {
        let since = self.suspect_since.get(partition).copied().flatten();
        since.is_some_and(|since| now - since < SETTLE_TIME)
    }

    /// A replica that has not answered may have the last copy of a block that this node has lost.
    fn record_agreement(&mut self, now: Instant, partition: usize, have_all_answered: bool) {
        let agreed_at = self.agreed_at.get_mut(partition);
        if let Some((agreed_at, since)) = agreed_at.zip(self.suspect_since.get_mut(partition)) {
            (*agreed_at, *since) = (Some(now), since.filter(|_| !have_all_answered));
        }
    }
}

/// One partition in one comparison: the nodes that have answered, as indexes into the holders.
struct Partition<'a> {
    /// The current replica set. Every write reaches a majority of it.
    current_replicas: &'a [u8],
    known: Vec<(u8, Tally)>,
    /// The number of pending copies for each holder.
    pending: Vec<u64>,
    /// The current replicas that may have lost acknowledged blocks since they last agreed.
    suspect: Vec<u8>,
}

impl History {
    /// Records the members whose block-stores respond, their generations, and whether any of them
    /// has unreported pending copies. If there are such copies, if a member has stopped responding,
    /// or if it may have lost its pending copies in a restart, any node may lack blocks that were
    /// written since it last agreed.
    pub(super) fn record_members(
        &mut self,
        now: Instant,
        responding: BTreeSet<(NodeKey, u64)>,
        unreported: bool,
    ) {
        if unreported || !self.responding.is_subset(&responding) {
            self.invalidate_agreements(now);
        }
        self.responding = responding;
    }

    /// Makes all nodes' agreements from before `now` invalid.
    fn invalidate_agreements(&mut self, now: Instant) {
        for node in self.nodes.values_mut() {
            node.valid_from = now;
        }
    }

    /// Compares all holders. `current_replicas`, if known, lists each partition's nodes without
    /// those that are only the target of a move.
    pub(super) fn compare(
        &mut self,
        now: Instant,
        placed: &BlockPlacement,
        current_replicas: Option<&[Vec<u8>]>,
        holder_states: &[HolderState<'_>],
    ) -> Comparison {
        self.update_nodes(now, placed, holder_states);
        let mut result = Comparison {
            complete: Vec::new(),
            undecided: Vec::new(),
            missing_blocks: holder_states
                .iter()
                .map(|one| (!one.tallies.is_empty()).then_some(0))
                .collect(),
        };
        for (partition, holders) in placed.partitions.iter().enumerate() {
            let known = holders.iter().filter_map(|node| {
                let tally = holder_states
                    .get(usize::from(*node))?
                    .tallies
                    .get(partition)?;
                Some((*node, *tally))
            });
            let current_replicas = current_replicas
                .and_then(|current_replicas| current_replicas.get(partition))
                .unwrap_or(holders);
            let suspect = current_replicas.iter().copied().filter(|node| {
                let holder = placed.holders.get(usize::from(*node));
                let node = holder.and_then(|holder| self.nodes.get(&holder.key));
                node.is_some_and(|node| node.may_have_lost_blocks(now, partition))
            });
            let mut one = Partition {
                current_replicas,
                suspect: suspect.collect(),
                known: known.collect(),
                pending: holder_states
                    .iter()
                    .map(|one| one.pending_in(partition))
                    .collect(),
            };
            one.add_pending_copies();
            self.compare_partition(now, placed, partition, &one, &mut result);
        }
        result
    }

    /// Clears the history after a node's disk was rolled back.
    pub(super) fn forget(&mut self) {
        self.nodes.clear();
    }

    /// Updates what is known about each node. The state is reset for a node that was offline or has
    /// lost blocks.
    fn update_nodes(
        &mut self,
        now: Instant,
        placed: &BlockPlacement,
        holder_states: &[HolderState<'_>],
    ) {
        let holders = &placed.holders;
        // A move can return a partition to a node that has missed its writes since they agreed.
        let earlier_move = std::mem::replace(&mut self.moving_since_ms, placed.moving_since_ms);
        let is_new_move =
            placed.moving_since_ms.is_some() && placed.moving_since_ms != earlier_move;
        if is_new_move {
            self.targets_valid_from = Some(now + PLACEMENT_DELAY);
        }
        self.nodes
            .retain(|key, _| holders.iter().any(|holder| holder.key == *key));
        let mut has_returned = false;
        for (holder, holding) in holders.iter().zip(holder_states) {
            let tallies = holding.tallies;
            let node = self.nodes.entry(holder.key);
            let node = node.or_insert_with(|| Node::new(now));
            if tallies.is_empty() {
                node.unresponsive_since.get_or_insert(now);
                continue;
            }
            let blocks = tallies.iter().map(|tally| tally.blocks).sum();
            let was_offline = node.unresponsive_since.take();
            has_returned |= was_offline.is_some();
            let was_offline = was_offline.is_some_and(|since| now - since >= OFFLINE_TIMEOUT);
            let lost = node.blocks.saturating_sub(blocks);
            let has_lost_much = lost > LOST_BLOCKS.max(node.blocks / LOST_DIVISOR);
            let has_lost_most = blocks < node.blocks / LOST_DIVISOR;
            if was_offline || has_lost_much || has_lost_most {
                *node = Node {
                    generation: node.generation,
                    suspect_since: std::mem::take(&mut node.suspect_since),
                    ..Node::new(now)
                };
            }
            if node.generation != holding.generation {
                (node.generation, node.valid_from) = (holding.generation, now);
                node.suspect_since.fill(Some(now));
            }
            if is_new_move {
                node.valid_from = now;
            }
            node.blocks = blocks;
        }
        // The others may have agreed meanwhile only because one of them has lost blocks.
        let is_suspect =
            |node: &Node| (0..PARTITIONS).any(|one| node.may_have_lost_blocks(now, one));
        if has_returned && self.nodes.values().any(is_suspect) {
            self.invalidate_agreements(now);
        }
    }

    fn compare_partition(
        &mut self,
        now: Instant,
        placed: &BlockPlacement,
        partition: usize,
        one: &Partition<'_>,
        result: &mut Comparison,
    ) {
        let key = |node: u8| placed.holders.get(usize::from(node)).map(|one| one.key);
        let seen = |node: u8| self.nodes.get(&key(node)?);
        let is_old = |at: Instant| now - at >= SETTLE_TIME;
        let agreed_at = |node: u8| seen(node).and_then(|node| *node.agreed_at.get(partition)?);
        let agreed_recently = |node: u8| agreed_at(node).is_some_and(|at| !is_old(at));
        let is_valid = |node: u8| {
            let is_target = !one.current_replicas.contains(&node);
            let as_target = self.targets_valid_from.filter(|_| is_target);
            agreed_at(node) >= seen(node).map(|node| node.valid_from).max(as_target)
        };
        // If one of the nodes has only just joined the comparison, the difference may be due to
        // writes or removals in progress.
        let begun = one.known.iter().filter_map(|(node, _)| seen(*node));
        let is_recent = begun.map(|node| node.since).any(|since| !is_old(since));
        let most = one.known.iter().map(|(_, tally)| tally.blocks).max();
        let most = most.unwrap_or(0);
        // Another node may have blocks that the agreeing ones lack. That is certain once it has had
        // more blocks for longer than garbage survives. Its recent agreement rules that out only if
        // the agreeing nodes have lost nothing.
        let is_exceeded = |tally: &Tally| {
            let is_suspect = one.suspect_tallies().any(|suspect| suspect == *tally);
            let mut others = one.known.iter().filter(|(_, other)| other != tally);
            others.any(|(node, other)| {
                let is_doubtful = (is_recent || is_suspect) && other.blocks == tally.blocks;
                (other.blocks > tally.blocks || is_doubtful)
                    && (is_suspect || !agreed_recently(*node))
            })
        };
        let agreeing = one.majority_tally().filter(|tally| !is_exceeded(tally));
        let (mut complete, mut undecided) = (Vec::new(), Vec::new());
        let mut agree = Vec::new();
        for (node, tally) in &one.known {
            let is_new = !one.current_replicas.contains(node);
            let missing = if agreeing == Some(*tally) {
                agree.push(*node);
                complete.push(*node);
                0
            } else if agreed_recently(*node) && is_valid(*node) {
                complete.push(*node);
                0
            } else if agreed_recently(*node) {
                undecided.push(*node);
                agreeing.map_or(0, |agreeing| agreeing.blocks.saturating_sub(tally.blocks))
            } else if let Some(agreeing) = agreeing {
                if is_recent && !is_new {
                    undecided.push(*node);
                }
                agreeing.blocks.saturating_sub(tally.blocks)
            } else if is_recent && !is_new {
                undecided.push(*node);
                0
            } else {
                // The target of a move is no more certain than the replicas that fill it.
                match (one.is_fullest(tally, most), is_recent || !one.has_source()) {
                    (true, true) => undecided.push(*node),
                    (true, false) => complete.push(*node),
                    (false, _) => {}
                }
                most - tally.blocks
            };
            if let Some(Some(missing_blocks)) = result.missing_blocks.get_mut(usize::from(*node)) {
                *missing_blocks =
                    missing_blocks.saturating_add(missing.max(one.pending_for(*node)));
            }
        }
        let has_answered = |node: &u8| one.known.iter().any(|(known, _)| known == node);
        let have_all_answered = one.current_replicas.iter().all(has_answered);
        for node in agree {
            if let Some(node) = key(node).and_then(|key| self.nodes.get_mut(&key)) {
                node.record_agreement(now, partition, have_all_answered);
            }
        }
        // The report of a pending copy may still list a holder that has lost the block.
        if one.suspect_tallies().any(|suspect| suspect.blocks < most) {
            undecided.extend(complete.extract_if(.., |node| one.pending_for(*node) > 0));
        }
        result.complete.push(complete);
        result.undecided.push(undecided);
    }
}

impl Partition<'_> {
    fn pending_for(&self, node: u8) -> u64 {
        self.pending.get(usize::from(node)).copied().unwrap_or(0)
    }

    /// Whether the tally of any current replica is known.
    fn has_source(&self) -> bool {
        let mut known = self.known.iter();
        known.any(|(node, _)| self.current_replicas.contains(node))
    }

    fn suspect_tallies(&self) -> impl Iterator<Item = Tally> {
        let known = self.known.iter();
        known.filter_map(|(node, tally)| self.suspect.contains(node).then_some(*tally))
    }

    /// Raises a node's tally to the highest tally if its pending copies explain the difference.
    fn add_pending_copies(&mut self) {
        let tallies = self.known.iter().map(|(_, tally)| *tally);
        let fullest = tallies.max_by_key(|tally| tally.blocks).unwrap_or_default();
        let explained = |(node, tally): &(u8, Tally)| match (1..=self.pending_for(*node))
            .contains(&(fullest.blocks - tally.blocks))
        {
            true => (*node, fullest),
            false => (*node, *tally),
        };
        self.known = self.known.iter().map(explained).collect();
    }

    /// The tally of the nodes that have all blocks, if enough nodes agree to be sure.
    fn majority_tally(&self) -> Option<Tally> {
        let majority = self.current_replicas.len() / 2 + 1;
        let count = |tally: &Tally| {
            let same = self.known.iter().filter(|(_, other)| other == tally);
            same.filter(|(node, _)| self.current_replicas.contains(node))
                .count()
        };
        let is_sure = |tally: &Tally| {
            let count = count(tally);
            // Agreement takes two nodes, unless the partition has only one replica.
            (count > 1 || self.current_replicas.len() == 1)
                && self.current_replicas.len() - count < majority
        };
        let tallies = self.known.iter().map(|(_, tally)| *tally);
        let sure: BTreeSet<(usize, u64, u64)> = tallies
            .filter(is_sure)
            .map(|tally| (count(&tally), tally.blocks, tally.names))
            .collect();
        let (_, blocks, names) = sure.last().copied()?;
        Some(Tally { blocks, names })
    }

    /// Whether no node has more blocks, and no node has the same count but different blocks.
    fn is_fullest(&self, tally: &Tally, most: u64) -> bool {
        let fullest = self.known.iter().filter(|(_, other)| other.blocks == most);
        let names: BTreeSet<u64> = fullest.map(|(_, other)| other.names).collect();
        tally.blocks == most && names.len() == 1
    }
}

#[cfg(test)]
mod tests;
