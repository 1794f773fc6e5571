//! Restarts a node with the currently installed program, and rolls back to the previous one if the
//! node does not become ready.
//!
//! The process that was started first, which an init system or a terminal knows, keeps running: it
//! becomes the *keeper* and starts `trousseau up` with its own arguments again. The started process
//! has one end of a channel as its standard input. It gets the open listeners there, and sends
//! [`READY`] and [`RENEW`]. The two can belong to different releases, so these packets must not
//! change.

use crate::listeners::Listeners;
use crate::up;
use init::Renewal;
use nix::sys::signal::{Signal, kill};
use nix::sys::signalfd::SignalFd;
use nix::unistd::Pid;
use protocol::Channel;
use protocol::channel::{ReceiveBuffer, ReceiveError};
use rustix::io::Errno;
use rustix::net::{RecvFlags, SendFlags};
use std::fs::File;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::PathBuf;
use std::process::{Child, Command, ExitCode, ExitStatus, Stdio};
use std::time::{Duration, Instant};

/// The keeper sends the listeners with this text.
const LISTENERS: &str = "listeners";
/// The node sends this when it is ready.
const READY: &str = "ready";
/// To be restarted, the node sends this word, the number of its [`Renewal`], and its listeners
/// before it exits.
const RENEW: &str = "renew";
/// In this variable, the started process gets its [`Renewal`]: the number, and then a space and the
/// reason why the previous program runs again.
const VARIABLE: &str = "TROUSSEAU_RENEWAL";

/// The time in which the node must become ready with another program. It is shorter than the time
/// that a rolling restart gives to each node.
const READY_WITHIN: Duration = Duration::from_secs(4 * 60);
/// The time allowed for shutdown, as in the package's unit file.
const STOP_WITHIN: Duration = Duration::from_secs(90);
/// The longest wait for an event; nothing is due after it.
const WAIT_MAX: Duration = Duration::from_secs(3_600);

/// What a keeper has given to this process.
pub(crate) struct Kept {
    pub(crate) renewal: Renewal,
    pub(crate) listeners: Vec<OwnedFd>,
}

impl Kept {
    /// `None`: this process has no keeper.
    pub(crate) fn of_environment() -> Option<Self> {
        let renewal = parse(&std::env::var(VARIABLE).ok()?)?;
        // Like the node itself, it exits together with the process that an init system knows.
        let killed = Some(rustix::process::Signal::KILL);
        let _ = rustix::process::set_parent_process_death_signal(killed);
        let received = keeper()?.receive(&mut ReceiveBuffer::new(), RecvFlags::DONTWAIT);
        let packet = received.ok().flatten();
        Some(Self {
            renewal,
            listeners: packet.map_or_else(Vec::new, |packet| packet.descriptors),
        })
    }

    pub(crate) fn say_ready(&self) {
        say(READY, &[]);
    }
}

/// The channel to the keeper. It is opened for each use, so that init does not inherit it.
fn keeper() -> Option<Channel> {
    let stdin = rustix::stdio::stdin().try_clone_to_owned();
    stdin.ok().map(Channel::from)
}

fn say(text: &str, listeners: &[OwnedFd]) {
    if let Some(keeper) = keeper() {
        let _ = keeper.send(text.as_bytes(), &borrowed(listeners), SendFlags::empty());
    }
}

fn borrowed(listeners: &[OwnedFd]) -> Vec<BorrowedFd<'_>> {
    listeners.iter().map(AsFd::as_fd).collect()
}

fn parse(text: &str) -> Option<Renewal> {
    let (number, failed) = match text.split_once(' ') {
        Some((number, failed)) => (number, Some(failed.to_owned())),
        None => (text, None),
    };
    let number = number.parse().ok()?;
    Some(Renewal { number, failed })
}

fn to_text(renewal: &Renewal) -> String {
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

/// Starts the node, which has just exited, with the installed program. Returns when it exits.
pub(crate) fn renew(
    is_kept: bool,
    mut number: u64,
    listeners: Listeners,
) -> Result<ExitCode, String> {
    let listeners = listeners.into_iter().map(|(_, listener)| listener);
    let listeners: Vec<OwnedFd> = listeners.collect();
    if is_kept {
        say(&format!("{RENEW} {number}"), &listeners);
        return Ok(ExitCode::SUCCESS);
    }
    let fails = |error: std::io::Error| format!("the program of this node: {error}");
    let mut keeper = Keeper {
        signals: up::catch_signals().map_err(|errno| format!("signalfd: {errno}"))?,
        path: path().map_err(fails)?,
        former: File::open("/proc/self/exe").map_err(fails)?,
        listeners,
    };
    loop {
        match keeper.start_another(number) {
            End::Renew(next, listeners) => {
                number = next;
                keeper.listeners = listeners;
            }
            End::Over(status) | End::NeverReady(status, _) => return Ok(exit_code(status)),
        }
    }
}

/// The same exit status; for a killed process, 128 plus the signal number, as in a shell.
fn exit_code(status: ExitStatus) -> ExitCode {
    let signal = || status.signal().map(|signal| 128 + signal);
    let code = status.code().or_else(signal);
    ExitCode::from(code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1))
}

