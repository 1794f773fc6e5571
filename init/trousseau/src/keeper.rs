//! Restarts a node with the currently installed program, and rolls back to the previous one if the
//! node does not become ready.
//!
//! The original process, which the init system or terminal tracks, keeps running: it becomes the
//! *keeper* and starts `trousseau up` with its own arguments again. The child has one end of a
//! channel as its standard input. Over that channel it receives the open listeners, and sends
//! [`READY`] and [`RENEW`]. Keeper and child can belong to different releases, so these packets
//! must not change.

use crate::listeners::Listeners;
use crate::output::warn;
use crate::up::{self, WAIT_MAX};
use nix::sys::signal::{Signal, kill};
use nix::sys::signalfd::SignalFd;
use nix::unistd::Pid;
use protocol::Channel;
use protocol::channel::{ReceiveBuffer, ReceiveError};
use protocol::text::os_error;
use rustix::io::Errno;
use rustix::net::{RecvFlags, SendFlags};
use std::fs::File;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::PathBuf;
use std::process::{Child, Command, ExitCode, ExitStatus, Stdio};
use std::time::{Duration, Instant};
use system_service::UpgradeOutcome;

/// The message with which the keeper passes the listeners.
const LISTENERS: &str = "listeners";
/// The node sends this when it is ready.
const READY: &str = "ready";
/// The node requests a restart by sending this before it exits, along with its [`UpgradeOutcome`]
/// number and its listeners.
const RENEW: &str = "renew";
/// The environment variable that passes the [`UpgradeOutcome`] to the child: the number and, after a
/// rollback, a space and the reason.
const RENEWAL_ENV_VAR: &str = "TROUSSEAU_RENEWAL";

/// The readiness timeout after an upgrade. It is shorter than the time that a rolling restart gives
/// to each node.
const READY_TIMEOUT: Duration = Duration::from_secs(4 * 60);
/// The time allowed for shutdown, as in the package's unit file.
const STOP_TIMEOUT: Duration = Duration::from_secs(90);

/// The state inherited from the keeper.
pub(crate) struct Handover {
    pub(crate) renewal: UpgradeOutcome,
    pub(crate) listeners: Vec<OwnedFd>,
}

impl Handover {
    /// Returns `None` if this process has no keeper.
    pub(crate) fn from_environment() -> Option<Self> {
        let renewal = parse(&std::env::var(RENEWAL_ENV_VAR).ok()?)?;
        // Like the node itself, this process dies with the keeper, which the init system tracks.
        let killed = Some(rustix::process::Signal::KILL);
        let _ = rustix::process::set_parent_process_death_signal(killed);
        let received = keeper()?.receive(&mut ReceiveBuffer::new(), RecvFlags::DONTWAIT);
        let packet = received.ok().flatten();
        Some(Self {
            renewal,
            listeners: packet.map_or_else(Vec::new, |packet| packet.descriptors),
        })
    }

    pub(crate) fn notify_ready(&self) {
        notify(READY, &[]);
    }
}

/// The channel to the keeper. It is opened for each use, so that init does not inherit it.
fn keeper() -> Option<Channel> {
    let stdin = rustix::stdio::stdin().try_clone_to_owned();
    stdin.ok().map(Channel::from)
}

fn notify(text: &str, listeners: &[OwnedFd]) {
    if let Some(keeper) = keeper() {
        let _ = keeper.send(text.as_bytes(), &borrowed(listeners), SendFlags::empty());
    }
}

fn borrowed(listeners: &[OwnedFd]) -> Vec<BorrowedFd<'_>> {
    listeners.iter().map(AsFd::as_fd).collect()
}

fn parse(text: &str) -> Option<UpgradeOutcome> {
    let (number, failed) = match text.split_once(' ') {
        Some((number, failed)) => (number, Some(failed.to_owned())),
        None => (text, None),
    };
    let number = number.parse().ok()?;
    Some(UpgradeOutcome { number, failed })
}

fn to_text(renewal: &UpgradeOutcome) -> String {
    match &renewal.failed {
        None => renewal.number.to_string(),
        Some(why) => format!("{} {why}", renewal.number),
    }
}

