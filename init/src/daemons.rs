//! The daemons: starts them in order of rank, restarts them when they exit, and stops them in
//! reverse order.

mod channels;
mod resources;

pub(crate) use resources::spawner;

use crate::disks::{Disk, Disks};
use crate::identity::Keys;
use crate::log::Log;
use crate::processes::Processes;
use crate::{Config, Error, Identity};
use channels::Channels;
use manifests::{APP_SPAWNER, Manifest, Policy};
use node_config::NodeConfig;
use protocol::Channel;
use protocol::channel::ReceiveBuffer;
use protocol::config::Restarts;
use protocol::encryption::{Challenge, Share};
use protocol::inspect::{Inspect, InspectAnswer, InspectCall, Service};
use protocol::start::SupervisorMessage;
use resources::DaemonResources;
use runtime::PollServer;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::time::{Duration, Instant};
use supervision::{
    Event, Isolation, Reason, STOP_TIMEOUT, Spawner, StartOptions, SupervisedProcess,
};

/// All daemons in start order.
const DAEMONS: [&str; 8] = [
    "network",
    "clock",
    "membership",
    "bus",
    "netfilter",
    "orchestrator",
    APP_SPAWNER,
    "debug-ssh",
];
/// The daemons that run only on an appliance.
const APPLIANCE_DAEMONS: [&str; 3] = ["network", "clock", "netfilter"];
/// The daemons that hold listeners or channels from the bus, and so stop and start with it.
const BUS_CLIENTS: [&str; 4] = ["netfilter", "orchestrator", APP_SPAWNER, "debug-ssh"];

/// The orchestrator and app-spawner each have this long to stop all their services.
const SERVICES_STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// How often to check whether a daemon may start, for example whether the services of a
/// terminated orchestrator have exited.
const START_CHECK_INTERVAL: Duration = Duration::from_millis(5);
/// The pause before the bus retries opening its sockets.
const BUS_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The pause between attempts to open a listener whose address is in use.
const LISTEN_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The time for the response to `config` to leave, before the network daemon changes addresses.
const NETWORK_RESTART_DELAY: Duration = Duration::from_secs(1);

/// The daemons and the resources needed to start them.
pub(crate) struct Daemons {
    daemons: Vec<SupervisedProcess>,
    channels: Channels,
    /// Init's own door, on which connections from the bus arrive. `None` while the bus is down.
    pub(crate) door: Option<PollServer<Inspect>>,
    policy: Policy,
    resources: DaemonResources,
    processes: Processes,
    stopping: bool,
    /// When [`Daemons::retry_listeners`] is next due.
    listeners_due: Option<Instant>,
    /// When the network daemon restarts with new settings.
    network_restart: Option<Instant>,
    /// The text with which debug-ssh has last reported that it is ready.
    pub(crate) ssh: String,
    /// A confined child of init that is supervised elsewhere: the `setup` process.
    pub(crate) other_child: Option<u32>,
}

/// The events of one event loop iteration.
#[derive(Default)]
pub(crate) struct Events {
    /// A daemon's fatal error, which stops the node.
    pub(crate) failed: Option<String>,
    /// The orchestrator has become ready: every service is ready.
    pub(crate) ready: bool,
    /// The orchestrator reports that all services are about to restart; see
    /// [`protocol::start::ProcessMessage::Renew`].
    pub(crate) renew: Option<u64>,
    /// The shares of the disk's key that membership has received.
    pub(crate) shares: Vec<Share>,
    /// The isolation and limits that the host could not provide for the processes that have become
    /// ready, one message each.
    pub(crate) missing: Vec<String>,
}

