//! The sweep: deletes the blocks that no object and no part references, and the parts of dead
//! uploads.
//!
//! Blocks become unreferenced in two ways:
//! - An object or part that referenced them was removed or replaced. The command that did so
//!   recorded them as garbage, with its time. The sweep deletes them [`GRACE_MS`] later, or at once
//!   if the block-store is nearly full.
//! - The put that should reference them never arrived, because the client or the frontend died.
//!   The [`passes`] find them, and delete a block when it has been unreferenced for
//!   [`ORPHAN_GRACE_MS`].
//!
//! # The three steps of a deletion
//! The *writer* (a frontend) stores blocks and then sends a put that references them. The
//! *block-store* has the blocks, and a pin for each block that a writer's connection has stored.
//! The [`Fence`] knows the puts that are in progress in this process.
//!
//! 1. The block-store condemns the block, unless the block is pinned.
//! 2. The sweep puts the block into the fence, unless a put in progress references it. From then
//!    on, new puts that reference the block wait. Then the sweep checks that no shard references
//!    the block.
//! 3. The block-store deletes the block, unless a writer has stored, committed or pinned it since
//!    step 1.
//!
//! # Why no referenced block is deleted
//! This argument is for a standalone node. Consider a put that references the block, however late
//! it arrives. One of these cases applies:
//!
//! 1. The put has taken effect before step 2. Then the check of step 2 finds the reference.
//! 2. The put is in the fence when step 2 begins, and has not taken effect yet. Then step 2 finds
//!    the put there, and keeps the block.
//! 3. The put reaches the fence after the start of step 2 and before the answer to step 3. Then the
//!    fence makes the put wait for this answer, and case 4 applies.
//! 4. The put reaches the fence after the answer to step 3. If the writer's pin has held since step
//!    1, the block-store has not deleted the block. If the pin was lost, because the frontend or
//!    the block-store died while the put was in flight, the block may be gone. So the service asks
//!    the block-store whether the block exists. The block cannot vanish after this query: the put is
//!    in the fence by then, and the query clears the marks of an earlier process. If the block is
//!    gone, the service refuses the put, and nothing becomes visible. It asks for every put,
//!    because it cannot know how long the put was delayed, or what an earlier process has deleted.
//!
//! A put that *copies* an object must use blocks that are referenced at the instant at which it
//! takes effect, or it is refused. Step 2 reads the same reference counts.
//!
//! If this process dies at any step, the garbage is still recorded, and the marks and pins of the
//! block-store do no harm.
//!
//! Where several nodes share blocks, each node sweeps its own disk in the same steps. [`shared`]
//! has the argument for that.

mod filter;
mod inquiries;
mod passes;
mod shared;

use crate::block_store;
use crate::error::unavailable;
use crate::garbage::fence::{Entry, Fence};
use crate::garbage::space::Space;
use crate::proposer::{self, Failure, Leader, Proposer, search_deadline};

pub(crate) use filter::answer_fingerprints;
use metadata_raft::{Group, Shard};
use metadata_state::{AnyChange, Outcome};
pub(crate) use passes::Extent;
use passes::PassState;
use protocol::block::{BlockAnswer, BlockCall, BlockError, BlockRef, Blocks, Epoch, LIST_MAX};
use protocol::metadata::{MetadataError, Reply};
use protocol::peers::{PeersAnswer, PeersCall, REFERENCED_MAX};
use runtime::Link;
pub(crate) use shared::SHARED_INTERVAL_MS;
use shared::SharedDeadlines;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, HashSet};
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout};

