//! Reads and writes whole directories, to copy and back up the data of untrusted programs.
//!
//! Preserves links, holes, permissions and file times, and optionally [`Owners`]. Drops set-user-ID
//! bits, devices and sockets. Never follows symlinks (unless a directory is modified concurrently)
//! and never calls fsync. [`stream`] serialises a tree. [`atomic`] replaces a single file durably.
#![forbid(unsafe_code)]

pub mod atomic;
pub mod stream;

use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::{self, File, Permissions};
use std::io::{Error, Read, Result, Seek, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

/// Files are read in chunks of this size. An all-zero chunk becomes a hole.
const CHUNK_BYTES: u64 = 1 << 20;

/// The number of ids in a range of [`Owners`].
const RANGE_IDS: u32 = 1 << 16;

/// Whether file ownership is preserved.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Owners {
    /// Everything belongs to the user who writes it.
    Ignored,
    /// Each id keeps its offset in a range of 65,536 ids. New files use the range that starts at
    /// this id, a multiple of 65,536, so no entry can choose an id outside it.
    InRange(u32),
}

/// One directory entry in a tree. Entries are stored in backups, so the format must never change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// Relative to the root; empty for the root.
    path: OsString,
    mode: u32,
    kind: Kind,
}

impl Entry {
    /// An entry for a [`Writer`]. `path` is relative to the root.
    pub fn new(path: OsString, mode: u32, kind: Kind) -> Self {
        Self { path, mode, kind }
    }

    /// An entry that no tree begins with. A new [`Writer`] refuses it, and quotes `text`.
    pub fn marker(text: &str) -> Self {
        let (path, mode, kind) = (text.into(), 0, Kind::Directory);
        Self { path, mode, kind }
    }
}

/// The type of an [`Entry`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    /// A directory, which precedes its entries.
    Directory,
    /// A regular file, with its modification time since 1970.
    File(Duration),
    /// A symbolic link, with its target.
    Symlink(OsString),
    /// A hard link to an earlier entry.
    HardLink(OsString),
    /// The preceding entry's uid and gid, as offsets into their id range.
    Owner(u32, u32),
}

/// Visits each entry after its directory; files are passed already open.
fn walk(
    root: &Path,
    owners: Owners,
    excluded: &[PathBuf],
    mut visit: impl FnMut(Entry, Option<File>) -> Result<()>,
) -> Result<()> {
    let (mut pending, mut linked) = (vec![PathBuf::new()], BTreeMap::new());
    while let Some(path) = pending.pop() {
        if excluded.contains(&path) {
            continue;
        }
        let full_path = PathBuf::from_iter(root.components().chain(path.components()));
        let mut step = || {
            let metadata = full_path.symlink_metadata()?;
            let (kind, file) = if metadata.is_dir() {
                for entry in full_path.read_dir()? {
                    pending.push(path.join(entry?.file_name()));
                }
                (Kind::Directory, None)
            } else if metadata.is_symlink() {
                (Kind::Symlink(full_path.read_link()?.into()), None)
            } else if !metadata.is_file() {
                return Ok(());
            } else if let Some(first) = linked.get(&metadata.ino()) {
                (Kind::HardLink(OsString::from(first)), None)
            } else {
                linked.extend((metadata.nlink() > 1).then(|| (metadata.ino(), path.clone())));
                let time = metadata.modified()?.duration_since(UNIX_EPOCH);
                (
                    Kind::File(time.unwrap_or_default()),
                    Some(File::open(&full_path)?),
                )
            };
            let entry = |kind| Entry {
                path: path.clone().into(),
                mode: metadata.mode(),
                kind,
            };
            visit(entry(kind), file)?;
            let (user, group) = (metadata.uid() % RANGE_IDS, metadata.gid() % RANGE_IDS);
            match owners {
                Owners::Ignored => Ok(()),
                Owners::InRange(_) => visit(entry(Kind::Owner(user, group)), None),
            }
        };
        step().map_err(|error| Error::other(format!("{full_path:?}: {error}")))?;
    }
    Ok(())
}

