//! Services that run on some nodes only, drained nodes, and rolling restarts.

use crate::console::{Console, ReadOnlyConsole, Supervisor, optional_with_timeout};
use crate::report::{Answer, CommandError, done};
use crate::{cluster, node, rollout};
use protocol::inspect::{InspectCall, Machine};
use protocol::metadata::request;
use protocol::schedule::ScheduleReport;
use serde_json::{Value, json};
use std::time::Duration;

/// How long status commands wait for the schedule. It is unavailable while shard 0 has no leader,
/// which is when the operator most needs the rest of the output.
const SCHEDULE_TIMEOUT: Duration = Duration::from_millis(1_500);

const NOTHING_TO_UPGRADE: &str = "already running the installed version; install the new release first, on every host (on an appliance: `ssh root@ADDRESS node install < BOOTX64.EFI`; to send its running system to other appliances, install that file again). Restart the nodes of `up --nodes` manually. See docs/operations/upgrade.md";

const NOTHING_SENT: &str = "This appliance has no new, signed system to send, so each node starts the version that is installed on it.";

/// The schedule; `None` while shard 0 has no leader.
pub(crate) async fn schedule(console: &ReadOnlyConsole) -> Option<ScheduleReport> {
    optional_with_timeout(SCHEDULE_TIMEOUT, console.read(request::Schedule)).await
}

/// The nodes that run a placed service; empty for a service that runs on every node.
pub(crate) fn nodes_of(schedule: Option<&ScheduleReport>, service: &str) -> Vec<String> {
    let mut services = schedule.into_iter().flat_map(|schedule| &schedule.services);
    let found = services.find(|(name, _)| name == service);
    found.map_or_else(Vec::new, |(_, nodes)| nodes.clone())
}

/// The state of the rolling restart, or why the last one stopped; `None` if there is nothing to
/// report.
pub(crate) fn progress(schedule: &ScheduleReport) -> Option<String> {
    let Some(rolling) = &schedule.rolling else {
        return schedule.stopped.clone();
    };
    let all = rolling.done.len() + usize::from(rolling.now.is_some()) + rolling.next.len();
    let now = match &rolling.now {
        Some(name) => format!(", now {name}"),
        None => String::new(),
    };
    let waits = match rolling.waits.as_str() {
        "" => String::new(),
        reason => format!(" ({reason})"),
    };
    Some(format!(
        "rolling restart: {} of {all} nodes are back{now}{waits}",
        rolling.done.len()
    ))
}

fn fields(schedule: &ScheduleReport) -> Value {
    let rolling = schedule.rolling.as_ref();
    json!({
        "services": schedule.services.iter().map(|(service, nodes)| (service.clone(), json!(nodes))).collect::<serde_json::Map<_, _>>(),
        "draining": schedule.draining,
        "rolling": rolling.map(|rolling| json!({
            "done": rolling.done, "now": rolling.now, "next": rolling.next, "waits": rolling.waits,
        })),
        "stopped": schedule.stopped,
    })
}

/// `restart --rolling`: starts a rolling restart, or shows the state of the one in progress.
pub(crate) async fn restart(console: &Console) -> Answer {
    let (message, fields) = report(&console.change(request::RestartRolling).await?);
    done(message, fields)
}

/// The message and the fields for a rolling restart that was requested.
pub(crate) fn report(schedule: &ScheduleReport) -> (String, Value) {
    let message = progress(schedule).map_or_else(
        || "Started a rolling restart of all nodes.".to_owned(),
        |progress| format!("{progress}; `trousseau status` shows the progress"),
    );
    (message, fields(schedule))
}

/// `upgrade`: a standalone node starts the installed program. In a cluster, a rolling restart rolls
/// it out to all nodes, after a signed system has reached the other appliances.
pub(crate) async fn upgrade(console: &Console) -> Answer {
    let node = node::node(console).await?;
    if node.upgrade.is_none() {
        return Err(CommandError::Failed(NOTHING_TO_UPGRADE.into()));
    }
    // Without an answer, a member must not restart as if it were standalone.
    if cluster::known_members(console).await?.len() > 1 {
        return upgrade_cluster(console, node.machine).await;
    }
    let call = InspectCall::Renew;
    console.call_once(Supervisor::Init, call).await?;
    let message = "Restarting the node with the installed version.";
    done(message, json!({"upgrading": node.name}))
}

async fn upgrade_cluster(console: &Console, machine: Option<Machine>) -> Answer {
    let Some(machine) = machine else {
        return restart(console).await;
    };
    if console.read(request::Schedule).await?.rolling.is_some() {
        return restart(console).await;
    }
    if let Some(system) = machine.pending_system {
        return rollout::start(console, system).await;
    }
    let (message, fields) = report(&console.change(request::RestartRolling).await?);
    done(format!("{NOTHING_SENT}\n{message}"), fields)
}

/// `node drain NAME`, `node undrain NAME`.
pub(crate) async fn drain(console: &Console, name: &str, draining: bool) -> Answer {
    let key = cluster::roster_entry(console, name).await?.key;
    let schedule = console.change(request::Drain { key, draining }).await?;
    let message = match draining {
        true => format!(
            "Draining {name}: its placed services and shard leadership move to other nodes. It still stores blocks and serves S3."
        ),
        false => format!("{name} can run placed services and lead shards again."),
    };
    done(message, fields(&schedule))
}
