//! Raft's messages from other nodes to a group.

use super::encoding;
use super::group::{Group, raft_error};
use super::messages::{AppendResponse, decode_vote_request};
use super::types::Types;
use crate::Error;
use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest, VoteRequest};
use protocol::peers::RaftMessage;
use serde::Serialize;
use tokio::time::Instant;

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
                let own_vote = self.shard.raft_state().vote;
                let request = decode_vote_request(&bytes, own_vote)?;
                match own_vote.is_some() && request.leadership_transfer_from == own_vote {
                    // This node's leader has given up its lease.
                    true => {
                        self.gate.admit(&request.vote).await?;
                        self.transfer_term.set(self.term());
                    }
                    false => self.gate.admit_candidate(&request.vote).await?,
                }
                let request = self.check_log(request)?;
                encode(&self.raft.vote(request).await.map_err(raft_error)?)
            }
            RaftMessage::PreVote(bytes) => {
                let request: VoteRequest<Types> = encoding::decode(&bytes, MESSAGE)?;
                self.gate.admit_candidate(&request.vote).await?;
                let request = self.check_log(request)?;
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

    /// A node that has just begun to rejoin votes as if its log ended at the rejoin point. It may not
    /// stand itself, so with two voters a longer log would prevent every election.
    fn check_log(&self, mut request: VoteRequest<Types>) -> Result<VoteRequest<Types>, Error> {
        self.gate.check_log(request.last_log_id)?;
        request.last_log_id = request.last_log_id.max(self.void_log.get());
        Ok(request)
    }

    async fn append(&self, request: AppendEntriesRequest<Types>) -> Result<Vec<u8>, Error> {
        self.gate.admit(&request.vote).await?;
        self.void_log.set(None);
        let received = Instant::now();
        self.last_contact.set(received);
        if let Some(committed) = request.leader_commit {
            self.record_leader_commit(committed.index);
        }
        if !request.entries.is_empty() {
            self.shard.paused.check(self.node)?;
        }
        let answer = match self.is_discarded() {
            true => Box::pin(self.reject_entries(request)).await?,
            false => self
                .raft
                .append_entries(request)
                .await
                .map_err(raft_error)?
                .into(),
        };
        if !matches!(answer, AppendResponse::HigherVote(_)) {
            self.last_accepted.set(Some(received));
            // Only now, because a follower that has not heard its leader would stand for election.
            self.ensure_disk_responds()?;
        }
        encode(&answer)
    }
}

pub(crate) const MESSAGE: &str = "message from another node";

fn encode(answer: &impl Serialize) -> Result<Vec<u8>, Error> {
    postcard::to_vec(answer).map_err(|_| Error::Damaged("a response that cannot be encoded"))
}
