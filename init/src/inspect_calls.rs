//! Init's responses to the `console` service.

use crate::{Init, appliance_facts, disk_lock, upgrade};
use protocol::apps::{Kind, Request};
use protocol::channel::ReceiveBuffer;
use protocol::config::Permission;
use protocol::inspect::{InspectAnswer, InspectCall, Node, Power};
use protocol::systems::Progress;
use protocol::text::os_error;
use std::{fs, io};

/// The response to `reboot` on a host.
const REBOOT_REFUSED: &str =
    "`reboot` is only available on an appliance; use `poweroff` to stop this node";

/// The response to `restart --node` if the launcher starts several nodes.
const IN_LOCAL_CLUSTER: &str =
    "a node started by `up --nodes` cannot restart on its own; restart that command";

/// The response to `restart --node` if it would be an upgrade that nobody requested.
pub(crate) const UPGRADE_PENDING: &str =
    "another version is installed, so a restart would upgrade the node; use `trousseau upgrade`";

/// The response to `server` on a host without ssh.
const NEEDS_SSH: &str = "this node has no ssh; run the command without the word `server`, or for the web console run on the host: `trousseau config set console.allow+=applications`";

impl Init {
    /// Answers the calls on init's own door.
    pub(crate) fn answer(&mut self, buffer: &mut ReceiveBuffer) {
        let Some(mut door) = self.daemons.door.take() else {
            return;
        };
        // An error means that the bus has exited. Restarting it creates a new door.
        if door.turn(buffer, |_, call, _| self.respond(call)).is_ok() {
            self.daemons.door = Some(door);
        }
    }

