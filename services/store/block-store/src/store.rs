//! The store: handles client requests.

pub(crate) mod disk_scrub;
mod memory_files;
pub(crate) mod scrub;
mod scrub_schedule;
mod sweep;
mod writes;

use crate::data_dir::{DataDir, ExtraDisk, PackKind};
use crate::disk::{Disk, DiskFile, SyncMode};
use crate::epochs::Epochs;
use crate::files::Files;
use crate::footer::Footer;
use crate::limits::{check_length, check_list, length_mismatch};
use crate::occupancy::Occupancy;
use crate::packs::Packs;
use crate::peers::Peers;
use crate::pins::{LocalId, SessionId};
use crate::replication::{CopyService, FetchOutcome, Replication};
use crate::shared::Shared;
use crate::volume_reserve::Claim;
use crate::{DiskSettings, Error};
use futures_util::stream::{FuturesUnordered, StreamExt};
use memory_files::MemoryFiles;
use protocol::applications::VOLUME_SERVICE;
use protocol::block::{
    BlockAnswer, BlockCall, BlockError, BlockLocation, BlockRef, Blocks, PACKED_BYTES_MAX, Usage,
};
use protocol::bus::Accept;
use protocol::disks::DiskId;
use runtime::Serve;
use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::num::NonZeroU64;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use writes::Writer;

/// The blocks of one data directory.
pub struct Store<D: Disk> {
    pub(crate) shared: Rc<Shared>,
    pub(crate) files: Rc<Files<D>>,
    pub(crate) packs: Rc<Packs<D>>,
    pub(crate) replication: Rc<Replication<D>>,
    memory_files: MemoryFiles,
    is_stopping: Cell<bool>,
    /// Held from the check of a block's mark until its removal, which awaits the disk for a record.
    removal: tokio::sync::Mutex<()>,
}

/// The state of one connection.
pub struct Session {
    shared: Rc<Shared>,
    id: SessionId,
    /// The files that the client is writing, by number.
    writers: RefCell<HashMap<u64, Writer>>,
    /// Create calls in progress, which count against the limit of writers.
    pending_creates: Cell<usize>,
    /// Whether the client is a volume service.
    is_volume: bool,
    /// Whether the client has received [`BlockError::Stopping`].
    knows_of_stop: Cell<bool>,
}

impl Session {
    fn check_reserve(&self, bytes: usize) -> Result<(), BlockError> {
        match self.is_volume {
            true => Ok(()),
            false => self.shared.check_reserve(Claim::Upload, None, bytes),
        }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.shared.pins.borrow_mut().end_session(self.id);
        for (writer, place) in self.writers.take() {
            if let Writer::Disk = place {
                // If this fails, the next start removes the file.
                let _ = self.shared.data_dir.remove_temporary(writer);
            }
        }
    }
}

impl<D: Disk + Clone> Store<D> {
    /// Opens the store in the directory `root`. Creates missing directories, cleans up after a
    /// crash, and recovers the packs. Blocks may occupy at most `capacity` bytes.
    pub async fn open(
        root: OwnedFd,
        capacity: Option<NonZeroU64>,
        disk: D,
        peers: Rc<dyn Peers>,
    ) -> Result<Self, Error> {
        Self::open_with_disks(root, Vec::new(), capacity, disk, peers).await
    }

    /// Like [`Store::open`], with the node's extra disks. A missing disk has no directory.
    pub async fn open_with_disks(
        root: OwnedFd,
        extra: Vec<(DiskSettings, Option<OwnedFd>)>,
        capacity: Option<NonZeroU64>,
        disk: D,
        peers: Rc<dyn Peers>,
    ) -> Result<Self, Error> {
        let mut data_dir = DataDir::open(root).map_err(Error::Directory)?;
        data_dir.has_disks = !extra.is_empty();
        data_dir.has_missing_disk = extra.iter().any(|(_, root)| root.is_none());
        let open = |(settings, root): (_, Option<_>)| Some(ExtraDisk::open(&settings, root?));
        let disks: Result<_, _> = extra.into_iter().filter_map(open).collect();
        data_dir.disks = disks.map_err(Error::Thread)?;
        data_dir.occupancy = capacity.map(|bytes| RefCell::new(Occupancy::new(bytes.get())));
        let epochs = Epochs::begin(&data_dir).map_err(Error::Directory)?;
        let shared = Rc::new(Shared::new(data_dir, epochs));
        let packs = Packs::open(disk.clone(), shared.clone(), PackKind::Standalone, None);
        let packs = Rc::new(packs.await.map_err(Error::Packs)?);
        let indexed_packs = Packs::open_indexed(disk.clone(), shared.clone());
        let indexed_packs = indexed_packs.await.map_err(Error::Packs)?;
        let files = Rc::new(Files::new(disk, shared.clone(), indexed_packs));
        files.probe_leases().await.map_err(Error::Directory)?;
        // Blocks that were damaged before this start, and are not repaired yet.
        for id in shared
            .data_dir
            .unrepaired_blocks()
            .map_err(Error::Directory)?
        {
            if files.packs.locate(&id).map_err(Error::Packs)?.is_none() {
                shared.damage.borrow_mut().insert(LocalId::ById(id));
            }
        }
        let replication = Replication::open(files.clone(), packs.clone(), peers).await;
        let store = Self {
            shared,
            files,
            packs,
            replication: Rc::new(replication.map_err(Error::Directory)?),
            memory_files: MemoryFiles::new(),
            is_stopping: Cell::new(false),
            removal: Default::default(),
        };
        store.load_scrub_time().await;
        store.load_disk_scrubs().await;
        Ok(store)
    }
}

