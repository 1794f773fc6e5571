//! A cheap first check for the full pass. Asking about a block sends its name to every shard. But
//! the pass lists blocks in order, so each shard can instead return four bytes for each block that
//! it references in the same range of names.
//!
//! The result only decides which blocks get the exact check. A collision or an outdated replica
//! keeps garbage until the next pass, and deletes nothing.

use super::{Sweep, failed};
use crate::proposer::{self, Failure, Leader, search_deadline};
use futures_util::future::try_join_all;
use metadata_raft::{Consensus, Group, Shard};
use metadata_state::fingerprint;
use protocol::block::{BlockLocation, BlockRef, Epoch};
use protocol::metadata::MetadataError;
use protocol::peers::{BlockRange, PeersAnswer, PeersCall};
use protocol::release;
use std::collections::BTreeSet;
use std::rc::Rc;

impl Sweep {
    /// Drops most referenced blocks from a page of the full pass.
    pub(crate) async fn filter_referenced(
        &self,
        mut blocks: Vec<BlockRef>,
        since: Option<Epoch>,
    ) -> Result<Vec<BlockRef>, MetadataError> {
        let (ranges, salt) = (ranges_of(&blocks), self.proposer.now_ms());
        if ranges.is_empty() || !self.proposer.all_support(release::V0_4) {
            return Ok(blocks);
        }
        let groups = self.proposer.groups().iter();
        let found =
            try_join_all(groups.map(|group| self.fingerprints(group, &ranges, salt, since)));
        let found = BTreeSet::from_iter(found.await?.into_iter().flatten());
        // A record is referenced by its position, and others can have the same id.
        blocks.retain(|block| {
            block.place != BlockLocation::File || !found.contains(&fingerprint(&block.id, salt))
        });
        Ok(blocks)
    }

    async fn fingerprints(
        &self,
        group: &Group,
        ranges: &[BlockRange],
        salt: u64,
        since: Option<Epoch>,
    ) -> Result<Vec<[u8; 4]>, MetadataError> {
        let has_barrier =
            |since| matches!(metadata_state::has_barrier(group.rows(), &since), Ok(true));
        if !since.is_some_and(has_barrier) {
            let call = PeersCall::Fingerprints {
                shard: group.number(),
                ranges: ranges.to_vec(),
                salt,
            };
            match self
                .proposer
                .ask_leader(group, &call, true, search_deadline())
                .await?
            {
                Leader::Answer(PeersAnswer::Fingerprints(found)) => return Ok(found),
                Leader::Answer(other) => return Err(proposer::unexpected(&other)),
                Leader::Here => {}
            }
        }
        read_fingerprints(group.rows(), ranges.to_vec(), salt).await
    }
}

/// See [`PeersCall::Fingerprints`].
pub(crate) async fn answer_fingerprints(
    group: &Rc<Group>,
    ranges: Vec<BlockRange>,
    salt: u64,
) -> Result<Vec<[u8; 4]>, Failure> {
    Ok(read_fingerprints(group.read().await?, ranges, salt).await?)
}

async fn read_fingerprints(
    rows: &Shard,
    ranges: Vec<BlockRange>,
    salt: u64,
) -> Result<Vec<[u8; 4]>, MetadataError> {
    let found = rows.spawn_read(move |rows| metadata_state::fingerprints(rows, &ranges, salt));
    found.await.map_err(failed)
}

/// One range for each partition, because the partitions in between belong to other nodes.
fn ranges_of(blocks: &[BlockRef]) -> Vec<BlockRange> {
    let files = blocks
        .iter()
        .filter(|block| block.place == BlockLocation::File);
    let prefixes: Vec<[u8; 4]> = files
        .filter_map(|block| block.id.0.first_chunk().copied())
        .collect();
    let range = |prefixes: &[[u8; 4]]| {
        Some(BlockRange {
            first: *prefixes.first()?,
            last: *prefixes.last()?,
            // Strays are few among the blocks of their range, so asking about them is cheaper.
            blocks_max: u16::try_from(2 * prefixes.len()).ok()?,
        })
    };
    prefixes
        .chunk_by(|[a, ..], [b, ..]| a == b)
        .filter_map(range)
        .collect()
}
