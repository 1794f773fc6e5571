//! The installation steps that apply only to replicated volumes.
//!
//! Like any other change, a new version is first tried on this node. It is committed when its
//! signed definition is in the vault ([`records`]). The other nodes then fetch its [`files`] and
//! install it ([`sync`]).

mod data_transfer;
mod files;
mod placement;
mod places;
pub(super) mod records;
mod remote_trial;
mod repair;
mod restored;
pub(crate) mod services;
pub(crate) mod snapshot_files;
mod snapshots;
mod stored_images;
pub(crate) mod sync;
mod unstarted;

pub(super) use data_transfer::{Import, confirm_import};
pub(crate) use placement::Placement;
pub(crate) use records::own_name;

use super::{APPLICATION_TIMEOUT, Installer, plan};
use crate::confinement::VOLUME_DEVICES;
use crate::progress::{notice, warn};
use crate::{Context, Error, Result};
use backup_repository::Node;
use files::StoredParts;
use node_client::control::{call_with_progress, connect_for_backup};
use node_client::local_s3::LocalS3;
use node_client::output::Output;
use node_client::running_node::{ServiceList, field, refusal};
use protocol::applications::VolumeSpec;
use protocol::volumes::{FILES_PREFIX, bucket_of};
use records::{Record, Records};
use serde_json::json;
use servers::{Installation, Server, State, Storage};
use std::path::Path;
use std::time::{Duration, Instant};

/// The number of copies and zones that an application needs to survive the loss of a zone.
const ZONES_MIN: u64 = 3;

/// The number of applications that a node of release 0.3 can have.
const APPLICATIONS_MAX_0_3: usize = 24;

/// How long a command waits for a majority.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// The time for the leader to learn what this node can run.
const OFFER_TIMEOUT: Duration = Duration::from_secs(5);

const POLL_INTERVAL: Duration = Duration::from_millis(200);