impl<D: Disk> Store<D> {
    /// Scrubs all blocks slowly, for as long as the store runs. To be spawned as a task.
    pub async fn run_scrub(self: Rc<Self>) {
        tokio::join!(scrub::scrub(self.clone()), self.run_disk_scrubs());
    }

    /// The service that exposes this store's blocks to other nodes.
    pub fn copy_service(&self) -> Rc<CopyService<D>> {
        Rc::new(CopyService(self.replication.clone()))
    }

    /// Replicates blocks for as long as the store runs. To be spawned as a task.
    pub async fn run_replication(self: Rc<Self>) {
        tokio::join!(
            self.replication.clone().run_pending_copies(),
            self.replication.clone().run_audits(),
            self.replication.clone().run_measurements(),
            self.replication.clone().count_packed_records(),
            self.replication.clone().run_repairs(),
            self.replication.check_torn_blocks(),
            self.replication.clone().run_unreferenced_reviews(),
            crate::files::recount::recount(self.files.clone()),
            self.files.run_mover(),
            self.shared
                .unchecked
                .run_writes(&self.shared.data_dir, &self.files.disk),
            self.clone().run_occupancy_measurements(),
        );
    }

    /// Asks clients to start no more uploads, and waits until none is writing a file or holds a
    /// pin, so that a restart fails no upload.
    pub(crate) async fn finish_uploads(&self) {
        self.is_stopping.set(true);
        while self.shared.data_dir.has_temporaries() || !self.shared.pins.borrow().is_empty() {
            tokio::time::sleep(std::time::Duration::from_millis(1)).await;
        }
    }

    /// Waits until the disk has failed. Then the process must exit.
    pub async fn wait_for_failure(&self) -> String {
        self.shared.wait_for_failure().await
    }

    /// Waits until an extra disk that has hung works again. Only a restart brings its blocks back.
    pub(crate) async fn wait_for_recovered_disk(&self) -> DiskId {
        let disks = self.shared.data_dir.disks.iter();
        let mut recoveries = FuturesUnordered::from_iter(disks.map(async |disk| {
            disk.wait_for_recovery(&self.files.disk)
                .await
                .then_some(disk.id)
        }));
        while let Some(recovered) = recoveries.next().await {
            if let Some(disk) = recovered {
                return disk;
            }
        }
        std::future::pending().await
    }

    /// See [`BlockCall::Open`].
    async fn open_block(&self, session: &Session, block: &BlockRef, recheck: bool) -> CallResult {
        check_length(block.length)?;
        if recheck {
            self.shared.check_cache.borrow_mut().remove(&block.id);
        }
        let mut opened = self.open_or_fetch(session, block).await;
        if recheck && matches!(opened, Err(BlockError::NoSuchBlock)) {
            let reason = "it is missing, and no other node has it";
            opened = Err(self.shared.report_damage(LocalId::from(block), reason));
        }
        match &opened {
            Ok(_) => self.replication.record_readable(block),
            Err(BlockError::Damaged) => self.replication.record_unreadable(block),
            Err(_) => {}
        }
        opened
    }

