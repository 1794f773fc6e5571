//! The servers in a node's data directory.
//!
//! | path | content |
//! |---|---|
//! | `servers.d/NAME.json` | the [`Server`] with its version, replaced atomically |
//! | `servers.d/NAME.VERSION` | its tree |
//! | `server:NAME:VERSION` | its data |
//! | `scratch:NAME:VERSION` | its non-persistent data, if it has a replicated volume |
//! | `servers.d/change` | a [`Server`] that overrides `NAME.json`, only while this file is locked |
//!
//! A partial update keeps the directories of an earlier version: see [`shared_sandbox`].
//!
//! If power fails during a change, the previous version and its data stay intact.

mod login_marks;
mod pending_sites;
mod shared_sandbox;

use crate::Server;
use containers::PAUSE_FILE;
use server_init::{CONTROL_DIR, RIGHTS_FILE, STOPPED_FILE, TRUSTED_FILE};
use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

const DIRECTORY: &str = "servers.d";
const CHANGE: &str = "servers.d/change";

pub(crate) fn tree_of(server: &Server) -> String {
    format!("{DIRECTORY}/{}.{}", server.name, server.sandbox_version())
}

pub(crate) fn data_of(server: &Server) -> String {
    let kind = if server.volume.is_some() {
        "scratch"
    } else {
        "server"
    };
    match server.has_copied_data {
        true => format!("{kind}:{}:{}.kept", server.name, server.version),
        false => format!("{kind}:{}:{}", server.name, server.sandbox_version()),
    }
}

/// The servers of the node with this data directory.
#[derive(Clone, Copy)]
pub struct Catalog<'a>(pub &'a Path);

impl<'a> Catalog<'a> {
    /// All servers, as the node should run them now.
    ///
    /// # Errors
    /// A file cannot be read.
    pub fn all(self) -> Result<Vec<Server>, String> {
        let (all, errors) = self.readable();
        errors.into_iter().next().map_or(Ok(all), Err)
    }

    /// The servers whose files can be read, and an error message for each unreadable file.
    pub fn readable(self) -> (Vec<Server>, Vec<String>) {
        let (mut all, mut errors) = (Vec::new(), Vec::new());
        for path in paths_in(&self.0.join(DIRECTORY)) {
            match path
                .extension()
                .filter(|end| *end == "json")
                .map(|_| read(&path))
            {
                Some(Ok(server)) => all.push(server),
                Some(Err(why)) => errors.push(why),
                None => {}
            }
        }
        let change = self.0.join(CHANGE);
        if File::open(&change).is_ok_and(|file| file.try_lock_shared().is_err())
            && let Ok(changed) = read(&change)
        {
            all.retain(|server| server.name != changed.name);
            all.push(changed);
        }
        all.sort_by_key(|server| server.user);
        (all, errors)
    }

    /// Whether a proposed version has been neither committed nor withdrawn.
    pub fn has_proposal(self) -> bool {
        fs::metadata(self.0.join(CHANGE)).is_ok_and(|file| file.len() > 0)
    }

    /// The root filesystem of this version.
    pub fn tree(self, server: &Server) -> PathBuf {
        containers::version_directory(
            &self.0.join(tree_of(server)),
            shared_sandbox::nested_version(server),
        )
    }

    /// The directory with the data of this version.
    pub fn data(self, server: &Server) -> PathBuf {
        self.0.join(data_of(server))
    }

    /// Whether this node has data under this server name that a replicated server must not replace.
    pub fn has_local_data(self, server: &Server) -> bool {
        server.volume.is_none()
            && (server.state != crate::State::Stopped || self.data(server).exists())
    }

    /// Begins a change, after waiting for any other to finish.
    ///
    /// # Errors
    /// The directory cannot be written.
    pub fn change(self) -> Result<Change<'a>, String> {
        let begin = || {
            DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(self.0.join(DIRECTORY))?;
            let lock = File::options()
                .create(true)
                .append(true)
                .open(self.0.join(CHANGE))?;
            lock.lock()?;
            lock.set_len(0)?;
            Ok(Change { data: self.0, lock })
        };
        begin().map_err(at(self.0))
    }
}

