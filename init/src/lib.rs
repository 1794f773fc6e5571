//! PID 1: starts the daemons (membership, bus, orchestrator, debug-ssh, app-spawner; on an
//! appliance also network, clock, netfilter), reaps processes, collects the log, and stops
//! everything in the right order.
//!
//! It creates the socket pairs between the daemons and keeps neither end. The bus creates all
//! service connections, so when the bus exits, init also stops the daemons that use it, and
//! restarts all of them. Membership and the orchestrator restart individually, and the bus gets the
//! new channel ends. Init passes the launcher's listeners on to the bus, and opens the guests'
//! listeners. It stays out of the data path, and calls no service.
//!
//! It also keeps the state of the configuration, the disks, the disk lock, system upgrades and
//! setup. Confined jobs parse the input of those, and access the drives.
#![forbid(unsafe_code)]

mod appliance;
mod appliance_facts;
mod apps_jobs;
mod configuration;
mod daemons;
mod data;
mod disk_lock;
pub mod disks;
mod drives;
mod files;
mod guests;
mod host;
mod identity;
mod inspect_calls;
mod log;
mod name_files;
mod peer_upload;
mod processes;
mod renewal;
mod settings;
mod setup_mode;
mod sockets;
mod ssh;
mod summary;
mod systems;
mod upload;

pub use appliance::Devices;
pub use apps_jobs::signing_key;
pub use configuration::{ConfigFile, ConfigSource, approval_file};
pub use data::{ACCEPT_LOSS_PREFIX, DataDir, Identity, OpenError};
pub use guests::{Guests, Listen};
pub use name_files::NameFiles;
pub use renewal::{InstalledProgram, UpgradeOutcome};
pub use settings::{Facts, ServicesOf, SettingsOf};
pub use setup_mode::{Claim, Setup, boot_jobs};
pub use summary::Summary;

use appliance::Appliance;
use daemons::Daemons;
use disk_lock::DiskLock;
use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use node_config::{Name, NodeConfig, Platform};
use protocol::Channel;
use protocol::channel::ReceiveBuffer;
use protocol::encryption::DiskEncryption;
use protocol::inspect::{Power, Upgrade};
use protocol::start::{ProcessMessage, Start};
use protocol::text::os_error;
use rustix::io::Errno;
use rustix::net::SendFlags;
use ssh::Ssh;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::time::{Duration, Instant};

/// The text of init's manifest.
pub const MANIFEST: &str = include_str!("../manifest.toml");

/// The memfd name of the sealed main executable. Other executables' memfds are named after their
/// service.
pub const PROGRAM: &str = "trousseau";

