//! `app stop`, `app start` and `app restart`.
//!
//! Each is a revision of the definition, so it is signed, durable, and reaches whichever node runs
//! the application. A new generation makes that node restart the init, which then reads what to run.
//! For single containers, the init keeps running and follows a control file; a request awaits it.

use super::Installer;
use super::replicated::Placement;
use crate::running_application::{call, choose_container};
use crate::{Error, Result};
use app_commands::Target;
use containers::requests::Request;
use containers::{APPLICATION_FILE, Application};
use node_client::output::Output;
use node_client::running_node::{ServiceList, query, wait_ready};
use serde_json::json;
use servers::Server;
use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    Stop,
    Start,
    Restart,
}

impl Installer<'_> {
    /// Returns when the action has taken effect. An interrupted command can be repeated.
    pub(crate) fn change_run_state(self, action: Action, target: &Target) -> Result<Output> {
        let (data, name) = (self.data, &target.name);
        let until = Instant::now() + Duration::from_secs(target.wait.into());
        let before = self.find(name)?;
        let mut server = before.clone();
        let start = self.plan_run_state(&mut server, action, target.service.as_ref())?;
        let (command, outcome) = match action {
            Action::Stop => ("app stop", "Stopped"),
            Action::Start => ("app start", "Started"),
            Action::Restart => ("app restart", "Restarted"),
        };
        let subject = target
            .service
            .as_ref()
            .map_or(name.clone(), |one| format!("{one} of {name}"));
        query(data, &["note", command, &subject])?;
        if server != before {
            server = server.revised();
            self.publish(&server, true)?;
            self.commit(&server)?;
            self.apply(&server)?;
        }
        // The rest can take minutes, in which other commands and syncs need the lock.
        drop(self);
        wait_for_node(data, &server, false, until)?;
        let state = &server.run_state;
        let has_containers = server.container_names().is_some() && !state.is_stopped;
        let send = |request| call(data, name, &request, &[], Some(time_left(until)));
        if has_containers && state.generation == before.run_state.generation {
            let stop = target.service.iter().filter(|_| action != Action::Start);
            send(Request::Switch {
                stop: stop.cloned().collect(),
                // A job that the control file has started must not run twice.
                start: &start - &before.run_state.stopped,
            })?;
        }
        let failure = |why: Error| Error::NotUp(why.into(), name.clone());
        if has_containers && action != Action::Stop {
            send(Request::WaitUp(start)).map_err(failure)?;
        }
        if target.service.is_none() && action != Action::Stop {
            match server.volume {
                Some(_) => wait_for_node(data, &server, true, until),
                None => wait_ready(data, &ServiceList::fetch(data)?, name, time_left(until))
                    .map_err(Error::NotReady),
            }
            .map_err(failure)?;
        }
        let fields =
            json!({"name": name, "stopped": state.is_stopped, "stopped_containers": state.stopped});
        Ok((
            format!("{outcome} {subject}.\n{}", describe_stopped(&server)),
            fields,
        ))
    }

    /// Changes the run state of `server`, and returns the containers that the action starts.
    fn plan_run_state(
        &self,
        server: &mut Server,
        action: Action,
        service: Option<&String>,
    ) -> Result<BTreeSet<String>> {
        if server.runtime.is_some() {
            return Err(Error::RuntimeHasNoProcess(server.name.clone()));
        }
        let service = service
            .map(|_| choose_container(server, service))
            .transpose()?;
        let all = BTreeSet::from_iter(server.container_names().into_iter().flatten().cloned());
        let mut start = match &service {
            _ if action == Action::Stop => BTreeSet::new(),
            None => all.clone(),
            Some(service) => {
                let file = std::fs::read(self.change.tree(server).join(APPLICATION_FILE))?;
                let mut needed =
                    serde_json::from_slice::<Application>(&file)?.dependencies(service);
                needed.retain(|name| server.run_state.stops(name));
                needed.insert(service.clone());
                needed
            }
        };
        let state = &mut server.run_state;
        // A restore can have removed a stopped container.
        state.stopped.retain(|name| all.contains(name));
        let (was_stopped, is_whole_restart) = (
            state.is_stopped,
            action == Action::Restart && service.is_none(),
        );
        match (action, service) {
            (Action::Stop, None) => state.is_stopped = true,
            (Action::Stop, Some(service)) => _ = state.stopped.insert(service),
            _ if was_stopped => (state.is_stopped, state.stopped) = (false, all),
            (Action::Restart, None) => start.retain(|name| !state.stops(name)),
            _ => {}
        }
        state.stopped.retain(|name| !start.contains(name));
        state.generation += u32::from(is_whole_restart || state.is_stopped != was_stopped);
        Ok(start)
    }
}

/// A line about what is stopped, if anything is.
pub(super) fn describe_stopped(server: &Server) -> String {
    let (name, state) = (&server.name, &server.run_state);
    match Vec::from_iter(state.stopped.iter().cloned()).join(", ") {
        _ if state.is_stopped => format!("It stays stopped until `trousseau app start {name}`.\n"),
        names if names.is_empty() => names,
        names => {
            format!("These containers stay stopped until `trousseau app start {name}`: {names}\n")
        }
    }
}

/// Waits until the node of a replicated application has this revision. A node reports a new
/// generation only after the processes of the previous one have exited.
fn wait_for_node(data: &Path, server: &Server, must_serve: bool, until: Instant) -> Result<()> {
    if server.volume.is_none() {
        return Ok(());
    }
    let is_applied =
        |all: &Placement| (all.of_definition(server)?.is_serving || !must_serve).then_some(());
    Placement::wait(data, until, is_applied).ok_or(Error::ChangePending(server.name.clone()))
}

fn time_left(until: Instant) -> Duration {
    POLL_INTERVAL.max(until.saturating_duration_since(Instant::now()))
}
