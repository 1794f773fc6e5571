//! This node: its processes, their descriptors, rights and logs.

use crate::console::{Console, ReadOnlyConsole, Supervisor};
use crate::descriptor_policy::{self, KnownPeers};
use crate::inventory::{Inventory, is_idle};
use crate::report::{Answer, CommandError, Report, done, insert};
use crate::{cluster, schedule};
use manifests::{APP_SPAWNER, Destinations, Manifest, Policy};
use protocol::inspect::{
    ELSEWHERE, IDLE, InspectAnswer, InspectCall, NOT_PLACED, Node, Power, Process, Service, Upgrade,
};
use rustix::thread::CapabilitySet;
use serde_json::{Value, json};
use std::net::{IpAddr, SocketAddr};

/// The number of grants per line of `caps` output; fits in 100 columns.
const DECLARED_PER_LINE: usize = 3;

const GRANTS_LEGEND: &str = "Granted by the manifests, as NAME:KIND (`outside`: connections out of the cluster; `across`: calls between members; `strangers`: calls from unknown nodes; `login`, `ldap`: a group of users):";

const IDLE_LEGEND: &str = "Idle services start when a client connects. They may then reach:";

/// Queries init for the state of the node.
pub async fn node(console: &ReadOnlyConsole) -> Result<Node, CommandError> {
    match console.query_init(InspectCall::Node).await? {
        InspectAnswer::Node(node) => Ok(*node),
        _ => Err(CommandError::Mismatch("init")),
    }
}

/// The URL of the node's S3 listener.
pub fn s3_url(node: &Node) -> String {
    format!("http://{}", node.s3)
}

/// All processes of the node, with their descriptors, from the kernel.
pub(crate) async fn processes(console: &ReadOnlyConsole) -> Result<Vec<Process>, CommandError> {
    list_processes(console, true).await
}

async fn list_processes(
    console: &ReadOnlyConsole,
    with_descriptors: bool,
) -> Result<Vec<Process>, CommandError> {
    let (mut all, mut next) = (Vec::new(), Some(0));
    while let Some(from_pid) = next {
        let call = InspectCall::Processes {
            with_descriptors,
            from_pid,
        };
        let InspectAnswer::Processes(page, rest) = console.query_init(call).await? else {
            return Err(CommandError::Mismatch("init"));
        };
        all.extend(page);
        next = rest;
    }
    Ok(all)
}

/// All supervised processes: the daemons, then the services.
pub async fn supervised(console: &ReadOnlyConsole) -> Result<Vec<Service>, CommandError> {
    let list = async |supervisor| match console
        .query_supervisor(supervisor, InspectCall::Services)
        .await?
    {
        InspectAnswer::Services(services) => Ok(services),
        _ => Err(CommandError::Mismatch("a supervisor")),
    };
    let mut all = list(Supervisor::Init).await?;
    let has_spawner = all.iter().any(|daemon| daemon.name == APP_SPAWNER);
    all.extend(list(Supervisor::Orchestrator).await?);
    if has_spawner {
        // Errors are ignored: app-spawner's row shows if it is down, and its servers stop with it.
        all.extend(list(Supervisor::AppSpawner).await.unwrap_or_default());
    }
    Ok(all)
}

/// A service's table row. The PID is in the host's namespace, so it works with `kill`.
fn row(service: &Service, processes: &[Process]) -> Value {
    let mut processes = processes.iter();
    let process = processes.find(|process| process.pid == service.pid && service.pid != 0);
    json!({
        "name": service.name,
        "pid": process.map(|process| process.host_pid),
        "state": service.state,
        "restarts": service.restarts,
        "last_reason": service.last_reason,
        "crashes": service.crashes,
        "crash_loops": service.crash_loops,
        "memory_kb": process.map(|process| process.proportional_bytes / 1024),
        "cpu_ms": process.map(|process| process.cpu_ms),
        "denied": service.denied.iter().map(|(call, count)| (call.clone(), json!(count))).collect::<serde_json::Map<_, _>>(),
    })
}

