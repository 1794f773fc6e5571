//! An update that restarts only the containers that have changed.
//!
//! The other containers keep acknowledging writes, so there is no trial whose data could be
//! discarded. The new version is committed first, and whichever node runs the application follows
//! it. If it fails, another such update brings the previous containers back, on the current data.

use super::replicated::Placement;
use super::{APPLICATION_TIMEOUT, Installer, watch};
use crate::commands::list::crash_loops;
use crate::commands::logs::container_tail;
use crate::commands::services::report_running;
use crate::flush::wait_for_write_lag;
use crate::progress::notice;
use crate::running_application::{call, wait};
use crate::{Error, Result};
use containers::requests::{self, Request};
use node_client::output::Output;
use node_client::running_node::{ServiceList, field};
use servers::{Difference, Installation, KeptSources, KeptVersion, PartialUpdate, Server, Version};
use std::collections::BTreeSet;
use std::time::Duration;

impl Installer<'_> {
    /// Says what the staged version restarts. Installs it, unless it needs a new sandbox.
    pub(super) fn update_changed(&self, options: &Installation) -> Result<Option<Output>> {
        let (new, name) = (&options.server, &options.server.name);
        let Ok(old) = self.find(name) else {
            return Ok(None);
        };
        if old.login.secret.is_some() {
            // The node of an earlier trial may have been lost before it could do this.
            self.reconcile_login(name)
                .map_err(|why| self.abandon(new, why))?;
        }
        match self.difference(&old, new) {
            Difference::Sandbox(why) => {
                if !new.run_state.is_stopped {
                    notice(&format!("All of {name} restarts, because {why}.\n"));
                }
                Ok(None)
            }
            Difference::Nothing => {
                file_trees::remove(&self.change.staging())?;
                self.delete_key(new)?;
                if self.is_failing(&old)? {
                    return Err(Error::UnchangedAndFailing(name.clone()));
                }
                let text = format!("{name} is up to date. Nothing was restarted.\n");
                let (_, fields) = report_running(name, old.listen.iter().map(|one| one.range));
                Ok(Some((text, fields)))
            }
            Difference::Containers(names) => {
                self.delete_key(new)?;
                self.replace_containers(&old, options, &names).map(Some)
            }
        }
    }

    fn difference(&self, old: &Server, new: &Server) -> Difference {
        let version = |server, tree| Version {
            server,
            files: KeptSources(tree),
        };
        match version(old, self.change.tree(old)).difference(&version(new, self.change.staging())) {
            all @ Difference::Sandbox(_) => all,
            _ if !self.can_keep_key(old, new) => Difference::Sandbox("it needs a new access key"),
            Difference::Containers(_) if !self.is_serving(old) => {
                Difference::Sandbox("it is not running")
            }
            // The kept version may have the only undamaged data, and a failed trial preserves it.
            Difference::Containers(_)
                if old.partial_update.is_some_and(|last| last.is_take_back) =>
            {
                Difference::Sandbox("its last update failed")
            }
            difference => difference,
        }
    }

    pub(super) fn is_failing(&self, server: &Server) -> Result<bool> {
        let services = ServiceList::fetch(self.data)?;
        let placement = server
            .volume
            .map(|_| Placement::fetch(self.data))
            .transpose()?;
        let row = services
            .get(&server.name)
            .unwrap_or(&serde_json::Value::Null);
        Ok(!server.run_state.is_stopped
            && (field(row, "state").starts_with("failed")
                || crash_loops(server, row, placement.as_ref())
                    .iter()
                    .any(|name| !server.run_state.stops(name))))
    }

    pub(super) fn is_serving(&self, server: &Server) -> bool {
        let name = &server.name;
        match server.volume {
            _ if server.run_state.is_stopped => false,
            Some(_) => Placement::fetch(self.data)
                .is_ok_and(|all| all.of(name).is_some_and(|one| one.is_serving)),
            None => ServiceList::fetch(self.data).is_ok_and(|all| {
                all.get(name)
                    .is_some_and(|row| field(row, "state") == "ready")
            }),
        }
    }

    fn replace_containers(
        &self,
        old: &Server,
        options: &Installation,
        names: &BTreeSet<String>,
    ) -> Result<Output> {
        let name = &old.name;
        notice(&match Vec::from_iter(names.iter().cloned()).join(", ") {
            list if list.is_empty() => "No container has changed, so none restarts.\n".into(),
            list => format!("Only these containers restart: {list}\n"),
        });
        let new = self.commit_staged(old, &options.server, names, false)?;
        let period = options.watch.unwrap_or(watch::PERIOD) * u32::from(!names.is_empty());
        // Meanwhile, this node must apply the changes of other nodes.
        self.change.unlocked(|| {
            let timeout = options.wait.unwrap_or(APPLICATION_TIMEOUT);
            let Err(why) = self.wait_updated(&new, names, period, timeout) else {
                return Ok(());
            };
            if names.is_empty() {
                return Err(Error::Uncertain(why.into()));
            }
            let tail = |container: &String| container_tail(self.data, name, container).ok();
            notice(&String::from_iter(names.iter().map_while(tail)));
            let taken_back = Installer::open(self.context)
                .and_then(|current| current.take_back(old, &new, names));
            Err(
                match taken_back.and_then(|last| {
                    self.wait_updated(&last, names, Duration::ZERO, APPLICATION_TIMEOUT)
                }) {
                    Ok(()) => Error::TakenBack(why.into(), name.clone()),
                    Err(second) => Error::UndoFailed(
                        why.into(),
                        Error::NotTakenBack(second.into(), name.clone()).into(),
                    ),
                },
            )
        })??;
        let (mut text, fields) = self.report(&new);
        if !names.is_empty() {
            text += &super::kept_version::describe(name);
        }
        Ok((text, fields))
    }

    /// Commits the staged tree with these `settings` as the version after `old`, in its sandbox.
    /// `old` becomes the kept version if containers change, unless it is being taken back.
    fn commit_staged(
        &self,
        old: &Server,
        settings: &Server,
        names: &BTreeSet<String>,
        is_take_back: bool,
    ) -> Result<Server> {
        let (sandbox, id) = (old.sandbox_version(), runtime::random_u64());
        let mut new = settings.in_sandbox_of(old).revised();
        new.version += 1;
        new.stored_images.clone_from(&settings.stored_images);
        new.partial_update = Some(PartialUpdate {
            sandbox,
            id,
            is_take_back,
        });
        let tree = self.change.tree(&new);
        let mut prepare = || -> Result<()> {
            self.change.prepare_sandbox(&new)?;
            file_trees::remove(&tree)?;
            std::fs::rename(self.change.staging(), &tree)?;
            servers::update_access_key(&tree, &new)?;
            KeptSources(tree.clone()).set_revisions(
                &KeptSources(self.change.tree(old)),
                names,
                id,
            )?;
            if new.volume.is_some() {
                self.upload_files(&mut new)?;
            }
            if !is_take_back && !names.is_empty() {
                new.kept_version = Some(self.save_running(old)?.into());
            }
            Ok(())
        };
        if let Err(why) = prepare() {
            let _ = file_trees::remove(&tree);
            self.delete_files(&new, |_, is_own| is_own);
            return Err(Error::Undone(why.into()));
        }
        let committed = self.publish(&new, true).and_then(|()| self.commit(&new));
        committed
            .and_then(|()| self.apply(&new))
            .map_err(|why| Error::Uncertain(why.into()))?;
        self.discard_old_versions(&new)?;
        Ok(new)
    }

    /// Saves all volumes of a running version as they are at one instant.
    fn save_running(&self, old: &Server) -> Result<KeptVersion> {
        let mut server = old.clone();
        (server.key, server.kept_version) = (None, None);
        server.has_copied_data = old.volume.is_none();
        let mut kept = KeptVersion {
            server,
            snapshot: None,
            replaced_ms: runtime::unix_ms(),
        };
        if old.volume.is_some() {
            let timeout = Some(APPLICATION_TIMEOUT);
            call(self.data, &old.name, &Request::Flush, &[], timeout)?;
            wait_for_write_lag(old);
            kept.snapshot = Some(self.take_undo_snapshot(&old.name)?);
            return Ok(kept);
        }
        notice("All containers pause while the data is copied for `app rollback`.\n");
        let _pause = self.change.pause(old)?;
        // Without retries: an init that starts now waits for the end of the pause.
        let paused = requests::call(
            &self.change.data(old),
            &Request::Pause,
            &[],
            Some(APPLICATION_TIMEOUT),
        );
        paused.map_err(|error| Error::Request(old.name.clone(), error))?;
        if let Err(error) = self.change.copy_volumes(old, &kept.server) {
            // Before the containers resume, because the copy may fill the disk.
            file_trees::remove(&self.change.data(&kept.server))?;
            return Err(Error::CopyFiles(error));
        }
        Ok(kept)
    }

    fn wait_updated(
        &self,
        new: &Server,
        names: &BTreeSet<String>,
        period: Duration,
        timeout: Duration,
    ) -> Result<()> {
        if !period.is_zero() {
            notice(&format!(
                "Checking that they run for {} s without a crash.\n",
                period.as_secs()
            ));
        }
        let request = Request::WaitUpdated {
            version: new.version,
            names: names.clone(),
            period,
        };
        wait(self.data, &new.name, &request, timeout + 2 * period)
    }

    /// Commits the files and settings of `old` again, unless another command has followed `failed`.
    fn take_back(&self, old: &Server, failed: &Server, names: &BTreeSet<String>) -> Result<Server> {
        if self.find(&old.name)? != *failed {
            return Err(Error::Conflict(old.name.clone()));
        }
        file_trees::remove(&self.change.staging())?;
        file_trees::copy(&self.change.tree(old), &self.change.staging(), old.owners())
            .map_err(Error::CopyFiles)?;
        self.commit_staged(failed, &old.with_passwords_of(failed), names, true)
    }
}
