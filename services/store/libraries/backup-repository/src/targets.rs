//! Remembers a node's backup targets in order to detect an unmounted disk. Each target is recorded
//! in a file in the data directory, because paths are specific to one node.

use crate::files::Files;
use crate::storage::Storage;
use crate::{Failure, Result, with_context};
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::{Path, PathBuf};

const FOLDER: &str = "backup-targets";
/// A target's file has `LOCAL` or `EXTERNAL` on its first line and the address on its second.
const LOCAL: &str = "local";
const EXTERNAL: &str = "external";

/// A target that has passed the checks.
pub(crate) struct Target {
    /// An absolute path or a URL.
    pub(crate) address: String,
    file: PathBuf,
    is_known: bool,
    /// Whether the target shares a file system with the node's data or operating system.
    is_local: bool,
}

impl Target {
    /// Refuses a target that seems to be unmounted. `is_new` ignores the target's recorded state.
    pub(crate) fn check(data: &Path, storage: &Storage, is_new: bool) -> Result<Self> {
        let (address, is_local) = match storage {
            Storage::Bucket(bucket) => (bucket_address(bucket), false),
            Storage::Directory(directory) => {
                let path = resolve(directory)?;
                (path.display().to_string(), is_local(data, &path)?)
            }
        };
        let hash = blake3::hash(address.as_bytes()).to_hex();
        let file = data.join(FOLDER).join(hash.get(..32).unwrap_or_default());
        let remembered = match fs::read_to_string(&file) {
            Ok(text) => (!is_new).then_some(text),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => return Err(with_context(file.display())(error)),
        };
        if let Some(text) = &remembered {
            if !Files::exist(storage)? {
                return Err(Failure(format!(
                    "{address}: the earlier backups are missing. Is its disk mounted? To start a new backup there, add --new"
                )));
            }
            if is_local && text.starts_with(EXTERNAL) {
                return Err(Failure(format!(
                    "{address} was on another file system and is now on the node's own. Is its disk mounted? To continue there, add --new"
                )));
            }
        }
        Ok(Self {
            address,
            file,
            is_known: remembered.is_some(),
            is_local,
        })
    }

    /// Records the target. Returns warnings for the operator.
    pub(crate) fn remember(&self, is_remote: bool) -> Vec<String> {
        let (address, mut warnings) = (&self.address, Vec::new());
        if self.is_local && !self.is_known && !is_remote {
            warnings.push(format!(
                "{address} is on this node's own file system, so one disk failure can destroy both. If it is a mount point, mount its disk."
            ));
        }
        if let Err(error) = self.write() {
            warnings.push(format!(
                "{}: {error}. The node will not notice if the target is unmounted.",
                self.file.display()
            ));
        }
        warnings
    }

    fn write(&self) -> std::io::Result<()> {
        let kind = if self.is_local { LOCAL } else { EXTERNAL };
        let text = format!("{kind}\n{}\n", self.address);
        if fs::read_to_string(&self.file).is_ok_and(|known| known == text) {
            return Ok(());
        }
        let folder = self.file.parent().unwrap_or(&self.file);
        fs::create_dir_all(folder)?;
        fs::write(&self.file, text)?;
        // The command may run as root while another user owns the data directory.
        let owner = fs::metadata(folder.join(".."))?;
        for path in [folder, &self.file] {
            let _ = chown(path, Some(owner.uid()), Some(owner.gid()));
            fs::File::open(path)?.sync_all()?;
        }
        Ok(())
    }
}

/// The address of a target in a bucket.
pub(crate) fn bucket_address(bucket: &s3_client::Bucket) -> String {
    format!("{} at {}", bucket.object_url(""), bucket.endpoint())
}

/// The canonical path of a target, with symlinks and `..` resolved. Fails if its parent directory
/// is missing.
fn resolve(directory: &Path) -> Result<PathBuf> {
    let path = std::path::absolute(directory).map_err(with_context(directory.display()))?;
    let parent = path.parent().unwrap_or(&path);
    let in_parent = |_| {
        Ok(parent
            .canonicalize()?
            .join(path.file_name().unwrap_or_default()))
    };
    path.canonicalize()
        .or_else(in_parent)
        .map_err(|error: std::io::Error| {
            Failure(format!(
                "{}: {error}. Is its disk mounted? Otherwise create this directory first",
                parent.display()
            ))
        })
}

/// Whether `path` shares a file system with the node.
fn is_local(data: &Path, path: &Path) -> Result<bool> {
    let target = fs::metadata(path).or_else(|_| fs::metadata(path.parent().unwrap_or(path)));
    let target = target.map_err(with_context(path.display()))?;
    let own = [
        "/".into(),
        data.into(),
        data.join("blocks"),
        data.join("metadata"),
    ];
    let shares = |own: &PathBuf| fs::metadata(own).is_ok_and(|own| own.dev() == target.dev());
    Ok(own.iter().any(shares))
}