async fn rows(console: &ReadOnlyConsole) -> Result<Vec<Value>, CommandError> {
    let services = supervised(console).await?;
    let processes = list_processes(console, false).await?;
    let own = processes.iter().find(|process| process.pid == 1);
    let init = own.map(|process| {
        json!({
            "name": "init", "pid": process.host_pid, "state": "ready", "restarts": 0, "last_reason": "",
            "memory_kb": process.proportional_bytes / 1024, "cpu_ms": process.cpu_ms, "denied": {},
            "crashes": 0, "crash_loops": [],
        })
    });
    let services = services.iter().map(|service| row(service, &processes));
    Ok(init.into_iter().chain(services).collect())
}

/// `services`.
pub(crate) async fn services(console: &Console) -> Answer {
    let columns = &[
        "name",
        "pid",
        "state",
        "runs_on",
        "restarts",
        "memory_kb",
        "cpu_ms",
        "denied",
        "last_reason",
    ];
    let (schedule, rows) = tokio::join!(schedule::schedule(console), rows(console));
    let mut rows = rows?;
    for row in &mut rows {
        let name = row.get("name").and_then(Value::as_str).unwrap_or_default();
        let nodes = schedule::nodes_of(schedule.as_ref(), name);
        insert(row, "runs_on", nodes);
    }
    Ok(Report::Table(columns, rows))
}

/// `services --states`, which commands poll. It neither measures the memory of each process nor asks
/// another node.
pub(crate) async fn states(console: &Console) -> Answer {
    let rows = supervised(console).await?.into_iter().map(|service| {
        let mut row = row(&service, &[]);
        insert(&mut row, "pid", (service.pid != 0).then_some(service.pid));
        row
    });
    Ok(Report::Table(&["name", "state"], rows.collect()))
}

/// Whether a service is healthy: it is ready or idle, or runs on another node because the cluster
/// has placed it there.
pub(crate) fn is_healthy(state: &str) -> bool {
    state == "ready" || state == IDLE || state.starts_with(ELSEWHERE)
}

/// Whether a client has just woken a built-in service. That is part of normal operation, unlike a
/// start after a failure, which has a `last_reason`.
pub(crate) fn is_waking(policy: &Policy, name: &str, state: &str, last_reason: &str) -> bool {
    let manifest = policy.of_process(name);
    manifest.is_some_and(|manifest| manifest.stops_when_idle && manifest.is_built_in())
        && matches!(state, "waiting" | "starting")
        && last_reason.is_empty()
}

/// The node, and its output fields for `status`.
pub(crate) async fn status(console: &ReadOnlyConsole) -> Result<(Node, Value), CommandError> {
    let node = node(console).await?;
    let (rows, schedule) = tokio::join!(rows(console), schedule::schedule(console));
    let rows = rows?;
    let (mut not_ready, mut memory_kb) = (Vec::new(), 0);
    let grants = console.grants();
    for row in &rows {
        let text = |name| row.get(name).and_then(Value::as_str).unwrap_or_default();
        let (name, state) = (text("name"), text("state"));
        if !is_healthy(state) && !is_waking(&grants.policy, name, state, text("last_reason")) {
            not_ready.push(name);
        }
        memory_kb += row.get("memory_kb").and_then(Value::as_u64).unwrap_or(0);
    }
    let mut fields = json!({
        "node": node.name, "zone": node.zone, "s3": s3_url(&node), "region": node.region, "version": node.version,
        "kernel": node.kernel, "uptime_ms": node.uptime_ms, "ready": node.ready && not_ready.is_empty(), "not_ready": not_ready,
        "memory_kb": memory_kb, "limits_missing": node.missing, "services": rows,
    });
    let rolling = match schedule {
        Some(schedule) => schedule::progress(&schedule),
        None => Some("unknown, because shard 0 of metadata has no leader".into()),
    };
    if let Some(rolling) = rolling {
        insert(&mut fields, "rolling_restart", rolling);
    }
    if let Some(upgrade) = &node.upgrade {
        insert(&mut fields, "upgrade", upgrade_status(upgrade));
        insert(&mut fields, "upgrade_pending", *upgrade == Upgrade::Waits);
    }
    if let Some(rollout) = console.rollout_state.borrow().describe() {
        insert(&mut fields, "rollout", rollout);
    }
    if let Some(machine) = &node.machine {
        insert(&mut fields, "secure_boot", machine.has_secure_boot);
        insert(&mut fields, "upgrade_keys", machine.upgrade_keys.clone());
        let total = machine.memory_bytes;
        let used = total.saturating_sub(machine.memory_available_bytes);
        let memory = json!({"memory_kb": total / 1024, "memory_used_kb": used / 1024});
        insert(&mut fields, "machine", memory);
        insert(&mut fields, "addresses", machine.addresses.clone());
    }
    Ok((node, fields))
}

