//! The conversation between the block-stores of two nodes: copies of blocks.
//!
//! A block is sent in parts, or whole in one frame ([`crate::stream`]). No call removes a block:
//! each node decides about its own blocks, after it has asked which nodes have copies. A node that
//! reports a block also reports its current epoch, and clears the block's deletion mark if a sweep
//! has condemned it.

use crate::block::{BlockError, BlockId, BlockRef, Epoch, HashKey};
use crate::stream::FRAME_BYTES_MAX;
use crate::wire::Conversation;
use serde::{Deserialize, Serialize};

/// The maximum number of block names in one call.
pub const IDS_MAX: usize = 1_024;
/// The maximum number of ranges in one [`CopyCall::RangeSums`].
pub const RANGES_MAX: usize = 256;
/// The number of subranges of a range: one for each value of the next hexadecimal digit.
pub const SUBRANGES: usize = 16;

/// For each subrange, the XOR of bytes 8 to 15 of its names.
pub type RangeSums = [[u8; 8]; SUBRANGES];

/// Marker of this conversation.
pub enum Copies {}

impl Conversation for Copies {
    type Call = CopyCall;
    type Answer = Result<CopyAnswer, BlockError>;
    const NAME: &'static str = "copies";
    const NUMBER: u8 = 23;
    const VERSION: u8 = 3;
    const BYTES_MAX: usize = FRAME_BYTES_MAX;
    fn kind(call: &CopyCall) -> &dyn std::fmt::Debug {
        match call {
            CopyCall::Put { .. } => &"Put",
            CopyCall::Get { .. } => &"Get",
            CopyCall::Lacking { .. } => &"Lacking",
            CopyCall::Sum { .. } => &"Sum",
            CopyCall::PutPart { .. } => &"PutPart",
            CopyCall::Assemble { .. } => &"Assemble",
            CopyCall::GetPart { .. } => &"GetPart",
            CopyCall::Fetch { .. } => &"Fetch",
            CopyCall::Forward(_) => &"Forward",
            CopyCall::RangeSums { .. } => &"RangeSums",
            CopyCall::Replicate { .. } => &"Replicate",
            CopyCall::AnnouncePins => &"AnnouncePins",
            CopyCall::FindPinned { .. } => &"FindPinned",
        }
    }
}

/// Identifies one attempt to send a block in parts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TransferId {
    /// The epoch of the sending store, which differs after each start.
    pub sender: Epoch,
    /// The transfer's sequence number in that store.
    pub serial: u64,
}

/// A copy that one node sends on behalf of another.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ForwardRequest {
    /// The transfer that brings the block. The forwarded parts belong to the same transfer.
    pub transfer: TransferId,
    /// The name of the block.
    pub id: BlockId,
    /// Its length.
    pub length: u32,
    /// The name of the node that gets the copy.
    pub target: String,
}

/// A call to another node's block-store. Each is harmless to repeat.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyCall {
    /// Stores a copy of a block → [`CopyAnswer::Kept`] when it is on disk, even if it was there
    /// already. [`BlockError::Damaged`] if the bytes do not match the name. [`BlockError::Refused`]
    /// for a repair of a block that this node has recently removed as garbage: the caller will soon
    /// collect its own copy too.
    Put {
        /// The name.
        id: BlockId,
        /// Its key.
        key: HashKey,
        /// The whole block.
        #[serde(with = "crate::bytes")]
        bytes: Vec<u8>,
        /// The copy is a repair: no client's write waits for it.
        repair: bool,
    },
    /// Reads a whole block, verified against its name. The store looks first at the packed
    /// location, then for a file with that name.
    Get {
        /// The block. Its location is the one on the node that first stored it.
        block: BlockRef,
    },
    /// Asks which of these blocks the node is missing. Damaged blocks count as missing.
    Lacking {
        /// At most [`IDS_MAX`].
        blocks: Vec<BlockId>,
    },
    /// Asks for a checksum of the files in a partition. Two nodes with the same checksum need not
    /// compare names.
    Sum {
        /// The partition.
        partition: u8,
    },
    /// A part of a block, which the node keeps in memory → [`CopyAnswer::Received`] or
    /// [`CopyAnswer::Discarded`]. This and the following calls need [`crate::release::V0_3`].
    PutPart {
        /// The transfer.
        transfer: TransferId,
        /// The length of the whole block.
        length: u32,
        /// The position of the part in the block.
        offset: u32,
        /// The part.
        #[serde(with = "crate::bytes")]
        bytes: Vec<u8>,
    },
    /// Stores the parts of a transfer as a block, like [`CopyCall::Put`].
    /// [`CopyAnswer::Discarded`] if parts are missing.
    Assemble {
        /// The transfer.
        transfer: TransferId,
        /// The name.
        id: BlockId,
        /// Its key.
        key: HashKey,
        /// See [`CopyCall::Put`].
        repair: bool,
    },
    /// Reads a part of a block → [`CopyAnswer::Part`]. The caller verifies the whole block.
    GetPart {
        /// See [`CopyCall::Get`].
        block: BlockRef,
        /// The position of the part in the block.
        offset: u32,
        /// The length of the part.
        length: u32,
        /// No client waits for the part, so the node's limit for repairs applies.
        repair: bool,
    },
    /// Asks the node to repair its missing copy from the nearest replica → [`CopyAnswer::Kept`] or
    /// [`CopyAnswer::Fetching`]. [`BlockError::NoSuchBlock`] if no replica has sent the block.
    /// Other errors as for [`CopyCall::Put`].
    Fetch {
        /// See [`CopyCall::Get`].
        block: BlockRef,
    },
    /// Asks the node to send a block to a third node while it arrives → [`CopyAnswer::Forwarding`],
    /// or the third node's [`CopyAnswer::Kept`]. The node stops if the call is not repeated. Needs
    /// [`crate::release::V0_4`].
    Forward(ForwardRequest),
    /// Asks for checksums of parts of a partition → [`CopyAnswer::RangeSums`]. A range consists of
    /// the names with the same first hexadecimal digits after the partition's. Needs
    /// [`crate::release::V0_4`].
    RangeSums {
        /// The partition.
        partition: u8,
        /// The number of digits, at most 7.
        digits: u8,
        /// The digits of each range, in ascending order. At most [`RANGES_MAX`].
        prefixes: Vec<u32>,
    },
    /// From a full node, after it has sent a client's block: replicates it as the block of a local
    /// client → [`CopyAnswer::Kept`] when a majority has it. Needs [`crate::release::V0_4`].
    Replicate {
        /// The name.
        id: BlockId,
        /// Whether the client is a volume service.
        is_volume: bool,
    },
    /// From a full node, repeatedly, while it pins blocks that only other nodes store →
    /// [`CopyAnswer::Received`]. Sweeps then call it with [`CopyCall::FindPinned`]. Both calls need
    /// [`crate::release::V0_4`].
    AnnouncePins,
    /// Asks a full node which of these blocks its uploads still need → [`CopyAnswer::Pinned`].
    FindPinned {
        /// At most [`IDS_MAX`].
        blocks: Vec<BlockId>,
    },
}

