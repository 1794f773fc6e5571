//! Prevents `--folder` mounts from exposing a node's secrets to its servers.

use crate::installed::paths_in;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The data subdirectory that holds one directory for each Compose file uploaded over SSH.
pub const UPLOADED_PROJECTS: &str = "server.projects";
/// The Debian package's configuration, and the kernel filesystems that expose all processes.
const HOST_SECRETS: [&str; 3] = ["/etc/trousseau", "/proc", "/sys"];
/// A directory with these files is the data directory of some node.
const DATA_DIR_FILES: [&str; 2] = ["seed", "node"];

/// The canonical paths of the files and directories that no server may read.
pub struct Secrets {
    paths: Vec<PathBuf>,
    uploads: PathBuf,
}

impl Secrets {
    /// The secrets of the node with this data directory, plus `files`.
    pub fn of(data: &Path, files: &[PathBuf]) -> Self {
        // An entry of the data directory can be a link to another disk.
        let all = std::iter::once(data.to_owned())
            .chain(paths_in(data))
            .chain(files.iter().cloned())
            .chain(HOST_SECRETS.map(PathBuf::from));
        Self {
            paths: all.filter_map(|path| path.canonicalize().ok()).collect(),
            uploads: data.join(UPLOADED_PROJECTS),
        }
    }

    /// The secrets of a computer that need not be a node.
    pub fn of_host() -> Self {
        let [any, ..] = HOST_SECRETS;
        Self::of(any.as_ref(), &[])
    }

    /// Whether a path belongs to a project that an administrator has uploaded.
    pub(crate) fn is_upload(&self, path: &Path) -> bool {
        path.starts_with(&self.uploads)
    }

    /// Checks a canonical path in the directory of a Compose file.
    pub(crate) fn check_project_file(&self, path: &Path) -> Result<(), String> {
        match self.is_upload(path) {
            true => Ok(()),
            false => self.check(&path.to_string_lossy()).map(drop),
        }
    }

    /// Checks a folder, and returns its canonical path. A nonexistent path is returned unchanged.
    ///
    /// # Errors
    /// The folder contains a secret, or is inside one. The message begins with the folder's path.
    pub fn check(&self, folder: &str) -> Result<String, String> {
        let path = Path::new(folder).canonicalize().unwrap_or(folder.into());
        let is_data = |path: &&Path| DATA_DIR_FILES.iter().all(|name| path.join(name).is_file());
        let secrets = || self.paths.iter().map(PathBuf::as_path);
        let outer = secrets().find(|secret| is_inside(&path, secret));
        if let Some(outer) = outer.or_else(|| path.ancestors().find(is_data)) {
            return Err(format!(
                "{folder:?}: it is part of {outer:?}, which holds secrets of a node"
            ));
        }
        if let Some(inner) = secrets().find(|secret| is_inside(secret, &path)) {
            return Err(format!(
                "{folder:?}: it contains {inner:?}, which holds secrets of the node"
            ));
        }
        let text = path.into_os_string().into_string();
        text.map_err(|_| format!("{folder:?}: its path is not UTF-8"))
    }
}

/// Compares inodes, because a bind mount gives a directory a second path.
fn is_inside(inner: &Path, outer: &Path) -> bool {
    let inode = |path: &Path| path.metadata().ok().map(|one| (one.dev(), one.ino()));
    inode(outer).is_some_and(|outer| inner.ancestors().any(|path| inode(path) == Some(outer)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::os::unix::fs::symlink;

    #[test]
    fn folder_with_secrets_is_refused_even_through_symlinks() {
        let root = tempfile::tempdir().unwrap();
        let at = |path: &str| root.path().canonicalize().unwrap().join(path);
        for path in ["a/data/metadata", "a/data2", "disk/blocks", "etc", "n2/x"] {
            fs::create_dir_all(at(path)).unwrap();
        }
        for path in ["etc/node.toml", "n2/seed", "n2/node"] {
            fs::write(at(path), "").unwrap();
        }
        for (link, target) in [
            ("a/data/blocks", "disk/blocks"),
            ("to-data", "a/data"),
            ("to-music", "a/data2"),
        ] {
            symlink(at(target), at(link)).unwrap();
        }
        let secrets = Secrets::of(&at("to-data"), &[at("etc/node.toml")]);
        let check = |path| secrets.check(at(path).to_str().unwrap()).map(PathBuf::from);
        for path in ["a", "", "/", "disk", "etc"] {
            assert!(check(path).unwrap_err().contains("it contains"), "{path}");
        }
        for path in [
            "a/data",
            "a/data/absent",
            "to-data/metadata",
            "disk/blocks",
            "n2/x",
            "/proc/1",
        ] {
            assert!(check(path).unwrap_err().contains("is part of"), "{path}");
        }
        assert_eq!(check("to-music"), Ok(at("a/data2")));
        assert_eq!(check("unmounted/music"), Ok(at("unmounted/music")));
    }
}
