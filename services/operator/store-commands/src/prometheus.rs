//! `metrics --prometheus`: the metrics of this node in the text format of Prometheus. Services that
//! do not respond are omitted.
//!
//! Source: <https://prometheus.io/docs/instrumenting/exposition_formats/>

use crate::requests::{self, METRICS_TIMEOUT};
use crate::{disk, status};
use console::report::CommandError;
use console::{ReadOnlyConsole, optional_with_timeout};
use protocol::metadata::request;
use protocol::traffic::{Counts, DURATIONS_US};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fmt::Display;

const DURATION: &str = "request_duration_seconds";

/// The metrics and their meaning. Those that end in `_total` are counters.
#[rustfmt::skip]
const METRICS: &[(&str, &str)] = &[
    ("requests_total", "Completed requests."),
    (DURATION, "Time from the request headers to the end of the response."),
    ("received_bytes_total", "Bodies of successful requests."),
    ("sent_bytes_total", "Bodies of responses."),
    ("connections", "Open connections of clients."),
    ("uptime_seconds", "Time since the start of the node."),
    ("ready", "1 if the node or the service is ready."),
    ("restarts_total", "Restarts of a service."),
    ("denied_system_calls_total", "System calls that a service's profile denied."),
    ("processor_seconds_total", "CPU time of a process."),
    ("memory_resident_bytes", "Resident memory of a process."),
    ("memory_proportional_bytes", "Proportional set size (PSS) of a process."),
    ("threads", "Threads of a process."),
    ("descriptors", "Open descriptors of a process."),
    ("disk_capacity_bytes", "Size of all disks."),
    ("disk_free_bytes", "Free space on all disks."),
    ("disk_inodes", "Total inodes of the disk."),
    ("disk_free_inodes", "Free inodes of the disk."),
    ("data_directory_free_bytes", "Free space for small blocks, on a node with extra disks."),
    ("disks_failed", "Extra disks that are missing or have failed."),
    ("extra_disk_failed", "1 if an extra disk is missing or has failed."),
    ("extra_disk_capacity_bytes", "Size of an extra disk."),
    ("extra_disk_free_bytes", "Free space on an extra disk."),
    ("extra_disk_blocks", "Blocks on an extra disk."),
    ("drive_problems", "Drives of this node whose health needs attention."),
    ("drive_failing", "1 if a drive reports that it is failing."),
    ("drive_temperature_celsius", "The temperature of a drive at its last reading."),
    ("drive_reallocated_sectors", "Bad sectors that a drive has replaced."),
    ("drive_pending_sectors", "Sectors that a drive cannot read."),
    ("drive_media_errors_total", "Uncorrectable errors of a drive."),
    ("drive_wear_ratio", "The used part of an SSD's rated endurance."),
    ("drive_power_on_seconds_total", "The operating time of a drive."),
    ("block_files", "Blocks in files of their own."),
    ("block_packs", "Files with small blocks."),
    ("blocks_damaged", "Blocks that were found damaged."),
    ("blocks_to_copy", "The queue of copies for other nodes."),
    ("blocks_behind", "Blocks that are missing on a node."),
    ("shard_leader", "1 if this node leads the shard."),
    ("shard_term", "Raft's term of the shard; each election raises it."),
    ("leased_reads_total", "Reads that this node answered under a lease, without the leader."),
    ("service_leases", "Nodes that have a lease to run a placed service."),
    ("volume_write_bytes_per_second", "The mean write rate of a replicated volume in the last 30 s."),
    ("volume_flush_seconds", "The mean duration of a volume's flushes in the last 30 s."),
    ("volume_throttled", "1 if an application writes faster than its node can replicate."),
    ("findings", "Findings of `trousseau status`, by level."),
    ("offline", "Outages for users that `trousseau status` reports, by kind."),
    ("last_backup_timestamp_seconds", "The end of the last backup."),
    ("certificates", "Host certificates, including pending orders."),
    ("certificates_failing", "Certificates whose last order has failed."),
    ("certificates_first_end_timestamp_seconds", "The earliest expiry of a certificate."),
    ("certificates_next_try_timestamp_seconds", "The next retry of a failed order."),
    ("reachable", "1 if a member in another zone reached the host in the last ten minutes."),
];