impl Daemons {
    pub(crate) fn new(
        config: &Config,
        identity: &Identity,
        disks: &[Disk],
        keys: Keys,
        spawner: Arc<Spawner>,
        challenges: Option<Vec<Challenge>>,
        is_appliance: bool,
    ) -> Result<Self, Error> {
        let resources = DaemonResources::new(config, identity, disks, keys, spawner, challenges)?;
        let policy = &config.guests.policy;
        Ok(Self {
            daemons: DAEMONS
                .into_iter()
                .filter(|name| *name != "debug-ssh" || resources.has_ssh())
                .filter(|name| is_appliance || !APPLIANCE_DAEMONS.contains(name))
                .filter(|name| *name != APP_SPAWNER || policy.has_servers())
                .filter(|name| policy.get(name).is_some_and(Manifest::is_built_in))
                .map(SupervisedProcess::new)
                .collect(),
            channels: Channels::default(),
            door: None,
            policy: policy.clone(),
            resources,
            processes: Processes::new()?,
            stopping: false,
            listeners_due: Some(Instant::now()),
            network_restart: None,
            ssh: String::new(),
            other_child: None,
        })
    }

    /// Applies changed guests or settings: sends them to the running daemons that need it,
    /// starting with the bus.
    pub(crate) fn reload(&mut self, config: &Config, identity: &Identity) -> Result<(), Error> {
        self.resources.load(config, identity)?;
        self.listeners_due = Some(Instant::now());
        self.policy = config.guests.policy.clone();
        let position = |name| self.daemons.iter().position(|one| one.name() == name);
        if let (None, Some(at)) = (position(APP_SPAWNER), position("orchestrator"))
            && self.policy.has_servers()
            && self
                .policy
                .get(APP_SPAWNER)
                .is_some_and(Manifest::is_built_in)
        {
            let spawner = SupervisedProcess::new(APP_SPAWNER);
            self.daemons.insert(at + 1, spawner);
        }
        for daemon in &mut self.daemons {
            let name = daemon.name().to_owned();
            if takes_updates(&name) {
                let programs = self.resources.programs_of(&name);
                daemon.update(self.resources.settings_of(&name), programs);
            }
            if name == "bus" {
                attach(daemon, self.resources.added_listeners());
            }
        }
        Ok(())
    }

    /// Applies a change of the extra disks. The orchestrator restarts the block-store.
    pub(crate) fn set_disks(
        &mut self,
        config: &Config,
        identity: &Identity,
        disks: &[Disk],
    ) -> Result<(), Error> {
        let before = std::mem::replace(&mut self.resources.disks, disks.to_vec());
        self.reload(config, identity)?;
        if Disks::capacity_bytes(&before) != Disks::capacity_bytes(disks) {
            // It announces the node's capacity.
            self.restart(&["membership".into()]);
        }
        Ok(())
    }

    /// The processes that are affected if the configuration becomes `node`.
    pub(crate) fn restarts_for(
        &self,
        config: &Config,
        identity: &Identity,
        node: &NodeConfig,
    ) -> Restarts {
        let [old, new] =
            [&config.node, node].map(|node| self.resources.facts(config, identity, node));
        let has_changed = |name: &&str| {
            (config.settings_of)(name, &old) != (config.settings_of)(name, &new)
                || (*name == "debug-ssh" && old.node.ssh != new.node.ssh)
        };
        let daemons = self.daemons.iter().map(SupervisedProcess::name);
        let daemons = daemons
            .filter(|name| !takes_updates(name))
            .filter(has_changed);
        let mut restarts = Restarts {
            restarted: daemons.map(str::to_owned).collect(),
            ..Restarts::default()
        };
        let mut services = (config.services_of)(&old);
        for (name, settings) in (config.services_of)(&new) {
            match services.remove(&name) {
                None => restarts.started.push(name),
                Some(before) if before != settings => restarts.restarted.push(name),
                Some(_) => {}
            }
        }
        restarts.stopped.extend(services.into_keys());
        restarts
    }

    /// Restarts the daemons among `names`. The other supervisors restart their own services.
    pub(crate) fn restart(&mut self, names: &[String]) {
        for daemon in &mut self.daemons {
            match daemon.name() {
                name if !names.iter().any(|one| one == name) => {}
                "network" => self.network_restart = Some(Instant::now() + NETWORK_RESTART_DELAY),
                _ => daemon.restart(STOP_TIMEOUT),
            }
        }
    }

