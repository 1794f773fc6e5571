//! Decides which nodes have all blocks of a partition, by several comparisons of their tallies.
//!
//! At any single moment, nodes can differ although no block is missing: a copy is in progress, or
//! one node has removed garbage that another will remove soon. So a node has one of three states:
//! - *Complete*: it has recently agreed with the others.
//! - *Undecided*: it has just returned, and does not agree yet.
//! - *Lacking*: it has differed for longer than any copy or removal takes.
//!
//! Majorities decide which blocks are right. Every acknowledged write is on a majority of a
//! partition's nodes. Take a group of nodes that have exactly the same blocks, and that is so large
//! that every majority contains one of them. These nodes have all blocks, whatever another node
//! has. The other node has missed writes, or still has blocks that were deleted while it was away.
//!
//! After an earlier copy of a disk was put back, this does not hold: an acknowledged write can be
//! on a single node then. So nobody is complete while another node has as many blocks or more,
//! until these are removed there or copied, or until they have stayed for too long to be garbage.

use protocol::cluster::NodeKey;
use protocol::health::BlockPlacement;
use protocol::inventory::Tally;
use protocol::placement::PARTITIONS;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// Longer than a copy takes, and longer than garbage stays on one node after another has removed
/// it.
const UNDER_WAY: Duration = Duration::from_secs(3 * 60);
/// After this time without an answer, a node has missed writes. A shorter silence is only a late
/// answer.
const AWAY_AFTER: Duration = Duration::from_secs(10);
/// A node has probably lost files or its disk if, between two comparisons, it has lost more than
/// one part in this many of its blocks and more than [`LOST_BLOCKS`], or has only one part in this
/// many left. Then all earlier knowledge of the node is void.
const LOST_PART: u64 = 10;
const LOST_BLOCKS: u64 = 64;

/// The result of a comparison.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Compared {
    /// See [`protocol::health::Layout::complete`].
    pub(super) complete: Vec<Vec<u8>>,
    /// See [`protocol::health::Layout::undecided`].
    pub(super) undecided: Vec<Vec<u8>>,
    /// For each holder, the number of blocks of its partitions that others have and it lacks.
    /// `None` if it did not answer.
    pub(super) lacking: Vec<Option<u64>>,
}

/// The knowledge from earlier comparisons.
#[derive(Debug, Default)]
pub(super) struct Looks {
    nodes: BTreeMap<NodeKey, Node>,
}

/// A node that stores blocks.
#[derive(Debug)]
struct Node {
    /// The start of the comparisons that no long silence has interrupted.
    since: Instant,
    /// The first of the latest comparisons in a row without an answer.
    missed: Option<Instant>,
    blocks: u64,
    /// For each partition, the last time at which the node agreed with the others.
    agreed: Vec<Option<Instant>>,
}

impl Node {
    fn new(now: Instant) -> Self {
        Self {
            since: now,
            missed: None,
            blocks: 0,
            agreed: vec![None; PARTITIONS],
        }
    }
}

/// One partition in one comparison: the nodes that have answered, as indexes into the holders.
struct Partition<'a> {
    /// The nodes of which every write reaches a majority.
    present: &'a [u8],
    known: Vec<(u8, Tally)>,
}

impl Looks {
    /// Compares the `tallies` of all holders. An empty one means that the holder did not answer.
    /// `present` has the nodes of each partition without those to which blocks are only moving, if
    /// that is known.
    pub(super) fn compare(
        &mut self,
        now: Instant,
        placed: &BlockPlacement,
        present: Option<&[Vec<u8>]>,
        tallies: &[&[Tally]],
    ) -> Compared {
        self.note(now, placed, tallies);
        let mut compared = Compared {
            complete: Vec::new(),
            undecided: Vec::new(),
            lacking: tallies
                .iter()
                .map(|tallies| (!tallies.is_empty()).then_some(0))
                .collect(),
        };
        for (partition, homes) in placed.partitions.iter().enumerate() {
            let known = homes.iter().filter_map(|node| {
                let tally = tallies.get(usize::from(*node))?.get(partition)?;
                Some((*node, *tally))
            });
            let one = Partition {
                present: present
                    .and_then(|present| present.get(partition))
                    .unwrap_or(homes),
                known: known.collect(),
            };
            self.judge(now, placed, partition, &one, &mut compared);
        }
        compared
    }

    /// Forgets everything, because the disk of a node is an earlier copy of itself.
    pub(super) fn forget(&mut self) {
        self.nodes.clear();
    }

