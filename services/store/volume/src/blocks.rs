//! Writes the content of an object to the block-store, and reads it back.

use crate::Error;
use crate::objects::TRANSFERS_MAX;
use crate::retry::Failure;
use futures_util::stream::{self, StreamExt};
use protocol::block::{
    BLOCK_BYTES_MAX, BlockAnswer, BlockCall, BlockError, BlockId, BlockLocation, BlockRef, Blocks,
    HashKey, PACKED_BYTES_MAX,
};
use runtime::Client;
use std::fs::File;
use std::io::Write;
use std::ops::Range;
use std::os::unix::fs::FileExt;

/// Blocks that garbage collection skips until this value is dropped.
pub(crate) struct Pinned {
    client: Client<Blocks>,
    pub(crate) blocks: Vec<BlockRef>,
}

impl Pinned {
    /// Whether the pins have ended with their connection, so that the blocks may be gone.
    pub(crate) fn is_lost(&self) -> bool {
        self.client.ended()
    }
}

impl Drop for Pinned {
    fn drop(&mut self) {
        let (client, blocks) = (self.client.clone(), std::mem::take(&mut self.blocks));
        // If the call fails, the connection has closed, which releases its pins.
        tokio::task::spawn_local(async move {
            client.call(&BlockCall::Unpin { blocks }, &[]).await.is_ok()
        });
    }
}

/// Writes frames, each from the start of a block. Returns when a majority of replicas has all of
/// them on disk.
pub(crate) async fn write(
    client: Client<Blocks>,
    key: HashKey,
    frames: &[Vec<u8>],
) -> Result<Pinned, Failure> {
    let mut pinned = Pinned {
        client: client.clone(),
        blocks: Vec::new(),
    };
    let pieces = frames
        .iter()
        .flat_map(|frame| frame.chunks(BLOCK_BYTES_MAX as usize));
    let mut results = stream::iter(pieces)
        .map(|piece| write_block(&client, key, piece))
        .buffered(TRANSFERS_MAX);
    // A call that is abandoned would leave its block pinned.
    let mut failure = None;
    while let Some(result) = results.next().await {
        match result {
            Ok(block) => pinned.blocks.push(block),
            Err(error) => failure = Some(error),
        }
    }
    failure.map_or(Ok(pinned), Err)
}

async fn write_block(
    client: &Client<Blocks>,
    key: HashKey,
    bytes: &[u8],
) -> Result<BlockRef, Failure> {
    let (id, length) = (
        BlockId(blake3::keyed_hash(&key.0, bytes).into()),
        bytes.len() as u32,
    );
    let commit = if bytes.len() <= PACKED_BYTES_MAX {
        BlockCall::Store {
            id,
            key,
            bytes: bytes.into(),
        }
    } else {
        let (BlockAnswer::Created { writer }, Some(mut file)) =
            call(client, BlockCall::Create { length }).await?
        else {
            return Err(unexpected());
        };
        if let Err(error) = file.write_all(bytes) {
            call(client, BlockCall::Abandon { writer }).await?;
            return Err(Failure::Temporary(error.to_string()));
        }
        BlockCall::Commit {
            writer,
            id,
            key,
            length,
        }
    };
    match call(client, commit).await?.0 {
        BlockAnswer::Stored(block) => Ok(block),
        BlockAnswer::Done => Ok(BlockRef {
            id,
            length,
            place: BlockLocation::File,
        }),
        _ => Err(unexpected()),
    }
}

/// What a read may load.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    /// Only a frame that is on this node.
    Local,
    /// Only the frame, unless that fails.
    Frame,
    /// The whole block, which the node then caches.
    Block,
    /// The same after a failure: the store verifies the block again.
    Recheck,
}

/// Reads the frame in `blocks`, or in this `range` of one, and returns what `open` makes of it.
pub(crate) async fn read_frame(
    client: &Client<Blocks>,
    blocks: &[BlockRef],
    range: Option<Range<usize>>,
    access: Access,
    open: impl Fn(&[u8]) -> Option<Vec<u8>>,
) -> Result<Option<Vec<u8>>, Failure> {
    let (is_local, mut plain) = (access == Access::Local, None);
    if let [block] = *blocks
        && (is_local || (access == Access::Frame && range.is_some()))
    {
        let range = range.clone().unwrap_or(0..block.length as usize);
        plain = read_part(client, block, range, is_local)
            .await
            .and_then(|stored| open(&stored));
    }
    if plain.is_none() && !is_local {
        plain = open(
            &read(
                client,
                blocks,
                range.unwrap_or(0..usize::MAX),
                access == Access::Recheck,
            )
            .await?,
        );
    }
    Ok(plain)
}

/// The bytes of each block that are in `range`; empty if no node has an intact copy of one. Set
/// `recheck` if an earlier read has failed.
async fn read(
    client: &Client<Blocks>,
    blocks: &[BlockRef],
    range: Range<usize>,
    recheck: bool,
) -> Result<Vec<u8>, Failure> {
    let mut all = Vec::new();
    for &block in blocks {
        let range = range.start..range.end.min(block.length as usize);
        let open = BlockCall::Open {
            block,
            next: None,
            recheck,
        };
        let (answer, mut files) = client.call(&open, &[]).await?;
        match answer {
            Err(BlockError::Damaged) => return Ok(Vec::new()),
            // Other files have taken this node's reserve, so the application needs another node.
            Err(full @ BlockError::Full) => return Err(Error::Store(full.to_string()).into()),
            _ => {}
        }
        match (answer?, files.pop().map(File::from)) {
            (BlockAnswer::Bytes(bytes), _) => {
                all.extend_from_slice(bytes.get(range).unwrap_or_default())
            }
            (BlockAnswer::File { .. }, Some(file)) => {
                let start = all.len();
                all.resize(start + range.len(), 0);
                let read = file.read_exact_at(all.split_at_mut(start).1, range.start as u64);
                read.map_err(|error| Failure::Temporary(error.to_string()))?;
            }
            _ => return Err(unexpected()),
        }
    }
    Ok(all)
}

/// Some bytes of a block, which the store has not verified.
async fn read_part(
    client: &Client<Blocks>,
    block: BlockRef,
    range: Range<usize>,
    is_local: bool,
) -> Option<Vec<u8>> {
    let (offset, length) = (range.start as u32, range.len() as u32);
    match call(
        client,
        BlockCall::ReadPart {
            block,
            offset,
            length,
            is_local,
        },
    )
    .await
    {
        Ok((BlockAnswer::Bytes(bytes), _)) => Some(bytes),
        _ => None,
    }
}

async fn call(
    client: &Client<Blocks>,
    call: BlockCall,
) -> Result<(BlockAnswer, Option<File>), Failure> {
    let (answer, mut files) = client.call(&call, &[]).await?;
    Ok((answer?, files.pop().map(File::from)))
}

fn unexpected() -> Failure {
    Failure::Temporary("block-store: unexpected response".into())
}
