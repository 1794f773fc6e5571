//! Blocks: immutable bytes on one disk, named by their hash. A descriptor is the capability for one
//! block.
//!
//! A large block travels as a file descriptor, so the process of the block-store never touches its
//! bytes. A small block (at most [`PACKED_BYTES_MAX`]) travels in the message. *Acknowledged*
//! always means on disk: the data has been flushed with fdatasync, and the directory with fsync.

use crate::backlog::StoreBacklog;
use crate::disks::DiskId;
use crate::inventory::Inventory;
use crate::placement::Placement;
use crate::wire::Conversation;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The largest block in bytes.
pub const BLOCK_BYTES_MAX: u64 = 4 * 1024 * 1024;
/// The largest block that is stored in a pack with others instead of in its own file, in bytes.
pub const PACKED_BYTES_MAX: usize = 64 * 1024;
/// The maximum number of block files that one connection may write at the same time.
pub const WRITERS_MAX: usize = 256;
/// The maximum number of blocks in one list of a call or an answer.
pub const LIST_MAX: usize = 1_024;
/// The longest wait of [`BlockCall::NextInquiry`], in milliseconds.
pub const INQUIRY_TIMEOUT_MS: u64 = 10_000;
/// How long a repair waits for [`BlockCall::AnswerInquiry`]. Metadata may have to wait for a leader.
pub const INQUIRY_RESPONSE_MS: u64 = 60_000;
/// How long the store then makes no inquiries, unless the response arrives. Without this pause, each
/// batch of a long repair would wait.
pub const INQUIRY_PAUSE_MS: u64 = 5 * 60_000;

/// The message for a node whose store reports an earlier [`Epoch`] than before, with the remedy.
/// Nodes of the first release compare the whole text, so it never changes. Later releases show only
/// the part before the colon ([`ROLLBACK_MESSAGE`]), because the node recovers automatically.
pub const LEGACY_ROLLBACK_MESSAGE: &str = "its disk is older than what the cluster has seen of it, as after a copy of the disk was put back: it has forgotten copies and votes that were counted. \
    Let it go (`trousseau node revoke NAME` on another node) and start it anew on an empty directory with an invitation";

/// The message for a node whose disk has lost state that the cluster relied on.
pub const ROLLBACK_MESSAGE: &str = "its disk is older than what the cluster has seen of it, as after a copy of the disk was put back";

/// Marker of this conversation.
pub enum Blocks {}

impl Conversation for Blocks {
    type Call = BlockCall;
    type Answer = Result<BlockAnswer, BlockError>;
    const NAME: &'static str = "blocks";
    const NUMBER: u8 = 6;
    const VERSION: u8 = 7;
    const SCOPES: &'static [&'static str] = &[
        scope::OBJECT_BLOCKS,
        scope::PUBLIC_BLOCKS,
        scope::UPKEEP,
        scope::ROOM,
    ];
    fn is_in_scope(scope: &str, call: &BlockCall) -> bool {
        call.scopes().contains(&scope)
    }
}

/// The scopes of the block-store. Manifests grant them, and [`BlockCall::scopes`] lists the calls
/// of each.
pub mod scope {
    /// Writing and reading the blocks of objects.
    pub const OBJECT_BLOCKS: &str = "object-blocks";
    /// Reading the blocks of objects.
    pub const PUBLIC_BLOCKS: &str = "public-blocks";
    /// Placement, garbage collection and repair.
    pub const UPKEEP: &str = "upkeep";
    /// The free space of the disk.
    pub const ROOM: &str = "room";
}

/// A block's name: the BLAKE3 hash of its content, keyed per bucket, so that nobody can probe
/// another bucket for known content.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct BlockId(pub [u8; 32]);

impl BlockId {
    /// Its partition, one of [`PARTITIONS`](crate::placement::PARTITIONS).
    pub const fn partition(&self) -> u8 {
        let [first, ..] = self.0;
        first
    }
}

impl std::fmt::Debug for BlockId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

/// The key with which a bucket's blocks are hashed.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct HashKey(pub [u8; 32]);