type Label<'a> = (&'a str, &'a dyn Display);

/// The lines of each metric.
#[derive(Default)]
struct Samples(BTreeMap<String, Vec<String>>);

impl Samples {
    fn add(&mut self, name: &str, labels: &[Label], value: impl Display) {
        let labels = labels
            .iter()
            .map(|(name, value)| format!("{name}={:?}", value.to_string()));
        let labels = labels.collect::<Vec<_>>().join(",");
        let metric = name.strip_prefix(DURATION).map_or(name, |_| DURATION);
        let lines = self.0.entry(metric.into()).or_default();
        lines.push(format!("trousseau_{name}{{{labels}}} {value}"));
    }

    /// Adds a row of `metrics`, with the unit and the suffix that Prometheus expects.
    fn add_row(&mut self, row: &Value) -> Option<()> {
        let (of, value) = (row.get("of")?.as_str()?, row.get("value")?.as_f64()?);
        let (name, value) = match row.get("metric")?.as_str()? {
            "uptime_ms" => ("uptime_seconds", value / 1e3),
            "processor_ms" => ("processor_seconds_total", value / 1e3),
            "restarts" => ("restarts_total", value),
            "denied_system_calls" => ("denied_system_calls_total", value),
            "drive_media_errors" => ("drive_media_errors_total", value),
            "drive_wear_percent" => ("drive_wear_ratio", value / 100.0),
            "drive_power_on_hours" => ("drive_power_on_seconds_total", value * 3_600.0),
            name => (name, value),
        };
        self.add(name, &[("of", &of)], value);
        Some(())
    }

    fn add_requests(&mut self, service: &str, counts: &Counts) {
        let service_label: Label = ("of", &service);
        self.add("connections", &[service_label], counts.connections);
        for (operation, counts) in &counts.operations {
            let operation: Label = ("operation", operation);
            for (status, count) in &counts.statuses {
                let status: Label = ("status", status);
                self.add("requests_total", &[service_label, operation, status], count);
            }
            let (bucket_metric, mut cumulative) = (format!("{DURATION}_bucket"), 0);
            for (end_us, count) in DURATIONS_US.into_iter().zip(counts.durations) {
                cumulative += count;
                let seconds = end_us as f64 / 1e6;
                self.add(
                    &bucket_metric,
                    &[service_label, operation, ("le", &seconds)],
                    cumulative,
                );
            }
            let (all, labels): (u64, _) =
                (counts.statuses.values().sum(), &[service_label, operation]);
            self.add(
                &bucket_metric,
                &[service_label, operation, ("le", &"+Inf")],
                all,
            );
            let seconds = counts.duration_us as f64 / 1e6;
            self.add(&format!("{DURATION}_sum"), labels, seconds);
            self.add(&format!("{DURATION}_count"), labels, all);
            self.add("received_bytes_total", labels, counts.received_bytes);
            self.add("sent_bytes_total", labels, counts.sent_bytes);
        }
    }

