//! The report as a Markdown table or as JSON.

use crate::load::{Case, Footprint, Measurements};
use crate::options::Options;
use crate::process_tree::Memory;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::fmt::Write;

const MIB: f64 = 1_048_576.0;

/// The median; `None` without values.
pub(crate) fn median(values: &[f64]) -> Option<f64> {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let upper = sorted.get(sorted.len() / 2)?;
    match sorted.len() % 2 {
        1 => Some(*upper),
        _ => sorted
            .get(sorted.len() / 2 - 1)
            .map(|lower| (lower + upper) / 2.0),
    }
}

/// A quantile (in thousandths) of sorted latencies, in microseconds.
pub(crate) fn quantile_us(sorted_ns: &[u64], thousandths: usize) -> Option<f64> {
    let index = sorted_ns.len().saturating_mul(thousandths) / 1000;
    let value = sorted_ns.get(index.min(sorted_ns.len().saturating_sub(1)))?;
    Some(*value as f64 / 1000.0)
}

pub(crate) fn mib(bytes: u64) -> f64 {
    bytes as f64 / MIB
}

pub(crate) fn float(count: usize) -> f64 {
    count as f64
}

/// A number with a useful precision, or a dash.
pub(crate) fn cell(value: Option<f64>) -> String {
    match value {
        None => "–".to_owned(),
        Some(value) if value.abs() < 10.0 => format!("{value:.1}"),
        Some(value) => format!("{value:.0}"),
    }
}

/// The sums of RSS and PSS over the processes.
pub(crate) fn totals(list: &[Memory]) -> (u64, u64) {
    list.iter().fold((0, 0), |(rss, pss), memory| {
        (rss + memory.rss_bytes, pss + memory.pss_bytes)
    })
}

/// CPU time per MiB, for objects of at least 1 MiB.
fn cpu_us_per_mib(case: &Case) -> Option<f64> {
    let size = mib(case.bytes as u64);
    median(&case.cpu_us)
        .filter(|_| size >= 1.0)
        .map(|cpu| cpu / size)
}

/// Describes the machine, because results from different machines are not comparable.
pub(crate) fn machine() -> String {
    let cpu = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model = cpu
        .lines()
        .find_map(|line| line.strip_prefix("model name"))
        .unwrap_or("unknown CPU");
    let model = model.trim_start_matches(['\t', ' ', ':']);
    let kernel = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    format!("{cores} cores of {model}, Linux {}", kernel.trim())
}

/// Describes the machine and the load.
pub(crate) fn conditions(options: &Options) -> String {
    let scope = match options.node_count() {
        1 => "CPU time is for the whole node".to_owned(),
        nodes => format!(
            "{nodes} nodes in {} zones on loopback, with three copies. Each node gets an equal share of the requests, and CPU time is the total of all nodes",
            options.zone_count()
        ),
    };
    format!(
        "{}; connections: {}, buckets: {}, passes: {} (medians), {} payload. {scope}.",
        machine(),
        options.clients(),
        options.bucket_count(),
        options.passes,
        options.payload.name()
    )
}

/// The report as Markdown.
pub(crate) fn markdown(options: &Options, measured: &Measurements) -> String {
    // Writing to a string cannot fail.
    let mut out = format!("{}\n\n", conditions(options));
    out.push_str(
        "| operation | CPU µs | CPU µs per MiB | p50 µs | p99 µs | per second | written KiB |\n",
    );
    out.push_str("|---|---:|---:|---:|---:|---:|---:|\n");
    for case in &measured.cases {
        let _ = writeln!(
            out,
            "| {} | {} | {} | {} | {} | {} | {} |",
            case.name,
            cell(median(&case.cpu_us)),
            cell(cpu_us_per_mib(case)),
            cell(quantile_us(&case.latency_ns, 500)),
            cell(quantile_us(&case.latency_ns, 990)),
            cell(median(&case.rate)),
            cell(median(&case.written_bytes).map(|bytes| bytes / 1024.0)),
        );
    }
    if options.by_process {
        by_process(&mut out, options, measured);
    }
    if !measured.nodes.is_empty() {
        memory(&mut out, measured);
        idle_nodes(&mut out, measured);
    }
    out
}

/// CPU time per role and operation, summed over the nodes.
pub(crate) fn by_process(out: &mut String, options: &Options, measured: &Measurements) {
    let passes = float(options.passes);
    out.push_str("\nCPU µs by process (means of the passes):\n\n");
    for case in &measured.cases {
        let parts: Vec<String> = case
            .cpu_us_by_process
            .iter()
            .map(|(name, cpu_us)| format!("{name} {}", cell(Some(cpu_us / passes))))
            .collect();
        let _ = writeln!(out, "- {}: {}", case.name, parts.join(", "));
    }
}

