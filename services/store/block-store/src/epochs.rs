//! The epochs of this store. They tell whether a block was confirmed before or after a sweep began.
//!
//! An epoch's number has two parts: the incarnation (the count of starts, which is part of a file
//! name) in the high bits, and the count of sweeps in this incarnation in the low bits. So it rises
//! with each Condemn and with each start, and costs one small file per start.

use crate::data_dir::{DataDir, Incarnation};
use protocol::block::Epoch;
use rustix::io::Errno;
use std::cell::Cell;
use std::os::fd::OwnedFd;

/// Bits for the count of sweeps in one incarnation: enough for one sweep a second for a century.
const COUNT_BITS: u32 = 32;

/// The store's current epoch.
pub(crate) struct Epochs {
    current: Cell<Epoch>,
}

impl Epochs {
    /// Begins a new incarnation. It is on disk when this returns.
    pub(crate) fn begin(data_dir: &DataDir) -> Result<Self, Errno> {
        let current = Cell::new(first_epoch(
            data_dir.begin_incarnation(runtime::random_u64())?,
        ));
        Ok(Self { current })
    }

    /// Generates a new store identity. Needed when the disk was rolled back to an earlier state:
    /// the epochs issued since then are unknown, and would be issued again. `sync_directory` must
    /// sync the directory that it receives.
    pub(crate) async fn reset_identity<F: Future<Output = Result<(), Errno>>>(
        &self,
        data_dir: &DataDir,
        sync_directory: impl FnOnce(OwnedFd) -> F,
    ) -> Result<(), Errno> {
        // The next start removes the files of earlier incarnations.
        let (incarnation, _) = data_dir.create_incarnation(runtime::random_u64(), true)?;
        sync_directory(data_dir.open_incarnations_directory()?).await?;
        self.current.set(first_epoch(incarnation));
        Ok(())
    }

    /// The current epoch.
    pub(crate) fn current(&self) -> Epoch {
        self.current.get()
    }

    /// Begins the next epoch, and returns it.
    pub(crate) fn advance(&self) -> Epoch {
        let Epoch { store, number } = self.current.get();
        let number = number + 1;
        self.current.set(Epoch { store, number });
        self.current.get()
    }
}

/// The first epoch of an incarnation.
fn first_epoch((incarnation, store): Incarnation) -> Epoch {
    let number = u64::from(incarnation) << COUNT_BITS;
    Epoch { store, number }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[test]
    fn epochs_increase_across_restarts() {
        let data = tempfile::tempdir().unwrap();
        let open = || {
            let root = std::fs::File::open(data.path()).unwrap();
            Epochs::begin(&DataDir::open(root.into()).unwrap()).unwrap()
        };
        let first = open();
        let mut last = first.current();
        for _ in 0..20 {
            let epochs = open();
            assert!(epochs.current().number > last.number && epochs.current().store == last.store);
            for _ in 0..3 {
                last = epochs.current();
                assert!(epochs.advance().number > last.number);
                last = epochs.current();
            }
        }
        assert_eq!(
            std::fs::read_dir(data.path().join("lives"))
                .unwrap()
                .count(),
            1
        );
        let elsewhere = tempfile::tempdir().unwrap();
        let root = std::fs::File::open(elsewhere.path()).unwrap();
        let other = Epochs::begin(&DataDir::open(root.into()).unwrap()).unwrap();
        assert_ne!(other.current().store, last.store);
        // A restored disk gets a new identity, which persists across restarts.
        let data_dir = DataDir::open(std::fs::File::open(data.path()).unwrap().into()).unwrap();
        let epochs = open();
        let result = epochs.reset_identity(&data_dir, |_| std::future::ready(Ok(())));
        result.now_or_never().unwrap().unwrap();
        assert_ne!(epochs.current().store, last.store);
        assert_eq!(open().current().store, epochs.current().store);
    }
}
