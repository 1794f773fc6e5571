//! Init's loop before the node exists: shows the code, waits for a plan, and installs.

use super::early_daemon::EarlyDaemon;
use super::plan::Installation;
use super::{Setup, undo, working};
use crate::log::Log;
use crate::{appliance, signals};
use machine::boot::{self, BootDisk};
use machine::install::{CODE_FILE, Medium};
use machine::{Buttons, Console, Machine, Screen, Watchdog};
use nix::sys::signal::Signal;
use nix::sys::signalfd::SignalFd;
use protocol::channel::ReceiveBuffer;
use protocol::inspect::Power;
use setup::calls::Stage;
use std::io;
use std::net::IpAddr;
use std::os::fd::AsFd;
use std::sync::mpsc;
use std::time::{Duration, Instant};
use supervision::STOP_TIMEOUT;

/// The longest delay before a new address or step is noticed.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How the wait for an owner ends.
pub enum Claim {
    /// The system is installed, and its data partition is mounted.
    Installed(Box<Machine>),
    /// The power button or Ctrl-Alt-Del was pressed.
    Stopped(Power),
}

struct Loop<'a> {
    setup: &'a mut Setup,
    buttons: &'a mut Buttons,
    watchdog: &'a mut Option<Watchdog>,
    network: EarlyDaemon,
    signals: SignalFd,
    screen: Option<Screen>,
    log: Log,
    buffer: ReceiveBuffer,
    /// The line with the address and the code that the serial line has last shown.
    announced: String,
    stopping: Option<Power>,
}

impl Setup {
    /// Undoes a previous attempt, and serves the page until the system is installed.
    pub fn wait_for_owner(
        &mut self,
        buttons: &mut Buttons,
        watchdog: &mut Option<Watchdog>,
    ) -> Result<Claim, String> {
        let waiting = Loop {
            setup: self,
            buttons,
            watchdog,
            network: EarlyDaemon::new(network::MANIFEST)?,
            signals: signals().map_err(|error| error.to_string())?,
            screen: Screen::open(),
            log: Log::new(Some(Console::open())),
            buffer: ReceiveBuffer::new(),
            announced: String::new(),
            stopping: None,
        };
        waiting.run()
    }

    fn url(&self) -> Option<String> {
        self.addresses.first().map(|ip| match ip {
            IpAddr::V4(ip) => format!("https://{ip}/"),
            IpAddr::V6(ip) => format!("https://[{ip}]/"),
        })
    }

    fn displayed_code(&self) -> String {
        match self.is_code_from_file {
            true => CODE_FILE.into(),
            false => self.code.to_string(),
        }
    }

    /// The paragraphs of the screen, and the link of its QR code.
    fn page(&self) -> (Vec<String>, Option<String>) {
        let title = concat!("Set up Trousseau ", env!("CARGO_PKG_VERSION"));
        let (text, link) = match (&self.stage, self.url()) {
            (Stage::Working { step }, _) => (format!("{step}..."), None),
            (_, None) => {
                let text = "Waiting for a network address. Connect a cable to a router with DHCP.";
                (text.into(), None)
            }
            (_, Some(url)) => {
                let (host, code) = (&self.host, self.displayed_code());
                let text = format!(
                    "Scan the QR code, or open\n\n  {url}\n  https://{host}.local/\n\n\
                     Setup code: {}{code}\n\n\
                     The browser warns about this machine's self-signed certificate. \
                     Choose Advanced, and continue.\n\n\
                     No disk is changed until you confirm.",
                    if self.is_code_from_file { "see " } else { "" }
                );
                let fragment = (!self.is_code_from_file).then(|| format!("#{code}"));
                (text, Some(url + &fragment.unwrap_or_default()))
            }
        };
        let paragraphs = [title, ""].into_iter().chain(text.lines());
        (paragraphs.map(str::to_owned).collect(), link)
    }
}

