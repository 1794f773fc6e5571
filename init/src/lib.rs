//! PID 1: starts the daemons, the system services and their jobs, reaps processes, collects the
//! log, feeds the watchdog, and stops everything in the right order.
//!
//! It parses no configuration, no manifest of a guest and no disk, and calls no service. The boot
//! stage gives it a [`Handover`], and the system service `config` tells it what to run. See
//! docs/internals/init.md.
#![forbid(unsafe_code)]

pub mod appliance;
mod appliance_facts;
mod daemons;
pub mod handover;
pub mod host;
mod inspect_calls;
mod jobs;
mod listeners;
pub mod log;
mod processes;
mod renewal;
mod service_calls;
mod sockets;
mod ssh;
mod system_services;

pub use appliance_facts::addresses;
pub use handover::{Descriptors, Handover, Next};
pub use listeners::Listen;
pub use renewal::InstalledProgram;
pub use sockets::can_query_peers;

use appliance::Appliance;
use daemons::{Daemons, Events, Resources};
use manifests::{BuiltIn, Manifest};
use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use protocol::Channel;
use protocol::channel::ReceiveBuffer;
use protocol::drives::Drives;
use protocol::encryption::Share;
use protocol::inspect::{Inspect, Power};
use protocol::start::{ProcessMessage, Start};
use runtime::PollServer;
use rustix::io::Errno;
use rustix::net::SendFlags;
use std::collections::BTreeMap;
use std::os::fd::AsFd;
use std::time::{Duration, Instant};
use system_service::{Board, SystemService};
use system_services::SystemServices;

/// The text of init's manifest.
pub const MANIFEST: &str = include_str!("../manifest.toml");

/// The memfd name of the sealed main executable. Other executables' memfds are named after their
/// service.
pub const PROGRAM: &str = "trousseau";

/// The time for a system service to answer the call that has stopped the node.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// The longest delay of a stop, while a system is written or a drive is changed.
const STOP_DELAY_MAX: Duration = Duration::from_secs(900);

/// The fatal errors of init.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The host is missing something that every node needs.
    #[error("{0}: {1}")]
    Host(&'static str, Errno),
    /// A file or subdirectory of the data directory cannot be used.
    #[error("data directory: {0}: {1}")]
    Data(String, Errno),
    /// A daemon reports a failure that a restart cannot fix.
    #[error("{0}")]
    Failed(String),
}

/// Runs the node as PID 1 until it fails, or until a request to stop (SIGTERM, SIGINT, an operator,
/// the power button of an appliance).
pub fn run(
    node: Handover,
    descriptors: &mut Descriptors,
    built_in: BuiltIn<'_>,
    listen: Listen,
) -> Next {
    let result = Init::new(node, descriptors, built_in, listen).and_then(Init::serve);
    result.unwrap_or_else(|error| Next::Failed(error.to_string()))
}

struct Init<'a> {
    node: Handover,
    manifests: Manifests,
    /// `None` on an appliance.
    launcher: Option<Channel>,
    appliance: Option<Appliance>,
    signals: SignalFd,
    daemons: Daemons<'a>,
    system_services: SystemServices,
    jobs: jobs::Jobs,
    /// Init's own clients, and the end of its door on which it passes them on.
    clients: Option<PollServer<Inspect>>,
    own_door: Channel,
    processes: processes::Processes,
    log: log::Log,
    board: Board,
    drives: Drives,
    /// The shares of the disk's key that `disks` has not taken yet.
    shares: Vec<Share>,
    /// The features missing from the host, one message each.
    missing: Vec<String>,
    started: Instant,
    /// Set by the first request to stop, with its time.
    stopping: Option<(Next, Instant)>,
}

