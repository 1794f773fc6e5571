//! The data directory of the node: its lock, its subdirectories with their owners, and the node's
//! identity.

mod ownership;

pub use ownership::ACCEPT_LOSS_PREFIX;

use crate::{Error, files};
use manifests::{CONTAINER_IDS, Manifest, Policy};
use node_config::{Capacity, Name, NodeConfig};
use protocol::cluster::NodeKey;
use protocol::inspect::InspectCall;
use rustix::fs::{
    AtFlags, FlockOperation, Gid, Mode, OFlags, Uid, chownat, fchmod, flock, mkdirat, open, openat,
    statat,
};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

pub(crate) const DIRECTORY: OFlags = OFlags::RDONLY
    .union(OFlags::DIRECTORY)
    .union(OFlags::CLOEXEC);
/// The processes of a killed node must exit within this time.
const LOCK_TIMEOUT: Duration = Duration::from_secs(2);
/// The interval between lock attempts.
const LOCK_RETRY_DELAY: Duration = Duration::from_millis(10);
/// The file with the identity: a line `NAME=VALUE` for each field.
const IDENTITY: &str = "node";
/// The first line of [`IDENTITY`] while the node has extra disks. Releases 0.1 and 0.2 would
/// report the blocks on them as lost. They cannot parse this capacity, and so refuse to start.
const DISKS_MARK: &str = "capacity=this node has extra disks, which need release 0.3 or later\n";
/// The roster file, written by membership.
const ROSTER: &str = "roster";

/// The opened data directory.
pub struct DataDir {
    path: PathBuf,
    directory: OwnedFd,
}

/// The identity of this node: generated at its first start and stored in the data directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The node's name.
    pub name: String,
    /// Its zone.
    pub zone: String,
    /// Its capacity in a cluster, in bytes; `None` if it was never set, which means the whole disk.
    pub capacity_bytes: Option<u64>,
    /// Whether the node creates a cluster: it had no invitation at its first start.
    pub founder: bool,
}

/// Why the node cannot use a data directory.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Another node uses it.
    #[error("in use by another node")]
    InUse,
    /// Creating or opening it has failed.
    #[error(transparent)]
    System(#[from] Errno),
}

/// Adds a file name, relative to the data directory, to an error.
fn context(path: &str) -> impl FnOnce(Errno) -> Error {
    move |errno| Error::Data(path.into(), errno)
}

/// Takes the lock. Right after a node was killed, its processes can still hold the lock for a
/// moment, so this waits for them.
fn acquire(lock: &OwnedFd) -> Result<(), OpenError> {
    let begin = Instant::now();
    loop {
        match flock(lock, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => return Ok(()),
            Err(Errno::WOULDBLOCK) if begin.elapsed() < LOCK_TIMEOUT => {
                std::thread::sleep(LOCK_RETRY_DELAY)
            }
            Err(Errno::WOULDBLOCK) => return Err(OpenError::InUse),
            Err(errno) => return Err(OpenError::System(errno)),
        }
    }
}

impl DataDir {
    /// Opens `path`, and creates it if it is absent. Also returns its lock, which the kernel
    /// releases when the last process closes that descriptor.
    pub fn lock(path: &Path) -> Result<(Self, OwnedFd), OpenError> {
        std::fs::create_dir_all(path).map_err(files::errno)?;
        let path = path.canonicalize().map_err(files::errno)?;
        let data = Self::open(&path)?;
        let flags = OFlags::RDWR | OFlags::CREATE | OFlags::CLOEXEC;
        let lock = openat(&data, "lock", flags, Mode::RUSR | Mode::WUSR)?;
        acquire(&lock)?;
        Ok((data, lock))
    }

    /// Opens the directory of a node that holds its lock. `path` is absolute.
    pub fn open(path: &Path) -> Result<Self, Errno> {
        Ok(Self {
            directory: open(path, DIRECTORY, Mode::empty())?,
            path: path.into(),
        })
    }

    /// Whether the node's owner has approved `call`. An approval is valid once.
    pub fn take_approval(&self, call: &InspectCall) -> bool {
        std::fs::remove_file(self.path.join(crate::approval_file(call))).is_ok()
    }

    /// Its absolute path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The name of the node, if it has started before.
    pub fn node_name(&self) -> Option<String> {
        let stored = self.read_identity().ok()?;
        stored.map(|identity| identity.name)
    }

    /// Refuses a data directory whose blocks or metadata are missing or belong to another node.
    /// Returns warnings for the log.
    pub fn check_ownership(&self, key: &NodeKey, node: &NodeConfig) -> Result<Vec<String>, Error> {
        let confirmation = node.accept_loss.as_ref().map(Name::as_str);
        ownership::check(self.directory.as_fd(), &self.path, key, confirmation)
    }

