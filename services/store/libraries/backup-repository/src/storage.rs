//! Repository storage backends: named files in a directory or a remote S3 bucket.

use crate::{Result, with_context};
use s3_client::Bucket;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The suffix of a file's name while it is being written.
pub(crate) const UNFINISHED: &str = ".unfinished";
/// How long a request to an S3 store is retried.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// The maximum number of bytes that one request reads.
const REQUEST_BYTES_MAX: u64 = 64 << 20;

/// A directory or a bucket.
pub(crate) enum Storage {
    Directory(PathBuf),
    Bucket(Box<Bucket>),
}

impl Storage {
    /// `s3://BUCKET[/PREFIX]` or a directory.
    pub(crate) fn parse(text: &str) -> Result<Self> {
        let Some(path) = text.strip_prefix("s3://") else {
            return Ok(Self::Directory(text.into()));
        };
        Self::probed(&Bucket::parse(path)?)
    }

    /// Probes a bucket without the long retries, so that a wrong address fails within seconds.
    pub(crate) fn probed(bucket: &Bucket) -> Result<Self> {
        bucket.probe()?;
        Ok(Self::from_bucket(bucket))
    }

    pub(crate) fn from_bucket(bucket: &Bucket) -> Self {
        Self::Bucket(bucket.with_retry_timeout(RETRY_TIMEOUT).into())
    }

    /// The display name of a file, or of the storage location.
    pub(crate) fn location(&self, name: &str) -> String {
        match self {
            Self::Directory(directory) => directory.join(name).display().to_string(),
            Self::Bucket(bucket) => bucket.object_url(name),
        }
    }

    /// Creates the directory if it is missing, but not its parent.
    pub(crate) fn create(&self) -> Result<()> {
        match self {
            Self::Directory(directory) => {
                create_directory(directory).map_err(with_context(directory.display()))
            }
            Self::Bucket(_) => Ok(()),
        }
    }

    /// Writes a whole file durably. The file is renamed into place atomically.
    pub(crate) fn write(&self, name: &str, bytes: &[u8]) -> Result<()> {
        let directory = match self {
            Self::Bucket(bucket) => return bucket.put(name, bytes),
            Self::Directory(directory) => directory,
        };
        let path = directory.join(name);
        let write = || {
            // Never create the repository root: if it is gone, its disk was unmounted.
            let mut parent = directory.clone();
            for folder in Path::new(name).parent().into_iter().flatten() {
                parent.push(folder);
                create_directory(&parent)?;
            }
            let unfinished = directory.join(format!("{name}{UNFINISHED}"));
            let mut file = File::options()
                .write(true)
                .create(true)
                .truncate(true)
                .mode(0o600)
                .open(&unfinished)?;
            file.write_all(bytes)?;
            file_trees::atomic::commit(&file, &unfinished, &path)
        };
        write().map_err(with_context(path.display()))
    }

    /// Reads up to `length` bytes from `offset`; fewer only at the end of the file. `None` if there
    /// is no such file.
    pub(crate) fn read(&self, name: &str, offset: u64, length: u64) -> Result<Option<Vec<u8>>> {
        let directory = match self {
            Self::Bucket(bucket) => return read_object(bucket, name, offset, length),
            Self::Directory(directory) => directory,
        };
        let path = directory.join(name);
        let read = || {
            let mut file = File::open(&path)?;
            file.seek(SeekFrom::Start(offset))?;
            let mut bytes = Vec::with_capacity(length.min(REQUEST_BYTES_MAX) as usize);
            file.take(length).read_to_end(&mut bytes)?;
            io::Result::Ok(bytes)
        };
        match read() {
            Ok(bytes) => Ok(Some(bytes)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(with_context(path.display())(error)),
        }
    }

    /// The names and sizes of the files in a folder and in its subfolders with two-character names.
    pub(crate) fn list(&self, folder: &str) -> Result<BTreeMap<String, u64>> {
        match self {
            Self::Bucket(bucket) => {
                let objects = bucket.list_objects(&format!("{folder}/"))?.into_iter();
                Ok(objects.map(|object| (object.name, object.bytes)).collect())
            }
            Self::Directory(directory) => {
                let mut files = BTreeMap::new();
                list_files(directory, folder, &mut files)
                    .map_err(with_context(self.location(folder)))?;
                Ok(files)
            }
        }
    }

    /// Removes a file. A missing file is not an error.
    pub(crate) fn remove(&self, name: &str) -> Result<()> {
        match self {
            Self::Bucket(bucket) => bucket.delete(name),
            Self::Directory(directory) => {
                let path = directory.join(name);
                match fs::remove_file(&path) {
                    Err(error) if error.kind() != ErrorKind::NotFound => {
                        Err(with_context(path.display())(error))
                    }
                    _ => Ok(()),
                }
            }
        }
    }
}

fn read_object(bucket: &Bucket, name: &str, offset: u64, length: u64) -> Result<Option<Vec<u8>>> {
    let mut bytes = Vec::new();
    while (bytes.len() as u64) < length {
        let start = offset + bytes.len() as u64;
        let wanted = REQUEST_BYTES_MAX.min(length - bytes.len() as u64);
        let Some(part) = bucket.get(name, Some(start..start + wanted))? else {
            return Ok(None);
        };
        bytes.extend_from_slice(&part);
        if (part.len() as u64) < wanted {
            break;
        }
    }
    Ok(Some(bytes))
}

/// Creates a directory durably, unless it exists.
fn create_directory(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    fs::create_dir(path)?;
    match File::open(path.join("..")) {
        Ok(parent) => parent.sync_all(),
        // The parent may be writable but not readable.
        Err(_) => Ok(()),
    }
}

fn list_files(root: &Path, folder: &str, files: &mut BTreeMap<String, u64>) -> io::Result<()> {
    let entries = match fs::read_dir(root.join(folder)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        let entry = entry?;
        let name = format!("{folder}/{}", entry.file_name().to_string_lossy());
        match fs::metadata(entry.path()) {
            Ok(found) if found.is_file() => drop(files.insert(name, found.len())),
            Ok(found) if found.is_dir() && entry.file_name().len() == 2 => {
                list_files(root, &name, files)?;
            }
            // Skip unrelated entries. An unreadable or deleted file counts as missing.
            _ => {}
        }
    }
    Ok(())
}