/// The age at which garbage is deleted, in milliseconds. Until then, readers may still receive the
/// blocks of a replaced object.
const GRACE_MS: u64 = 60 * 1_000;
/// How long a block must have been unreferenced before the hourly pass deletes it, in milliseconds.
const ORPHAN_GRACE_MS: u64 = 60 * 60 * 1_000;
/// How long a write waits for the block-store to report whether its blocks exist.
const QUERY_TIMEOUT: Duration = Duration::from_secs(30);
/// The time from the start to the first pass. Some nodes are never on for an hour.
const FIRST_PASS_DELAY: Duration = Duration::from_secs(10 * 60);
/// The time between passes.
const PASS_INTERVAL: Duration = Duration::from_secs(60 * 60);
/// A full pass that is further behind than this does not wait for the next hourly pass.
const LATENESS_MAX_MS: u64 = 2 * 60 * 60 * 1_000;
/// The time between passes while the store is nearly full. The blocks of refused puts and dead
/// clients then take space that writers need.
const LOW_SPACE_INTERVAL: Duration = Duration::from_secs(30);
/// The interval at which the sweep searches the shards for garbage. A search takes a few
/// microseconds.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The store is nearly full if less than 1/N of its capacity is free.
const NEARLY_FULL_DIVISOR: u64 = 20;
/// The maximum number of blocks per step.
const STEP_BLOCKS_MAX: u32 = 128;
/// The maximum number of queued requests for a pass.
const REQUESTS_MAX: usize = 16;

/// When each periodic task is next due.
struct Deadlines {
    /// The hourly pass.
    pass: Instant,
    /// The free-space check. If the store is nearly full, a pass with a short grace period
    /// follows.
    low_space: Instant,
    /// The tasks that run only when blocks are shared with other nodes.
    shared: SharedDeadlines,
    /// When to raise the first barriers after the start. `None` once they are raised.
    first_barrier: Option<Instant>,
}

/// The sweep of this node's block-store.
pub(crate) struct Sweep {
    proposer: Rc<Proposer>,
    fence: Rc<Fence>,
    space: Rc<Space>,
    blocks: Link<Blocks>,
    /// Blocks that other nodes have reported as garbage.
    reported: RefCell<BTreeSet<BlockRef>>,
    /// Whether this node's disk was rolled back, and the block-store has not taken a new identity
    /// yet.
    is_rolled_back: Cell<bool>,
    /// The number of blocks to report in the next log message; see `inquiries.rs`.
    leftover_count: Cell<usize>,
    passes: PassState,
}

/// Blocks that the block-store has condemned.
struct Condemned {
    blocks: Vec<BlockRef>,
    /// The epoch of the sweep, if several nodes share blocks.
    since: Option<Epoch>,
}

/// Requests passes.
pub(crate) struct PassRequests {
    sender: mpsc::Sender<PassRequest>,
}

/// A requested pass. The requester waits for its outcome.
pub(crate) struct PassRequest {
    extent: Extent,
    grace_ms: u64,
    done: oneshot::Sender<Outcome>,
}

/// The sender of requests, and the receiver for [`Sweep::run`].
pub(crate) fn pass_requests() -> (PassRequests, mpsc::Receiver<PassRequest>) {
    let (sender, receiver) = mpsc::channel(REQUESTS_MAX);
    (PassRequests { sender }, receiver)
}

impl PassRequests {
    /// Runs a pass now, and returns when it has ended.
    pub(crate) async fn run_pass(&self, extent: Extent, grace_ms: u64) -> Outcome {
        let (done, outcome) = oneshot::channel();
        let gone = || unavailable("garbage collection has stopped");
        let request = PassRequest {
            extent,
            grace_ms,
            done,
        };
        self.sender.send(request).await.map_err(|_| gone())?;
        outcome.await.map_err(|_| gone())?
    }
}

impl Sweep {
    pub(crate) fn new(
        proposer: Rc<Proposer>,
        space: Rc<Space>,
        blocks: Link<Blocks>,
        data_dir: &Path,
    ) -> Self {
        Self {
            proposer,
            fence: Rc::default(),
            space,
            blocks,
            reported: RefCell::default(),
            is_rolled_back: Cell::new(false),
            leftover_count: Cell::new(0),
            passes: PassState::open(data_dir),
        }
    }