    /// Loads or generates the identity. If `node` is only on trial, its zone and capacity are not
    /// stored.
    pub fn prepare(&mut self, node: &NodeConfig, is_trial: bool) -> Result<Identity, Error> {
        self.reopen_in_namespace().map_err(context("."))?;
        // Service users can traverse the directory, and each owns one subdirectory. Only the node's
        // owner can list and write it.
        fchmod(&self.directory, Mode::from_raw_mode(0o711)).map_err(context("."))?;
        self.make("empty", 0o555, None).map_err(context("empty"))?;

        self.identity(node, is_trial).map_err(context(IDENTITY))
    }

    /// Creates each service's directory and record files, and sets their owners.
    pub fn prepare_services(&self, policy: &Policy, ids: manifests::HostIds) -> Result<(), Error> {
        for manifest in policy.all() {
            if let Some(part) = &manifest.root {
                let Ok(user) = ids.of(manifest) else {
                    // The node must start. The orchestrator reports why this service does not.
                    self.create(part, 0o700).map_err(context(part))?;
                    continue;
                };
                if let (Some(user), true) = (user, manifest.has_containers())
                    && let Err(errno) = self.move_to_range(part, manifest.tree.as_deref(), user)
                {
                    runtime::warn!("cannot change the owners in the {}", context(part)(errno));
                    continue;
                }
                match manifest.has_containers() {
                    true => self.make_container_root(part, user),
                    false => self.make(part, 0o700, user),
                }
                .map_err(context(part))?;
                if let (Some(user), false) = (user, manifest.is_built_in()) {
                    // The quota is twice the limit, because an update copies the data. Without
                    // quota support in the file system, only the supervisor's accounting applies.
                    // The same goes for containers: they use many uids, one of which also owns the
                    // images.
                    let kib = manifest
                        .limits
                        .disk_mb
                        .filter(|_| !manifest.has_containers())
                        .map_or(0, |mb| u64::from(mb.get()) * 2_048);
                    let _ = crate::sys::set_quota(&self.directory, user, kib);
                }
            }
        }
        for (_, name) in policy.services().into_iter().flat_map(Manifest::records) {
            // A node with a full disk must start. The orchestrator reports a missing record.
            if let Ok(file) = files::open_or_create(self.directory.as_fd(), &name) {
                let _ = rustix::fs::fchown(file, Some(rustix::process::geteuid()), None);
            }
        }
        Ok(())
    }

    /// Opens the roster file. Membership writes it in place.
    pub fn roster(directory: BorrowedFd<'_>) -> Result<OwnedFd, Errno> {
        files::open_or_create(directory, ROSTER)
    }

    /// The size of the file system of `blocks/` in bytes.
    pub fn disk_bytes(&self) -> u64 {
        let blocks = openat(&self.directory, "blocks", DIRECTORY, Mode::empty());
        let disk = rustix::fs::fstatvfs(blocks.as_ref().unwrap_or(&self.directory));
        disk.map_or(0, |disk| disk.f_blocks.saturating_mul(disk.f_frsize))
    }

    /// Reopens the directory. It was first opened before init had its own mount namespace, and
    /// open_tree(2) can only clone mounts from the caller's namespace.
    fn reopen_in_namespace(&mut self) -> Result<(), Errno> {
        let reopened = open(&self.path, DIRECTORY, Mode::empty())?;
        let before = rustix::fs::fstat(&self.directory)?;
        let now = rustix::fs::fstat(&reopened)?;
        if (before.st_dev, before.st_ino) != (now.st_dev, now.st_ino) {
            return Err(Errno::STALE); // the directory was replaced, and the new one is not locked
        }
        self.directory = reopened;
        Ok(())
    }

    fn create(&self, name: &str, mode: u32) -> Result<(), Errno> {
        match mkdirat(&self.directory, name, Mode::from_raw_mode(mode)) {
            Err(Errno::EXIST) => Ok(()),
            other => other,
        }
    }

    /// Gives an application's files the IDs from `first`, if they come from a host with the other
    /// range of [`CONTAINER_IDS`]. `root` comes last, so that an interrupted change is repeated.
    fn move_to_range(&self, root: &str, tree: Option<&str>, first: u32) -> Result<(), Errno> {
        let is_foreign = |id: u32| {
            let mut ranges = CONTAINER_IDS.iter();
            ranges.any(|range| range.contains(&id) && !range.contains(&first))
        };
        let found = statat(&self.directory, root, AtFlags::SYMLINK_NOFOLLOW);
        if !found.is_ok_and(|found| is_foreign(found.st_uid)) {
            return Ok(());
        }
        let new = |id| match is_foreign(id) {
            true => first + u32::from(id as u16),
            false => id,
        };
        // Either can be a link to another disk.
        let mut paths = tree.into_iter().chain([root]).map(|one| format!("{one}/."));
        paths.try_for_each(|path| change_owners(self.as_fd(), path.as_bytes(), &new))
    }

