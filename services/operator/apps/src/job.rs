//! The job `installer`, which `apps` runs for one request.
//!
//! Given: `events`, `identity`. Calls: the control socket, the backup socket and the S3 endpoint of
//! its node. Starts: the jobs that download and unpack.

use crate::host::OwnFiles;
use crate::installer::replicated::sync;
use crate::progress::Sink;
use crate::session::Session;
use crate::tunnel::{self, application::Terminals};
use crate::{Context, Error, RegistryAccess, Result, commands, confinement, progress, remote};
use manifests::BuiltIn;
use node_client::output::Output;
use protocol::apps::Request;
use runtime::Given;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::File;
use std::net::IpAddr;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

/// A request of the `console` service, with the settings that only `apps` can vouch for.
#[derive(Serialize, Deserialize)]
pub struct Task {
    /// What to do.
    pub request: Request,
    /// The canonical path of the node's data directory.
    #[serde(with = "system_service::any_path")]
    pub data: PathBuf,
    /// Whether node.toml permits custom services that come from ssh, a browser or another node.
    pub may_run_services: bool,
    /// The name servers of an appliance; `None` on a host, which has its own.
    pub nameservers: Option<Vec<IpAddr>>,
    /// The [`RegistryAccess::VARIABLES`] with which the node was started.
    pub registry_settings: BTreeMap<String, String>,
    /// The `authorities` of node.toml.
    pub authorities: String,
}

impl jobs::Task for Task {
    const MANIFEST: &'static str = crate::MANIFEST;
    /// The result is the last event, so that it survives a restart of the node.
    type Output = ();
}

/// Takes the descriptors, and performs the task.
pub fn run(mut given: Given, built_in: BuiltIn<'_>) -> Result<(), jobs::Error> {
    // The events of the owner's command go to the command line instead.
    if let Ok(events) = given.descriptor("events") {
        progress::send_to(Sink::Events((events.into(), 0).into()));
    }
    let mut key = [0; 32];
    File::from(given.descriptor("identity")?).read_exact_at(&mut key, 0)?;
    // A server's files must be readable for its own user.
    rustix::process::umask(0o022.into());
    jobs::serve(given, |task: Task| {
        let setting = |name: &str| task.registry_settings.get(name).cloned();
        let context = Context {
            data: &task.data,
            built_in,
            signing_key: &|| Ok(key),
            registries: &RegistryAccess::from_variables(setting, &task.authorities),
            host: &OwnFiles {
                data: &task.data,
                backup: None,
            },
            is_remote: true,
        };
        progress::finish(perform(&task, context));
    })
}

fn perform(task: &Task, context: Context<'_>) -> Result<Output> {
    let confine = |is_privileged| {
        confinement::enter(&task.data, task.nameservers.as_deref(), is_privileged)
            .map_err(Error::Sandbox)
    };
    let confine_for = |json: &str| {
        let command = serde_json::from_str(json)?;
        confine(confinement::needs_privileges(&command)).map(|()| command)
    };
    match &task.request {
        Request::List => {
            confine(false)?;
            commands::list::list(context.data)
        }
        Request::Sync => {
            confine(false)?;
            sync::run(context, task.may_run_services).map(|()| Output::default())
        }
        Request::Command(json) => remote::run(context, confine_for(json)?, task.may_run_services),
        Request::Tunnel { number, caller } => {
            let terminals = Terminals::mount();
            confine(false)?;
            tunnel::serve(context.data, *number, caller, terminals).map(|()| Output::default())
        }
        Request::Owner(socket) => {
            let Ok((session, order)) = Session::connect(&task.data, *socket)
                .inspect_err(|error| eprintln!("no command line is waiting: {error}"))
            else {
                return Ok(Output::default());
            };
            let session = &*Box::leak(Box::new(session));
            progress::send_to(Sink::Owner(session));
            let command = confine_for(&order.command)?;
            // Only now, because the new thread must have the same root and capabilities.
            session.exit_on_hang_up()?;
            if let Some(caller) = &order.remote_caller {
                node_client::control::act_for(caller);
            }
            let context = Context {
                registries: order.registries.as_ref().unwrap_or(context.registries),
                host: session,
                is_remote: order.remote_caller.is_some(),
                ..context
            };
            commands::execute(context, command)
        }
    }
}
