//! The files of one application in the directory.

use super::Entry;
use crate::format::{APPS, DEFAULT_SOURCE};
use crate::{Result, at};
use app_commands::recipe::Recipe;
use servers::{Blueprint, ProjectEntry, ProjectFiles, Server};
use std::collections::BTreeSet;
use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Component, Path, PathBuf};
use tempfile::TempDir;

/// The mode of a secret file, which a container reads as any of its users.
const SECRET_MODE: u32 = 0o644;

#[derive(Default)]
pub(super) struct Project {
    directory: PathBuf,
    /// The name of its Compose file.
    compose: Option<String>,
    /// An image in a registry.
    reference: Option<String>,
    archives: Vec<String>,
    /// `None` unless all archives are there.
    pub(super) archives_digest: Option<String>,
    /// A private copy of the directory with the secret files, if there are any, or of its recipe.
    pub(super) copy: Option<TempDir>,
    has_recipe: bool,
}

impl Project {
    pub(super) fn open(entry: Entry<'_>) -> Result<Self> {
        let directory = entry.directory.path.join(APPS).join(entry.name);
        let mut project = Self {
            directory,
            ..Self::default()
        };
        let mut sources = entry.app.sources.clone().unwrap_or_default();
        if let Some(recipe) = entry.recipe() {
            (project.copy, project.has_recipe) = (Some(copy_recipe(entry, recipe)?), true);
        }
        if project.has_recipe || entry.app.sources.is_none() {
            sources.insert(0, DEFAULT_SOURCE.into());
        }
        let expected = || {
            entry.mistake(
                "sources",
                format!(
                    "expected an image, or names of files in {APPS}/{} with any Compose file first",
                    entry.name
                ),
            )
        };
        sources.first().ok_or_else(expected)?;
        for (position, source) in sources.into_iter().enumerate() {
            match (position, apps::is_compose_file(source.as_ref())) {
                (0, _) if apps::is_image_name(&source) => project.reference = Some(source),
                _ if source.contains('/') => return Err(expected()),
                (0, true) => project.compose = Some(source),
                (_, true) => return Err(expected()),
                (_, false) => project.archives.push(source),
            }
        }
        if let Some(file) = project.compose_file().filter(|file| !file.is_file()) {
            return Err(entry.mistake("sources", format!("{} is missing", file.display())));
        }
        if !project.archives.is_empty() && project.missing_archive().is_none() {
            let digests = project
                .archive_paths()
                .map(|path| servers::file_digest(&path).map_err(at(&path)));
            let digests = digests.collect::<Result<String>>()?;
            project.archives_digest = Some(blake3::hash(digests.as_bytes()).to_string());
        }
        if !entry.app.files.is_empty() {
            project.copy = Some(project.copy_with_secrets(entry)?);
        }
        Ok(project)
    }

    fn copy_with_secrets(&self, entry: Entry<'_>) -> Result<TempDir> {
        let copy = self.copy_without_archives().map_err(at(&self.directory))?;
        for (name, secret) in &entry.app.files {
            let (keys, path) = (["app", entry.name, "files", name], copy.path().join(name));
            if !is_below(copy.path(), name.as_ref()) || path.exists() || self.compose.is_none() {
                return Err(entry.directory.mistake(
                    &keys,
                    "expected a path beside the Compose file that does not exist",
                ));
            }
            let current = || entry.current?.files.0.get(Path::new(name))?.content();
            let content = entry.directory.secrets.bytes(secret).or_else(current);
            let content = content.ok_or_else(|| entry.directory.missing_secret(&keys, secret))?;
            write_file(&path, &content, SECRET_MODE).map_err(at(&path))?;
        }
        Ok(copy)
    }

    fn copy_without_archives(&self) -> io::Result<TempDir> {
        let copy = private_directory()?;
        for file in self.directory.read_dir()? {
            let file = file?;
            if self.archive_paths().all(|archive| archive != file.path()) {
                file_trees::copy(
                    &file.path(),
                    &copy.path().join(file.file_name()),
                    file_trees::Owners::Ignored,
                )?;
            }
        }
        Ok(copy)
    }

    pub(super) fn source_names(&self) -> Vec<String> {
        self.compose
            .iter()
            .chain(&self.reference)
            .chain(&self.archives)
            .cloned()
            .collect()
    }

    /// The sources for `app install`. The installed copy stands in for unchanged images.
    pub(super) fn arguments(&self, has_new_sources: bool) -> Vec<String> {
        let needs_archives = has_new_sources || self.has_compose_file();
        let archives = self
            .archive_paths()
            .filter(|path| needs_archives && path.exists());
        let files = self
            .compose_file()
            .filter(|_| !self.has_recipe)
            .into_iter()
            .chain(archives);
        let reference = self.reference.clone().filter(|_| has_new_sources);
        reference
            .into_iter()
            .chain(files.map(|path| path.display().to_string()))
            .collect()
    }

