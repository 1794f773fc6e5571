//! Summaries of pending copies. They replace the markers of single blocks when there are too many,
//! so that a node's absence costs bounded memory, inodes and start time.
//!
//! A summary records how many blocks of a partition are pending and which nodes have them, but not
//! their ids. The audit finds these by comparing the partition.
//!
//! Each summary has one marker in `owed/`. Its name has the form of a block id: the partition,
//! [`TAG`], the number of blocks, and their bytes. Release 0.3 takes it for the marker of a removed
//! block, and its audit makes the copies.

use super::backlog::{NodeSet, Total};
use crate::data_dir::DataDir;
use protocol::block::BlockId;
use rustix::io::Errno;
use std::collections::BTreeMap;

/// Distinguishes the marker of a summary from a hash.
const TAG: [u8; 15] = [u8::MAX; 15];

/// The summaries of all partitions that have one.
#[derive(Debug, Default)]
pub(super) struct Summaries(BTreeMap<u8, Summary>);

#[derive(Debug, Default)]
struct Summary {
    /// Bounded by the subsets of the partition's replicas.
    groups: BTreeMap<Group, Total>,
    /// The current name of the marker.
    marker: Option<BlockId>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Group {
    /// `None` for blocks from before the start, until their first audit.
    holders: Option<NodeSet>,
    /// Whether the blocks were added before the latest audit of their partition began.
    is_audited: bool,
}

impl Summary {
    fn regroup(&mut self, change: impl Fn(Group) -> Option<Group>) {
        for (group, total) in std::mem::take(&mut self.groups) {
            if let Some(group) = change(group) {
                self.groups.entry(group).or_default().add(total);
            }
        }
    }

    fn total(&self) -> Total {
        let mut all = Total::default();
        self.groups.values().for_each(|total| all.add(*total));
        all
    }
}

impl Summaries {
    pub(super) fn contains(&self, partition: u8) -> bool {
        self.0.contains_key(&partition)
    }

    /// The partition, holders and total of each group of blocks.
    pub(super) fn groups(&self) -> impl Iterator<Item = (u8, Option<NodeSet>, Total)> {
        self.0.iter().flat_map(|(partition, summary)| {
            let groups = summary.groups.iter();
            groups.map(|(group, total)| (*partition, group.holders, *total))
        })
    }

    /// Adds blocks in memory. The caller must [save](Self::save) the summary.
    pub(super) fn add(&mut self, partition: u8, holders: Option<NodeSet>, total: Total) {
        let group = Group {
            holders,
            is_audited: false,
        };
        let groups = &mut self.0.entry(partition).or_default().groups;
        groups.entry(group).or_default().add(total);
    }

    /// Loads a marker from a listing. Returns false if it is the marker of a single block.
    pub(super) fn load(&mut self, data_dir: &DataDir, marker: BlockId) -> Result<bool, Errno> {
        let Some(total) = parse_marker(&marker) else {
            return Ok(false);
        };
        let partition = marker.partition();
        let current = self.0.get(&partition).and_then(|summary| summary.marker);
        // A long listing also returns names that this process has written.
        if current != Some(marker) && data_dir.has_pending(&marker)? {
            self.add(partition, None, total);
            if let Some(duplicate) = self.0.entry(partition).or_default().marker.replace(marker) {
                data_dir.unmark_pending(&duplicate)?;
            }
        }
        Ok(true)
    }

    /// Creates, renames or removes the marker of a partition. The caller syncs the directory.
    pub(super) fn save(&mut self, data_dir: &DataDir, partition: u8) -> Result<(), Errno> {
        let Some(summary) = self.0.get_mut(&partition) else {
            return Ok(());
        };
        if summary.groups.is_empty() {
            let marker = self.0.remove(&partition).and_then(|summary| summary.marker);
            return marker.map_or(Ok(()), |marker| data_dir.unmark_pending(&marker).map(drop));
        }
        let new = marker_name(partition, summary.total());
        if summary.marker != Some(new) {
            match summary
                .marker
                .map(|old| data_dir.rename_pending(&old, &new))
            {
                None | Some(Err(Errno::NOENT)) => data_dir.mark_pending(&new)?,
                Some(renamed) => renamed?,
            }
            summary.marker = Some(new);
        }
        Ok(())
    }

