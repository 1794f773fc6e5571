//! Implements openraft's network traits for one group's connections to other nodes. All groups
//! share the connections in [`PeerLinks`].
//!
//! Entries are sent without waiting for earlier responses, up to a limit, so a slow node
//! causes no backlog here. A snapshot is cancelled as soon as openraft no longer needs it.

use super::batch::Batch;
use super::encoding;
use super::full_disk::PausedNodes;
use super::marks::Mark;
use super::messages::{AppendResponse, encode_vote_request};
use super::shard::Shard;
use super::snapshot::{RaftSnapshot, Snapshot};
use super::superblock::Superblock;
use super::transfer::sender::{Attempt, Interruption, Transfer};
use super::types::{LogId, Peer, Types, Vote};
use super::window::Window;
use crate::peer_links::{PeerLinkError, PeerLinks};
use futures_util::stream::{Stream, StreamExt, unfold};
use openraft::base::{BoxFuture, BoxStream};
use openraft::entry::RaftEntry;
use openraft::errors::{
    ErrorSource, NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable,
};
use openraft::network::{Backoff, RPCOption, RPCTypes, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, RaftTypeConfig, StorageError};
use protocol::peers::{PeersAnswer, PeersCall, RaftMessage};
use protocol::release;
use serde::{Serialize, de::DeserializeOwned};
use std::cell::Cell;
use std::future::Future;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;

/// The minimum timeout of an append with entries. The receiver syncs its disk before it responds,
/// and a slow receiver must not be sent the same entries again and again.
const APPEND_TIMEOUT_MIN: Duration = Duration::from_secs(2);
/// The timeout grows by the time that an append takes at this rate, up to the maximum.
const SLOW_LINE_BYTES_PER_MS: u64 = 16;
const APPEND_TIMEOUT_MAX: Duration = Duration::from_secs(10);
/// The delay before the next attempt to reach an unreachable node. It doubles with each attempt.
const BACKOFF_MIN: Duration = Duration::from_millis(100);
/// The maximum reconnect delay.
const BACKOFF_MAX: Duration = Duration::from_secs(2);

/// The maximum number of in-flight appends from one group to one node.
const IN_FLIGHT_MAX: usize = 16;
/// In-flight appends take shares of the [`Window`]. An append that exceeds it is sent alone.
const WINDOW_SHARES: u32 = 1_024;

/// The return type of [`RaftNetworkV2::stream_append`]: responses in the order of the requests.
type ResponseFuture<'s> = BoxFuture<'s, Result<ResponseStream<'s>, RPCError<Types>>>;
type ResponseStream<'s> = BoxStream<'s, Result<AppendResult<Types>, RPCError<Types>>>;

/// Creates the connections of one group.
#[derive(Clone)]
pub(crate) struct Network {
    pub(crate) peer_links: Rc<PeerLinks>,
    pub(crate) shard: u16,
    pub(crate) node: u64,
    pub(crate) superblock: Rc<Superblock>,
    /// The last durable entry on this node.
    pub(crate) stored: Rc<Cell<Option<LogId>>>,
    pub(crate) replica: Weak<Shard>,
    pub(crate) batch: Rc<Batch>,
    pub(crate) paused: Rc<PausedNodes>,
    /// See [`Group::transfer_term`](super::Group::transfer_term).
    pub(crate) transfer_term: Rc<Cell<u64>>,
}

/// The connection of one group to one node.
pub(crate) struct Connection {
    network: Network,
    target: u64,
    name: String,
    window: Window,
    /// The snapshot that is being sent.
    transfer: Option<Transfer>,
}

/// An encoded append request.
struct Append {
    bytes: Vec<u8>,
    vote: Vote,
    /// The entry that precedes the request's entries.
    before: Option<LogId>,
    /// The last entry of the request.
    last: Option<LogId>,
    /// Whether the request contains all entries that were to be sent.
    is_complete: bool,
    /// The timeout of the response.
    timeout: Duration,
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Connection;

    async fn new_client(&mut self, target: u64, peer: &Peer) -> Connection {
        Connection {
            network: self.clone(),
            target,
            name: peer.name.clone(),
            window: Window::default(),
            transfer: None,
        }
    }
}

impl Connection {
    async fn call(
        &self,
        call: &PeersCall,
        timeout: Duration,
    ) -> Result<PeersAnswer, PeerLinkError> {
        let name = self.network.peer_links.name(self.target, &self.name);
        self.network.peer_links.call(&name, call, timeout).await
    }

