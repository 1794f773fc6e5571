//! The manifests of the installed servers. They are regenerated each time the node reloads its
//! guests, because a connection must be declared in the manifests of both ends.

use crate::installed::{data_of, tree_of};
use crate::{Secrets, Server, State, script_runtime};
use manifests::{CONTAINER_PROFILE, ContainerRights, Outside};
use protocol::Conversation;
use protocol::applications::VOLUME_MB_MAX;
use protocol::handshakes::Handshakes;
use protocol::issuer::Issuer;
use protocol::resolver::Lookups;
use protocol::server_connections::{LDAP_SERVICE, Port};
use protocol::tunnel::Tunnel;
use serde_json::{Value, json};
use server_init::{Connectivity, Listener};
use std::collections::BTreeMap;

/// The default process limit for one program or container.
pub(crate) const PROCESSES: u32 = 512;
/// The limit on open files. Each client takes two.
const OPEN_FILES: u32 = 20_000;
/// The higher limit that applies if the host allows it.
const OPEN_FILES_MAX: u32 = 65_536;
/// The time that a program without containers gets to stop.
const STOP_TIMEOUT_S: u8 = 5;

pub(crate) const WHY: &str = "Granted by `trousseau app install`.";

/// The name and the manifest of each server that runs. A folder that overlaps `secrets` is not
/// granted.
///
/// # Errors
/// Two servers use each other, or need the same port in one network.
pub fn manifests(all: &[Server], secrets: &Secrets) -> Result<Vec<(String, String)>, String> {
    let running = all.iter().filter(|server| server.state != State::Stopped);
    let texts = running.map(|server| {
        let text = toml::to_string(&without_nulls(manifest(server, all, secrets)?));
        Ok((
            server.name.clone(),
            text.map_err(|error| error.to_string())?,
        ))
    });
    texts.collect()
}

/// TOML has no null.
fn without_nulls(value: Value) -> Value {
    match value {
        Value::Object(fields) => fields
            .into_iter()
            .filter(|(_, value)| !value.is_null())
            .map(|(name, value)| (name, without_nulls(value)))
            .collect(),
        other => other,
    }
}

fn calls(client: &Server, server: &Server) -> bool {
    client.state != State::Stopped
        && server.state != State::Stopped
        && client.uses.contains(&server.name)
}

/// A server's rank: one more than the highest rank of the servers that it uses.
fn rank(server: &Server, all: &[Server]) -> Result<usize, String> {
    let mut used = vec![server];
    for depth in 0..all.len() {
        used = all
            .iter()
            .filter(|other| used.iter().any(|one| calls(one, other)))
            .collect();
        if used.is_empty() {
            return Ok(usize::from(manifests::FIRST_SERVER_RANK) + depth);
        }
    }
    Err(format!(
        "the applications that {} uses form a cycle",
        server.name
    ))
}

fn connectivity<'a>(
    server: &Server,
    used: impl Iterator<Item = &'a Server>,
    rights: &BTreeMap<String, ContainerRights>,
) -> Result<Connectivity, String> {
    let routes = server.routes().map_err(|error| error.to_string())?;

    let mut servers = BTreeMap::new();
    for other in used {
        servers.insert(
            other.name.as_str(),
            other.main_target().map_err(|error| error.to_string())?.port,
        );
    }
    let outgoing = server
        .outgoing(&routes, &servers, rights)
        .map_err(|conflict| conflict.to_string())?;
    Ok(Connectivity { routes, outgoing })
}

/// The calls that `--login` and `--ldap` grant.
fn login_calls(server: &Server) -> impl Iterator<Item = Value> {
    let all = [
        ("--login", &server.login.groups, "https", Issuer::NAME),
        (
            "--ldap",
            &server.login.ldap_groups,
            LDAP_SERVICE,
            Port::NAME,
        ),
    ];
    let granted = all.into_iter().filter(|(_, groups, ..)| !groups.is_empty());
    granted.map(|(option, groups, service, conversation)| {
        let why = format!("Granted by `{option} {}`.", groups.join(","));
        json!({"service": service, "conversation": conversation, "groups": groups, "why": why})
    })
}

