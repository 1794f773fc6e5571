//! `app list` and `app show`: the installed applications of this node.

use crate::installer::replicated::{Placement, own_name};
use crate::{Error, Result};
use console::report::{Report, format_bytes, insert};
use containers::State;
use node_client::output::Output;
use node_client::running_node::{ServiceList, field};
use protocol::inspect::{ELSEWHERE, NOT_PLACED};
use serde::Deserialize;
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
    "writes",
    "flush",
];

/// The state of an application or a container that is in a crash loop.
const CRASHING: &str = "crashing";
const STOPPED: &str = "stopped";

pub(crate) fn list(data: &Path) -> Result<Output> {
    let rows = rows(data, None)?;
    let text = match rows.is_empty() {
        true => {
            "No application is installed on this node; see `trousseau app install --help`.\n".into()
        }
        false => Report::Table(COLUMNS, rows.iter().map(with_load_cells).collect()).render(false),
    };
    Ok((text, rows.into()))
}

pub(crate) fn show(data: &Path, name: &str) -> Result<Output> {
    let mut row = rows(data, Some(name))?
        .pop()
        .ok_or(Error::NotInstalled(name.into()))?;
    let server = Catalog(data)
        .all()?
        .into_iter()
        .find(|one| one.name == name)
        .unwrap_or_default();
    let answers = server.public_answers();
    if server.recipe.is_some() {
        let kept = crate::recipes::kept(data, &server).ok().flatten();
        let questions = kept.and_then(|one| Some(one.definition().ok()?.questions));
        insert(&mut row, "questions", json!(questions.unwrap_or_default()));
        insert(&mut row, "answers", json!(answers));
        insert(
            &mut row,
            "overridden",
            json!(&server.overridden_options() - &["local".into(), "replicated".into()].into()),
        );
    }
    let mut cells = with_load_cells(&row);
    let answers = answers
        .iter()
        .map(|(name, value)| format!("{name}={value}"));
    insert(&mut cells, "answers", Vec::from_iter(answers));
    let containers = row
        .get("containers")
        .and_then(Value::as_object)
        .into_iter()
        .flatten();
    let lines =
        containers.map(|(name, state)| format!("{name} {}", state.as_str().unwrap_or_default()));
    insert(&mut cells, "containers", Vec::from_iter(lines));
    let issuer = field(&row, "issuer");
    if !issuer.is_empty() && !crate::installer::login::issuer(data).is_ok_and(|now| now == issuer) {
        let advice =
            format!("console.url has changed; run `trousseau app set {name} --restart-all`");
        insert(&mut cells, "issuer", format!("{issuer} ({advice})"));
    }
    let details = ["replicated", "containers", "sources", "rights"];
    let mut fields = [COLUMNS, &details, &["issuer", "redirect_uris"]].concat();
    if server.recipe.is_some() {
        fields.extend(["recipe", "answers", "overridden"]);
    }
    let output = (Report::some_facts(&cells, &fields).render(false), row);
    Ok(match server.recipe {
        Some(recipe) => super::recipes::with_notes(output, &recipe.notes),
        None => output,
    })
}