    async fn open_or_fetch(&self, session: &Session, block: &BlockRef) -> CallResult {
        let local_error = match block.place {
            BlockLocation::File => match self.open_local(block).await {
                Err(error) => error,
                opened => return opened,
            },
            BlockLocation::Packed { .. } if block.length as usize > PACKED_BYTES_MAX => {
                return Err(BlockError::NoSuchBlock);
            }
            BlockLocation::Packed { pack, page } => {
                let read = self.packs.read(&block.id, block.length, pack, page);
                match read.await {
                    Ok((_, bytes)) => return Ok((BlockAnswer::Bytes(bytes), Vec::new())),
                    Err(error) => error,
                }
            }
        };
        let may_be_elsewhere = matches!(local_error, BlockError::NoSuchBlock | BlockError::Damaged);
        if !may_be_elsewhere || !self.replication.is_clustered()? {
            return Err(local_error);
        }
        // Replicas of a packed block are stored by id. This node may have such a replica too.
        let place = BlockLocation::File;
        let file = BlockRef { place, ..*block };
        let opened = match self.open_local(&file).await {
            Err(BlockError::NoSuchBlock | BlockError::Damaged) => {
                self.replication.record_missing(&block.id);
                let fetched = self.replication.fetch(block).await;
                self.replication.record_fetch(block, &fetched);
                match fetched {
                    Ok(FetchOutcome::Stored) => self.open_local(&file).await,
                    Ok(FetchOutcome::Bytes(bytes)) => return small_block(block, bytes),
                    Ok(FetchOutcome::Transient(transient)) => {
                        let length = block.length;
                        let file = transient.open(length).await?;
                        return Ok((BlockAnswer::File { length }, vec![file]));
                    }
                    // An application moves to another node instead, which can cache its blocks.
                    Err(BlockError::Full) if !session.is_volume => {
                        // Boxed, because it would enlarge the future of every call.
                        return Box::pin(self.open_in_memory(block, local_error)).await;
                    }
                    // No other node has the block, so report the error from this disk.
                    Err(BlockError::NoSuchBlock) => Err(local_error),
                    Err(error) => Err(error),
                }
            }
            other => other,
        };
        if opened.is_ok() && block.place != place {
            let mut damaged = self.shared.damage.borrow_mut();
            damaged.replace(LocalId::from(block));
        }
        opened
    }

    /// Serves a block of another node if the disk has no space even for a temporary file.
    async fn open_in_memory(&self, block: &BlockRef, local_error: BlockError) -> CallResult {
        let (length, fetch) = (block.length, self.replication.fetch_bytes(block));
        let descriptors = self.memory_files.lend(length, fetch).await;
        self.replication.record_fetch(block, &descriptors);
        match descriptors {
            Err(BlockError::NoSuchBlock) => Err(local_error),
            descriptors => Ok((BlockAnswer::File { length }, descriptors?)),
        }
    }

    async fn open_local(&self, block: &BlockRef) -> CallResult {
        if block.length as usize <= PACKED_BYTES_MAX
            && self.files.packs.locate(&block.id)?.is_some()
        {
            let (_, bytes) = self.files.packs.read_by_id(&block.id).await?;
            return small_block(block, bytes);
        }
        let (length, file) = self.files.open(block).await?;
        Ok((BlockAnswer::File { length }, vec![file]))
    }

    fn usage(&self) -> Result<Usage, BlockError> {
        let space = self.shared.total_space()?;
        Ok(Usage {
            capacity_bytes: space.capacity_bytes,
            free_bytes: space.free_bytes,
            files: self.shared.tallies.files(),
            packs: self.packs.count() + self.files.packs.count(),
            damaged: self.shared.damage.borrow().count(),
            behind: self.replication.pending_count(),
            settled: self.replication.settled_version(),
        })
    }