    /// Sends an openraft message and decodes the response.
    async fn rpc<A: DeserializeOwned>(
        &self,
        message: RaftMessage,
        timeout: Duration,
        action: RPCTypes,
    ) -> Result<A, RPCError<Types>> {
        let call = PeersCall::Raft {
            shard: self.network.shard,
            message,
        };
        match self.call(&call, timeout).await {
            Ok(PeersAnswer::Raft(bytes)) => encoding::decode(&bytes, "response from another node")
                .map_err(|error| network_error(&error)),
            Ok(other) => Err(unreachable(&describe_unexpected(&other))),
            Err(PeerLinkError::NotSent(why)) => Err(unreachable(&why)),
            Err(PeerLinkError::Lost(_)) => Err(RPCError::Timeout(Timeout {
                action,
                id: self.network.node,
                target: self.target,
                timeout,
            })),
        }
    }

    fn check_room(&self) -> Result<(), RPCError<Types>> {
        let has_room = self.network.paused.check(self.target);
        has_room.map_err(|error| unreachable(&error.to_string()))
    }

    /// Keeps a follower that is far behind from filling this node's disk, or its own memory.
    fn prepare_entries(
        &self,
        request: &mut AppendEntriesRequest<Types>,
    ) -> Result<(), RPCError<Types>> {
        let Some((first, shard)) = request.entries.first().zip(self.network.replica.upgrade())
        else {
            return Ok(());
        };
        self.check_room()?;
        // openraft postpones a purge for as long as a follower reads the entries. After this error it
        // purges them, and sends a snapshot.
        if Some(first.index()) <= shard.purge_target.get() {
            return Err(unreachable("the follower is too far behind"));
        }
        // A new leader announces no commit before its own first one, which may need this follower.
        // The follower would keep all entries in memory until then.
        request.leader_commit = request.leader_commit.max(shard.raft_state().applied);
        Ok(())
    }

    /// Encodes a request with as many of its entries as fit into a message.
    fn encode_append(
        &self,
        mut request: AppendEntriesRequest<Types>,
        option: &RPCOption,
    ) -> Result<Append, RPCError<Types>> {
        self.prepare_entries(&mut request)?;
        let count = request.entries.len();
        let mut bytes = encode(&request)?;
        while bytes.len() > self.network.peer_links.payload_bytes_max() && request.entries.len() > 1
        {
            request.entries.truncate(request.entries.len() / 2);
            bytes = encode(&request)?;
        }
        let transmission = Duration::from_millis(bytes.len() as u64 / SLOW_LINE_BYTES_PER_MS);
        let timeout = match request.entries.is_empty() {
            true => option.soft_ttl(),
            false => option
                .soft_ttl()
                .max(APPEND_TIMEOUT_MAX.min(APPEND_TIMEOUT_MIN + transmission)),
        };
        let before = request.prev_log_id;
        Ok(Append {
            bytes,
            vote: request.vote,
            before,
            last: request.entries.last().map(RaftEntry::log_id).or(before),
            is_complete: request.entries.len() == count,
            timeout,
        })
    }

    /// Returns this node's durable progress while it leads with `vote`.
    fn mark(&self, vote: &Vote) -> Mark {
        let rejoins = self.network.superblock.rejoin_count(self.network.shard);
        Mark::new(rejoins, Some(vote), self.network.stored.get().as_ref())
    }

    async fn append(&self, append: Append) -> Result<AppendResult<Types>, RPCError<Types>> {
        let message = match self.network.peer_links.release_of(self.target) {
            release::FIRST => RaftMessage::Append(append.bytes),
            _ => RaftMessage::Lead {
                append: append.bytes,
                mark: encode(&self.mark(&append.vote))?,
            },
        };
        let response: AppendResponse = self
            .rpc(message, append.timeout, RPCTypes::AppendEntries)
            .await?;
        let result = response.into_result(append.before, append.last);
        result.map_err(|error| network_error(&error))
    }

    /// Runs the append of the entries after `before` up to `last`, and notes whether their commit
    /// has needed it.
    async fn observe<T>(
        &self,
        before: Option<LogId>,
        last: Option<LogId>,
        append: impl Future<Output = T>,
    ) -> T {
        let Some(shard) = self.network.replica.upgrade().filter(|_| last > before) else {
            return append.await;
        };
        let is_committed = || shard.raft_state().committed > before;
        let spare = &self.network.batch.spare;
        spare.observe(self.target, is_committed, append).await
    }

    async fn send_snapshot(
        &mut self,
        vote: Vote,
        snapshot: RaftSnapshot,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let Snapshot::View(view) = snapshot.snapshot else {
            let why = "cannot send a snapshot that is still being received";
            return Err(StreamingError::from(unreachable(why)));
        };
        self.check_room()?;
        let attempt = Attempt {
            peer_links: &self.network.peer_links,
            shard: self.network.shard,
            target: self.target,
            name: &self.name,
            vote,
            meta: snapshot.meta,
        };
        let sent = attempt.run(view, &mut self.transfer).await;
        sent.map_err(|interruption| match interruption {
            Interruption::Local(error) => storage_error(&error),
            Interruption::Remote(why) => unreachable(&why).into(),
            // After a timeout, openraft tries again without a delay.
            Interruption::NeedsNewView => StreamingError::Timeout(Timeout {
                action: RPCTypes::InstallSnapshot,
                id: self.network.node,
                target: self.target,
                timeout: Duration::ZERO,
            }),
        })
    }
}