    /// Updates the knowledge of each node. It starts anew for a node that was away or has lost
    /// blocks.
    fn note(&mut self, now: Instant, placed: &BlockPlacement, tallies: &[&[Tally]]) {
        let holders = &placed.holders;
        self.nodes
            .retain(|key, _| holders.iter().any(|holder| holder.key == *key));
        for (holder, tallies) in holders.iter().zip(tallies) {
            let node = self.nodes.entry(holder.key);
            let node = node.or_insert_with(|| Node::new(now));
            if tallies.is_empty() {
                node.missed.get_or_insert(now);
                continue;
            }
            let blocks = tallies.iter().map(|tally| tally.blocks).sum();
            let was_away = node.missed.take();
            let was_away = was_away.is_some_and(|since| now - since >= AWAY_AFTER);
            let lost = node.blocks.saturating_sub(blocks);
            let has_lost_much = lost > LOST_BLOCKS.max(node.blocks / LOST_PART);
            let has_lost_most = blocks < node.blocks / LOST_PART;
            if was_away || has_lost_much || has_lost_most {
                *node = Node::new(now);
            }
            node.blocks = blocks;
        }
    }

    fn judge(
        &mut self,
        now: Instant,
        placed: &BlockPlacement,
        partition: usize,
        one: &Partition<'_>,
        compared: &mut Compared,
    ) {
        let key = |node: u8| placed.holders.get(usize::from(node)).map(|one| one.key);
        let seen = |node: u8| self.nodes.get(&key(node)?);
        let is_late = |at: Instant| now - at >= UNDER_WAY;
        let agreed_lately = |node: u8| {
            let agreed = seen(node).and_then(|node| *node.agreed.get(partition)?);
            agreed.is_some_and(|at| !is_late(at))
        };
        // If one of the nodes has only just joined the comparison, its missing or extra blocks may
        // still be in progress.
        let begun = one.known.iter().filter_map(|(node, _)| seen(*node));
        let is_young = begun.map(|node| node.since).any(|since| !is_late(since));
        let most = one.known.iter().map(|(_, tally)| tally.blocks).max();
        let most = most.unwrap_or(0);
        // Another node may have blocks that the agreeing ones lack. If it has had more blocks for
        // longer than garbage stays, it does.
        let is_outdone = |tally: &Tally| {
            let mut others = one.known.iter().filter(|(_, other)| other != tally);
            others.any(|(node, other)| {
                let is_doubtful = is_young && other.blocks == tally.blocks;
                (other.blocks > tally.blocks || is_doubtful) && !agreed_lately(*node)
            })
        };
        let agreeing = one.agreeing().filter(|tally| !is_outdone(tally));
        let (mut complete, mut undecided) = (Vec::new(), Vec::new());
        let mut agree = Vec::new();
        for (node, tally) in &one.known {
            let is_new = !one.present.contains(node);
            let lacks = if agreeing == Some(*tally) {
                agree.push(*node);
                complete.push(*node);
                0
            } else if agreed_lately(*node) {
                complete.push(*node);
                0
            } else if let Some(agreeing) = agreeing {
                if is_young && !is_new {
                    undecided.push(*node);
                }
                agreeing.blocks.saturating_sub(tally.blocks)
            } else if is_young && !is_new {
                undecided.push(*node);
                0
            } else {
                if one.is_fullest(tally, most) {
                    complete.push(*node);
                }
                most - tally.blocks
            };
            if let Some(Some(lacking)) = compared.lacking.get_mut(usize::from(*node)) {
                *lacking = lacking.saturating_add(lacks);
            }
        }
        for node in agree {
            let node = key(node).and_then(|key| self.nodes.get_mut(&key));
            let agreed = node.and_then(|node| node.agreed.get_mut(partition));
            agreed.into_iter().for_each(|at| *at = Some(now));
        }
        compared.complete.push(complete);
        compared.undecided.push(undecided);
    }
}

impl Partition<'_> {
    /// The tally of the nodes that have all blocks, if enough nodes agree to be sure.
    fn agreeing(&self) -> Option<Tally> {
        let majority = self.present.len() / 2 + 1;
        let count = |tally: &Tally| {
            let same = self.known.iter().filter(|(_, other)| other == tally);
            same.filter(|(node, _)| self.present.contains(node)).count()
        };
        let is_sure = |tally: &Tally| {
            let count = count(tally);
            // A single node has no other to agree with, unless it is the only one of the partition.
            (count > 1 || self.present.len() == 1) && self.present.len() - count < majority
        };
        let tallies = self.known.iter().map(|(_, tally)| *tally);
        let sure: BTreeSet<(usize, u64, u64)> = tallies
            .filter(is_sure)
            .map(|tally| (count(&tally), tally.blocks, tally.names))
            .collect();
        let (_, blocks, names) = sure.last().copied()?;
        Some(Tally { blocks, names })
    }

    /// Whether no node has more blocks, and no node has the same number of other blocks.
    fn is_fullest(&self, tally: &Tally, most: u64) -> bool {
        let fullest = self.known.iter().filter(|(_, other)| other.blocks == most);
        let names: BTreeSet<u64> = fullest.map(|(_, other)| other.names).collect();
        tally.blocks == most && names.len() == 1
    }
}

