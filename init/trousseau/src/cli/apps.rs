//! `trousseau apps`: the installed servers of this node.

use crate::installer::replicated::Placement;
use crate::output::Output;
use crate::running_node::{ServiceList, field, query};
use console::report::Report;
use containers::State;
use serde_json::{Value, json};
use servers::{Catalog, Server};
use std::collections::BTreeMap;
use std::path::Path;

const COLUMNS: &[&str] = &[
    "name",
    "state",
    "node",
    "addresses",
    "health",
    "memory_kb",
    "version",
];

pub(super) fn list(data: &Path) -> Result<Output, String> {
    let (services, members) = (ServiceList::fetch(data)?, query(data, &["members"])?);
    let node = members.get(0).map_or("", |own| field(own, "name"));
    let mut servers = Catalog(data).all()?;
    servers.retain(|server| server.state != servers::State::Stopped);
    let is_replicated = servers.iter().any(|server| server.volume.is_some());
    let placement = is_replicated.then(|| Placement::fetch(data).ok()).flatten();
    let describe = |server: &Server| {
        let placed = placement
            .as_ref()
            .and_then(|all| all.of(&server.name)?.node.as_deref());
        let node = server.volume.map_or(Some(node), |_| placed);
        let service = services.get(&server.name).unwrap_or(&Value::Null);
        let site = server
            .site
            .as_ref()
            .and_then(|site| query(data, &["site-url", site]).ok());
        let site = site.map(|reply| field(&reply, "url").to_owned());
        let listeners = server.listen.iter().map(|one| one.endpoint.to_string());
        // Query only servers with containers: any other server could put anything at the socket's
        // path.
        let states = server
            .container_names()
            .map(|_| containers::requests::states(&Catalog(data).data(server)));
        let states = states.and_then(Result::ok).unwrap_or_default();
        json!({
            "name": server.name, "state": service.get("state").unwrap_or(&json!(server.runtime.map_or("not started", |_| "runtime"))),
            "node": node, "addresses": Vec::from_iter(site.into_iter().chain(listeners)),
            "health": health(&states), "memory_kb": service.get("memory_kb"),
            "version": server.version, "sources": server.sources, "replicated": server.volume.is_some(),
            "rights": server.right_list(),
            "containers": BTreeMap::from_iter(states.iter().map(|(name, state)| (name, state_name(state)))),
        })
    };
    let rows = Vec::from_iter(servers.iter().map(describe));
    let text = match rows.is_empty() {
        true => {
            "No application is installed on this node; see `trousseau install --help`.\n".into()
        }
        false => Report::Table(COLUMNS, rows.clone()).render(false),
    };
    Ok((text, rows.into()))
}

fn state_name(state: &State) -> &'static str {
    match state {
        State::Waiting => "waiting",
        State::Starting => "starting",
        State::Running => "running",
        State::Healthy => "healthy",
        State::Unhealthy(_) => "unhealthy",
        State::Completed => "completed",
    }
}

/// Lists the containers that are failing or not yet up. If there are none, returns `healthy`, or
/// `None` if no container has a health check.
fn health(states: &BTreeMap<String, State>) -> Option<String> {
    let is_ok = |state: &State| matches!(state, State::Running | State::Healthy | State::Completed);
    let others = states.iter().filter(|(_, state)| !is_ok(state));
    let others =
        Vec::from_iter(others.map(|(name, state)| format!("{name} {}", state_name(state))));
    match others.is_empty() {
        true => states
            .values()
            .any(|state| *state == State::Healthy)
            .then(|| "healthy".into()),
        false => Some(others.join(", ")),
    }
}
