//! The services that commands have added to a node: a manifest and a program each, below the data
//! directory. Every start of the node runs them.
//!
//! `services.d/NAME.toml` is the manifest as its author wrote it, `services.d/NAME` the program.
//! Service names cannot contain a dot, so this directory never collides with a service's data
//! directory.

use crate::extra_services::{self, Error, Service};
use crate::host::PathError;
use manifests::{BuiltIn, ManifestError, Policy};
use servers::{Secrets, replace};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, File, Permissions};
use std::io::{ErrorKind, Result as IoResult};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

const DIRECTORY: &str = "services.d";
const MANIFEST: &str = "toml";
/// A subdirectory with uncommitted versions, which run instead of the stored ones.
const TRIAL: &str = ".trial";

/// The added services of one node.
pub struct StoredServices {
    directory: PathBuf,
    data: PathBuf,
    /// Files of the node outside of its data directory that no server may read.
    secret_files: Vec<PathBuf>,
}

impl StoredServices {
    /// The stored services of the node with this data directory.
    pub fn of(data: &Path) -> Self {
        Self {
            directory: data.join(DIRECTORY),
            data: data.into(),
            secret_files: Vec::new(),
        }
    }

    /// Sets additional files that no server may read.
    pub fn with_secret_files(self, secret_files: Vec<PathBuf>) -> Self {
        Self {
            secret_files,
            ..self
        }
    }

    /// The paths of the stored manifests, sorted by name.
    fn manifests(&self) -> Vec<PathBuf> {
        let entries = fs::read_dir(&self.directory).into_iter().flatten();
        let paths = entries.filter_map(|entry| Some(entry.ok()?.path()));
        let is_manifest = |path: &PathBuf| path.extension().is_some_and(|end| end == MANIFEST);
        let mut paths: Vec<PathBuf> = paths.filter(is_manifest).collect();
        paths.sort();
        paths
    }

    /// Reads the stored services, with a warning for each unreadable one.
    pub(crate) fn read_custom_services(&self) -> (Vec<Service>, Vec<String>) {
        let (mut services, mut warnings) = (Vec::new(), Vec::new());
        let (trial, mut paths) = (self.trial(), BTreeMap::new());
        for source in [self, &trial] {
            for path in source.manifests() {
                paths.insert(path.file_name().map(OsString::from), (source, path));
            }
        }
        for (source, path) in paths.into_values() {
            match source.load(&path) {
                Ok(service) => services.push(service),
                Err(why) => warnings.push(skip_warning(&name_of(&path), &why.to_string())),
            }
        }
        (services, warnings)
    }

    /// Like [`Self::read_custom_services`], but includes the installed servers.
    pub(crate) fn read(&self) -> (Vec<Service>, Vec<String>) {
        let (mut services, mut warnings) = self.read_custom_services();
        services.extend(crate::old_stores::service(&self.data, &mut warnings));
        let secrets = Secrets::of(&self.data, &self.secret_files);
        let (installed, errors) = servers::Catalog(&self.data).readable();
        warnings.extend(
            errors
                .iter()
                .map(|why| format!("an application was not started: {why}")),
        );
        match extra_services::from_servers(&installed, &secrets) {
            Ok(servers) => services.extend(servers),
            Err(why) => warnings.push(format!("cannot start the installed applications: {why}")),
        }
        (services, warnings)
    }

    fn load(&self, path: &Path) -> Result<Service, Error> {
        let mut service = extra_services::read_file(path)?;
        service.program = Some(self.program(&service.name));
        service.open()?;
        Ok(service)
    }

    /// Adds the stored services to `services` and `policy`. A conflicting service is skipped with a
    /// warning, so that the node still starts.
    pub fn merge_into(
        &self,
        built_in: BuiltIn<'_>,
        services: &mut Vec<Service>,
        policy: &mut Policy,
    ) -> Vec<String> {
        let (stored, warnings) = self.read();
        [warnings, Self::merge(stored, built_in, services, policy)].concat()
    }

