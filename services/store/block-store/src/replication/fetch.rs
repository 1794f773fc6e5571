//! Fetches a block from the nearest node, with a hedged request to the next node if no data
//! arrives.

use super::parts::FETCH_TIMEOUT;
use super::transfers::unexpected_response;
use super::{Lane, ReplicaSet, Replication};
use crate::check::matches_id;
use crate::disk::Disk;
use crate::files::transient::TransientBlock;
use crate::peers::PeerError;
use crate::volume_reserve::Claim;
use futures_util::stream::{FuturesUnordered, StreamExt};
use protocol::block::{BlockError, BlockId, BlockLocation, BlockRef, HashKey, PACKED_BYTES_MAX};
use protocol::copies::{CopyAnswer, CopyCall};
use std::rc::Rc;
use std::time::Duration;
use tokio::time::Instant;

/// The placeholder length in a `BlockRef` whose real length is unknown.
pub(super) const UNKNOWN_LENGTH: u32 = 1;
/// The delay before the next node is asked, as a multiple of the round trip time to the first node.
const HEDGE_ROUND_TRIPS: u32 = 3;
/// The lower bound of the hedge delay.
const HEDGE_DELAY_MIN: Duration = Duration::from_millis(100);
/// The hedge delay is at least the block's transfer time at this rate, because a duplicate transfer
/// delays other traffic, and a busy home connection adds a few hundred milliseconds to each
/// response.
const HEDGE_BYTES_PER_MS: u32 = 5_000;
/// The upper bound of the hedge delay.
const HEDGE_DELAY_MAX: Duration = Duration::from_secs(3);

/// No other node is asked while data arrives fast enough to complete the block within this many
/// hedge delays, because a second copy would share the same slow connection.
const HEDGE_DELAYS_MAX: u32 = 64;

/// The maximum number of concurrent prefetches. Each takes up to 4 MiB of memory.
const PREFETCHES_MAX: usize = 4;

/// The result of a fetch.
#[derive(Clone)]
pub(crate) enum FetchOutcome {
    /// The block is stored on this disk.
    Stored,
    /// There is no space to keep the block, or its file name is taken. Pending reads can open this
    /// temporary file.
    Transient(Rc<TransientBlock>),
    /// The same for a small block, which needs no file.
    Bytes(Vec<u8>),
}

impl<D: Disk> Replication<D> {
    /// Fetches a block that is missing or damaged here, and keeps it if there is space. For reads
    /// only: a transient block must never be reported to another node as present.
    ///
    /// Fails with [`BlockError::NoSuchBlock`] only if every node has answered that it does not have
    /// the block, and with [`BlockError::Damaged`] if some nodes have only damaged copies. If a
    /// node cannot be asked, the error contains the reason.
    pub(crate) async fn fetch(&self, block: &BlockRef) -> Result<FetchOutcome, BlockError> {
        let Some(replicas) = self.replicas(&block.id) else {
            return Err(BlockError::NoSuchBlock);
        };
        let fetched = self.fetches.get_or_insert(&block.id);
        fetched
            .get_or_init(|| async {
                let fits = self.has_space_for(block.length as usize)?
                    && !self.files.is_path_obstructed(&block.id);
                let reservation = match !fits && block.length as usize > PACKED_BYTES_MAX {
                    true => Some(self.files.reserve_transient(block.length).await?),
                    false => None,
                };
                let (key, bytes) = self.fetch_hedged(&replicas, block).await?;
                if !fits || !self.may_keep(&block.id, Some(key), bytes.len()) {
                    let reservation = match reservation {
                        Some(reservation) => reservation,
                        None if bytes.len() <= PACKED_BYTES_MAX => {
                            return Ok(FetchOutcome::Bytes(bytes));
                        }
                        None => self.files.reserve_transient(bytes.len() as u32).await?,
                    };
                    let transient = self.files.write_transient(reservation, bytes).await?;
                    return Ok(FetchOutcome::Transient(Rc::new(transient)));
                }
                let length = self.store_verified(&block.id, key, bytes.into()).await?;
                if replicas.own_node().is_none() {
                    self.strays.borrow_mut().add(block.id, length);
                }
                Ok(FetchOutcome::Stored)
            })
            .await
            .clone()
    }

    /// Like [`Self::fetch`], without using the disk. The caller limits the memory.
    pub(crate) async fn fetch_bytes(&self, block: &BlockRef) -> Result<Vec<u8>, BlockError> {
        let replicas = self.replicas(&block.id).ok_or(BlockError::NoSuchBlock)?;
        Ok(self.fetch_hedged(&replicas, block).await?.1)
    }