    async fn call(&self, session: &Session, call: BlockCall) -> CallResult {
        self.shared.ensure_healthy()?;
        let answer = match call {
            BlockCall::Create { .. } | BlockCall::Store { .. }
                if self.is_stopping.get() && !session.knows_of_stop.replace(true) =>
            {
                return Err(BlockError::Stopping);
            }
            BlockCall::Create { length } => return self.create(session, length).await,
            BlockCall::Commit {
                writer,
                id,
                key,
                length,
            } => {
                return self
                    .commit(session, writer, id, Footer { length, key })
                    .await;
            }
            BlockCall::Store { id, key, bytes } => {
                return self.store(session, id, key, bytes).await;
            }
            BlockCall::Open {
                block,
                next,
                recheck,
            } => {
                if let Some(next) = next {
                    self.replication.prefetch(next);
                }
                return self.open_block(session, &block, recheck).await;
            }
            BlockCall::ReadPart {
                block,
                offset,
                length,
                is_local,
            } => {
                let read = self
                    .replication
                    .read_unverified(block, offset, length, is_local);
                BlockAnswer::Bytes(read.await?)
            }
            BlockCall::Abandon { writer } => {
                if let Some(Writer::Disk) = session.writers.borrow_mut().remove(&writer) {
                    self.files.abandon(writer);
                }
                BlockAnswer::Done
            }
            BlockCall::Unpin { blocks } => {
                check_list(&blocks)?;
                let mut pins = self.shared.pins.borrow_mut();
                for block in &blocks {
                    pins.unpin(session.id, LocalId::from(block));
                }
                BlockAnswer::Done
            }
            BlockCall::Confirm { blocks, recheck } => {
                check_list(&blocks)?;
                check_list(recheck.as_deref().unwrap_or_default())?;
                BlockAnswer::Confirmed(self.replication.confirm(blocks, recheck).await?)
            }
            BlockCall::CondemnNext { after, limit } => {
                self.condemn_next(session.id, after, limit).await?
            }
            BlockCall::NextUnchecked { position } => {
                self.next_unchecked(session.id, position).await?
            }
            BlockCall::Condemn { blocks } => self.condemn(session.id, blocks).await?,
            BlockCall::Delete { blocks } => {
                let deleted = self.delete(session.id, blocks).await?;
                self.shared.data_dir.finish_removals().await;
                deleted
            }
            BlockCall::CondemnStrays => self.condemn_strays(session.id)?,
            BlockCall::DropStrays { blocks } => {
                check_list(&blocks)?;
                let dropped = self.replication.drop_strays(session.id, blocks).await;
                self.shared.data_dir.finish_removals().await;
                BlockAnswer::Deleted(dropped)
            }
            BlockCall::Usage => BlockAnswer::Usage(self.usage()?),
            BlockCall::Inventory => BlockAnswer::Inventory(self.replication.inventory()),
            BlockCall::ResetIdentity => {
                let (epochs, data_dir) = (&self.shared.epochs, &self.shared.data_dir);
                let sync_directory = async |incarnations| {
                    self.files
                        .disk
                        .adopt(incarnations)
                        .sync(SyncMode::All)
                        .await
                };
                let result = epochs.reset_identity(data_dir, sync_directory).await;
                result.map_err(self.shared.on_fatal_error("resetting the store's identity"))?;
                BlockAnswer::Done
            }
            BlockCall::Audit => {
                self.replication.request_audit();
                BlockAnswer::Done
            }
            BlockCall::Inodes => BlockAnswer::Inodes(self.shared.space()?.inodes),
            BlockCall::Disks => BlockAnswer::Disks(self.shared.disk_usage()?),
            BlockCall::Unreadable => {
                BlockAnswer::Unreadable(self.replication.list_unreadable().await)
            }
            BlockCall::ForgetDamage { blocks } => {
                check_list(&blocks)?;
                self.replication.forget_damage(&blocks);
                BlockAnswer::Done
            }
            BlockCall::Missing { blocks } => {
                check_list(&blocks)?;
                self.cancel_deletion(&blocks).await;
                BlockAnswer::Missing(self.replication.find_missing(blocks).await?)
            }
            BlockCall::Backlog => BlockAnswer::Backlog(self.replication.backlog()?),
            BlockCall::UpgradedPeers { nodes, all_run_0_4 } => {
                self.replication.all_run_0_4.set(all_run_0_4);
                self.replication.upgraded_peers.replace(nodes);
                BlockAnswer::Done
            }
            BlockCall::ReserveForVolumes { keys } => {
                check_list(&keys)?;
                self.shared.volume_keys.replace(keys);
                BlockAnswer::Done
            }
            BlockCall::NextInquiry => {
                BlockAnswer::Inquiry(self.replication.inquiries.next(session.id).await)
            }
            BlockCall::AnswerInquiry {
                number,
                unreferenced,
            } => {
                check_list(&unreferenced)?;
                self.replication
                    .inquiries
                    .answer_inquiry(number, unreferenced);
                BlockAnswer::Done
            }
            BlockCall::Place { placement } => {
                self.replication.set_placement(placement).await?;
                BlockAnswer::Done
            }
        };
        Ok((answer, Vec::new()))
    }
}

type CallResult = Result<(BlockAnswer, Vec<OwnedFd>), BlockError>;

fn small_block(block: &BlockRef, bytes: Vec<u8>) -> CallResult {
    match bytes.len() == block.length as usize {
        true => Ok((BlockAnswer::Bytes(bytes), Vec::new())),
        false => Err(length_mismatch(bytes.len(), block.length)),
    }
}

impl<D: Disk> Serve<Blocks> for Store<D> {
    type Session = Session;

    fn connected(&self, accept: Accept) -> Session {
        Session {
            shared: self.shared.clone(),
            id: self.shared.pins.borrow_mut().begin_session(),
            writers: RefCell::default(),
            pending_creates: Cell::new(0),
            is_volume: accept.client.starts_with(VOLUME_SERVICE),
            knows_of_stop: Cell::new(false),
        }
    }

    async fn answer(
        &self,
        session: &Session,
        call: BlockCall,
        _descriptors: Vec<OwnedFd>, // no call takes descriptors; dropping closes them
    ) -> (Result<BlockAnswer, BlockError>, Vec<OwnedFd>) {
        match self.call(session, call).await {
            Ok((answer, descriptors)) => (Ok(answer), descriptors),
            Err(error) => (Err(error), Vec::new()),
        }
    }
}