    /// The services and applications of the node in `data`, or of the selected context.
    pub fn fetch(data: &Path) -> IoResult<Vec<Service>> {
        match node_client::context::is_selected() {
            true => node_client::context::ask(&ssh_tunnel::Target::Manifests),
            false => Ok(Self::of(data).read().0),
        }
    }

    /// Like [`Self::merge_into`], for services that have been read.
    pub fn merge(
        mut stored: Vec<Service>,
        built_in: BuiltIn<'_>,
        services: &mut Vec<Service>,
        policy: &mut Policy,
    ) -> Vec<String> {
        let mut warnings = Vec::new();
        while !stored.is_empty() {
            let all: Vec<Service> = services.iter().chain(&stored).cloned().collect();
            let invalid = match extra_services::check_sizes(&all) {
                Err(why) => stored.pop().map(|last| vec![(last.name, why.into())]),
                Ok(()) => match extra_services::policy_with(built_in, &all) {
                    Ok(combined) => {
                        (*services, *policy) = (all, combined);
                        break;
                    }
                    Err(error) => Some(take_invalid(&mut stored, &error)),
                },
            };
            let invalid = invalid.into_iter().flatten();
            warnings.extend(invalid.map(|(name, why)| skip_warning(&name, &why)));
        }
        warnings
    }

    /// Stores a service, replacing an earlier one of the same name.
    pub(crate) fn store(&self, service: &Service) -> Result<(), Error> {
        let program = service.path()?;
        let store = || -> IoResult<()> {
            self.create()?;
            // Write the program first: a manifest without its program would be a service that
            // cannot start.
            replace(&self.program(&service.name), |new| {
                let (mut from, mut to) = (File::open(program)?, File::create(new)?);
                // The job's profile refuses the setuid and setgid bits.
                let mode = from.metadata()?.permissions().mode() & 0o777;
                to.set_permissions(Permissions::from_mode(mode))?;
                std::io::copy(&mut from, &mut to).map(drop)
            })?;
            replace(&self.manifest(&service.name), |new| {
                fs::write(new, &service.manifest)
            })?;
            self.sync()
        };
        store().map_err(|error| self.context(error))
    }

    /// The uncommitted versions. Only the holder of the installer's lock may store one.
    pub(crate) fn trial(&self) -> Self {
        Self {
            directory: self.directory.join(TRIAL),
            ..Self::of(&self.data)
        }
    }

    pub(crate) fn has_trial(&self) -> bool {
        self.trial().directory.exists()
    }

    /// Returns to the stored versions at the next reload.
    pub(crate) fn end_trial(&self) -> Result<(), Error> {
        file_trees::remove(&self.trial().directory).map_err(|error| self.context(error))
    }

    /// The file with the cluster's definition that this node has last accepted.
    pub(crate) fn definition(&self, name: &str) -> PathBuf {
        self.directory.join(format!("{name}.json"))
    }

    pub(crate) fn store_definition(&self, name: &str, json: &[u8]) -> Result<(), Error> {
        self.create()
            .and_then(|()| replace(&self.definition(name), |new| fs::write(new, json)))
            .map_err(|error| self.context(error))
    }

    fn create(&self) -> IoResult<()> {
        fs::create_dir_all(&self.directory)?;
        fs::set_permissions(&self.directory, Permissions::from_mode(0o700))
    }

    /// Whether there is a service of this name, readable or not.
    pub(crate) fn has(&self, name: &str) -> bool {
        self.manifests().iter().any(|path| name_of(path) == name)
    }

    /// Removes a [stored](Self::has) service.
    pub(crate) fn remove(&self, name: &str) -> Result<(), Error> {
        for path in [self.manifest(name), self.program(name)] {
            match fs::remove_file(path) {
                Err(error) if error.kind() != ErrorKind::NotFound => {
                    return Err(self.context(error));
                }
                _ => {}
            }
        }
        self.sync().map_err(|error| self.context(error))
    }

    /// Syncs the directory and its parent, so that the directory entries are durable.
    fn sync(&self) -> IoResult<()> {
        File::open(&self.directory)?.sync_all()?;
        File::open(self.directory.join(".."))?.sync_all()
    }

