//! Requests from other nodes to a group: Raft's messages, and snapshots in parts.

use super::encoding;
use super::group::{Group, raft_error};
use super::snapshot::{RaftSnapshot, Snapshot, Staged};
use super::types::{SnapshotMeta, Types, Vote};
use crate::Error;
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, TransferLeaderRequest, VoteRequest,
};
use protocol::peers::{Chunk, PeersAnswer, RaftMessage, SnapshotPart};
use serde::Serialize;
use tokio::time::Instant;

/// A snapshot that is being received.
pub(crate) struct IncomingSnapshot {
    transfer: u64,
    /// The number of the next part.
    next: u32,
    staged: Staged,
}

impl Group {
    /// Passes a message to openraft and returns the response.
    ///
    /// # Errors
    /// [`Error::Damaged`] if this version cannot decode the message. [`Error::Raft`] if this node
    /// may not respond to it, or if the group has stopped.
    pub async fn answer(&self, message: RaftMessage) -> Result<Vec<u8>, Error> {
        match message {
            RaftMessage::Append(bytes) => self.append(encoding::decode(&bytes, MESSAGE)?).await,
            RaftMessage::Lead { append, mark } => {
                let request: AppendEntriesRequest<Types> = encoding::decode(&append, MESSAGE)?;
                let mark = encoding::decode(&mark, MESSAGE)?;
                self.record_leader_mark(request.vote.leader_id.node_id, mark);
                self.append(request).await
            }
            RaftMessage::Vote(bytes) => {
                let request: VoteRequest<Types> = encoding::decode(&bytes, MESSAGE)?;
                match request.leadership_transfer {
                    // The leader itself has given up its lease.
                    true => {
                        self.gate.admit(&request.vote).await?;
                        self.transfer_term.set(self.term());
                    }
                    false => self.gate.admit_candidate(&request.vote).await?,
                }
                self.gate.check_log(request.last_log_id)?;
                encode(&self.raft.vote(request).await.map_err(raft_error)?)
            }
            RaftMessage::PreVote(bytes) => {
                let request: VoteRequest<Types> = encoding::decode(&bytes, MESSAGE)?;
                self.gate.admit_candidate(&request.vote).await?;
                self.gate.check_log(request.last_log_id)?;
                encode(&self.raft.pre_vote(request).await.map_err(raft_error)?)
            }
            RaftMessage::Transfer(bytes) => {
                let request: TransferLeaderRequest<Types> = encoding::decode(&bytes, MESSAGE)?;
                self.gate.admit(request.from_leader()).await?;
                let answer = self.raft.handle_transfer_leader(request).await;
                encode(&answer.map_err(raft_error)?)
            }
        }
    }

    async fn append(&self, request: AppendEntriesRequest<Types>) -> Result<Vec<u8>, Error> {
        self.gate.admit(&request.vote).await?;
        let received = Instant::now();
        self.last_contact.set(received);
        if !request.entries.is_empty() {
            self.shard.paused.check(self.node)?;
        }
        let answer = match self.is_discarded() {
            true => Box::pin(self.reject_entries(request)).await?,
            false => self
                .raft
                .append_entries(request)
                .await
                .map_err(raft_error)?,
        };
        if !matches!(answer, AppendEntriesResponse::HigherVote(_)) {
            self.last_accepted.set(Some(received));
        }
        encode(&answer)
    }

    /// Stores a part of a snapshot. On return it is in the database, which applies backpressure to
    /// the sender.
    ///
    /// # Errors
    /// Same as [`Group::answer`]; also [`Error::Damaged`] if a part is missing before this one.
    pub async fn store_snapshot_part(
        &self,
        transfer: u64,
        part: SnapshotPart,
    ) -> Result<PeersAnswer, Error> {
        self.shard.paused.check(self.node)?;
        // Locked until the part is processed, because no other transfer may start during an
        // installation.
        let mut incoming_snapshot = self.incoming_snapshot.lock().await;
        if matches!(part, SnapshotPart::Begin) {
            *incoming_snapshot = None;
            let staged = Staged::begin(&self.shard).await?;
            *incoming_snapshot = Some(IncomingSnapshot {
                transfer,
                next: 0,
                staged,
            });
            return Ok(PeersAnswer::Done);
        }
        let current = incoming_snapshot
            .as_mut()
            .filter(|one| one.transfer == transfer);
        let current = current.ok_or(Error::Damaged("snapshot: another transfer has started"))?;
        match part {
            SnapshotPart::Begin => {}
            SnapshotPart::Rows { number, .. } if number.checked_add(1) == Some(current.next) => {}
            SnapshotPart::Rows { number, chunks } if number == current.next => {
                for Chunk(chunk) in chunks {
                    current.staged.push(&chunk).await?;
                }
                current.next += 1;
            }
            SnapshotPart::Install { parts, vote, meta } if parts == current.next => {
                let vote: Vote = encoding::decode(&vote, MESSAGE)?;
                let meta: SnapshotMeta = encoding::decode(&meta, MESSAGE)?;
                self.gate.admit(&vote).await?;
                let Some(IncomingSnapshot { staged, .. }) = incoming_snapshot.take() else {
                    return Ok(PeersAnswer::Done);
                };
                let snapshot = RaftSnapshot {
                    meta,
                    snapshot: Snapshot::Staged(staged),
                };
                let installed = self.raft.install_full_snapshot(vote, snapshot).await;
                if self.is_discarded() {
                    return Err(raft_error(
                        "the snapshot is not newer than the discarded rows",
                    ));
                }
                return Ok(PeersAnswer::Raft(encode(&installed.map_err(raft_error)?)?));
            }
            _ => return Err(Error::Damaged("snapshot: a part is missing")),
        }
        Ok(PeersAnswer::Done)
    }
}

const MESSAGE: &str = "message from another node";

fn encode(answer: &impl Serialize) -> Result<Vec<u8>, Error> {
    postcard::to_allocvec(answer).map_err(|_| Error::Damaged("a response that cannot be encoded"))
}