    /// Whether the volumes' reserve lets a fetched block stay. A damaged copy is always replaced.
    fn may_keep(&self, id: &BlockId, key: Option<HashKey>, bytes: usize) -> bool {
        let checked = match self.is_stray(id) {
            true => self.shared.check_reserve(Claim::Upload, None, bytes),
            false => self.shared.check_reserve(Claim::Repair, key, bytes),
        };
        checked.is_ok() || self.shared.is_damaged(id)
    }

    /// Starts to fetch the block that will probably be read next, if it is missing here and there
    /// is space to keep it. This keeps the connection busy between two blocks of an object. The
    /// fetch starts after the caller has sent its own request.
    pub(crate) fn prefetch(self: &Rc<Self>, block: BlockRef) {
        let may_be_elsewhere = self.placement().is_some() && block.place == BlockLocation::File;
        if !may_be_elsewhere
            || self.prefetch_count.get() >= PREFETCHES_MAX
            || self.has_block(&block.id) != Ok(false)
        {
            return;
        }
        // A transient block would be removed before it is requested.
        if self.has_space_for(block.length as usize) != Ok(true)
            || !self.may_keep(&block.id, None, block.length as usize)
        {
            return;
        }
        self.prefetch_count.set(self.prefetch_count.get() + 1);
        let replication = self.clone();
        tokio::task::spawn_local(async move {
            // The read that requests the block reports the error.
            let _ = replication.fetch(&block).await;
            replication
                .prefetch_count
                .set(replication.prefetch_count.get() - 1);
        });
    }

    /// See [`protocol::block::BlockCall::ReadPart`].
    pub(crate) async fn read_unverified(
        &self,
        block: BlockRef,
        offset: u32,
        length: u32,
        is_local: bool,
    ) -> Result<Vec<u8>, BlockError> {
        if length as usize > PACKED_BYTES_MAX {
            return Err(BlockError::Refused(format!(
                "a part has at most {PACKED_BYTES_MAX} bytes"
            )));
        }
        let error = match self.open_unverified(&block).await {
            Ok(source) => return source.read(offset, length).await,
            Err(error) => error,
        };
        // A replica without its own copy should fetch the whole block.
        let replicas = self
            .replicas(&block.id)
            .filter(|replicas| !is_local && replicas.own_node().is_none());
        let Some(replicas) = replicas else {
            return Err(error);
        };
        let nodes = self.nodes_by_distance(&replicas, &block.id).into_iter();
        let nodes = nodes.map(|node| replicas.name(node)).filter(|node| {
            self.supports_parts(node) && !self.transfer_queue(node).is_unreachable.get()
        });
        let part = self.ask_hedged(nodes, length, async |node| {
            let call = CopyCall::GetPart {
                block,
                offset,
                length,
                repair: false,
            };
            match self.call_peer(node, call, FETCH_TIMEOUT).await? {
                CopyAnswer::Part { bytes, .. } => Ok(bytes),
                _ => Err(unexpected_response()),
            }
        });
        match tokio::time::timeout(HEDGE_DELAY_MAX, part).await {
            Ok(Ok(bytes)) => Ok(bytes),
            _ => Err(error),
        }
    }

    async fn fetch_hedged(
        &self,
        replicas: &ReplicaSet,
        block: &BlockRef,
    ) -> Result<(HashKey, Vec<u8>), BlockError> {
        let lane = match block.length {
            UNKNOWN_LENGTH => Lane::Medium,
            length => Lane::of(length, false),
        };
        let _room = self.fetch_budgets.get(lane).admit(block.length).await;
        let nodes = self.nodes_by_distance(replicas, &block.id).into_iter();
        let nodes = nodes.map(|node| replicas.name(node));
        let fetch = async |node: &str| self.fetch_from(node, block, lane).await;
        self.ask_hedged(nodes, block.length, fetch).await
    }

