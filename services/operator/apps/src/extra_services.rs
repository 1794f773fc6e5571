//! Services that are not built in. Their manifests are checked together with the built-in ones,
//! before a process starts or a file is written.

use crate::static_program;
use manifests::{BuiltIn, Manifest, ManifestError, Policy};
use std::fs::File;
use std::path::{Path, PathBuf};

/// The maximum number of services besides the built-in ones. The orchestrator gets all their
/// programs in its start message, together with two edges, the static program, two directories and
/// at most four cgroup directories.
const EXTRA_SERVICES_MAX: usize = protocol::channel::DESCRIPTORS_MAX - 9;
/// The maximum total size of the manifests of those services. The manifests travel in the same
/// start message.
const EXTRA_MANIFESTS_BYTES_MAX: usize = protocol::wire::MESSAGE_BYTES_MAX / 2;

/// A service that is not built in.
#[derive(Clone)]
pub struct Service {
    /// The name in its manifest.
    pub name: String,
    /// The path of its manifest.
    pub file: String,
    /// The text of its manifest.
    pub manifest: String,
    /// The path of its program; `None` for an installed server, and on an appliance.
    pub program: Option<PathBuf>,
}

impl Service {
    /// The path of its own program.
    pub fn path(&self) -> Result<&Path, String> {
        self.program
            .as_deref()
            .ok_or_else(|| format!("{}: `program` is missing", self.file))
    }

    /// Opens the service's program, and checks that it is statically linked.
    pub fn open(&self) -> Result<File, String> {
        let path = self.path()?;
        let context = |what: String| format!("{}: {what}", path.display());
        let opened = File::open(path).map_err(|error| context(error.to_string()))?;
        if static_program::is_dynamically_linked(&opened) {
            let what = "dynamically linked; the sandbox has no libraries, so link it statically, or use `trousseau install`";
            return Err(context(what.into()));
        }
        Ok(opened)
    }
}

/// Reads the manifests of `--service`. Returns the services, and the policy of all manifests
/// together.
pub fn read(built_in: BuiltIn<'_>, paths: &[PathBuf]) -> Result<(Vec<Service>, Policy), String> {
    let services = read_files(paths)?;
    check_sizes(&services).map_err(|why| format!("--service: {why}"))?;
    let policy = policy_with(built_in, &services).map_err(|error| error.to_string())?;
    Ok((services, policy))
}

/// Reads and checks each manifest in isolation.
fn read_files(paths: &[PathBuf]) -> Result<Vec<Service>, String> {
    paths.iter().map(|path| read_file(path)).collect()
}

/// The services of installed servers.
pub(crate) fn from_servers(
    all: &[servers::Server],
    secrets: &servers::Secrets,
) -> Result<Vec<Service>, String> {
    let service = |(name, manifest)| Service {
        file: format!("server {name}"),
        name,
        manifest,
        program: None,
    };
    Ok(servers::manifests(all, secrets)?
        .into_iter()
        .map(service)
        .collect())
}

/// The combined policy of the built-in manifests and `services`.
pub fn policy_with(built_in: BuiltIn<'_>, services: &[Service]) -> Result<Policy, ManifestError> {
    let extra = services.iter();
    let extra = extra.map(|service| (service.file.as_str(), service.manifest.as_str()));
    Policy::with_guests(built_in, extra)
}

/// Checks that all `services` fit into one start message.
pub(crate) fn check_sizes(services: &[Service]) -> Result<(), String> {
    let (count, count_max) = (services.len(), EXTRA_SERVICES_MAX);
    if count > count_max {
        return Err(format!(
            "{count} manifests, but at most {count_max} are allowed"
        ));
    }
    let texts = services.iter();
    let bytes: usize = texts
        .map(|service| service.file.len() + service.manifest.len())
        .sum();
    match EXTRA_MANIFESTS_BYTES_MAX {
        max if bytes > max => Err(format!(
            "the manifests have {bytes} bytes, but at most {max} are allowed"
        )),
        _ => Ok(()),
    }
}

/// Reads and checks one manifest.
pub(crate) fn read_file(path: &Path) -> Result<Service, String> {
    parse(path, node_client::text_file::read(path)?)
}

/// Checks the `text` of the manifest at `path`.
pub(crate) fn parse(path: &Path, text: String) -> Result<Service, String> {
    let file = path.display().to_string();
    let manifest = Manifest::parse(&file, &text).map_err(|error| error.to_string())?;
    let program = manifest
        .program
        .ok_or_else(|| format!("{file}: `program` is missing"))?;
    let Some(profile) = sandbox_profiles::profile(&manifest.profile) else {
        let known: Vec<&str> = sandbox_profiles::profiles()
            .map(|profile| profile.name)
            .collect();
        return Err(format!(
            "{file}: unknown profile {:?}; the profiles are {}",
            manifest.profile,
            known.join(", ")
        ));
    };
    let invalid: Vec<_> = manifest
        .denied_calls
        .iter()
        .filter(|call| profile.deniable(call).is_none())
        .collect();
    if !invalid.is_empty() {
        return Err(format!(
            "{file}: denied_calls {invalid:?}: the profile does not allow these, or every start needs them"
        ));
    }
    Ok(Service {
        name: manifest.name,
        program: Some(path.parent().unwrap_or(Path::new(".")).join(program)),
        file,
        manifest: text,
    })
}
