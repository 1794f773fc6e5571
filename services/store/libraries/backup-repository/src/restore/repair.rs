//! Repairs the versions that a bucket still lists, but whose blocks are lost. Their metadata does
//! not change, because a block's name depends only on its content.

use super::Restore;
use super::source::Source;
use super::summary::step;
use crate::Result;
use crate::node::{Node, concurrently};
use crate::records::{Loss, VersionCopy};
use protocol::block::BlockRef;
use protocol::metadata::{Bucket, Content, Snapshot, StoredVersion};

const CHANGED: &str = "it is unreadable, and has changed since the backup; if its disk or node will not return, delete it and restore again to get the earlier content";
const STILL_UNREADABLE: &str =
    "it cannot be repaired in place; delete this version and restore again";

/// The blocks that a version has lost, each with its position in the version.
pub(super) type LostBlocks = Vec<(usize, BlockRef)>;

enum Outcome {
    /// The blocks were only unreachable for a moment.
    Readable,
    Repaired,
    Lost(Loss),
}

/// The lost blocks of each of `versions`, which belong to `snapshot`.
pub(super) async fn find_lost(
    node: &Node,
    bucket: &Bucket,
    snapshot: &Snapshot,
    versions: &[StoredVersion],
) -> Result<Vec<LostBlocks>> {
    let mut lists: Vec<Vec<BlockRef>> = Vec::new();
    for version in versions {
        lists.push(match version.object.as_ref().map(|one| &one.content) {
            Some(Content::Blocks(blocks)) => blocks.clone(),
            Some(Content::Parts { upload, parts }) => {
                let pages = crate::backup::parts(node, bucket, snapshot, upload, parts).await?;
                let parts = pages.into_iter().flatten();
                parts.flat_map(|(_, part)| part.blocks).collect()
            }
            Some(Content::Inline(_) | Content::Remote(_)) | None => Vec::new(),
        });
    }
    let missing = node.missing_blocks(&lists.concat()).await?;
    let lost = |blocks: Vec<BlockRef>| -> LostBlocks {
        let numbered = blocks.into_iter().enumerate();
        numbered.filter(|(_, one)| missing.contains(one)).collect()
    };
    Ok(lists.into_iter().map(lost).collect())
}

impl Restore<'_> {
    /// Each entry of `damaged` has the backup's copy of a version, and what the bucket has lost.
    pub(super) async fn repair(
        &mut self,
        source: &Source<'_>,
        bucket: &Bucket,
        damaged: &[(VersionCopy, LostBlocks)],
    ) -> Result<()> {
        let repairer = Repairer {
            node: self.node,
            source,
            bucket,
            is_dry_run: self.is_dry_run,
        };
        let repairs = damaged
            .iter()
            .map(|(copy, lost)| repairer.version(copy, lost));
        let outcomes = concurrently(repairs).await?;
        for ((copy, _), outcome) in damaged.iter().zip(outcomes) {
            match outcome {
                Outcome::Readable => self.result.kept += 1,
                Outcome::Lost(loss) => self.result.lost.push(loss),
                Outcome::Repaired => {
                    self.result.repaired += 1;
                    let (key, id, name) = (&copy.version.key, copy.version.id(), &bucket.name);
                    self.result.changes.extend(self.is_dry_run.then(|| {
                        step!("repair the key {key:?}, version {id}, in the bucket {name}")
                    }));
                }
            }
        }
        Ok(())
    }
}

struct Repairer<'a, 'b> {
    node: &'a Node,
    source: &'a Source<'b>,
    bucket: &'a Bucket,
    is_dry_run: bool,
}

impl Repairer<'_, '_> {
    async fn version(&self, copy: &VersionCopy, lost: &[(usize, BlockRef)]) -> Result<Outcome> {
        let _turn = self.source.turn(&copy.version).await;
        let (name, key) = (&self.bucket.name, self.bucket.hash_key);
        let loss = |reason: &str| Outcome::Lost(Loss::for_version(name, &copy.version, reason));
        // Blocks are paired by position, because a restored bucket has other names for them.
        let saved = Vec::from_iter(copy.blocks());
        let mut outcome = Outcome::Readable;
        for (position, block) in lost {
            if self.node.is_readable(block).await? {
                continue;
            }
            let Some(saved) = saved.get(*position) else {
                return Ok(loss(CHANGED));
            };
            let Some(bytes) = self.source.repository().find(&saved.id.0)? else {
                return Ok(Outcome::Lost(Loss::missing_data(name, &copy.version)));
            };
            if *blake3::keyed_hash(&key.0, &bytes).as_bytes() != block.id.0 {
                return Ok(loss(CHANGED));
            }
            if !self.is_dry_run {
                let written = self.node.write_block(key, bytes).await?;
                self.node.unpin(&[written]).await?;
                // A single node finds a small block by its place in a pack, not by its name.
                if written != *block && !self.node.is_readable(block).await? {
                    return Ok(loss(STILL_UNREADABLE));
                }
            }
            outcome = Outcome::Repaired;
        }
        Ok(outcome)
    }
}
