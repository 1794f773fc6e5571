//! Compares two versions of a server, to decide what an update must restart. Anything that cannot
//! be read counts as changed.

use crate::{KeptSources, Server};
use container_spec::{Mount, Source};
use containers::{Application, Installed, START_FILE, Start};
use server_init::CONTROL_DIR;
use std::collections::BTreeSet;
use std::fs::{self, File, Metadata};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

const CHUNK_BYTES: u64 = 1 << 16;

/// What an update changes.
#[derive(Debug, PartialEq, Eq)]
pub enum Difference {
    /// Neither a file nor a setting.
    Nothing,
    /// Only these containers. There are none if, for example, only a comment has changed.
    Containers(BTreeSet<String>),
    /// The whole sandbox. The text continues "because".
    Sandbox(&'static str),
}

/// A version with its files.
pub struct Version<'a> {
    /// Its definition.
    pub server: &'a Server,
    /// Its tree.
    pub files: KeptSources,
}

impl Version<'_> {
    /// The difference from this version to `new`, apart from the access key.
    pub fn difference(&self, new: &Self) -> Difference {
        let settings = new.server.in_sandbox_of(self.server);
        if without_sources(&settings) != without_sources(self.server) {
            return Difference::Sandbox("its rights, limits, ports or containers change");
        }
        let has_same_settings = settings == *self.server;
        let applications = self
            .server
            .container_names()
            .and_then(|_| self.files.application().zip(new.files.application()));
        let Some((before, after)) = applications else {
            return match has_same_settings && self.has_same_program(new) {
                true => Difference::Nothing,
                false => Difference::Sandbox("its program changes"),
            };
        };
        let mut changed = BTreeSet::new();
        for ((name, one), next) in before.containers.iter().zip(after.containers.values()) {
            let [a, b] = [one, next]
                .map(|Installed { container: it, .. }| (&it.hostname, &it.aliases, &it.networks));
            if a != b {
                return Difference::Sandbox("its host names change");
            }
            if !self.has_same_container(one, new, next) {
                changed.insert(name.clone());
            }
        }
        let writable = writable_paths(&before);
        if changed.is_empty()
            && has_same_settings
            && self.has_same_file(new, "")
            && is_same(self.files.compose_file(), new.files.compose_file(), &[])
        {
            Difference::Nothing
        } else if changed.len() == after.containers.len() {
            Difference::Sandbox("all its containers change")
        } else if !self.server.has_separate_networks() {
            Difference::Sandbox("its containers share one network")
        } else if writable != writable_paths(&after)
            || !writable.iter().all(|path| self.has_same_file(new, path))
            || needs_nested_directory(&before, &after, &self.files, &new.files)
        {
            Difference::Sandbox("files change that its containers can write")
        } else {
            Difference::Containers(changed)
        }
    }

    fn has_same_container(&self, one: &Installed, new: &Self, next: &Installed) -> bool {
        let (image, revision) = (one.image, one.revision);
        *one == Installed {
            image,
            revision,
            ..next.clone()
        } && one
            .container
            .mounts
            .iter()
            .filter_map(project_path)
            .all(|path| self.has_same_file(new, path))
            && is_same(
                self.files.image_directory(one),
                new.files.image_directory(next),
                &[],
            )
    }

    fn has_same_file(&self, new: &Self, path: &str) -> bool {
        is_same(
            self.files.project_file(path),
            new.files.project_file(path),
            &[],
        )
    }

    fn has_same_program(&self, new: &Self) -> bool {
        let name = START_FILE.trim_start_matches('/');
        let start = |one: &Self| {
            let bytes = fs::read(one.files.find("", name.as_ref())?).ok()?;
            let mut start: Start = serde_json::from_slice(&bytes).ok()?;
            for (variable, _) in one.server.s3_environment() {
                start.environment.remove(&variable);
            }
            Some(start)
        };
        start(self).is_some_and(|own| Some(own) == start(new))
            && is_same(
                Some(self.files.0.clone()),
                Some(new.files.0.clone()),
                &[name, CONTROL_DIR],
            )
    }
}

