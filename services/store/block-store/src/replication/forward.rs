//! Forwards blocks to a third node while they arrive, at the request of their writer's
//! [chain](super::chain).
//!
//! The parts come from the assembly while it exists, and then from the disk. So a slow target costs
//! no memory, and does not slow down the writer. The writer remains responsible for the copy.

use super::parts::PartSource;
use super::transfers::unless_stalled;
use super::window::PART_BYTES_MAX;
use super::{Lane, Replication, block_ref};
use crate::disk::Disk;
use crate::files::ranges::BlockRanges;
use crate::limits::{check_length, length_mismatch};
use crate::peers::PeerError;
use protocol::block::{BlockError, HashKey};
use protocol::copies::{CopyAnswer, ForwardRequest};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::{Notify, OnceCell, watch};
use tokio::time::Instant;

/// A request is answered within this time, even if the block is still in transit.
const ANSWER_DELAY_MAX: Duration = Duration::from_secs(1);
/// A forward ends if its request has not been repeated for this long.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of forwards. Each holds at most one part outside the window.
const FORWARDS_MAX: usize = 128;

/// The blocks that this node is forwarding.
#[derive(Default)]
pub(super) struct Forwards(RefCell<BTreeMap<ForwardRequest, Rc<Forward>>>);

#[derive(Default)]
struct Forward {
    /// Signals that a part has arrived, or that the block is stored.
    arrival: Notify,
    sent_bytes: Cell<u32>,
    last_request: Cell<Option<Instant>>,
    outcome: watch::Sender<Option<Result<CopyAnswer, BlockError>>>,
    /// Signals that the outcome has been reported.
    completion: Notify,
}

impl Forwards {
    /// Wakes the forwards for which bytes have arrived.
    pub(super) fn wake(&self, has_bytes: impl Fn(&ForwardRequest) -> bool) {
        for (request, forward) in self.0.borrow().iter() {
            if has_bytes(request) {
                forward.arrival.notify_one();
            }
        }
    }
}

impl<D: Disk> Replication<D> {
    /// See [`protocol::copies::CopyCall::Forward`].
    pub(super) async fn answer_forward(
        self: &Rc<Self>,
        request: ForwardRequest,
    ) -> Result<CopyAnswer, BlockError> {
        let forward = self.start_forward(request)?;
        forward.last_request.set(Some(Instant::now()));
        let mut outcome = forward.outcome.subscribe();
        let _ = tokio::time::timeout(ANSWER_DELAY_MAX, outcome.wait_for(Option::is_some)).await;
        let Some(outcome) = outcome.borrow().clone() else {
            let sent = forward.sent_bytes.get();
            return Ok(CopyAnswer::Forwarding { sent });
        };
        forward.completion.notify_one();
        outcome
    }

    /// Starts a forward, unless it is in progress.
    fn start_forward(self: &Rc<Self>, request: ForwardRequest) -> Result<Rc<Forward>, BlockError> {
        let mut forwards = self.forwards.0.borrow_mut();
        if let Some(forward) = forwards.get(&request) {
            return Ok(forward.clone());
        }
        check_length(request.length)?;
        if !self.supports_parts(&request.target) {
            return Err(BlockError::Refused("unknown target node".into()));
        }
        if forwards.len() >= FORWARDS_MAX {
            return Err(BlockError::Refused("too many forwards in progress".into()));
        }
        let forward = Rc::<Forward>::default();
        forwards.insert(request.clone(), forward.clone());
        let arrival = Arrival {
            replication: self.clone(),
            request,
            forward: forward.clone(),
            unsent: RefCell::default(),
            stored: OnceCell::new(),
        };
        tokio::task::spawn_local(arrival.run());
        Ok(forward)
    }
}

/// A block that is forwarded, and may not have arrived yet.
struct Arrival<D: Disk> {
    replication: Rc<Replication<D>>,
    request: ForwardRequest,
    forward: Rc<Forward>,
    /// The next bytes to send.
    unsent: RefCell<Vec<u8>>,
    stored: OnceCell<BlockRanges<D>>,
}

impl<D: Disk> Arrival<D> {
    async fn run(self) {
        let forward = &self.forward;
        let work = async {
            let outcome = self.send().await;
            let outcome = outcome.map_err(|error| BlockError::Refused(error.to_string()));
            forward.outcome.send_replace(Some(outcome));
            forward.completion.notified().await;
        };
        unless_stalled(REQUEST_TIMEOUT, || forward.last_request.get(), work).await;
        let forwards = &self.replication.forwards;
        forwards.0.borrow_mut().remove(&self.request);
    }

    /// Takes no turn in a lane, or this node's own blocks would wait for a slow writer.
    async fn send(&self) -> Result<CopyAnswer, PeerError> {
        let (replication, request) = (&self.replication, &self.request);
        let (block, target) = (block_ref(request.id, request.length), &request.target);
        let lane = Lane::of(block.length, false);
        if lane == Lane::Small {
            self.wait_until_stored().await?;
            return replication.send_whole(target, &block, lane).await;
        }
        replication
            .stream_parts(request.transfer, target, &block, lane, self, None)
            .await
    }

    async fn wait_until_stored(&self) -> Result<(), BlockError> {
        while !self.replication.has_block(&self.request.id)? {
            self.forward.arrival.notified().await;
        }
        Ok(())
    }

    async fn open_stored(&self) -> Result<&BlockRanges<D>, BlockError> {
        let open = || self.replication.files.open_unverified(&self.request.id);
        self.stored.get_or_try_init(open).await
    }

    async fn next_part(&self, offset: u32) -> Result<Vec<u8>, BlockError> {
        let (assemblies, request) = (&self.replication.assemblies, &self.request);
        loop {
            if let Some(part) = assemblies.part(&request.transfer, offset) {
                return Ok(part);
            }
            if self.stored.initialized() || self.replication.has_block(&request.id)? {
                return self.open_stored().await?.read(offset, PART_BYTES_MAX).await;
            }
            self.forward.arrival.notified().await;
        }
    }
}

impl<D: Disk> PartSource for Arrival<D> {
    async fn wait_for_bytes(&self, offset: u32) -> Result<u32, BlockError> {
        if self.unsent.borrow().is_empty() {
            self.unsent.replace(self.next_part(offset).await?);
        }
        match u32::try_from(self.unsent.borrow().len()) {
            Ok(bytes @ 1..) => Ok(bytes),
            _ => Err(length_mismatch(offset, self.request.length)),
        }
    }

    async fn take_bytes(&self, offset: u32, length: u32) -> Result<Vec<u8>, BlockError> {
        self.forward.sent_bytes.set(offset + length);
        Ok(self
            .unsent
            .replace_with(|bytes| bytes.split_off(length as usize)))
    }

    async fn key(&self) -> Result<HashKey, BlockError> {
        self.wait_until_stored().await?;
        Ok(self.open_stored().await?.key)
    }
}