    fn respond(&mut self, call: InspectCall) -> InspectAnswer {
        let encryption = self.disk_encryption();
        let Self {
            daemons,
            log,
            processes,
            config,
            identity,
            started,
            missing,
            appliance,
            stopping,
            ready,
            ..
        } = self;
        match call {
            _ if encryption.is_locked() && !disk_lock::works_while_locked(&call) => {
                InspectAnswer::Refused(disk_lock::LOCKED.into())
            }
            InspectCall::Unlock(key) => self.answer_unlock(&key),
            InspectCall::ReplaceRecoveryKey => self.propose_recovery_key(),
            InspectCall::ConfirmRecoveryKey(key) => self
                .confirm_recovery_key(&key)
                .map_or_else(InspectAnswer::Refused, |()| InspectAnswer::Done),
            InspectCall::Node => InspectAnswer::Node(Box::new(Node {
                name: identity.name.clone(),
                zone: identity.zone.clone(),
                s3: match appliance {
                    Some(_) => appliance_facts::client_address(&config.s3()),
                    None => config.s3(),
                },
                region: config.node.s3.region.clone().unwrap_or_default(),
                version: env!("CARGO_PKG_VERSION").into(),
                kernel: rustix::system::uname().release().to_string_lossy().into(),
                uptime_ms: started.elapsed().as_millis() as u64,
                // Not before the start is complete: until then, a new configuration is not saved,
                // and a new system is not confirmed.
                ready: *ready && daemons.all_ready() && !encryption.is_locked(),
                founder: identity.founder,
                missing: missing.clone(),
                machine: appliance
                    .as_ref()
                    .map(|appliance| appliance_facts::machine(appliance, &config.node, encryption)),
                upgrade: upgrade(config, appliance.as_ref()),
            })),
            InspectCall::Processes { with_descriptors } => {
                let mut all = processes.all();
                if with_descriptors {
                    processes.add_descriptors(&mut all);
                }
                InspectAnswer::Processes(all)
            }
            InspectCall::ShowCluster(cluster) => {
                let due = appliance.as_mut().and_then(|one| {
                    let is_awaited = one.setup.as_ref().is_some_and(crate::Setup::is_starting);
                    one.summary.receive(cluster, *ready, is_awaited)
                });
                InspectAnswer::DueInMs(due.map(|time| time.as_millis() as u64))
            }
            InspectCall::Services => InspectAnswer::Services(daemons.describe()),
            InspectCall::Logs { service, lines } => {
                InspectAnswer::Logs(log.last(service.as_deref(), lines))
            }
            InspectCall::Restart { .. }
            | InspectCall::Trace { .. }
            | InspectCall::Traced { .. } => daemons.answer(&call),
            InspectCall::ReloadGuests => match self.reload_guests() {
                Ok(()) => InspectAnswer::Done,
                Err(error) => InspectAnswer::Refused(os_error(&error)),
            },
            InspectCall::Power(Power::Reboot) if appliance.is_none() => {
                InspectAnswer::Refused(REBOOT_REFUSED.into())
            }
            InspectCall::Renew if upgrade(config, appliance.as_ref()).is_none() => {
                InspectAnswer::Refused("already running the installed version".into())
            }
            InspectCall::RestartNode if appliance.is_some() => {
                self.restart_node();
                InspectAnswer::Done
            }
            InspectCall::RestartNode if config.installed.is_none() => {
                InspectAnswer::Refused(IN_LOCAL_CLUSTER.into())
            }
            InspectCall::RestartNode if upgrade(config, None).is_some() => {
                InspectAnswer::Refused(UPGRADE_PENDING.into())
            }
            InspectCall::Renew | InspectCall::RestartNode => {
                self.renew(0);
                InspectAnswer::Done
            }
            InspectCall::ReceiveSystem { .. }
            | InspectCall::InstallSystem { .. }
            | InspectCall::KeepUpload { .. }
            | InspectCall::StartApps(Request::Command(_))
            | InspectCall::AppsReport(Kind::Command) => {
                let answered = self.administer(call);
                self.upload.clean_up();
                or_refused(answered)
            }
            InspectCall::ReadSystem { digest, offset } => {
                let piece = self
                    .upgrades()
                    .and_then(|all| all.read_piece(&digest, offset));
                or_refused(piece.map(InspectAnswer::Piece).map_err(io::Error::other))
            }
            InspectCall::ReceivePiece { sender, piece } => {
                let progress = self.upgrades().map(|all| all.receive(&sender, &piece));
                InspectAnswer::Progress(progress.unwrap_or(Progress::NotAnAppliance))
            }
            InspectCall::WithdrawSystem { digest } => {
                let done = self.upgrades().and_then(|all| all.withdraw(&digest));
                or_refused(done.map(|()| InspectAnswer::Done).map_err(io::Error::other))
            }
            InspectCall::StartApps(request) => {
                let started = self.apps.start(request, config, daemons.spawner());
                or_refused(started.map(|()| InspectAnswer::Done))
            }
            InspectCall::AppsReport(kind) => or_refused(
                self.apps
                    .report(kind, config.data.path())
                    .map(InspectAnswer::Apps),
            ),
            InspectCall::Trust { nodes, is_initial } => {
                let added = apps::trust::add(config.data.path(), &nodes, is_initial);
                or_refused(added.map(|()| InspectAnswer::Done))
            }
            InspectCall::Config(call) => match self.configure(call) {
                Ok(report) => InspectAnswer::Config(report),
                Err(why) => InspectAnswer::Refused(why),
            },
            InspectCall::WebConfig(call) => self
                .configure_from_web(call)
                .map_or_else(InspectAnswer::Refused, InspectAnswer::Config),
            InspectCall::Disks(call) => match self.answer_disks(call) {
                Ok(disks) => InspectAnswer::Disks(disks),
                Err(why) => InspectAnswer::Refused(why),
            },
            InspectCall::Drives(call) => match self.answer_drives(call) {
                Ok(drives) => InspectAnswer::Drives(drives),
                Err(why) => InspectAnswer::Refused(why),
            },
            InspectCall::Power(action) => {
                log.info(format!("an operator requested {action:?}"));
                stopping.get_or_insert(action);
                InspectAnswer::Done
            }
        }
    }

    /// Answers the calls about uploads and servers.
    fn administer(&mut self, call: InspectCall) -> io::Result<InspectAnswer> {
        let (config, data) = (&self.config, self.config.data.path());
        let is_allowed = Permission::Applications.is_in(&config.node.console.allow);
        if self.appliance.is_none() && config.ssh().is_none() && !is_allowed {
            return Err(io::Error::other(NEEDS_SSH));
        }
        match call {
            InspectCall::ReceiveSystem { offset, bytes } => self.upload.receive(offset, &bytes)?,
            InspectCall::InstallSystem { hash } => {
                let file = self.upload.complete(&hash).and_then(fs::File::open);
                let mut upgrades = self.upgrades().map_err(io::Error::other)?;
                file.map_err(Into::into)
                    .and_then(|file| upgrades.install(&file, None))
                    .map_err(|why| io::Error::other(format!("cannot install the system: {why}")))?;
            }
            InspectCall::KeepUpload { hash } => {
                fs::rename(self.upload.complete(&hash)?, data.join(apps::UPLOAD))?;
            }
            InspectCall::StartApps(request) => {
                self.apps.start(request, config, self.daemons.spawner())?
            }
            _ => {
                return self
                    .apps
                    .report(Kind::Command, data)
                    .map(InspectAnswer::Apps);
            }
        }
        Ok(InspectAnswer::Done)
    }
}

fn or_refused(result: io::Result<InspectAnswer>) -> InspectAnswer {
    result.unwrap_or_else(|why| InspectAnswer::Refused(os_error(&why)))
}