/// Everything that init needs to run a node. `trousseau up` or the second boot stage of an
/// appliance builds it.
pub struct Config {
    /// The opened and locked data directory.
    pub data: DataDir,
    /// The sealed static program.
    pub program: OwnedFd,
    /// The settings of the node, with the defaults of the platform.
    pub node: NodeConfig,
    /// Where `node` comes from; `None` if `config` cannot change it.
    pub source: Option<ConfigSource>,
    /// Derives the services of the node from its settings.
    pub services_of: ServicesOf,
    /// Derives each daemon's settings from the node's settings.
    pub settings_of: SettingsOf,
    /// Where the node runs.
    pub platform: Platform,
    /// The current guests, and the policy.
    pub guests: Guests,
    /// Reloads the guests after an operator has changed them.
    pub read_guests: Box<dyn FnMut() -> Guests>,
    /// The host's files for name resolution; `None` on an appliance.
    pub name_files: Option<NameFiles>,
    /// Opens a guest's listener.
    pub listen: Listen,
    /// The channel that reports readiness or failure to the launcher; `None` on an appliance.
    pub launcher: Option<Channel>,
    /// The devices of an appliance.
    pub devices: Option<Devices>,
    /// Whether setup has just installed the node, and reports its start to the owner.
    pub is_in_setup: bool,
    /// Whether init is root on the host, and can give each process its own user.
    pub root: bool,
    /// The program with which the launcher can restart the node; `None` if it cannot restart the
    /// node.
    pub installed: Option<InstalledProgram>,
    /// The outcome of the last restart into the installed program.
    pub renewal: UpgradeOutcome,
    /// The listeners that the launcher keeps open across restarts, by name: `s3`, `web`. The bus
    /// opens the others.
    pub listeners: Vec<(&'static str, OwnedFd)>,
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
        installed.filter(|installed| installed.is_replaced())?;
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
fn upgrade(config: &Config, appliance: Option<&Appliance>) -> Option<Upgrade> {
    match appliance {
        Some(appliance) => appliance.upgrade(),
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

/// Runs the node as PID 1 until a request to stop (SIGTERM, SIGINT, an operator, the power button
/// of an appliance), then shuts it down cleanly. Errors are also reported to the launcher.
pub fn run(config: Config) -> Result<Next, Error> {
    let launcher = config.launcher.as_ref();
    let launcher = launcher.and_then(|launcher| launcher.as_fd().try_clone_to_owned().ok());
    let result = Init::new(config).and_then(Init::serve);
    if let (Err(error), Some(launcher)) = (&result, launcher.map(Channel::from)) {
        let reason = error.to_string();
        let message = ProcessMessage::Failed { reason };
        let _ = launcher.send_message::<Start>(&message, &[], SendFlags::empty());
    }
    result
}

struct Init {
    config: Config,
    identity: Identity,
    /// The name of the node's cgroups.
    cgroup: String,
    signals: SignalFd,
    daemons: Daemons,
    log: log::Log,
    started: Instant,
    /// The orchestrator has reported that every service is ready.
    services_ready: bool,
    /// Init has announced that the node is ready.
    ready: bool,
    /// Set by a request to stop: power off or reboot.
    stopping: Option<Power>,
    /// Whether to restart only the node, without rebooting the appliance.
    skip_reboot: bool,
    /// The features missing from the host, one message each.
    missing: Vec<String>,
    processes: processes::Processes,
    appliance: Option<Appliance>,
    disk_lock: Option<DiskLock>,
    upload: upload::Upload,
    apps: apps_jobs::AppsJobs,
    disks: disks::Disks,
    drives: drives::Drives,
}

impl Init {
    fn new(mut config: Config) -> Result<Self, Error> {
        let signals = signals()?;
        let keys = identity::Keys::of(config.data.as_fd())?;
        let encrypted = config.devices.as_mut().and_then(|one| one.encrypted.take());
        let disk_lock = encrypted.map(|data| DiskLock::new(data, keys.node_key));
        let challenges = disk_lock.as_ref().and_then(DiskLock::challenges);
        let warnings = match challenges {
            Some(_) => Vec::new(), // a locked node has no store
            None => config.data.check_ownership(&keys.node_key, &config.node)?,
        };
        let is_trial = config
            .source
            .as_ref()
            .is_some_and(ConfigSource::is_on_trial);
        let identity =
            config
                .data
                .prepare(&config.guests.policy, &config.node, config.root, is_trial)?;
        host::raise_open_files(&config.guests.policy);
        let processes = processes::Processes::new()?;
        let cgroup = host::cgroup_name(&identity, &keys.node_key);
        let (cgroups, mut missing) =
            host::cgroups(&cgroup, config.root, host::disk_of(&config.data));
        if !config.root {
            missing.push("a separate user for each service: only root can change users".into());
        }
        if !sockets::can_query_peers() {
            missing.push("socket peer information: this kernel has no UNIX_DIAG, so `caps` cannot compare sockets with the manifests".into());
        }
        let (mut appliance, console) = config.devices.take().map(Appliance::new).unzip();
        let mut log = log::Log::new(console);
        let spawner = daemons::spawner(&config, cgroups)?;
        let jobs = disk_jobs::Runner::new(spawner.clone());
        let jobs = jobs.map_err(|errno| Error::Host("epoll", errno))?;
        let drives = drives::Drives::open(&config, jobs, &mut log, || {
            if let Some(appliance) = &mut appliance {
                appliance.ping_watchdog(Instant::now(), true);
            }
        });
        let disks = disks::Disks::open(&config, keys.node_key)?;
        let disk_bytes = config.data.disk_bytes() + disks::Disks::capacity_bytes(&disks.all);
        let ignored = ignored_settings(&config.node, &identity, disk_bytes);
        for warning in ignored
            .iter()
            .chain(&config.guests.warnings)
            .chain(&warnings)
            .chain(&disks.warnings())
        {
            log.warn(warning);
        }
        for name in config.guests.policy.replaced() {
            log.warn(format!("the built-in {name} is disabled because your service has the same name; rename yours"));
        }
        for what in &missing {
            log.warn(format!("this host lacks: {what}"));
        }
        let daemons = Daemons::new(
            &config,
            &identity,
            &disks.all,
            keys,
            spawner,
            challenges,
            appliance.is_some(),
        )?;
        let mut init = Self {
            upload: upload::Upload::new(config.data.path()),
            apps: Default::default(),
            config,
            identity,
            cgroup,
            signals,
            daemons,
            log,
            started: Instant::now(),
            services_ready: false,
            ready: false,
            stopping: None,
            skip_reboot: false,
            missing,
            processes,
            appliance,
            disk_lock,
            disks,
            drives,
        };
        if init.appliance.is_some() && init.disk_encryption() == DiskEncryption::Ignored {
            init.log.warn("the disk is not encrypted: `encrypt` in [disk] applies only when the data partition is created");
        }
        init.enable_io_weights();
        Ok(init)
    }

    /// On an appliance with guests, enables cgroup I/O weights for the data disk.
    fn enable_io_weights(&mut self) {
        if self.config.platform == Platform::Appliance
            && !self.config.guests.manifests.is_empty()
            && let Some(disk) = host::disk_of(&self.config.data)
            && let Err(error) = host::enable_io_weights(&disk)
        {
            self.log_missing_features(vec![format!("disk I/O weights: {}", os_error(&error))]);
        }
    }

    fn serve(mut self) -> Result<Next, Error> {
        let mut buffer = ReceiveBuffer::new();
        loop {
            self.daemons.start_due(&mut self.log);
            self.daemons.retry_listeners(&self.config);
            self.wait()?;
            self.read_signals();
            self.serve_devices();
            self.reload_name_files();
            self.advance_trial();
            self.watch_disks();
            let events = self.daemons.handle_events(&mut self.log, &mut buffer);
            self.apps.turn(&mut self.log);
            self.daemons.reap_orphans();
            if let Some(reason) = events.failed
                && !self.report_to_setup(&reason)
            {
                return Err(Error::Failed(reason));
            }
            self.serve_setup(&mut buffer);
            self.log_missing_features(events.missing);
            self.serve_disk_lock(&events.shares);
            if let Some(number) = events.renew {
                match upgrade(&self.config, self.appliance.as_ref()) {
                    Some(_) => self.renew(number),
                    None => self.daemons.restart_servers(),
                }
            }
            self.services_ready |= events.ready;
            if self.services_ready && !self.ready && self.daemons.all_ready() {
                self.announce_ready();
            }
            if let Some(action) = self.stopping
                && !(self.skip_reboot && self.drives.delays_restart())
                && self.daemons.stop()
            {
                self.apps.kill_all();
                host::remove_cgroups(&self.cgroup);
                self.save_disk_lock();
                self.log.info("the node has stopped");
                let encrypted = self.disk_lock.map(|lock| lock.data);
                return Ok(match self.appliance.filter(|_| self.skip_reboot) {
                    Some(appliance) => Next::Node(appliance.into_devices(encrypted).into()),
                    None => Next::Power(action),
                });
            }
            self.watch_drives();
            self.answer(&mut buffer);
        }
    }

    fn wait(&self) -> Result<(), Error> {
        let deadlines = [
            self.daemons.deadline(),
            self.trial_deadline(),
            self.disks.deadline(),
            self.appliance.as_ref().map(Appliance::deadline),
        ];
        let longest = Instant::now() + Duration::from_secs(60);
        let deadline = deadlines.into_iter().flatten().fold(longest, Instant::min);
        let buttons = self.appliance.iter().flat_map(Appliance::descriptors);
        let descriptors = std::iter::once(self.signals.as_fd())
            .chain(self.daemons.descriptors())
            .chain(self.apps.descriptors())
            .chain([self.drives.jobs.as_fd()])
            .chain(buttons);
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
            self.stopping.get_or_insert(action);
        }
    }

    /// Reads the power button, pings the watchdog, and flushes output to the screen and the serial
    /// line.
    fn serve_devices(&mut self) {
        let healthy = self.daemons.all_ready();
        let needs_screen = self.disk_lock.as_ref().is_some_and(DiskLock::needs_screen);
        // A new system may be the reason why the disk stays locked. Waiting for a person has no limit.
        let is_starting = !self.ready || self.should_have_unlocked();
        let Some(appliance) = &mut self.appliance else {
            return;
        };
        if appliance.pressed() {
            self.log.info("the power button was pressed");
            self.stopping.get_or_insert(Power::Off);
        }
        appliance.ping_watchdog(Instant::now(), healthy);
        if self.ready && !needs_screen && self.stopping.is_none() {
            appliance.summary.update(&self.identity);
        }
        if is_starting && appliance.has_timed_out(Instant::now()) && self.stopping.is_none() {
            self.log.error("new system did not become ready; rebooting");
            self.stopping = Some(Power::Reboot);
        }
        self.log.flush();
    }

    /// Stops the node so that it starts again. An appliance does not reboot.
    fn restart_node(&mut self) {
        if self.appliance.is_none() {
            return self.renew(0);
        }
        self.skip_reboot |= self.stopping.is_none();
        self.stopping.get_or_insert(Power::Reboot);
    }

    /// Stops the node so that it restarts with the installed program.
    fn renew(&mut self, number: u64) {
        if self.stopping.is_some() {
            return;
        }
        let Some(launcher) = &self.config.launcher else {
            return self.reboot_to_upgrade(number);
        };
        let renew = ProcessMessage::Renew { number };
        let sent = launcher.send_message::<Start>(&renew, &[], SendFlags::DONTWAIT);
        if let Err(error) = sent {
            let line = format!("cannot request a restart from the launcher: {error}");
            return self.log.error(line);
        }
        self.log.info("restarting with the installed version");
        self.stopping = Some(Power::Off);
    }

    /// Reboots the appliance into the installed system.
    fn reboot_to_upgrade(&mut self, number: u64) {
        if let Err(error) = UpgradeOutcome::before_restart(Path::new(machine::boot::DATA), number) {
            return self.log.error(format!("cannot reboot: {error}"));
        }
        self.log.info("rebooting into the installed system");
        self.stopping = Some(Power::Reboot);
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

    /// Announces that every service is ready.
    fn announce_ready(&mut self) {
        self.ready = true;
        if self.is_locked() {
            return self.announce_locked();
        }
        self.resume_trial();
        self.save_disk_lock();
        self.announce_recovery_key();
        if let Ok(upgrades) = self.upgrades() {
            upgrades.confirm();
        }
        if let Some(appliance) = &self.appliance {
            let log = &mut self.log;
            let s3 = appliance_facts::client_address(&self.config.s3());
            let name = &self.identity.name;
            log.announce(&appliance_facts::privileges(&self.processes.all()));
            log.announce(&appliance_facts::executables());
            log.announce(&appliance_facts::boot_time(appliance.kernel_boot_time));
            if let Some(hint) = appliance_facts::key_hint(&self.config.node, &s3) {
                log.announce(&hint);
            }
            log.announce(&format!("trousseau: ready name={name} s3={s3}"));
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
            "the name {name:?} is ignored: this data directory belongs to node {:?}",
            identity.name
        ));
    }
    if node.cluster.join.is_some() && identity.founder {
        lines.push(
            "the invitation is ignored: this node created its own cluster at its first start; to join another cluster, use an empty data directory"
                .into(),
        );
    }
    if node.cluster.copies.is_some() && !identity.founder {
        lines.push(
            "the number of copies is ignored: this node joins an existing cluster; use `trousseau layout copies N` there".into(),
        );
    }
    let has_ports = node.https.listen.or(node.cluster.mesh());
    if node.https.open_ports == Some(true) && has_ports.is_none() {
        lines.push(
            "open_ports is ignored: this node has neither an https nor a mesh address".into(),
        );
    }
    if let Some(bytes) = identity.capacity_bytes.filter(|bytes| *bytes > disk) {
        lines.push(format!(
            "the capacity is {disk} bytes, the size of the disk, instead of {bytes}"
        ));
    }
    lines
}

/// SIGTERM, SIGINT and SIGCHLD as a descriptor. They are blocked, so that no signal handler runs.
fn signals() -> Result<SignalFd, Error> {
    let context =
        |errno: nix::errno::Errno| Error::Host("signalfd", Errno::from_raw_os_error(errno as i32));
    let set = SigSet::from_iter([Signal::SIGTERM, Signal::SIGINT, Signal::SIGCHLD]);
    set.thread_block().map_err(context)?;
    SignalFd::with_flags(&set, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK).map_err(context)
}