/// Reads a file in chunks.
fn pieces(file: &File) -> impl Iterator<Item = Result<Vec<u8>>> {
    std::iter::from_fn(move || {
        let mut chunk = Vec::with_capacity(CHUNK_BYTES as usize);
        let count = file.take(CHUNK_BYTES).read_to_end(&mut chunk);
        count.map(|count| (count > 0).then_some(chunk)).transpose()
    })
}

/// Writes the content of a new file.
pub fn fill(mut file: &File, pieces: impl Iterator<Item = Result<Vec<u8>>>) -> Result<()> {
    for chunk in pieces {
        match chunk? {
            zeros if zeros.iter().all(|byte| *byte == 0) => {
                file.seek_relative(zeros.len() as i64)?
            }
            chunk => file.write_all(&chunk)?,
        }
    }
    file.set_len(file.stream_position()?)
}

/// Copies a directory or a file to a new one. Uses reflinks if the file system supports them.
pub fn copy(from: &Path, to: &Path, owners: Owners) -> Result<()> {
    let mut writer = Writer::new(to, owners);
    walk(from, owners, &[], |entry, source| {
        writer.add(&entry, |target| match &source {
            Some(source) if rustix::fs::ioctl_ficlone(target, source).is_err() => {
                fill(target, pieces(source))
            }
            _ => Ok(()),
        })
    })
}

/// Replaces each user id and group id in a tree.
pub fn change_owners(root: &Path, new: impl Fn(u32) -> u32) -> Result<()> {
    let mut pending = vec![root.to_owned()];
    while let Some(path) = pending.pop() {
        let metadata = path.symlink_metadata()?;
        lchown(&path, Some(new(metadata.uid())), Some(new(metadata.gid())))?;
        if metadata.is_dir() {
            for entry in path.read_dir()? {
                pending.push(entry?.path());
            }
        }
    }
    Ok(())
}

/// Removes whatever is at a path.
pub fn remove(path: &Path) -> Result<()> {
    match path.symlink_metadata() {
        Ok(found) if found.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(_) => Ok(()),
    }
}

/// Creates a tree from untrusted entries. It writes only into directories that it has created.
pub struct Writer<'a> {
    root: &'a Path,
    owners: Owners,
    directories: BTreeSet<PathBuf>,
}

impl<'a> Writer<'a> {
    /// `root` must not exist yet.
    pub fn new(root: &'a Path, owners: Owners) -> Self {
        Self {
            root,
            owners,
            directories: BTreeSet::new(),
        }
    }

    /// Adds an entry. For a regular file, `content` is called to write the data.
    pub fn add(&mut self, entry: &Entry, content: impl FnOnce(&File) -> Result<()>) -> Result<()> {
        // The root must not be a link, which could redirect readers to any path.
        let is_root =
            entry.path.is_empty() && !matches!(entry.kind, Kind::Symlink(_) | Kind::HardLink(_));
        let destination = if is_root {
            self.root.into()
        } else {
            self.resolve(entry.path.as_ref())?
        };
        let mode = entry.mode & 0o777;
        match &entry.kind {
            Kind::Directory => {
                fs::create_dir(&destination)?;
                self.directories.insert(entry.path.clone().into());
                fs::set_permissions(destination, Permissions::from_mode(mode | 0o700))
            }
            Kind::File(time) => {
                let file = File::create_new(destination)?;
                content(&file)?;
                file.set_modified(UNIX_EPOCH.checked_add(*time).unwrap_or(UNIX_EPOCH))?;
                file.set_permissions(Permissions::from_mode(mode))
            }
            Kind::Symlink(target) => symlink(target, destination),
            Kind::HardLink(first) => fs::hard_link(self.resolve(first.as_ref())?, destination),
            Kind::Owner(user, group) => {
                let Owners::InRange(first) = self.owners else {
                    return Ok(());
                };
                let in_range = |id| Some(first + id % RANGE_IDS);
                lchown(&destination, in_range(user), in_range(group))?;
                // With several users, the sticky and set-group-ID bits of a directory matter.
                match self.directories.contains(Path::new(&entry.path)) {
                    true => fs::set_permissions(
                        destination,
                        Permissions::from_mode(entry.mode & 0o3777),
                    ),
                    false => Ok(()),
                }
            }
        }
    }

