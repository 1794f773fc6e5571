//! `metrics --history`: requests, errors, latency, traffic and disk usage on this node over an
//! hour, a day and a month. Each period is a ring buffer in the `history` file; a step's timestamp
//! determines its slot.

use crate::{disk, requests};
use console::report::{Answer, Report};
use console::slots::Slots;
use console::{Console, optional_with_timeout};
use protocol::traffic::Counts;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::OnceLock;
use std::time::Duration;
use tokio::time::sleep;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(15);
/// The number of steps per period.
const STEPS: u64 = 120;
/// The periods, with the length of a step in milliseconds.
pub(crate) const PERIODS: [(&str, u64); 3] = [
    ("hour", 30_000),
    ("day", 12 * 60_000),
    ("month", 6 * 3_600_000),
];

type History = Slots<128>;
static HISTORY: OnceLock<History> = OnceLock::new();

/// Requests, 5xx responses, microseconds, received bytes, sent bytes.
type Sums = [u64; 5];

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct Step {
    /// Its start time, in milliseconds since 1970.
    at_ms: u64,
    sums: Sums,
    used_bytes: Option<u64>,
}

/// Sets the history file. Only the first call has an effect.
pub(crate) fn open(file: Option<OwnedFd>) {
    let _ = HISTORY.set(History::new(file));
}

/// Records samples forever.
pub(crate) async fn record(console: Rc<Console>) {
    let Some(history) = HISTORY.get() else { return };
    let recorded_until_ms = recorded_until_ms(history, runtime::unix_ms());
    let (mut last, mut has_failed) = (BTreeMap::new(), false);
    loop {
        let mut added = Sums::default();
        for (service, counts) in requests::counts(&console).await {
            let now = sums_of(&counts);
            let before = match last.insert(service, (counts.since_ms, now)) {
                Some((since_ms, before)) if since_ms == counts.since_ms => before,
                // These requests were already counted before the `console` service restarted.
                None if counts.since_ms < recorded_until_ms => now,
                _ => Sums::default(),
            };
            let increase = combine(now, before, u64::saturating_sub);
            added = combine(added, increase, u64::saturating_add);
        }
        let usage = optional_with_timeout(requests::METRICS_TIMEOUT, disk::usage(&console)).await;
        let used = usage.map(|usage| usage.capacity_bytes.saturating_sub(usage.free_bytes));
        let written = add(history, runtime::unix_ms(), added, used);
        if let (Err(error), false) = (&written, has_failed) {
            runtime::warn!("cannot write the metrics history: {error}");
        }
        has_failed = written.is_err();
        sleep(SAMPLE_INTERVAL).await;
    }
}

/// The latest time at which an earlier process may have taken a sample; 0 if none did recently.
fn recorded_until_ms(history: &History, now_ms: u64) -> u64 {
    let [(period, step_ms), ..] = PERIODS;
    let last = steps(history, period, now_ms).and_then(|mut steps| steps.pop());
    last.map_or(0, |step| now_ms.min(step.at_ms + step_ms))
}

fn sums_of(counts: &Counts) -> Sums {
    let mut sums = Sums::default();
    for (_, operation) in &counts.operations {
        let count_from = |status| {
            operation
                .statuses
                .range(status..)
                .map(|(_, count)| count)
                .sum()
        };
        let (received, sent) = (operation.received_bytes, operation.sent_bytes);
        let operation_sums = [
            count_from(0),
            count_from(500),
            operation.duration_us,
            received,
            sent,
        ];
        sums = combine(sums, operation_sums, u64::saturating_add);
    }
    sums
}

fn combine(mut sums: Sums, others: Sums, operator: fn(u64, u64) -> u64) -> Sums {
    for (sum, other) in sums.iter_mut().zip(others) {
        *sum = operator(*sum, other);
    }
    sums
}

fn add(history: &History, now_ms: u64, sums: Sums, used_bytes: Option<u64>) -> std::io::Result<()> {
    for (ring, (_, step_ms)) in (0..).zip(PERIODS) {
        let number = now_ms / step_ms;
        let (slot, at_ms) = (ring * STEPS + number % STEPS, number * step_ms);
        let before = history.read::<Step>(slot);
        let before = before.filter(|one| one.at_ms == at_ms).unwrap_or_default();
        let step = Step {
            at_ms,
            sums: combine(before.sums, sums, u64::saturating_add),
            used_bytes: used_bytes.or(before.used_bytes),
        };
        history.write(slot, &step)?;
    }
    Ok(())
}

/// The recorded steps of a period, oldest first; `None` for an unknown period.
fn steps(history: &History, period: &str, now_ms: u64) -> Option<Vec<Step>> {
    let (ring, (_, step_ms)) = (0..).zip(PERIODS).find(|(_, (name, _))| *name == period)?;
    let last = now_ms / step_ms;
    let read = |number: u64| {
        let step = history.read::<Step>(ring * STEPS + number % STEPS);
        step.filter(|step| step.at_ms == number * step_ms)
    };
    let first = last.saturating_sub(STEPS - 1);
    Some((first..=last).filter_map(read).collect())
}

/// `metrics --history`. `period` is one of [`PERIODS`].
pub(crate) fn show(period: &str) -> Answer {
    let found = HISTORY
        .get()
        .and_then(|history| steps(history, period, runtime::unix_ms()));
    let rows = found.into_iter().flatten().map(|step| {
        let [requests, errors, duration_us, received, sent] = step.sums;
        json!({
            "at_ms": step.at_ms, "requests": requests, "errors": errors,
            "mean_us": duration_us.checked_div(requests),
            "received_bytes": received, "sent_bytes": sent, "used_bytes": step.used_bytes,
        })
    });
    let columns = &[
        "at_ms",
        "requests",
        "errors",
        "mean_us",
        "received_bytes",
        "sent_bytes",
        "used_bytes",
    ];
    Ok(Report::Table(columns, rows.collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_of_a_service_that_started_after_the_last_sample_are_new() {
        let history = History::new(Some(tempfile::tempfile().unwrap().into()));
        assert_eq!(recorded_until_ms(&history, 100_000), 0);
        add(&history, 100_000, Sums::default(), None).unwrap();
        assert_eq!(recorded_until_ms(&history, 110_000), 110_000);
        assert_eq!(recorded_until_ms(&history, 500_000), 120_000);
    }

    #[test]
    fn each_period_sums_only_its_own_window() {
        let history = History::new(Some(tempfile::tempfile().unwrap().into()));
        let minutes = 3 * 24 * 60;
        for minute in 0..minutes {
            add(
                &history,
                minute * 60_000,
                [1, 0, u64::MAX, 0, 0],
                Some(minute),
            )
            .unwrap();
        }
        let requests = |period, minute: u64| -> u64 {
            let steps = steps(&history, period, minute * 60_000 - 1).unwrap();
            steps.iter().map(|step| step.sums[0]).sum()
        };
        assert_eq!(requests("hour", minutes), 60);
        assert_eq!(requests("day", minutes), 24 * 60);
        assert_eq!(requests("month", minutes), minutes);
        assert_eq!(requests("hour", minutes + 45), 15, "the node was off");
        assert_eq!(steps(&history, "year", 0), None);
    }
}
