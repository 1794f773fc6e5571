//! Locks on a repository: one writer at a time, and no deletion while a reader runs.
//!
//! A directory uses flock(2). A bucket uses leases, because some stores lack conditional writes: a
//! command writes an object below `locks/`, then lists them all, and deletes its own if another
//! lease conflicts. If two commands race, at least one sees the other.

use crate::storage::Storage;
use crate::{Failure, Result, process, with_context};
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use s3_client::{Bucket, ListedObject};
use std::fs::File;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

/// The writer lock file. In a bucket, only release 0.2 creates it.
const WRITER: &str = "lock";
/// Readers take a shared lock on this file; deletion takes an exclusive lock.
const READERS: &str = "readers";
const LEASES: &str = "locks/";
/// A lease that has not been renewed for this long belongs to an interrupted command.
const LEASE_TIMEOUT_S: u64 = 30 * 60;
const RENEW_INTERVAL: Duration = Duration::from_secs(60);
/// How long a confirmation of a lease is relied on. Far less than its timeout.
const CONFIRMED_MS: u64 = 10_000;
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The lock mode.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    Read,
    /// Adds files.
    Write,
    /// Removes files. Taken in addition to [`Access::Write`].
    Delete,
}

impl Access {
    /// The prefix of the lease's object name.
    fn prefix(self) -> &'static str {
        match self {
            Self::Read => "locks/read-",
            Self::Write => "locks/write-",
            Self::Delete => "locks/delete-",
        }
    }

    fn excludes(self) -> Self {
        match self {
            Self::Read => Self::Delete,
            Self::Write => Self::Write,
            Self::Delete => Self::Read,
        }
    }
}

/// A repository lock, released on drop.
pub(crate) enum Lock {
    File(#[expect(dead_code, reason = "only keeps the lock")] File),
    Lease(Box<Lease>),
    /// A reader cannot lock read-only storage.
    Unavailable,
}

impl Lock {
    /// Takes a lock without waiting. `None` if another command holds a conflicting lock.
    pub(crate) fn try_take(storage: &Storage, access: Access) -> Result<Option<Self>> {
        match storage {
            Storage::Directory(directory) => lock_file(directory, access),
            Storage::Bucket(bucket) => {
                Ok(Lease::take(bucket, access)?.map(|lease| Self::Lease(lease.into())))
            }
        }
    }

    /// Takes the writer's lock, or fails if another command has it.
    pub(crate) fn for_writing(storage: &Storage) -> Result<Self> {
        Self::try_take(storage, Access::Write)?.ok_or_else(|| {
            let advice = match storage {
                Storage::Directory(_) => "",
                Storage::Bucket(_) => {
                    "; if it was interrupted, try again in 30 minutes, or delete the objects whose names begin with `lock`"
                }
            };
            let location = storage.location("");
            Failure(format!("{location}: another command is modifying this backup{advice}"))
        })
    }