    /// Asks one node after the other for `length` bytes, and returns the first success.
    async fn ask_hedged<'a, T>(
        &self,
        nodes: impl Iterator<Item = &'a str>,
        length: u32,
        ask: impl AsyncFn(&str) -> Result<T, PeerError>,
    ) -> Result<T, BlockError> {
        let mut requests = FuturesUnordered::new();
        let mut errors = FetchErrors::default();
        // The bytes that must arrive in each hedge delay.
        let progress_bytes_min = u64::from(length.div_ceil(HEDGE_DELAYS_MAX)).max(1);
        for name in nodes {
            let hedge_delay = self.hedge_delay(name, length);
            let mut received = self.peers.bytes_received(name);
            let ask = &ask;
            requests.push(async move { (name, ask(name).await) });
            let next_check = tokio::time::sleep(hedge_delay);
            tokio::pin!(next_check);
            // Ask the next node if this one sends nothing, or if all nodes that were asked have
            // failed.
            while !requests.is_empty() {
                tokio::select! {
                    Some((node, found)) = requests.next() => match found {
                        Ok(found) => return Ok(found),
                        Err(error) => errors.add(node, error),
                    },
                    () = &mut next_check => {
                        let now = self.peers.bytes_received(name);
                        // The counter resets on a new connection.
                        if now.checked_sub(received).is_some_and(|new_bytes| new_bytes < progress_bytes_min) {
                            break;
                        }
                        received = now;
                        next_check.as_mut().reset(Instant::now() + hedge_delay);
                    }
                }
            }
        }
        while let Some((node, found)) = requests.next().await {
            match found {
                Ok(found) => return Ok(found),
                Err(error) => errors.add(node, error),
            }
        }
        Err(errors.into())
    }

    /// The other nodes in the order in which a read asks them:
    ///
    /// 1. The replicas, by round trip time. If it is unknown, replicas in this zone come first.
    /// 2. The replicas that have not answered their last call, because each costs a hedge delay.
    /// 3. All other nodes.
    ///
    /// Replicas at about the same distance alternate from block to block, to share the load on
    /// their uplinks.
    pub(super) fn nodes_by_distance(&self, replicas: &ReplicaSet, id: &BlockId) -> Vec<u8> {
        let mut nodes = replicas.others();
        let queue = |node: u8| self.transfer_queue(replicas.name(node));
        let is_unreachable = |node: u8| queue(node).is_unreachable.get();
        let round_trip = |node: u8| queue(node).round_trip().filter(|_| !is_unreachable(node));
        let nearest = nodes.iter().filter_map(|node| round_trip(*node)).min();
        nodes.sort_by_cached_key(|node| {
            let measured = round_trip(*node);
            let farther =
                measured.filter(|measured| nearest.is_some_and(|near| *measured > near * 3 / 2));
            // The bytes of an id are evenly distributed.
            let tie_breaker = id.0.get(usize::from(*node) % id.0.len());
            (
                is_unreachable(*node),
                measured.is_none() && !replicas.is_in_own_zone(*node),
                farther,
                tie_breaker,
            )
        });
        let rest = replicas.all_others().into_iter().skip(nodes.len());
        nodes.extend(rest);
        nodes
    }

    fn hedge_delay(&self, node: &str, length: u32) -> Duration {
        let round_trip = self
            .transfer_queue(node)
            .round_trip()
            .unwrap_or(HEDGE_DELAY_MIN);
        let transfer_time = Duration::from_millis((length / HEDGE_BYTES_PER_MS).into());
        (round_trip * HEDGE_ROUND_TRIPS)
            .max(transfer_time)
            .clamp(HEDGE_DELAY_MIN, HEDGE_DELAY_MAX)
    }

    /// Fetches a block from one node, and verifies it.
    pub(super) async fn fetch_from(
        &self,
        node: &str,
        block: &BlockRef,
        lane: Lane,
    ) -> Result<(HashKey, Vec<u8>), PeerError> {
        if lane != Lane::Small && self.supports_parts(node) {
            let (key, bytes) = self.fetch_parts(node, block, lane).await?;
            if matches_id(&block.id, &key, &bytes) {
                return Ok((key, bytes));
            }
            // A request for the whole block makes the node verify its copy.
        }
        let answer = self
            .call_peer(node, CopyCall::Get { block: *block }, FETCH_TIMEOUT)
            .await?;
        let CopyAnswer::Block { key, bytes } = answer else {
            return Err(unexpected_response());
        };
        if matches_id(&block.id, &key, &bytes) {
            return Ok((key, bytes));
        }
        Err(PeerError::Refused(BlockError::Damaged))
    }
}

/// The errors of all nodes that were asked.
#[derive(Default)]
struct FetchErrors {
    /// Errors of nodes that may still have the block.
    inconclusive: Vec<String>,
    /// At least one node has a damaged copy. That node repairs it, if possible.
    damaged: bool,
}

impl FetchErrors {
    fn add(&mut self, node: &str, error: PeerError) {
        match error {
            PeerError::Refused(BlockError::NoSuchBlock) => {}
            PeerError::Refused(BlockError::Damaged) => self.damaged = true,
            error => self.inconclusive.push(format!("{node}: {error}")),
        }
    }
}

impl From<FetchErrors> for BlockError {
    fn from(errors: FetchErrors) -> Self {
        match errors {
            FetchErrors { inconclusive, .. } if !inconclusive.is_empty() => {
                Self::TooFewCopies(inconclusive.join("; "))
            }
            FetchErrors { damaged: true, .. } => Self::Damaged,
            _ => Self::NoSuchBlock,
        }
    }
}