#[cfg(test)]
mod tests {
    #![allow(
        clippy::unwrap_used,
        clippy::indexing_slicing,
        reason = "a panic is how a test fails"
    )]
    use super::*;
    use crate::tests::Dice;
    use protocol::health::Holder;

    fn placed(nodes: u8, homes: &[u8]) -> BlockPlacement {
        let holder = |number: u8| Holder {
            key: NodeKey([number; 32]),
            zone: format!("z{number}"),
            stays: true,
        };
        BlockPlacement {
            copies: 3,
            holders: (0..nodes).map(holder).collect(),
            partitions: vec![homes.to_vec(); PARTITIONS],
            moving_since_ms: None,
            staged: false,
        }
    }

    fn set(names: &[u64]) -> BTreeSet<u64> {
        names.iter().copied().collect()
    }

    /// Partition 0 has these blocks on each node, and the others are empty. `None`: the node does
    /// not answer.
    fn tallies(nodes: &[Option<&BTreeSet<u64>>]) -> Vec<Vec<Tally>> {
        let of = |blocks: &BTreeSet<u64>| {
            let mut tallies = vec![Tally::default(); PARTITIONS];
            let mix = |name: &u64| name.wrapping_mul(0x9E37_79B9_7F4A_7C15);
            tallies[0] = Tally {
                blocks: blocks.len() as u64,
                names: blocks.iter().map(mix).fold(0, |all, name| all ^ name),
            };
            tallies
        };
        nodes
            .iter()
            .map(|node| node.map_or(Vec::new(), of))
            .collect()
    }

    /// One comparison: the complete nodes, the undecided nodes, and the numbers of lacking blocks.
    fn look(
        looks: &mut Looks,
        at: Instant,
        placed: &BlockPlacement,
        nodes: &[Option<&BTreeSet<u64>>],
    ) -> (Vec<u8>, Vec<u8>, Vec<Option<u64>>) {
        let tallies = tallies(nodes);
        let tallies: Vec<&[Tally]> = tallies.iter().map(Vec::as_slice).collect();
        let found = looks.compare(at, placed, None, &tallies);
        (
            found.complete[0].clone(),
            found.undecided[0].clone(),
            found.lacking,
        )
    }

    #[test]
    fn equal_majority_is_complete_and_others_are_decided_later() {
        let (whole, less, other) = (set(&[1, 2, 3]), set(&[1, 2]), set(&[1, 2, 4, 5]));
        let three = placed(3, &[0, 1, 2]);
        let two = placed(2, &[0, 1]);
        type Found<'a> = (&'a [u8], &'a [u8], &'a [Option<u64>]);
        let check = |placed: &BlockPlacement,
                     nodes: &[Option<&BTreeSet<u64>>],
                     first: Found,
                     late: Found| {
            let (mut looks, now) = (Looks::default(), Instant::now());
            for (at, expected) in [(now, first), (now + UNDER_WAY, late)] {
                let (complete, undecided, lacking) = look(&mut looks, at, placed, nodes);
                let found: Found = (&complete, &undecided, &lacking);
                assert_eq!(found, expected, "{nodes:?}");
            }
        };
        let (all, none) = ([0, 1, 2].as_slice(), [].as_slice());
        let same = (all, none, [Some(0); 3].as_slice());
        check(&three, &[Some(&whole); 3], same, same);
        // The third node has missed a block.
        let nodes = [Some(&whole), Some(&whole), Some(&less)];
        let lacking = [Some(0), Some(0), Some(1)];
        check(
            &three,
            &nodes,
            (&[0, 1], &[2], &lacking),
            (&[0, 1], none, &lacking),
        );
        // The third node has blocks that may have been deleted while it was away. If they stay,
        // they were not deleted.
        let nodes = [Some(&whole), Some(&whole), Some(&other)];
        let late = (&[2][..], none, &[Some(1), Some(1), Some(0)][..]);
        check(&three, &nodes, (none, all, &[Some(0); 3]), late);
        // One of two nodes has a block that the other lacks.
        let nodes = [Some(&whole), Some(&less)];
        let late = (&[0][..], none, &[Some(0), Some(1)][..]);
        check(&two, &nodes, (none, &[0, 1], &[Some(0); 2]), late);
        // The only reachable node has all blocks that any reachable node has.
        let nodes = [Some(&whole), None, None];
        let alone = [Some(0), None, None];
        check(&three, &nodes, (none, &[0], &alone), (&[0], none, &alone));
    }

    #[test]
    fn node_that_was_away_or_lost_blocks_is_compared_anew() {
        let placed = placed(2, &[0, 1]);
        let (whole, less) = (set(&(0..100).collect::<Vec<u64>>()), set(&[1, 2]));
        let now = Instant::now();
        let at = |seconds| now + Duration::from_secs(seconds);
        let mut looks = Looks::default();
        let both = look(&mut looks, now, &placed, &[Some(&whole), Some(&whole)]);
        assert_eq!(both.0, [0, 1]);
        // The disk of a node is almost empty from one comparison to the next.
        let emptied = look(&mut looks, at(1), &placed, &[Some(&whole), Some(&less)]);
        assert_eq!((emptied.0, emptied.1), (vec![0], vec![1]));

        let mut one_more = whole.clone();
        one_more.insert(1_000);
        for (away, expected) in [(AWAY_AFTER.as_secs(), vec![0]), (1, vec![0, 1])] {
            let mut looks = Looks::default();
            look(&mut looks, now, &placed, &[Some(&whole), Some(&whole)]);
            look(&mut looks, at(1), &placed, &[Some(&whole), None]);
            let back = look(
                &mut looks,
                at(1 + away),
                &placed,
                &[Some(&one_more), Some(&whole)],
            );
            assert_eq!(back.0, expected, "away for {away} s");
        }
    }

    /// The second node was away during a write, and the third has forgotten it.
    #[test]
    fn write_that_a_restored_disk_has_forgotten_is_missing() {
        let placed = placed(3, &[0, 1, 2]);
        let (before, after) = (set(&[1, 2]), set(&[1, 2, 3]));
        let (mut looks, now) = (Looks::default(), Instant::now());
        let at = |seconds| now + Duration::from_secs(seconds);
        let same = look(&mut looks, now, &placed, &[Some(&before); 3]);
        assert_eq!(same.0, [0, 1, 2]);
        looks.forget();
        let nodes = [Some(&after), Some(&before), Some(&before)];
        let found = look(&mut looks, at(30), &placed, &nodes);
        assert_eq!((found.0, found.1), (vec![], vec![0, 1, 2]));
        let copied = look(&mut looks, at(40), &placed, &[Some(&after); 3]);
        assert_eq!(copied.0, [0, 1, 2]);
    }

    /// Clients write and delete all the time. Each copy and each removal reaches each node at a
    /// different time.
    #[test]
    fn busy_cluster_lacks_nothing_and_a_lost_block_is_found() {
        for seed in 0..20 {
            let (placed, mut dice) = (placed(3, &[0, 1, 2]), Dice(seed));
            let mut looks = Looks::default();
            let mut nodes = [set(&[1]), set(&[1]), set(&[1])];
            // The second, the node, the block, and whether the block is added or removed.
            let mut under_way: Vec<(u64, usize, u64, bool)> = Vec::new();
            let began = Instant::now();
            for second in 0..1_000 {
                for _ in 0..dice.roll(3) {
                    let name = 10 + second * 10 + dice.roll(10);
                    for node in 0..3 {
                        let copied = second + dice.roll(4);
                        under_way.push((copied, node, name, true));
                        // The nodes sweep within some seconds of each other.
                        let swept = (second / 30 + 3) * 30 + dice.roll(12);
                        under_way.push((swept, node, name, false));
                    }
                }
                under_way.retain(|(at, node, name, comes)| {
                    match (*at > second, comes) {
                        (true, _) => {}
                        (false, true) => drop(nodes[*node].insert(*name)),
                        (false, false) => drop(nodes[*node].remove(name)),
                    }
                    *at > second
                });
                if second % 30 != 25 && dice.roll(5) > 0 {
                    continue;
                }
                let at = began + Duration::from_secs(second);
                let [a, b, c] = &nodes;
                let (complete, undecided, lacking) =
                    look(&mut looks, at, &placed, &[Some(a), Some(b), Some(c)]);
                if second >= 120 {
                    let found = (complete, undecided, lacking);
                    let expected = (vec![0, 1, 2], vec![], vec![Some(0); 3]);
                    assert_eq!(found, expected, "seed {seed}, second {second}");
                }
            }
            // Then the clients stop, and one node has lost a block.
            nodes.iter_mut().for_each(|node| *node = set(&[1, 2, 3, 4]));
            let at = began + Duration::from_secs(2_000);
            let lost = set(&[1, 2, 3]);
            let found = look(
                &mut looks,
                at,
                &placed,
                &[Some(&nodes[0]), Some(&lost), Some(&nodes[2])],
            );
            assert_eq!(
                (found.0, found.2),
                (vec![0, 2], vec![Some(0), Some(1), Some(0)])
            );
        }
    }
}