    /// Whether every daemon is ready, and none is about to restart.
    pub(crate) fn is_settled(&self) -> bool {
        self.network_restart.is_none() && self.all_ready()
    }

    /// Retries the replicated servers' listeners whose address was in use, and gives the bus any
    /// that now open.
    pub(crate) fn retry_listeners(&mut self, config: &Config) {
        if self
            .listeners_due
            .take_if(|due| *due <= Instant::now())
            .is_none()
        {
            return;
        }
        let listeners = &mut self.resources.guest_listeners;
        let (opened, is_incomplete) =
            listeners.retry(&self.policy, |at| (config.listen)(at, &config.node));
        self.listeners_due = is_incomplete.then(|| Instant::now() + LISTEN_RETRY_DELAY);
        if let Some(bus) = self.daemons.iter().find(|one| one.name() == "bus") {
            attach(
                bus,
                listeners.open().filter(|(name, _)| opened.contains(name)),
            );
        }
    }

    /// Restarts all installed servers, as part of a rolling restart.
    pub(crate) fn restart_servers(&mut self) {
        let mut daemons = self.daemons.iter_mut();
        if let Some(spawner) = daemons.find(|daemon| daemon.name() == APP_SPAWNER) {
            spawner.restart(SERVICES_STOP_TIMEOUT);
        }
    }

    /// The spawner of the daemons, for jobs.
    pub(crate) fn spawner(&self) -> &supervision::Spawner {
        &self.resources.spawner
    }

    fn is_running(&self, name: &str) -> bool {
        let mut running = self.daemons.iter().filter(|daemon| daemon.is_running());
        running.any(|daemon| daemon.name() == name)
    }

    /// Starts each daemon whose start is due and whose conditions are met.
    pub(crate) fn start_due(&mut self, log: &mut Log) {
        let now = Instant::now();
        if self.network_restart.take_if(|at| *at <= now).is_some()
            && let Some(network) = self.daemons.iter_mut().find(|one| one.name() == "network")
        {
            network.restart(STOP_TIMEOUT);
        }
        for name in DAEMONS {
            let mut daemons = self.daemons.iter();
            let Some(at) = daemons.position(|daemon| daemon.name() == name && daemon.due(now))
            else {
                continue;
            };
            if self.may_start(name) {
                if let Err(why) = self.start(name, at) {
                    log.error(format!("{name} {why}"));
                }
            } else if let Some(daemon) = self.daemons.get_mut(at) {
                daemon.postpone(now + START_CHECK_INTERVAL);
            }
        }
    }

    /// Whether all processes that must not overlap with a new `daemon` have exited. The bus and the
    /// daemons that start services wait for the services of a terminated daemon, because those
    /// services hold the node's listeners and data directories.
    fn may_start(&self, daemon: &str) -> bool {
        match daemon {
            "network" | "clock" | "membership" => true,
            "bus" => {
                let in_use = BUS_CLIENTS.iter().any(|name| self.is_running(name));
                !in_use && self.services_have_exited()
            }
            "debug-ssh" | "netfilter" => self.is_running("bus"),
            _ => self.is_running("bus") && self.services_have_exited(),
        }
    }

    /// Whether no service has outlived the daemon that started it.
    fn services_have_exited(&self) -> bool {
        let daemons = self.daemons.iter();
        let running = daemons.filter(|daemon| daemon.is_running()).count();
        let others = jobs::running().len() + usize::from(self.other_child.is_some());
        self.processes.confined_children() <= running + others
    }

