//! Services that are not built in. Their manifests are checked together with the built-in ones,
//! before a process starts or a file is written.

use crate::host::PathError;
use crate::static_program;
use manifests::{BuiltIn, Manifest, ManifestError, Policy};
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::path::{Path, PathBuf};

/// The maximum number of custom services. The orchestrator gets all their
/// programs in its start message, together with two edges, the static program, two directories and
/// at most four cgroup directories.
const EXTRA_SERVICES_MAX: usize = protocol::channel::DESCRIPTORS_MAX - 9;
/// The maximum number of installed servers of a node, including all replicated ones.
/// The limits of `volume-mount` must allow as many volumes.
const SERVERS_MAX: usize = 256;
/// The maximum size of all guests' manifests after packing. They travel in one start message.
const EXTRA_MANIFESTS_BYTES_MAX: usize = protocol::wire::MESSAGE_BYTES_MAX / 2;

/// Why services cannot run. The first field of a variant is usually the path of the manifest.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum Error {
    #[error("{0}")]
    Unreadable(String),
    #[error(transparent)]
    Manifest(#[from] ManifestError),
    #[error(transparent)]
    File(#[from] PathError),
    #[error("{0}: `program` is missing")]
    NoProgram(String),
    #[error("{}: dynamically linked; the sandbox has no libraries, so link it statically, or use `trousseau app install`", .0.display())]
    DynamicallyLinked(PathBuf),
    #[error("{0}: unknown profile {1:?}; the profiles are {all}", all = profile_names())]
    UnknownProfile(String, String),
    #[error("{0}: denied_calls {1:?}: the profile does not allow these, or every start needs them")]
    DeniedCalls(String, Vec<String>),
    #[error("{0} manifests, but at most {EXTRA_SERVICES_MAX} are allowed")]
    TooMany(usize),
    #[error("a node can have at most {SERVERS_MAX} applications, including all replicated ones")]
    TooManyServers,
    #[error(
        "the manifests have {0} bytes, but at most {EXTRA_MANIFESTS_BYTES_MAX} are allowed after compression"
    )]
    TooLarge(usize),
    #[error("--service: {0}")]
    InOption(Box<Self>),
    #[error("{0}")]
    Servers(String),
}

impl From<Error> for String {
    fn from(error: Error) -> Self {
        error.to_string()
    }
}

/// A service that is not built in.
#[derive(Clone, Serialize, Deserialize)]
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
    pub fn path(&self) -> Result<&Path, Error> {
        self.program
            .as_deref()
            .ok_or_else(|| Error::NoProgram(self.file.clone()))
    }

    /// Opens the service's program without reading it.
    pub(crate) fn open(&self) -> Result<File, Error> {
        let path = self.path()?;
        Ok(File::open(path).map_err(|error| PathError(path.into(), error))?)
    }

    /// Checks that the program is statically linked. This parses it, so `config` must not.
    pub fn check_program(&self) -> Result<(), Error> {
        match static_program::is_dynamically_linked(&self.open()?) {
            true => Err(Error::DynamicallyLinked(self.path()?.into())),
            false => Ok(()),
        }
    }
}

/// Reads the manifests of `--service`. Returns the services, and the policy of all manifests
/// together.
pub fn read(built_in: BuiltIn<'_>, paths: &[PathBuf]) -> Result<(Vec<Service>, Policy), Error> {
    let services = read_files(paths)?;
    check_sizes(&services).map_err(|why| Error::InOption(why.into()))?;
    let policy = policy_with(built_in, &services)?;
    Ok((services, policy))
}

/// Reads and checks each manifest in isolation.
fn read_files(paths: &[PathBuf]) -> Result<Vec<Service>, Error> {
    paths.iter().map(|path| read_file(path)).collect()
}

/// The services of installed servers.
pub(crate) fn from_servers(
    all: &[servers::Server],
    secrets: &servers::Secrets,
) -> Result<Vec<Service>, Error> {
    let service = |(name, manifest)| Service {
        file: format!("application {name}"),
        name,
        manifest,
        program: None,
    };
    Ok(servers::manifests(all, secrets)
        .map_err(Error::Servers)?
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
pub(crate) fn check_sizes(services: &[Service]) -> Result<(), Error> {
    let custom = services.iter().filter(|one| one.program.is_some()).count();
    if custom > EXTRA_SERVICES_MAX {
        return Err(Error::TooMany(custom));
    }
    if services.len() - custom > SERVERS_MAX {
        return Err(Error::TooManyServers);
    }
    let texts = Vec::from_iter(
        services
            .iter()
            .map(|one| (one.file.clone(), one.manifest.clone())),
    );
    let bytes = match serde_json::to_vec(&texts).unwrap_or_default().len() {
        // Compression needs memory, and a few manifests always fit.
        bytes if bytes < EXTRA_MANIFESTS_BYTES_MAX / 2 => bytes,
        ..=packed_text::UNPACKED_BYTES_MAX => packed_text::pack(&texts).len(),
        bytes => bytes,
    };
    match bytes {
        ..=EXTRA_MANIFESTS_BYTES_MAX => Ok(()),
        _ => Err(Error::TooLarge(bytes)),
    }
}

/// Reads and checks one manifest.
pub(crate) fn read_file(path: &Path) -> Result<Service, Error> {
    let text = node_client::text_file::read(path).map_err(Error::Unreadable)?;
    parse(path, text)
}

/// Checks the `text` of the manifest at `path`.
pub(crate) fn parse(path: &Path, text: String) -> Result<Service, Error> {
    let file = path.display().to_string();
    let manifest = Manifest::parse(&file, &text)?;
    let program = manifest
        .program
        .ok_or_else(|| Error::NoProgram(file.clone()))?;
    let Some(profile) = sandbox_profiles::profile(&manifest.profile) else {
        return Err(Error::UnknownProfile(file, manifest.profile));
    };
    let mut invalid = manifest.denied_calls;
    invalid.retain(|call| profile.deniable(call).is_none());
    if !invalid.is_empty() {
        return Err(Error::DeniedCalls(file, invalid));
    }
    Ok(Service {
        name: manifest.name,
        program: Some(path.parent().unwrap_or(Path::new(".")).join(program)),
        file,
        manifest: text,
    })
}

fn profile_names() -> String {
    Vec::from_iter(sandbox_profiles::profiles().map(|profile| profile.name)).join(", ")
}