impl<'a> Init<'a> {
    fn new(
        mut node: Handover,
        descriptors: &'a mut Descriptors,
        built_in: BuiltIn<'_>,
        listen: Listen,
    ) -> Result<Self, Error> {
        let board = std::mem::take(&mut node.board);
        let (is_root, disk) = (
            board.ids.separates_services(),
            host::disk_of(descriptors.get(handover::DATA)?),
        );
        let (cgroups, mut missing) = host::cgroups(&node.cgroup, is_root, disk);
        if !is_root {
            missing.push("a separate user for each service: only root can change users".into());
        }
        if let Err(errno) = sandbox_profiles::probe_ring() {
            let why = protocol::text::os_error(&errno);
            missing.push(format!(
                "io_uring: {why}, so large uploads take more CPU time"
            ));
        }
        if !sockets::can_query_peers() {
            missing.push("socket peer information: this kernel has no UNIX_DIAG, so `caps` cannot compare sockets with the manifests".into());
        }

        let (own_door, door) = Channel::pair().map_err(|errno| Error::Host("socketpair", errno))?;
        let mut init = Self {
            manifests: manifests(built_in),
            launcher: descriptors
                .duplicate(handover::LAUNCHER)
                .ok()
                .map(Channel::from),
            appliance: board.is_appliance.then(|| Appliance::open(descriptors)),
            signals: signals()?,
            system_services: SystemServices::new(descriptors)?,
            daemons: Daemons::new(Resources::new(
                &node,
                descriptors,
                cgroups,
                board.ids,
                listen,
            )?),
            jobs: jobs::Jobs::default(),
            clients: Some(PollServer::new(door)),
            own_door,
            processes: processes::Processes::new()?,
            log: log::Log::new(board.is_appliance),
            drives: Drives {
                is_appliance: board.is_appliance,
                all: Vec::new(),
            },
            board,
            shares: Vec::new(),
            missing: Vec::new(),
            started: Instant::now(),
            stopping: None,
            node,
        };
        init.log_missing_features(missing);
        // `config` follows, once the disks are known.
        init.system_services.notify(SystemService::Disks);
        Ok(init)
    }

    fn serve(mut self) -> Result<Next, Error> {
        let mut buffer = ReceiveBuffer::new();
        loop {
            self.system_services
                .start_due(&self.manifests, self.daemons.spawner(), &mut self.log);
            let others = self.children().len() - self.daemons.running();
            let has_orphans = |daemons| self.processes.confined_children().len() > daemons + others;
            self.daemons
                .start_due(&self.manifests, &has_orphans, &mut self.log);
            self.wait()?;
            self.read_signals();
            self.serve_devices();
            let mut events = self.daemons.handle_events(&mut self.log, &mut buffer);
            self.system_services
                .handle_events(&mut events, &mut self.log, &mut buffer);
            self.jobs.turn(&mut self.log, &mut buffer);
            processes::reap_orphans(|| self.children());
            self.react(events)?;
            self.answer_system_services(&mut buffer);
            self.advance_start();
            self.answer_clients(&mut buffer);
            if let Some(next) = self.advance_stop() {
                return Ok(next);
            }
        }
    }

    /// The process ids of all supervised children.
    fn children(&self) -> Vec<u32> {
        let supervised = self
            .daemons
            .all
            .iter()
            .chain(self.system_services.processes());
        supervised
            .filter_map(|one| one.pid())
            .chain(self.jobs.pids())
            .collect()
    }

    fn wait(&self) -> Result<(), Error> {
        let deadlines = [
            self.daemons.deadline(),
            self.appliance.as_ref().map(Appliance::deadline),
            (self.stopping.is_some()).then(|| Instant::now() + Duration::from_millis(10)),
        ];
        let longest = self.system_services.deadline();
        let deadline = deadlines.into_iter().flatten().fold(longest, Instant::min);
        let descriptors = std::iter::once(self.signals.as_fd())
            .chain(self.daemons.descriptors())
            .chain(self.system_services.descriptors())
            .chain(self.jobs.descriptors())
            .chain(self.clients.iter().flat_map(PollServer::descriptors))
            .chain(self.appliance.iter().flat_map(Appliance::descriptors));
        runtime::wait(descriptors, deadline).map_err(|errno| Error::Host("poll", errno))
    }

    /// SIGCHLD only wakes the loop. On an appliance, the kernel sends SIGINT for Ctrl-Alt-Del.
    fn read_signals(&mut self) {
        while let Ok(Some(signal)) = self.signals.read_signal() {
            if signal.ssi_signo == Signal::SIGCHLD as u32 {
                continue;
            }
            let reboot = self.appliance.is_some() && signal.ssi_signo == Signal::SIGINT as u32;
            let action = if reboot { Power::Reboot } else { Power::Off };
            self.stop(Next::Power(action));
        }
    }

    fn react(&mut self, events: Events) -> Result<(), Error> {
        // Without a first plan, nobody could log in to see the crashes.
        match events
            .failed
            .or(events.crash_loop.filter(|_| self.daemons.all.is_empty()))
        {
            // On a host, the kernel ends all processes when init exits.
            Some(why) if self.appliance.is_none() => return Err(Error::Failed(why)),
            Some(why) => self.stop(Next::Failed(why)),
            None => {}
        }
        self.log_missing_features(events.missing);
        if self.board.is_locked() && !events.shares.is_empty() {
            self.shares.extend(events.shares);
            self.shares.truncate(protocol::inspect::LIST_MAX);
            self.system_services.notify(SystemService::Disks);
        }
        if events.has_config_exited {
            self.board.has_plan = false;
            // Its channel to `config` is closed.
            self.daemons.restart(&["setup".into()]);
        }
        match events.renew {
            Some(number) if self.upgrade().is_some() => self.renew(number),
            Some(_) => self.daemons.restart_servers(),
            None => {}
        }
        Ok(())
    }