impl std::fmt::Debug for HashKey {
    // A logged key would let anyone who reads the log test for content.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "HashKey(hidden)")
    }
}

/// Where a block is stored. The block-store chooses it and metadata keeps it, so the store needs no
/// index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum BlockLocation {
    /// In its own file, named by its id.
    File,
    /// In a pack. A packed block never moves. Deleting it punches a hole.
    Packed {
        /// The pack's number.
        pack: u32,
        /// The offset of the record's header, in units of 4,096 bytes.
        page: u32,
    },
}

/// Everything that is needed to find and verify a block.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct BlockRef {
    /// Its name.
    pub id: BlockId,
    /// Its length in bytes, 1 to [`BLOCK_BYTES_MAX`].
    pub length: u32,
    /// Where it is stored.
    pub place: BlockLocation,
}

/// A point in the history of one store. It shows whether a block was seen there before or after a
/// sweep began. A store's epoch number increases with each Condemn and each start, and never
/// repeats.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Epoch {
    /// Generated randomly when the store was created. A new disk is a new store, even in the same
    /// node.
    pub store: u64,
    /// The position in the store's history.
    pub number: u64,
}

impl Epoch {
    /// The earliest epoch of each store, ordered by store.
    pub fn earliest(epochs: impl IntoIterator<Item = Self>) -> Vec<Self> {
        let mut earliest: BTreeMap<u64, u64> = BTreeMap::new();
        for Self { store, number } in epochs {
            let known = earliest.entry(store).or_insert(number);
            *known = number.min(*known);
        }
        let earliest = earliest.into_iter();
        earliest
            .map(|(store, number)| Self { store, number })
            .collect()
    }
}

