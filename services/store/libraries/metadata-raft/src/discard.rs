//! Discards the rows and the log of a replica that was removed from its group.
//!
//! The replica keeps its vote and the ID of its last entry, so it breaks no promise. If it becomes a
//! member again, it rejects all entries until it has received a snapshot.

use super::Consensus;
use super::gate::PromiseState;
use super::group::{Group, PROPOSE_TIMEOUT, raft_error};
use super::messages::AppendResponse;
use super::queue::{Record, Write};
use super::tables::{BLOB_BYTES_MIN, bookkeeping_key};
use super::types::{Types, Vote};
use super::{encoding, snapshot};
use crate::Error;
use fjall::AbstractTree;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::AppendEntriesRequest;
use tokio::time::Instant;

/// Differs from the offset of every [`Layer`](super::overlay::Layer).
const EMPTY_GENERATION_OFFSET: u16 = 3;

impl Group {
    /// Whether this node has discarded its rows, and has received no snapshot since.
    pub fn is_discarded(&self) -> bool {
        self.shard.is_discarded.get()
    }

    /// When a leader last contacted this replica. `None` if there is nothing to discard, or if the
    /// replica may not be discarded now.
    pub fn unused_since(&self) -> Option<Instant> {
        drop(self.incoming_snapshot.try_lock().ok()?);
        let has_parts = self.staged_at.get().is_some();
        let raft_state = self.shard.raft_state();
        let has_data = match self.is_discarded() {
            true => raft_state.purged < raft_state.applied,
            false => raft_state.applied.is_some(),
        };
        let is_idle = !self.raft.is_leader()
            && raft_state.applied >= raft_state.committed
            && self.promise_state() == PromiseState::Intact;
        (is_idle && (has_data || has_parts)).then(|| self.last_contact.get())
    }

    /// On the leader: returns the argument for [`Self::discard`] if `node` is not a member, and all
    /// voters have stored its removal. Until then, a recovery could need its replica.
    pub async fn confirm_removal(&self, node: u64) -> Result<Option<Vec<u8>>, Error> {
        self.read().await?;
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let members = &metrics.membership_config;
        let stored = |id: u64| *metrics.replication.as_ref()?.get(&id)?;
        let is_removed = *members == metrics.committed_membership_config
            && members.nodes().all(|(id, _)| *id != node)
            && members
                .voter_ids()
                .all(|id| stored(id) >= *members.log_id());
        is_removed
            .then(|| encoding::encode_to_vec(&metrics.vote))
            .transpose()
    }

    /// Discards the replica, unless a leader has contacted it after `unused_since`, which the caller
    /// has read before it requested `confirmation`. Returns whether it did. If the process dies, the
    /// replica is either complete or counts as discarded.
    pub async fn discard(&self, confirmation: &[u8], unused_since: Instant) -> Result<bool, Error> {
        // Earlier leaders may still rely on this log, so they must be rejected from now on.
        self.accept_leader(encoding::decode(confirmation, "vote")?)
            .await?;
        if self.unused_since() != Some(unused_since) {
            return Ok(false);
        }
        let Ok(mut incoming_snapshot) = self.incoming_snapshot.try_lock() else {
            return Ok(false);
        };
        *incoming_snapshot = None;
        self.shard.disk.raise_format(metadata_state::FORMAT_0_4)?;
        let (generation, applied) = {
            let raft_state = self.shard.raft_state();
            (raft_state.generation, raft_state.applied)
        };
        self.shard
            .discard_generation(generation.wrapping_add(EMPTY_GENERATION_OFFSET))?;
        self.drop_tables().await?;
        snapshot::remove_other_generations(&self.shard).await?;
        self.staged_at.set(None);
        if let Some(applied) = applied {
            self.purge_through(applied.index).await?;
            // The empty state is in table files, so it replaces the entries as a snapshot does.
            let records = vec![Record::InstallSnapshot(applied), Record::Shrink];
            self.shard.disk.log_and_wait(self.number(), records).await?;
        }
        Ok(true)
    }

    /// Drops the tables that contain only rows of this shard. Unlike tombstones, this needs no space.
    async fn drop_tables(&self) -> Result<(), Error> {
        let range = self.number().to_be_bytes()..self.number().saturating_add(1).to_be_bytes();
        self.flush_with_new_blob_file().await?;
        let dropped = self.shard.disk.spawn_read(move |state| {
            Ok(state.tree.drop_range(range).map_err(fjall::Error::from)?)
        });
        dropped.await?;
        self.flush_with_new_blob_file().await
    }

    /// Keeps the blob file with the highest number alive. Otherwise fjall would reuse the number of
    /// a dropped file after a restart, together with that file's count of stale bytes.
    async fn flush_with_new_blob_file(&self) -> Result<(), Error> {
        let padding = Write {
            key: bookkeeping_key(0, b'p').into(),
            value: Some(vec![0; BLOB_BYTES_MIN as usize].into()),
        };
        self.shard.disk.write_and_wait(vec![padding]).await?;
        self.shard.disk.flush_to_files().await
    }

    /// Makes the empty state of a discarded replica the shard's state, for a recovery that has found
    /// no other replica.
    pub(super) async fn continue_without_rows(&self) -> Result<(), Error> {
        let (generation, applied, membership) = {
            let state = self.shard.raft_state();
            (state.generation, state.applied, state.membership.clone())
        };
        if let Some(applied) = applied {
            self.purge_through(applied.index).await?;
        }
        self.shard
            .switch_generation(generation, applied, &membership)
            .await
    }

    /// On the leader: makes sure that a discarded replica receives a snapshot. openraft sends none
    /// as long as it has the whole log.
    pub async fn purge_first_entry(&self) -> Result<(), Error> {
        if self.shard.raft_state().purged.is_some() {
            return Ok(());
        }
        self.purge_through(0).await
    }

    async fn purge_through(&self, index: u64) -> Result<(), Error> {
        self.raft.trigger().snapshot().await.map_err(raft_error)?;
        let wait = self.raft.wait(Some(PROPOSE_TIMEOUT));
        let covered = wait.metrics(
            |metrics| metrics.snapshot.is_some_and(|last| last.index >= index),
            "a snapshot covers the entries",
        );
        covered.await.map_err(raft_error)?;
        self.raft
            .trigger()
            .purge_log(index)
            .await
            .map_err(raft_error)
    }

    /// Answers an append to a discarded replica as if no entry matched.
    pub(super) async fn reject_entries(
        &self,
        request: AppendEntriesRequest<Types>,
    ) -> Result<AppendResponse, Error> {
        match self.accept_leader(request.vote).await? {
            outdated @ AppendResponse::HigherVote(_) => Ok(outdated),
            _ if request.prev_log_id.is_some() => Ok(AppendResponse::Conflict),
            heartbeat if request.entries.is_empty() => Ok(heartbeat),
            _ => Err(raft_error("this replica needs a snapshot")),
        }
    }

    async fn accept_leader(&self, vote: Vote) -> Result<AppendResponse, Error> {
        if !vote.committed {
            return Err(raft_error("the sender is not a leader"));
        }
        let heartbeat = AppendEntriesRequest {
            vote,
            prev_log_id: None,
            entries: Vec::new(),
            leader_commit: None,
        };
        let result = self.raft.append_entries(heartbeat).await;
        Ok(result.map_err(raft_error)?.into())
    }
}
