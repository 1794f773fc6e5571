//! The encodings of the Raft messages that openraft no longer encodes as release 0.3 did.

use super::encoding;
use super::serving::MESSAGE;
use super::types::{LogId, Types, Vote};
use crate::Error;
use openraft::raft::{AppendError, AppendResult, VoteRequest};
use protocol::release;
use serde::{Deserialize, Serialize};

/// The response to an append. The sender knows the entries, so it names none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum AppendResponse {
    Success,
    /// No release sends this.
    PartialSuccess(Option<LogId>),
    Conflict,
    HigherVote(Vote),
}

impl From<AppendResult<Types>> for AppendResponse {
    fn from(result: AppendResult<Types>) -> Self {
        match result {
            Ok(_) => Self::Success,
            Err(AppendError::Conflict { .. }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }
}

impl AppendResponse {
    /// The result of a request with the entries after `before` up to `last`.
    pub(crate) fn into_result(
        self,
        before: Option<LogId>,
        last: Option<LogId>,
    ) -> Result<AppendResult<Types>, Error> {
        match (self, before) {
            (Self::Success, _) => Ok(Ok(last)),
            (Self::HigherVote(vote), _) => Ok(Err(AppendError::HigherVote(vote))),
            (Self::Conflict, Some(log_id)) => Ok(Err(AppendError::Conflict { log_id, hint: None })),
            (Self::Conflict | Self::PartialSuccess(_), _) => Err(Error::Damaged(MESSAGE)),
        }
    }
}

/// Before release 0.4, a request for a vote says only whether a leader has authorized it.
type EarlierVoteRequest = (Vote, Option<LogId>, bool);

/// Encodes a request for a node that runs `release`.
pub(crate) fn encode_vote_request(
    request: &VoteRequest<Types>,
    release: u32,
) -> Result<Vec<u8>, Error> {
    if release >= release::V0_4 {
        return encoding::encode_to_vec(request);
    }
    let is_transfer = request.leadership_transfer_from.is_some();
    let earlier: EarlierVoteRequest = (request.vote, request.last_log_id, is_transfer);
    encoding::encode_to_vec(&earlier)
}

/// Decodes a request of any release. A transfer that names no leader is attributed to `own_vote`, if
/// that is from the term before the candidate's.
pub(crate) fn decode_vote_request(
    bytes: &[u8],
    own_vote: Option<Vote>,
) -> Result<VoteRequest<Types>, Error> {
    encoding::decode(bytes, MESSAGE).or_else(|_| {
        let (vote, last_log_id, is_transfer): EarlierVoteRequest =
            encoding::decode(bytes, MESSAGE)?;
        let term_before = vote.leader_id.term.checked_sub(1);
        let leader = own_vote.filter(|own| is_transfer && Some(own.leader_id.term) == term_before);
        Ok(VoteRequest {
            vote,
            last_log_id,
            leadership_transfer_from: leader,
        })
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests: a panic is the failure")]
    use super::*;
    use crate::types::{Entry, Peer};
    use openraft::Membership;
    use openraft::entry::RaftEntry;
    use openraft::raft::{
        AppendEntriesRequest, SnapshotResponse, TransferLeaderError, TransferLeaderRequest,
        TransferLeaderResponse, VoteResponse,
    };
    use std::collections::{BTreeMap, BTreeSet};

    /// A transfer of release 0.3: node 3 stands in term 6, and its last entry is [`last`].
    const EARLIER_TRANSFER: [u8; 8] = [6, 3, 0, 1, 5, 2, 9, 1];

    fn leader() -> Vote {
        Vote::new_committed(5, 2)
    }

    fn last() -> Option<LogId> {
        Some(LogId::new(leader().leader_id, 9))
    }

    fn transfer(from: Option<Vote>) -> VoteRequest<Types> {
        VoteRequest {
            leadership_transfer_from: from,
            ..VoteRequest::new(Vote::new(6, 3), last())
        }
    }

    fn bytes(message: &impl Serialize) -> Vec<u8> {
        encoding::encode_to_vec(message).unwrap()
    }

    #[test]
    fn messages_keep_the_bytes_of_release_0_3() {
        let peers = BTreeMap::from([(2, Peer { name: "a".into() })]);
        let members = Membership::new(vec![BTreeSet::from([2])], peers).unwrap();
        let id = |index| LogId::new(leader().leader_id, index);
        let append = AppendEntriesRequest::<Types> {
            vote: leader(),
            prev_log_id: last(),
            entries: vec![
                Entry::new_blank(id(10)),
                Entry::new_membership(id(11), members),
            ],
            leader_commit: None,
        };
        let parts: [&[u8]; 4] = [
            &[5, 2, 1, 1, 5, 2, 9, 2],
            &[5, 2, 10, 0],
            &[5, 2, 11, 2, 1, 1, 2, 1, 2, 1, b'a'],
            &[0],
        ];
        assert_eq!(bytes(&append), parts.concat());
        assert_eq!(bytes(&AppendResponse::Success), [0]);
        assert_eq!(bytes(&AppendResponse::Conflict), [2]);
        assert_eq!(bytes(&AppendResponse::HigherVote(leader())), [3, 5, 2, 1]);
        assert_eq!(bytes(&transfer(None)), [6, 3, 0, 1, 5, 2, 9, 0]);
        let denied = VoteResponse::<Types>::new(leader(), last(), false);
        assert_eq!(bytes(&denied), [5, 2, 1, 0, 1, 5, 2, 9]);
        let hand_over = TransferLeaderRequest::<Types>::new(leader(), 3, last());
        assert_eq!(bytes(&hand_over), [5, 2, 1, 3, 1, 5, 2, 9]);
        let refused: TransferLeaderResponse<Types> = Err(TransferLeaderError::VoteChanged {
            expected: leader(),
            actual: Vote::new(6, 3),
        });
        assert_eq!(bytes(&refused), [1, 0, 5, 2, 1, 6, 3, 0]);
        assert_eq!(bytes(&SnapshotResponse::<Types>::new(leader())), [5, 2, 1]);
    }

    #[test]
    fn transfer_names_its_leader_since_release_0_4() {
        let request = transfer(Some(leader()));
        let earlier = encode_vote_request(&request, release::V0_3).unwrap();
        assert_eq!(earlier, EARLIER_TRANSFER);
        let current = encode_vote_request(&request, release::V0_4).unwrap();
        let other_leader = Some(Vote::new_committed(5, 4));
        assert_eq!(
            decode_vote_request(&current, other_leader).unwrap(),
            request
        );
    }

    #[test]
    fn earlier_transfer_overrides_only_the_lease_of_the_term_before() {
        let decode = |own| decode_vote_request(&EARLIER_TRANSFER, own).unwrap();
        assert_eq!(decode(Some(leader())), transfer(Some(leader())));
        assert_eq!(decode(Some(Vote::new_committed(6, 1))), transfer(None));
        assert_eq!(decode(None), transfer(None));
    }

    #[test]
    fn conflict_before_the_first_entry_is_an_error() {
        assert!(AppendResponse::Conflict.into_result(None, last()).is_err());
    }
}
