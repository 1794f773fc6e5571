//! Applies the operator's edits of a project directory to its writable copy.
//!
//! A *baseline* describes the directory as it was last applied. Only the entries that differ from
//! it are touched, so the containers' own changes of the other entries survive.

use super::refuse_links;
use crate::context;
use container_spec::stable_hash;
use file_trees::Owners;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, lchown, symlink};
use std::path::Path;

/// A larger directory holds data, not configuration. To mix two states of a database would corrupt
/// it, so such a directory is copied only once.
const ENTRIES_MAX: usize = 900;
const BYTES_MAX: u64 = 16 << 20;
/// The fingerprint of every directory.
const DIRECTORY: u64 = 0;

/// The fingerprint of each entry by relative path. A directory comes before its entries.
pub(super) type Listing = BTreeMap<Vec<u8>, u64>;

/// Whether a directory is so large that updates do not apply edits to its writable copy.
pub fn is_copied_once(directory: &Path) -> bool {
    matches!(list(directory), Ok(None))
}

/// `None` if the directory exceeds the limits.
pub(super) fn list(root: &Path) -> io::Result<Option<Listing>> {
    let (mut listing, mut bytes) = (Listing::new(), 0);
    let mut pending = vec![std::path::PathBuf::new()];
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

/// Applies the difference between `baseline` and `current`, the listing of `source`. Repeating it
/// after a crash is harmless.
pub(super) fn apply(
    source: &Path,
    copy: &Path,
    baseline: &Listing,
    current: &Listing,
) -> io::Result<()> {
    for (path, old) in baseline.iter().rev() {
        let to = copy.join(OsStr::from_bytes(path));
        if !current.contains_key(path)
            && refuse_links(to.parent().unwrap_or(copy)).is_ok()
            && fingerprint(&to)? == Some(*old)
        {
            match remove(&to) {
                Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => {}
                result => result?,
            }
        }
    }
    for (path, new) in current {
        if baseline.get(path) != Some(new) {
            let path = OsStr::from_bytes(path);
            replace(&source.join(path), &copy.join(path)).map_err(context(path.display()))?;
        }
    }
    Ok(())
}

fn replace(from: &Path, to: &Path) -> io::Result<()> {
    super::create_parent(to)?;
    let (new, old) = (from.symlink_metadata()?, to.symlink_metadata().ok());
    match &old {
        Some(old) if old.is_dir() && new.is_dir() => return Ok(()),
        Some(_) => remove(to)?,
        None => {}
    }
    if new.is_symlink() {
        symlink(from.read_link()?, to)?;
    } else if new.is_dir() {
        fs::create_dir(to).and_then(|()| fs::set_permissions(to, new.permissions()))?;
    } else {
        file_trees::copy(from, to, Owners::Ignored)?;
    }
    // Many entry points give the files to their user, and only at the first start.
    let owner = old.unwrap_or(new);
    lchown(to, Some(owner.uid()), Some(owner.gid()))
}

/// Fails for a directory that still has entries, because a container has written those.
fn remove(path: &Path) -> io::Result<()> {
    match path.symlink_metadata()?.is_dir() {
        true => fs::remove_dir(path),
        false => fs::remove_file(path),
    }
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
