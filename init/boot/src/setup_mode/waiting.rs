//! The loop before the node exists: shows the code, waits for a plan, and installs.

use super::early_daemon::EarlyDaemon;
use super::plan::Installation;
use super::{Installer, KeyCheck, early_daemon, page, sockets};
use crate::Failure;
use crate::install::Medium;
use crate::stages::{self, BootDisk, Machine};
use devices::{Buttons, Console, Screen, Watchdog};
use disk_jobs::Runner;
use disk_jobs::tpm::Tpm;
use init::log::Log;
use init::{Descriptors, appliance, handover, signals};
use nix::sys::signal::Signal;
use nix::sys::signalfd::SignalFd;
use protocol::Channel;
use protocol::channel::ReceiveBuffer;
use protocol::inspect::Power;
use setup::Session;
use setup::calls::{Answer, Call, Stage};
use std::io;
use std::os::fd::AsFd;
use std::sync::mpsc;
use std::time::{Duration, Instant};
use supervision::{STOP_TIMEOUT, Spawner};

/// The longest delay before a new address or step is noticed.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How the wait for an owner ends.
pub(crate) enum Claim {
    /// The system is installed, and its data partition is mounted.
    Installed(Box<Machine>),
    /// The power button or Ctrl-Alt-Del was pressed.
    Stopped(Power),
}

struct Loop<'a> {
    installer: &'a mut Installer,
    session: &'a mut Session,
    tpm: &'a Tpm,
    descriptors: &'a Descriptors,
    check_key: KeyCheck,
    buttons: Buttons,
    watchdog: Option<Watchdog>,
    spawner: Spawner,
    jobs: Runner,
    server: EarlyDaemon,
    /// The other end of the channel of `server`.
    channel: Option<Channel>,
    /// An accepted plan whose installation has not begun.
    pending: Option<Installation>,
    network: EarlyDaemon,
    signals: SignalFd,
    screen: Option<Screen>,
    log: Log,
    buffer: ReceiveBuffer,
    /// The line with the address and the code that the serial line has last shown.
    announced: String,
    stopping: Option<Power>,
}

impl Installer {
    /// Undoes a previous attempt, and serves the page until the system is installed.
    pub(crate) fn wait_for_owner(
        &mut self,
        session: &mut Session,
        tpm: &Tpm,
        descriptors: &Descriptors,
        check_key: KeyCheck,
    ) -> Result<Claim, Failure> {
        let waiting = Loop {
            installer: self,
            session,
            tpm,
            descriptors,
            check_key,
            buttons: Buttons::open(),
            watchdog: descriptors
                .duplicate(handover::WATCHDOG)
                .ok()
                .map(Watchdog::from),
            spawner: early_daemon::spawner()?,
            jobs: early_daemon::jobs()?,
            server: EarlyDaemon::new(setup::MANIFEST)?,
            channel: None,
            pending: None,
            network: EarlyDaemon::new(network::MANIFEST)?,
            signals: signals()?,
            screen: Screen::open(),
            log: Log::new(true),
            buffer: ReceiveBuffer::new(),
            announced: String::new(),
            stopping: None,
        };
        waiting.run()
    }
}

