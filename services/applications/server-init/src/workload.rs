//! What a server runs: one program as a single user, or containers.

use crate::Error;
use containers::{Application, Program, Supervisor};
use std::rc::Rc;

pub(crate) enum Workload {
    Program(Program),
    Containers(Rc<Supervisor>),
}

impl Workload {
    pub(crate) async fn start(
        application: Option<Application>,
        port: Option<u16>,
        has_ipv6_clients: bool,
        is_on_trial: bool,
    ) -> Result<Self, Error> {
        Ok(match application {
            Some(application) => Self::Containers(Supervisor::new(application, is_on_trial).await?),
            None => Self::Program(Program::start(
                port.ok_or("no port given")?,
                has_ipv6_clients,
            )?),
        })
    }

    /// Runs until the workload cannot continue, and returns the reason.
    pub(crate) async fn run(&self, supervisor: &runtime::Supervisor) -> String {
        match self {
            Self::Program(program) => program.wait_exit().await,
            Self::Containers(containers) => {
                containers.run(&|name| drop(supervisor.crashed(name))).await
            }
        }
    }

    /// Returns when the workload is ready. Does not check its port.
    pub(crate) async fn wait_started(&self, has_port: bool) -> Result<(), Error> {
        match self {
            Self::Program(program) => program.wait_started().await,
            Self::Containers(containers) => Ok(containers.wait_started(has_port).await?),
        }
    }

    /// Whether a `trousseau exec` command is running.
    pub(crate) fn has_running_exec(&self) -> bool {
        matches!(self, Self::Containers(containers) if containers.has_running_exec())
    }

    /// Marks this version as committed.
    pub(crate) fn end_trial(&self) {
        if let Self::Containers(containers) = self {
            containers.end_trial();
        }
    }

    pub(crate) async fn stop(&self) {
        match self {
            Self::Program(program) => program.stop().await,
            Self::Containers(containers) => containers.stop().await,
        }
    }
}
