//! Where a backup lies: files by name, in a directory or in a bucket of another S3 store.

use crate::{Failure, Result, fails};
use rustix::fs::{FlockOperation, flock};
use s3_client::Bucket;
use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// The name of the file that is locked while a command changes the backup.
const LOCK: &str = "lock";
/// A lock of an S3 store that is older than this, in milliseconds, belongs to a command that was
/// interrupted.
const LOCK_ENDS_MS: u64 = 30 * 60 * 1_000;

/// A directory or a bucket.
pub(crate) enum Storage {
    Directory(PathBuf),
    Bucket(Box<Bucket>),
}

/// Ends with the command.
pub(crate) enum Lock {
    /// The kernel releases it with the descriptor.
    File(#[expect(dead_code, reason = "held, not read")] File),
    Object,
}

impl Storage {
    /// `s3://BUCKET[/PREFIX]` or a directory.
    pub(crate) fn parse(text: &str) -> Result<Self> {
        Ok(match text.strip_prefix("s3://") {
            Some(path) => Self::Bucket(Bucket::parse(path)?.into()),
            None => Self::Directory(text.into()),
        })
    }

    /// The name of a file for people, or of the place.
    pub(crate) fn shown(&self, name: &str) -> String {
        match self {
            Self::Directory(directory) => directory.join(name).display().to_string(),
            Self::Bucket(bucket) => bucket.shown(name),
        }
    }

    /// Writes a whole file. It is on disk when this returns, and has its name only if it is
    /// complete.
    pub(crate) fn write(&self, name: &str, bytes: &[u8]) -> Result<()> {
        let directory = match self {
            Self::Bucket(bucket) => return bucket.put(name, bytes, false).map(drop),
            Self::Directory(directory) => directory,
        };
        let path = directory.join(name);
        let write = || {
            let parent = path.parent().unwrap_or(directory);
            fs::create_dir_all(parent)?;
            let unfinished = path.with_extension("unfinished");
            let mut file = File::options()
                .write(true)
                .create(true)
                .truncate(true)
                .mode(0o600)
                .open(&unfinished)?;
            file.write_all(bytes)?;
            file.sync_all()?;
            fs::rename(&unfinished, &path)?;
            File::open(parent)?.sync_all()
        };
        write().map_err(fails(path.display()))
    }

    /// Reads a whole file; `None` if there is none.
    pub(crate) fn read(&self, name: &str) -> Result<Option<Vec<u8>>> {
        match self {
            Self::Bucket(bucket) => bucket.get(name, None),
            Self::Directory(directory) => {
                let path = directory.join(name);
                match fs::read(&path) {
                    Ok(bytes) => Ok(Some(bytes)),
                    Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
                    Err(error) => Err(fails(path.display())(error)),
                }
            }
        }
    }

    /// Reads up to `length` bytes from `offset`; fewer only at the end of the file.
    pub(crate) fn read_part(&self, name: &str, offset: u64, length: usize) -> Result<Vec<u8>> {
        let missing = || Failure(format!("{}: is missing", self.shown(name)));
        let directory = match self {
            Self::Bucket(bucket) => {
                let end = offset.saturating_add(length as u64);
                return bucket.get(name, Some(offset..end))?.ok_or_else(missing);
            }
            Self::Directory(directory) => directory,
        };
        let path = directory.join(name);
        let read = || {
            let mut bytes = vec![0; length];
            let file = File::open(&path)?;
            let mut done = 0;
            while let Some(rest) = bytes.get_mut(done..).filter(|rest| !rest.is_empty()) {
                match file.read_at(rest, offset + done as u64)? {
                    0 => break,
                    read => done += read,
                }
            }
            bytes.truncate(done);
            Ok(bytes)
        };
        read().map_err(|error: std::io::Error| match error.kind() {
            ErrorKind::NotFound => missing(),
            _ => fails(path.display())(error),
        })
    }

    /// The names of all files in a folder, in order.
    pub(crate) fn list(&self, folder: &str) -> Result<Vec<String>> {
        let mut names = match self {
            Self::Bucket(bucket) => bucket.list(&format!("{folder}/"))?,
            Self::Directory(directory) => {
                let mut names = Vec::new();
                files(directory, folder, &mut names).map_err(fails(directory.display()))?;
                names
            }
        };
        names.retain(|name| !name.ends_with(".unfinished"));
        names.sort_unstable();
        Ok(names)
    }

    /// Removes a file. No error if there is none.
    pub(crate) fn remove(&self, name: &str) -> Result<()> {
        match self {
            Self::Bucket(bucket) => bucket.delete(name),
            Self::Directory(directory) => {
                let path = directory.join(name);
                match fs::remove_file(&path) {
                    Err(error) if error.kind() != ErrorKind::NotFound => {
                        Err(fails(path.display())(error))
                    }
                    _ => Ok(()),
                }
            }
        }
    }

    /// Takes the lock, or says who seems to have it.
    pub(crate) fn lock(&self) -> Result<Lock> {
        let busy = |why: &str| {
            let place = self.shown("");
            Failure(format!("{place}: another command changes this backup{why}"))
        };
        let directory = match self {
            Self::Directory(directory) => directory,
            Self::Bucket(bucket) => {
                let now = runtime::unix_ms();
                let text = now.to_string();
                if bucket.put(LOCK, text.as_bytes(), true)? {
                    return Ok(Lock::Object);
                }
                let known = bucket.get(LOCK, None)?.unwrap_or_default();
                let since = String::from_utf8_lossy(&known).parse().unwrap_or(0);
                if now.saturating_sub(since) < LOCK_ENDS_MS {
                    return Err(busy(
                        "; if none does, because one was interrupted, try again in half an hour or delete the object `lock`",
                    ));
                }
                bucket.put(LOCK, text.as_bytes(), false)?;
                return Ok(Lock::Object);
            }
        };
        let path = directory.join(LOCK);
        let open = || {
            fs::create_dir_all(directory)?;
            let mut options = File::options();
            options.write(true).create(true).truncate(false).mode(0o600);
            options.open(&path)
        };
        let file = open().map_err(fails(path.display()))?;
        match flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(Lock::File(file)),
            Err(_) => Err(busy("")),
        }
    }

    /// Shows that the command with this lock still runs.
    pub(crate) fn keep(&self, lock: &Lock) -> Result<()> {
        match (self, lock) {
            (Self::Bucket(bucket), Lock::Object) => {
                let now = runtime::unix_ms().to_string();
                bucket.put(LOCK, now.as_bytes(), false).map(drop)
            }
            _ => Ok(()),
        }
    }

    /// Releases the lock at the end of a command.
    pub(crate) fn unlock(&self, lock: Lock) -> Result<()> {
        match lock {
            Lock::File(_) => Ok(()),
            Lock::Object => self.remove(LOCK),
        }
    }
}

/// Adds the names of all files below `folder`.
fn files(root: &Path, folder: &str, names: &mut Vec<String>) -> std::io::Result<()> {
    let entries = match fs::read_dir(root.join(folder)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        let entry = entry?;
        let name = format!("{folder}/{}", entry.file_name().to_string_lossy());
        match entry.file_type()?.is_dir() {
            true => files(root, &name, names)?,
            false => names.push(name),
        }
    }
    Ok(())
}
