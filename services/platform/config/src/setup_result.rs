//! The last part of setup, in the loop of the new node: reports its start and its admission to the
//! owner, and then stops the server.

use super::{CGROUP, Setup, UNREAD_RESULT_LIFETIME};
use crate::identity::Keys;
use crate::log::Log;
use crate::{DataDir, Init, host};
use protocol::channel::ReceiveBuffer;
use protocol::inspect::ClusterSummary;
use setup::calls::{Outcome, Stage};
use std::os::fd::AsFd;
use std::time::Instant;
use supervision::STOP_TIMEOUT;

/// The number of log lines that are searched for the reason why the cluster is unreachable.
const RECENT_LINES: u32 = 20;

impl Init {
    /// Serves the setup page, if this node was just installed.
    pub(crate) fn serve_setup(&mut self, buffer: &mut ReceiveBuffer) {
        let Some(appliance) = &mut self.appliance else {
            return;
        };
        let Some(setup) = &mut appliance.setup else {
            return;
        };
        setup.note_admission(&self.config.data);
        if self.ready && self.stopping.is_none() && setup.is_starting() {
            let (name, cluster) = (&self.identity.name, appliance.summary.cluster.as_ref());
            match cluster {
                _ if self.identity.founder => setup.finish(name, true, &self.daemons.ssh),
                Some(ClusterSummary {
                    is_member: true, ..
                }) => {
                    setup.finish(name, false, &self.daemons.ssh);
                }
                _ => {
                    let problem = last_problem(&self.log);
                    setup.stage = Stage::Joining { problem };
                }
            }
        }
        if setup.closing.is_some_and(|at| at <= Instant::now()) {
            setup.server.process.stop(STOP_TIMEOUT);
        }
        setup.start_server(&mut self.log);
        setup.serve(&mut self.log, buffer);
        let server = &setup.server.process;
        self.daemons.other_child = server.pid();
        if server.is_stopped() && !server.is_running() {
            appliance.setup = None;
            host::remove_cgroups(CGROUP);
        } else if setup.is_abandoned() {
            self.restart_node();
        }
    }

    /// Passes a fatal error on to the owner, who can then try again. Returns `false` if setup is
    /// over.
    pub(crate) fn report_to_setup(&mut self, error: &str) -> bool {
        let setup = self.appliance.as_mut().and_then(|one| one.setup.as_mut());
        let Some(setup) = setup else {
            return false;
        };
        setup.note_admission(&self.config.data);
        if setup.is_final.get() {
            return false;
        }
        if setup.is_starting() {
            setup.abandon(Some(error.into()));
        }
        true
    }
}

impl Setup {
    /// Whether the new node has yet to become ready or to be admitted.
    pub(crate) fn is_starting(&self) -> bool {
        matches!(self.stage, Stage::Working { .. } | Stage::Joining { .. }) && !self.is_abandoned()
    }

    /// Undoing the installation of a member would leave a dead node in the cluster's roster.
    fn note_admission(&self, data: &DataDir) {
        if self.is_starting() && !self.is_final.get() {
            self.is_final.set(is_admitted(data) == Some(true));
        }
    }

    /// `ssh` is the text with which debug-ssh has reported that it is ready.
    fn finish(&mut self, name: &str, is_founder: bool, ssh_ready: &str) {
        self.is_final.set(true);
        let address = self.addresses.first().map(ToString::to_string);
        let ssh = format!("ssh root@{}", address.as_deref().unwrap_or("ADDRESS"));
        let is_on_boot_disk = self
            .installed
            .as_ref()
            .is_some_and(|disk| self.medium.is(disk));
        let mut next_steps =
            Vec::from_iter((!is_on_boot_disk).then(|| "Remove the USB stick.".into()));
        next_steps.push(format!("Check the node: `{ssh} status`"));
        next_steps.extend(match is_founder {
            true => [
                format!("Get the access key for S3, on port 3900: `{ssh} first-key`"),
                format!("Invite another machine: `{ssh} invite`"),
            ],
            false => [
                format!("Give it a share of the data: `{ssh} layout assign {name}`"),
                format!("Apply the layout: `{ssh} layout apply`"),
            ],
        });
        self.stage = Stage::Done(Outcome {
            name: name.into(),
            addresses: self.addresses.clone(),
            host_key: host_key(ssh_ready).unwrap_or_default().into(),
            recovery_key: self.recovery_key.clone(),
            next_steps,
        });
        self.closing = Some(Instant::now() + UNREAD_RESULT_LIFETIME);
    }
}

/// The fingerprint in `host key SHA256:…, 1 authorised key`.
fn host_key(ready: &str) -> Option<&str> {
    Some(ready.strip_prefix("host key ")?.split_once(", ")?.0)
}

/// Whether the stored roster has this node and another one.
fn is_admitted(data: &DataDir) -> Option<bool> {
    let roster = membership::stored_roster(DataDir::roster(data.as_fd()).ok()?)?;
    let key = Keys::of(data.as_fd()).ok()?.node_key;
    Some(roster.member(&key).is_some() && roster.members().count() > 1)
}

fn last_problem(log: &Log) -> Option<String> {
    let lines = ["bus", "membership"].map(|daemon| log.last(Some(daemon), RECENT_LINES));
    lines.concat().iter().rev().find_map(|line| {
        let (_, text) = line.split_once(" warn: ").or(line.split_once(" error: "))?;
        Some(text.to_owned())
    })
}
