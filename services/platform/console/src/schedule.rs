//! Services that run on some nodes only, drained nodes, and rolling restarts.

use crate::console::{Console, Supervisor, optional_with_timeout};
use crate::report::{Answer, CommandError, done};
use crate::{cluster, node, status};
use protocol::inspect::InspectCall;
use protocol::metadata::request;
use protocol::schedule::ScheduleReport;
use serde_json::{Value, json};
use std::time::Duration;

/// How long status commands wait for the schedule. It is unavailable while shard 0 has no leader,
/// which is when the operator most needs the rest of the output.
const SCHEDULE_TIMEOUT: Duration = Duration::from_millis(1_500);

const NOTHING_TO_UPGRADE: &str = "already running the installed version; install the new release first, on every node (on an appliance: `ssh root@ADDRESS install < BOOTX64.EFI`). Restart the nodes of `up --nodes` manually. See docs/operations/upgrade.md";

/// The schedule; `None` while shard 0 has no leader.
pub(crate) async fn schedule(console: &Console) -> Option<ScheduleReport> {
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
    let schedule = console.change(request::RestartRolling).await?;
    let message = progress(&schedule).map_or_else(
        || "Started a rolling restart of all nodes.".to_owned(),
        |progress| format!("{progress}; `trousseau status` shows the progress"),
    );
    done(message, fields(&schedule))
}

/// `upgrade`: a standalone node starts the installed program. In a cluster, a rolling restart rolls
/// it out to all nodes.
pub(crate) async fn upgrade(console: &Console) -> Answer {
    let (node, members) = tokio::join!(node::node(console), status::members(console));
    let node = node?;
    if node.upgrade.is_none() {
        return Err(CommandError::Failed(NOTHING_TO_UPGRADE.into()));
    }
    if members.len() > 1 {
        return restart(console).await;
    }
    let call = InspectCall::Renew;
    console.call_once(Supervisor::Init, call).await?;
    let message = "Restarting the node with the installed version.";
    done(message, json!({"upgrading": node.name}))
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