/// The processes of all nodes, before and after the load.
pub(crate) fn processes(measured: &Measurements) -> [Vec<Memory>; 2] {
    let all = |list: fn(&Footprint) -> Vec<Memory>| measured.nodes.iter().flat_map(list).collect();
    [
        all(|node| node.memory_idle.clone()),
        all(|node| node.memory_after.clone()),
    ]
}

/// The CPU time of all idle nodes in microseconds per second, if known.
pub(crate) fn idle_cpu_us_per_s(measured: &Measurements) -> Option<f64> {
    let each = measured.nodes.iter().map(|node| node.idle_cpu_us_per_s);
    each.reduce(|sum, cpu_us| sum + cpu_us)
}

/// Memory per role, summed over the nodes.
fn memory(out: &mut String, measured: &Measurements) {
    out.push_str(
        "\n| memory, MiB | idle RSS | idle PSS | RSS after the load | PSS after the load |\n",
    );
    out.push_str("|---|---:|---:|---:|---:|\n");
    let [idle, after] = processes(measured);
    let mut roles: BTreeMap<&str, [Vec<Memory>; 2]> = BTreeMap::new();
    for process in &idle {
        roles.entry(&process.name).or_default()[0].push(process.clone());
    }
    for process in &after {
        roles.entry(&process.name).or_default()[1].push(process.clone());
    }
    let all = ("all", [idle.clone(), after.clone()]);
    for (role, lists) in roles.into_iter().chain([all]) {
        let cells = lists.map(|list| {
            let (rss, pss) = totals(&list);
            format!("{:.1} | {:.1}", mib(rss), mib(pss))
        });
        let _ = writeln!(out, "| {role} | {} |", cells.join(" | "));
    }
}

/// The CPU time and the memory of each node.
fn idle_nodes(out: &mut String, measured: &Measurements) {
    out.push_str("\n| node | idle CPU, ms per s | idle PSS, MiB | PSS after the load |\n");
    out.push_str("|---|---:|---:|---:|\n");
    for (number, node) in (1..).zip(&measured.nodes) {
        let _ = writeln!(
            out,
            "| n{number} | {:.1} | {:.1} | {:.1} |",
            node.idle_cpu_us_per_s / 1000.0,
            mib(totals(&node.memory_idle).1),
            mib(totals(&node.memory_after).1)
        );
    }
}

/// The report as JSON, without rounding.
pub(crate) fn json(options: &Options, measured: &Measurements) -> Value {
    let passes = float(options.passes);
    let operations: Vec<Value> = measured
        .cases
        .iter()
        .map(|case| {
            let by_process: Map<String, Value> = case
                .cpu_us_by_process
                .iter()
                .map(|(name, cpu_us)| (name.clone(), json!(cpu_us / passes)))
                .collect();
            json!({
                "name": case.name,
                "bytes": case.bytes,
                "count": case.count,
                "cpu_us": median(&case.cpu_us),
                "cpu_us_per_mib": cpu_us_per_mib(case),
                "cpu_us_passes": case.cpu_us,
                "cpu_us_by_process": by_process,
                "p50_us": quantile_us(&case.latency_ns, 500),
                "p99_us": quantile_us(&case.latency_ns, 990),
                "per_second": median(&case.rate),
                "written_bytes": median(&case.written_bytes),
            })
        })
        .collect();
    let memory = |list: &[Memory]| {
        let (rss_bytes, pss_bytes) = totals(list);
        let processes: Vec<Value> = list
            .iter()
            .map(|process| json!({"name": process.name, "rss_bytes": process.rss_bytes, "pss_bytes": process.pss_bytes}))
            .collect();
        json!({"rss_bytes": rss_bytes, "pss_bytes": pss_bytes, "processes": processes})
    };
    let [idle, after] = processes(measured);
    json!({
        "machine": machine(),
        "nodes": options.node_count(),
        "connections": options.clients(),
        "passes": options.passes,
        "payload": options.payload.name(),
        "operations": operations,
        "memory_idle": memory(&idle),
        "memory_after": memory(&after),
        "idle_cpu_us_per_s": idle_cpu_us_per_s(measured),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn medians_and_quantiles_are_computed() {
        assert_eq!(median(&[3.0, 1.0, 2.0]), Some(2.0));
        assert_eq!(median(&[4.0, 1.0]), Some(2.5));
        assert_eq!(median(&[]), None);
        let latencies: Vec<u64> = (0..1000).map(|n| n * 1000).collect();
        assert_eq!(quantile_us(&latencies, 500), Some(500.0));
        assert_eq!(quantile_us(&latencies, 990), Some(990.0));
        assert_eq!(quantile_us(&[7000], 990), Some(7.0));
        assert_eq!(quantile_us(&[], 500), None);
        assert_eq!(
            (cell(Some(0.26)), cell(Some(1234.5)), cell(None)),
            ("0.3".into(), "1234".into(), "–".into())
        );
    }
}