fn manifest(server: &Server, all: &[Server], secrets: &Secrets) -> Result<Value, String> {
    let rank = rank(server, all)?;
    if server.runtime.is_some() {
        return Ok(script_runtime::manifest(server, rank));
    }
    let used = all.iter().filter(|other| calls(server, other));
    let clients: Vec<_> = all
        .iter()
        .filter(|other| calls(other, server))
        .map(|other| other.name.as_str())
        .chain(server.sites.first().map(|_| "web"))
        .collect();
    let rights = server.container_rights();
    let connectivity = connectivity(server, used.clone(), &rights)?;
    let mut grants = vec![json!({"name": "bus", "kind": "bus", "why": WHY})];
    let (mut serves, mut dials) = (Vec::new(), Vec::new());
    for (number, listen) in server.listen.iter().enumerate() {
        let (name, address) = (Listener::grant_name(number), listen.range.to_string());
        // An address of a replicated server need not be available on every node.
        let optional = server.volume.is_some();
        grants.push(
            json!({"name": name, "kind": "listener", "listen": address, "optional": optional,
            "forwarded": server.is_forwarded(listen), "why": WHY}),
        );
    }
    grants.push(json!({"name": "door", "kind": "door", "why": WHY}));
    if !clients.is_empty() {
        serves.push(json!({"conversation": Port::NAME, "to": clients, "why": WHY}));
    }
    if !server.buckets.is_empty() {
        dials.push(json!({"kind": Outside::S3.as_str(), "why": WHY}));
    }
    if server.internet {
        dials.push(json!({"kind": Outside::Internet.as_str(), "why": WHY}));
    }
    if !server.hosts.is_empty() {
        dials.push(json!({"kind": Outside::Host.as_str(), "to": server.hosts, "why": WHY}));
    }
    let containers = server.containers.as_ref();
    let stop_timeout_s = containers.map_or(STOP_TIMEOUT_S, |all| all.stop_timeout_s);
    let has_egress = connectivity.outgoing.all.leave_the_cluster();
    let mut calls: Vec<Value> = used
        .map(|other| (other.name.as_str(), Port::NAME))
        .chain(server.tls_site().map(|_| ("https", Handshakes::NAME)))
        .chain(has_egress.then_some(("resolver", Lookups::NAME)))
        .map(|(service, name)| json!({"service": service, "conversation": name, "why": WHY}))
        .chain(login_calls(server))
        .collect();
    if server.volume.is_some() {
        let name = &server.name;
        for (conversation, why) in [
            (
                Tunnel::NAME,
                "Clients of other nodes reach it where it runs.",
            ),
            (
                server_init::RemoteRequests::NAME,
                "Commands from trusted nodes.",
            ),
        ] {
            serves.push(
                json!({"conversation": conversation, "to": [name], "across": true, "why": why}),
            );
            calls.push(
                json!({"service": name, "conversation": conversation, "across": true, "why": why}),
            );
        }
    }
    let (folder, refused_folder) = match server.folder.as_ref().map(|path| secrets.check(path)) {
        Some(Err(why)) => (None, Some(why)),
        checked => (checked.and_then(Result::ok), None),
    };
    // The thread in which init reaps a single program does not count against the operator's limit.
    let reaper = u32::from(containers.is_none());
    let processes = server
        .processes
        .map_or(PROCESSES, |count| count.saturating_add(reaper));
    Ok(json!({
        "name": server.name, "about": "An installed application.",
        "profile": containers.map_or("server", |_| CONTAINER_PROFILE),
        "rank": rank, "user": server.user, "root": data_of(server), "tree": tree_of(server),
        "folder": folder,
        "containers": server.has_separate_networks().then_some(rights),
        "volume": server.volume, "sites": server.site_paths(), "tls_site": server.tls_site(),
        "site_login": server.login.is_required.then(|| json!({"groups": server.login.groups, "exempt": server.login.exempt})),
        "stops_when_idle": (server.init_idle_s() > 0).then_some(true),
        "limits": {
            "memory_mb": server.memory_mb, "processes": processes,
            "open_files": OPEN_FILES, "open_files_max": OPEN_FILES_MAX,
            "cpu_weight": server.cpu_weight,
            "disk_mb": server.disk_mb, "disk_mb_per_s": server.disk_mb_per_s,
            "stop_timeout_s": stop_timeout_s,
        },
        "settings": {
            "connectivity": json!(connectivity).to_string(),
            // The size limit for one file. A running process keeps its limit when its volume grows.
            "disk_mb": server.volume.map_or(server.disk_mb, |_| VOLUME_MB_MAX).to_string(),
            "containers": containers.is_some().to_string(),
            // A trial runs on the node that has started it.
            crate::Places::SETTING: server.places.setting().filter(|_| server.state != State::OnTrial),
            "replicated": server.volume.is_some().to_string(),
            "trial": (server.state == State::OnTrial).to_string(),
            "loopback_clients": server.loopback_mode().as_str(),
            "stop_timeout_s": stop_timeout_s.to_string(),
            "shared_network": server.shares_network().then_some("true"),
            "portless": connectivity.routes.main.is_none().then_some("true"),
            "idle_s": server.init_idle_s().to_string(),
            "run_state": json!(server.run_state).to_string(),
            "stopped": server.run_state.is_stopped.then_some("true"),
            "generation": server.run_state.generation.to_string(),
            "refused_folder": refused_folder,
            "kept_version": server.kept_version.as_ref().map(|kept| kept.server.version.to_string()),
        },
        "grant": grants, "serves": serves, "calls": calls, "dials": dials,
    }))
}