/// The path of the running program, even if another one has since been installed there.
pub(crate) fn path() -> std::io::Result<PathBuf> {
    let path = std::env::current_exe()?;
    let text = path.to_str();
    // The kernel appends this to the name of a deleted file (proc(5), `exe`).
    let removed = text.and_then(|path| path.strip_suffix(" (deleted)"));
    Ok(removed.map_or(path.clone(), PathBuf::from))
}

/// Restarts the node with the installed program, after it has exited for an upgrade. Returns when
/// the new node exits.
pub(crate) fn renew(
    has_keeper: bool,
    mut number: u64,
    listeners: Listeners,
) -> Result<ExitCode, String> {
    // Releases 0.1 and 0.2 bind the ssh port themselves, so it must be free.
    let listeners = listeners.into_iter().filter(|(name, _)| *name != "ssh");
    let listeners = Vec::from_iter(listeners.map(|(_, listener)| listener));
    if has_keeper {
        notify(&format!("{RENEW} {number}"), &listeners);
        return Ok(ExitCode::SUCCESS);
    }
    let context = |error: std::io::Error| format!("cannot open the node's executable: {error}");
    let mut keeper = Keeper {
        signals: up::catch_signals()?,
        path: path().map_err(context)?,
        previous: File::open("/proc/self/exe").map_err(context)?,
        listeners,
    };
    loop {
        match keeper.upgrade_or_roll_back(number) {
            Exit::Renew(next, listeners) => {
                number = next;
                keeper.listeners = listeners;
            }
            Exit::Final(status) | Exit::NeverReady(status, _) => return Ok(exit_code(status)),
        }
    }
}

/// The child's exit code; for a killed process, 128 plus the signal number, as in a shell.
fn exit_code(status: ExitStatus) -> ExitCode {
    let signal = || status.signal().map(|signal| 128 + signal);
    let code = status.code().or_else(signal);
    ExitCode::from(code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1))
}

/// The exit status to report if spawning or waiting fails.
fn failure() -> ExitStatus {
    ExitStatus::from_raw(1 << 8)
}

/// How a started program exited.
enum Exit {
    /// It became ready, or was asked to stop.
    Final(ExitStatus),
    /// It requested a restart with these listeners.
    Renew(u64, Vec<OwnedFd>),
    /// It never became ready, for this reason.
    NeverReady(ExitStatus, String),
}

struct Keeper {
    signals: SignalFd,
    path: PathBuf,
    /// The last program with which the node became ready.
    previous: File,
    listeners: Vec<OwnedFd>,
}

impl Keeper {
    /// Starts the installed program, and falls back to the previous one if the node does not become
    /// ready.
    fn upgrade_or_roll_back(&mut self, number: u64) -> Exit {
        let renewal = |failed| UpgradeOutcome { number, failed };
        let why = match self.run_installed(&renewal(None), Some(READY_TIMEOUT)) {
            Exit::NeverReady(_, why) => why,
            served => return served,
        };
        let identity = |file: std::fs::Metadata| (file.dev(), file.ino());
        if self.path.metadata().ok().map(identity) == self.previous.metadata().ok().map(identity) {
            // The program is the same. The next start discards a configuration that was on trial.
            warn(&format!("the node did not start: {why}; starting it again"));
            return self.run_installed(&renewal(None), None);
        }
        let path = self.path.display();
        warn(&format!(
            "the node did not start with {path}: {why}; rolling back to the previous version"
        ));
        match self.run(&self.previous, &renewal(Some(why)), None) {
            // The new program may have converted the data, which the previous one then refuses.
            Exit::NeverReady(..) => self.run_installed(&renewal(None), None),
            served => served,
        }
    }

    /// Like [`Keeper::run`], with the installed program. It becomes the fallback once the node has
    /// been ready with it.
    fn run_installed(&mut self, renewal: &UpgradeOutcome, timeout: Option<Duration>) -> Exit {
        let installed = match File::open(&self.path) {
            Ok(installed) => installed,
            Err(error) => return Exit::NeverReady(failure(), os_error(&error)),
        };
        let end = self.run(&installed, renewal, timeout);
        if !matches!(end, Exit::NeverReady(..)) {
            self.previous = installed;
        }
        end
    }