    /// Changes only the directory's owner: container files have many owners, which must be
    /// preserved.
    fn make_container_root(&self, name: &str, user: Option<u32>) -> Result<(), Errno> {
        self.create(name, 0o700)?;
        let (owner, group) = (user.map(Uid::from_raw), user.map(Gid::from_raw));
        chownat(
            &self.directory,
            name,
            owner,
            group,
            AtFlags::SYMLINK_NOFOLLOW,
        )
    }

    fn make(&self, name: &str, mode: u32, user: Option<u32>) -> Result<(), Errno> {
        self.create(name, mode)?;
        own_directory(&self.directory, name, user)
    }

    /// Loads or generates the identity, and applies the configured zone and capacity.
    fn identity(&self, node: &NodeConfig, is_trial: bool) -> Result<Identity, Errno> {
        let stored = self.read_identity()?;
        let name = match (&stored, &node.name) {
            (Some(stored), _) => stored.name.clone(),
            (None, Some(name)) => name.as_str().to_owned(),
            (None, None) => {
                let random: [u8; 3] = runtime::random();
                format!("node-{}", hex::encode(random))
            }
        };
        let old = stored.as_ref();
        let zone = node.zone.as_ref().map(|zone| zone.as_str().to_owned());
        let zone = zone.or(old.map(|old| old.zone.clone()));
        let capacity = node.cluster.capacity.map(|Capacity(bytes)| bytes);
        let identity = Identity {
            name,
            zone: zone.unwrap_or_else(|| "home".into()),
            capacity_bytes: capacity.or(old.and_then(|old| old.capacity_bytes)),
            founder: old.map_or(node.cluster.join.is_none(), |old| old.founder),
        };
        if old.is_none_or(|old| *old != identity && !is_trial) {
            self.write_identity(&identity)?;
        }
        Ok(identity)
    }

    fn read_identity(&self) -> Result<Option<Identity>, Errno> {
        let text = match files::read(self.directory.as_fd(), IDENTITY) {
            Ok(text) => text,
            Err(Errno::NOENT) => return Ok(None),
            Err(errno) => return Err(errno),
        };
        let text = String::from_utf8_lossy(&text);
        let text = text.trim_prefix(DISKS_MARK);
        let value = |name: &str| {
            text.lines()
                .find_map(|line| line.strip_prefix(name)?.strip_prefix('='))
                .map(str::to_owned)
        };
        let capacity_bytes = value("capacity").map(|bytes| bytes.parse()).transpose();
        match (value("name"), value("zone"), capacity_bytes) {
            (Some(name), Some(zone), Ok(capacity_bytes)) => Ok(Some(Identity {
                name,
                zone,
                capacity_bytes,
                founder: value("founder").is_none_or(|founder| founder == "yes"),
            })),
            _ => Err(Errno::BADMSG),
        }
    }

    /// Writes the identity. After a power cut, the file has either the old or the new content.
    pub fn write_identity(&self, identity: &Identity) -> Result<(), Errno> {
        let Identity { name, zone, .. } = identity;
        let founder = if identity.founder { "yes" } else { "no" };
        let mut text = format!("name={name}\nzone={zone}\nfounder={founder}\n");
        if let Some(bytes) = identity.capacity_bytes {
            text.push_str(&format!("capacity={bytes}\n"));
        }
        if crate::disks::is_in_use(self.directory.as_fd()) {
            text.insert_str(0, DISKS_MARK);
        }
        files::replace(self.directory.as_fd(), IDENTITY, text.as_bytes())
    }
}

impl AsFd for DataDir {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.directory.as_fd()
    }
}

/// Whether the identity has [`DISKS_MARK`].
pub(crate) fn has_disks_mark(data: BorrowedFd<'_>) -> bool {
    files::read(data, IDENTITY).is_ok_and(|text| text.starts_with(DISKS_MARK.as_bytes()))
}

/// Adds or removes [`DISKS_MARK`]. Before the first start there is nothing to mark.
pub(crate) fn mark_disks(data: BorrowedFd<'_>, has_disks: bool) -> Result<(), Errno> {
    let text = match files::read(data, IDENTITY) {
        Err(Errno::NOENT) => return Ok(()),
        other => other?,
    };
    match (text.strip_prefix(DISKS_MARK.as_bytes()), has_disks) {
        (None, true) => files::replace(data, IDENTITY, &[DISKS_MARK.as_bytes(), &text].concat()),
        (Some(rest), false) => files::replace(data, IDENTITY, rest),
        _ => Ok(()),
    }
}

