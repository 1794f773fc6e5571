//! A package or an archive as an application with one container.
//!
//! That container is the sandbox itself: it has a single user, and no capability to create
//! namespaces. So it also runs on a node without root.

use crate::{Application, Installed, STARTUP_DELAY, context};
use container_spec::Container;
use rustix::io::{FdFlags, fcntl_setfd};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use tokio::net::UnixDatagram;
use tokio::sync::watch;

/// The file in the root filesystem that holds a [`Start`] as JSON.
pub const START_FILE: &str = "/.start.json";
/// The directory in the root filesystem that holds the initial content of `/run` and of persistent
/// directories.
pub const INITIAL: &str = "/.initial";
const NOTIFY_SOCKET: &str = "/run/.notify";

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

/// The settings of a program that a [`Container`] lacks.
#[derive(Debug)]
pub(crate) struct Program {
    /// The address of its listener, if it is socket-activated.
    pub(crate) listener: Option<SocketAddr>,
    kept: Vec<PathBuf>,
    notifies: bool,
}

impl Application {
    /// The application of a sandbox that has a [`START_FILE`]. If the program is socket-activated,
    /// its listener gets this `address`.
    ///
    /// # Errors
    /// The file is damaged.
    pub fn read_program(name: &str, address: Option<SocketAddr>) -> io::Result<Self> {
        let start: Start = serde_json::from_slice(&fs::read(START_FILE)?)?;
        let installed = Installed {
            container: Container {
                command: Some(start.command),
                environment: start.environment,
                directory: start.directory.map(|path| path.display().to_string()),
                stop_signal: start.stop.map(|number| number.to_string()),
                ..Container::default()
            },
            ..Installed::default()
        };
        let notify = ("NOTIFY_SOCKET".into(), NOTIFY_SOCKET.into());
        Ok(Self {
            version: None,
            containers: [(name.into(), installed)].into(),
            environment: BTreeMap::from_iter(start.notify.then_some(notify)),
            key_holders: None,
            login_variables: BTreeMap::new(),
            program: Some(Program {
                listener: address.filter(|_| start.activate),
                kept: start.kept,
                notifies: start.notify,
            }),
        })
    }
}

impl Program {
    /// Fills `/run`, and creates the persistent directories that do not exist yet.
    pub(crate) fn create_directories(&self) -> io::Result<()> {
        copy(&Path::new(INITIAL).join("run"), Path::new("/run"))?;
        let mut all = self.kept.iter();
        all.try_for_each(|kept| prepare(kept).map_err(context(format!("/{}", kept.display()))))
    }

    /// Call this before the program starts. The future ends when the program is ready, as far as
    /// its open port does not show that.
    pub(crate) fn readiness(&self) -> io::Result<impl Future<Output = ()> + use<>> {
        let ready = self.notifies.then(notifications).transpose()?;
        let has_listener = self.listener.is_some();
        Ok(async move {
            match ready {
                Some(mut ready) => drop(ready.changed().await),
                None if has_listener => tokio::time::sleep(STARTUP_DELAY).await,
                None => {}
            }
        })
    }
}

/// Opens a listener for the `command` that this process executes next (sd_listen_fds(3)).
/// Descriptor 3 must be free.
pub(crate) fn activate(command: &mut Command, address: SocketAddr) -> io::Result<TcpListener> {
    let listener = TcpListener::bind(address)?;
    fcntl_setfd(&listener, FdFlags::empty())?;
    command.env("LISTEN_FDS", "1");
    command.env("LISTEN_PID", std::process::id().to_string());
    Ok(listener)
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
