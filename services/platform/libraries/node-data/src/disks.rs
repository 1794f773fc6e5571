//! The list of extra disks in the data directory, and the identity file on each disk.
//!
//! A disk gets its identity and its directory first, and enters the list last. So an interrupted
//! [`register`] leaves a disk that the next attempt accepts.

#[cfg(test)]
mod tests;

use crate::directory::{DIRECTORY, has_disks_mark, mark_disks};
use crate::{DataDir, Keys, files};
use disk_jobs::drives::data_disk::DataDisk;
use protocol::cluster::NodeKey;
use protocol::disks::{DISKS_MAX, DiskId, RegisteredDisk};
use protocol::text::os_error;
use rustix::fs::{AtFlags, Mode, fstatvfs, fsync, mkdirat, open, statat};
use rustix::io::Errno;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The file in the data directory, with a line `ID CAPACITY STATE PATH` for each disk.
const LIST: &str = "disk-list";
/// The file on each disk, with the lines `node=KEY` and `disk=ID`.
const IDENTITY: &str = "trousseau-disk";
/// Names that do not make a directory non-empty: from mkfs, and from an interrupted attempt.
const IGNORED_NAMES: [&str; 2] = ["lost+found", "trousseau-disk.new"];
const ACTIVE: &str = "active";
const DRAINING: &str = "draining";
/// The longest path in bytes, so that the list fits in a message.
const PATH_BYTES_MAX: usize = 512;

/// Why the list cannot be read or changed.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the message describes each variant")]
pub enum Error {
    #[error("{}: {}", .0.display(), os_error(.1))]
    File(PathBuf, Errno),
    #[error(transparent)]
    Keys(#[from] crate::Error),
    #[error(
        "{0} is damaged; delete it, start the node, and add each disk again with `trousseau disk add DIR`"
    )]
    DamagedList(PathBuf),
    #[error("the path must be plain text of at most {PATH_BYTES_MAX} bytes")]
    InvalidPath,
    #[error("{0} is a disk of another node. To reuse it, empty it first")]
    OfOtherNode(String),
    #[error("this disk was already added, as {0}")]
    AlreadyAdded(String),
    #[error("no disk has the id {0}")]
    Unknown(DiskId),
    #[error(
        "{0} is the mount point of a missing disk. Mount that disk, or run `trousseau disk remove {0}` first"
    )]
    OfMissingDisk(PathBuf),
    #[error("{0} and {1} are nested; each disk needs a separate directory")]
    Nested(PathBuf, PathBuf),
    #[error("a node can have at most {DISKS_MAX} extra disks")]
    TooMany,
    #[error(
        "{0} is on the same file system as {1}. Mount the disk first; if it is mounted, restart the node. --force adds the directory anyway"
    )]
    SameFileSystem(PathBuf, PathBuf),
    #[error(
        "{0} is not empty: it contains {1:?}. Create an empty directory on the disk, and add that"
    )]
    NotEmpty(PathBuf, std::ffi::OsString),
}

/// Why a disk cannot be used.
#[derive(Debug)]
pub struct Problem {
    /// For the operator.
    pub message: String,
    errno: Option<Errno>,
}

impl Problem {
    fn new(message: impl Into<String>) -> Self {
        let (message, errno) = (message.into(), None);
        Self { message, errno }
    }

    /// A failed system call.
    pub fn of_call(context: &str, errno: Errno) -> Self {
        let (message, errno) = (format!("{context}: {}", os_error(&errno)), Some(errno));
        Self { message, errno }
    }

    /// After an I/O error, each attempt would block the caller while the kernel retries.
    pub fn ends_attempts(&self) -> bool {
        self.errno == Some(Errno::IO)
    }
}

/// The disks of the node in `data`, in the order in which they were added. Does not look at the
/// disks, so `problem` is `None`.
///
/// # Errors
/// The list is unreadable or damaged.
pub fn list(data: &Path) -> Result<Vec<RegisteredDisk>, Error> {
    let file = data.join(LIST);
    let text = match files::read(open_directory(data)?.as_fd(), LIST) {
        Err(Errno::NOENT) => return Ok(Vec::new()),
        other => other.map_err(context(&file))?,
    };
    let text = String::from_utf8_lossy(&text);
    let disks: Option<_> = text.lines().map(parse_line).collect();
    disks.ok_or(Error::DamagedList(file))
}

/// Whether the node in `data` has extra disks.
pub(crate) fn is_in_use(data: BorrowedFd<'_>) -> bool {
    statat(data, LIST, AtFlags::empty()).is_ok_and(|file| file.st_size > 0)
}