/// A call to the block-store.
#[derive(Debug, Serialize, Deserialize)]
pub enum BlockCall {
    /// Creates an empty file. The answer comes with a write-only descriptor for it. Reserves
    /// `length` bytes ([`BlockError::Full`] if they do not fit without using the reserve). If the
    /// store dies, the file is lost and the caller must start again. A full node of a cluster
    /// returns a file in memory instead, and the commit stores the block on other nodes.
    Create {
        /// The expected length in bytes, 1 to [`BLOCK_BYTES_MAX`].
        length: u32,
    },
    /// Turns the file of `writer` into the block `id`, on disk, and pins it for this connection.
    /// The caller must have closed its descriptor: the store refuses a file that is still open for
    /// writing ([`BlockError::StillOpen`]). If the block exists already, the store keeps the
    /// existing one and reports success. The call may be repeated after StillOpen. After any other
    /// answer the writer no longer exists ([`BlockError::NoSuchWriter`]). If the store dies before
    /// it answers, the block may exist without a reference, and the sweep removes it.
    Commit {
        /// As in [`BlockAnswer::Created`].
        writer: u64,
        /// The name, as the caller computed it.
        id: BlockId,
        /// The key of `id`. The store keeps it with the block for scrubbing.
        key: HashKey,
        /// The file's exact length in bytes.
        length: u32,
    },
    /// Discards the file of `writer`. Unknown writers are ignored.
    Abandon {
        /// As in [`BlockAnswer::Created`].
        writer: u64,
    },
    /// Stores a small block. When the store answers, the block is on disk and pinned for this
    /// connection. If the bytes do not match the name, the answer is [`BlockError::Damaged`], and
    /// the caller may send them again. Commits of several callers share one fdatasync.
    Store {
        /// The name.
        id: BlockId,
        /// The key of `id`.
        key: HashKey,
        /// 1 to [`PACKED_BYTES_MAX`] bytes.
        #[serde(with = "crate::bytes")]
        bytes: Vec<u8>,
    },
    /// Reads a block: returns a read-only descriptor for its file ([`BlockAnswer::File`]), or the
    /// bytes of a packed block. The store verifies a block against its name on the first access,
    /// after every change of its file, and on each read from a pack. It replaces a damaged or
    /// missing block with a copy from another node. [`BlockError::Damaged`] if no node has an
    /// intact copy.
    Open {
        /// The block to read.
        block: BlockRef,
        /// The block that the caller will open next, if known. If the store has room and must fetch
        /// it from another node, it starts now. This is a hint and has no answer.
        next: Option<BlockRef>,
        /// Set if the caller could not read the block to the end, or if the store did not find it
        /// and metadata has returned the same reference again. The store then verifies the block
        /// again, ignoring cached results, and a block that no node has is [`BlockError::Damaged`].
        recheck: bool,
    },
    /// Releases one pin of this connection for each of these blocks, because they are referenced
    /// now or never will be. Every Commit and Store adds one pin, even for a block that exists
    /// already. Unknown blocks are ignored.
    Unpin {
        /// At most [`LIST_MAX`].
        blocks: Vec<BlockRef>,
    },
    /// From metadata, before a write that references these blocks: checks that enough of the nodes
    /// in each block's placement have it on disk → [`BlockAnswer::Confirmed`]. The store answers at
    /// once from what it learnt when the blocks were stored. With `recheck` it asks the nodes, and
    /// sends them the blocks that they are missing. A store whose current epoch is older than one
    /// of its own sweeps does not count, because its disk was rolled back
    /// ([`LEGACY_ROLLBACK_MESSAGE`]). [`BlockError::NoSuchBlock`] if no node has the block.
    /// Harmless to repeat.
    Confirm {
        /// At most [`LIST_MAX`].
        blocks: Vec<BlockRef>,
        /// Set if the earlier answer is too old, because sweeps have begun since: the epochs of
        /// these sweeps, as far as they are known. At most [`LIST_MAX`].
        recheck: Option<Vec<Epoch>>,
    },
    /// First step of a full sweep: condemns and returns the next blocks after `after` in the
    /// store's own order (`None`: from the start), except pinned ones. Condemning marks a block for
    /// deletion; a later Store, Commit or pin clears the mark. In a multi-node cluster, this call
    /// lists blocks and marks none: see Condemn.
    CondemnNext {
        /// The `next` of the previous answer.
        after: Option<BlockRef>,
        /// At most [`LIST_MAX`].
        limit: u32,
    },
    /// First step of the sweep for known garbage: condemns these blocks and returns those that it
    /// has condemned (neither pinned nor absent ones). In a multi-node cluster, every later
    /// acknowledgement or confirmation of a block has the returned epoch or a later one, and
    /// removes the mark. Each connection may run one sweep at a time.
    Condemn {
        /// At most [`LIST_MAX`].
        blocks: Vec<BlockRef>,
    },
    /// Last step of the sweep: removes each listed block that is still condemned, provided that
    /// this connection was the last to condemn it. Returns the removed blocks. A restart of the
    /// store clears every mark, so a late Delete removes nothing. Harmless to repeat.
    Delete {
        /// At most [`LIST_MAX`].
        blocks: Vec<BlockRef>,
    },
    /// Multi-node only: condemns some *strays*, as Condemn does. These are blocks that are not
    /// assigned to this node and do not fit in its read cache.
    CondemnStrays,
    /// Last step for strays: removes the blocks that are still condemned, after every node in their
    /// placement has confirmed its copy → [`BlockAnswer::Deleted`]. The others stay and can be
    /// condemned again later.
    DropStrays {
        /// At most [`LIST_MAX`].
        blocks: Vec<BlockRef>,
    },
    /// The used and free space. No side effect.
    Usage,
    /// From metadata: the new placement of all blocks. Persisted before the reply. The store
    /// ignores outdated versions. Before the first placement, every block is on this node only.
    Place {
        /// The whole placement.
        placement: Placement,
    },
    /// From metadata: the contents by partition, and the recently received copies. No side effect.
    Inventory,
    /// From metadata: this disk was restored from an earlier copy. The store takes a new identity,
    /// so its [`Epoch`]s say nothing about its earlier contents. Persisted before the reply.
    ResetIdentity,
    /// From metadata: another node is missing blocks that this node has. The store checks soon
    /// whether every block is on all nodes of its placement, and sends missing copies. Harmless to
    /// repeat.
    Audit,
    /// The number of files that the file system can still hold. No side effect.
    Inodes,
    /// From metadata, multi-node only: the blocks that this store is about to send to nodes that
    /// are missing them. Metadata checks them first, so that a repair restores no deleted block →
    /// [`BlockAnswer::Inquiry`], empty after [`INQUIRY_TIMEOUT_MS`]. Each inquiry is returned once.
    NextInquiry,
    /// From metadata, the result of an [`Inquiry`]: no shard references these blocks. The store
    /// sends the others. Harmless to repeat.
    AnswerInquiry {
        /// The number of the inquiry.
        number: u64,
        /// At most [`LIST_MAX`].
        unreferenced: Vec<BlockId>,
    },
    /// From metadata: the blocks that were found damaged or missing here and that no reachable node
    /// has, at most [`LIST_MAX`]. The list may include blocks that are no longer referenced. The
    /// store first spends a fraction of a second asking the other nodes again. Read-only.
    Unreadable,
    /// From metadata: no shard references these unreadable blocks, so the store stops reporting
    /// them. Harmless to repeat.
    ForgetDamage {
        /// At most [`LIST_MAX`].
        blocks: Vec<BlockRef>,
    },
    /// From metadata and from a restore: which of these blocks are neither on this node nor on a
    /// reachable replica → [`BlockAnswer::Missing`]. Reads no contents. It first clears their marks,
    /// so no earlier sweep removes the others; writes on a standalone node rely on that.
    Missing {
        /// At most [`LIST_MAX`].
        blocks: Vec<BlockRef>,
    },
    /// From metadata: this store's pending replications to other nodes. No side effect.
    Backlog,
    /// From metadata, repeatedly: the other nodes that run [`crate::release::V0_3`] or later. The
    /// store forgets them when it restarts.
    UpgradedPeers {
        /// Their names.
        nodes: Vec<String>,
        /// Whether all members run [`crate::release::V0_4`] or later.
        all_run_0_4: bool,
    },
    /// The state of each disk → [`BlockAnswer::Disks`]. No side effect.
    Disks,
    /// Like CondemnNext, for the blocks that were stored or condemned since the previous such
    /// listing began → [`BlockAnswer::Unchecked`]. The store forgets them when the caller reaches
    /// the end. The list survives restarts, but may be incomplete.
    NextUnchecked {
        /// The `next` of the previous answer; 0 to start.
        position: u32,
    },
    /// Reads a part of a block from this node or the nearest replica → [`BlockAnswer::Bytes`]. The
    /// store neither verifies nor keeps the bytes, and tries only once. So the caller must
    /// authenticate them, and use Open after any failure.
    ReadPart {
        /// The block to read.
        block: BlockRef,
        /// The first byte.
        offset: u32,
        /// At most [`PACKED_BYTES_MAX`].
        length: u32,
        /// Whether to fail rather than ask another node.
        is_local: bool,
    },
    /// From metadata: other blocks than those of these buckets must leave the
    /// [volumes' reserve](crate::volumes::reserve_bytes) free. The store forgets this when it
    /// restarts.
    ReserveForVolumes {
        /// The keys of the volumes' buckets, at most [`LIST_MAX`]. If empty, nothing is reserved.
        keys: Vec<HashKey>,
    },
}