    /// Starts the daemon `name`, which is at index `at`, with the descriptors and settings of its
    /// manifest.
    fn start(&mut self, name: &'static str, at: usize) -> Result<(), String> {
        let opened = self.open_grants(name);
        let Some(daemon) = self.daemons.get_mut(at) else {
            return Ok(());
        };
        let (Ok(opened), Some(manifest)) = (&opened, self.policy.get(name)) else {
            let why = opened.err().unwrap_or("no manifest".into());
            return Err(daemon.not_started(why).to_string());
        };
        let opened = opened
            .iter()
            .map(|(grant, descriptor)| ((*grant).to_owned(), descriptor.as_fd()));
        let options = StartOptions {
            manifest,
            isolation: match name {
                "bus" => Isolation::HostNetwork,
                _ if starts_services(name) => Isolation::ProfileOnly,
                _ => Isolation::Full,
            },
            program: None,
            root: self.resources.root_of(name),
            tree: None,
            folder: None,
            volume: None,
            grants: opened.chain(self.resources.shared_with(name)).collect(),
            settings: self.resources.settings_of(name),
        };
        let started = daemon.start(&self.resources.spawner, options);
        if name == "bus" {
            attach(daemon, self.resources.guest_listeners.open());
        }
        started.map_err(|error| error.to_string())
    }

    /// Opens the descriptors that must be new for each start of `daemon`. Returns them by grant
    /// name.
    fn open_grants(
        &mut self,
        daemon: &'static str,
    ) -> Result<Vec<(&'static str, OwnedFd)>, String> {
        let ends = self.channels.ends_of(daemon, &self.daemons);
        let mut ends = ends.map_err(|errno| errno.to_string())?;
        if daemon == "bus" {
            let (ours, theirs) = Channel::pair().map_err(|errno| errno.to_string())?;
            self.door = Some(PollServer::new(ours));
            ends.push(("door:init", theirs));
        }
        let ends = ends
            .into_iter()
            .map(|(grant, end)| (grant, end.into_socket()));
        let mut grants: Vec<_> = ends.collect();
        grants.extend(self.resources.descriptors_for(daemon)?);
        Ok(grants)
    }

    /// The descriptors that become readable when [`Daemons::handle_events`] or init's door has
    /// something to do.
    pub(crate) fn descriptors(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        let door = self.door.iter().flat_map(PollServer::descriptors);
        let daemons = self.daemons.iter();
        daemons.flat_map(SupervisedProcess::descriptors).chain(door)
    }