    /// Runs `program` until it exits. It is stopped if it is not ready within `timeout`.
    fn run(&self, program: &File, renewal: &UpgradeOutcome, timeout: Option<Duration>) -> Exit {
        let (mut child, channel) = match self.start(program, renewal) {
            Ok(started) => started,
            Err(error) => return Exit::NeverReady(failure(), os_error(&error)),
        };
        let pid = Pid::from_raw(child.id().cast_signed());
        let mut due = timeout.map(|timeout| (Instant::now() + timeout, Signal::SIGTERM));
        let (mut messages, mut stop_requested, mut timed_out) = (Messages::default(), false, false);
        let mut buffer = ReceiveBuffer::new();
        while messages.read(&channel, &mut buffer) {
            if messages.is_ready && !timed_out {
                due = None;
            }
            let until = due.map_or_else(|| Instant::now() + WAIT_MAX, |(at, _)| at);
            let _ = runtime::wait([self.signals.as_fd(), channel.as_fd()], until);
            while let Ok(Some(_)) = self.signals.read_signal() {
                stop_requested = true;
                let _ = kill(pid, Signal::SIGTERM);
            }
            if let Some((_, signal)) = due.filter(|(at, _)| *at <= Instant::now()) {
                timed_out = true;
                let _ = kill(pid, signal);
                due = Some((Instant::now() + STOP_TIMEOUT, Signal::SIGKILL));
            }
        }
        let status = child.wait().unwrap_or(failure());
        match messages.renew {
            Some((number, listeners)) if !stop_requested => Exit::Renew(number, listeners),
            _ if stop_requested || messages.is_ready => Exit::Final(status),
            _ if timed_out => {
                let minutes = READY_TIMEOUT.as_secs() / 60;
                Exit::NeverReady(status, format!("it was not ready within {minutes} minutes"))
            }
            _ => Exit::NeverReady(status, format!("it exited with {status}; see the log")),
        }
    }

    /// Starts `program`, which was installed at the path, with the arguments of this process.
    fn start(&self, program: &File, renewal: &UpgradeOutcome) -> std::io::Result<(Child, Channel)> {
        let (ours, theirs) = Channel::pair()?;
        let listeners = borrowed(&self.listeners);
        ours.send(LISTENERS.as_bytes(), &listeners, SendFlags::empty())?;
        // Execute it by descriptor, because the previous program has no path any more.
        let child = Command::new(format!("/proc/self/fd/{}", program.as_raw_fd()))
            .arg0(&self.path)
            .args(std::env::args_os().skip(1))
            .env(RENEWAL_ENV_VAR, to_text(renewal))
            .stdin(Stdio::from(theirs.into_socket()))
            .spawn()?;
        Ok((child, ours))
    }
}

/// The messages received from the child.
#[derive(Default)]
struct Messages {
    is_ready: bool,
    renew: Option<(u64, Vec<OwnedFd>)>,
}

impl Messages {
    /// Reads pending messages. `false` once the process has closed the channel.
    fn read(&mut self, channel: &Channel, buffer: &mut ReceiveBuffer) -> bool {
        loop {
            let packet = match channel.receive(buffer, RecvFlags::DONTWAIT) {
                Ok(Some(packet)) => packet,
                Err(ReceiveError::System(Errno::AGAIN)) => return true,
                Ok(None) | Err(_) => return false,
            };
            let text = String::from_utf8_lossy(&packet.bytes);
            self.is_ready |= text == READY;
            let number = text.strip_prefix(RENEW);
            if let Some(Ok(number)) = number.map(|number| number.trim().parse()) {
                self.renew = Some((number, packet.descriptors));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renewal_round_trips_through_text() {
        for failed in [None, Some("it exited with exit status: 1".to_owned())] {
            let renewal = UpgradeOutcome { number: 7, failed };
            assert_eq!(parse(&to_text(&renewal)), Some(renewal));
        }
        assert_eq!(parse("x"), None);
    }
}