impl BlockCall {
    /// The scopes that include this call.
    fn scopes(&self) -> &'static [&'static str] {
        use scope::{OBJECT_BLOCKS, PUBLIC_BLOCKS, ROOM, UPKEEP};
        match self {
            Self::Open { .. } => &[OBJECT_BLOCKS, PUBLIC_BLOCKS, UPKEEP],
            Self::Create { .. }
            | Self::Commit { .. }
            | Self::Abandon { .. }
            | Self::Store { .. }
            | Self::ReadPart { .. }
            | Self::Unpin { .. } => &[OBJECT_BLOCKS],
            Self::Missing { .. } => &[OBJECT_BLOCKS, UPKEEP],
            Self::Usage | Self::Inodes | Self::Disks => &[UPKEEP, ROOM],
            Self::Confirm { .. }
            | Self::CondemnNext { .. }
            | Self::NextUnchecked { .. }
            | Self::Condemn { .. }
            | Self::Delete { .. }
            | Self::CondemnStrays
            | Self::DropStrays { .. }
            | Self::Place { .. }
            | Self::Inventory
            | Self::ResetIdentity
            | Self::Audit
            | Self::NextInquiry
            | Self::AnswerInquiry { .. }
            | Self::Unreadable
            | Self::ForgetDamage { .. }
            | Self::Backlog
            | Self::ReserveForVolumes { .. }
            | Self::UpgradedPeers { .. } => &[UPKEEP],
        }
    }
}

