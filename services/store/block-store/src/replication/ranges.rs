//! Finds the blocks in which two replicas of a partition differ, by comparing checksums of ever
//! smaller ranges of ids. The traffic follows the number of differences, not the number of blocks.

use super::Replication;
use super::transfers::{QUERY_TIMEOUT, unexpected_response};
use crate::disk::Disk;
use crate::peers::PeerError;
use crate::tallies::{short_id, xor};
use protocol::block::{BlockError, BlockId};
use protocol::copies::{CopyAnswer, CopyCall, RANGES_MAX, RangeSums, SUBRANGES};

/// The ids of a range this small take no more bytes than the checksums of its subranges.
const LEAF_IDS_MAX: usize = 4;
/// The hexadecimal digits of the longest prefix.
const DIGITS_MAX: u8 = 8;

impl<D: Disk> Replication<D> {
    /// See [`CopyCall::Sum`]. Reads the disk only until the start has counted the partition.
    pub(super) fn partition_sum(&self, partition: u8) -> Result<(u64, [u8; 32]), BlockError> {
        if let Some(sum) = self.shared.tallies.sum(partition) {
            return Ok(sum);
        }
        let ids = self.files.list_ids(partition)?;
        Ok((ids.len() as u64, ids.iter().fold([0; 32], xor)))
    }

    /// See [`CopyCall::RangeSums`].
    pub(super) fn answer_range_sums(
        &self,
        partition: u8,
        digits: u8,
        prefixes: &[u32],
    ) -> Result<CopyAnswer, BlockError> {
        if digits >= DIGITS_MAX
            || prefixes.len() > RANGES_MAX
            || !prefixes.is_sorted_by(|a, b| a < b)
        {
            return Err(BlockError::Refused("invalid ranges".into()));
        }
        let ids = self.files.list_ids(partition)?;
        let sums = |prefix: &u32| {
            subranges(*prefix).map(|prefix| checksum(range(&ids, digits + 1, prefix)))
        };
        Ok(CopyAnswer::RangeSums(prefixes.iter().map(sums).collect()))
    }

    /// Those of a partition's sorted `ids` that the node may be missing.
    pub(super) async fn find_differences(
        &self,
        node: &str,
        partition: u8,
        ids: &[BlockId],
    ) -> Result<Vec<BlockId>, PeerError> {
        if ids.len() <= LEAF_IDS_MAX || !self.all_run_0_4.get() {
            return Ok(ids.to_vec());
        }
        let (mut found, mut differing) = (Vec::new(), vec![0]);
        for digits in 1..=DIGITS_MAX {
            for page in std::mem::take(&mut differing).chunks(RANGES_MAX) {
                let sums = self
                    .query_range_sums(node, partition, digits - 1, page)
                    .await?;
                let prefixes = page.iter().copied().flat_map(subranges);
                for (prefix, remote) in prefixes.zip(sums.into_iter().flatten()) {
                    let local = range(ids, digits, prefix);
                    if checksum(local) == remote {
                        continue;
                    }
                    match local.len() <= LEAF_IDS_MAX
                        || remote == checksum(&[])
                        || digits == DIGITS_MAX
                    {
                        true => found.extend(local),
                        false => differing.push(prefix),
                    }
                }
            }
        }
        Ok(found)
    }

    async fn query_range_sums(
        &self,
        node: &str,
        partition: u8,
        digits: u8,
        prefixes: &[u32],
    ) -> Result<Vec<RangeSums>, PeerError> {
        let call = CopyCall::RangeSums {
            partition,
            digits,
            prefixes: prefixes.to_vec(),
        };
        match self.call_peer(node, call, QUERY_TIMEOUT).await? {
            CopyAnswer::RangeSums(sums) if sums.len() == prefixes.len() => Ok(sums),
            _ => Err(unexpected_response()),
        }
    }
}

fn subranges(prefix: u32) -> [u32; SUBRANGES] {
    std::array::from_fn(|digit| prefix << 4 | digit as u32)
}

/// The sorted `ids` with a prefix of 1 to [`DIGITS_MAX`] digits.
fn range(ids: &[BlockId], digits: u8, prefix: u32) -> &[BlockId] {
    let prefix_of = |id: &BlockId| {
        let [_, a, b, c, d, ..] = id.0;
        u32::from_be_bytes([a, b, c, d]) >> (4 * (DIGITS_MAX - digits))
    };
    let start = ids.partition_point(|id| prefix_of(id) < prefix);
    let end = ids.partition_point(|id| prefix_of(id) <= prefix);
    ids.get(start..end).unwrap_or_default()
}

fn checksum(ids: &[BlockId]) -> [u8; 8] {
    ids.iter()
        .fold(0, |sum, id| sum ^ short_id(id))
        .to_le_bytes()
}