/// The status of a program that could not be started, or not be waited for.
fn failure() -> ExitStatus {
    ExitStatus::from_raw(1 << 8)
}

/// How a started program exited.
enum End {
    /// It became ready, or was asked to stop.
    Over(ExitStatus),
    /// It is to be restarted with these listeners.
    Renew(u64, Vec<OwnedFd>),
    /// It never became ready, for this reason.
    NeverReady(ExitStatus, String),
}

struct Keeper {
    signals: SignalFd,
    path: PathBuf,
    /// The last program with which the node became ready.
    former: File,
    listeners: Vec<OwnedFd>,
}

impl Keeper {
    /// Starts the installed program, and falls back to the previous one if the node does not become
    /// ready.
    fn start_another(&mut self, number: u64) -> End {
        let renewal = |failed| Renewal { number, failed };
        let why = match self.run_installed(&renewal(None), Some(READY_WITHIN)) {
            End::NeverReady(_, why) => why,
            served => return served,
        };
        let path = self.path.display();
        eprintln!(
            "trousseau: the node does not serve with {path}: {why}; it returns to the former program"
        );
        match self.run(&self.former, &renewal(Some(why)), None) {
            // The new program may have converted the data, which the previous one then refuses.
            End::NeverReady(..) => self.run_installed(&renewal(None), None),
            served => served,
        }
    }

    /// Like [`Keeper::run`], with the installed program. It becomes the fallback once the node has
    /// been ready with it.
    fn run_installed(&mut self, renewal: &Renewal, within: Option<Duration>) -> End {
        let installed = match File::open(&self.path) {
            Ok(installed) => installed,
            Err(error) => return End::NeverReady(failure(), error.to_string()),
        };
        let end = self.run(&installed, renewal, within);
        if !matches!(end, End::NeverReady(..)) {
            self.former = installed;
        }
        end
    }

    /// Runs `program` until it exits. It is stopped if it is not ready `within` this time.
    fn run(&self, program: &File, renewal: &Renewal, within: Option<Duration>) -> End {
        let (mut child, channel) = match self.start(program, renewal) {
            Ok(started) => started,
            Err(error) => return End::NeverReady(failure(), error.to_string()),
        };
        let pid = Pid::from_raw(child.id().cast_signed());
        let mut due = within.map(|within| (Instant::now() + within, Signal::SIGTERM));
        let (mut said, mut is_asked, mut is_late) = (Said::default(), false, false);
        let mut buffer = ReceiveBuffer::new();
        while said.read(&channel, &mut buffer) {
            if said.is_ready && !is_late {
                due = None;
            }
            let until = due.map_or_else(|| Instant::now() + WAIT_MAX, |(at, _)| at);
            let _ = runtime::wait([self.signals.as_fd(), channel.as_fd()], until);
            while let Ok(Some(_)) = self.signals.read_signal() {
                is_asked = true;
                let _ = kill(pid, Signal::SIGTERM);
            }
            if let Some((_, signal)) = due.filter(|(at, _)| *at <= Instant::now()) {
                is_late = true;
                let _ = kill(pid, signal);
                due = Some((Instant::now() + STOP_WITHIN, Signal::SIGKILL));
            }
        }
        let status = child.wait().unwrap_or(failure());
        match said.renew {
            Some((number, listeners)) if !is_asked => End::Renew(number, listeners),
            _ if is_asked || said.is_ready => End::Over(status),
            _ if is_late => {
                let minutes = READY_WITHIN.as_secs() / 60;
                End::NeverReady(status, format!("it was not ready within {minutes} minutes"))
            }
            _ => End::NeverReady(status, format!("it ended with {status}; see the log")),
        }
    }

    /// Starts `program`, which was installed at the path, with the arguments of this process.
    fn start(&self, program: &File, renewal: &Renewal) -> std::io::Result<(Child, Channel)> {
        let (ours, theirs) = Channel::pair()?;
        let listeners = borrowed(&self.listeners);
        ours.send(LISTENERS.as_bytes(), &listeners, SendFlags::empty())?;
        // By its descriptor, because the previous program has no path any more.
        let child = Command::new(format!("/proc/self/fd/{}", program.as_raw_fd()))
            .arg0(&self.path)
            .args(std::env::args_os().skip(1))
            .env(VARIABLE, to_text(renewal))
            .stdin(Stdio::from(theirs.into_socket()))
            .spawn()?;
        Ok((child, ours))
    }
}

/// What a started program has reported.
#[derive(Default)]
struct Said {
    is_ready: bool,
    renew: Option<(u64, Vec<OwnedFd>)>,
}

impl Said {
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
    fn renewal_survives_its_text() {
        for failed in [None, Some("it ended with exit status: 1".to_owned())] {
            let renewal = Renewal { number: 7, failed };
            assert_eq!(parse(&to_text(&renewal)), Some(renewal));
        }
        assert_eq!(parse("x"), None);
    }
}