/// Blocks that this node has and that other nodes in their placement are missing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inquiry {
    /// Unique until the store restarts.
    pub number: u64,
    /// Blocks that another node has as well. At most [`LIST_MAX`] together with `local_only`.
    pub shared: Vec<BlockRef>,
    /// Blocks that none of the asked nodes has. If no shard references them, the other nodes have
    /// already removed them.
    pub local_only: Vec<BlockRef>,
}

/// A response from the block-store.
#[derive(Debug, Serialize, Deserialize)]
pub enum BlockAnswer {
    /// Comes with one write-only descriptor, positioned at 0.
    Created {
        /// The writer for Commit or Abandon, valid on this connection only.
        writer: u64,
    },
    /// The block is on disk.
    Stored(BlockRef),
    /// Comes with one read-only descriptor. The block is its bytes 0 to `length`.
    ///
    /// A full node may send two descriptors instead: a pipe, then a private file in memory. The
    /// store empties the file when the client closes the pipe.
    File {
        /// The length in bytes.
        length: u32,
    },
    /// The bytes of a packed block, or of a part.
    Bytes(#[serde(with = "crate::bytes")] Vec<u8>),
    /// Done, without a result.
    Done,
    /// The condemned blocks.
    Condemned {
        /// At most [`LIST_MAX`].
        blocks: Vec<BlockRef>,
        /// Where to continue; `None` at the end. Only for CondemnNext.
        next: Option<BlockRef>,
        /// Multi-node only: the epoch of this sweep. Delete may only remove blocks that no write of
        /// an earlier epoch references, and no such write may be committed after that check.
        since: Option<Epoch>,
    },
    /// Enough nodes had each of the blocks at these epochs or later. At most one epoch for each
    /// store.
    Confirmed(Vec<Epoch>),
    /// The removed blocks.
    Deleted(Vec<BlockRef>),
    /// See [`Usage`].
    Usage(Usage),
    /// See [`Inventory`].
    Inventory(Inventory),
    /// `None`: the file system has no fixed number of inodes.
    Inodes(Option<Inodes>),
    /// See [`BlockCall::NextInquiry`].
    Inquiry(Option<Inquiry>),
    /// See [`BlockCall::Unreadable`].
    Unreadable(Vec<BlockRef>),
    /// See [`BlockCall::Missing`].
    Missing(Vec<BlockRef>),
    /// See [`BlockCall::Backlog`].
    Backlog(StoreBacklog),
    /// The data directory, then the extra disks that the store was given.
    Disks(Vec<DiskUsage>),
    /// See [`BlockCall::NextUnchecked`].
    Unchecked {
        /// At most [`LIST_MAX`].
        blocks: Vec<BlockRef>,
        /// Where to continue; `None` at the end, where `blocks` is empty.
        next: Option<u32>,
    },
}

/// The state of one disk of a block-store.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskUsage {
    /// `None`: the data directory.
    pub id: Option<DiskId>,
    /// The size of its file system.
    pub capacity_bytes: u64,
    /// The free space, excluding the reserve.
    pub free_bytes: u64,
    /// The part of it that large blocks may use; 0 for a draining or failed disk.
    pub usable_bytes: u64,
    /// The number and total size of its blocks. `None` for the data directory, and until they are
    /// counted after a start.
    pub blocks: Option<(u64, u64)>,
    /// Whether its blocks move to the other disks.
    pub is_draining: bool,
    /// The error after which the store has stopped writing to it.
    pub failure: Option<crate::message::Message>,
    /// The end of its last complete scrub in milliseconds since 1970; 0: none yet.
    pub scrubbed_ms: u64,
}

