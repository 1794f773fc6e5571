//! A client for metadata and the block-store, over connections that the `backup` service provides.

use crate::{Failure, Result, with_context};
use futures_util::{StreamExt, TryStreamExt, stream};
use protocol::backup_access::Access;
use protocol::block::{
    BLOCK_BYTES_MAX, BlockAnswer, BlockCall, BlockError, BlockId, BlockLocation, BlockRef, Blocks,
    HashKey, LIST_MAX, PACKED_BYTES_MAX,
};
use protocol::metadata::request::{
    self, Authorize, GetBucketStates, ListBuckets, ListKeys, PutVaultEntry, SnapshotVersions,
};
use protocol::metadata::{
    AccessKey, AfterVersion, Bucket, BucketId, BucketState, Call, Lookup, Metadata, MetadataError,
    PAGE_MAX, Reply, Request, Rights, StateDetail, StoredVersion, VaultEntry, VaultSecret, reply,
};
use protocol::{Channel, wire};
use runtime::{AsyncChannel, Client};
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{ErrorKind, Read, Write};
use std::time::Duration;
use tokio::task::LocalSet;
use tokio::time::sleep;

/// The maximum number of retries while a shard has no leader or a node restarts.
const RETRIES_MAX: u32 = 60;
/// The pause between two attempts.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// After this many consecutive unreadable blocks, reads are retried without a delay.
const READ_FAILURES_MAX: u64 = 40;
/// The number of small calls that are in flight at a time.
pub(crate) const CALLS_MAX: usize = 64;
/// The listing of keys may have cut off a list of rights that is this long.
const CUT_RIGHTS_MIN: usize = 500;
/// The prefix of the vault entries that are specific to this cluster and are not backed up.
pub(crate) const OWN_ENTRIES: &str = "backup/";
const ORIGIN: &str = "backup/origin";
const MISSING: &str = "it is missing; its disk is not available, or it was removed as damaged. See `trousseau disk list`";

type BlockReply = std::result::Result<BlockAnswer, BlockError>;

/// Makes one idempotent call to metadata, with the rights of a backup. `socket` is connected to the
/// `backup` service.
///
/// # Errors
/// There was no response within `timeout`.
pub fn call_metadata<R: Request>(
    socket: Channel,
    request: R,
    timeout: Duration,
) -> Result<std::result::Result<R::Reply, MetadataError>> {
    Node::run(socket, async |node| {
        let result = tokio::time::timeout(timeout, node.try_get(request)).await;
        result
            .map_err(|_| Failure("the cluster is not responding; see `trousseau status`".into()))?
    })
}

/// The connections to the local node.
pub struct Node {
    metadata: Client<Metadata>,
    blocks: Client<Blocks>,
    read_failures: Cell<u64>,
    /// `None` if the node's release is unknown.
    is_before_0_4: Cell<Option<bool>>,
    /// Dropping this channel closes both connections.
    _access: Option<AsyncChannel>,
}

/// Why one attempt to read a block has failed.
pub(crate) enum ReadFailure {
    WrongHash,
    Unreadable(String),
}

impl Node {
    /// Runs a command that talks to the node. `socket` is connected to the `backup` service.
    pub fn run<T>(socket: Channel, command: impl AsyncFnOnce(&Self) -> Result<T>) -> Result<T> {
        let event_loop = runtime::event_loop().map_err(with_context("event loop"))?;
        LocalSet::new().block_on(&event_loop, async {
            let node = Self::new(socket).await?;
            command(&node).await
        })
    }

    /// Like [`Node::run`], over connections to metadata and to the block-store from the bus.
    pub(crate) fn run_over<T>(
        [metadata, blocks]: [Channel; 2],
        command: impl AsyncFnOnce(&Self) -> Result<T>,
    ) -> Result<T> {
        let event_loop = runtime::event_loop().map_err(with_context("event loop"))?;
        LocalSet::new().block_on(&event_loop, async {
            let metadata = Client::new(metadata).map_err(with_context("metadata"))?;
            let blocks = Client::new(blocks).map_err(with_context("block-store"))?;
            command(&Self::from_clients(metadata, blocks)).await
        })
    }

