//! The unmodified program: its start, its output and its exit.

use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, WaitStatus, kill_process, wait};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, TcpListener};
use std::os::fd::OwnedFd;
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use tokio::net::UnixDatagram;
use tokio::sync::{oneshot, watch};

/// The file in the root filesystem that holds a [`Start`] as JSON.
pub const START_FILE: &str = "/.start.json";
/// The directory in the root filesystem that holds the initial content of `/run` and of persistent
/// directories.
pub const INITIAL: &str = "/.initial";
/// The `argv[0]` that makes this binary execute a socket-activated command.
pub const ACTIVATE: &str = "activate-server";
const NOTIFY_SOCKET: &str = "/run/.notify";
/// A socket-activated program counts as ready after this delay, because its port is always open.
const STARTUP_DELAY: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

type Error = Box<dyn std::error::Error>;

/// How the program is started.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Start {
    /// The program and its arguments.
    pub command: Vec<String>,
    /// Its complete environment.
    pub environment: BTreeMap<String, String>,
    /// Its working directory. The default is `/`.
    pub directory: Option<PathBuf>,
    /// Persistent directories, relative to `/`. Each is a symlink to the same path below `/data`.
    pub kept: Vec<PathBuf>,
    /// The signal that stops it. The default is SIGTERM.
    pub stop: Option<i32>,
    /// Whether it gets its listener through `LISTEN_FDS` (sd_listen_fds(3)).
    #[serde(default)]
    pub activate: bool,
    /// Whether it reports `READY=1` to `NOTIFY_SOCKET` (sd_notify(3)).
    #[serde(default)]
    pub notify: bool,
}

/// The running program.
pub struct Program {
    pid: Pid,
    stop: Signal,
    is_activated: bool,
    ready: Option<watch::Receiver<()>>,
    status: watch::Receiver<Option<WaitStatus>>,
}

impl Program {
    /// Starts the program.
    pub fn start(port: u16, has_ipv6_clients: bool) -> Result<Self, Error> {
        let start: Start = serde_json::from_slice(&fs::read(START_FILE)?)?;
        copy(&Path::new(INITIAL).join("run"), Path::new("/run"))?;
        for kept in &start.kept {
            prepare(kept).map_err(|error| format!("/{}: {error}", kept.display()))?;
        }
        let input = crate::log_lines(String::new())?;
        let (program, arguments) = start.command.split_first().ok_or("no command given")?;
        let mut command = Command::new(if start.activate {
            "/proc/self/exe"
        } else {
            program
        });
        if start.activate {
            let listener = match has_ipv6_clients {
                // In a new network namespace, this socket is dual-stack by default.
                true => TcpListener::bind((Ipv6Addr::UNSPECIFIED, port))?,
                false => TcpListener::bind((Ipv4Addr::LOCALHOST, port))?,
            };
            command
                .arg0(ACTIVATE)
                .arg(program)
                .stdin(OwnedFd::from(listener));
        }
        let ready = start.notify.then(notifications).transpose()?;
        // Before the program starts, because it may use up the process limit.
        let (started, status) = start_reaper()?;
        let child = command
            .envs(start.notify.then_some(("NOTIFY_SOCKET", NOTIFY_SOCKET)))
            .args(arguments)
            .envs(&start.environment)
            .current_dir(start.directory.unwrap_or("/".into()))
            .stdout(input.try_clone()?)
            .stderr(input)
            .spawn();
        let child = child.map_err(|error| {
            format!("cannot start {program} (check its loader and working directory): {error}")
        })?;
        let stop = start.stop.and_then(Signal::from_named_raw);
        let pid = Pid::from_child(&child);
        let _ = started.send(pid);
        Ok(Self {
            pid,
            stop: stop.unwrap_or(Signal::TERM),
            is_activated: start.activate,
            ready,
            status,
        })
    }

