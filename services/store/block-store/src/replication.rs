//! Replication: keeps copies of each block on the nodes that the [`Placement`] assigns to its
//! partition.
//!
//! Without a placement the node is standalone: it calls no other node, and the background tasks
//! only wait for a placement.
//!
//! - [`commit`], [`stragglers`]: a commit succeeds once a majority of the replicas has the block
//! - [`delegation`]: a full node leaves the commit to a replica; [`remote_pins`] protects its blocks
//! - [`transfers`]: sends blocks to a node
//! - [`lanes`], [`parts`], [`window`], [`assembly`]: share a slow link between transfers
//! - [`chain`], [`forward`], [`meter`]: send one copy over a slow uplink, which its receiver forwards
//! - [`pending`]: completes the remaining copies, which are recorded in `owed/`
//! - [`summaries`], [`availability`]: bound the cost of the copies for an absent node
//! - [`backlog`]: reports which nodes are missing those copies
//! - [`audit`]: compares all partitions between nodes, to replace lost copies and to move blocks to
//!   a new placement; [`ranges`] finds the blocks that differ
//! - [`inquiries`]: asks metadata, before such a repair, which blocks are still referenced, so that
//!   deleted ones are not restored
//! - [`pull`], [`repair_rate`]: repair each copy once, from the nearest node, at a limited rate
//! - [`fetch`], [`round_trips`]: read a missing block from the nearest node that has it
//! - [`confirm`]: proves to metadata, before a write, that enough nodes have its blocks
//! - [`strays`]: removes blocks that belong to other nodes only

mod assembly;
mod audit;
mod availability;
mod backlog;
mod chain;
mod commit;
mod confirm;
mod delegation;
mod fetch;
mod forward;
mod in_flight;
mod inquiries;
mod inventory;
mod lanes;
mod meter;
mod parts;
mod pending;
mod placement_file;
mod pull;
mod ranges;
mod reconcile;
mod remote_pins;
mod repair;
mod repair_rate;
mod replica_set;
mod round_trips;
mod serve;
mod stragglers;
mod strays;
mod summaries;
mod tombstones;
mod transfers;
mod unreadable;
mod unreferenced;
mod window;

#[cfg(test)]
mod tests;

use crate::contents::Contents;
use crate::disk::{Disk, DiskFile, SyncMode};
use crate::files::Files;
use crate::footer::FOOTER_BYTES;
use crate::limits::check_length;
use crate::packs::Packs;
use crate::peers::Peers;
use crate::pins::{LocalId, SessionId};
use crate::shared::Shared;
use assembly::Assemblies;
pub(crate) use fetch::FetchOutcome;
use in_flight::InFlight;
use inquiries::Inquiries;
use inventory::ReceivedCopies;
pub(crate) use lanes::Lane;
use lanes::{Budget, PerLane};
use pending::PendingCopies;
use protocol::block::{BlockError, BlockId, BlockLocation, BlockRef, HashKey};
use protocol::placement::Placement;
use pull::Pulls;
use repair_rate::RepairRate;
use rustix::io::Errno;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use strays::Strays;
use tokio::sync::{Notify, Semaphore};
use tombstones::Tombstones;
use transfers::TransferQueue;
use unreadable::UnreadableBlocks;

pub(crate) use replica_set::{Holders, ReplicaSet};
pub use serve::CopyService;

/// What a store knows about the placement.
enum PlacementState {
    /// No placement: the node is not in a cluster.
    Standalone,
    /// The current placement.
    Current(Rc<Placement>),
    /// The stored placement is damaged. The store accepts no blocks until metadata sends it again.
    Damaged,
}