impl RaftNetworkV2<Types> for Connection {
    type SnapshotData = Snapshot;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        let append = self.encode_append(request, &option)?;
        self.append(append).await
    }

    /// Sends requests without waiting for the responses to earlier ones. Otherwise each request
    /// would delay the next entries by up to a round trip. The requests use one connection and
    /// usually arrive in order. If a request overtakes another one, the receiver refuses it, and it
    /// is sent again.
    fn stream_append<'s, S>(&'s mut self, requests: S, option: RPCOption) -> ResponseFuture<'s>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
    {
        let connection = &*self;
        let budget = Arc::new(Semaphore::new(WINDOW_SHARES as usize));
        let (batch, unanswered) = (connection.network.batch.clone(), Rc::new(Cell::new(0)));
        let requests = batch.pace(connection.target, requests, unanswered.clone());
        let encoded = requests.then(move |request| {
            let (append, budget) = (connection.encode_append(request, &option), budget.clone());
            async move {
                let append = append?;
                let shares =
                    append.bytes.len() * WINDOW_SHARES as usize / connection.window.bytes();
                let shares = u32::try_from(shares).unwrap_or(u32::MAX);
                let permit = budget
                    .acquire_many_owned(shares.clamp(1, WINDOW_SHARES))
                    .await;
                Ok::<_, RPCError<Types>>((append, permit))
            }
        });
        let sent = encoded.map(move |encoded| async move {
            let (append, _permit) = encoded?;
            let (before, last, is_complete) = (append.before, append.last, append.is_complete);
            let bytes = append.bytes.len();
            let response = connection.window.measure(bytes, connection.append(append));
            let response = connection.observe(before, last, response);
            let result = response.await?;
            let continues = is_complete && result.is_ok();
            Ok((result, continues))
        });
        // If a request was not processed completely, all requests after it had no effect. So the
        // stream ends with that request's response, and openraft continues from the last processed
        // entry.
        //
        // A conflict at an entry that was already acknowledged only means that a request has
        // overtaken the one before it. openraft would interpret it as a follower that has lost
        // entries. So the stream ends without this response.
        let responses = sent.buffered(IN_FLIGHT_MAX);
        let responses = responses.inspect(move |_| unanswered.set(unanswered.get() - 1));
        let responses = responses.boxed_local();
        let responses = unfold(
            (Some(responses), None),
            |(responses, acknowledged)| async move {
                let mut responses = responses?;
                let (result, continues) = match responses.next().await? {
                    Ok(response) => response,
                    Err(error) => return Some((Err(error), (None, acknowledged))),
                };
                let acknowledged = match &result {
                    Ok(matching) => acknowledged.max(*matching),
                    Err(AppendError::Conflict { log_id, .. }) if acknowledged >= Some(*log_id) => {
                        return None;
                    }
                    Err(_) => acknowledged,
                };
                Some((Ok(result), (continues.then_some(responses), acknowledged)))
            },
        );
        Box::pin(std::future::ready(Ok(responses.boxed_local())))
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let release = self.network.peer_links.release_of(self.target);
        let bytes =
            encode_vote_request(&request, release).map_err(|error| network_error(&error))?;
        let message = RaftMessage::Vote(bytes);
        self.rpc(message, option.soft_ttl(), RPCTypes::Vote).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let message = RaftMessage::PreVote(encode(&request)?);
        self.rpc(message, option.soft_ttl(), RPCTypes::PreVote)
            .await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: RaftSnapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        tokio::select! {
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = self.send_snapshot(vote, snapshot) => sent,
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        let (term, transfer_term) = (
            request.from_leader().leader_id.term,
            &self.network.transfer_term,
        );
        transfer_term.set(transfer_term.get().max(term));
        let message = RaftMessage::Transfer(encode(&request)?);
        self.rpc(message, option.soft_ttl(), RPCTypes::TransferLeader)
            .await
    }

    fn backoff(&self) -> Option<Backoff> {
        let next = |wait: &Duration| Some((*wait * 2).min(BACKOFF_MAX));
        Some(Backoff::new(std::iter::successors(Some(BACKOFF_MIN), next)))
    }
}

fn encode<T: Serialize>(message: &T) -> Result<Vec<u8>, RPCError<Types>> {
    encoding::encode_to_vec(message).map_err(|error| network_error(&error))
}