impl Installer<'_> {
    /// See [`choose_storage`].
    pub(super) fn choose_storage(
        &self,
        installation: &mut Installation,
        demand: Storage,
    ) -> Result<()> {
        choose_storage(self.context, &self.servers, installation, demand)
    }

    pub(super) fn records(&self) -> Records<'_> {
        Records {
            context: self.context,
            timeout: CALL_TIMEOUT,
        }
    }

    /// Refuses a definition that a node would misread. It is checked before anything
    /// is pulled, again when the images are known, and when it is published.
    fn check_releases(&self, server: &Server) -> Result<()> {
        let others = self.servers.iter().filter(|one| {
            one.volume.is_some() && one.state == State::Serves && one.name != server.name
        });
        let excess = (others.count() >= APPLICATIONS_MAX_0_3).then_some((
            "the cluster's 25th replicated volume",
            "install it with --local",
        ));
        let step = || server.step_needs_newer_than_0_3(self.previous(&server.name)?);
        if let Some((feature, way_out)) = server
            .needs_newer_than_0_3()
            .or_else(step)
            .or(server.volume.and(excess))
            && let Some(node) = self.records().member_before_0_4(server.volume.is_some())?
        {
            return Err(Error::OldMember {
                name: server.name.clone(),
                feature,
                node,
                way_out,
            });
        }
        Ok(())
    }

    /// Makes `server` the next deployment of its volume, which is created if necessary. A new local
    /// server must not take the name of a replicated application.
    pub(super) fn begin_deployment(&self, server: &mut Server) -> Result<()> {
        self.check_releases(server)?;
        self.check_places(server)?;
        let name = &server.name;
        let Some(volume) = &mut server.volume else {
            let find = || {
                Records {
                    context: self.context,
                    timeout: super::SYNC_TIMEOUT,
                }
                .record(name)
                .ok()
                .flatten()
            };
            return match self.previous(name).is_none()
                && find().is_some_and(|found| found.header.is_installed)
            {
                true => Err(Error::NameTaken(name.clone())),
                false => Ok(()),
            };
        };
        if self
            .previous(name)
            .is_none_or(|one| one.state != State::Serves)
            && self.has_cluster_service(name)?
        {
            return Err(services::Error::NameOfService(name.clone()).into());
        }
        let current = self
            .records()
            .record(name)?
            .map(|found| found.header)
            .unwrap_or_default();
        if current.deployment == 0 {
            volume.serial = current.serial;
        } else if (current.serial, current.deployment) != (volume.serial, volume.deployment) {
            return Err(match current.is_installed {
                true => Error::Outdated(name.clone()),
                false => Error::VolumeExists(name.clone()),
            });
        }
        if volume.restore_from.is_none() {
            self.check_restored_data(name, current.deployment != 0)?;
        }
        // TOML has only signed integers.
        (volume.serial, volume.deployment) = (volume.serial + 1, (runtime::random_u64() >> 2) + 1);
        server.user = self.records().claim_volume(name)?;
        // Before the definition, so that each node that installs it also has this node's list.
        self.records().exchange_trust().map(drop)
    }

    /// Copies the root filesystem of a new version into the store.
    pub(super) fn upload_files(&self, server: &mut Server) -> Result<()> {
        self.check_releases(server)?;
        let tree = self.change.tree(server);
        servers::add_volume_mount_point(&tree, server)?;
        let s3 = LocalS3::open(self.data)?;
        let (name, owners) = (files_name(server), server.owners());
        let known = std::mem::take(&mut server.stored_images);
        // Release 0.3 can run any other application, and expects a single stream.
        if server.has_separate_networks() {
            let all = self.parts(&s3, server, "", "")?;
            let images = stored_images::upload(&all, &name, &known, &tree, owners);
            server.stored_images = images.map_err(Error::StoreFiles)?;
        }
        let images = Vec::from_iter((0..server.stored_images.len()).map(stored_images::directory));
        let hash = files::upload(&self.parts(&s3, server, "", &name)?, &tree, owners, &images);
        server.files_hash = Some(hash.map_err(Error::StoreFiles)?);
        Ok(())
    }

    /// Writes the root filesystem of `stored`, from below `prefix`, to `tree`, which is replaced.
    fn download_files(&self, stored: &Server, prefix: &str, tree: &Path) -> Result<()> {
        let (s3, new) = (LocalS3::open(self.data)?, self.change.downloads());
        let (parts, hash) = (
            self.parts(&s3, stored, prefix, &files_name(stored))?,
            stored.files_hash.as_deref().unwrap_or_default(),
        );
        let (all, images) = (self.parts(&s3, stored, prefix, "")?, &stored.stored_images);
        let installed = self
            .previous(&stored.name)
            .map(|one| (self.change.tree(one), one.stored_images.as_slice()));
        let result = file_trees::remove(&new)
            .and_then(|()| files::download(&parts, hash, &new, stored.owners()))
            .and_then(|()| stored_images::download(&all, images, installed, &new, stored.owners()))
            .and_then(|()| file_trees::remove(tree))
            .and_then(|()| std::fs::rename(&new, tree));
        result
            .and(file_trees::remove(&new))
            .map_err(Error::FetchFiles)
    }

    /// The parts of the version with this [`files_name`], or of all versions if `name` is empty.
    fn parts(
        &self,
        s3: &LocalS3<'_>,
        server: &Server,
        prefix: &str,
        name: &str,
    ) -> Result<StoredParts<'_>> {
        let bucket = bucket_of(&server.name);
        let prefix = format!("{prefix}{FILES_PREFIX}{name}");
        Ok(StoredParts {
            reader: s3.private_bucket(&format!("{bucket}/{prefix}"), false)?,
            data: self.data,
            bucket,
            prefix,
            key: self.records().key(server)?,
        })
    }

    /// Deletes the stored root filesystems for which `selects` returns true. It gets each one's
    /// version, and whether it belongs to `server`. Anything that a failure leaves behind is
    /// deleted after the next change. Earlier images stay while `server` or its kept version uses
    /// them; a version that can still be committed reuses no others.
    pub(super) fn delete_files(&self, server: &Server, selects: impl Fn(u32, bool) -> bool) {
        let kept = server.kept_version.iter();
        let kept = kept.flat_map(|kept| &kept.server.stored_images);
        let used = Vec::from_iter(kept.chain(&server.stored_images));
        let is_selected = |key: &str| {
            let key = key.trim_prefix(FILES_PREFIX);
            let version = key.split('-').next().and_then(|text| text.parse().ok());
            let is_own = key.starts_with(&files_name(server));
            let is_shared = !is_own && used.iter().any(|image| key.starts_with(&image.prefix));
            !is_shared && version.is_some_and(|version| selects(version, is_own))
        };
        if server.volume.is_some() {
            let _ = self.delete_objects(&bucket_of(&server.name), FILES_PREFIX, is_selected);
        }
    }

    /// See [`Node::delete_objects`].
    pub(super) fn delete_objects(
        &self,
        bucket: &str,
        prefix: &str,
        selects: impl Fn(&str) -> bool,
    ) -> Result<()> {
        let delete = async |node: &Node| match node.bucket(bucket).await? {
            Some(bucket) => node.delete_objects(bucket.id, prefix, selects).await,
            None => Ok(()),
        };
        Ok(Node::run(connect_for_backup(self.data)?, delete)?)
    }

    /// Assigns an installed application to this node, without waiting for its start.
    pub(super) fn move_here(&self, name: &str) -> Result<()> {
        if !self
            .previous(name)
            .is_some_and(|one| one.volume.is_some() && one.state == State::Serves)
        {
            return Ok(());
        }
        let own = self.records().own_name()?;
        // A node that its places exclude offers it only for a trial, with its next report.
        let until = Instant::now() + OFFER_TIMEOUT;
        let args = ["move", name, &own, "--no-wait"];
        let request = || match call_with_progress(self.data, &args, false, notice)? {
            (0, _) => Ok(()),
            (_, text) => Err(refusal(&text).to_owned()),
        };
        while let Err(why) = request() {
            if until < Instant::now() {
                return Err(why.into());
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// Commits a new version here and in the cluster.
    pub(super) fn commit_replicated(&self, server: &Server) -> Result<()> {
        match self
            .previous(&server.name)
            .is_some_and(|previous| previous.volume.is_none())
        {
            // Commit locally first: the old local server must never run again once other nodes may
            // run the replicated one. If publishing fails, `sync` repeats it.
            true => self
                .commit(server)
                .and_then(|()| self.publish(server, true)),
            false => self
                .publish(server, true)
                .and_then(|()| self.commit(server)),
        }
    }

    /// Commits a change for the whole cluster. The caller must already have incremented the serial
    /// number.
    pub(super) fn publish(&self, server: &Server, is_installed: bool) -> Result<()> {
        let Some(VolumeSpec { serial, .. }) = server.volume else {
            return Ok(());
        };
        self.check_places(server)?;
        // A right can always be withdrawn, even if an old node has joined since the installation.
        let before = self.previous(&server.name);
        if is_installed && before.and_then(Server::needs_newer_than_0_3).is_none() {
            self.check_releases(server)?;
        }
        self.records().publish(
            &Record {
                server: server.clone(),
                is_installed,
            },
            serial.saturating_sub(1),
        )
    }

    /// Resizes a volume, and waits until the node that runs the application has applied it.
    pub(crate) fn grow_volume(&self, name: &str, disk_mb: u32) -> Result<Output> {
        let server = self.find(name)?.grown(disk_mb)?;
        self.publish(&server, true)?;
        self.commit(&server)?;
        self.apply(&server)?;
        let until = Instant::now() + APPLICATION_TIMEOUT;
        let has_grown = |all: &Placement| all.of_definition(&server)?.is_serving.then_some(());
        Placement::wait(self.data, until, has_grown).ok_or(Error::GrowthPending(name.into()))?;
        let size = protocol::units::format_mebibytes(disk_mb);
        let text = format!("The volume of {name} is now {size}.\n");
        Ok((text, json!({"name": name, "disk_mb": disk_mb})))
    }
}

/// Checks that a requested replicated volume is supported. A new application gets one by
/// default if the cluster is suitable.
pub(super) fn choose_storage(
    context: Context<'_>,
    installed: &[Server],
    installation: &mut Installation,
    demand: Storage,
) -> Result<()> {
    let server = &mut installation.server;
    let records = Records {
        context,
        timeout: CALL_TIMEOUT,
    };
    let is_alone = || records.members().is_ok_and(|all| all.len() < 2);
    match demand {
        Storage::Local => Ok(()),
        Storage::Replicated => check_replicable(context.data, installed, server)
            .map(drop)
            .map_err(|why| Error::NotReplicable(server.name.clone(), why.into())),
        Storage::Any if server.runtime.is_some() => Ok(()),
        Storage::Any => {
            let suitable =
                match is_alone() {
                    true => Err(Error::Standalone),
                    false => check_replicable(context.data, installed, server).and_then(|found| {
                        match found.copies.min(found.zones) {
                            ZONES_MIN.. => Ok(()),
                            _ => Err(Error::TooFewZones),
                        }
                    }),
                };
            let Err(why) = suitable else {
                return Ok(installation.storage.apply(server, None)?);
            };
            warn(&format!(
                "the data of {} stays on this node only, because {why}",
                server.name
            ));
            Ok(())
        }
    }
}

fn check_replicable(data: &Path, installed: &[Server], server: &Server) -> Result<Placement> {
    check_node(data)?;
    let is_local = |name: &&String| {
        installed
            .iter()
            .any(|one| one.name == **name && one.volume.is_none())
    };
    match (server.uses.iter().find(is_local), &server.folder) {
        _ if server.runtime.is_some() => Err(Error::IsRuntime),
        (Some(other), _) => Err(Error::UsesLocal(other.clone())),
        (_, Some(_)) => Err(Error::HasFolder),
        _ => Placement::fetch(data),
    }
}

/// Fails if this node cannot mount volumes.
fn check_node(data: &Path) -> Result<()> {
    let ids = plan::ids_of_node(data);
    if !ids.separates_services() {
        return Err(Error::Unprivileged);
    }
    if !ids.has_all() {
        return Err(Error::InUserNamespace);
    }
    match VOLUME_DEVICES.iter().find(|path| !Path::new(path).exists()) {
        Some(path) => Err(Error::NoDevice(path)),
        None => Ok(()),
    }
}

/// The key prefix of a version's root filesystem, after [`FILES_PREFIX`].
fn files_name(server: &Server) -> String {
    format!(
        "{}-{}/",
        server.version,
        server
            .partial_update
            .map_or(server.volume.unwrap_or_default().deployment, |update| {
                update.id
            })
    )
}

/// The mounted volume of an application whose init process runs on this node, as seen by that
/// process.
pub(crate) fn mounted_volume(
    measured: &ServiceList,
    server: &Server,
) -> Option<std::path::PathBuf> {
    let row = measured
        .get(&server.name)
        .filter(|row| ["starting", "ready"].contains(&field(row, "state")))?;
    let mount = if server.container_names().is_some() {
        "volume"
    } else {
        "data"
    };
    let path = format!("/proc/{}/root/{mount}", row.get("pid")?.as_u64()?);
    let is_loop_device = |found: rustix::fs::Stat| rustix::fs::major(found.st_dev) == LOOP_MAJOR;
    rustix::fs::stat(&path)
        .is_ok_and(is_loop_device)
        .then(|| path.into())
}

/// The major device number of loop devices.
const LOOP_MAJOR: u32 = 7;
