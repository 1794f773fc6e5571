//! Uploads through a full node. It sends each block to one replica, the *delegate*, which
//! replicates the block and owes its missing copies.

use super::commit::{REPLICATE_TIMEOUT, Upload};
use super::transfers::{unexpected_response, unless_stalled};
use super::{Lane, Replication, ScopedPin};
use crate::disk::Disk;
use crate::peers::PeerError;
use crate::pins::LocalId;
use protocol::block::{BlockError, BlockId, BlockRef};
use protocol::copies::{CopyAnswer, CopyCall};
use std::future::ready;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::Instant;

/// The next replica is tried when one has accepted nothing for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause between two probes of a delegate during its commit.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);
/// A delegate ends a stalled commit itself. This limit is for one whose disk hangs.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(30 * 60);

impl<D: Disk> Replication<D> {
    /// Whether other nodes can store a client's block without this one.
    pub(crate) fn can_delegate(&self) -> bool {
        self.all_run_0_4.get() && self.placement().is_some_and(|all| all.nodes.len() > 1)
    }

    /// Like [`Self::replicate`], for a verified and pinned block that is not stored here.
    pub(crate) async fn delegate(
        self: &Rc<Self>,
        block: &BlockRef,
        (key, bytes): Upload,
        is_volume: bool,
    ) -> Result<(), BlockError> {
        // Checked before anything is sent, so that a refused upload uses no space on other nodes.
        let replicas = self
            .replicas(&block.id)
            .filter(|replicas| self.can_delegate() && replicas.others_are_quorum())
            .ok_or(BlockError::Full)?;
        self.extend_pin(block.id);
        let _upload = self.keep_upload(&block.id, key, bytes);
        let mut nodes = self.nodes_by_distance(&replicas, &block.id);
        nodes.truncate(replicas.others().len());
        let mut nodes = Vec::from_iter(nodes.into_iter().map(|node| replicas.name(node)));
        nodes.sort_by_key(|node| !self.is_available(node));
        let mut failure = BlockError::Full;
        for node in nodes {
            match self.delegate_to(node, block, is_volume).await {
                Ok(result) => return result,
                Err(PeerError::Refused(BlockError::Full)) => {}
                Err(error) => failure = BlockError::TooFewCopies(format!("{node}: {error}")),
            }
        }
        Err(failure)
    }

    /// Returns the result of the node's commit, or an error if another node may do better.
    async fn delegate_to(
        &self,
        node: &str,
        block: &BlockRef,
        is_volume: bool,
    ) -> Result<Result<(), BlockError>, PeerError> {
        let (id, lane) = (block.id, Lane::of(block.length, is_volume));
        let start = Instant::now();
        let progress = || Some(self.last_progress(node, lane, start));
        let sent = unless_stalled(STALL_TIMEOUT, progress, self.send(node, block, lane)).await;
        sent.ok_or_else(|| PeerError::Unreachable("the transfer has stalled".into()))??;
        let call = CopyCall::Replicate { id, is_volume };
        let answer = tokio::select! {
            biased;
            answer = self.call_peer(node, call, COMMIT_TIMEOUT) => answer,
            error = self.probe_until_failure(node) => Err(error),
        };
        match answer {
            Ok(CopyAnswer::Kept(_)) => Ok(Ok(())),
            Ok(_) => Err(unexpected_response()),
            Err(PeerError::Refused(error @ (BlockError::Full | BlockError::TooFewCopies(_)))) => {
                Ok(Err(error))
            }
            Err(error) => Err(error),
        }
    }

    async fn probe_until_failure(&self, node: &str) -> PeerError {
        loop {
            tokio::time::sleep(PROBE_INTERVAL).await;
            let probe = CopyCall::Lacking { blocks: Vec::new() };
            if let Err(error) = self.call_peer(node, probe, REPLICATE_TIMEOUT).await {
                return error;
            }
        }
    }

    /// See [`CopyCall::Replicate`].
    pub(super) async fn answer_replicate(
        self: &Rc<Self>,
        id: BlockId,
        is_volume: bool,
    ) -> Result<CopyAnswer, BlockError> {
        let _pin = ScopedPin::pin(self, LocalId::ById(id));
        let (true, Some(block)) = (self.has_block(&id)?, self.local_block(&id)?) else {
            return Err(BlockError::NoSuchBlock);
        };
        let lane = Lane::of(block.length, is_volume);
        self.replicate(&block, lane, ready(Ok(()))).await?;
        Ok(CopyAnswer::Kept(self.shared.epochs.current()))
    }
}