fn unreachable(why: &str) -> RPCError<Types> {
    RPCError::Unreachable(Unreachable::from_string(why))
}

fn network_error(error: &(impl std::error::Error + 'static)) -> RPCError<Types> {
    RPCError::Network(NetworkError::new(error))
}

fn storage_error(error: &crate::Error) -> StreamingError<Types> {
    let why = <Types as RaftTypeConfig>::ErrorSource::from_string(error.to_string());
    StreamingError::StorageError(StorageError::read_snapshot(None, why))
}

pub(crate) fn describe_unexpected(response: &PeersAnswer) -> String {
    match response {
        PeersAnswer::Refused(why) => why.clone(),
        _ => "unexpected response".into(),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests: a panic is the failure")]
    use super::*;
    use crate::peer_links::PeerTransport;
    use crate::tests::log_id;
    use crate::types::Entry;
    use futures_util::future::LocalBoxFuture;
    use futures_util::stream::{iter, pending};
    use runtime::CallError;
    use tokio::sync::watch;
    use tokio::time::Instant;

    /// A node that responds after one second, and accepts every request except request number
    /// `refused`.
    struct SlowPeer {
        requests_received: Cell<u64>,
        refused: Option<u64>,
    }

    impl PeerTransport for SlowPeer {
        fn ask<'a>(
            &'a self,
            _node: &'a str,
            _call: &'a PeersCall,
        ) -> LocalBoxFuture<'a, Result<PeersAnswer, CallError>> {
            let number = self
                .requests_received
                .replace(self.requests_received.get() + 1);
            let response = match self.refused == Some(number) {
                true => AppendResponse::Conflict,
                false => AppendResponse::Success,
            };
            Box::pin(async move {
                tokio::time::sleep(Duration::from_secs(1)).await;
                Ok(PeersAnswer::Raft(encode(&response).unwrap()))
            })
        }
    }

    /// Sends `count` requests of one entry each. Returns the acknowledged entries and the elapsed
    /// seconds. The stream of requests stays open after the last one.
    fn run_appends(count: u64, refused: Option<u64>) -> (Vec<Option<u64>>, u64) {
        let directory = tempfile::tempdir().unwrap();
        let (_, roster) = watch::channel(None);
        let requests_received = Cell::new(0);
        let peer_links = Rc::new(PeerLinks::new(
            100_000,
            roster,
            SlowPeer {
                requests_received,
                refused,
            },
        ));
        let (shard, node, target) = (0, 1, 2);
        let name = "distant".to_owned();
        let network = Network {
            peer_links,
            shard,
            node,
            superblock: Rc::new(Superblock::open(&directory.path().join("memory")).unwrap()),
            stored: Rc::default(),
            replica: Weak::new(),
            batch: Rc::default(),
            paused: Rc::default(),
            transfer_term: Rc::default(),
        };
        network.batch.release(Some(log_id(count)));
        let mut connection = Connection {
            network,
            target,
            name,
            window: Window::default(),
            transfer: None,
        };
        let request = |index| AppendEntriesRequest {
            vote: Vote::new_committed(1, 1),
            prev_log_id: Some(log_id(index)),
            entries: vec![Entry::new_blank(log_id(index + 1))],
            leader_commit: None,
        };
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build();
        runtime.unwrap().block_on(async {
            let start = Instant::now();
            let requests = iter((0..count).map(request)).chain(pending());
            let option = RPCOption::new(Duration::from_secs(9));
            let responses = connection
                .stream_append(Box::pin(requests), option)
                .await
                .unwrap();
            let responses =
                responses.map(|response| response.unwrap().ok().flatten().map(|id| id.index));
            let all: Vec<Option<u64>> = match refused {
                // Without a refusal, the response stream stays open as long as the request stream.
                None => {
                    responses
                        .take(usize::try_from(count).unwrap())
                        .collect()
                        .await
                }
                Some(_) => responses.collect().await,
            };
            (all, start.elapsed().as_secs())
        })
    }

    #[test]
    fn appends_do_not_wait_for_earlier_responses() {
        assert_eq!(run_appends(3, None), (vec![Some(1), Some(2), Some(3)], 1));
        let (all, seconds) = run_appends(3 * IN_FLIGHT_MAX as u64, None);
        assert!(
            all.iter().copied().eq((1..=all.len() as u64).map(Some)),
            "{all:?}"
        );
        assert_eq!(seconds, 3, "the number of unanswered appends is limited");
    }

    #[test]
    fn responses_end_with_the_first_refusal() {
        assert_eq!(run_appends(5, Some(0)), (vec![None], 1));
    }

    #[test]
    fn reordered_append_is_not_a_conflict() {
        assert_eq!(run_appends(5, Some(2)), (vec![Some(1), Some(2)], 1));
    }
}