    /// The node is ready when all daemons are, and the system services have reacted to that: a new
    /// configuration is saved, a new system is confirmed, and the disk's header is current.
    fn advance_start(&mut self) {
        if self.board.is_ready || self.stopping.is_some() {
            return;
        }
        let (board, services) = (&mut self.board, &mut self.system_services);
        if !board.has_started && self.daemons.all_ready() {
            board.has_started = true;
            services.notify(SystemService::Config);
            services.notify(SystemService::Disks);
        }
        let awaits_roster = board.disks.iter().any(|disks| disks.awaits_roster);
        if !board.has_started || awaits_roster || !services.behind().is_empty() {
            return;
        }
        if !std::mem::replace(&mut board.is_proven, true) && board.is_appliance {
            return services.notify(SystemService::Updater);
        }
        board.is_ready = true;
        if !board.is_locked() {
            self.announce_ready();
        }
    }

    fn announce_ready(&mut self) {
        let s3 = self.s3();
        if let Some(launcher) = &self.launcher {
            let ready = ProcessMessage::Ready { about: s3 };
            let _ = launcher.send_message::<Start>(&ready, &[], SendFlags::DONTWAIT);
            return;
        }
        let (log, node) = (&mut self.log, &self.board.node);
        log.announce(&appliance_facts::privileges(&self.processes.all_named()));
        log.announce(&appliance_facts::executables());
        log.announce(&appliance_facts::boot_time(self.node.kernel_boot_time));
        if let Some(hint) = appliance_facts::key_hint(node, &s3) {
            log.announce(&hint);
        }
        log.announce(&format!("trousseau: ready name={} s3={s3}", node.name));
    }

    /// `ip:port` of S3.
    fn s3(&self) -> String {
        match self.board.node.s3 {
            Some(address) if self.appliance.is_some() => appliance_facts::client_address(address),
            address => address.map(|one| one.to_string()).unwrap_or_default(),
        }
    }

    /// Only the first request counts.
    fn stop(&mut self, next: Next) {
        self.stopping.get_or_insert((next, Instant::now()));
    }

    /// Stops the daemons, then the system services, and with them their jobs. Returns what comes
    /// next, once they have exited.
    fn advance_stop(&mut self) -> Option<Next> {
        let (next, since) = self.stopping.as_ref()?;
        let has_clients = |kind| self.system_services.has_clients(kind);
        let changes_drive = matches!(next, Next::RestartNode)
            && self.board.disks.iter().any(|disks| disks.delays_restart);
        let is_delayed = match changes_drive || has_clients(SystemService::Updater) {
            true => since.elapsed() < STOP_DELAY_MAX,
            false => {
                since.elapsed() < ANSWER_TIMEOUT && SystemService::ALL.into_iter().any(has_clients)
            }
        };
        if is_delayed
            || !self.daemons.stop()
            || !self.system_services.stop()
            || !self.jobs.have_exited()
        {
            return None;
        }
        host::remove_cgroups(&self.node.cgroup);
        self.log.info("the node has stopped");
        self.log.drain();
        Some(next.clone())
    }

    /// Logs each missing feature of the host once.
    fn log_missing_features(&mut self, missing: Vec<String>) {
        for what in missing {
            if !self.missing.contains(&what) {
                self.log.warn(format!("this host lacks: {what}"));
                self.missing.push(what);
            }
        }
    }
}

/// The manifests of the processes that init can start, by name. All are built in.
type Manifests = BTreeMap<String, Manifest>;

fn manifests(built_in: BuiltIn<'_>) -> Manifests {
    let all = built_in
        .iter()
        .flat_map(|(name, text)| Manifest::parse(name, text));
    let own = all.filter(|one| one.job.is_some() || daemons::DAEMONS.contains(&&*one.name));
    own.map(|one| (one.name.clone(), one)).collect()
}

/// SIGTERM, SIGINT and SIGCHLD as a descriptor. They are blocked, so that no signal handler runs.
pub fn signals() -> Result<SignalFd, Error> {
    let context =
        |errno: nix::errno::Errno| Error::Host("signalfd", Errno::from_raw_os_error(errno as i32));
    let set = SigSet::from_iter([Signal::SIGTERM, Signal::SIGINT, Signal::SIGCHLD]);
    set.thread_block().map_err(context)?;
    SignalFd::with_flags(&set, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK).map_err(context)
}