impl Loop<'_> {
    fn run(mut self) -> Result<Claim, String> {
        self.undo()?;
        let claim = loop {
            self.start_network();
            self.setup.start_server(&mut self.log);
            self.turn();
            if let Some(power) = self.stopping {
                self.setup.server.process.stop(STOP_TIMEOUT);
                break Claim::Stopped(power);
            }
            let Some(installation) = self.setup.pending.take() else {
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
                    self.setup.stage = working("Starting the node");
                    break Claim::Installed(machine.into());
                }
                Err(why) => {
                    self.log.error(format!("setup: {why}"));
                    self.setup.abandon(Some(why));
                    self.undo()?;
                }
            }
        };
        // The addresses stay, and the node's own network daemon takes them over.
        self.network.process.stop(STOP_TIMEOUT);
        let is_stopping =
            |daemon: &EarlyDaemon| daemon.process.is_stopped() && daemon.process.is_running();
        while is_stopping(&self.network) || is_stopping(&self.setup.server) {
            self.turn();
        }
        Ok(match claim {
            Claim::Installed(_) => self.stopping.map_or(claim, Claim::Stopped),
            stopped => stopped,
        })
    }

    fn undo(&mut self) -> Result<(), String> {
        if let Some(disk) = self.setup.installed.take() {
            undo(&self.setup.medium, &disk)?;
        }
        if let Some(stage) = self.setup.after_undo.take() {
            self.setup.stage = stage;
        }
        Ok(())
    }

    /// A thread does the work, which can take minutes on a large disk. Meanwhile this one serves the
    /// page and the watchdog. It starts no process, because the worker starts jobs, and
    /// each start changes the umask for a moment.
    fn install(&mut self, installation: &Installation) -> Result<Machine, String> {
        let (medium, (steps, progress)) = (self.setup.medium.clone(), mpsc::channel());
        let mut installed = None;
        let result = std::thread::scope(|scope| {
            let report = move |step| drop(steps.send(step));
            let worker = scope.spawn(|| install(&medium, installation, &mut installed, report));
            while !worker.is_finished() {
                if let Some(step) = progress.try_iter().last() {
                    self.setup.stage = working(step);
                }
                self.turn();
            }
            worker.join()
        });
        self.setup.installed = installed;
        result.unwrap_or_else(|_| Err("the installation has crashed".into()))
    }

    fn start_network(&mut self) {
        if !self.network.process.due(Instant::now()) {
            return;
        }
        let settings = network::Settings {
            node: self.setup.host.clone(),
            addresses: Vec::new(),
            gateways: Vec::new(),
            interface: None,
        };
        match appliance::daemon_sockets("network") {
            Ok(sockets) => {
                let grants = sockets.iter().map(|(name, one)| (*name, one.as_fd()));
                let spawner = &self.setup.spawner;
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
            .chain(self.setup.descriptors());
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
        if let Some(watchdog) = self.watchdog {
            watchdog.ping(Instant::now());
        }
        self.network.turn(&mut self.log, &mut self.buffer);
        self.setup.serve(&mut self.log, &mut self.buffer);
        self.display();
    }

    fn display(&mut self) {
        if let Some(screen) = &mut self.screen {
            let (paragraphs, link) = self.setup.page();
            screen.show(&paragraphs, link.as_deref());
        }
        if let Some(url) = self
            .setup
            .url()
            .filter(|_| self.setup.server.process.is_ready())
        {
            let (code, host) = (self.setup.displayed_code(), &self.setup.host);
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
    medium: &Medium,
    installation: &Installation,
    installed: &mut Option<BootDisk>,
    report: impl Fn(String),
) -> Result<Machine, String> {
    let Installation {
        drive,
        fingerprint,
        data_disks,
        node_toml,
        recovery_key,
    } = installation;
    let (name, console) = (&drive.name, &mut Console::open());
    let progress = |percent| report(format!("Copying the system to {name}: {percent} %"));
    let disk = medium.install(drive, fingerprint, node_toml, progress, console);
    let disk = disk.map_err(|error| format!("cannot install on {name}: {error}"))?;
    report(format!("Creating the file system on {name}"));
    let key = recovery_key
        .clone()
        .ok_or_else(|| io::Error::other("the plan has none"));
    let machine = boot::open_disk(&medium.jobs, console, installed.insert(disk), |_| key);
    let machine = machine.map_err(|error| error.to_string())?;
    for disk in data_disks {
        report(format!("Creating the file system on {}", disk.name));
        crate::drives::add_drive(&medium.jobs, boot::DATA.as_ref(), &disk.name, &disk.id)?;
    }
    Ok(machine)
}