    /// Uses existing connections, for a service that gets them from the bus.
    pub fn from_clients(metadata: Client<Metadata>, blocks: Client<Blocks>) -> Self {
        Self {
            metadata,
            blocks,
            read_failures: Cell::new(0),
            is_before_0_4: Cell::new(Some(false)),
            _access: None,
        }
    }

    async fn new(socket: Channel) -> Result<Self> {
        const SERVICE: &str = "the node's `backup` service";
        let access = AsyncChannel::new(socket).map_err(with_context(SERVICE))?;
        let service_stopped = || Failure(format!("{SERVICE} has stopped; try again"));
        let packet = access
            .receive()
            .await
            .ok()
            .flatten()
            .ok_or_else(service_stopped)?;
        let answer = wire::decode::<Access, std::result::Result<(), String>>(&packet.bytes);
        let answer = answer.map_err(with_context(SERVICE))?;
        answer.map_err(with_context(SERVICE))?;
        let mut connections = packet.descriptors.into_iter().map(Channel::from);
        let (metadata, blocks) = (connections.next(), connections.next());
        let (metadata, blocks) = metadata.zip(blocks).ok_or_else(service_stopped)?;

        Ok(Self {
            metadata: Client::new(metadata).map_err(with_context(SERVICE))?,
            blocks: Client::new(blocks).map_err(with_context(SERVICE))?,
            read_failures: Cell::new(0),
            is_before_0_4: Cell::new(None),
            _access: Some(access),
        })
    }

    /// Finds out whether the node still runs a release before 0.4. Such a node closes a connection
    /// on an unknown call, so this needs a second `socket` to the `backup` service.
    pub(crate) async fn detect_release(&self, socket: Channel) -> Result<()> {
        let second = Self::new(socket).await?;
        let call = Call::from(GetBucketStates {
            buckets: Vec::new(),
            detail: StateDetail::None,
        });
        let is_closed = second.metadata.call(&call, &[]).await.is_err();
        self.is_before_0_4.set(Some(is_closed));
        Ok(())
    }

    /// The result of [`Node::detect_release`]; false without it.
    pub(crate) fn is_before_0_4(&self) -> bool {
        self.is_before_0_4.get() == Some(true)
    }

    /// Calls metadata, and retries while it is unavailable. The request must be idempotent.
    pub async fn try_get<R: Request>(
        &self,
        request: R,
    ) -> Result<std::result::Result<R::Reply, MetadataError>> {
        let result = self.call(Call::from(request)).await?;
        Ok(result.and_then(R::unpack))
    }

    /// Like [`Node::get`], but fails at once if metadata is unavailable.
    pub async fn get_once<R: Request>(&self, request: R) -> Result<R::Reply> {
        let answer = self.metadata.call(&Call::from(request), &[]).await;
        let result = answer.map_err(with_context("metadata"))?.0.result;
        result.and_then(R::unpack).map_err(with_context("the node"))
    }