impl Server {
    /// These settings with the version, the key and the volume deployment of `running`.
    pub fn in_sandbox_of(&self, running: &Self) -> Self {
        let mut server = Self {
            version: running.version,
            key: running.key.clone(),
            files_hash: running.files_hash.clone(),
            stored_images: running.stored_images.clone(),
            kept_version: running.kept_version.clone(),
            partial_update: running.partial_update,
            ..self.clone()
        };
        server.run_state.generation = running.run_state.generation;
        if let (Some(own), Some(other)) = (&mut server.volume, running.volume) {
            (own.serial, own.deployment, own.restore_from) =
                (other.serial, other.deployment, other.restore_from);
        }
        server
    }
}

/// Clears the settings that take effect only through the definitions of the containers.
fn without_sources(server: &Server) -> Server {
    let mut server = server.clone();
    server.sources.clear();
    server.archives_digest = None;
    server.recipe = None;
    server.start.environment.clear();
    if let Some(all) = &mut server.containers {
        all.generated.clear();
        all.files.clear();
        all.mapped_paths.clear();
        (all.drops_capabilities, all.has_extended_policy) = (false, false);
    }
    server
}

fn mounts(application: &Application) -> impl Iterator<Item = &Mount> {
    application.definitions().flat_map(|(_, one)| &one.mounts)
}

fn project_path(mount: &Mount) -> Option<&str> {
    match &mount.source {
        Source::Project(path) => Some(path),
        _ => None,
    }
}

fn writable_paths(application: &Application) -> BTreeSet<&str> {
    mounts(application)
        .filter(|mount| !mount.is_read_only)
        .filter_map(project_path)
        .collect()
}

/// Whether a new mount needs a directory that a running container could redirect with a link.
fn needs_nested_directory(
    before: &Application,
    after: &Application,
    old_files: &KeptSources,
    files: &KeptSources,
) -> bool {
    let is_added = |new: &Mount| !mounts(before).any(|old| old.source == new.source);
    mounts(after).any(|new| match &new.source {
        Source::Project(path) => files.project_file(path).is_none() && (is_added(new) || old_files.project_file(path).is_some()),
        Source::Volume(name) => is_added(new) && mounts(before).any(|old| matches!(&old.source, Source::Volume(outer) if Path::new(name).starts_with(outer))),
        Source::Cache(_) => is_added(new),
        Source::Folder | Source::Memory(_) => false,
    })
}

fn is_same(one: Option<PathBuf>, other: Option<PathBuf>, ignored: &[&str]) -> bool {
    match (one, other) {
        (Some(one), Some(other)) => is_same_tree(&one, &other, ignored).unwrap_or(false),
        (one, other) => one == other,
    }
}

/// Compares all but the times, and the `ignored` entries of the root. Follows no link.
fn is_same_tree(one: &Path, other: &Path, ignored: &[&str]) -> io::Result<bool> {
    let mut pending = vec![(one.to_owned(), other.to_owned(), ignored)];
    while let Some((one, other, ignored)) = pending.pop() {
        let found = one.symlink_metadata()?;
        if attributes(&found) != attributes(&other.symlink_metadata()?)
            || found.is_symlink() && one.read_link()? != other.read_link()?
            || found.is_file() && !has_same_content(&one, &other)?
        {
            return Ok(false);
        }
        if found.is_dir() {
            let mut names = BTreeSet::new();
            for entry in one.read_dir()?.chain(other.read_dir()?) {
                names.insert(PathBuf::from(entry?.file_name()));
            }
            names.retain(|name| !ignored.iter().any(|one| name == Path::new(one)));
            pending.extend(
                names
                    .iter()
                    .map(|name| (one.join(name), other.join(name), &[][..])),
            );
        }
    }
    Ok(true)
}

/// The type, the mode, and the owners within their range of ids, which [`file_trees::copy`] keeps.
fn attributes(found: &Metadata) -> (u32, u16, u16) {
    (found.mode(), found.uid() as u16, found.gid() as u16)
}

fn has_same_content(one: &Path, other: &Path) -> io::Result<bool> {
    let (one, other) = (File::open(one)?, File::open(other)?);
    let next = |file: &File| {
        let mut chunk = Vec::with_capacity(CHUNK_BYTES as usize);
        file.take(CHUNK_BYTES)
            .read_to_end(&mut chunk)
            .map(|_| chunk)
    };
    loop {
        match next(&one)? {
            chunk if chunk != next(&other)? => return Ok(false),
            chunk if chunk.is_empty() => return Ok(true),
            _ => {}
        }
    }
}