fn upgrade_status(upgrade: &Upgrade) -> String {
    match upgrade {
        Upgrade::Waits => {
            "another version is installed; `trousseau cluster upgrade` starts it".into()
        }
        Upgrade::Failed(why) => {
            format!("rolled back, because the installed version failed to start: {why}")
        }
    }
}

/// `restart SERVICE`.
pub(crate) async fn restart(console: &Console, service: &str) -> Answer {
    let is_replicated = console
        .grants()
        .policy
        .get(service)
        .is_some_and(|one| one.volume.is_some());
    let is_stopped = console
        .grants()
        .policy
        .get(service)
        .is_some_and(is_stopped_application);
    let refuse = |why: &str| {
        let text = format!("{service} {why}; use `trousseau app restart {service}`");
        Err(CommandError::Failed(text))
    };
    let is_proxy = |one: &Service| {
        one.name == service && (one.state.starts_with(ELSEWHERE) || one.state == NOT_PLACED)
    };
    if is_stopped {
        return refuse("is stopped");
    } else if is_replicated
        && let InspectAnswer::Services(all) = console
            .inspect(Supervisor::AppSpawner, InspectCall::Services)
            .await?
        && all.iter().any(is_proxy)
    {
        return refuse("does not run on this node");
    }
    restart_process(console, service).await
}

fn is_stopped_application(manifest: &Manifest) -> bool {
    let state = manifest.settings.get("run_state");
    let state = state.and_then(|json| serde_json::from_str::<Value>(json).ok());
    state.is_some_and(|state| state.get("is_stopped") == Some(&Value::Bool(true)))
}

/// Restarts this node's process of a service, or starts it if it is idle.
pub(crate) async fn restart_process(console: &Console, service: &str) -> Answer {
    let service = &console.grants().policy.full_name(service);
    let supervisor = console.supervisor_of(service).await?;
    let call = InspectCall::Restart {
        service: service.into(),
    };
    console.call_once(supervisor, call).await?;
    done(
        format!("Restarting {service}."),
        json!({"restarted": service}),
    )
}

/// `restart --node`.
pub(crate) async fn restart_node(console: &Console) -> Answer {
    let call = InspectCall::RestartNode;
    console.call_once(Supervisor::Init, call).await?;
    let message = "Restarting the node.";
    done(message, json!({"restarted": "node"}))
}

/// `reload`.
pub(crate) async fn reload(console: &Console) -> Answer {
    let call = InspectCall::ReloadGuests;
    console.inspect(Supervisor::Init, call).await?;
    done("Reloaded the guests.", json!({"reloaded": true}))
}

/// `poweroff`, `reboot`.
pub(crate) async fn power(console: &Console, then: Power) -> Answer {
    let call = InspectCall::Power(then);
    console.call_once(Supervisor::Init, call).await?;
    let (what, action) = match then {
        Power::Off => ("Stopping the node.", "poweroff"),
        Power::Reboot => ("Rebooting.", "reboot"),
    };
    done(what, json!({"stopping": action}))
}

/// `fds [SERVICE]`. An idle service has no descriptors.
pub(crate) async fn descriptors(console: &Console, service: Option<&str>) -> Answer {
    let service = service.map(|name| console.grants().policy.full_name(name));
    let service = service.as_deref();
    let processes = Inventory::take_settled(console).await?.processes;
    let rows: Vec<Value> = processes
        .iter()
        .filter(|process| service.is_none_or(|service| process.name == service))
        .flat_map(|process| {
            process.descriptors.iter().map(|(number, what)| {
                json!({"name": process.name, "pid": process.host_pid, "descriptor": number, "what": what})
            })
        })
        .collect();
    if let Some(name) = service.filter(|name| !processes.iter().any(|one| one.name == *name)) {
        return Err(CommandError::Failed(format!("unknown process {name:?}")));
    }
    Ok(Report::Table(&["name", "descriptor", "what"], rows))
}