/// The replication of one store's blocks.
pub(crate) struct Replication<D: Disk> {
    shared: Rc<Shared>,
    files: Rc<Files<D>>,
    packs: Rc<Packs<D>>,
    peers: Rc<dyn Peers>,
    placement_state: RefCell<PlacementState>,
    /// Held while the placement is replaced. The call of a metadata service that has just exited
    /// may still be running when its successor calls.
    placement_lock: Semaphore,
    transfer_queues: RefCell<BTreeMap<String, Rc<TransferQueue>>>,
    uploads: InFlight<commit::Upload>,
    fetches: InFlight<Result<FetchOutcome, BlockError>>,
    /// The memory for blocks that are being fetched for readers.
    fetch_budgets: PerLane<Budget<4>>,
    /// See [`protocol::block::BlockCall::UpgradedPeers`].
    pub(crate) upgraded_peers: RefCell<Vec<String>>,
    pub(crate) all_run_0_4: Cell<bool>,
    /// The serial number of the next transfer.
    transfer_count: Cell<u64>,
    assemblies: Assemblies,
    uplink: chain::Uplink,
    forwards: forward::Forwards,
    announcements: remote_pins::Announcements,
    pulls: Pulls,
    pub(crate) repair_rate: RepairRate,
    /// Number of prefetches in progress, which no read has requested yet.
    prefetch_count: Cell<usize>,
    pending: PendingCopies,
    /// For each node that has refused repairs for lack of space, when they are paid off.
    full_until: RefCell<BTreeMap<String, tokio::time::Instant>>,
    strays: RefCell<Strays>,
    tombstones: RefCell<Tombstones>,
    /// Inquiries to metadata before repairs.
    pub(crate) inquiries: Rc<Inquiries>,
    /// Identities of stores whose disks were rolled back to an earlier state. Each is logged once.
    rolled_back_stores: RefCell<BTreeSet<u64>>,
    unreadable: RefCell<UnreadableBlocks>,
    /// The session that pins blocks while they are stored.
    session: SessionId,
    received_copies: RefCell<ReceivedCopies>,
    /// The last placement version for which an audit found all local blocks fully replicated.
    /// During a move, copies on full nodes may be missing: see [`ReplicaSet::may_move_without`].
    settled_version: Cell<u64>,
    audit_state: audit::AuditState,
    /// Wakes the audit after a placement change.
    placement_changed: Notify,
    /// Wakes the measurement of round trip times after a placement change.
    peers_changed: Notify,
    /// Wakes the audit when a copy may be missing but has no pending marker.
    audit_requested: Notify,
}

impl<D: Disk> Replication<D> {
    /// Loads the state from the disk.
    pub(crate) async fn open(
        files: Rc<Files<D>>,
        packs: Rc<Packs<D>>,
        peers: Rc<dyn Peers>,
    ) -> Result<Self, Errno> {
        let shared = files.shared.clone();
        let state = match shared.data_dir.open_placement()? {
            None => PlacementState::Standalone,
            Some(file) => match placement_file::read(&files.disk.adopt(file)).await? {
                Some(placement) => PlacementState::Current(Rc::new(placement)),
                None => {
                    runtime::error!(
                        "blocks/placement is damaged; refusing writes until the metadata service sends the placement again"
                    );
                    PlacementState::Damaged
                }
            },
        };
        let pending = PendingCopies::open(&shared)?;
        let session = shared.pins.borrow_mut().begin_session();
        Ok(Self {
            shared,
            files,
            packs,
            peers,
            placement_state: RefCell::new(state),
            placement_lock: Semaphore::new(1),
            transfer_queues: RefCell::default(),
            uploads: InFlight::default(),
            fetches: InFlight::default(),
            fetch_budgets: PerLane::default(),
            upgraded_peers: RefCell::default(),
            all_run_0_4: Cell::new(false),
            transfer_count: Cell::new(0),
            assemblies: Assemblies::default(),
            uplink: chain::Uplink::default(),
            forwards: forward::Forwards::default(),
            announcements: remote_pins::Announcements::default(),
            pulls: Pulls::default(),
            repair_rate: RepairRate::default(),
            prefetch_count: Cell::new(0),
            pending,
            full_until: RefCell::default(),
            strays: RefCell::default(),
            tombstones: RefCell::default(),
            inquiries: Rc::default(),
            rolled_back_stores: RefCell::default(),
            unreadable: RefCell::default(),
            session,
            received_copies: RefCell::default(),
            settled_version: Cell::new(0),
            audit_state: audit::AuditState::default(),
            placement_changed: Notify::new(),
            peers_changed: Notify::new(),
            audit_requested: Notify::new(),
        })
    }

