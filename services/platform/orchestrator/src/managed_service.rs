//! One service of this node: its manifest, its process, and its lease if the cluster places it.

use crate::assignment::Definition;
use crate::attached_volume::AttachedVolume;
use crate::disk_use::DiskUse;
use crate::lease::{Lease, Renewal};
use crate::poll_result::PollResult;
use crate::replica::{NextStep, Replica};
use crate::write_limit::WriteLimit;
use manifests::Manifest;
use protocol::channel::ReceiveBuffer;
use protocol::inspect::{ELSEWHERE, NOT_PLACED, STOPPING, Service};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::{Duration, Instant};
use supervision::{Event, Reason, STOP_TIMEOUT, SupervisedProcess, is_readable};

/// The relay carries all other services' connections to other nodes, so it stops last.
const RELAY: &str = "relay";

/// A service under the orchestrator's supervision.
pub(crate) struct ManagedService {
    pub(crate) definition: Definition,
    pub(crate) process: SupervisedProcess,
    /// For a service with a placement. `None`: it runs on every node.
    pub(crate) lease: Option<Lease>,
    /// For a server with a replicated volume.
    pub(crate) replica: Option<Replica>,
    /// The names and kinds of the descriptors that the last process got.
    pub(crate) grants: Vec<(String, String)>,
    /// The descriptors reserved for an idle service's next start. A client that connects to one of
    /// them wakes the service.
    pub(crate) reserved: Option<Vec<(String, OwnedFd)>>,
    /// For a service with a disk space limit.
    pub(crate) disk: Option<DiskUse>,
    /// For a guest whose writes are limited when they delay the store.
    pub(crate) write_limit: Option<WriteLimit>,
    /// Set while the process stops because an operator has removed or replaced the service. Holds
    /// the new definition, or `None` for a removal.
    successor: Option<Option<Definition>>,
}

impl ManagedService {
    pub(crate) fn new(definition: Definition) -> Self {
        let manifest = &definition.manifest;
        let mut service = Self {
            process: SupervisedProcess::new(&manifest.name),
            lease: Lease::of(manifest),
            replica: manifest.volume.map(|_| Replica::default()),
            definition,
            successor: None,
            grants: Vec::new(),
            reserved: None,
            disk: None,
            write_limit: None,
        };
        if !service.runs_locally() {
            service.process.stop(STOP_TIMEOUT);
        } else if service.manifest().stops_when_idle && service.manifest().is_built_in() {
            service.process.wait_for_client();
        }
        service
    }

    pub(crate) fn manifest(&self) -> &Manifest {
        &self.definition.manifest
    }

    /// Applies a new definition with as little disruption as possible. `None` removes the service.
    pub(crate) fn redefine(&mut self, new: Option<Definition>) {
        let (old, timeout) = (&self.definition, self.process.stop_timeout());
        let is_built_in = old.manifest.is_built_in();
        match new {
            Some(new) if self.successor.is_none() && new == *old => {}
            Some(new) if self.successor.is_none() && is_built_in && new.manifest.is_built_in() => {
                match new.startup_settings() == old.startup_settings() {
                    _ if new.settings == old.settings => {}
                    true => self.process.update(new.settings.clone(), Vec::new()),
                    false => self.process.restart(timeout),
                }
                self.definition = new;
            }
            // The manifest of a server also changes when another server begins to use it. The
            // server's init closes revoked connections itself.
            Some(new) if self.successor.is_none() && can_update_in_place(old, &new) => {
                if let Some(volume) = self
                    .replica
                    .as_mut()
                    .and_then(|replica| replica.volume.as_mut())
                {
                    volume.grow(&new.manifest);
                }
                self.reserved = None;
                self.definition = new;
            }
            new => {
                self.process.stop(timeout);
                self.successor = Some(new);
            }
        }
    }

    /// Switches to the new definition once the old process has exited. Returns whether the service
    /// still exists.
    pub(crate) fn finish_replacement(&mut self) -> bool {
        let has_exited = !self.is_active();
        match self.successor.take_if(|_| has_exited) {
            None => true,
            Some(None) => false,
            Some(Some(definition)) => {
                let is_same_placement = definition.manifest.placement == self.manifest().placement;
                let mut previous = std::mem::replace(self, Self::new(definition));
                if self.replica.is_some() && previous.replica.is_some() {
                    self.replica = previous.replica.take().map(Replica::for_new_version);
                }
                if is_same_placement && previous.runs_locally() {
                    self.lease = previous.lease;
                    self.process.resume();
                }
                true
            }
        }
    }

