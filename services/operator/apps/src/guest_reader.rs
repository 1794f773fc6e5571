//! Collects the guests of a node for `config`: at startup, and after each command that changes
//! them.

use crate::extra_services::{self, Error, Service};
use crate::host::PathError;
use crate::stored_services::StoredServices;
use manifests::{BuiltIn, ManifestError};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use system_service::files::{self, Version};
use system_service::{Catalogue, Guests};

/// The sources of a node's guests.
#[derive(Clone, Serialize, Deserialize)]
pub struct GuestReader {
    #[serde(with = "system_service::any_path")]
    data: PathBuf,
    secret_files: Vec<PathBuf>,
    fixed: Vec<Service>,
    /// The programs of the stored services as last read, by name.
    sealed: BTreeMap<String, Version>,
}

impl GuestReader {
    /// `fixed` are the services from `--service` or from the appliance's image, whose programs init
    /// has already. `secret_files` lists the node's files outside `data` that servers must not
    /// read.
    pub fn new(data: &Path, fixed: Vec<Service>, secret_files: Vec<PathBuf>) -> Self {
        Self {
            data: data.into(),
            secret_files,
            fixed,
            sealed: BTreeMap::new(),
        }
    }
}

impl Catalogue for GuestReader {
    fn read(&mut self, built_in: BuiltIn<'_>) -> Result<Guests, ManifestError> {
        let mut services = self.fixed.clone();
        let mut programs = Vec::from_iter(services.iter().map(|one| (one.name.clone(), None)));
        let mut policy = extra_services::policy_with(built_in, &services)?;
        let stored = StoredServices::of(&self.data).with_secret_files(self.secret_files.clone());
        let mut warnings = stored.merge_into(built_in, &mut services, &mut policy);
        let mut earlier = std::mem::take(&mut self.sealed);
        let stored = services.iter().skip(self.fixed.len());
        for service in stored.filter(|service| service.program.is_some()) {
            let name = &service.name;
            match seal_if_changed(service, earlier.remove(name)) {
                Ok((version, program)) => {
                    programs.push((name.clone(), program));
                    self.sealed.insert(name.clone(), version);
                }
                Err(why) => warnings.push(format!("service {name} cannot start: {why}")),
            }
        }
        Ok(Guests {
            manifests: Vec::from_iter(services.into_iter().map(|one| (one.file, one.manifest))),
            policy,
            programs,
            web: node_client::web_address::chosen_web(&self.data),
            pending_sites: servers::Catalog(&self.data).pending_sites(),
            warnings,
        })
    }
}

/// Copies the service's program into a sealed memfd.
pub fn seal(service: &Service) -> Result<OwnedFd, Error> {
    let (path, file) = (service.path()?, service.open()?);
    let sealed = sandbox_profiles::program(&service.name, file.as_fd());
    Ok(sealed.map_err(|error| PathError(path.into(), std::io::Error::other(error)))?)
}

fn seal_if_changed(
    service: &Service,
    earlier: Option<Version>,
) -> Result<(Version, Option<OwnedFd>), Error> {
    let path = service.path()?;
    let version = files::version(path).map_err(|error| PathError(path.into(), error))?;
    let program = (earlier != Some(version)).then(|| seal(service));
    Ok((version, program.transpose()?))
}
