//! The backup, as the concurrent parts of a restore share it.

use crate::repository::Repository;
use protocol::block::PACKED_BYTES_MAX;
use protocol::metadata::StoredVersion;
use std::cell::{RefCell, RefMut};
use tokio::sync::{Semaphore, SemaphorePermit};

/// The number of small versions that are written at a time. They share syncs and round trips.
const VERSIONS_MAX: usize = 64;
/// A larger version counts as this many, because it keeps a block in memory.
const LARGE_VERSION_WEIGHT: u32 = 4;

pub(super) struct Source<'a> {
    repository: RefCell<&'a mut Repository>,
    writers: Semaphore,
}

impl<'a> Source<'a> {
    pub(super) fn new(repository: &'a mut Repository) -> Self {
        Self {
            repository: RefCell::new(repository),
            writers: Semaphore::new(VERSIONS_MAX),
        }
    }

    pub(super) fn repository(&self) -> RefMut<'_, Repository> {
        RefMut::map(self.repository.borrow_mut(), |one| &mut **one)
    }

    /// Waits for the turn to write `version`, which lasts until the result is dropped. Turns begin
    /// in the order of the requests, so packs are read from start to end.
    pub(super) async fn turn(&self, version: &StoredVersion) -> Option<SemaphorePermit<'_>> {
        let size = version.object.as_ref().map_or(0, |object| object.size);
        let weight = match size <= PACKED_BYTES_MAX as u64 {
            true => 1,
            false => LARGE_VERSION_WEIGHT,
        };
        self.writers.acquire_many(weight).await.ok()
    }
}
