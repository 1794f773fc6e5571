//! The Compose file of an application and the files beside it, in a form that can be compared and
//! sent to the command line.

use crate::{KeptSources, Server};
use container_spec::Source;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};
use std::{fs, io};

/// The most content for one application. In hexadecimal, it must fit into the result of a job.
const CONTENT_BYTES_MAX: u64 = 3 << 20;

/// The entries, by their paths relative to the Compose file's directory.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct ProjectFiles(pub BTreeMap<PathBuf, ProjectEntry>);

/// One of [`ProjectFiles`].
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProjectEntry {
    /// Its entries are listed separately.
    Directory,
    /// A symbolic link with its target.
    Link(PathBuf),
    /// A regular file.
    File {
        /// Its permission bits.
        mode: u32,
        /// See [`file_digest`].
        digest: String,
        /// Whether it has variables, or is one of the Compose file's `secrets`.
        is_secret: bool,
        /// In hexadecimal; `None` if it was not requested, or is too large.
        content: Option<String>,
    },
}

/// The BLAKE3 hash of a file.
pub fn file_digest(path: &Path) -> io::Result<String> {
    let mut hasher = blake3::Hasher::new();
    hasher.update_reader(fs::File::open(path)?)?;
    Ok(hasher.finalize().to_string())
}

impl ProjectFiles {
    /// Lists the files of `server`, without their content. `find` resolves a path beside `compose`.
    pub fn list(
        server: &Server,
        compose: &Path,
        find: impl Fn(&str) -> Option<PathBuf>,
    ) -> io::Result<Self> {
        let paths = server.containers.iter().flat_map(|all| &all.files);
        let mut pending =
            Vec::from_iter(paths.filter_map(|path| Some((relative(path), find(path)?))));
        pending.push((compose_name(server), compose.canonicalize()?));
        let mut all = BTreeMap::new();
        while let Some((name, path)) = pending.pop() {
            let metadata = path.symlink_metadata()?;
            let entry = if metadata.is_dir() {
                for entry in path.read_dir()? {
                    let entry = entry?;
                    pending.push((name.join(entry.file_name()), entry.path()));
                }
                ProjectEntry::Directory
            } else if metadata.is_symlink() {
                ProjectEntry::Link(path.read_link()?)
            } else if metadata.is_file() {
                ProjectEntry::File {
                    mode: metadata.mode() & 0o777,
                    digest: file_digest(&path)?,
                    is_secret: false,
                    content: None,
                }
            } else {
                continue;
            };
            all.entry(name).or_insert(entry);
        }
        Ok(Self(all))
    }

    /// The files of an installed application, with the content of the secret ones, or of all.
    pub fn installed(server: &Server, kept: &KeptSources, with_all: bool) -> io::Result<Self> {
        let Some(compose) = kept.compose_file() else {
            return Ok(Self::default());
        };
        let mut all = Self::list(server, &compose, |path| kept.project_file(path))?;
        let (secrets, mut room) = (secret_paths(server, kept), CONTENT_BYTES_MAX);
        let has_secret =
            |name: &Path| has_secret_name(name) || secrets.iter().any(|one| name.starts_with(one));
        let mut entries = Vec::from_iter(&mut all.0);
        entries.sort_by_cached_key(|(name, _)| (**name != compose_name(server), !has_secret(name)));
        for (name, entry) in entries {
            let path = match *name == compose_name(server) {
                true => Some(compose.clone()),
                false => kept.project_file(&name.to_string_lossy()),
            };
            if let (
                ProjectEntry::File {
                    is_secret, content, ..
                },
                Some(path),
            ) = (entry, path)
            {
                *is_secret = has_secret(name);
                if (with_all || *is_secret)
                    && let Some(rest) = room.checked_sub(path.metadata()?.len())
                {
                    (*content, room) = (Some(hex::encode(fs::read(path)?)), rest);
                }
            }
        }
        Ok(all)
    }
}

impl ProjectEntry {
    /// The bytes of a file, if they were read.
    pub fn content(&self) -> Option<Vec<u8>> {
        match self {
            Self::File { content, .. } => hex::decode(content.as_ref()?).ok(),
            _ => None,
        }
    }
}

fn compose_name(server: &Server) -> PathBuf {
    server.source_names().into_iter().take(1).collect()
}

fn relative(path: &str) -> PathBuf {
    Path::new(path)
        .components()
        .filter(|part| *part != Component::CurDir)
        .collect()
}

fn has_secret_name(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    name.starts_with(".env") || name.ends_with(".env") || name.ends_with(".key")
}

/// A file that is read but not mounted is another Compose file, or has variables.
fn secret_paths(server: &Server, kept: &KeptSources) -> Vec<PathBuf> {
    let application = kept.application().unwrap_or_default();
    let is_secret = |path: &&String| {
        let source = Source::Project(path.to_string());
        let mounts = application.definitions().flat_map(|(_, one)| &one.mounts);
        match Vec::from_iter(mounts.filter(|mount| mount.source == source)).as_slice() {
            [] => !path.ends_with(".yaml") && !path.ends_with(".yml"),
            mounts => mounts
                .iter()
                .any(|mount| mount.target.starts_with("/run/secrets")),
        }
    };
    let paths = server.containers.iter().flat_map(|all| &all.files);
    paths.filter(is_secret).map(|path| relative(path)).collect()
}