/// The number of files that a file system can hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inodes {
    /// The total.
    pub total: u64,
    /// The inodes available for blocks, excluding the reserve.
    pub free: u64,
}

/// The used and free space of a block-store, on all its disks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// Size of the file system in bytes, or the configured capacity if that leaves less space.
    pub capacity_bytes: u64,
    /// Free bytes for writers, excluding the reserve. Also 0 if no inodes are left ([`Inodes`]).
    pub free_bytes: u64,
    /// Blocks that can be found by name: files, plus packed blocks in a multi-node cluster.
    pub files: u64,
    /// The number of packs.
    pub packs: u64,
    /// Blocks that are damaged or missing here and not repaired yet.
    pub damaged: u64,
    /// Blocks that were acknowledged before all copies existed, and are still missing some.
    pub behind: u64,
    /// The placement version under which this node verified that all its blocks are fully
    /// replicated. 0 if that has not happened since the store started. During a move, copies may
    /// still be missing on full nodes that the move does not need.
    pub settled: u64,
}

impl Usage {
    /// Whether there is no room for a maximum-size block plus one page of file overhead.
    pub fn is_full(&self) -> bool {
        self.free_bytes < BLOCK_BYTES_MAX + 4_096
    }

    /// The usage as uploads see it, if the cluster has a volume.
    #[must_use]
    pub fn without_volume_reserve(mut self) -> Self {
        let reserve_bytes = crate::volumes::reserve_bytes(self.capacity_bytes);
        self.free_bytes = self.free_bytes.saturating_sub(reserve_bytes);
        self
    }
}

/// Why a call to the block-store failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum BlockError {
    /// Only the reserve is left, or the capacity is reached. Reads and deletions still work.
    #[error("no space left for blocks")]
    Full,
    /// No such block.
    #[error("no such block")]
    NoSuchBlock,
    /// No such writer on this connection.
    #[error("no such writer on this connection")]
    NoSuchWriter,
    /// A descriptor that can write to the file is still open.
    #[error("the block's file is still open for writing")]
    StillOpen,
    /// The bytes do not match the name or the length, and must not be used.
    #[error("the block does not match its hash")]
    Damaged,
    /// The call exceeds a limit of this conversation; the value names the limit.
    #[error("refused: {0}")]
    Refused(String),
    /// More than [`WRITERS_MAX`] writers on this connection.
    #[error("too many concurrent block writes (limit {WRITERS_MAX})")]
    TooManyWriters,
    /// A disk failed; if it has the data directory, the store restarts. Unacknowledged data may be
    /// lost.
    #[error("disk error: {0}")]
    Disk(String),
    /// Too few nodes of the placement have a copy: the nodes that failed, and why. The existing
    /// copies stay, and a repeated call continues from them.
    #[error("too few copies: {0}")]
    TooFewCopies(String),
    /// The store exits when the uploads in progress have finished, so a new upload should wait for
    /// the next connection. Each connection gets this once, in response to `Create` or `Store`. That
    /// call had no effect, and is served if it is repeated.
    #[error("the block-store is stopping")]
    Stopping,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn earliest_epoch_of_each_store_is_kept() {
        let epoch = |(store, number)| Epoch { store, number };
        let check = |epochs: &[(u64, u64)], expected: &[(u64, u64)]| {
            let earliest = Epoch::earliest(epochs.iter().copied().map(epoch));
            let expected: Vec<Epoch> = expected.iter().copied().map(epoch).collect();
            assert_eq!(earliest, expected, "{epochs:?}");
        };
        check(&[], &[]);
        check(&[(2, 7), (1, 9), (2, 5), (2, 6)], &[(1, 9), (2, 5)]);
    }
}
