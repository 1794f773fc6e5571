//! Applies the operator's edits of a project directory to its writable copy.
//!
//! A *baseline* describes each entry as it was last applied. An entry is replaced only if the
//! project's version differs from the baseline and the copy does not. Nothing is ever deleted.

use super::{STAGING, create_parent, storage};
use crate::context;
use container_spec::stable_hash;
use file_trees::Owners;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, lchown, symlink};
use std::path::{Path, PathBuf};

/// A larger directory holds data, not configuration. To mix two states of a database would corrupt
/// it, so such a directory is copied only once.
const ENTRIES_MAX: usize = 900;
const BYTES_MAX: u64 = 16 << 20;
/// The fingerprint of every directory.
const DIRECTORY: u64 = 0;
/// The suffixes of the files that form one SQLite database.
const DATABASE_SUFFIXES: [&[u8]; 3] = [b"-wal", b"-journal", b""];

/// The fingerprint of each entry by relative path. A directory comes before its entries.
pub(super) type Listing = BTreeMap<Vec<u8>, u64>;

/// Whether a directory is so large that updates do not apply edits to its writable copy.
pub fn is_copied_once(directory: &Path) -> bool {
    matches!(list(directory), Ok(None))
}

/// `None` if the directory exceeds the limits.
pub(super) fn list(root: &Path) -> io::Result<Option<Listing>> {
    let (mut listing, mut bytes) = (Listing::new(), 0);
    let mut pending = vec![PathBuf::new()];
    while let Some(directory) = pending.pop() {
        for entry in root.join(&directory).read_dir()? {
            let path = directory.join(entry?.file_name());
            let metadata = root.join(&path).symlink_metadata()?;
            bytes += if metadata.is_file() {
                metadata.len()
            } else {
                0
            };
            if bytes > BYTES_MAX || listing.len() >= ENTRIES_MAX {
                return Ok(None);
            }
            if let Some(fingerprint) = fingerprint(&root.join(&path))? {
                listing.insert(path.as_os_str().as_bytes().into(), fingerprint);
            }
            pending.extend(metadata.is_dir().then_some(path));
        }
    }
    Ok(Some(listing))
}

/// Applies the entries of `current`, the listing of `source`, that differ from `baseline`, and
/// records them there. Returns the paths that keep a container's version instead. Repeating it after
/// a crash is harmless.
pub(super) fn apply(
    source: &Path,
    copy: &Path,
    baseline: &mut Listing,
    current: &Listing,
) -> io::Result<Vec<PathBuf>> {
    let mut kept = Vec::new();
    for (key, new) in current {
        if baseline.get(key) == Some(new) {
            continue;
        }
        let path = Path::new(OsStr::from_bytes(key));
        let to = copy.join(path);
        if is_obstructed(&to, *new == DIRECTORY) {
            kept.push(path.into());
        } else if fingerprint(&to)? == Some(*new) {
            baseline.insert(key.clone(), *new);
        } else if is_changed_by_container(copy, key, baseline)? {
            kept.push(path.into());
        } else {
            replace(&source.join(path), &to).map_err(context(path.display()))?;
            baseline.insert(key.clone(), *new);
        }
    }
    Ok(kept)
}

/// Whether a file or link is in the place of a directory, or the reverse.
fn is_obstructed(path: &Path, is_directory: bool) -> bool {
    path.ancestors().any(|part| {
        let found = part.symlink_metadata();
        found.is_ok_and(|found| found.is_dir() != (is_directory || part != path))
    })
}

/// A database and its journal count as one file, because each is valid only with the other.
fn is_changed_by_container(copy: &Path, key: &[u8], baseline: &Listing) -> io::Result<bool> {
    let stem = DATABASE_SUFFIXES
        .iter()
        .find_map(|suffix| key.strip_suffix(*suffix));
    for suffix in DATABASE_SUFFIXES {
        let key = [stem.unwrap_or(key), suffix].concat();
        let found = fingerprint(&copy.join(OsStr::from_bytes(&key)))?;
        if found.is_some_and(|found| baseline.get(&key) != Some(&found)) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Atomic, because a partial file would count as a container's version.
fn replace(from: &Path, to: &Path) -> io::Result<()> {
    create_parent(to)?;
    let (new, staging) = (from.symlink_metadata()?, &storage().join(STAGING));
    file_trees::remove(staging)?;
    if new.is_symlink() {
        symlink(from.read_link()?, staging)?;
    } else if new.is_dir() {
        fs::create_dir(staging).and_then(|()| fs::set_permissions(staging, new.permissions()))?;
    } else {
        file_trees::copy(from, staging, Owners::Ignored)?;
        File::open(staging)?.sync_all()?;
    }
    // Many entry points give the files to their user, and only at the first start.
    let owner = to.symlink_metadata().unwrap_or(new);
    lchown(staging, Some(owner.uid()), Some(owner.gid()))?;
    fs::rename(staging, to)
}

/// Covers the type, the content and whether a file is executable. `None` for a missing entry, and
/// for a type that is never copied.
fn fingerprint(path: &Path) -> io::Result<Option<u64>> {
    Ok(match path.symlink_metadata() {
        Ok(found) if found.is_dir() => Some(DIRECTORY),
        Ok(found) if found.is_symlink() => {
            Some(stable_hash(path.read_link()?.as_os_str().as_bytes()))
        }
        Ok(found) if found.is_file() => {
            // The zero distinguishes it from the target of a link.
            let mut bytes = vec![0, u8::from(found.mode() & 0o100 != 0)];
            File::open(path)?
                .take(BYTES_MAX + 1)
                .read_to_end(&mut bytes)?;
            Some(stable_hash(&bytes))
        }
        _ => None,
    })
}