    /// The descriptors that become readable when [`ManagedService::turn`] has something to do.
    pub(crate) fn descriptors(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        let volume = self
            .volume()
            .into_iter()
            .flat_map(AttachedVolume::descriptors);
        self.process
            .descriptors()
            .chain(self.wake_descriptors())
            .chain(volume)
    }

    pub(crate) fn volume(&self) -> Option<&AttachedVolume> {
        self.replica.as_ref()?.volume.as_ref()
    }

    /// Whether its process only forwards clients to another node.
    pub(crate) fn is_proxy(&self) -> bool {
        self.replica.is_some() && self.volume().is_none()
    }

    /// Whether its process runs, or its volume is still attached.
    pub(crate) fn is_active(&self) -> bool {
        self.process.is_running() || self.volume().is_some()
    }

    /// The next action when a start is due.
    pub(crate) fn next_step(&self) -> NextStep {
        self.replica
            .as_ref()
            .map_or(NextStep::Start, Replica::next_step)
    }

    fn wake_descriptors(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        let reserved = self.reserved.iter().filter(|_| self.process.is_idle());
        reserved.flatten().map(|(_, one)| one.as_fd())
    }

    /// Drops the reserved descriptors of an idle application if a listener is missing among them.
    /// Its address was in use, and init may have opened it since.
    pub(crate) fn retry_missing_listeners(&mut self) {
        let count = self.manifest().grants.len();
        if self.replica.is_some() && self.process.is_idle() {
            self.reserved.take_if(|all| all.len() < count);
        }
    }

    /// Whether the service should run on this node now.
    pub(crate) fn runs_locally(&self) -> bool {
        self.lease.as_ref().is_none_or(Lease::is_held)
    }

    /// Whether the service is in its desired state: ready if it should run here, otherwise exited.
    /// The node does not wait for a failing operator-supplied program, an installed server, or a
    /// service that runs only while it has clients.
    pub(crate) fn is_settled(&self) -> bool {
        let has_failed = self.process.restarts() > 0 || self.process.has_failed();
        match self.runs_locally() {
            true if self.definition.manifest.tree.is_some() => true,
            true if self.definition.manifest.stops_when_idle => true,
            true => {
                self.process.is_ready()
                    || (self.definition.manifest.program.is_some() && has_failed)
            }
            false => !self.process.is_running(),
        }
    }

    /// Extends or ends the lease: the service runs on this node until `until_ms`, or not at all.
    /// Does nothing for a service without a placement.
    pub(crate) fn update_lease(&mut self, until_ms: Option<u64>, now_ms: u64) {
        let Some(lease) = &mut self.lease else {
            return;
        };
        match lease.renew(until_ms, now_ms) {
            Renewal::Unchanged => {}
            Renewal::Acquired if self.successor.is_some() => {}
            Renewal::Acquired => self.process.resume(),
            Renewal::Ended { left } => self.process.stop(self.process.stop_timeout().min(left)),
        }
    }

    /// Stops the service when its lease is about to expire, early enough for it to exit before the
    /// expiry.
    pub(crate) fn expire(&mut self, now_ms: u64) {
        if let Some(left) = self.lease.as_mut().and_then(|lease| lease.expire(now_ms)) {
            let name = &self.definition.manifest.name;
            runtime::warn!("stopping {name}: its lease is about to expire");
            self.process.stop(left);
        }
    }