/// Gives the directory `name` to `user`; `None`: to the user of this process.
pub fn own_directory(parent: &OwnedFd, name: &str, user: Option<u32>) -> Result<(), Errno> {
    let owner = user.unwrap_or_else(|| rustix::process::geteuid().as_raw());
    if statat(parent, name, AtFlags::SYMLINK_NOFOLLOW)?.st_uid != owner {
        // Recursive, because an earlier run as another user may have left files.
        change_owners(parent.as_fd(), name.as_bytes(), &|_| owner)?;
    }
    Ok(())
}

/// Replaces the user and group IDs of `name` and everything in it. `name` comes last, so that
/// [`own_directory`] repeats an interrupted change.
fn change_owners(
    parent: BorrowedFd<'_>,
    name: &[u8],
    new: &dyn Fn(u32) -> u32,
) -> Result<(), Errno> {
    match openat(parent, name, DIRECTORY | OFlags::NOFOLLOW, Mode::empty()) {
        Ok(directory) => {
            for entry in rustix::fs::Dir::read_from(&directory)? {
                let entry = entry?;
                match entry.file_name().to_bytes() {
                    b"." | b".." => {}
                    name => change_owners(directory.as_fd(), name, new)?,
                }
            }
        }
        Err(Errno::NOTDIR | Errno::LOOP) => {}
        Err(errno) => return Err(errno),
    }
    let old = statat(parent, name, AtFlags::SYMLINK_NOFOLLOW)?;
    let user = Some(Uid::from_raw(new(old.st_uid)));
    let group = Some(Gid::from_raw(new(old.st_gid)));
    chownat(parent, name, user, group, AtFlags::SYMLINK_NOFOLLOW)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
    use super::*;
    use node_config::Invitation;
    use protocol::cluster::ClusterId;
    use protocol::token::Token;

    fn node_config(text: &str, join: bool) -> NodeConfig {
        let mut node = NodeConfig::parse(text).unwrap();
        node.cluster.join = join.then(|| {
            Invitation(Token {
                cluster: ClusterId([1; 16]),
                secret: [2; 32],
                key: NodeKey([3; 32]),
                mesh: "127.0.0.1:4100".parse().unwrap(),
                others: Vec::new(),
            })
        });
        node
    }

    #[test]
    fn later_starts_change_zone_and_capacity_but_not_the_name() {
        let directory = tempfile::tempdir().unwrap();
        let data = DataDir::open(directory.path()).unwrap();
        let first = data
            .identity(
                &node_config("name = \"attic\"\ncluster.capacity = \"5GB\"", true),
                false,
            )
            .unwrap();
        let expected = Identity {
            name: "attic".into(),
            zone: "home".into(),
            capacity_bytes: Some(5_000_000_000),
            founder: false,
        };
        assert_eq!(first, expected);
        let on_trial = data.identity(&node_config("zone = \"nantes\"", false), true);
        assert_eq!(on_trial.unwrap().zone, "nantes");
        assert_eq!(
            data.identity(&NodeConfig::default(), false).unwrap(),
            expected
        );
        let later = "name = \"cellar\"\nzone = \"lille\"\ncluster.capacity = \"0\"";
        let later = data.identity(&node_config(later, false), false);
        let moved = Identity {
            zone: "lille".into(),
            capacity_bytes: Some(0),
            ..expected
        };
        assert_eq!(later.unwrap(), moved);
    }

    #[test]
    fn missing_founder_field_defaults_to_founder() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join(IDENTITY), "name=old\nzone=home\n").unwrap();
        let data = DataDir::open(directory.path()).unwrap();
        for join in [true, false] {
            let identity = data.identity(&node_config("", join), false).unwrap();
            assert_eq!((identity.name.as_str(), identity.founder), ("old", true));
        }
        std::fs::write(directory.path().join(IDENTITY), "name=old\ncapacity=1\n").unwrap();
        assert_eq!(
            data.identity(&NodeConfig::default(), false),
            Err(Errno::BADMSG)
        );
    }

    #[test]
    fn roster_file_is_created_once_and_kept() {
        let directory = tempfile::tempdir().unwrap();
        let data = DataDir::open(directory.path()).unwrap();
        let file = DataDir::roster(data.as_fd()).unwrap();
        rustix::io::pwrite(&file, b"kept", 0).unwrap();
        let reopened = DataDir::roster(data.as_fd()).unwrap();
        let mut bytes = [0; 8];
        assert_eq!(rustix::io::pread(&reopened, &mut bytes, 0), Ok(4));
        assert_eq!(&bytes[..4], b"kept");
    }
}