/// An exclusive lock for changing servers. Each error is a message that includes the path.
pub struct Change<'a> {
    data: &'a Path,
    lock: File,
}

impl Change<'_> {
    /// Allows other changes during `work`. Afterwards, servers that were read earlier may be outdated.
    pub fn unlocked<T>(&self, work: impl FnOnce() -> T) -> io::Result<T> {
        self.lock.unlock()?;
        let result = work();
        self.lock.lock()?;
        self.lock.set_len(0).map(|()| result)
    }

    /// The root filesystem of this version.
    pub fn tree(&self, server: &Server) -> PathBuf {
        Catalog(self.data).tree(server)
    }

    /// The directory with the data of this version.
    pub fn data(&self, server: &Server) -> PathBuf {
        Catalog(self.data).data(server)
    }

    /// The part of the data directory that the server sees.
    pub fn visible_data(&self, server: &Server) -> PathBuf {
        match server.containers {
            Some(_) => self.data(server).join(containers::VOLUMES),
            None => self.data(server),
        }
    }

    /// A directory for downloads, which does not exist between commands.
    pub fn downloads(&self) -> PathBuf {
        self.data.join(DIRECTORY).join("downloads")
    }

    /// The directory in which a tree is built, which does not exist between commands.
    pub fn staging(&self) -> PathBuf {
        self.data.join(DIRECTORY).join("staging")
    }

    /// Makes the node run this version from its next reload until this `Change` is dropped. `None`
    /// withdraws the proposal.
    pub fn propose(&self, server: Option<&Server>) -> Result<(), String> {
        let written = self.lock.set_len(0).and_then(|()| {
            server.map_or(Ok(()), |server| {
                Ok(serde_json::to_writer(&self.lock, server)?)
            })
        });
        written.map_err(at(&self.data.join(CHANGE)))
    }

    /// Prevents the program of this version from restarting until the file is closed.
    pub fn pause(&self, server: &Server) -> Result<File, String> {
        // Creates a new file, because the program could have locked the existing one.
        self.write_control_file(server, PAUSE_FILE, File::lock)
    }

    /// Replaces a file that this version's init reads.
    pub fn write_control_file(
        &self,
        server: &Server,
        name: &str,
        prepare: impl FnOnce(&File) -> io::Result<()>,
    ) -> Result<File, String> {
        let (directory, path) = (
            self.sandbox(server).join(CONTROL_DIR),
            self.sandbox(server).join(name),
        );
        let write = |new: &Path| {
            // An image unpacked by release 0.2 may have symlinks at these paths. The host would
            // follow them out of the server's root filesystem.
            if directory.is_symlink() {
                fs::remove_file(&directory)?;
            }
            fs::create_dir_all(&directory)?;
            file_trees::remove(new)?;
            fs::set_permissions(&directory, Permissions::from_mode(0o755))?;
            let file = File::create_new(new)?;
            prepare(&file)?;
            file.set_permissions(Permissions::from_mode(0o644))
                .map(|()| file)
        };
        replace(&path, write).map_err(at(&path))
    }

    /// Copies the data of a version that is not running.
    pub fn copy_data(&self, from: &Server, to: &Server) -> Result<(), String> {
        if !self.data(from).exists() && !self.data(from).is_symlink() {
            return Ok(());
        }
        self.remove_scratch(from)?;
        let (source, copy) = (self.data(from), self.data(to));
        let copied = file_trees::copy(&source, &copy, to.owners()).and_then(|()| {
            // Otherwise `config` would change the owners, and be unresponsive meanwhile.
            let owner = source.metadata()?.uid();
            match copy.metadata()?.uid() == owner {
                true => Ok(()),
                false => file_trees::change_owners(&copy, |_| owner),
            }
        });
        copied.map_err(|error| format!("cannot copy its data: {error}"))
    }

    /// Prepares the data of a replaced version for being kept.
    pub fn retire(&self, server: &Server) -> Result<(), String> {
        let (data, owner) = (
            self.data(server),
            self.data.metadata().map_err(at(self.data))?.uid(),
        );
        match server.containers {
            // Otherwise it would count towards the file system quota of the server's user.
            None if data.metadata().is_ok_and(|found| found.uid() != owner) => {
                file_trees::change_owners(&data, |_| owner).map_err(at(&data))
            }
            _ => self.remove_scratch(server),
        }
    }

    /// Removes the writable layers of containers that are not running.
    pub fn remove_scratch(&self, server: &Server) -> Result<(), String> {
        let scratch = self.data(server).join(containers::SCRATCH);
        match server.containers {
            Some(_) => file_trees::remove(&scratch).map_err(at(&scratch)),
            None => Ok(()),
        }
    }

    /// Saves the passwords of a replaced version next to its data, which may be useless without
    /// them.
    pub fn keep_passwords(&self, server: &Server) -> Result<(), String> {
        let Some(containers) = server.containers.as_ref().filter(|all| all.is_compose) else {
            return Ok(());
        };
        let path = self.data(server).join("variables.json");
        let mut all = containers.generated.clone();
        all.extend(server.start.environment.clone());
        replace(&path, |new| fs::write(new, serde_json::to_vec(&all)?)).map_err(at(&path))
    }

    /// Commits this server permanently. Its root filesystem and data are flushed to disk first.
    pub fn commit(&self, server: &Server) -> Result<(), String> {
        let path = self.record_path(server);
        let write = |new: &Path| {
            let mut record = serde_json::to_value(server)?;
            // After a rollback, release 0.3 would ignore the login. It refuses a list of sites.
            if let Some(sites) = record.get_mut("site").filter(|_| server.login.is_required) {
                *sites = serde_json::to_value(&server.sites)?;
            }
            fs::write(new, record.to_string())?;
            Ok(rustix::fs::syncfs(&self.lock)?)
        };
        replace(&path, write).map_err(at(&path))?;
        self.propose(None)
    }

    /// Sends a committed version's rights to its init, and waits long enough for init to read them.
    pub fn announce(&self, server: &Server) -> Result<(), String> {
        self.switch_version(server)
            .map_err(at(&self.sandbox(server)))?;
        let stopped = &server.run_state.stopped;
        if !stopped.is_empty() || self.sandbox(server).join(STOPPED_FILE).exists() {
            self.write_control_file(server, STOPPED_FILE, |file| {
                Ok(serde_json::to_writer(file, stopped)?)
            })?;
        } else if self.is_announced(server) {
            return Ok(());
        }
        self.write_control_file(server, RIGHTS_FILE, |file| {
            Ok(serde_json::to_writer(file, &server.connections())?)
        })?;
        std::thread::sleep(3 * server_init::POLL_INTERVAL);
        Ok(())
    }

    /// Tells a version's init from which nodes it may accept requests. `keys` has one per line.
    pub fn announce_trust(&self, server: &Server, keys: &str) -> Result<(), String> {
        let (tree, path) = (self.tree(server), self.sandbox(server).join(TRUSTED_FILE));
        // A missing tree must stay so, until it is fetched again.
        if !tree.exists() || fs::read(path).is_ok_and(|known| known == keys.as_bytes()) {
            return Ok(());
        }
        let write = |mut file: &File| io::Write::write_all(&mut file, keys.as_bytes());
        self.write_control_file(server, TRUSTED_FILE, write)
            .map(drop)
    }

    /// Whether [`Change::announce`] was called for these rights.
    pub fn is_announced(&self, server: &Server) -> bool {
        let path = self.sandbox(server).join(RIGHTS_FILE);
        let announced = path
            .is_file()
            .then(|| serde_json::from_slice(&fs::read(path).ok()?).ok());
        announced.flatten() == Some(server.connections()) && self.has_switched(server)
    }

    /// Removes a version's root filesystem and data, unless it is the committed one.
    pub fn discard(&self, server: &Server) -> Result<(), String> {
        let record_path = self.record_path(server);
        if record_path.exists() && read(&record_path)?.version == server.version {
            return Ok(());
        }
        self.remove_files(server)
    }

    /// Removes a version's root filesystem and its data directory.
    pub fn remove_files(&self, server: &Server) -> Result<(), String> {
        let data = self.data(server);
        if self
            .other_versions(server)?
            .iter()
            .any(|other| self.data(other) == data)
        {
            return self.remove_tree(server);
        }
        self.remove_tree(server)
            .and(file_trees::remove(&data).map_err(at(&data)))
    }

    /// For a server without a record: a data directory of any version under its name, which this
    /// installation or a later update would reuse or delete.
    pub fn foreign_data(&self, server: &Server) -> Option<PathBuf> {
        let prefix = format!("server:{}:", server.name);
        paths_in(self.data).find(|path| {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            let is_leftover = || *path == self.data(server) && self.was_never_committed(server);
            name.starts_with(&prefix) && !is_leftover()
        })
    }

    /// Whether this version's root filesystem is left over from an interrupted installation.
    fn was_never_committed(&self, server: &Server) -> bool {
        self.tree(server).exists() && !self.sandbox(server).join(RIGHTS_FILE).exists()
    }

    /// Removes the files of a version, and leaves its data.
    pub fn remove_tree(&self, server: &Server) -> Result<(), String> {
        let sandbox = self.sandbox(server);
        let needs_it =
            |other: &Server| other.state != crate::State::Stopped && self.sandbox(other) == sandbox;
        match self.other_versions(server)?.iter().any(needs_it) {
            true => Ok(()),
            false => file_trees::remove(&sandbox).map_err(at(&sandbox)),
        }
    }

    fn record_path(&self, server: &Server) -> PathBuf {
        self.data
            .join(DIRECTORY)
            .join(format!("{}.json", server.name))
    }
}

