//! Writes the content of an object to the block-store, and reads it back.

use crate::retry::Failure;
use protocol::block::{
    BLOCK_BYTES_MAX, BlockAnswer, BlockCall, BlockId, BlockLocation, BlockRef, Blocks, HashKey,
    PACKED_BYTES_MAX,
};
use runtime::Client;
use std::fs::File;
use std::io::Write;
use std::os::unix::fs::FileExt;

/// Blocks that garbage collection skips until this value is dropped.
pub(crate) struct Pinned {
    client: Client<Blocks>,
    pub(crate) blocks: Vec<BlockRef>,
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

/// Writes `bytes` as blocks. Returns when a majority of replicas has all of them on disk.
pub(crate) async fn write(
    client: Client<Blocks>,
    key: HashKey,
    bytes: &[u8],
) -> Result<Pinned, Failure> {
    let mut pinned = Pinned {
        client,
        blocks: Vec::new(),
    };
    for piece in bytes.chunks(BLOCK_BYTES_MAX as usize) {
        let block = write_block(&pinned.client, key, piece).await?;
        pinned.blocks.push(block);
    }
    Ok(pinned)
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

/// The concatenated blocks. Set `recheck` if an earlier read has failed.
pub(crate) async fn read(
    client: &Client<Blocks>,
    blocks: &[BlockRef],
    recheck: bool,
) -> Result<Vec<u8>, Failure> {
    let mut all = Vec::new();
    for &block in blocks {
        match call(
            client,
            BlockCall::Open {
                block,
                next: None,
                recheck,
            },
        )
        .await?
        {
            (BlockAnswer::Bytes(bytes), _) => all.extend(bytes),
            (BlockAnswer::File { length }, Some(file)) => {
                let start = all.len();
                all.resize(start + length as usize, 0);
                let read = file.read_exact_at(all.split_at_mut(start).1, 0);
                read.map_err(|error| Failure::Temporary(error.to_string()))?;
            }
            _ => return Err(unexpected()),
        }
    }
    Ok(all)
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
