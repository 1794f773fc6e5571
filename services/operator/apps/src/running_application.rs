//! Sends requests to an application's init. If it runs on another node, its proxy forwards them.

use crate::{Error, Result};
use containers::requests::{self, Request};
use node_client::context;
use node_client::running_node::{ServiceList, field, query};
use protocol::inspect::{ELSEWHERE, IDLE};
use serde_json::Value;
use servers::{Catalog, Server, State};
use ssh_tunnel::Target;
use std::os::fd::BorrowedFd;
use std::path::Path;
use std::time::{Duration, Instant};

/// Covers a failover, and the delay between two starts of an init that keeps failing.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(45);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A second wake-up would restart a process that is about to start.
const WAKE_INTERVAL: Duration = Duration::from_secs(3);

/// The readable definitions of the node's applications. This takes no lock.
pub fn installed(data: &Path) -> Result<Vec<Server>> {
    match context::is_selected() {
        true => Ok(context::ask(&Target::Definitions)?),
        false => Ok(Catalog(data).readable().0),
    }
}

/// The installed application with this name. This takes no lock.
pub(crate) fn find(data: &Path, name: &str) -> Result<Server> {
    let is_wanted = |one: &Server| one.name == name && one.state != State::Stopped;
    let found = match context::is_selected() {
        true => context::ask(&Target::Definition(name.into()))?,
        false => Catalog(data).all()?.into_iter().find(is_wanted),
    };
    found.ok_or(Error::NotInstalled(name.into()))
}

/// The container that `--service` names, or else the only one.
pub(crate) fn choose_container(server: &Server, service: Option<&String>) -> Result<String> {
    match (service, server.container_names()) {
        (_, None) => Err(Error::NoContainers(server.name.clone())),
        (Some(chosen), Some(names)) if names.contains(chosen) => Ok(chosen.clone()),
        (None, Some([only])) => Ok(only.clone()),
        (_, Some(names)) => Err(Error::ChooseContainer(
            server.name.clone(),
            names.join(", "),
        )),
    }
}

/// Performs a request that only waits, and repeats it if a failover interrupts it.
pub(crate) fn wait(data: &Path, name: &str, request: &Request, limit: Duration) -> Result<()> {
    let begin = Instant::now();
    loop {
        match call(data, name, request, &[], Some(limit)) {
            Err(Error::Request(_, requests::Error::Interrupted)) if begin.elapsed() < limit => {
                std::thread::sleep(POLL_INTERVAL)
            }
            result => return result.map(drop),
        }
    }
}

/// Performs a request at most once. Starts the init or the proxy if it is idle.
pub(crate) fn call(
    data: &Path,
    name: &str,
    request: &Request,
    stdio: &[BorrowedFd<'_>],
    timeout: Option<Duration>,
) -> Result<Value> {
    let (begin, mut next_wake) = (Instant::now(), Instant::now());
    let patience = timeout.unwrap_or(CONNECT_TIMEOUT);
    loop {
        // An update changes the directory.
        let server = find(data, name)?;
        if context::is_selected() {
            return Ok(crate::tunnel::application::call(
                name, request, stdio, timeout,
            )?);
        }
        // A local program could put anything at the socket's path. A replicated one sees its volume
        // instead, and only its proxies have the socket.
        let is_flush = matches!(request, Request::Flush) && server.volume.is_some();
        if server.container_names().is_none() && !is_flush {
            return Err(Error::NoContainers(name.into()));
        }
        match requests::call(&Catalog(data).data(&server), request, stdio, timeout) {
            Err(requests::Error::NotDelivered(_)) if begin.elapsed() < patience => {}
            result => return result.map_err(|error| Error::Request(name.into(), error)),
        }
        if next_wake <= Instant::now() && wake_if_idle(data, name)? {
            next_wake = Instant::now() + WAKE_INTERVAL;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Starts an idle init or proxy, without waiting for it. Returns whether it was idle.
pub(crate) fn wake_if_idle(data: &Path, name: &str) -> Result<bool> {
    let was_idle = ServiceList::fetch(data)?.get(name).is_some_and(is_idle);
    if was_idle {
        let _ = query(data, &["restart", "--process", name]); // fails if it is starting
    }
    Ok(was_idle)
}

fn is_idle(row: &Value) -> bool {
    let (state, pid) = (field(row, "state"), row.get("pid").and_then(Value::as_u64));
    state == IDLE || (state.starts_with(ELSEWHERE) && pid.is_none())
}