    /// Takes a read lock, blocking while another command deletes files.
    pub(crate) fn for_reading(storage: &Storage) -> Self {
        let mut is_first = true;
        loop {
            match Self::try_take(storage, Access::Read) {
                Ok(Some(lock)) => return lock,
                Err(_) => return Self::Unavailable,
                Ok(None) if is_first => eprintln!("waiting for the removal of old backups"),
                Ok(None) => {}
            }
            is_first = false;
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Like [`Lock::confirm`], but cheap enough to precede each write or removal. It stops a writer
    /// that resumes after a suspension or an outage, during which another one has taken over.
    pub(crate) fn confirm_if_due(&mut self) -> Result<()> {
        // Unlike the monotonic clock, this one advances while the computer is suspended.
        let now_ms = runtime::unix_ms();
        if let Self::Lease(lease) = self
            && now_ms.abs_diff(lease.confirmed_ms) > CONFIRMED_MS
        {
            lease.confirm()?;
            lease.confirmed_ms = now_ms;
        }
        Ok(())
    }

    /// Fails if the lease has expired and another command has removed it.
    pub(crate) fn confirm(&self) -> Result<()> {
        match self {
            Self::Lease(lease) => lease.confirm(),
            _ => Ok(()),
        }
    }
}

fn lock_file(directory: &Path, access: Access) -> Result<Option<Lock>> {
    let (name, operation) = match access {
        Access::Read => (READERS, FlockOperation::NonBlockingLockShared),
        Access::Write => (WRITER, FlockOperation::NonBlockingLockExclusive),
        Access::Delete => (READERS, FlockOperation::NonBlockingLockExclusive),
    };
    let path = directory.join(name);
    let mut options = File::options();
    options.read(true).write(true).create(true).mode(0o644);
    // Fall back to read-only: another user's file can still be locked that way, except on NFS.
    let file = options
        .open(&path)
        .or_else(|error| File::open(&path).map_err(|_| error));
    let file = file.map_err(with_context(path.display()))?;
    match flock(&file, operation) {
        Ok(()) => Ok(Some(Lock::File(file))),
        Err(Errno::WOULDBLOCK) => Ok(None),
        Err(error) => Err(with_context(path.display())(error)),
    }
}

/// A lock object in a bucket, renewed by a background thread.
pub(crate) struct Lease {
    bucket: Bucket,
    name: String,
    confirmed_ms: u64,
    /// The thread ends when the sender is dropped.
    renewer: Option<(mpsc::Sender<()>, JoinHandle<()>)>,
}

impl Lease {
    fn take(bucket: &Bucket, access: Access) -> Result<Option<Self>> {
        let unique = hex::encode(runtime::random::<4>());
        let name = format!("{}{unique}-{}", access.prefix(), process::tag());
        bucket.put(&name, &[])?;
        let mut lease = Self {
            bucket: bucket.clone(),
            name,
            confirmed_ms: runtime::unix_ms(),
            renewer: None,
        };
        if lease.has_conflict(access)? {
            return Ok(None);
        }
        let (stop, stopped) = mpsc::channel();
        let (bucket, name) = (
            bucket.with_retry_timeout(Duration::ZERO),
            lease.name.clone(),
        );
        let renewer = thread::spawn(move || {
            while stopped.recv_timeout(RENEW_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                // Never recreate a lease that another command has removed.
                if let Ok(Some(_)) = bucket.get(&name, None) {
                    let _ = bucket.put(&name, &[]);
                }
            }
        });
        lease.renewer = Some((stop, renewer));
        Ok(Some(lease))
    }

    fn confirm(&self) -> Result<()> {
        self.bucket.get(&self.name, None)?.map(drop).ok_or_else(|| {
            let name = self.bucket.object_url(&self.name);
            Failure(format!("{name}: the lock has expired; try again"))
        })
    }

    /// Looks for a conflicting lease, and removes the expired ones.
    fn has_conflict(&self, access: Access) -> Result<bool> {
        let mut others = self.bucket.list_objects(WRITER)?;
        others.retain(|other| other.name == WRITER || other.name.starts_with(LEASES));
        // Use the store's clock, because the hosts' clocks may differ.
        let own = others.iter().find(|other| other.name == self.name);
        let now_s = own.map_or(0, |own| own.modified_s);
        let mut has_conflict = false;
        for ListedObject {
            name, modified_s, ..
        } in others
        {
            let conflicts = name.starts_with(access.excludes().prefix())
                || name == WRITER && access == Access::Write;
            if !conflicts || name == self.name {
                continue;
            }
            match now_s.saturating_sub(modified_s) > LEASE_TIMEOUT_S || process::has_ended(&name) {
                true => self.bucket.delete(&name)?,
                false => has_conflict = true,
            }
        }
        Ok(has_conflict)
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        if let Some((stop, renewer)) = self.renewer.take() {
            drop(stop);
            let _ = renewer.join();
        }
        // If this fails, the lease expires.
        let _ = self
            .bucket
            .with_retry_timeout(POLL_INTERVAL)
            .delete(&self.name);
    }
}