/// A warning for the operator, if the node has had extra disks and its list is gone.
pub fn lost_list_warning(data: &DataDir) -> Option<String> {
    let is_missing = statat(data, LIST, AtFlags::empty()).err() == Some(Errno::NOENT);
    (is_missing && has_disks_mark(data.as_fd())).then(|| {
        format!(
            "{} is missing, so the blocks on the extra disks are not found; add each disk again with `trousseau disk add DIR`, or create an empty file if no disk is left",
            data.path().join(LIST).display()
        )
    })
}

/// Makes `directory` a disk of the node in the existing directory `data`. The node must not be
/// running, unless its service `disks` is the caller; it need not have started before.
///
/// `directory` is empty, or a disk of this node that was removed or has a new mount point. Unless
/// `force` is set, it must not share its file system with `/`, the data directory or another disk.
/// Safe to interrupt and to repeat.
///
/// # Errors
/// The reason for refusing the directory, or an I/O error.
pub fn register(data: &Path, directory: &Path, force: bool) -> Result<RegisteredDisk, Error> {
    let canonical = |path: &Path| path.canonicalize().map_err(files::errno);
    let data = &canonical(data).map_err(context(data))?;
    let directory = &canonical(directory).map_err(context(directory))?;
    let is_plain = |path: &&str| path.len() <= PATH_BYTES_MAX && !path.contains(char::is_control);
    let path = directory
        .to_str()
        .filter(is_plain)
        .ok_or(Error::InvalidPath)?;
    let mount_point = open_directory(directory)?;
    let key = Keys::of(open_directory(data)?.as_fd())?.node_key;
    let mut disks = list(data)?;
    let known = match read_identity(&mount_point) {
        Ok(Some((node, id))) if node == key.to_string() => Some(id),
        Ok(Some(_)) => {
            return Err(Error::OfOtherNode(path.into()));
        }
        Ok(None) => None,
        Err(errno) => return Err(context(&directory.join(IDENTITY))(errno)),
    };
    if let Some(listed) = disks.iter().find(|disk| Some(disk.id) == known)
        && verify(listed, &key).is_ok()
    {
        return Err(Error::AlreadyAdded(listed.path.clone()));
    }
    disks.retain(|disk| Some(disk.id) != known);
    check_path(data, directory, &disks)?;
    if known.is_none() {
        if !force {
            check_file_system(data, directory, &disks)?;
        }
        check_empty(directory)?;
    }
    let id = label(&mount_point, directory, &key, known).map_err(context(directory))?;
    let size = fstatvfs(&mount_point).map_err(context(directory))?;
    let disk = RegisteredDisk {
        id,
        path: path.into(),
        capacity_bytes: size.f_blocks.saturating_mul(size.f_frsize),
        is_draining: false,
        problem: None,
    };
    disks.push(disk.clone());
    save(data, &disks)?;
    Ok(disk)
}

/// Starts or cancels the drain of a disk.
pub fn set_draining(data: &Path, id: DiskId, is_draining: bool) -> Result<(), Error> {
    let mut disks = list(data)?;
    let disk = disks.iter_mut().find(|disk| disk.id == id);
    disk.ok_or(Error::Unknown(id))?.is_draining = is_draining;
    save(data, &disks)
}

/// Removes a disk from the list.
pub fn remove(data: &Path, id: DiskId) -> Result<(), Error> {
    let mut disks = list(data)?;
    disks.retain(|disk| disk.id != id);
    save(data, &disks)
}

/// Opens the mount point, if this disk is mounted there.
pub fn verify(disk: &RegisteredDisk, key: &NodeKey) -> Result<OwnedFd, Problem> {
    let mount_point = open(disk.path.as_str(), DIRECTORY, Mode::empty());
    let mount_point = mount_point.map_err(|errno| Problem::of_call(&disk.path, errno))?;
    match read_identity(&mount_point) {
        Ok(None) => Err(Problem::new("it is not mounted")),
        Ok(Some((node, _))) if node != key.to_string() => {
            Err(Problem::new("a disk of another node is mounted there"))
        }
        Ok(Some((_, id))) if id != disk.id => Err(Problem::new(format!(
            "disk {id} of this node is mounted there instead of {}",
            disk.id
        ))),
        Ok(Some(_)) => Ok(mount_point),
        Err(errno) => Err(Problem::of_call(&format!("cannot read {IDENTITY}"), errno)),
    }
}