impl Loop<'_> {
    fn run(mut self) -> Result<Claim, Failure> {
        self.undo()?;
        let claim = loop {
            self.start_network();
            self.start_server();
            self.turn();
            if let Some(power) = self.stopping {
                break Claim::Stopped(power);
            }
            let Some(installation) = self.pending.take() else {
                continue;
            };
            match self.install(&installation) {
                // The installation is complete, so the next boot starts the node.
                Ok(_) if self.stopping.is_some() => {}
                Ok(mut machine) => {
                    // Only the owner gets the recovery key, so the screen must not show it.
                    if let Some(data) = &mut machine.encrypted {
                        data.new_recovery_key = None;
                    }
                    self.session.work_on("Starting the node");
                    break Claim::Installed(machine.into());
                }
                Err(why) => {
                    self.log.error(format!("setup: {why}"));
                    self.session.abandon(Some(why.to_string()));
                    self.undo()?;
                }
            }
        };
        // The addresses stay, and the node's own network daemon takes them over.
        self.network.process.stop(STOP_TIMEOUT);
        self.server.process.stop(STOP_TIMEOUT);
        while self.network.process.is_running() || self.server.process.is_running() {
            self.turn();
        }
        self.log.drain();
        Ok(match claim {
            Claim::Installed(_) => self.stopping.map_or(claim, Claim::Stopped),
            stopped => stopped,
        })
    }

    fn undo(&mut self) -> Result<(), Failure> {
        self.installer.undo()?;
        if let Some(stage) = self.session.after_undo.take() {
            self.session.stage = stage;
        }
        Ok(())
    }

    /// A thread does the work, which can take minutes on a large disk. Meanwhile this one serves the
    /// page and the watchdog. It starts no process, because the worker starts jobs, and
    /// each start changes the umask for a moment.
    fn install(&mut self, installation: &Installation) -> Result<Machine, Failure> {
        let (medium, jobs) = (self.installer.medium.clone(), self.jobs.clone());
        let (steps, progress) = mpsc::channel();
        let mut installed = None;
        let result = std::thread::scope(|scope| {
            let report = move |step| drop(steps.send(step));
            let worker =
                scope.spawn(|| install(&jobs, &medium, installation, &mut installed, report));
            while !worker.is_finished() {
                if let Some(step) = progress.try_iter().last() {
                    self.session.work_on(step);
                }
                self.turn();
            }
            worker.join()
        });
        self.session.is_on_boot_disk = installed.as_ref().is_some_and(|disk| medium.is(disk));
        self.installer.installed = installed;
        result.unwrap_or_else(|_| Err("the installation has crashed".into()))
    }

    fn start_server(&mut self) {
        if self.server.process.due(Instant::now())
            && let Ok((ours, theirs)) = Channel::pair()
        {
            let grants = self
                .descriptors
                .of_setup()
                .chain([("init".into(), theirs.as_fd())]);
            self.server.start(
                &self.spawner,
                grants.collect(),
                &self.session.settings(),
                &mut self.log,
            );
            self.channel = Some(ours);
        }
    }

    /// Supervises the server, follows changes of the addresses, and answers a call.
    fn serve(&mut self) {
        self.server.turn(&mut self.log, &mut self.buffer);
        if self.session.set_addresses(init::addresses()) {
            let settings = self.session.settings();
            sockets::join_mdns_group(self.descriptors, &settings.addresses);
            self.server.update(&settings);
        }
        let mut channel = self.channel.take();
        setup::answer_call(&mut channel, |call| self.answer(call));
        self.channel = channel;
        if self.channel.is_none() && !self.server.process.is_stopped() {
            self.server.process.restart(STOP_TIMEOUT);
        }
    }

    fn answer(&mut self, call: Call) -> Answer {
        let (
            Installer {
                medium, inventory, ..
            },
            peer,
        ) = (&mut *self.installer, call.peer);
        let mut find_disks = || inventory.disks(&self.jobs, medium);
        let mut answer = self.session.answer(call, |session, plan, installs| {
            let installation = Installation::of(&plan, self.check_key, self.tpm, find_disks())?;
            if installs {
                let disk = &installation.drive.name;
                self.log.info(format!(
                    "setup: {peer} has started the installation on {disk}"
                ));
                session.work_on(format!("Preparing {disk}"));
                session.recovery_key = installation.recovery_key.as_ref().map(ToString::to_string);
                (session.plan, self.pending) = (Some(plan), Some(installation));
            }
            Ok(())
        });
        if let Answer::State(state) = &mut answer
            && let Stage::Waiting { disks, .. } = &mut state.stage
        {
            *disks = find_disks().into_iter().map(|(disk, _)| disk).collect();
        }
        answer
    }

    fn start_network(&mut self) {
        if !self.network.process.due(Instant::now()) {
            return;
        }
        let settings = network::Settings {
            node: self.session.host.clone(),
            addresses: Vec::new(),
            gateways: Vec::new(),
            interface: None,
        };
        match appliance::daemon_sockets("network") {
            Ok(sockets) => {
                let grants = sockets
                    .iter()
                    .map(|(name, one)| ((*name).into(), one.as_fd()));
                let spawner = &self.spawner;
                (self.network).start(spawner, grants.collect(), &settings, &mut self.log);
            }
            Err(errno) => {
                let error = self.network.process.not_started(errno.to_string());
                self.log.error(format!("network {error}"));
            }
        }
    }

    /// Waits for an event, and serves the daemons and the devices.
    fn turn(&mut self) {
        let descriptors = std::iter::once(self.signals.as_fd())
            .chain(self.buttons.descriptors())
            .chain(self.network.process.descriptors())
            .chain(self.server.process.descriptors())
            .chain(self.channel.iter().map(AsFd::as_fd));
        let _ = runtime::wait(descriptors, Instant::now() + POLL_INTERVAL);
        while let Ok(Some(signal)) = self.signals.read_signal() {
            // The kernel sends it for Ctrl-Alt-Del.
            if signal.ssi_signo == Signal::SIGINT as u32 {
                self.stopping.get_or_insert(Power::Reboot);
            }
        }
        if self.buttons.pressed() {
            self.log.info("the power button was pressed");
            self.stopping.get_or_insert(Power::Off);
        }
        if let Some(watchdog) = &mut self.watchdog {
            watchdog.ping(Instant::now());
        }
        self.network.turn(&mut self.log, &mut self.buffer);
        self.serve();
        self.display();
    }

    fn display(&mut self) {
        if let Some(screen) = &mut self.screen {
            let (paragraphs, link) = page::content(self.session);
            screen.show(&paragraphs, link.as_deref());
        }
        if let Some(url) = page::url(self.session).filter(|_| self.server.process.is_ready()) {
            let (code, host) = (page::displayed_code(self.session), &self.session.host);
            let line = format!("trousseau: setup url={url} code={code} host={host}.local");
            if line != self.announced {
                self.log.announce(&line);
                self.announced = line;
            }
        }
        self.log.flush();
    }
}

/// Sets `installed` as soon as there is an installation to undo.
fn install(
    jobs: &Runner,
    medium: &Medium,
    installation: &Installation,
    installed: &mut Option<BootDisk>,
    report: impl Fn(String),
) -> Result<Machine, Failure> {
    let Installation {
        drive,
        fingerprint,
        data_disks,
        node_toml,
        recovery_key,
    } = installation;
    let (name, console) = (&drive.name, &mut Console::open());
    let progress = |percent| report(format!("Copying the system to {name}: {percent} %"));
    let disk = medium.install(jobs, drive, fingerprint, node_toml, progress, console);
    let disk = disk.map_err(|error| format!("cannot install on {name}: {error}"))?;
    report(format!("Creating the file system on {name}"));
    let key = recovery_key
        .clone()
        .ok_or_else(|| io::Error::other("the plan has none"));
    let machine = stages::open_disk(jobs, console, installed.insert(disk), |_| key)?;
    for disk in data_disks {
        report(format!("Creating the file system on {}", disk.name));
        disks::add_drive(jobs, machine::mounts::DATA.as_ref(), &disk.name, &disk.id)?;
    }
    Ok(machine)
}
