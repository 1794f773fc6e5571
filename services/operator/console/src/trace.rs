//! `trace SERVICE`: counts the calls, descriptors and denied system calls of a service for some
//! seconds.

use crate::console::Console;
use crate::report::{Answer, CommandError, Report};
use protocol::inspect::{InspectAnswer, InspectCall};
use protocol::trace::{TRACE_MS_MAX, Trace};
use serde_json::{Value, json};
use std::time::Duration;

/// How often the supervisor is asked whether the trace is complete.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How far a trace may overrun its requested duration. A trace begins and ends with a heartbeat of
/// the service; after this time the incomplete trace is shown.
const OVERTIME_MAX: Duration = Duration::from_secs(5);

#[derive(clap::Args)]
pub(crate) struct Options {
    /// The service.
    service: String,
    /// For how long; at most 60.
    #[arg(long, value_name = "N", default_value = "5", value_parser = command_syntax::number(1..=TRACE_MS_MAX / 1_000))]
    seconds: u64,
}

/// `trace`.
pub(crate) async fn trace(console: &Console, options: Options) -> Answer {
    let service = console.grants().policy.full_name(&options.service);
    let (service, seconds) = (service.as_str(), options.seconds);
    let supervisor = console.supervisor_of(service).await?;
    let begin = InspectCall::Trace {
        service: service.into(),
        for_ms: seconds * 1_000,
    };
    console.inspect(supervisor, begin).await?;
    let until = tokio::time::Instant::now() + Duration::from_secs(seconds);
    tokio::time::sleep_until(until).await;
    loop {
        let service = service.into();
        let call = InspectCall::Traced { service };
        let InspectAnswer::Traced(trace) = console.inspect(supervisor, call).await? else {
            return Err(CommandError::Mismatch("a supervisor"));
        };
        if trace.over || tokio::time::Instant::now() > until + OVERTIME_MAX {
            return Ok(Report::Page(page(&trace), document(&trace)));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn rows(trace: &Trace) -> Vec<Value> {
    let row = |row: &protocol::trace::Row| {
        json!({
            "side": row.side.as_str(), "conversation": row.conversation, "call": row.call, "count": row.count,
            "mean_us": row.total_us.checked_div(row.count), "longest_us": row.longest_us,
            "descriptors_received": row.received, "descriptors_given": row.given,
        })
    };
    let mut rows: Vec<&protocol::trace::Row> = trace.rows.iter().collect();
    rows.sort_by_key(|row| (row.side, std::cmp::Reverse(row.count)));
    rows.into_iter().map(row).collect()
}

fn denied(trace: &Trace) -> Vec<Value> {
    let denied = trace.denied.iter();
    denied
        .map(|(call, count)| json!({"system_call": call, "count": count}))
        .collect()
}

fn document(trace: &Trace) -> Value {
    json!({
        "covered_ms": trace.covered_ms, "calls": rows(trace), "denied": denied(trace), "ended": trace.ended,
    })
}

/// The text output, in three parts. Empty parts are shown, too, because "none" is a result here.
fn page(trace: &Trace) -> Vec<Report> {
    let columns = &[
        "side",
        "conversation",
        "call",
        "count",
        "mean_us",
        "longest_us",
        "descriptors_received",
        "descriptors_given",
    ];
    let seconds = format!("{:.1} s", trace.covered_ms as f64 / 1_000.0);
    let line = |(call, count): &(String, u32)| format!("denied system call {call}: {count}");
    let mut lines: Vec<String> = trace.denied.iter().map(line).collect();
    if lines.is_empty() {
        lines.push("denied system calls: none".into());
    }
    lines.extend(trace.ended.iter().map(|why| format!("ended: {why}")));
    let calls = match trace.rows.is_empty() {
        true => Report::Lines(vec![format!("no calls in {seconds}")]),
        false => Report::Table(columns, rows(trace)),
    };
    let covered = Report::Lines(vec![format!("traced for {seconds}")]);
    vec![covered, calls, Report::Lines(lines)]
}