/// `caps`: for each process and each idle service the rights that its manifest declares, the grants
/// that it got, the descriptors that it holds, and the system calls that its seccomp filter allows.
pub(crate) async fn caps(console: &Console) -> Answer {
    let Inventory {
        services,
        processes,
    } = Inventory::take_settled(console).await?;
    let grants = console.grants();
    let policy = &grants.policy;
    let nodes = other_nodes(console).await;
    let known = KnownPeers {
        named: &grants.addresses,
        nodes: &nodes,
    };
    let mut table = Vec::new();
    let rows = processes.iter().map(|process| {
        let service = services.iter().find(|service| service.pid == process.pid && !is_idle(process));
        let manifest = policy.of_process(&process.name);
        let profile = manifest.and_then(|manifest| sandbox_profiles::profile(&manifest.profile));
        let allowed: Vec<&str> = profile.map(|profile| {
            let mut names: Vec<&str> = profile.allow.iter().map(|rule| rule.syscall).collect();
            names.dedup();
            names
        }).unwrap_or_default();
        let undeclared_fds: Vec<String> = process
            .descriptors
            .iter()
            .filter(|(number, what)| !descriptor_policy::is_declared(policy, known, process, *number, what))
            .map(|(number, what)| format!("{number} {what}"))
            .collect();
        table.push(summary(process, manifest, allowed.len(), &undeclared_fds));
        json!({
            "name": process.name,
            "pid": (!is_idle(process)).then_some(process.host_pid),
            "idle": is_idle(process),
            "declared": manifest.map(declared).unwrap_or_default(),
            "given": service.map(given).unwrap_or_default(),
            "calls": manifest.map(calls).unwrap_or_default(),
            "outside": manifest.map(|manifest| outside(&grants.addresses, manifest)).unwrap_or_default(),
            "actual": process.descriptors.iter().map(|(number, what)| format!("{number} {what}")).collect::<Vec<_>>(),
            "unexplained": undeclared_fds,
            "alarm": !undeclared_fds.is_empty(),
            "descriptors": process.descriptors.len(),
            "system_calls": allowed,
            "allowed_calls": allowed.len(),
            "seccomp": process.seccomp,
            "no_new_privs": process.no_new_privs,
            "capabilities": format!("{:x}", process.capabilities),
            "limits": manifest.map(|manifest| json!({
                "memory_mb": manifest.limits.memory_mb, "processes": manifest.limits.processes,
                "open_files": manifest.limits.open_files, "cpu_weight": manifest.limits.cpu_weight,
                "open_files_max": manifest.limits.open_files_max,
                "disk_weight": manifest.limits.disk_weight, "disk_mb": manifest.limits.disk_mb,
                "disk_mb_per_s": manifest.limits.disk_mb_per_s,
            })),
        })
    });
    let rows: Value = rows.collect();
    let columns = &[
        "name",
        "pid",
        "descriptors",
        "undeclared",
        "system_calls",
        "linux_capabilities",
    ];
    let mut lines = vec![String::new(), GRANTS_LEGEND.into()];
    for manifest in processes
        .iter()
        .filter_map(|one| policy.of_process(&one.name))
    {
        for grants in declared(manifest).chunks(DECLARED_PER_LINE) {
            lines.push(format!("  {:13} {}", manifest.name, grants.join(" ")));
        }
    }
    for service in &services {
        let names = service.grants.iter().map(|(name, _)| name);
        let disks = names.filter(|name| name.starts_with(protocol::disks::GRANT_PREFIX));
        lines.extend(disks.map(|name| format!("  {:13} {name}", service.name)));
    }
    let idle = processes.iter().filter(|process| is_idle(process));
    let idle = Vec::from_iter(idle.filter_map(|process| policy.of_process(&process.name)));
    if !idle.is_empty() {
        lines.extend([String::new(), IDLE_LEGEND.into()]);
    }
    for manifest in idle {
        let reached = [calls(manifest), outside(&grants.addresses, manifest)].concat();
        lines.push(format!("  {:13} {}", manifest.name, reached.join(" ")));
    }
    let parts = vec![Report::Table(columns, table), Report::Lines(lines)];
    Ok(Report::Page(parts, rows))
}