    fn resolve(&self, path: &Path) -> Result<PathBuf> {
        match (path.parent(), path.file_name()) {
            (Some(parent), Some(name)) if self.directories.contains(parent) => {
                Ok(self.root.join(parent).join(name))
            }
            _ => Err(Error::other(format!(
                "{path:?} is outside the directory tree"
            ))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn copy_keeps_links_holes_and_times() {
        let directory = tempfile::tempdir().unwrap();
        let at = |path| directory.path().join(path);
        fs::create_dir_all(at("a/d")).unwrap();
        let mut file = File::create(at("a/d/file")).unwrap();
        file.write_all(b"start").and(file.set_len(4 << 20)).unwrap();
        file.set_permissions(Permissions::from_mode(0o4750))
            .unwrap();
        fs::hard_link(at("a/d/file"), at("a/hard"))
            .and(symlink("..", at("a/up")))
            .unwrap();
        copy(&at("a"), &at("b"), Owners::Ignored).unwrap();
        let metadata = at("b/d/file").metadata().unwrap();
        assert_eq!((metadata.nlink(), metadata.mode() & 0o7777), (2, 0o750));
        assert!(metadata.blocks() * 512 < 2 << 20);
        assert_eq!(
            metadata.modified().unwrap(),
            file.metadata().unwrap().modified().unwrap()
        );
        assert!(fs::read(at("b/hard")).unwrap() == fs::read(at("a/hard")).unwrap());
        assert_eq!(at("b/up").read_link().unwrap(), Path::new(".."));
    }

    #[test]
    fn shifting_owners_does_not_follow_symlinks() {
        if !rustix::process::geteuid().is_root() {
            return;
        }
        let directory = tempfile::tempdir().unwrap();
        let at = |path| directory.path().join(path);
        let owner = |path| {
            at(path)
                .symlink_metadata()
                .map(|one| (one.uid(), one.gid()))
                .unwrap()
        };
        fs::create_dir(at("a"))
            .and(fs::write(at("outside"), ""))
            .unwrap();
        symlink(at("outside"), at("a/link")).unwrap();
        lchown(at("a"), Some(999), Some(RANGE_IDS + 5)).unwrap();
        fs::set_permissions(at("a"), Permissions::from_mode(0o1777)).unwrap();
        let (first, second) = (7 * RANGE_IDS, 9 * RANGE_IDS);
        change_owners(&at("a"), |id| first + id % RANGE_IDS).unwrap();
        assert_eq!(owner("a"), (first + 999, first + 5));
        copy(&at("a"), &at("b"), Owners::InRange(second)).unwrap();
        assert_eq!(owner("b"), (second + 999, second + 5));
        assert_eq!(
            (owner("b/link"), owner("outside")),
            ((second, second), (0, 0))
        );
        assert_eq!(at("b").metadata().unwrap().mode() & 0o7777, 0o1777);
    }

    proptest! {
        #[test]
        fn entries_cannot_escape_the_tree(
            entries in proptest::collection::vec(("((\\.\\.|\\.|a|b)/)?(a|b|\\.\\.|)", 0..4), 0..12),
        ) {
            let directory = tempfile::tempdir().unwrap();
            let (root, secret) = (directory.path().join("root"), directory.path().join("secret"));
            fs::write(&secret, "").unwrap();
            let mut writer = Writer::new(&root, Owners::Ignored);
            for (path, kind) in [(String::new(), 0)].into_iter().chain(entries) {
                let kind = match kind {
                    0 => Kind::Directory,
                    1 => Kind::File(Duration::MAX),
                    2 => Kind::Symlink(directory.path().into()),
                    _ => Kind::HardLink("a/secret".into()),
                };
                let _ = writer.add(&Entry { path: path.into(), mode: 0o700, kind }, |_| Ok(()));
            }
            prop_assert_eq!(directory.path().read_dir().unwrap().count(), 2);
            prop_assert_eq!(secret.metadata().unwrap().nlink(), 1);
        }
    }
}