/// Replaces `path` atomically, so that readers see either the old or the new file, even after a
/// power failure.
pub fn replace<T>(path: &Path, write: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<T> {
    let new = path.with_extension("new");
    let written = write(&new)?;
    file_trees::atomic::commit(&File::open(&new)?, &new, path).map(|()| written)
}

fn read(path: &Path) -> Result<Server, String> {
    fs::read(path)
        .and_then(|bytes| Ok(serde_json::from_slice(&bytes)?))
        .map_err(at(path))
}

pub(crate) fn paths_in(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    directory
        .read_dir()
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path())
}

/// Adds the path to an error.
pub(crate) fn at(path: &Path) -> impl Fn(io::Error) -> String {
    move |error| format!("{}: {error}", path.display())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_file_writes_do_not_follow_symlinks() {
        for (link, target) in [(CONTROL_DIR, ""), (".orders/rights.new", "file")] {
            let (data, outside) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
            let (change, server) = (Catalog(data.path()).change().unwrap(), Server::default());
            let link = change.tree(&server).join(link);
            fs::create_dir_all(link.parent().unwrap()).unwrap();
            std::os::unix::fs::symlink(outside.path().join(target), link).unwrap();
            change.announce(&server).unwrap();
            assert_eq!(paths_in(outside.path()).count(), 0);
            let rights = fs::read(change.tree(&server).join(RIGHTS_FILE));
            assert_eq!(rights.unwrap(), b"[]");
        }
    }

    #[test]
    fn interrupted_change_leaves_the_committed_version() {
        let data = tempfile::tempdir().unwrap();
        let installed = Catalog(data.path());
        let version = |version| Server {
            name: "db".into(),
            version,
            ..Server::default()
        };
        let change = installed.change().unwrap();
        change.commit(&version(1)).unwrap();
        change.propose(Some(&version(2))).unwrap();
        assert_eq!(installed.all(), Ok(vec![version(2)]));
        drop(change);
        assert_eq!(installed.all(), Ok(vec![version(1)]));
        let change = installed.change().unwrap();
        assert_eq!(
            installed.all(),
            Ok(vec![version(1)]),
            "even during the next change"
        );
        for (server, stays) in [(version(1), true), (version(2), false)] {
            fs::create_dir(change.data(&server)).unwrap();
            change.discard(&server).unwrap();
            assert_eq!(change.data(&server).exists(), stays);
        }
    }
}