    /// Whether this node shares its blocks with others. Fails if the stored placement is damaged.
    pub(crate) fn is_clustered(&self) -> Result<bool, BlockError> {
        match &*self.placement_state.borrow() {
            PlacementState::Standalone => Ok(false),
            PlacementState::Current(_) => Ok(true),
            PlacementState::Damaged => Err(BlockError::Refused(
                "waiting for the block placement from the metadata service".into(),
            )),
        }
    }

    /// The current placement, if there is one.
    fn placement(&self) -> Option<Rc<Placement>> {
        match &*self.placement_state.borrow() {
            PlacementState::Current(placement) => Some(placement.clone()),
            PlacementState::Standalone | PlacementState::Damaged => None,
        }
    }

    /// The replicas of this block.
    fn replicas(&self, id: &BlockId) -> Option<ReplicaSet> {
        self.replicas_of(id.partition())
    }

    /// The replicas of a partition.
    fn replicas_of(&self, partition: u8) -> Option<ReplicaSet> {
        Some(ReplicaSet::new(self.placement()?, partition))
    }

    /// Groups blocks by remote replica.
    fn group_by_replica<'a>(
        &self,
        ids: impl IntoIterator<Item = &'a BlockId>,
    ) -> BTreeMap<String, Vec<BlockId>> {
        let mut groups: BTreeMap<String, Vec<BlockId>> = BTreeMap::new();
        for id in ids {
            let Some(replicas) = self.replicas(id) else {
                continue;
            };
            for node in replicas.others() {
                let name = replicas.name(node).to_owned();
                groups.entry(name).or_default().push(*id);
            }
        }
        groups
    }

    /// Whether this block belongs to other nodes only.
    fn is_stray(&self, id: &BlockId) -> bool {
        self.replicas(id)
            .is_some_and(|replicas| replicas.own_node().is_none())
    }

    /// Replaces the placement. It is on disk when this returns.
    pub(crate) async fn set_placement(&self, placement: Placement) -> Result<(), BlockError> {
        if !placement.is_valid() {
            let reason = "invalid placement";
            return Err(BlockError::Refused(reason.into()));
        }
        let _permit = self.placement_lock.acquire().await;
        if self
            .placement()
            .is_some_and(|current| current.version >= placement.version)
        {
            return Ok(());
        }
        let written = self
            .write_placement(placement_file::encode(&placement)?)
            .await;
        written.map_err(self.shared.on_error("writing the placement"))?;
        let is_listed = |name: &String| placement.nodes.iter().any(|node| node.name == *name);
        self.transfer_queues
            .borrow_mut()
            .retain(|name, _| is_listed(name));
        self.full_until
            .borrow_mut()
            .retain(|name, _| is_listed(name));
        let was_standalone = self.placement().is_none();
        if let Some(old) = self.placement() {
            self.renumber_holders(&old, &placement);
        }
        *self.placement_state.borrow_mut() = PlacementState::Current(Rc::new(placement));
        if was_standalone {
            // These marks are from before the node joined the cluster: their sweep only checks
            // references on this node.
            self.shared.pins.borrow_mut().unmark_all();
        }
        self.placement_changed.notify_one();
        self.peers_changed.notify_one();
        Ok(())
    }

    /// Writes the placement atomically, even across a power cut.
    async fn write_placement(&self, bytes: Vec<u8>) -> Result<(), Errno> {
        let (data_dir, disk) = (&self.shared.data_dir, &self.files.disk);
        let file = disk.adopt(data_dir.create_placement()?);
        let (written, _) = file.write_at(bytes, 0).await;
        written?;
        file.sync(SyncMode::Data).await?;
        data_dir.publish_placement()?;
        disk.adopt(data_dir.open_root()?).sync(SyncMode::All).await
    }

    /// Number of blocks whose copies are incomplete.
    pub(crate) fn pending_count(&self) -> u64 {
        self.pending.count()
    }

    /// The last placement version for which an audit found all copies complete.
    pub(crate) fn settled_version(&self) -> u64 {
        self.settled_version.get()
    }

    /// The queue of transfers to a node.
    fn transfer_queue(&self, node: &str) -> Rc<TransferQueue> {
        let mut queues = self.transfer_queues.borrow_mut();
        queues.entry(node.to_owned()).or_default().clone()
    }

    /// Whether a node supports both transfers in parts and [`pull`].
    fn supports_parts(&self, node: &str) -> bool {
        self.upgraded_peers.borrow().iter().any(|name| name == node)
    }

    /// Reads a whole block from this disk, and checks it against its id.
    async fn read_block(&self, block: &BlockRef) -> Result<(HashKey, Vec<u8>), BlockError> {
        if let BlockLocation::Packed { pack, page } = block.place {
            match self.packs.read(&block.id, block.length, pack, page).await {
                Err(BlockError::NoSuchBlock | BlockError::Damaged) => {}
                other => return other,
            }
        }
        self.files.read_block(&block.id).await
    }

    /// Whether the block is on this disk, and not known to be damaged.
    fn has_block(&self, id: &BlockId) -> Result<bool, BlockError> {
        let is_unsynced = self.files.publish_queue.is_unsynced(id);
        if is_unsynced || self.shared.is_damaged(id) {
            return Ok(false);
        }
        self.files.appears_intact(id)
    }

    /// Records that a reader did not find this block. If it belongs here, its file was lost, so the
    /// partition is recounted.
    pub(crate) fn record_missing(&self, id: &BlockId) {
        if self
            .replicas(id)
            .is_some_and(|replicas| replicas.own_node().is_some())
        {
            self.shared.request_count(id.partition());
        }
    }

    /// Whether there is space for a block of this size.
    pub(crate) fn has_space_for(&self, bytes: usize) -> Result<bool, BlockError> {
        let space = self.shared.space_for(bytes)?;
        Ok(space.free_bytes >= (bytes + FOOTER_BYTES) as u64)
    }

    /// Verifies and stores a whole block. It is on disk when this returns, even if it already existed.
    pub(crate) async fn store_block(
        &self,
        id: &BlockId,
        key: HashKey,
        contents: Contents,
    ) -> Result<u32, BlockError> {
        if !contents.matches_id(id, &key) {
            return Err(BlockError::Damaged);
        }
        self.store_verified(id, key, contents).await
    }

    /// Like [`Replication::store_block`], for contents that are known to match `id`.
    pub(crate) async fn store_verified(
        &self,
        id: &BlockId,
        key: HashKey,
        contents: Contents,
    ) -> Result<u32, BlockError> {
        let length = check_length(u32::try_from(contents.length()).unwrap_or(u32::MAX))?;
        if !self.has_space_for(contents.length())? {
            return Err(BlockError::Full);
        }
        let _pin = ScopedPin::pin(self, LocalId::ById(*id));
        self.files.store_block(id, key, contents).await?;
        drop(_pin);
        // No other task runs between unpinning and returning. So a caller that reads the epoch now
        // knows that the block is here and unmarked.
        Ok(length)
    }
}

/// A pin that is removed on drop. It protects a block from sweeps while it is stored.
struct ScopedPin<'a> {
    shared: &'a Shared,
    session: SessionId,
    local_id: LocalId,
}

impl<'a> ScopedPin<'a> {
    fn pin<D: Disk>(replication: &'a Replication<D>, local_id: LocalId) -> Self {
        let (shared, session) = (&*replication.shared, replication.session);
        shared.pins.borrow_mut().pin(session, local_id);
        Self {
            shared,
            session,
            local_id,
        }
    }
}

impl Drop for ScopedPin<'_> {
    fn drop(&mut self) {
        self.shared
            .pins
            .borrow_mut()
            .unpin(self.session, self.local_id);
    }
}

/// A reference to a block that is addressed by id.
pub(crate) fn block_ref(id: BlockId, length: u32) -> BlockRef {
    BlockRef {
        id,
        length,
        place: BlockLocation::File,
    }
}
