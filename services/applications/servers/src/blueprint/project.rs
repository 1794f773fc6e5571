//! The directory of a Compose file. It may come from an untrusted repository, so its symlinks must
//! not resolve to host files outside it.

use crate::installed::at;
use crate::{Secrets, Server};
use compose::{FILE_BYTES_MAX, Project};
use container_spec::Source;
use ring::rand::{SecureRandom, SystemRandom};
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::fs::{self, File, Permissions};
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

struct ProjectContext<'a> {
    directory: &'a Path,
    server: &'a Server,
    site_url: Option<String>,
    secrets: &'a Secrets,
    /// The paths that were found.
    files: RefCell<BTreeSet<String>>,
    has_random_failed: Cell<bool>,
}

impl ProjectContext<'_> {
    /// Records a path that the application can access, if it exists.
    fn request(&self, path: &str) -> Result<Option<PathBuf>, String> {
        let found = find(self.directory, path)?;
        if let Some(found) = &found {
            self.secrets.check_project_file(found)?;
            self.files.borrow_mut().insert(path.into());
        }
        Ok(found)
    }
}

impl compose::ProjectContext for ProjectContext<'_> {
    fn variable(&self, name: &str) -> Option<String> {
        self.server.start.environment.get(name).cloned()
    }

    fn read(&self, path: &str) -> Result<Option<String>, String> {
        let found = self.request(path)?;
        found.map(|path| read_text(&path)).transpose()
    }

    fn previously_generated(&self, name: &str) -> Option<String> {
        self.server
            .containers
            .as_ref()?
            .generated
            .get(name)
            .cloned()
    }

    fn random(&self, bytes: &mut [u8]) {
        if SystemRandom::new().fill(bytes).is_err() {
            self.has_random_failed.set(true);
        }
    }

    fn site_url(&self) -> Option<String> {
        self.site_url.clone()
    }
}

/// Parses the Compose file at the absolute path `file`. Also returns the project paths that the
/// application can access.
pub(super) fn read(
    file: &Path,
    server: &Server,
    site_url: Option<String>,
    secrets: &Secrets,
) -> Result<(Project, BTreeSet<String>), String> {
    let context = ProjectContext {
        directory: file.parent().unwrap_or(file),
        server,
        site_url,
        secrets,
        files: RefCell::default(),
        has_random_failed: Cell::new(false),
    };
    let project = compose::parse(&read_text(file)?, &context);
    if context.has_random_failed.get() {
        return Err("cannot get random bytes for passwords".into());
    }
    let project = project.map_err(|error| format!("{}:\n{error}", file.display()))?;
    for path in mounted_paths(&project) {
        context.request(path)?;
    }
    Ok((project, context.files.into_inner()))
}

/// Sorted, so that a directory comes before the files in it.
fn mounted_paths(project: &Project) -> BTreeSet<&str> {
    let mounts = project.containers.values().flat_map(|one| &one.mounts);
    let paths = mounts.filter_map(|mount| match &mount.source {
        Source::Project(path) => Some(path.as_str()),
        _ => None,
    });
    paths.collect()
}

/// Reads at most one byte beyond the size limit, so that the parser rejects a truncated file.
fn read_text(path: &Path) -> Result<String, String> {
    let text =
        File::open(path).and_then(|file| io::read_to_string(file.take(FILE_BYTES_MAX as u64 + 1)));
    text.map_err(at(path))
}

/// The canonical path of an entry in `directory`; `None` if it does not exist.
fn find(directory: &Path, path: &str) -> Result<Option<PathBuf>, String> {
    let (directory, joined) = (
        directory.canonicalize().map_err(at(directory))?,
        directory.join(path),
    );
    match joined.canonicalize() {
        Ok(found) if found.starts_with(directory) => Ok(Some(found)),
        Ok(_) => Err(format!(
            "{path:?} is a link to something outside of the Compose file's directory"
        )),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(at(&joined)(error)),
    }
}

/// Copies everything that the containers mount into the server's root filesystem.
pub(super) fn copy_files(
    project: &Project,
    directory: &Path,
    tree: &Path,
    server: &Server,
) -> Result<(), String> {
    let copies = tree.join(containers::PROJECT);
    for path in mounted_paths(project) {
        let copy = |source: PathBuf| {
            let copied = prepare_destination(&copies, path)
                .and_then(|to| file_trees::copy(&source, &to, server.owners()));
            copied.map_err(at(&source))
        };
        find(directory, path)?.map_or(Ok(()), copy)?;
    }
    for (path, text) in &project.inline_files {
        let write = |to: PathBuf| {
            fs::write(&to, text)?;
            // Executable, because some inline files are entry points.
            fs::set_permissions(to, Permissions::from_mode(0o755))
        };
        prepare_destination(&copies, path)
            .and_then(write)
            .map_err(at(path.as_ref()))?;
    }
    Ok(())
}

/// Removes any entry at `path` in `directory`, and creates its parents without following symlinks.
fn prepare_destination(directory: &Path, path: &str) -> io::Result<PathBuf> {
    let mut destination = directory.to_owned();
    for part in Path::new(path) {
        if !destination
            .symlink_metadata()
            .is_ok_and(|found| found.is_dir())
        {
            file_trees::remove(&destination)?;
            fs::create_dir(&destination)?;
        }
        destination.push(part);
    }
    file_trees::remove(&destination).map(|()| destination)
}