    /// When [`Daemons::handle_events`] must next run, even if no descriptor becomes readable.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let daemons = self.daemons.iter();
        daemons
            .filter_map(SupervisedProcess::deadline)
            .chain(self.listeners_due)
            .chain(self.network_restart)
            .min()
    }

    /// Handles the events of all daemons since the last call: collects their logs, and logs their
    /// starts and exits.
    pub(crate) fn handle_events(&mut self, log: &mut Log, buffer: &mut ReceiveBuffer) -> Events {
        let mut events = Events::default();
        let mut bus_has_exited = false;
        for daemon in &mut self.daemons {
            let name = daemon.name().to_owned();
            for event in daemon.turn(Instant::now(), buffer) {
                match event {
                    Event::Line(line) => log.line(&name, &line),
                    Event::Ready(about) => {
                        events.missing.extend(daemon.missing());
                        events.record_ready(&name, &about, log);
                        if name == "debug-ssh" {
                            self.ssh = about;
                        }
                    }
                    Event::Renew(number) if name == "orchestrator" => events.renew = Some(number),
                    Event::Share(share) if name == "membership" => events.shares.push(share),
                    Event::Renew(_) | Event::Share(_) => {}
                    Event::Ended(reason) => {
                        match reason {
                            Reason::Stopped => log.info(format!("{name} ended: {reason}")),
                            _ => log.error(format!("{name} ended: {reason}")),
                        }
                        self.channels.forget(&name);
                        bus_has_exited |= name == "bus";
                        match (reason, name.as_str()) {
                            // The node can serve without these daemons.
                            (Reason::Failed(_), "debug-ssh" | "netfilter") => {}
                            // The bus has started before, so the failure is transient: a hung
                            // membership process still holds a socket, or an interface is down.
                            (Reason::Failed(_), "bus") if daemon.restarts() > 0 => {
                                daemon.resume();
                                daemon.postpone(Instant::now() + BUS_RETRY_DELAY);
                            }
                            (Reason::Failed(why), _) => events.failed = Some(why),
                            _ => {}
                        }
                    }
                }
            }
        }
        if bus_has_exited && !self.stopping {
            self.door = None;
            self.kill_bus_clients();
        }
        events
    }

    fn kill_bus_clients(&mut self) {
        for daemon in &mut self.daemons {
            if BUS_CLIENTS.contains(&daemon.name()) {
                daemon.kill(Reason::Restarted);
            }
        }
    }

    /// Reaps orphaned processes, as PID 1 must.
    pub(crate) fn reap_orphans(&self) {
        use nix::sys::wait::{Id, WaitPidFlag, waitid};
        let peek = WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT;
        while let Some(pid) = waitid(Id::All, peek).ok().and_then(|status| status.pid()) {
            // Daemons and jobs are reaped by `SupervisedProcess`, which needs the exit status.
            let raw = u32::try_from(pid.as_raw()).ok();
            let is_job = raw.is_some_and(|pid| jobs::running().contains(&pid));
            if is_job || self.other_child == raw || self.daemons.iter().any(|one| one.pid() == raw)
            {
                return;
            }
            let _ = waitid(Id::Pid(pid), WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG);
        }
    }

    /// Stops the next daemon in reverse start order, so that each outlives its dependents. Returns
    /// `true` once all have stopped.
    pub(crate) fn stop(&mut self) -> bool {
        self.stopping = true;
        let mut last_first = self.daemons.iter_mut().rev();
        match last_first.find(|daemon| daemon.is_running()) {
            Some(last) if starts_services(last.name()) => last.stop(SERVICES_STOP_TIMEOUT),
            Some(last) => last.stop(STOP_TIMEOUT),
            None => return true,
        }
        false
    }

    /// Whether every daemon is ready. A daemon that has failed permanently does not count: if the
    /// node needed it, the node would have stopped.
    pub(crate) fn all_ready(&self) -> bool {
        let mut daemons = self.daemons.iter();
        daemons.all(|daemon| daemon.is_ready() || daemon.has_failed())
    }

    /// The state of the daemons for operators.
    pub(crate) fn describe(&self) -> Vec<Service> {
        let describe = |daemon: &SupervisedProcess| {
            let manifest = self.policy.get(daemon.name());
            let grants = manifest.iter().flat_map(|manifest| &manifest.grants);
            let kinds = grants.map(|grant| (grant.name.clone(), grant.kind.as_str().to_owned()));
            daemon.describe(kinds.collect())
        };
        self.daemons.iter().map(describe).collect()
    }

    /// Answers a call that restarts or traces a daemon.
    pub(crate) fn answer(&mut self, call: &InspectCall) -> InspectAnswer {
        let answer = supervision::answer(&mut self.daemons, call);
        answer.unwrap_or_else(|| InspectAnswer::Refused("no such daemon".into()))
    }
}

/// Whether this daemon is the supervisor of services.
pub(crate) fn starts_services(daemon: &str) -> bool {
    matches!(daemon, "orchestrator" | APP_SPAWNER)
}

/// Whether this daemon gets new settings while it runs.
fn takes_updates(daemon: &str) -> bool {
    daemon == "bus" || starts_services(daemon)
}

/// Sends listeners to the bus in separate messages, because they might not all fit into the start
/// message.
fn attach<'a>(bus: &SupervisedProcess, listeners: impl Iterator<Item = (String, BorrowedFd<'a>)>) {
    for (name, listener) in listeners {
        bus.send(&SupervisorMessage::Attach { name }, &[listener]);
    }
}

impl Events {
    /// `about` is the text that `daemon` reported with its readiness.
    fn record_ready(&mut self, daemon: &str, about: &str, log: &mut Log) {
        let mut lines = about.lines();
        if daemon == "orchestrator" {
            self.ready = true;
        } else if daemon != APP_SPAWNER {
            let first = lines.next().unwrap_or_default();
            log.info(format!("{daemon} is ready {first}"));
        }
        // Each further line names a feature that the host could not provide.
        self.missing.extend(lines.map(str::to_owned));
    }
}
