//! A process that was started on demand ([`protocol::sandboxes`]). It sends no heartbeats, and is
//! not restarted: the requesting service controls its lifetime.

use crate::cgroup::Cgroup;
use crate::running::is_readable;
use crate::{Isolation, Reason, Spawner, StartOptions};
use manifests::{Manifest, Policy};
use protocol::Channel;
use protocol::sandboxes::SANDBOXES_MAX;
use rustix::net::SendFlags;
use rustix::process::{Signal, pidfd_send_signal};
use sandbox_profiles::Child;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

/// The user number of the first slot for scripts. Scripts need their own range, because the user
/// numbers that follow their runtime's number belong to servers.
const FIRST_SCRIPT_USER: u16 = 65_000;

/// A running on-demand process.
pub struct Sandbox {
    child: Child,
    cgroup: Cgroup,
    memory_kills: u64,
    control: Channel,
    is_killed: bool,
    /// The `tree` of its manifest.
    tree: Option<String>,
}

impl Sandbox {
    /// Starts the process with the user and the cgroup of `slot`, which must be unused. `tree`: the
    /// directory that its manifest names.
    pub fn start(
        spawner: &Spawner,
        mut manifest: Manifest,
        tree: Option<BorrowedFd<'_>>,
        slot: u16,
        memory_mb: u32,
        [start, log, control]: [OwnedFd; 3],
    ) -> Result<Self, String> {
        let mut total = manifest.limits;
        total.processes *= SANDBOXES_MAX as u32;
        let group = spawner.cgroups.group(&manifest.name, &total);
        let group = group.map_err(|errno| format!("cgroup: {errno}"))?;
        manifest.limits.memory_mb = memory_mb.min(total.memory_mb);
        let first_user = tree.map_or(manifest.user, |_| Some(FIRST_SCRIPT_USER));
        manifest.user = first_user.map(|first| first + slot);
        let cgroup = group.prepare(&slot.to_string(), &manifest.limits);
        if let Some(missing) = cgroup.missing().first() {
            return Err(missing.clone());
        }
        let options = StartOptions {
            tree,
            ..StartOptions::new(&manifest, Isolation::Full)
        };
        Ok(Self {
            memory_kills: cgroup.memory_kills(),
            child: spawner.confine(&options, &cgroup, start, log.as_fd())?,
            cgroup,
            control: control.into(),
            is_killed: false,
            tree: manifest.tree,
        })
    }

    /// The descriptors that become readable when [`Sandbox::turn`] has something to do.
    pub fn descriptors(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        let control = (!self.is_killed).then(|| self.control.as_fd());
        control.into_iter().chain([self.child.pidfd.as_fd()])
    }

    /// Kills the process if it is no longer wanted, or its runtime was replaced or removed. Returns
    /// whether it has exited.
    pub fn turn(&mut self, policy: &Policy) -> bool {
        let has_runtime = self.tree.is_none() || policy.runtimes().any(|one| one.tree == self.tree);
        if !self.is_killed && (!has_runtime || is_readable(self.control.as_fd())) {
            self.is_killed = true;
            let _ = pidfd_send_signal(&self.child.pidfd, Signal::KILL);
        }
        let Some(reason) = Reason::reap(&self.child, &self.cgroup, self.memory_kills) else {
            return false;
        };
        let _ = self
            .control
            .send(reason.to_string().as_bytes(), &[], SendFlags::DONTWAIT);
        true
    }
}
