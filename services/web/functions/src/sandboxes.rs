//! Obtains sandboxes from the orchestrator or, for scripts, from app-spawner. Creating a sandbox
//! takes longer than starting a program, so a spare is created in advance. No sandbox is used
//! twice.

use crate::Result;
use protocol::Channel;
use protocol::sandboxes::{MANIFEST, SANDBOXES_MAX, Sandboxes, StartSandbox};
use runtime::{Bus, Link};
use std::cell::{Cell, RefCell};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;
use stored_functions::Manifest;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The delay before the spare is created, so that it does not slow the function's first response.
const SPARE_DELAY: Duration = Duration::from_millis(5);

/// A confined process that waits for its start message.
pub(crate) struct Sandbox {
    pub(crate) start: Channel,
    pub(crate) log: UnixStream,
    pub(crate) control: Control,
    kind: StartSandbox,
}

/// The sandbox that a function needs.
pub(crate) fn kind_for(function: &Manifest) -> StartSandbox {
    StartSandbox {
        manifest: function
            .language
            .map_or(MANIFEST, |one| one.as_str())
            .into(),
        memory_mb: function.limits.memory_mb,
    }
}

/// Dropping this kills the process.
pub(crate) struct Control {
    socket: UnixStream,
    _slot: OwnedSemaphorePermit,
}

impl Control {
    /// Waits for the process to exit, and returns the reason.
    pub(crate) async fn end(&mut self) -> String {
        let mut reason = String::new();
        let _ = self.socket.read_to_string(&mut reason).await;
        reason
    }

    /// Kills the process, and waits until its supervisor can start a new one.
    pub(crate) async fn kill(mut self) {
        let _ = self.socket.shutdown().await;
        self.end().await;
    }
}

pub(crate) struct Pool {
    orchestrator: Link<Sandboxes>,
    app_spawner: Link<Sandboxes>,
    /// See [`crate::Settings::runtimes`].
    pub(crate) runtimes: RefCell<Vec<String>>,
    slots: Arc<Semaphore>,
    spare: RefCell<Option<Sandbox>>,
    is_preparing: Cell<bool>,
}

impl Pool {
    pub(crate) fn new(bus: Bus, runtimes: Vec<String>) -> Self {
        Self {
            orchestrator: Link::new(bus.clone(), "orchestrator"),
            app_spawner: Link::new(bus, manifests::APP_SPAWNER),
            runtimes: runtimes.into(),
            slots: Semaphore::new(SANDBOXES_MAX).into(),
            spare: RefCell::default(),
            is_preparing: Cell::new(false),
        }
    }

    /// Fails for a script whose runtime this node does not have.
    pub(crate) fn check_runtime(&self, function: &Manifest) -> Result<()> {
        match function.language.map(|one| one.as_str()) {
            Some(name) if !self.runtimes.borrow().iter().any(|one| one == name) => {
                Err(format!("this node has no runtime for {name}").into())
            }
            _ => Ok(()),
        }
    }

    pub(crate) async fn take(&self, kind: &StartSandbox) -> Result<Sandbox> {
        let is_usable = |spare: &mut Sandbox| {
            spare.kind == *kind && spare.control.socket.try_read(&mut [0]).is_err()
        };
        if let Some(spare) = self.spare.borrow_mut().take_if(is_usable) {
            return Ok(spare);
        }
        self.drop_spare();
        self.create_sandbox(kind).await
    }

    /// Creates the spare sandbox, assuming that the next function needs the same kind as the last.
    /// A script would gain little: its interpreter takes much longer to start than its sandbox.
    pub(crate) async fn prepare(&self, kind: &StartSandbox) {
        if kind.manifest != MANIFEST {
            return;
        }
        tokio::time::sleep(SPARE_DELAY).await;
        if self.spare.borrow().is_none() && !self.is_preparing.replace(true) {
            self.spare.replace(self.create_sandbox(kind).await.ok());
            self.is_preparing.set(false);
        }
    }

    pub(crate) fn drop_spare(&self) {
        if let Some(spare) = self.spare.take() {
            tokio::task::spawn_local(spare.control.kill());
        }
    }

    async fn create_sandbox(&self, kind: &StartSandbox) -> Result<Sandbox> {
        let _slot = self.slots.clone().acquire_owned().await?;
        let (start, log, control) = (Channel::pair()?, pair()?, pair()?);
        let theirs = [start.1.as_fd(), log.1.as_fd(), control.1.as_fd()];
        let supervisor = match kind.manifest == MANIFEST {
            true => &self.orchestrator,
            false => &self.app_spawner,
        };
        supervisor.client().await?.call(kind, &theirs).await?.0?;
        Ok(Sandbox {
            start: start.0,
            log: log.0,
            control: Control {
                socket: control.0,
                _slot,
            },
            kind: kind.clone(),
        })
    }
}

/// A socket pair: one end for this process, and a blocking end for another.
pub(crate) fn pair() -> Result<(UnixStream, OwnedFd)> {
    let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
    ours.set_nonblocking(true)?;
    Ok((UnixStream::from_std(ours)?, theirs.into()))
}