    /// Returns when the program is ready, for cases where an open port does not imply readiness.
    pub async fn wait_started(&self) -> Result<(), Error> {
        match self.ready.clone() {
            Some(mut ready) => ready.changed().await?,
            None if self.is_activated => tokio::time::sleep(STARTUP_DELAY).await,
            None => {}
        }
        Ok(())
    }

    /// Waits until the program exits. Returns a message that describes the exit.
    pub async fn wait_exit(&self) -> String {
        let mut status = self.status.clone();
        let ended = status
            .wait_for(Option::is_some)
            .await
            .ok()
            .and_then(|status| *status);
        tokio::time::sleep(POLL_INTERVAL).await; // lets its last lines reach the log
        match ended.and_then(|status| status.exit_status()) {
            Some(0) => "the program exited; a server must stay in the foreground".into(),
            Some(status) => format!("the program exited with status {status}"),
            None => {
                let signal = ended.and_then(|status| status.terminating_signal());
                format!("the program was killed by signal {}", signal.unwrap_or(0))
            }
        }
    }

    /// Signals the program and waits for it to exit. The caller enforces the timeout.
    pub async fn stop(&self) {
        if kill_process(self.pid, self.stop).is_ok() {
            self.wait_exit().await;
        }
    }
}

/// Starts a thread that reaps all processes, as PID 1 must. It begins when it gets the program's
/// PID, and reports the program's exit status.
fn start_reaper() -> io::Result<(oneshot::Sender<Pid>, watch::Receiver<Option<WaitStatus>>)> {
    let (started, program) = oneshot::channel::<Pid>();
    let (exited, status) = watch::channel(None);
    std::thread::Builder::new().spawn(move || {
        let Ok(program) = program.blocking_recv() else {
            return;
        };
        loop {
            match wait(WaitOptions::empty()) {
                Ok(Some((pid, status))) if pid == program => {
                    exited.send_replace(Some(status));
                }
                Ok(_) | Err(Errno::INTR) => {}
                Err(_) => return, // no process is left
            }
        }
    })?;
    Ok((started, status))
}

/// Returns a receiver that is notified on `READY=1`. All later messages are read, too, so that the
/// program never blocks.
fn notifications() -> io::Result<watch::Receiver<()>> {
    let (socket, (sender, ready)) = (UnixDatagram::bind(NOTIFY_SOCKET)?, watch::channel(()));
    tokio::task::spawn_local(async move {
        let mut message = [0; 1_024];
        while let Ok(count) = socket.recv(&mut message).await {
            if message
                .get(..count)
                .unwrap_or_default()
                .split(|byte| *byte == b'\n')
                .any(|line| line == b"READY=1")
            {
                sender.send_replace(());
            }
        }
    });
    Ok(ready)
}

/// Creates a persistent directory with its initial content, atomically.
fn prepare(kept: &Path) -> io::Result<()> {
    let (destination, staging) = (
        Path::new("/data").join(kept),
        Path::new("/data/.unfinished"),
    );
    if destination.exists() {
        return Ok(());
    }
    let _ = fs::remove_dir_all(staging);
    copy(&Path::new(INITIAL).join(kept), staging)?;
    fs::create_dir_all(destination.parent().unwrap_or(&destination))?;
    fs::rename(staging, &destination)?;
    let mut parents = destination
        .ancestors()
        .skip(1)
        .filter(|one| one.starts_with("/data"));
    parents.try_for_each(|parent| fs::File::open(parent)?.sync_all())
}

fn copy(from: &Path, to: &Path) -> io::Result<()> {
    let kind = from.symlink_metadata()?.file_type();
    if kind.is_symlink() {
        return std::os::unix::fs::symlink(from.read_link()?, to);
    } else if kind.is_dir() {
        // PostgreSQL refuses a directory that other users may read.
        fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(to)?;
        for entry in from.read_dir()? {
            let name = entry?.file_name();
            copy(&from.join(&name), &to.join(&name))?;
        }
    } else {
        fs::copy(from, to)?;
    }
    fs::File::open(to)?.sync_all()
}
