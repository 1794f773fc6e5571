//! PID 1: starts the daemons (membership, bus, orchestrator, debug-ssh; on an appliance also
//! network, clock, netfilter), reaps processes, collects the log, and stops everything in order.
//!
//! It creates the socket pairs between the daemons and keeps no end of them. The bus has created
//! every connection of every service, so when the bus exits, init also stops the orchestrator,
//! debug-ssh and netfilter, and restarts all of them. Membership and the orchestrator restart
//! alone, and the bus gets their new ends. Init passes the launcher's listeners on to the bus.
//! Absent on purpose: other sockets, the data path, any knowledge of S3.
#![forbid(unsafe_code)]

mod answers;
mod daemons;
mod data;
mod files;
mod host;
mod identity;
mod log;
mod machine_facts;
mod own_machine;
mod processes;
mod renewal;
pub mod server_command;
mod settings;
mod sockets;
mod ssh;

pub use data::{ACCEPT_LOSS_PREFIX, DataDir, Identity, OpenError};
pub use own_machine::Devices;
pub use renewal::{Installed, Renewal};

use daemons::Daemons;
use manifests::Policy;
use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use node_config::{Name, NodeConfig, Platform};
use own_machine::OwnMachine;
use protocol::Channel;
use protocol::channel::ReceiveBuffer;
use protocol::inspect::{Power, Upgrade};
use protocol::start::{ProcessMessage, Start};
use rustix::io::Errno;
use rustix::net::SendFlags;
use ssh::Ssh;
use std::fmt;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::time::{Duration, Instant};

/// The name of the memory file with the sealed static program. The memory file of any other program
/// has the name of its service.
pub const PROGRAM: &str = "trousseau";
/// The maximum number of services besides the built-in ones. The orchestrator gets all their
/// programs in its start message, together with two edges, the static program, two directories and
/// at most four cgroup directories.
pub const EXTRA_SERVICES_MAX: usize = protocol::channel::DESCRIPTORS_MAX - 9;
/// The maximum total size of the manifests of those services, which are in the same message.
pub const EXTRA_MANIFESTS_BYTES_MAX: usize = protocol::wire::MESSAGE_BYTES_MAX / 2;

/// Everything that init needs to run a node. `trousseau up` or the second boot stage of an
/// appliance builds it.
pub struct Config {
    /// The opened and locked data directory.
    pub data: DataDir,
    /// The sealed static program.
    pub program: OwnedFd,
    /// The settings of the node, with the defaults of the platform.
    pub node: NodeConfig,
    /// Where the node runs.
    pub platform: Platform,
    /// All manifests, also those of `manifests`.
    pub policy: Policy,
    /// Manifests of services that are not built in: file name and text.
    pub manifests: Vec<(String, String)>,
    /// The programs of those services, sealed: name and program.
    pub programs: Vec<(String, OwnedFd)>,
    /// The launcher gets a message when the node is ready or has failed; `None` on an appliance.
    pub launcher: Option<Channel>,
    /// The devices of an appliance.
    pub devices: Option<Devices>,
    /// Whether init is root on the host, and can give each process its own user.
    pub root: bool,
    /// The program with which the launcher can restart the node; `None`: it cannot.
    pub installed: Option<Installed>,
    /// The outcome of the last such restart.
    pub renewal: Renewal,
    /// The listeners that the launcher keeps meanwhile, by name: `s3`, `web`. The bus opens the
    /// others.
    pub listeners: Vec<(&'static str, OwnedFd)>,
    /// What the launcher could not do for this start, one message each, for the log.
    pub warnings: Vec<String>,
}

impl Config {
    /// `ip:port` of S3.
    fn s3(&self) -> String {
        let listen = self.node.s3.listen;
        listen.map_or_else(String::new, |address| address.to_string())
    }

    /// The installed program, if it differs from the running one.
    fn upgrade(&self) -> Option<Upgrade> {
        let installed = self.installed.as_ref();
        installed.filter(|installed| installed.is_another())?;
        Some(match &self.renewal.failed {
            None => Upgrade::Waits,
            Some(why) => Upgrade::Failed(why.clone()),
        })
    }