    /// Sweeps until the service ends.
    pub(crate) async fn run(&self, mut pass_requests: mpsc::Receiver<PassRequest>) {
        let now = Instant::now();
        let mut deadlines = Deadlines {
            pass: now + FIRST_PASS_DELAY,
            low_space: now + LOW_SPACE_INTERVAL,
            shared: SharedDeadlines {
                own: now,
                reported: None,
            },
            first_barrier: Some(now + shared::FIRST_BARRIER_DELAY),
        };
        let mut timer = std::pin::pin!(tokio::time::sleep_until(now));
        loop {
            tokio::select! {
                request = pass_requests.recv() => {
                    let Some(PassRequest { extent, grace_ms, done }) = request else { return };
                    let outcome = self.run_requested_pass(extent, grace_ms).await;
                    // The requester may have stopped waiting.
                    let _ = done.send(outcome);
                }
                () = &mut timer => {
                    timer.set(self.proposer.tick(POLL_INTERVAL));
                    // An error loses nothing: the next round continues from here.
                    if let Err(error) = self.run_due_tasks(&mut deadlines).await {
                        runtime::warn!("sweep: {error}");
                    }
                }
            }
        }
    }

    /// Runs the tasks that are due.
    async fn run_due_tasks(&self, deadlines: &mut Deadlines) -> Result<(), MetadataError> {
        if self.is_rolled_back.get() {
            self.reset_identity().await?;
        }
        let now = Instant::now();
        if !self.proposer.is_alone() {
            if deadlines.shared.reported.take_if(|at| *at <= now).is_some() {
                self.collect_shared().await?;
            }
            if now < deadlines.shared.own {
                return Ok(());
            }
            deadlines.shared = SharedDeadlines::after(now, self.proposer.now_ms());
        }
        self.collect(GRACE_MS).await?;
        if deadlines.pass <= now {
            deadlines.pass = now + PASS_INTERVAL;
            self.pass(&[Extent::Recent, Extent::Step], ORPHAN_GRACE_MS)
                .await?;
        } else if self
            .passes
            .is_overdue(self.proposer.now_ms().saturating_sub(LATENESS_MAX_MS))
        {
            self.pass(&[Extent::Step], ORPHAN_GRACE_MS).await?;
        }
        if deadlines.low_space <= now {
            deadlines.low_space = now + LOW_SPACE_INTERVAL;
            if self.is_nearly_full().await? {
                let grace_ms = match self.proposer.is_alone() {
                    true => 0,
                    false => shared::LOW_SPACE_GRACE_MS,
                };
                self.pass(&[Extent::Recent, Extent::Step], grace_ms).await?;
            }
        }
        if !self.proposer.is_alone() && deadlines.first_barrier.is_some_and(|at| at <= now) {
            self.begin_pass().await?;
            deadlines.first_barrier = None;
        }
        Ok(())
    }

    async fn run_requested_pass(&self, extent: Extent, grace_ms: u64) -> Outcome {
        let collected = self.collect(GRACE_MS.min(grace_ms)).await? + self.collect_shared().await?;
        let swept = self.pass(&[extent], grace_ms).await?;
        Ok(Reply::SweepDone {
            seen: swept.seen,
            removed: collected + swept.removed,
            waiting: swept.waiting,
            until_ms: swept.until_ms,
        })
    }

    /// Keeps this node's sweep from the blocks of a write. Fails if one of them is already gone.
    pub(crate) async fn hold(&self, blocks: &[BlockRef]) -> Result<Entry, MetadataError> {
        let entry = self.fence.enter(blocks).await;
        for page in blocks.chunks(LIST_MAX) {
            let blocks = page.to_vec();
            let call = BlockCall::Missing { blocks };
            let answer = timeout(QUERY_TIMEOUT, block_store::ask(&self.blocks, &call)).await;
            let answer = answer.map_err(|_| unavailable("the block-store is not responding"))?;
            match answer.map_err(unavailable)? {
                BlockAnswer::Missing(missing) if missing.is_empty() => {}
                BlockAnswer::Missing(_) => return Err(block_missing_error()),
                _ => return Err(unavailable(block_store::UNEXPECTED_RESPONSE)),
            }
        }
        Ok(entry)
    }

