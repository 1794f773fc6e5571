//! The files that a command names. The job cannot see the owner's, and asks the command line.

use backup_repository::{Arguments, stage_from};
use node_client::context;
use node_client::control::connect_for_backup;
use protocol::backup_writer::StageApplication;
use serde::{Deserialize, Serialize};
use servers::Secrets;
use std::io::{self, Error, ErrorKind};
use std::path::{Path, PathBuf, absolute};

/// What a command needs from its caller's file system. Paths are as the operator wrote them.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Request {
    /// An existing file.
    File(PathBuf),
    /// An existing directory.
    Directory(PathBuf),
    /// A directory that the command will create.
    NewDirectory(PathBuf),
    /// See [`servers::project_file`].
    ProjectFile { compose: PathBuf, path: String },
    /// Checks that a `--folder` has no secret of the node. The reply has no path.
    CheckFolder(String),
    /// Copies an application from the backup in `--from` into the store. The reply has no path.
    Stage(StageApplication),
}

/// A file or a directory of the caller.
pub(crate) struct HostPath {
    /// Its absolute path for the caller.
    pub(crate) name: PathBuf,
    /// The path with which this process opens it.
    pub(crate) local: PathBuf,
}

/// The file system of a command's caller.
pub(crate) trait Host {
    fn request(&self, request: Request) -> io::Result<Option<HostPath>>;

    /// Whether a path in a request refers to the file system of this process.
    fn is_own(&self) -> bool {
        false
    }

    /// Makes a request whose reply always has a path.
    fn find(&self, request: Request) -> io::Result<HostPath> {
        self.request(request)?.ok_or(ErrorKind::NotFound.into())
    }

    /// The path with which this process opens `path`.
    fn local(&self, kind: fn(PathBuf) -> Request, path: &Path) -> Result<PathBuf, PathError> {
        let found = self.find(kind(path.into()));
        found
            .map(|found| found.local)
            .map_err(|error| PathError(path.into(), error))
    }
}

/// A file cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{}: {}", .0.display(), .1)]
pub struct PathError(pub(crate) PathBuf, pub(crate) Error);

/// The file system of this process.
pub(crate) struct OwnFiles<'a> {
    pub(crate) data: &'a Path,
    /// The target in `--from`.
    pub(crate) backup: Option<Arguments>,
}

impl Host for OwnFiles<'_> {
    fn is_own(&self) -> bool {
        true
    }

    fn request(&self, request: Request) -> io::Result<Option<HostPath>> {
        let secrets = || Secrets::of(self.data, &context::key_paths());
        let found = match request {
            Request::File(path) => Some(path.metadata().and_then(|_| absolute(path))?),
            Request::Directory(path) if path.is_dir() => Some(path.canonicalize()?),
            Request::Directory(_) => return Err(ErrorKind::NotADirectory.into()),
            Request::NewDirectory(path) => Some(absolute(path)?),
            Request::ProjectFile { compose, path } => {
                servers::project_file(&absolute(compose)?, &path, &secrets())
                    .map_err(Error::other)?
            }
            Request::CheckFolder(path) => {
                secrets().check(&path).map(|_| None).map_err(Error::other)?
            }
            Request::Stage(wanted) => {
                let target = self.backup.as_ref().ok_or(ErrorKind::PermissionDenied)?;
                let socket = connect_for_backup(self.data).map_err(Error::other)?;
                stage_from(target, &wanted, socket).map_err(Error::other)?;
                None
            }
        };
        Ok(found.map(|local| HostPath {
            name: local.clone(),
            local,
        }))
    }
}