    pub(super) fn has_compose_file(&self) -> bool {
        self.compose.is_some()
    }

    fn compose_file(&self) -> Option<PathBuf> {
        let directory = self
            .copy
            .as_ref()
            .map_or(self.directory.as_path(), TempDir::path);
        Some(directory.join(self.compose.as_ref()?))
    }

    fn archive_paths(&self) -> impl Iterator<Item = PathBuf> {
        self.archives.iter().map(|name| self.directory.join(name))
    }

    pub(super) fn missing_archive(&self) -> Option<PathBuf> {
        self.archive_paths().find(|path| !path.exists())
    }

    /// A missing archive counts as an image, which accepts the most options.
    pub(super) fn has_image(&self, entry: Entry<'_>) -> Result<bool> {
        if self.compose.is_some() || self.reference.is_some() || self.missing_archive().is_some() {
            return Ok(true);
        }
        let contents = unpacker::describe(&Vec::from_iter(self.archive_paths()));
        Ok(contents
            .map_err(|why| entry.mistake("sources", why))?
            .iter()
            .any(|one| one.image_names.is_some()))
    }

    pub(super) fn blueprint(&self, server: &mut Server) -> Result<Option<Blueprint>> {
        let Some((file, name)) = self.compose_file().zip(self.compose.as_ref()) else {
            return Ok(None);
        };
        let find = |path: &str| find_beside(&file, path).map_err(io::Error::other);
        let site_url = server
            .sites
            .first()
            .map(|site| format!("https://{}", site.name));
        Ok(Some(Blueprint::of_compose(
            &file,
            &self.directory.join(name),
            server,
            site_url,
            &find,
        )?))
    }

    pub(super) fn files(&self, server: &Server) -> Result<ProjectFiles> {
        let list = |file: PathBuf| {
            ProjectFiles::list(server, &file, |path| find_beside(&file, path).ok()?)
        };
        Ok(self
            .compose_file()
            .map(list)
            .transpose()
            .map_err(at(&self.directory))?
            .unwrap_or_default())
    }
}

impl Entry<'_> {
    /// Compares what Git keeps: no empty directory, and of the mode only whether it is executable.
    pub(super) fn file_changes(self, new: &ProjectFiles) -> Vec<String> {
        let Some(old) = self.current.map(|one| &one.files) else {
            return Vec::new();
        };
        let change = |path: &PathBuf| {
            let name = path.display().to_string();
            let [old, new] = [old, new].map(|files| match files.0.get(path)? {
                ProjectEntry::Directory => None,
                ProjectEntry::Link(target) => Some((target.display().to_string(), false)),
                ProjectEntry::File { digest, mode, .. } => Some((
                    digest.clone(),
                    mode & 0o100 != 0 && !self.app.files.contains_key(&name),
                )),
            });
            match (old, new) {
                (old, new) if old == new => None,
                (None, _) => Some(format!("{name}: added")),
                (_, None) => Some(format!("{name}: removed")),
                _ => Some(format!("{name}: changed")),
            }
        };
        BTreeSet::from_iter(old.0.keys().chain(new.0.keys()))
            .into_iter()
            .filter_map(change)
            .collect()
    }
}

fn private_directory() -> io::Result<TempDir> {
    let mut builder = tempfile::Builder::new();
    builder
        .prefix("trousseau-")
        .permissions(Permissions::from_mode(0o700));
    // An interrupted command leaves the copy, so prefer a directory in memory.
    let copy = std::env::var_os("XDG_RUNTIME_DIR").and_then(|path| builder.tempdir_in(path).ok());
    copy.map_or_else(|| builder.tempdir(), Ok)
}

fn copy_recipe(entry: Entry<'_>, recipe: &Recipe) -> Result<TempDir> {
    if !entry.app.files.is_empty() {
        return Err(entry.mistake("files", "a recipe takes its secrets from `env`"));
    }
    let copy = private_directory().map_err(at(&std::env::temp_dir()))?;
    apps::recipes::write(recipe, copy.path()).map_err(|why| entry.mistake("recipe", why))?;
    Ok(copy)
}

fn find_beside(compose: &Path, path: &str) -> Result<Option<PathBuf>, String> {
    servers::project_file(compose, path, &servers::Secrets::of_host())
}

/// Whether a path stays inside the directory to which it is relative.
pub(crate) fn is_below(directory: &Path, path: &Path) -> bool {
    path.components()
        .all(|part| matches!(part, Component::Normal(_)))
        && !path
            .ancestors()
            .any(|part| directory.join(part).is_symlink())
}

/// Creates a file and its directories. It replaces nothing.
pub(crate) fn write_file(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    let mut file = File::options()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(path)?;
    file.set_permissions(Permissions::from_mode(mode))?;
    file.write_all(content)
}