    /// Drops the parts of dead uploads, and deletes garbage that is old enough, in the shards that
    /// this node leads. The leaders of the other shards do the same, and report their garbage to
    /// this node. Returns the number of deleted blocks.
    async fn collect(&self, grace_ms: u64) -> Result<u64, MetadataError> {
        let mut removed = 0;
        let mut full = None;
        for group in self.proposer.groups() {
            if !group.is_leader() {
                continue;
            }
            match self.collect_shard(group, grace_ms, &mut full).await {
                Ok(deleted) => removed += deleted,
                // This node led the shard when the loop began.
                Err(Failure::NotLeader(_)) => {}
                Err(Failure::Failed(error)) => return Err(error),
            }
        }
        Ok(removed)
    }

    /// As [`Self::collect`], for one shard. `full` is `None` until it is known whether the store is
    /// nearly full.
    async fn collect_shard(
        &self,
        group: &Rc<Group>,
        grace_ms: u64,
        full: &mut Option<bool>,
    ) -> Result<u64, Failure> {
        let mut removed = 0;
        while {
            let now_ms = self.proposer.time_of(group, &AnyChange::Reclaim)?;
            let rows = self.proposer.read(group).await?;
            rows.spawn_read(move |rows| metadata_state::reclaimable(rows, now_ms))
                .await
                .map_err(failed)?
        } {
            self.proposer
                .propose_locally(group, AnyChange::Reclaim)
                .await?;
        }
        loop {
            let now_ms = self.proposer.now_ms();
            let rows = self.proposer.read(group).await?;
            let oldest = rows.spawn_read(move |rows| {
                metadata_state::garbage(rows, now_ms, STEP_BLOCKS_MAX as usize)
            });
            let garbage = oldest.await.map_err(failed)?;
            if garbage.is_empty() {
                return Ok(removed);
            }
            // The block-store is asked only if there is garbage.
            let full = match *full {
                Some(full) => full,
                None => *full.insert(self.is_nearly_full().await?),
            };
            let grace_ms = if full { 0 } else { grace_ms };
            let due = garbage
                .into_iter()
                .filter(|(at_ms, _)| at_ms + grace_ms <= now_ms);
            let due: Vec<(u64, BlockRef)> = due.collect();
            if due.is_empty() {
                return Ok(removed);
            }
            let (deleted, held) = self.dispose(group, due).await?;
            removed += deleted;
            if held {
                return Ok(removed);
            }
        }
    }

    /// Deletes the unreferenced blocks in a batch of garbage, and removes its records. Returns the
    /// number of deleted blocks, and whether some garbage stays for the next round.
    async fn dispose(
        &self,
        group: &Rc<Group>,
        mut garbage: Vec<(u64, BlockRef)>,
    ) -> Result<(u64, bool), MetadataError> {
        let before = garbage.len();
        // Blocks held by a write in progress are checked after that write ends.
        garbage.retain(|(_, block)| !self.fence.is_held(block));
        let held = garbage.len() < before;
        // The same block may have become garbage twice.
        let unique: HashSet<BlockRef> = garbage.iter().map(|(_, block)| *block).collect();
        let unique = unique.into_iter().collect();
        let unreferenced = self.unreferenced(unique, None).await?;
        let deleted = self.remove_garbage(&unreferenced).await?;
        // Also remove the records of blocks that were not deleted: they are referenced again,
        // pinned, or already gone. If a pinned block never gets a reference, the hourly pass finds
        // it.
        garbage.retain(|(_, block)| !self.fence.is_held(block));
        if !garbage.is_empty() {
            self.proposer
                .propose(group, AnyChange::ForgetGarbage { garbage })
                .await?;
        }
        Ok((deleted, held))
    }

