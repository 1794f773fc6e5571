//! The calls with which clients write blocks.

use super::memory_files::MemoryFile;
use super::{CallResult, Session, Store};
use crate::check;
use crate::data_dir::DATA_DIRECTORY;
use crate::disk::Disk;
use crate::footer::Footer;
use crate::limits::check_length;
use crate::pins::LocalId;
use crate::replication::{Lane, block_ref};
use protocol::block::{
    BlockAnswer, BlockError, BlockId, BlockRef, HashKey, PACKED_BYTES_MAX, WRITERS_MAX,
};
use std::future::ready;
use std::os::fd::OwnedFd;

/// Where a client is writing a block.
pub(super) enum Writer {
    Disk,
    Memory(MemoryFile),
}

impl<D: Disk> Store<D> {
    pub(super) async fn create(&self, session: &Session, length: u32) -> CallResult {
        check_length(length)?;
        if session.writers.borrow().len() + session.pending_creates.get() >= WRITERS_MAX {
            return Err(BlockError::TooManyWriters);
        }
        session.pending_creates.update(|count| count + 1);
        let created = self.create_file(session, length).await;
        session.pending_creates.update(|count| count - 1);
        let (writer, place, file) = created?;
        session.writers.borrow_mut().insert(writer, place);
        Ok((BlockAnswer::Created { writer }, vec![file]))
    }

    async fn create_file(
        &self,
        session: &Session,
        length: u32,
    ) -> Result<(u64, Writer, OwnedFd), BlockError> {
        let on_disk = async {
            session.check_reserve(length as usize)?;
            self.files.create(length).await
        };
        match on_disk.await {
            Ok((number, file)) => Ok((number, Writer::Disk, file)),
            Err(BlockError::Full) if self.replication.can_delegate() => {
                let (own, file) = self.memory_files.create(length, session.is_volume).await?;
                let number = self.files.next_number(DATA_DIRECTORY);
                Ok((number, Writer::Memory(own), file))
            }
            Err(error) => Err(error),
        }
    }

    pub(super) async fn commit(
        &self,
        session: &Session,
        writer: u64,
        id: BlockId,
        footer: Footer,
    ) -> CallResult {
        // Removed first, so that a concurrent second Commit fails.
        let place = session.writers.borrow_mut().remove(&writer);
        if let Writer::Memory(file) = place.ok_or(BlockError::NoSuchWriter)? {
            let bytes = file.read(check_length(footer.length)?)?;
            return self.store_bytes(session, id, footer.key, bytes).await;
        }
        if let Err(error) = check_pin_limit(session).and_then(|()| check_length(footer.length)) {
            self.files.abandon(writer);
            return Err(error);
        }
        match self.files.commit(session.id, writer, id, footer).await {
            Ok(block) => {
                let lane = Lane::of(block.length, session.is_volume);
                let copied = self.replication.replicate(&block, lane, ready(Ok(())));
                finish_pinned(session, block, copied.await)
            }
            Err(error) => {
                if error == BlockError::StillOpen {
                    // The file is unchanged. The caller can close its descriptor and try again.
                    session.writers.borrow_mut().insert(writer, Writer::Disk);
                }
                Err(error)
            }
        }
    }

    pub(super) async fn store(
        &self,
        session: &Session,
        id: BlockId,
        key: HashKey,
        bytes: Vec<u8>,
    ) -> CallResult {
        if !(1..=PACKED_BYTES_MAX).contains(&bytes.len()) {
            let reason = format!("packed block size must be 1 to {PACKED_BYTES_MAX} bytes");
            return Err(BlockError::Refused(reason));
        }
        self.store_bytes(session, id, key, bytes).await
    }

    /// Stores a small block, or in a cluster one of any size.
    async fn store_bytes(
        &self,
        session: &Session,
        id: BlockId,
        key: HashKey,
        bytes: Vec<u8>,
    ) -> CallResult {
        check_pin_limit(session)?;
        // Rejects damaged bytes or a wrong id while the caller still has the block.
        if !check::matches_id(&id, &key, &bytes) {
            return Err(BlockError::Damaged);
        }
        let (replication, reserve) = (&self.replication, session.check_reserve(bytes.len()));
        if !replication.is_clustered()? {
            reserve?;
            let block = self.packs.append(Some(session.id), id, key, bytes).await?;
            self.shared.unchecked.add(&block);
            return Ok((BlockAnswer::Stored(block), Vec::new()));
        }
        // A position in a pack is valid on one node only. In a cluster, blocks are addressed by id.
        let block = block_ref(id, u32::try_from(bytes.len()).unwrap_or(u32::MAX));
        let fits = replication.has_space_for(bytes.len())? && reserve.is_ok();
        let local_id = LocalId::ById(id);
        self.shared.pins.borrow_mut().pin(session.id, local_id);
        let copied = if fits {
            let _upload = replication.keep_upload(&id, key, bytes.clone());
            let stored_here = self.files.store_block(&id, key, bytes.into());
            let lane = Lane::of(block.length, session.is_volume);
            replication.replicate(&block, lane, stored_here).await
        } else {
            // Boxed, because it would enlarge the future of every call.
            Box::pin(replication.delegate(&block, (key, bytes), session.is_volume)).await
        };
        finish_pinned(session, block, copied)
    }
}

/// The response for a pinned block. It keeps its pin only if it was `copied` to a quorum.
fn finish_pinned(session: &Session, block: BlockRef, copied: Result<(), BlockError>) -> CallResult {
    if let Err(error) = copied {
        let local_id = LocalId::from(&block);
        session.shared.pins.borrow_mut().unpin(session.id, local_id);
        return Err(error);
    }
    Ok((BlockAnswer::Stored(block), Vec::new()))
}

fn check_pin_limit(session: &Session) -> Result<(), BlockError> {
    if session.shared.pins.borrow().can_pin(session.id) {
        return Ok(());
    }
    let reason = "too many pinned blocks on this connection";
    Err(BlockError::Refused(reason.into()))
}
