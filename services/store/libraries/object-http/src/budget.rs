//! The memory budget for the requests of one thread, in KiB.

use crate::limits::BUDGET_TIMEOUT;
use s3_wire::error::{ErrorCode, S3Error};
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The budget of one thread.
pub struct Budget {
    kib: Arc<Semaphore>,
    all_kib: u32,
}

/// A share of the budget; released when dropped.
pub struct Share {
    _permit: OwnedSemaphorePermit,
}

impl Budget {
    /// A budget of `all_kib`.
    pub fn new(all_kib: u32) -> Self {
        Self {
            kib: Arc::new(Semaphore::new(all_kib as usize)),
            all_kib,
        }
    }

    /// Takes `kib` for optional use, provided that two thirds of the budget stay free.
    pub fn take_spare(&self, kib: u32) -> Option<Share> {
        let needed = kib + self.all_kib / 3 * 2;
        if self.kib.available_permits() < needed as usize {
            return None;
        }
        let permit = self.kib.clone().try_acquire_many_owned(kib).ok()?;
        Some(Share { _permit: permit })
    }

    /// Takes `kib` from the budget (at most all of it), and waits for a limited time if not enough
    /// is free.
    ///
    /// # Errors
    /// `SlowDown`, after which clients try again later.
    pub async fn take(&self, kib: u32) -> Result<Share, S3Error> {
        let kib = kib.min(self.all_kib);
        if let Ok(permit) = self.kib.clone().try_acquire_many_owned(kib) {
            return Ok(Share { _permit: permit });
        }
        let waiting = self.kib.clone().acquire_many_owned(kib);
        match tokio::time::timeout(BUDGET_TIMEOUT, waiting).await {
            Ok(Ok(permit)) => Ok(Share { _permit: permit }),
            _ => Err(ErrorCode::SlowDown.into()),
        }
    }
}
