//! Collects the guests of a node for init: at startup, and after each command that changes them.

use crate::extra_services::{self, Service};
use crate::stored_services::StoredServices;
use init::Guests;
use manifests::Policy;
use std::collections::BTreeMap;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::rc::Rc;

/// Changes whenever a file is replaced: its inode, and the time of the inode's last change.
type Version = (u64, i64, i64);

pub(crate) struct GuestReader {
    data: PathBuf,
    stored: StoredServices,
    /// The services from `--service` or from the appliance's image, which never change.
    fixed: Vec<(Service, Rc<OwnedFd>)>,
    /// The policy of the built-in services and the fixed ones.
    policy: Policy,
    /// The programs of the stored services as last read, by name.
    sealed: BTreeMap<String, (Version, Rc<OwnedFd>)>,
}

impl GuestReader {
    /// `secret_files` lists the node's files outside `data` that servers must not read.
    pub(crate) fn new(
        data: &Path,
        fixed: Vec<(Service, Rc<OwnedFd>)>,
        secret_files: Vec<PathBuf>,
    ) -> Result<Self, String> {
        let services = Vec::from_iter(fixed.iter().map(|(service, _)| service.clone()));
        Ok(Self {
            data: data.into(),
            stored: StoredServices::of(data).with_secret_files(secret_files),
            policy: extra_services::policy_with(&crate::roles::manifests(), &services)
                .map_err(|error| error.to_string())?,
            fixed,
            sealed: BTreeMap::new(),
        })
    }

    /// Reads the guests. A stored service that cannot run is skipped with a warning, so that the
    /// node still starts.
    pub(crate) fn read(&mut self) -> Guests {
        let fixed = self.fixed.iter();
        let mut services = Vec::from_iter(fixed.clone().map(|(service, _)| service.clone()));
        let mut programs =
            Vec::from_iter(fixed.map(|(one, file)| (one.name.clone(), file.clone())));
        let mut policy = self.policy.clone();
        let mut warnings =
            self.stored
                .merge_into(&crate::roles::manifests(), &mut services, &mut policy);
        let mut earlier = std::mem::take(&mut self.sealed);
        let stored = services.iter().skip(self.fixed.len());
        for service in stored.filter(|service| service.program.is_some()) {
            let name = &service.name;
            match seal_if_changed(service, earlier.remove(name)) {
                Ok((version, program)) => {
                    programs.push((name.clone(), program.clone()));
                    self.sealed.insert(name.clone(), (version, program));
                }
                Err(why) => warnings.push(format!("service {name} cannot start: {why}")),
            }
        }
        Guests {
            policy,
            manifests: Vec::from_iter(services.into_iter().map(|one| (one.file, one.manifest))),
            programs,
            web: node_client::web_address::chosen_web(&self.data),
            warnings,
        }
    }
}

/// Copies the service's program into a sealed memfd.
pub(crate) fn seal(service: &Service) -> Result<Rc<OwnedFd>, String> {
    let (path, file) = (service.path()?, service.open()?);
    let sealed = sandbox_profiles::program(&service.name, file.as_fd());
    sealed
        .map(Rc::new)
        .map_err(|error| format!("{}: {error}", path.display()))
}

fn seal_if_changed(
    service: &Service,
    earlier: Option<(Version, Rc<OwnedFd>)>,
) -> Result<(Version, Rc<OwnedFd>), String> {
    let found = service.path()?.metadata();
    let found = found.map_err(|error| error.to_string())?;
    let version = (found.ino(), found.ctime(), found.ctime_nsec());
    match earlier {
        Some(same) if same.0 == version => Ok(same),
        _ => Ok((version, seal(service)?)),
    }
}