impl std::fmt::Debug for CopyCall {
    // Clients' data must not appear in logs.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Put { id, bytes, .. } => write!(f, "Put {id:?} of {} bytes", bytes.len()),
            Self::Get { block } => write!(f, "Get {:?}", block.id),
            Self::Lacking { blocks } => write!(f, "Lacking of {}", blocks.len()),
            Self::Sum { partition } => write!(f, "Sum {partition}"),
            Self::PutPart { offset, bytes, .. } => {
                write!(f, "PutPart of {} bytes at {offset}", bytes.len())
            }
            Self::Assemble { id, .. } => write!(f, "Assemble {id:?}"),
            Self::GetPart { block, offset, .. } => write!(f, "GetPart {:?} at {offset}", block.id),
            Self::Fetch { block } => write!(f, "Fetch {:?}", block.id),
            Self::Forward(request) => write!(f, "Forward {:?} to {}", request.id, request.target),
            Self::RangeSums { partition, .. } => write!(f, "RangeSums {partition}"),
            Self::Replicate { id, .. } => write!(f, "Replicate {id:?}"),
            Self::AnnouncePins => write!(f, "AnnouncePins"),
            Self::FindPinned { blocks } => write!(f, "FindPinned of {}", blocks.len()),
        }
    }
}

/// A response from the other block-store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyAnswer {
    /// The block is on the disk of this node, as of this epoch.
    Kept(Epoch),
    /// The block.
    Block {
        /// Its key.
        key: HashKey,
        /// The whole block.
        #[serde(with = "crate::bytes")]
        bytes: Vec<u8>,
    },
    /// The response to [`CopyCall::Lacking`].
    Lacking {
        /// The blocks that this node is missing.
        blocks: Vec<BlockId>,
        /// The epoch at which the other blocks were present.
        epoch: Epoch,
    },
    /// See [`CopyCall::Sum`].
    Sum {
        /// The number of files.
        files: u64,
        /// The XOR of their names.
        names: [u8; 32],
    },
    /// The node has the part or the announcement in memory.
    Received,
    /// The node has discarded the parts of this transfer. The caller sends the block whole.
    Discarded,
    /// The response to [`CopyCall::GetPart`].
    Part {
        /// The key of the block.
        key: HashKey,
        /// The length of the whole block.
        block_length: u32,
        /// The part; shorter than requested at the end of the block.
        #[serde(with = "crate::bytes")]
        bytes: Vec<u8>,
    },
    /// The transfer is in progress. The caller repeats [`CopyCall::Fetch`].
    Fetching,
    /// The copy is not complete. The caller repeats [`CopyCall::Forward`].
    Forwarding {
        /// The bytes of the block that the node has sent.
        sent: u32,
    },
    /// The response to [`CopyCall::RangeSums`], in the same order.
    RangeSums(Vec<RangeSums>),
    /// The response to [`CopyCall::FindPinned`].
    Pinned(Vec<BlockId>),
}
