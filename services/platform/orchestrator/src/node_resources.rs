//! Opens the directories and records that a service's manifest declares.

use manifests::{HostDirectory, Manifest};
use protocol::disks::GRANT_PREFIX;
use protocol::text::os_error;
use rustix::fs::{AtFlags, Mode, OFlags, ResolveFlags, openat, openat2, statat};
use std::os::fd::{AsFd, OwnedFd};
use supervision::Spawner;

/// The resources of the node. Opened once, by init.
pub(crate) struct NodeResources {
    pub(crate) spawner: Spawner,
    /// The node's data directory.
    pub(crate) data: OwnedFd,
}

impl NodeResources {
    /// Opens the `root`, `tree` or `folder` of a manifest, if it has one.
    pub(crate) fn directory(&self, name: Option<&String>) -> Result<Option<OwnedFd>, String> {
        let Some(name) = name else {
            return Ok(None);
        };
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC | OFlags::NOFOLLOW;
        // The path of a folder was checked when the policy was loaded. A symlink added to it since
        // then could point to the node's secrets.
        let resolve = ResolveFlags::NO_SYMLINKS;
        let opened = match name.starts_with('/') {
            true => openat2(&self.data, name, flags, Mode::empty(), resolve),
            false => openat(&self.data, name, flags, Mode::empty()),
        };
        match opened {
            Ok(directory) => Ok(Some(directory)),
            Err(errno) => Err(format!("cannot open directory {name}: {errno}")),
        }
    }

    /// Opens the `host_root` of a manifest, if it has one, and replaces its path in `settings` with
    /// the result. The service also starts without the directory, so that it can report the reason.
    pub(crate) fn host_root(
        &self,
        manifest: &Manifest,
        settings: &mut [(String, String)],
    ) -> Option<OwnedFd> {
        let wanted = manifest.host_root.as_ref()?;
        let is_path =
            |(name, path): &&mut (String, String)| name == wanted && path.starts_with('/');
        let (_, path) = settings.iter_mut().find(is_path)?;
        let device = |at: &OwnedFd, name: &str| {
            statat(at, name, AtFlags::EMPTY_PATH).map(|found| found.st_dev)
        };
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let opened = openat(&self.data, path.as_str(), flags, Mode::empty());
        let opened = opened.and_then(|directory| Ok((device(&directory, "")?, directory)));
        let is_own = |found: u64| {
            let mut own = ["/", "", "blocks", "metadata"].into_iter();
            own.any(|name| device(&self.data, name) == Ok(found))
        };
        let state = match &opened {
            Ok((found, _)) if is_own(*found) => HostDirectory::Local,
            Ok(_) => HostDirectory::External,
            Err(errno) => HostDirectory::Unavailable(os_error(errno)),
        };
        *path = state.to_string();
        opened.ok().map(|(_, directory)| directory)
    }

    /// A detached mount of each directory, by grant name. One that cannot be opened is skipped, so
    /// that the service starts with the other disks.
    pub(crate) fn disks(&self, directories: &[String]) -> Vec<(String, OwnedFd)> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC | OFlags::NOFOLLOW;
        let mount = |path: &str| {
            let opened = openat(&self.data, path, flags, Mode::empty());
            let directory = opened.map_err(|errno| os_error(&errno))?;
            sandbox_profiles::detached_directory(directory.as_fd()).map_err(|why| why.to_string())
        };
        let grant = |path: &String| {
            let mounted =
                mount(path).inspect_err(|why| runtime::error!("cannot open {path}: {why}"));
            Some((format!("{GRANT_PREFIX}{path}"), mounted.ok()?))
        };
        directories.iter().filter_map(grant).collect()
    }

    /// The service's records, by grant name. A record that cannot be opened is skipped.
    pub(crate) fn records_of(&self, manifest: &Manifest) -> Vec<(String, OwnedFd)> {
        let flags = OFlags::RDWR | OFlags::CLOEXEC | OFlags::NOFOLLOW;
        let open = |(grant, file): (&str, String)| {
            let opened = openat(&self.data, &file, flags, Mode::empty());
            let opened = opened.inspect_err(|errno| runtime::error!("cannot open {file}: {errno}"));
            Some((grant.to_owned(), opened.ok()?))
        };
        manifest.records().filter_map(open).collect()
    }
}