    async fn call(&self, call: Call) -> Result<std::result::Result<Reply, MetadataError>> {
        let mut retries = 0;
        loop {
            let answer = self.metadata.call(&call, &[]).await;
            match answer.map_err(with_context("metadata"))?.0.result {
                Err(MetadataError::Unavailable(_)) if retries < RETRIES_MAX => retries += 1,
                result => return Ok(result),
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Calls the block-store. Also returns the descriptor attached to the reply.
    async fn call_blocks(&self, call: BlockCall) -> Result<(BlockReply, Option<File>)> {
        let result = self.blocks.call(&call, &[]).await;
        let (reply, mut files) = result.map_err(with_context("block-store"))?;
        Ok((reply, files.pop().map(File::from)))
    }

    /// Like [`Node::try_get`], but every error is fatal.
    pub async fn get<R: Request>(&self, request: R) -> Result<R::Reply> {
        self.try_get(request)
            .await?
            .map_err(with_context("the node"))
    }

    /// Reads rows of the registry, in batches if the node is known to support them. Returns the
    /// converted replies in order; `None` for a bucket or user that was just deleted.
    pub(crate) async fn look_up<R: Request + Into<Lookup>, T>(
        &self,
        requests: impl Iterator<Item = R>,
        convert: impl Fn(R::Reply) -> T,
    ) -> Result<Vec<Option<T>>> {
        let convert = &convert;
        if self.is_before_0_4.get() != Some(false) {
            let reads = requests.map(|request| async move {
                let entry = Lookup::entry(self.try_get(request).await?);
                Ok(entry.map_err(with_context("the node"))?.map(convert))
            });
            return concurrently(reads).await;
        }
        let send = |batch| self.get(batch);
        let convert = |reply: Option<R::Reply>| reply.map(convert);
        members::lookups::read(requests, send, convert, |_| unexpected()).await
    }

    /// All buckets, ordered by name.
    pub async fn buckets(&self) -> Result<Vec<Bucket>> {
        self.buckets_of(None).await
    }

    /// With an access key, only the buckets on which it has a right.
    async fn buckets_of(&self, access_key: Option<&str>) -> Result<Vec<Bucket>> {
        let mut all: Vec<Bucket> = Vec::new();
        loop {
            let page = ListBuckets {
                access_key: access_key.map(String::from),
                after: all.last().map(|bucket| bucket.name.clone()),
                limit: PAGE_MAX,
            };
            let reply::Buckets { buckets, more } = self.get(page).await?;
            all.extend(buckets.into_iter().map(|(bucket, _)| bucket));
            if !more {
                return Ok(all);
            }
        }
    }

    /// The states of those of `buckets` that still exist.
    pub(crate) async fn states(
        &self,
        buckets: impl Iterator<Item = &Bucket>,
    ) -> Result<BTreeMap<BucketId, BucketState>> {
        let (ids, mut all) = (Vec::from_iter(buckets.map(|one| one.id)), BTreeMap::new());
        for page in ids.chunks(PAGE_MAX as usize) {
            let request = GetBucketStates {
                buckets: page.into(),
                detail: StateDetail::Backup,
            };
            let states = match self.is_before_0_4() {
                true => concurrently(page.iter().map(|id| self.state_before_0_4(*id))).await?,
                false => self.get(request).await?,
            };
            let states = page.iter().zip(states);
            all.extend(states.filter_map(|(id, state)| Some((*id, state?))));
        }
        Ok(all)
    }

    async fn state_before_0_4(&self, bucket: BucketId) -> Result<Option<BucketState>> {
        let found = match self.try_get(request::GetVersioning { bucket }).await? {
            Err(MetadataError::NoSuchBucket) => return Ok(None),
            found => found.map_err(with_context("the node"))?,
        };
        let usage = self.get(request::GetUsage { bucket }).await?;
        Ok(Some(BucketState::new(usage, found.versioning, found.lock)))
    }

    /// A page of the versions in a snapshot, and the cursor for the next page.
    pub async fn versions(
        &self,
        bucket: BucketId,
        snapshot: u64,
        after: Option<AfterVersion>,
    ) -> Result<(Vec<StoredVersion>, Option<AfterVersion>)> {
        let page = SnapshotVersions {
            bucket,
            snapshot,
            after,
        };
        let page = self.get(page).await?;
        Ok((page.versions, page.next))
    }

    /// All access keys, without their secrets, and their rights by bucket.
    pub async fn keys(&self) -> Result<Vec<(AccessKey, Vec<(String, Rights)>)>> {
        let mut all: Vec<(AccessKey, _)> = Vec::new();
        loop {
            let page = ListKeys {
                after: all.last().map(|(key, _)| key.access_key.clone()),
                limit: PAGE_MAX,
            };
            let reply::Keys { keys, more } = self.get(page).await?;
            for (key, mut rights) in keys {
                if rights.len() >= CUT_RIGHTS_MIN && !key.root {
                    rights = self.all_rights(&key.access_key).await?;
                }
                all.push((key, rights));
            }
            if !more {
                return Ok(all);
            }
        }
    }

    async fn all_rights(&self, access_key: &str) -> Result<Vec<(String, Rights)>> {
        let buckets = self.buckets_of(Some(access_key)).await?;
        let reads = buckets.iter().map(|bucket| Authorize {
            access_key: Some(access_key.into()),
            bucket: Some(bucket.name.clone()),
        });
        let rights = self.look_up(reads, |found| found.rights).await?;
        let all = buckets.into_iter().zip(rights);
        Ok(all
            .filter_map(|(bucket, rights)| Some((bucket.name, rights?)))
            .collect())
    }

    /// Fetches a vault entry, including its secret.
    pub async fn vault_entry(&self, name: &str) -> Result<Option<VaultEntry>> {
        self.get(request::VaultEntry { name: name.into() }).await
    }

    /// Writes a vault entry. Does nothing if its revision is stale.
    pub(crate) async fn put_vault_entry(&self, entry: VaultEntry) -> Result<()> {
        match self.try_get(PutVaultEntry(entry)).await? {
            Ok(()) | Err(MetadataError::PreconditionFailed) => Ok(()),
            Err(error) => Err(with_context("the vault")(error)),
        }
    }

    /// The random ID that distinguishes this cluster's backups from other clusters'. `None` before
    /// its first backup.
    pub(crate) async fn origin(&self) -> Result<Option<Vec<u8>>> {
        Ok(self.vault_entry(ORIGIN).await?.map(|entry| entry.value))
    }

    /// Like [`Node::origin`], but creates the ID if necessary.
    pub(crate) async fn create_origin(&self) -> Result<Vec<u8>> {
        if let Some(origin) = self.origin().await? {
            return Ok(origin);
        }
        let entry = VaultEntry {
            name: ORIGIN.into(),
            revision: 0,
            value: runtime::random::<16>().into(),
            due_ms: None,
            secret: VaultSecret::Plain(Vec::new()),
        };
        self.put_vault_entry(entry).await?;
        self.origin().await?.ok_or_else(unexpected)
    }

    /// Reads a block and verifies its hash. The inner error says why this one block is unreadable.
    pub async fn read_block(
        &self,
        key: &HashKey,
        block: &BlockRef,
    ) -> Result<std::result::Result<Vec<u8>, String>> {
        let mut reason = String::new();
        for recheck in [false, true, true] {
            match self.try_read_block(key, block, recheck).await? {
                Ok(bytes) => {
                    self.read_failures.set(0);
                    return Ok(Ok(bytes));
                }
                Err(ReadFailure::WrongHash) => reason = BlockError::Damaged.to_string(),
                Err(ReadFailure::Unreadable(error)) => {
                    reason = error;
                    if self.read_failures.get() < READ_FAILURES_MAX {
                        sleep(RETRY_DELAY).await;
                    }
                }
            }
        }
        self.read_failures.update(|count| count + 1);
        // The store reports a block as damaged once it knows that the block is missing.
        if reason == BlockError::Damaged.to_string()
            && !self.missing_blocks(&[*block]).await?.is_empty()
        {
            reason = MISSING.into();
        }
        Ok(Err(format!("block {:?}: {reason}", block.id)))
    }

    /// One attempt of [`Node::read_block`].
    pub(crate) async fn try_read_block(
        &self,
        key: &HashKey,
        block: &BlockRef,
        recheck: bool,
    ) -> Result<std::result::Result<Vec<u8>, ReadFailure>> {
        let call = BlockCall::Open {
            block: *block,
            next: None,
            recheck,
        };
        let result = self.blocks.call(&call, &[]).await;
        // The pipe of a file in memory must stay open during the read.
        let (reply, mut descriptors) = result.map_err(with_context("block-store"))?;
        let bytes = match (reply, descriptors.pop().map(File::from)) {
            (Ok(BlockAnswer::Bytes(bytes)), _) => Ok(bytes),
            (Ok(BlockAnswer::File { length }), Some(file)) => {
                read_exactly(file, length as usize).map_err(|error| error.to_string())
            }
            (Ok(_), _) => return Err(unexpected()),
            (Err(error), _) => Err(error.to_string()),
        };
        Ok(match bytes {
            Ok(bytes) if *blake3::keyed_hash(&key.0, &bytes).as_bytes() == block.id.0 => Ok(bytes),
            Ok(_) => Err(ReadFailure::WrongHash),
            Err(why) => Err(ReadFailure::Unreadable(why)),
        })
    }

    /// Those of `blocks` that no reachable node has. Reads no contents.
    pub(crate) async fn missing_blocks(&self, blocks: &[BlockRef]) -> Result<BTreeSet<BlockRef>> {
        let mut missing = BTreeSet::new();
        for blocks in blocks.chunks(LIST_MAX) {
            let blocks = blocks.to_vec();
            let (reply, _) = self.call_blocks(BlockCall::Missing { blocks }).await?;
            match reply.map_err(with_context("block-store"))? {
                BlockAnswer::Missing(blocks) => missing.extend(blocks),
                _ => return Err(unexpected()),
            }
        }
        Ok(missing)
    }

    /// Whether the block-store can open a block now.
    pub(crate) async fn is_readable(&self, block: &BlockRef) -> Result<bool> {
        let call = BlockCall::Open {
            block: *block,
            next: None,
            recheck: false,
        };
        Ok(self.call_blocks(call).await?.0.is_ok())
    }

    /// Stores a block, and pins it against garbage collection until [`Node::unpin`].
    pub async fn write_block(&self, key: HashKey, bytes: Vec<u8>) -> Result<BlockRef> {
        let id = BlockId(*blake3::keyed_hash(&key.0, &bytes).as_bytes());
        let length = u32::try_from(bytes.len())
            .ok()
            .filter(|length| u64::from(*length) <= BLOCK_BYTES_MAX);
        let length = length.ok_or_else(|| Failure("a block exceeds 4 MiB".into()))?;
        let mut retries = 0;
        loop {
            match self.try_write(key, id, length, &bytes).await? {
                Ok(block) => return Ok(block),
                Err(
                    BlockError::TooFewCopies(_)
                    | BlockError::TooManyWriters
                    | BlockError::StillOpen
                    | BlockError::Stopping,
                ) if retries < RETRIES_MAX => {
                    retries += 1;
                    sleep(RETRY_DELAY).await;
                }
                Err(BlockError::Full) => {
                    return Err(Failure("the node's disk is full, or --capacity is reached; free some space and repeat this command".into()));
                }
                Err(error) => return Err(with_context("block-store")(error)),
            }
        }
    }

    async fn try_write(
        &self,
        key: HashKey,
        id: BlockId,
        length: u32,
        bytes: &[u8],
    ) -> Result<std::result::Result<BlockRef, BlockError>> {
        if bytes.len() <= PACKED_BYTES_MAX {
            let bytes = bytes.to_vec();
            let store = BlockCall::Store { id, key, bytes };
            return match self.call_blocks(store).await?.0 {
                Ok(BlockAnswer::Stored(block)) => Ok(Ok(block)),
                Ok(_) => Err(unexpected()),
                Err(error) => Ok(Err(error)),
            };
        }
        let (writer, mut file) = match self.call_blocks(BlockCall::Create { length }).await? {
            (Ok(BlockAnswer::Created { writer }), Some(file)) => (writer, file),
            (Ok(_), _) => return Err(unexpected()),
            (Err(error), _) => return Ok(Err(error)),
        };

        file.write_all(bytes).map_err(with_context("block-store"))?;
        drop(file); // The store rejects a block that is still open for writing.
        let commit = BlockCall::Commit {
            writer,
            id,
            key,
            length,
        };
        Ok(match self.call_blocks(commit).await?.0 {
            Ok(BlockAnswer::Stored(block)) => Ok(block),
            Ok(BlockAnswer::Done) => Ok(BlockRef {
                id,
                length,
                place: BlockLocation::File,
            }),
            Ok(_) => return Err(unexpected()),
            Err(error) => Err(error),
        })
    }

    /// Unpins blocks that metadata now references.
    pub async fn unpin(&self, blocks: &[BlockRef]) -> Result<()> {
        for blocks in blocks.chunks(LIST_MAX) {
            let blocks = blocks.to_vec();
            let (reply, _) = self.call_blocks(BlockCall::Unpin { blocks }).await?;
            reply.map_err(with_context("block-store"))?;
        }
        Ok(())
    }
}

/// Runs calls with `CALLS_MAX` of them in flight, because each may go to another home. Returns
/// their results in order.
pub async fn concurrently<T>(
    calls: impl Iterator<Item = impl Future<Output = Result<T>>>,
) -> Result<Vec<T>> {
    stream::iter(calls).buffered(CALLS_MAX).try_collect().await
}

/// Reads a block of `length` bytes from its file.
fn read_exactly(file: File, length: usize) -> std::io::Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(length);
    file.take(length as u64).read_to_end(&mut bytes)?;
    match bytes.len() == length {
        true => Ok(bytes),
        false => Err(ErrorKind::UnexpectedEof.into()),
    }
}

/// The error for a reply of the wrong kind.
pub(crate) fn unexpected() -> Failure {
    Failure("unexpected reply; does the node run the same release as this program?".into())
}