    /// The next time at which its process or its lease must be checked.
    pub(crate) fn deadline(&self, now: Instant, now_ms: u64) -> Option<Instant> {
        let lease = self
            .lease
            .as_ref()
            .and_then(|lease| lease.time_to_expiry(now_ms));
        let lease = lease.map(|left| now + left);
        let disk = self.disk.as_ref().map(|disk| disk.deadline_ms);
        let disk = disk.map(|at_ms| now + Duration::from_millis(at_ms.saturating_sub(now_ms)));
        let is_waiting = !self.process.is_running() && self.next_step() == NextStep::Wait;
        let replica = self
            .replica
            .as_ref()
            .and_then(|replica| replica.deadline(now, now_ms));
        let deadlines = [
            self.process.deadline().filter(|_| !is_waiting),
            lease,
            disk,
            replica,
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Handles the events of its process: forwards its log, and logs its starts and exits.
    pub(crate) fn turn(&mut self, polled: &PollResult, buffer: &mut ReceiveBuffer) {
        // Only the first socket of a port range is here, so its clients would not be noticed.
        let has_range = || self.manifest().own_addresses().any(|range| range.count > 1);
        let has_client = |one| polled.has_event(one) && is_readable(one);
        if self.wake_descriptors().any(has_client) || (self.process.is_idle() && has_range()) {
            self.process.wake();
        }
        let name = &self.definition.manifest.name;
        if let Some(DiskUse { mb_max, .. }) = self
            .disk
            .take_if(|disk| disk.is_exceeded(runtime::since_boot_ms()))
        {
            self.process.kill(Reason::Failed(format!(
                "it stores more than {}: raise the limit with --disk or disk_mb",
                protocol::units::format_mebibytes(mb_max)
            )));
        }
        for event in polled.turn(&mut self.process, buffer) {
            match event {
                Event::Line(line) => runtime::log::line(name, format_args!("{line}")),
                Event::Ready(about) => runtime::info!("{name} is ready {about}"),
                // Only the orchestrator may announce a restart of all services.
                Event::Renew(_) | Event::Share(_) | Event::Volume(_) => {}
                Event::Ended(Reason::Stopped) => runtime::info!("{name} has stopped"),
                Event::Ended(Reason::Idle) if self.is_proxy() => self.disk = None,
                Event::Ended(Reason::Idle) => {
                    self.disk = None;
                    runtime::info!("{name} is idle; its next client starts it");
                }
                Event::Ended(Reason::Restarted) if self.replica.is_some() => {
                    runtime::info!("{name} has stopped on this node");
                }
                Event::Ended(reason) => runtime::error!("{name} ended: {reason}"),
            }
        }
        self.turn_replica(polled, buffer);
    }

    /// See [`Replica::turn`].
    pub(crate) fn turn_replica(&mut self, polled: &PollResult, buffer: &mut ReceiveBuffer) {
        if let Some(replica) = &mut self.replica {
            replica.turn(&mut self.process, polled, buffer, runtime::since_boot_ms());
        }
    }

    /// The service's position in the shutdown order, from high to low: each service outlives its
    /// clients.
    pub(crate) fn stop_rank(&self) -> u8 {
        match self.definition.manifest.name.as_str() {
            RELAY => 0,
            _ => self.definition.manifest.rank,
        }
    }

    /// Pairs each grant name in `names` with its kind.
    pub(crate) fn kinds_of<'a>(
        &self,
        names: impl Iterator<Item = &'a String>,
    ) -> Vec<(String, String)> {
        let kind = |name: &String| {
            let mut grants = self.definition.manifest.grants.iter();
            let grant = grants.find(|grant| grant.name == *name);
            let is_disk = name.starts_with(protocol::disks::GRANT_PREFIX);
            let unlisted = if is_disk { "directory" } else { "?" };
            let kind = grant.map_or(unlisted, |grant| grant.kind.as_str());
            (name.clone(), kind.to_owned())
        };
        names.map(kind).collect()
    }

    /// The service's state, as shown to operators. `nodes` are the other nodes on which it runs.
    pub(crate) fn describe(&self, nodes: &[String]) -> Service {
        let mut service = self.process.describe(self.grants.clone());
        if self.successor.is_some() {
            (service.state, service.last_reason) = (STOPPING.into(), String::new());
        } else if let Some(replica) = &self.replica {
            service.volume = replica.volume_report().cloned();
            if !replica.is_local() {
                service.crash_loops.clear();
                if self.process.is_idle() {
                    service.last_reason.clear();
                }
            }
            match (&replica.node, replica.is_local()) {
                (_, true) if replica.volume.is_none() && self.process.is_running() => {
                    service.state = "waiting".into()
                }
                (_, true) => {}
                (Some(node), false) => service.state = format!("{ELSEWHERE}{node}"),
                (None, false) => service.state = NOT_PLACED.into(),
            }
        } else if !self.runs_locally() && !self.process.is_running() {
            service.state = match nodes {
                [] => NOT_PLACED.to_owned(),
                nodes => format!("{ELSEWHERE}{}", nodes.join(", ")),
            };
        }
        service
    }
}

/// Whether an installed server can switch from `old` to `new` without a restart. Its mounts, its
/// connections from `web` and its client addresses can only change with a restart.
fn can_update_in_place(old: &Definition, new: &Definition) -> bool {
    let (old, new) = (&old.manifest, &new.manifest);
    let clients = [old, new].map(|one| one.settings.get("loopback_clients"));
    old.tree.is_some()
        && old.settings.get("generation") == new.settings.get("generation")
        && (&old.tree, &old.folder, &old.sites) == (&new.tree, &new.folder, &new.sites)
        && matches!(clients, [before, after] if before == after)
}