/// Describes all applications, or `only` one.
fn rows(data: &Path, only: Option<&str>) -> Result<Vec<Value>> {
    let (services, node) = (ServiceList::measure(data)?, own_name(data)?);
    let mut servers = Catalog(data).all()?;
    servers.retain(|server| server.state != servers::State::Stopped);
    servers.retain(|server| only.is_none_or(|name| name == server.name));
    let is_replicated = servers.iter().any(|server| server.volume.is_some());
    let placement = is_replicated.then(|| Placement::fetch(data).ok()).flatten();
    let describe = |server: &Server| {
        let placed = placement
            .as_ref()
            .and_then(|all| all.of(&server.name)?.node.as_deref());
        let node = server.volume.map_or(Some(node.as_str()), |_| placed);
        let service = services.get(&server.name).unwrap_or(&Value::Null);
        let sites = crate::installer::site::urls(data, server);
        let listeners = server.listen.iter().map(|one| one.range.to_string());
        // Query only servers with containers: any other server could put anything at the socket's
        // path.
        let states = server
            .container_names()
            .filter(|_| {
                !field(service, "state").starts_with(ELSEWHERE)
                    && field(service, "state") != NOT_PLACED
            })
            .map(|_| containers::requests::states(&Catalog(data).data(server)));
        let states = states.and_then(Result::ok).unwrap_or_default();
        let mut states = BTreeMap::from_iter(
            states
                .iter()
                .map(|(name, state)| (name.as_str(), state_name(state))),
        );
        let mut crashing = crash_loops(server, service, placement.as_ref());
        let names = server.container_names().into_iter().flatten();
        states.extend(
            names
                .clone()
                .filter(|name| crashing.contains(name))
                .map(|name| (name.as_str(), CRASHING)),
        );
        for name in names.filter(|name| server.run_state.stops(name)) {
            let state = states.entry(name).or_insert(STOPPED);
            if *state == CRASHING {
                *state = STOPPED;
            }
        }
        let is_stopped = server.run_state.is_stopped;
        crashing.retain(|name| !server.run_state.stops(name));
        let state = match field(service, "state") {
            _ if is_stopped => STOPPED,
            _ if !crashing.is_empty() => CRASHING,
            "" => server.runtime.map_or("not started", |_| "runtime"),
            state => state,
        };
        json!({
            "name": server.name, "state": state,
            "node": node, "addresses": Vec::from_iter(sites.chain(listeners)),
            "health": health(&states).filter(|_| !is_stopped), "memory_kb": service.get("memory_kb"),
            "version": server.version, "sources": server.sources, "replicated": server.volume.is_some(),
            "rights": server.right_list(), "permissions": server.permissions(),
            "containers": states,
            "volume": placement.as_ref().and_then(|all| all.volumes.get(&server.name)),
            "caches": server.caches(), "recipe": server.recipe.as_ref().map(|one| &one.name),
            "issuer": server.login.issuer,
            "redirect_uris": server.login.issuer.as_ref().map(|_| server.login.redirect_uris()),
        })
    };
    Ok(servers.iter().map(describe).collect())
}

/// Adds the cells that show the field `volume` in the table.
fn with_load_cells(row: &Value) -> Value {
    let (figure, mut cells) = (|path| row.pointer(path)?.as_u64(), row.clone());
    let writes = figure("/volume/write_bytes_per_second").map(|rate| format_bytes(rate) + "/s");
    let flush = figure("/volume/flush_us").map(|us| format!("{} ms", us.div_ceil(1_000)));
    insert(&mut cells, "writes", writes);
    insert(&mut cells, "flush", flush);
    cells
}

/// See [`protocol::inspect::Service::crash_loops`]. A replicated server may run on another node.
pub(crate) fn crash_loops(
    server: &Server,
    service: &Value,
    placement: Option<&Placement>,
) -> Vec<String> {
    let names = match server.volume.and(placement) {
        Some(placement) => placement.crash_loops.get(&server.name).cloned(),
        None => service
            .get("crash_loops")
            .and_then(|names| Vec::deserialize(names).ok()),
    };
    names.unwrap_or_default()
}

fn state_name(state: &State) -> &'static str {
    match state {
        State::Waiting => "waiting",
        State::Starting => "starting",
        State::Running => "running",
        State::Healthy => "healthy",
        State::Unhealthy(_) => "unhealthy",
        State::Completed => "completed",
        State::Stopped => STOPPED,
        State::Scheduled => "scheduled",
        State::Failed => "failed",
    }
}

/// Lists the containers that are failing or not yet up. If there are none, returns `healthy`, or
/// `None` if no container has a health check.
fn health(states: &BTreeMap<&str, &str>) -> Option<String> {
    let is_ok = |state: &str| matches!(state, "running" | "healthy" | "completed" | "scheduled");
    let others = states.iter().filter(|(_, state)| !is_ok(state));
    let others = Vec::from_iter(others.map(|(name, state)| format!("{name} {state}")));
    match others.is_empty() {
        true => states
            .values()
            .any(|state| *state == "healthy")
            .then(|| "healthy".into()),
        false => Some(others.join(", ")),
    }
}
