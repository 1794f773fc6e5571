//! Implements openraft's state machine traits for a shard. It applies `metadata_state`, which does
//! no I/O, to the shard's rows.

use super::rules;
use super::shard::Shard;
use super::snapshot::{RaftSnapshot, Snapshot, View};
use super::types::{LogId, SnapshotMeta, StoredMembership, Types};
use crate::Error;
use futures_util::{Stream, TryStreamExt};
use metadata_state::{Affected, Command, Outcome};
use openraft::entry::RaftEntry;
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};
use protocol::metadata::{MetadataError, Reply};
use std::io;
use std::rc::Rc;
use std::sync::Arc;

/// The state machine of one shard.
#[derive(Clone)]
pub(crate) struct StateMachine {
    pub(crate) shard: Rc<Shard>,
}

impl StateMachine {
    async fn apply_command(
        &self,
        command: Arc<Command>,
    ) -> Result<(Outcome, Vec<super::queue::Write>), Error> {
        let applied = match metadata_state::is_scanning_change(&command.change) {
            true => self.shard.spawn_apply(command).await,
            false => {
                rules::apply(&*self.shard, self.shard.state_prefix(), &command).map_err(Error::from)
            }
        };
        match applied {
            // The command is skipped. An error here would recur after each restart, and would make
            // all other objects of the shard unavailable. The affected object stays damaged on this
            // disk until it is repaired.
            Err(error @ Error::Damaged(_)) => {
                runtime::error!("shard {}: {error}", self.shard.number);
                Ok((
                    Err(MetadataError::Unavailable(error.to_string())),
                    Vec::new(),
                ))
            }
            result => result,
        }
    }

    /// Returns the current state, to be sent.
    async fn view(&self) -> Result<RaftSnapshot, io::Error> {
        let view = View::of(&self.shard).await.map_err(io::Error::other)?;
        let (last_log_id, last_membership) = view.position().map_err(io::Error::other)?;
        let meta = SnapshotMeta {
            last_log_id,
            last_membership,
        };
        Ok(RaftSnapshot {
            meta,
            snapshot: Snapshot::View(view),
        })
    }
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotData = Snapshot;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        let raft_state = self.shard.raft_state();
        Ok((raft_state.applied, raft_state.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<Types>, io::Error>> + Unpin + OptionalSend,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let log_id = entry.log_id();
            let (mut membership, mut affected) = (None, Affected::All);
            let (outcome, writes) = match entry.payload {
                EntryPayload::Blank => (Ok(Reply::Done), Vec::new()),
                EntryPayload::Normal(proposal) => {
                    if self.shard.number == 0 {
                        // The command reports a damaged row itself.
                        let change = &proposal.0.change;
                        affected = Affected::by(&*self.shard, change).unwrap_or(affected);
                    }
                    let applied = self.apply_command(proposal.0).await;
                    applied.map_err(io::Error::other)?
                }
                EntryPayload::Membership(members) => {
                    membership = Some(StoredMembership::new(Some(log_id), members));
                    (Ok(Reply::Done), Vec::new())
                }
            };
            self.shard
                .store_applied(writes, affected, log_id, membership)
                .map_err(io::Error::other)?;
            if let Some(responder) = responder {
                responder.send(outcome);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: Snapshot,
    ) -> Result<(), io::Error> {
        let install = super::snapshot::install(&self.shard, meta, snapshot);
        install.await.map_err(io::Error::other)
    }

    // The state is always on the disk, so "the current snapshot" is the current state.
    async fn get_current_snapshot(&mut self) -> Result<Option<RaftSnapshot>, io::Error> {
        if self.shard.raft_state().applied.is_none() {
            return Ok(None);
        }
        self.view().await.map(Some)
    }
}

impl RaftSnapshotBuilder<Types> for StateMachine {
    type SnapshotData = Snapshot;

    async fn build_snapshot(&mut self) -> Result<RaftSnapshot, io::Error> {
        self.view().await
    }
}
