//! The files of versions that share one sandbox, because partial updates have kept it running.
//!
//! | path | content |
//! |---|---|
//! | `servers.d/NAME.FIRST` | the sandbox's root filesystem, with the control files |
//! | `servers.d/NAME.FIRST/.orders/versions/VERSION` | the complete tree of a later version |
//! | `server:NAME:FIRST` | the current data |
//! | `server:NAME:VERSION.kept` | the data of the kept version |

use super::{Change, paths_in, read, tree_of};
use crate::{KeptSources, Server};
use container_spec::Source;
use containers::{
    IMAGES, PROJECT, VERSION_FILE, VERSIONS, VOLUMES, current_version, version_directory,
};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use server_init::CONTROL_DIR;
use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown};
use std::path::{Path, PathBuf};

/// Exists during [`exchange_mounted_files`]. After an interruption, any tree may hold mounted files,
/// so this file and all trees stay for as long as the sandbox does.
const EXCHANGE_MARKER: &str = ".orders/exchanging";

impl Change<'_> {
    /// The root filesystem of the sandbox in which this version runs.
    pub fn sandbox(&self, server: &Server) -> PathBuf {
        self.data.join(tree_of(server))
    }

    /// Creates the directories around the tree of a partial update. This node may never have had
    /// the sandbox's first version.
    pub fn prepare_sandbox(&self, server: &Server) -> io::Result<()> {
        let sandbox = self.sandbox(server);
        if server.partial_update.is_none() || sandbox.join(VERSIONS).exists() {
            return Ok(());
        }
        rustix::process::umask(0o022.into());
        if !sandbox.join(CONTROL_DIR).exists() {
            unpacker::add_mount_points(&sandbox)?;
            crate::add_volume_mount_point(&sandbox, server).map_err(io::Error::other)?;
        }
        fs::create_dir_all(sandbox.join(VERSIONS))
    }

    /// Copies the volumes of a paused version. Its init is still writing the log.
    pub fn copy_volumes(&self, from: &Server, to: &Server) -> io::Result<()> {
        let (source, copy) = (self.data(from), self.data(to));
        let found = source.metadata()?;
        file_trees::remove(&copy)?;
        fs::create_dir(&copy)?;
        fs::set_permissions(&copy, Permissions::from_mode(found.mode()))?;
        lchown(&copy, Some(found.uid()), Some(found.gid()))?;
        match source.join(VOLUMES).try_exists()? {
            true => file_trees::copy(&source.join(VOLUMES), &copy.join(VOLUMES), to.owners()),
            false => Ok(()),
        }
    }

    /// Whether the sandbox has been told to run this version.
    pub fn has_switched(&self, server: &Server) -> bool {
        server.partial_update.is_none()
            || current_version(&self.sandbox(server)).ok() == Some(nested_version(server))
    }

    /// Has the sandbox run this committed version, and deletes the trees that nothing needs.
    pub(super) fn switch_version(&self, server: &Server) -> io::Result<()> {
        if self.has_switched(server) {
            return Ok(());
        }
        let sandbox = self.sandbox(server);
        let (old, new) = (
            version_directory(&sandbox, current_version(&sandbox)?),
            self.tree(server),
        );
        let marker = sandbox.join(EXCHANGE_MARKER);
        let was_interrupted = marker.try_exists()?;
        // Init holds this lock while it has one-off containers, or replaced ones that are stopping.
        let may_use_older_trees = File::open(sandbox.join(CONTROL_DIR))?.try_lock().is_err();
        let written = self.write_control_file(server, VERSION_FILE, |file| {
            serde_json::to_writer(file, &server.version)?;
            file.sync_all()?;
            File::create(&marker)?;
            exchange_mounted_files(&old, &new)
        });
        written.map_err(io::Error::other)?;
        if was_interrupted {
            return Ok(());
        }
        file_trees::remove(&marker)?;
        if may_use_older_trees {
            return Ok(());
        }
        // The replaced containers still need the old tree while they stop.
        let needed = [
            Some(old),
            Some(new),
            local_kept_version(server).map(|kept| self.tree(kept)),
        ];
        let is_unused = |tree: &PathBuf| !needed.iter().flatten().any(|one| one == tree);
        let mut unused = Vec::from_iter(paths_in(&sandbox.join(VERSIONS)).filter(is_unused));
        if is_unused(&sandbox) {
            unused.extend([IMAGES, PROJECT].map(|name| sandbox.join(name)));
        }
        for path in unused {
            let _ = file_trees::remove(&path); // the next update tries again
        }
        Ok(())
    }

    /// The committed and the kept version, if they have directories here and are not `server`.
    pub(super) fn other_versions(&self, server: &Server) -> Result<Vec<Server>, String> {
        let path = self.record_path(server);
        let committed = path.exists().then(|| read(&path)).transpose()?;
        let committed =
            committed.filter(|one| one.volume.is_none() || one.state != crate::State::Stopped);
        let all = committed
            .iter()
            .chain(committed.iter().filter_map(local_kept_version));
        Ok(all
            .filter(|one| one.version != server.version)
            .cloned()
            .collect())
    }
}

pub(super) fn nested_version(server: &Server) -> Option<u32> {
    server.partial_update.map(|_| server.version)
}

fn local_kept_version(server: &Server) -> Option<&Server> {
    Some(&server.kept_version.as_ref()?.server).filter(|kept| kept.volume.is_none())
}

/// Moves the images and project files that unchanged containers have mounted into the new tree, so
/// that the old one can be deleted. It gets their equal copies, so both stay complete at all times.
fn exchange_mounted_files(old: &Path, new: &Path) -> io::Result<()> {
    let (old, new) = (KeptSources(old.into()), KeptSources(new.into()));
    let [before, after] =
        [&old, &new].map(|tree| tree.application().unwrap_or_default().containers);
    let mut pairs = BTreeMap::new();
    for (name, one) in &before {
        let Some(same) = after.get(name).filter(|next| next.revision == one.revision) else {
            continue;
        };
        pairs.extend(old.image_directory(one).zip(new.image_directory(same)));
        for mount in &one.container.mounts {
            if let Source::Project(path) = &mount.source {
                pairs.extend(old.project_file(path).zip(new.project_file(path)));
            }
        }
    }
    for (from, to) in &pairs {
        if !from
            .ancestors()
            .skip(1)
            .any(|outer| pairs.contains_key(outer))
        {
            renameat_with(CWD, from, CWD, to, RenameFlags::EXCHANGE)?;
        }
    }
    Ok(())
}