/// Refuses a path that overlaps with the node's other directories.
fn check_path(data: &Path, directory: &Path, others: &[RegisteredDisk]) -> Result<(), Error> {
    if others.iter().any(|disk| Path::new(&disk.path) == directory) {
        return Err(Error::OfMissingDisk(directory.into()));
    }
    let mut used = others
        .iter()
        .map(|disk| Path::new(&disk.path))
        .chain([data]);
    if let Some(other) = used.find(|one| one.starts_with(directory) || directory.starts_with(one)) {
        return Err(Error::Nested(directory.into(), other.into()));
    }
    match others.len() < DISKS_MAX {
        true => Ok(()),
        false => Err(Error::TooMany),
    }
}

/// Refuses a directory on which no separate disk is mounted.
fn check_file_system(
    data: &Path,
    directory: &Path,
    others: &[RegisteredDisk],
) -> Result<(), Error> {
    let device = |path: &Path| Some(path.metadata().ok()?.dev());
    let own = ["/".into(), data.into(), data.join("blocks")];
    let mut used = own
        .into_iter()
        .chain(others.iter().map(|disk| disk.path.clone().into()));
    match used.find(|other| device(other) == device(directory)) {
        None => Ok(()),
        Some(other) => Err(Error::SameFileSystem(directory.into(), other)),
    }
}

fn check_empty(directory: &Path) -> Result<(), Error> {
    let describe = |error| context(directory)(files::errno(error));
    for entry in directory.read_dir().map_err(describe)? {
        let name = entry.map_err(describe)?.file_name();
        if !IGNORED_NAMES.iter().any(|ignored| name == *ignored) {
            return Err(Error::NotEmpty(directory.into(), name));
        }
    }
    Ok(())
}

/// Writes the identity file, unless the disk is `known`, and creates the block-store's directory.
fn label(
    mount_point: &OwnedFd,
    path: &Path,
    key: &NodeKey,
    known: Option<DiskId>,
) -> Result<DiskId, Errno> {
    let id = match known {
        Some(id) => id,
        None => {
            let id = match DataDisk::at(path) {
                // An appliance has chosen the id when it named the partition.
                Some(DataDisk::Blocks(id)) => id,
                _ => DiskId(u32::from_le_bytes(runtime::random())),
            };
            let text = format!("node={key}\ndisk={id}\n");
            files::replace(mount_point.as_fd(), IDENTITY, text.as_bytes())?;
            id
        }
    };
    match mkdirat(mount_point, id.directory(), Mode::RWXU) {
        Ok(()) | Err(Errno::EXIST) => fsync(mount_point).map(|()| id),
        Err(errno) => Err(errno),
    }
}

/// The node's key and the disk's id; `None` if there is no identity file.
fn read_identity(mount_point: &OwnedFd) -> Result<Option<(String, DiskId)>, Errno> {
    let text = match files::read(mount_point.as_fd(), IDENTITY) {
        Err(Errno::NOENT) => return Ok(None),
        other => other?,
    };
    let text = String::from_utf8_lossy(&text);
    let value = |prefix: &str| text.lines().find_map(|line| line.strip_prefix(prefix));
    let identity = value("node=").zip(value("disk=").and_then(DiskId::parse));
    let (node, id) = identity.ok_or(Errno::BADMSG)?;
    Ok(Some((node.into(), id)))
}

fn parse_line(line: &str) -> Option<RegisteredDisk> {
    let mut fields = line.splitn(4, ' ');
    Some(RegisteredDisk {
        id: DiskId::parse(fields.next()?)?,
        capacity_bytes: fields.next()?.parse().ok()?,
        is_draining: match fields.next()? {
            ACTIVE => false,
            DRAINING => true,
            _ => return None,
        },
        path: fields.next().filter(|path| path.starts_with('/'))?.into(),
        problem: None,
    })
}

/// Replaces the list. Earlier releases are locked out for as long as it has an entry.
fn save(data: &Path, disks: &[RegisteredDisk]) -> Result<(), Error> {
    let line = |disk: &RegisteredDisk| {
        let state = if disk.is_draining { DRAINING } else { ACTIVE };
        format!(
            "{} {} {state} {}\n",
            disk.id, disk.capacity_bytes, disk.path
        )
    };
    let text: String = disks.iter().map(line).collect();
    let directory = open_directory(data)?;
    mark_disks(directory.as_fd(), true)
        .and_then(|()| files::replace(directory.as_fd(), LIST, text.as_bytes()))
        .and_then(|()| mark_disks(directory.as_fd(), !disks.is_empty()))
        .map_err(context(data))
}

fn open_directory(path: &Path) -> Result<OwnedFd, Error> {
    open(path, DIRECTORY, Mode::empty()).map_err(context(path))
}

fn context(path: &Path) -> impl Fn(Errno) -> Error {
    move |errno| Error::File(path.into(), errno)
}
