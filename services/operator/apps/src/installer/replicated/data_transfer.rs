//! Copies files into and out of a replicated volume.
//!
//! The application's init process holds the mount, but does not start the program while the pause
//! file is locked. So nothing else changes the files during a copy.

use super::{POLL_INTERVAL, mounted_volume};
use crate::installer::{Installer, Prepared, ask_yes_no};
use crate::progress::notice;
use crate::{Error, Result};
use file_trees::Owners;
use node_client::output::Output;
use node_client::running_node::{READY_TIMEOUT, ServiceList, stop_process};
use serde_json::json;
use servers::{Options, Server, Storage};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};
use std::time::{Instant, SystemTime};

/// The staging directory for a copy, in the root directory of the volume.
const STAGING: &str = ".trousseau-import";

/// A directory that replaces a part of the data before a new version starts.
pub(crate) struct Import {
    from: PathBuf,
    /// The destination, relative to the application's data.
    to: PathBuf,
}

impl Installer<'_> {
    /// Moves the data of a local server to a new replicated volume.
    pub(crate) fn replicate(&self, name: &str, options: Options) -> Result<Output> {
        let local = self.find(name)?;
        if local.volume.is_some() {
            return Err(Error::AlreadyReplicated(name.into()));
        }
        if self
            .records()
            .record(name)?
            .is_some_and(|found| found.header.deployment != 0)
        {
            return Err(Error::OtherVolume(name.into()));
        }
        let from = self.change.visible_data(&local);
        let import = from.exists().then(|| Import {
            from: from.clone(),
            to: PathBuf::new(),
        });
        let (text, fields) = self.redeploy(&local, options, import)?;
        self.change
            .remove_tree(&local)
            .and(self.change.remove_scratch(&local))?;
        Ok((
            format!(
                "{text}Its previous data is kept in {}; you can delete it.\n",
                from.display()
            ),
            fields,
        ))
    }

    /// Replaces the directory `to` of an application's data with a copy of `from`.
    pub(crate) fn import(
        &self,
        name: &str,
        from: &Path,
        to: &Path,
        is_confirmed: bool,
    ) -> Result<Output> {
        let server = self.find_replicated(name)?;
        let (from, to) = (from.to_owned(), relative(to)?);
        let contains_it = |cache: &String| to.starts_with(cache.trim_start_matches('/'));
        if let Some(cache) = server.caches().into_iter().find(contains_it) {
            return Err(Error::ImportIntoCache(cache));
        }
        notice(&format!(
            "This replaces /{} in the data of {name}. The previous data is kept as a snapshot.\n",
            to.display()
        ));
        if !is_confirmed && !ask_yes_no("Replace it?") {
            return Err(Error::ImportDeclined);
        }
        let mut options = Options::default();
        options.yes = true;
        let done = self.redeploy(&server, options, Some(Import { from, to }))?;
        self.change.discard(&server)?;
        Ok(done)
    }

    /// Copies the directory `from` of an application's data to the new directory `to`.
    pub(crate) fn export(&self, name: &str, from: &Path, to: &Path) -> Result<Output> {
        let (server, from) = (self.find_replicated(name)?, relative(from)?);
        if to.symlink_metadata().is_ok() {
            return Err(Error::Exists(to.into()));
        }
        notice(&format!(
            "{name} moves to this node, and is stopped during the copy.\n"
        ));
        let _pause = self.change.pause(&server)?;
        self.move_here(name)?;
        stop_process(self.data, name)?;
        crate::running_application::wake_if_idle(self.data, name)?;
        let mount = self.wait_for_mount(&server)?;
        let owners = server
            .container_names()
            .map_or(Owners::Ignored, |_| Owners::InRange(0));
        let copied = resolve(&mount, &server, &from, false)
            .and_then(|from| file_trees::copy(&from, to, owners));
        if let Err(error) = copied.and_then(|()| Ok(rustix::fs::syncfs(File::open(to)?)?)) {
            let _ = file_trees::remove(to);
            return Err(Error::Export(name.into(), error));
        }
        Ok((
            format!("Copied the data of {name} to {}.\n", to.display()),
            json!({"name": name}),
        ))
    }

    fn find_replicated(&self, name: &str) -> Result<Server> {
        let server = self.find(name)?;
        match server.volume {
            Some(_) => Ok(server),
            None => Err(Error::NotReplicated(
                name.into(),
                self.change.visible_data(&server),
            )),
        }
    }

    /// Installs the files of `current` again, with a replicated volume.
    fn redeploy(
        &self,
        current: &Server,
        options: Options,
        import: Option<Import>,
    ) -> Result<Output> {
        let mut installation = options.install(&current.name, &self.servers)?;
        installation
            .storage
            .apply(&mut installation.server, Some(current))?;
        self.choose_storage(&mut installation, Storage::Replicated)?;
        if current.volume.is_none() {
            self.confirm(&mut installation)?;
        }
        self.begin_deployment(&mut installation.server)?;
        self.replace(&installation, |server| {
            let tree = self.change.tree(server);
            file_trees::copy(&self.change.tree(current), &tree, server.owners())
                .map_err(Error::CopyFiles)?;
            servers::update_access_key(&tree, server)?;
            Ok(Prepared {
                import,
                ..Prepared::slow()
            })
        })?
        .into_output()
    }

    /// Performs an import into a version that is paused. Returns the root directory of its volume.
    pub(crate) fn fill_volume(&self, server: &Server, import: &Import) -> Result<File> {
        let mount = self.wait_for_mount(server)?;
        let (staging, owners) = (mount.join(STAGING), server.owners());
        let fill = || {
            let owner = mount.metadata()?.uid();
            file_trees::remove(&staging)?;
            let destination = resolve(&mount, server, &import.to, true)?;
            for entry in destination.read_dir()? {
                file_trees::remove(&entry?.path())?;
            }
            file_trees::copy(&import.from, &staging, owners)?;
            if owners == Owners::Ignored {
                file_trees::change_owners(&staging, |_| owner)?;
            }
            if destination == mount {
                for entry in staging.read_dir()? {
                    entry.and_then(|entry| {
                        fs::rename(entry.path(), mount.join(entry.file_name()))
                    })?;
                }
                fs::remove_dir(&staging)?;
            } else {
                fs::rename(&staging, destination)?;
            }
            let root = File::open(&mount)?;
            rustix::fs::syncfs(&root)?;
            io::Result::Ok(root)
        };
        fill().map_err(|error| Error::Import(import.from.clone(), error))
    }

    fn wait_for_mount(&self, server: &Server) -> Result<PathBuf> {
        let until = Instant::now() + READY_TIMEOUT;
        while Instant::now() < until {
            if let Ok(measured) = ServiceList::measure(self.data)
                && let Some(path) = mounted_volume(&measured, server)
            {
                return Ok(path);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Err(Error::NotMounted(server.name.clone()))
    }
}

/// Fails if another node has undone an import before it was committed. That node would have taken
/// over the volume, so a test write through `root` detects it.
pub(crate) fn confirm_import(root: File) -> Result<()> {
    let written = root
        .set_modified(SystemTime::now())
        .and_then(|()| root.sync_all());
    written.map_err(|_| Error::ImportUndone)
}

/// A path inside the application's data. A leading slash is ignored.
pub(super) fn relative(path: &Path) -> Result<PathBuf> {
    match path.components().any(|part| part == Component::ParentDir) {
        true => Err(Error::ParentPath(path.into())),
        false => Ok(path
            .components()
            .filter(|part| matches!(part, Component::Normal(_)))
            .collect()),
    }
}

/// The directory `path` of the application's data. Symbolic links are refused, because this process
/// would follow them on the host.
fn resolve(mount: &Path, server: &Server, path: &Path, may_create: bool) -> io::Result<PathBuf> {
    let top = server
        .container_names()
        .map(|_| containers::VOLUMES.as_ref());
    let (mut directory, owner) = (mount.to_owned(), mount.metadata()?.uid());
    for name in top.into_iter().chain(path) {
        directory.push(name);
        if may_create && fs::create_dir(&directory).is_ok() {
            std::os::unix::fs::lchown(&directory, Some(owner), Some(owner))?;
        }
        if !directory
            .symlink_metadata()
            .is_ok_and(|found| found.is_dir())
        {
            return Err(io::Error::other(format!(
                "{name:?} is not a directory of its volume"
            )));
        }
    }
    Ok(directory)
}