    pub(crate) fn manifest(&self, name: &str) -> PathBuf {
        self.directory.join(format!("{name}.{MANIFEST}"))
    }

    pub(crate) fn program(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    fn context(&self, error: std::io::Error) -> Error {
        PathError(self.directory.clone(), error).into()
    }
}

/// Removes the services whose manifests are invalid, and returns each name with the reason. If the
/// errors are reported in other manifests, removes all stored services.
fn take_invalid(stored: &mut Vec<Service>, error: &ManifestError) -> Vec<(String, String)> {
    let errors_of = |service: &Service| {
        let diagnostics = error.diagnostics.iter();
        let own = diagnostics.filter(|error| error.file == service.file);
        own.map(|error| error.what.clone()).collect::<Vec<_>>()
    };
    let has_errors = |service: &Service| !errors_of(service).is_empty();
    let has_invalid_stored = stored.iter().any(has_errors);
    let invalid = stored.extract_if(.., |service| !has_invalid_stored || has_errors(service));
    invalid
        .map(|service| {
            let why = match has_invalid_stored {
                true => errors_of(&service).join("; "),
                false => error.to_string(),
            };
            (service.name, why)
        })
        .collect()
}

fn name_of(manifest: &Path) -> String {
    let name = manifest.file_stem().unwrap_or_default();
    name.to_string_lossy().into_owned()
}

fn skip_warning(name: &str, why: &str) -> String {
    format!(
        "service {name} was not started: {why}; remove it with `trousseau service stop {name}`, or with `app uninstall` if it is an application"
    )
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
    use super::*;

    fn service(directory: &Path, name: &str, rank: u8, more: &str) -> Service {
        let file = directory.join(format!("{name}.toml"));
        let manifest = format!(
            "name = {name:?}\nabout = \"x\"\nrank = {rank}\nprofile = \"guest\"\nprogram = \"p\"\n{more}\n\
             [limits]\nmemory_mb = 1\nprocesses = 1\nopen_files = 16\n"
        );
        fs::write(&file, manifest).unwrap();
        fs::write(directory.join("p"), "").unwrap();
        extra_services::read_file(&file).unwrap()
    }

    fn names(services: &[Service]) -> Vec<&str> {
        services.iter().map(|service| &*service.name).collect()
    }

    #[test]
    fn stored_service_runs_until_it_is_removed() {
        let (data, own) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let stored = StoredServices::of(data.path());
        assert_eq!(stored.read().0.len(), 0, "no directory yet");
        stored.store(&service(own.path(), "one", 100, "")).unwrap();
        stored.store(&service(own.path(), "one", 101, "")).unwrap();
        let (services, warnings) = stored.read();
        assert_eq!((names(&services), warnings.len()), (vec!["one"], 0));
        assert!(services[0].manifest.contains("rank = 101"), "the newer one");
        assert!(stored.has("one") && !stored.has("other") && !stored.has("../services.d/one"));
        stored.remove("one").unwrap();
        assert!(!stored.has("one"));
        assert_eq!(
            fs::read_dir(data.path().join(DIRECTORY)).unwrap().count(),
            0
        );
    }

    #[test]
    fn conflicting_services_do_not_prevent_the_start() {
        let (data, own) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let stored = StoredServices::of(data.path());
        for (name, rank) in [("good", 100), ("taken", 150)] {
            stored.store(&service(own.path(), name, rank, "")).unwrap();
        }
        fs::write(data.path().join(DIRECTORY).join("torn.toml"), "name =").unwrap();
        let mut services = vec![service(own.path(), "given", 150, "")];
        let mut policy = extra_services::policy_with(&[], &services).unwrap();
        let warnings = stored.merge_into(&[], &mut services, &mut policy);
        assert_eq!(names(&services), ["given", "good"]);
        assert!(policy.get("good").is_some() && policy.get("taken").is_none());
        let about = |name: &str| {
            warnings
                .iter()
                .any(|one| one.contains(&format!("service {name} ")))
        };
        assert!(
            about("taken") && about("torn") && !about("good"),
            "{warnings:?}"
        );
    }
}
