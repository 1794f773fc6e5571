//! The directory of a Compose file. It may come from an untrusted repository, so its symlinks must
//! not resolve to host files outside it.

use crate::installed::at;
use crate::{Secrets, Server};
use compose::Project;
use container_spec::Source;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// The project paths that the application can access, and where this process can read each.
pub(super) type Directory = BTreeMap<String, PathBuf>;

/// Parses a Compose file. The arguments are as for [`super::Blueprint::of_compose`].
pub(super) fn read(
    file: &Path,
    name: &Path,
    server: &Server,
    site_url: Option<String>,
    find: &dyn Fn(&str) -> io::Result<Option<PathBuf>>,
) -> Result<(Project, Directory), String> {
    let text = File::open(file).and_then(compose_reader::read_text);
    let containers = server.containers.clone().unwrap_or_default();
    let mut variables = server.start.environment.clone();
    server.add_login_variables(&mut variables);
    let mut supplied = Vec::from_iter(server.login_environment().into_keys());
    // An answer can have its only effect in the options of the recipe.
    supplied.extend(server.public_answers().into_keys());
    let input = compose_reader::Input {
        text: text.map_err(at(file))?,
        settings: compose::Settings {
            file_name: name
                .file_name()
                .unwrap_or_default()
                .to_string_lossy()
                .into(),
            application: server.name.clone(),
            mapped_paths: containers.mapped_paths,
            has_shared_network: server.shared_network,
            variables,
            supplied,
        },
        generated: containers.generated,
        site_url,
    };
    let mut files = Directory::new();
    // Records a path that the application can access, if it exists.
    let mut request = |path: &str, is_mounted: bool| {
        // A directory `.env` is usually a virtual environment of Python.
        let found = find(path)?.filter(|found| is_mounted || path != ".env" || !found.is_dir());
        files.extend(found.clone().map(|found| (path.to_owned(), found)));
        io::Result::Ok(found)
    };
    let project = compose_reader::parse(&input, |path| {
        request(path, false)?.map(File::open).transpose()
    });
    let mut project = project.map_err(|error| format!("{}:\n{error}", name.display()))?;
    for path in mounted_paths(&project) {
        request(path, true).map_err(|error| error.to_string())?;
    }
    for (path, found) in &files {
        if is_writable(&project, path) && containers::is_copied_once(found) {
            project.warnings.push(format!(
                "./{path} is large and writable, so only the first installation copies it; mount \
                 it with `:ro` if updates must apply your edits"
            ));
        }
    }
    Ok((project, files))
}

fn is_writable(project: &Project, path: &str) -> bool {
    let source = Source::Project(path.into());
    let mut mounts = project.containers.values().flat_map(|one| &one.mounts);
    mounts.any(|mount| mount.source == source && !mount.is_read_only)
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

/// The canonical path of an entry beside the Compose file at the absolute path `file`; `None` if it
/// does not exist.
///
/// # Errors
/// It is outside of that directory, or overlaps `secrets`.
pub fn project_file(file: &Path, path: &str, secrets: &Secrets) -> Result<Option<PathBuf>, String> {
    let directory = file.parent().unwrap_or(file);
    let (directory, joined) = (
        directory.canonicalize().map_err(at(directory))?,
        directory.join(path),
    );
    // The job does not see the host's files, so a link to one of them has no target there.
    let is_dangling = |part: &Path| part.is_symlink() && !part.exists();
    if secrets.is_upload(file) && joined.ancestors().any(is_dangling) {
        return Err(leads_outside(path));
    }
    match joined.canonicalize() {
        Ok(found) if found.starts_with(directory) => {
            secrets.check_project_file(&found).map(|()| Some(found))
        }
        Ok(_) => Err(leads_outside(path)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(at(&joined)(error)),
    }
}

fn leads_outside(path: &str) -> String {
    format!("{path:?} is a link to something outside of the Compose file's directory")
}

/// Copies everything that the containers mount into the server's root filesystem.
pub(super) fn copy_files(
    project: &Project,
    directory: &Directory,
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
        directory.get(path).cloned().map_or(Ok(()), copy)?;
    }
    // Files such as `.env`, so that the project can be read again from this copy.
    for (path, source) in directory.iter().filter(|(_, source)| source.is_file()) {
        if crate::KeptSources(tree.into()).project_file(path).is_none() {
            let copied = prepare_destination(&copies, path)
                .and_then(|to| file_trees::copy(source, &to, server.owners()));
            copied.map_err(at(source))?;
        }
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