    /// Adds the fields of `status --json`, so that both always agree.
    fn add_status(&mut self, status: &Value) {
        let list = |path| {
            let list = status.pointer(path).and_then(Value::as_array);
            list.into_iter().flatten()
        };
        // A node that does not know its cluster's state must not report zero findings.
        let is_unknown = status.pointer("/cluster/unknown").is_some();
        for level in [
            "note",
            "not known yet",
            "degraded",
            "at risk",
            "out of reach",
        ] {
            let findings = list("/findings").chain(list("/cluster/findings"));
            let count = findings
                .filter(|one| one.get("level").is_some_and(|own| own == level))
                .count();
            let count = count + usize::from(is_unknown && level == "degraded");
            self.add("findings", &[("level", &level)], count);
        }
        for kind in crate::outages::KINDS.into_iter().filter(|_| !is_unknown) {
            let outages =
                list("/offline").filter(|one| one.get("kind").is_some_and(|own| own == kind));
            self.add("offline", &[("kind", &kind)], outages.count());
        }
        for node in list("/cluster/nodes") {
            if let (Some(Value::String(name)), Some(Value::Number(behind))) =
                (node.get("node"), node.get("behind"))
            {
                self.add("blocks_behind", &[("node", name)], behind);
            }
        }
        for application in list("/applications") {
            self.add_volume(application);
        }
        for test in list("/public_hosts") {
            if let (Some(Value::String(host)), Some(Value::Bool(is_reachable))) =
                (test.get("host"), test.get("reachable"))
            {
                self.add("reachable", &[("host", host)], u8::from(*is_reachable));
            }
        }
        for field in [
            "last_backup_ms",
            "certificates",
            "certificates_failing",
            "certificates_first_end_ms",
            "certificates_next_try_ms",
        ] {
            let value = status.get(field).and_then(Value::as_u64);
            match (value, field.strip_suffix("_ms")) {
                (Some(at_ms), Some(name)) => {
                    self.add(&format!("{name}_timestamp_seconds"), &[], at_ms / 1_000)
                }
                (Some(count), None) => self.add(field, &[], count),
                (None, _) => {}
            }
        }
    }

    fn add_volume(&mut self, application: &Value) -> Option<()> {
        let (name, volume) = (
            application.get("name")?.as_str()?,
            application.get("volume")?,
        );
        let labels: &[Label] = &[("of", &name)];
        self.add(
            "volume_write_bytes_per_second",
            labels,
            volume.get("write_bytes_per_second")?.as_u64()?,
        );
        self.add(
            "volume_throttled",
            labels,
            u8::from(volume.get("throttled")?.as_bool()?),
        );
        self.add(
            "volume_flush_seconds",
            labels,
            volume.get("flush_us")?.as_f64()? / 1e6,
        );
        Some(())
    }

    fn into_lines(self) -> Vec<String> {
        let mut lines = Vec::new();
        for (name, samples) in self.0 {
            let kind = match name.as_str() {
                DURATION => "histogram",
                name if name.ends_with("_total") => "counter",
                _ => "gauge",
            };
            let about = METRICS.iter().find(|(known, _)| *known == name);
            lines.extend(about.map(|(_, about)| format!("# HELP trousseau_{name} {about}")));
            lines.push(format!("# TYPE trousseau_{name} {kind}"));
            lines.extend(samples);
        }
        lines
    }
}

/// `metrics --prometheus`.
pub(crate) async fn metrics(console: &ReadOnlyConsole) -> Result<Vec<String>, CommandError> {
    let (rows, counts, status, shards, leased_reads, schedule) = tokio::join!(
        disk::metric_rows(console),
        requests::counts(console),
        status::status(console, status::Freshness::Periodic),
        optional_with_timeout(METRICS_TIMEOUT, console.read(request::Shards)),
        optional_with_timeout(METRICS_TIMEOUT, console.read(request::CountLeasedReads)),
        optional_with_timeout(METRICS_TIMEOUT, console.read(request::Schedule)),
    );
    let mut samples = Samples::default();
    for row in rows? {
        samples.add_row(&row);
    }
    for (service, counts) in counts {
        samples.add_requests(service, &counts);
    }
    samples.add_status(&status?.into_json());
    for shard in shards.unwrap_or_default() {
        let labels: &[Label] = &[("shard", &shard.number)];
        samples.add("shard_leader", labels, u8::from(shard.leader));
        samples.add("shard_term", labels, shard.term);
    }
    if let Some(reads) = leased_reads {
        samples.add("leased_reads_total", &[], reads.count);
    }
    for (service, nodes) in schedule.unwrap_or_default().services {
        samples.add("service_leases", &[("of", &service)], nodes.len());
    }
    Ok(samples.into_lines())
}