/// A process's row in the `caps` table. `allowed` is the number of permitted system calls.
fn summary(
    process: &Process,
    manifest: Option<&Manifest>,
    allowed: usize,
    undeclared: &[String],
) -> Value {
    let calls = match (process.seccomp, allowed) {
        (0, _) | (_, 0) => "unrestricted".into(),
        _ => format!("{allowed} allowed"),
    };
    let undeclared = match undeclared {
        [] => "none".into(),
        all => format!("ALARM: {}", all.join(", ")),
    };
    let names = CapabilitySet::from_bits_retain(process.capabilities).iter_names();
    let capabilities = match process.capabilities.count_ones() {
        0 => "none".into(),
        1..=4 => Vec::from_iter(names.map(|(name, _)| format!("CAP_{name}"))).join(" "),
        count if manifest.is_some_and(Manifest::has_containers) => {
            format!("{count} (in its user namespace)")
        }
        count => format!("{count} (privileged)"),
    };
    let pid = match is_idle(process) {
        true => json!(IDLE),
        false => json!(process.host_pid),
    };
    json!({
        "name": process.name, "pid": pid, "descriptors": process.descriptors.len(),
        "undeclared": undeclared, "system_calls": calls, "linux_capabilities": capabilities,
    })
}

/// The addresses of the other nodes. Empty if membership does not respond: then every connection to
/// another node raises an alarm.
async fn other_nodes(console: &Console) -> Vec<IpAddr> {
    let members = cluster::known_members(console).await.unwrap_or_default();
    // The first one is this node.
    let others = members.iter().skip(1);
    let addresses = others.filter_map(|member| member.address.parse::<SocketAddr>().ok());
    let learned = crate::status::paths(console).await.addresses.into_values();
    let all = addresses.chain(learned.flatten());
    all.map(|address| address.ip()).collect()
}

/// The grants of a manifest, and the conversations that leave the node.
fn declared(manifest: &Manifest) -> Vec<String> {
    let grants = manifest.grants.iter();
    let (dials, host_root) = (manifest.dials.iter(), manifest.host_root.iter());
    // The service's calls to other nodes, and the conversations that it serves to them.
    let calls = manifest.calls.iter().filter(|call| call.across);
    let serves = manifest.serves.iter();
    let served = serves.filter_map(|serve| match (serve.across, serve.strangers) {
        (true, _) => Some(format!("{}:across", serve.conversation)),
        (_, true) => Some(format!("{}:strangers", serve.conversation)),
        _ => None,
    });
    let groups = manifest.calls.iter().flat_map(|call| {
        let kind = match call.service.as_str() {
            protocol::server_connections::LDAP_SERVICE => "ldap",
            _ => "login",
        };
        call.groups
            .iter()
            .map(move |group| format!("{group}:{kind}"))
    });
    grants
        .map(|grant| format!("{}:{}", grant.name, grant.kind.as_str()))
        .chain(host_root.map(|name| format!("{name}:host-directory")))
        .chain(dials.map(|dial| format!("{}:outside", dial.kind.as_str())))
        .chain(calls.map(|call| format!("{}/{}:across", call.service, call.conversation)))
        .chain(served)
        .chain(groups)
        .collect()
}

/// The addresses outside of the cluster to which the bus may connect a service, with their
/// configured names.
fn outside(addresses: &Destinations, manifest: &Manifest) -> Vec<String> {
    let mut all = Vec::new();
    for dial in &manifest.dials {
        let configured = addresses.of(dial.kind);
        match manifests::Outside::CONFIGURED.contains(&dial.kind) {
            true => all.extend(configured.map(|(name, address)| format!("{name}={address}"))),
            false if !dial.to.is_empty() => all.extend(dial.to.clone()),
            false => all.push(dial.kind.as_str().to_owned()),
        }
    }
    all
}

/// The conversations that a manifest may open, as `SERVICE:SCOPE`.
fn calls(manifest: &Manifest) -> Vec<String> {
    let calls = manifest.calls.iter();
    Vec::from_iter(calls.map(|call| format!("{}:{}", call.service, call.conversation)))
}

fn given(service: &Service) -> Vec<String> {
    let grants = service.grants.iter();
    Vec::from_iter(grants.map(|(name, kind)| format!("{name}:{kind}")))
}

/// Whether a service has a process now.
pub async fn is_running(console: &Console, name: &str) -> bool {
    let services = supervised(console).await.unwrap_or_default();
    services.iter().any(|one| one.name == name && one.pid != 0)
}