    /// The ssh service; `None`: the node has none.
    fn ssh(&self) -> Option<Ssh> {
        self.node.ssh.listen?;
        Some(Ssh::of(&self.node.ssh, self.platform))
    }
}

/// The installed program or system, if it differs from the running one.
fn upgrade(config: &Config, machine: Option<&OwnMachine>) -> Option<Upgrade> {
    match machine {
        Some(machine) => machine.upgrade(),
        None => config.upgrade(),
    }
}

/// What happens after a node stops.
pub enum Next {
    /// Power off, or reboot.
    Power(Power),
    /// On an appliance: the node restarts with these devices.
    Node(Box<Devices>),
}

/// Why init exits without a request to stop.
#[derive(Debug)]
pub enum Error {
    /// The host is missing something that every node needs.
    Host(&'static str, Errno),
    /// A directory of the node's data.
    Data(String, Errno),
    /// A daemon reports a failure that a restart does not repair.
    Failed(String),
    /// A channel has failed.
    Runtime(runtime::Error),
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Host(what, errno) => write!(f, "{what}: {errno}"),
            Self::Data(path, errno) => write!(f, "data directory: {path}: {errno}"),
            Self::Failed(why) => f.write_str(why),
            Self::Runtime(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for Error {}

/// Runs the node as PID 1 until a request to stop (SIGTERM, SIGINT, an operator, the power button
/// of a machine), and stops it in order. Before it returns an error, it reports the error to the
/// launcher.
pub fn run(config: Config) -> Result<Next, Error> {
    let launcher = config.launcher.as_ref();
    let launcher =
        launcher.and_then(|launcher| Some(launcher.as_fd().try_clone_to_owned().ok()?.into()));
    let result = Init::new(config).and_then(Init::serve);
    if let (Err(error), Some(launcher)) = (&result, launcher) {
        let launcher: Channel = launcher;
        let say = ProcessMessage::Failed {
            reason: error.to_string(),
        };
        let _ = launcher.send_message::<Start>(&say, &[], SendFlags::empty());
    }
    result
}

struct Init {
    config: Config,
    identity: Identity,
    /// The name of its cgroups.
    cgroup: String,
    signals: SignalFd,
    daemons: Daemons,
    log: log::Log,
    started: Instant,
    /// The orchestrator has reported that every service is ready.
    serves: bool,
    /// Init has announced that the node is ready.
    ready: bool,
    /// Set by a request to stop: power off or reboot.
    stopping: Option<Power>,
    /// Only the node restarts, and its machine stays on.
    starts_again: bool,
    /// The features missing from the host, one message each.
    missing: Vec<String>,
    processes: processes::Processes,
    machine: Option<OwnMachine>,
}

impl Init {
    fn new(mut config: Config) -> Result<Self, Error> {
        let signals = signals()?;
        let keys = identity::Keys::of(config.data.as_fd())?;
        let warnings = config.data.check_ownership(&keys.node_key, &config.node)?;
        config.warnings.extend(warnings);
        let identity = config
            .data
            .prepare(&config.policy, &config.node, config.root)?;
        host::raise_open_files(&config.policy);
        let processes = processes::Processes::new()?;
        let cgroup = host::cgroup_name(&identity, &keys.node_key);
        let (cgroups, mut missing) =
            host::cgroups(&cgroup, config.root, host::disk_of(&config.data));
        if config.platform == Platform::Machine
            && !config.manifests.is_empty()
            && let Some(Err(error)) = cgroups.disk.as_deref().map(host::weigh)
        {
            missing.push(format!("weights for the disk: {error}"));
        }
        if !config.root {
            missing.push("a separate user for each service: only root can change users".into());
        }
        if !sockets::have_peers() {
            missing.push("the peers of sockets: this kernel has no UNIX_DIAG, so `caps` cannot compare sockets with the manifests".into());
        }
        let (machine, console) = match config.devices.take() {
            Some(devices) => {
                let (machine, console) = OwnMachine::new(devices);
                (Some(machine), Some(console))
            }
            None => (None, None),
        };
        let mut log = log::Log::on(console);
        for line in ignored_settings(&config.node, &identity, config.data.disk_bytes()) {
            log.line("init", &line);
        }
        for what in &config.warnings {
            log.line("init", &format!("warn: {what}"));
        }
        for name in config.policy.replaced() {
            log.line("init", &format!("warn: the built-in {name} does not run, because your service has its name: rename yours"));
        }
        for what in &missing {
            log.line("init", &format!("warn: this host lacks: {what}"));
        }
        let daemons = Daemons::new(&config, &identity, keys, cgroups, machine.is_some())?;
        Ok(Self {
            config,
            identity,
            cgroup,
            signals,
            daemons,
            log,
            started: Instant::now(),
            serves: false,
            ready: false,
            stopping: None,
            starts_again: false,
            missing,
            processes,
            machine,
        })
    }

    fn serve(mut self) -> Result<Next, Error> {
        let mut buffer = ReceiveBuffer::new();
        loop {
            self.daemons.start_due(&mut self.log);
            self.wait()?;
            self.read_signals();
            self.serve_devices();
            let news = self.daemons.turn(&mut self.log, &mut buffer);
            self.daemons.reap_orphans();
            if let Some(reason) = news.failed {
                return Err(Error::Failed(reason));
            }
            self.note_missing(news.missing);
            if let Some(number) = news.renew
                && upgrade(&self.config, self.machine.as_ref()).is_some()
            {
                self.renew(number);
            }
            self.serves |= news.ready;
            if self.serves && !self.ready && self.daemons.all_ready() {
                self.announce_ready();
            }
            if let Some(then) = self.stopping
                && self.daemons.stop()
            {
                host::remove_cgroups(&self.cgroup);
                self.log.line("init", "info: the node has stopped");
                return Ok(match self.machine.filter(|_| self.starts_again) {
                    Some(machine) => Next::Node(machine.into_devices().into()),
                    None => Next::Power(then),
                });
            }
            self.answer(&mut buffer);
        }
    }

    fn wait(&self) -> Result<(), Error> {
        let deadlines = [
            self.daemons.deadline(),
            self.machine.as_ref().map(OwnMachine::deadline),
        ];
        let longest = Instant::now() + Duration::from_secs(60);
        let deadline = deadlines.into_iter().flatten().fold(longest, Instant::min);
        let buttons = self.machine.iter().flat_map(OwnMachine::descriptors);
        let descriptors = std::iter::once(self.signals.as_fd())
            .chain(self.daemons.descriptors())
            .chain(buttons);
        runtime::wait(descriptors, deadline).map_err(|errno| Error::Host("poll", errno))
    }

    /// SIGCHLD only wakes the loop. On an appliance, the kernel sends SIGINT for Ctrl-Alt-Del.
    fn read_signals(&mut self) {
        while let Ok(Some(signal)) = self.signals.read_signal() {
            if signal.ssi_signo == Signal::SIGCHLD as u32 {
                continue;
            }
            let reboot = self.machine.is_some() && signal.ssi_signo == Signal::SIGINT as u32;
            let then = if reboot { Power::Reboot } else { Power::Off };
            self.stopping.get_or_insert(then);
        }
    }

    /// Reads the power button, pings the watchdog, and flushes output to the screen and the serial
    /// line.
    fn serve_devices(&mut self) {
        let healthy = self.daemons.all_ready();
        let Some(machine) = &mut self.machine else {
            return;
        };
        if machine.pressed() {
            self.log.line("init", "info: the power button was pressed");
            self.stopping.get_or_insert(Power::Off);
        }
        machine.touch_watchdog(Instant::now(), healthy);
        if !self.ready && machine.gives_up(Instant::now()) && self.stopping.is_none() {
            let line = "error: the node does not serve with this new system: the machine restarts";
            self.log.line("init", line);
            self.stopping = Some(Power::Reboot);
        }
        self.log.flush();
    }

    /// Stops the node so that it restarts with the installed program.
    fn renew(&mut self, number: u64) {
        if self.stopping.is_some() {
            return;
        }
        let Some(launcher) = &self.config.launcher else {
            return self.restart_machine(number);
        };
        let renew = ProcessMessage::Renew { number };
        let sent = launcher.send_message::<Start>(&renew, &[], SendFlags::DONTWAIT);
        if let Err(error) = sent {
            self.log.line(
                "init",
                &format!("error: the launcher does not start the node anew: {error}"),
            );
            return;
        }
        self.log.line(
            "init",
            "info: the node starts anew with the installed program",
        );
        self.stopping = Some(Power::Off);
    }

    /// Restarts the machine with the installed system.
    fn restart_machine(&mut self, number: u64) {
        if let Err(error) = Renewal::before_restart(Path::new(machine::boot::DATA), number) {
            let line = format!("error: the machine does not restart: {error}");
            return self.log.line("init", &line);
        }
        let line = "info: the machine restarts with the installed system";
        self.log.line("init", line);
        self.stopping = Some(Power::Reboot);
    }

    /// Logs each missing feature of the host once.
    fn note_missing(&mut self, missing: Vec<String>) {
        for what in missing {
            if !self.missing.contains(&what) {
                self.log
                    .line("init", &format!("warn: this host lacks: {what}"));
                self.missing.push(what);
            }
        }
    }

    /// Announces that every service is ready.
    fn announce_ready(&mut self) {
        self.ready = true;
        if let Some(machine) = &mut self.machine {
            match machine.confirm() {
                Ok(true) => self
                    .log
                    .announce("trousseau: the new system serves, and stays"),
                Ok(false) => {}
                Err(error) => {
                    let line = format!("error: the new system cannot be confirmed: {error}");
                    self.log.line("init", &line);
                }
            }
            let s3 = machine_facts::reachable(&self.config.s3());
            let name = &self.identity.name;
            let privileges = machine_facts::privileges(&self.processes.all());
            self.log.announce(&privileges);
            self.log.announce(&machine_facts::executables());
            self.log.announce(&machine_facts::boot_time(machine.begun));
            if let Some(hint) = machine_facts::key_hint(&self.config.node, &s3) {
                self.log.announce(&hint);
            }
            self.log
                .announce(&format!("trousseau: ready name={name} s3={s3}"));
        }
        if let Some(launcher) = &self.config.launcher {
            let about = self.config.s3();
            let ready = ProcessMessage::Ready { about };
            let _ = launcher.send_message::<Start>(&ready, &[], SendFlags::DONTWAIT);
        }
    }
}

/// A warning for each setting that has no effect at this start. `disk`: the size of the disk in
/// bytes.
fn ignored_settings(node: &NodeConfig, identity: &Identity, disk: u64) -> Vec<String> {
    let mut lines = Vec::new();
    let name = node.name.as_ref().map(Name::as_str);
    if let Some(name) = name.filter(|name| *name != identity.name) {
        lines.push(format!(
            "warn: the name {name:?} is ignored: this data directory belongs to node {:?}",
            identity.name
        ));
    }
    if node.cluster.join.is_some() && identity.founder {
        lines.push(
            "warn: the invitation is ignored: this node created its own cluster at its first start; to join another cluster, use an empty data directory"
                .into(),
        );
    }
    if node.cluster.copies.is_some() && !identity.founder {
        lines.push(
            "warn: the number of copies is ignored: this node joins an existing cluster; use `trousseau layout copies N` there".into(),
        );
    }
    if let Some(bytes) = identity.capacity_bytes.filter(|bytes| *bytes > disk) {
        lines.push(format!(
            "warn: the capacity is {disk} bytes, the size of the disk, instead of {bytes}"
        ));
    }
    lines
}

/// SIGTERM, SIGINT and SIGCHLD as a descriptor. They are blocked, so that no signal handler runs.
fn signals() -> Result<SignalFd, Error> {
    let fails =
        |errno: nix::errno::Errno| Error::Host("signalfd", Errno::from_raw_os_error(errno as i32));
    let mut set = SigSet::empty();
    for signal in [Signal::SIGTERM, Signal::SIGINT, Signal::SIGCHLD] {
        set.add(signal);
    }
    set.thread_block().map_err(fails)?;
    SignalFd::with_flags(&set, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK).map_err(fails)
}
