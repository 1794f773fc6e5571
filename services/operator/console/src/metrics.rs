//! `metrics`: all metrics of the node, one per row.

use crate::console::ReadOnlyConsole;
use crate::inventory::Inventory;
use crate::node::{is_healthy, is_waking, node};
use crate::report::{CommandError, Report};
use manifests::Policy;
use protocol::inspect::{Process, Service};
use serde_json::{Value, json};

pub(crate) async fn metrics(console: &ReadOnlyConsole) -> Result<Report, CommandError> {
    Ok(report(of_node(console).await?))
}

/// The metrics of the node, its processes and its services. An idle service counts as a process
/// that uses nothing, so that its time series have no gaps.
pub async fn of_node(console: &ReadOnlyConsole) -> Result<Vec<Value>, CommandError> {
    let (node, inventory) = (node(console).await?, Inventory::take(console).await?);
    let grants = console.grants();
    let mut rows = vec![
        metric("uptime_ms", &node.name, node.uptime_ms),
        metric("ready", &node.name, u64::from(node.ready)),
    ];
    rows.extend(inventory.processes.iter().flat_map(process_metrics));
    let services = inventory.services.iter();
    rows.extend(services.flat_map(|service| service_metrics(&grants.policy, service)));
    Ok(rows)
}

/// The table of these metrics.
pub fn report(metrics: Vec<Value>) -> Report {
    Report::Table(&["metric", "of", "value"], metrics)
}

/// One metric of the process or node `of`.
pub fn metric(name: &str, of: &str, value: u64) -> Value {
    json!({"metric": name, "of": of, "value": value})
}

fn process_metrics(process: &Process) -> [Value; 5] {
    let of = |name, value| metric(name, &process.name, value);
    [
        of("memory_resident_bytes", process.resident_bytes),
        of("memory_proportional_bytes", process.proportional_bytes),
        of("processor_ms", process.cpu_ms),
        of("threads", u64::from(process.threads)),
        of("descriptors", process.descriptors.len() as u64),
    ]
}

fn service_metrics(policy: &Policy, service: &Service) -> [Value; 3] {
    let of = |name, value| metric(name, &service.name, value);
    let denied = service.denied.iter().map(|(_, count)| u64::from(*count));
    let is_ready = is_healthy(&service.state)
        || is_waking(policy, &service.name, &service.state, &service.last_reason);
    [
        of("ready", u64::from(is_ready)),
        of("restarts", u64::from(service.restarts)),
        of("denied_system_calls", denied.sum()),
    ]
}