    /// To be called before an audit looks at the partition's blocks.
    pub(super) fn begin_audit(&mut self, partition: u8) {
        if let Some(summary) = self.0.get_mut(&partition) {
            summary.regroup(|group| {
                Some(Group {
                    is_audited: true,
                    ..group
                })
            });
        }
    }

    /// Records that the `complete` ones of the other `replicas` have all audited blocks.
    pub(super) fn end_audit(&mut self, partition: u8, replicas: NodeSet, complete: NodeSet) {
        if let Some(summary) = self.0.get_mut(&partition) {
            summary.regroup(|group| {
                if !group.is_audited {
                    return Some(group);
                }
                let holders = group.holders.unwrap_or(0) | complete;
                (replicas & !holders != 0).then_some(Group {
                    holders: Some(holders),
                    ..group
                })
            });
        }
    }

    /// Records that `nodes` lack blocks of the partition, which may be summarised ones.
    pub(super) fn remove_holders(&mut self, partition: u8, nodes: NodeSet) {
        if let Some(summary) = self.0.get_mut(&partition) {
            summary.regroup(|group| {
                let holders = group.holders.map(|holders| holders & !nodes);
                Some(Group { holders, ..group })
            });
        }
    }

    /// Translates the holders to a new placement. An audit in progress no longer counts.
    pub(super) fn renumber(&mut self, translate: impl Fn(NodeSet) -> NodeSet) {
        for summary in self.0.values_mut() {
            summary.regroup(|group| {
                let holders = group.holders.map(&translate);
                Some(Group {
                    holders,
                    is_audited: false,
                })
            });
        }
    }
}

fn marker_name(partition: u8, total: Total) -> BlockId {
    let counts = [total.blocks, total.bytes].map(u64::to_be_bytes);
    let mut bytes = [partition]
        .into_iter()
        .chain(TAG)
        .chain(counts.into_iter().flatten());
    BlockId(std::array::from_fn(|_| bytes.next().unwrap_or(0)))
}

fn parse_marker(marker: &BlockId) -> Option<Total> {
    let (blocks, bytes) = marker.0.get(1..)?.strip_prefix(&TAG)?.split_first_chunk()?;
    Some(Total {
        blocks: u64::from_be_bytes(*blocks),
        bytes: u64::from_be_bytes(bytes.try_into().ok()?),
        written_s: 0,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn marker_names_keep_totals_and_are_no_hashes(partition: u8, blocks: u64, bytes: u64) {
            let total = Total { blocks, bytes, written_s: 0 };
            let name = marker_name(partition, total);
            assert_eq!((name.partition(), parse_marker(&name)), (partition, Some(total)));
            assert_eq!(parse_marker(&BlockId(blake3::hash(&name.0).into())), None);
        }
    }

    #[test]
    fn audit_completes_only_blocks_from_before_its_start() {
        let total = |blocks| Total {
            blocks,
            ..Total::default()
        };
        let mut summaries = Summaries::default();
        summaries.add(7, Some(0b010), total(5));
        summaries.begin_audit(7);
        summaries.add(7, Some(0b010), total(1));
        summaries.end_audit(7, 0b110, 0b110);
        assert_eq!(
            Vec::from_iter(summaries.groups()),
            [(7, Some(0b010), total(1))]
        );
        summaries.begin_audit(7);
        summaries.renumber(|holders| holders << 1);
        summaries.end_audit(7, 0b110, 0b110);
        assert_eq!(
            Vec::from_iter(summaries.groups()),
            [(7, Some(0b100), total(1))]
        );
    }
}