    /// Condemns blocks.
    async fn condemn(&self, blocks: Vec<BlockRef>) -> Result<Condemned, MetadataError> {
        match self.call(&BlockCall::Condemn { blocks }).await? {
            Ok(BlockAnswer::Condemned { blocks, since, .. }) => Ok(Condemned { blocks, since }),
            other => Err(unexpected(other)),
        }
    }

    /// Deletes the local copies of any of `blocks` that are unreferenced. If several nodes share
    /// blocks, also reports them to the other nodes. Returns the number of blocks deleted here.
    async fn remove_garbage(&self, blocks: &[BlockRef]) -> Result<u64, MetadataError> {
        let mut removed = 0;
        for page in blocks.chunks(LIST_MAX) {
            let (gone, since) = self.remove(page.to_vec()).await?;
            removed += gone;
            if since.is_some() {
                self.report_garbage(page);
            }
        }
        Ok(removed)
    }

    /// As [`Self::remove_garbage`], for at most [`LIST_MAX`] blocks and only on this node. Also
    /// returns the epoch of the sweep, if several nodes share blocks.
    async fn remove(&self, page: Vec<BlockRef>) -> Result<(u64, Option<Epoch>), MetadataError> {
        let condemned = self.condemn(page).await?;
        let since = condemned.since;
        Ok((self.delete(condemned).await?, since))
    }

    /// Deletes the condemned blocks that no shard references and no write holds. Returns their
    /// number.
    async fn delete(&self, condemned: Condemned) -> Result<u64, MetadataError> {
        let Condemned { blocks, since } = condemned;
        // The fence is closed before the check. A write that the fence did not find in progress has
        // already taken effect, so the check finds its reference.
        let fenced = self.fence.begin(blocks);
        if fenced.is_empty() {
            return Ok(0);
        }
        let deleted = self.delete_fenced(fenced, since).await;
        self.fence.end();
        let deleted = deleted?;
        self.passes.forget(&deleted);
        Ok(deleted.len() as u64)
    }

    pub(crate) async fn delete_fenced(
        &self,
        fenced: Vec<BlockRef>,
        since: Option<Epoch>,
    ) -> Result<Vec<BlockRef>, MetadataError> {
        if let Some(since) = since {
            self.raise_barriers(since).await?;
        } else if !self.proposer.is_alone() || self.proposer.may_have_layout() {
            // Another node may have got its placement first, and rely on a copy in this store.
            let why = "garbage collection is postponed until the block-store has the layout";
            return Err(unavailable(why));
        }
        let blocks = self.unreferenced(fenced, since).await?;
        if blocks.is_empty() {
            return Ok(blocks);
        }
        match self.call(&BlockCall::Delete { blocks }).await? {
            Ok(BlockAnswer::Deleted(deleted)) => Ok(deleted),
            other => Err(unexpected(other)),
        }
    }

    /// Returns the `blocks` that no shard references. A block ID depends on the key of its bucket,
    /// but does not identify the bucket. So every shard must answer, whichever node leads it. If
    /// one does not, the result is an error, and nothing is deleted. With `since`, a shard's reply
    /// need not be current, but must include that barrier.
    pub(crate) async fn unreferenced(
        &self,
        mut blocks: Vec<BlockRef>,
        since: Option<Epoch>,
    ) -> Result<Vec<BlockRef>, MetadataError> {
        for group in self.proposer.groups() {
            if blocks.is_empty() {
                break;
            }
            let referenced = self.referenced(group, &blocks, since).await?;
            let mut referenced = referenced.into_iter();
            // A missing response counts as a reference.
            blocks.retain(|_| !referenced.next().unwrap_or(true));
        }
        Ok(blocks)
    }

    /// Which of `blocks` the shard references.
    async fn referenced(
        &self,
        group: &Rc<Group>,
        blocks: &[BlockRef],
        since: Option<Epoch>,
    ) -> Result<Vec<bool>, MetadataError> {
        if let Some(since) = since
            && metadata_state::has_barrier(group.rows(), &since).map_err(failed)?
        {
            return referenced_by(group.rows(), blocks).await;
        }
        let until = search_deadline();
        loop {
            if group.is_leader() {
                match referenced(&self.proposer, group, blocks, since).await {
                    Err(Failure::NotLeader(leader)) => {
                        self.proposer.back_off(group, leader, until).await?;
                        continue;
                    }
                    found => return Ok(found?),
                }
            }
            let mut found = Vec::new();
            for part in blocks.chunks(REFERENCED_MAX) {
                let call = PeersCall::Referenced {
                    shard: group.number(),
                    blocks: part.to_vec(),
                    since,
                };
                match self.proposer.ask_leader(group, &call, true, until).await? {
                    Leader::Here => break,
                    Leader::Answer(PeersAnswer::Referenced(answer))
                        if answer.len() == part.len() =>
                    {
                        found.extend(answer);
                    }
                    Leader::Answer(other) => return Err(proposer::unexpected(&other)),
                }
            }
            if found.len() == blocks.len() {
                return Ok(found);
            }
        }
    }

    async fn is_nearly_full(&self) -> Result<bool, MetadataError> {
        if self.space.is_full() {
            return Ok(true);
        }
        let usage = block_store::usage(&self.blocks).await;
        let usage = usage.map_err(unavailable)?;
        let refuses_uploads =
            self.space.has_volumes.get() && usage.without_volume_reserve().is_full();
        Ok(refuses_uploads || usage.free_bytes < usage.capacity_bytes / NEARLY_FULL_DIVISOR)
    }

    async fn call(
        &self,
        call: &BlockCall,
    ) -> Result<Result<BlockAnswer, BlockError>, MetadataError> {
        // A Delete whose response was lost is not repeated: a restarted block-store has no marks.
        match self.blocks.call(call).await {
            Ok((answer, _descriptors)) => Ok(answer),
            Err(error) => Err(MetadataError::Unavailable(format!("block-store: {error}"))),
        }
    }
}

/// Which of `blocks` the shard references. This node must lead it.
pub(crate) async fn referenced(
    proposer: &Proposer,
    group: &Rc<Group>,
    blocks: &[BlockRef],
    since: Option<Epoch>,
) -> Result<Vec<bool>, Failure> {
    let rows = proposer.read(group).await?;
    // The node that raised the barrier has received an answer, so the barrier is committed. A
    // leader that lacks the barrier has been deposed, even if its own lease has not expired.
    if let Some(since) = since
        && !metadata_state::has_barrier(rows, &since).map_err(failed)?
    {
        return Err(Failure::NotLeader(None));
    }
    Ok(referenced_by(rows, blocks).await?)
}

async fn referenced_by(rows: &Shard, blocks: &[BlockRef]) -> Result<Vec<bool>, MetadataError> {
    let blocks = blocks.to_vec();
    let referenced = rows.spawn_lookups(move |rows| {
        let referenced = blocks
            .iter()
            .map(|block| metadata_state::is_referenced(rows, block));
        referenced.collect()
    });
    referenced.await.map_err(failed)
}

/// The error for a write whose blocks no longer exist.
fn block_missing_error() -> MetadataError {
    let why = "a block of the upload is no longer stored; upload the object again";
    unavailable(why)
}

fn failed(error: impl std::fmt::Display) -> MetadataError {
    runtime::error!("sweep: {error}");
    unavailable(error)
}

fn unexpected(answer: Result<BlockAnswer, BlockError>) -> MetadataError {
    MetadataError::Unavailable(match answer {
        Ok(_) => block_store::UNEXPECTED_RESPONSE.into(),
        Err(error) => format!("block-store: {error}"),
    })
}
