//! The report as Markdown tables and as JSON.

use super::bandwidth::{Transfer, UPLINK_BITS_PER_S};
use super::latency::{Latencies, Operation};
use super::zones::{DELAY_MS, JITTER_MS};
use super::{NODE_ZONES, ZONES};
use crate::cluster::zone_name;
use serde_json::{Value, json};
use std::fmt::Write;
use std::path::Path;

/// The nominal round trip between zones, in milliseconds.
pub(super) const ROUND_TRIP_MS: f64 = (2 * DELAY_MS) as f64;
const MIB: f64 = 1_048_576.0;

/// Mean, minimum and maximum.
pub(super) struct Spread {
    pub(super) mean: f64,
    pub(super) min: f64,
    pub(super) max: f64,
}

/// Returns `None` if `values` is empty.
pub(super) fn spread(values: &[f64]) -> Option<Spread> {
    let min = values.iter().copied().reduce(f64::min)?;
    let max = values.iter().copied().reduce(f64::max)?;
    let mean = values.iter().sum::<f64>() / values.len() as f64;
    Some(Spread { mean, min, max })
}

/// Whether a number of round trips meets a goal. A quarter of a round trip is allowed for jitter,
/// and for the machine's own processing time, which does not depend on the distance.
fn meets(trips: f64, goal: u32) -> bool {
    trips <= f64::from(goal) + 0.25
}

pub(crate) fn markdown(latencies: &Latencies, transfers: &[Transfer], plot: &Path) -> String {
    let mut out = String::new();
    // Writing to a string cannot fail.
    let _ = writeln!(
        out,
        "{} nodes in {ZONES} zones, {ROUND_TRIP_MS} ± {} ms between them. The bucket is in shard {}.",
        NODE_ZONES.len(),
        2 * JITTER_MS,
        latencies.shard
    );
    for placement in &latencies.placements {
        let _ = writeln!(out, "- {placement}");
    }
    out.push_str("\n| operation | from | mean ms | min | max | in round trips | goal |\n");
    out.push_str("|---|---|---:|---:|---:|---:|---:|\n");
    let round_trip = spread(&latencies.round_trip).map_or(ROUND_TRIP_MS, |spread| spread.mean);
    let echo = ("echo of one byte to another zone", "");
    row(&mut out, echo, &latencies.round_trip, round_trip, None);
    for series in &latencies.series {
        let Operation {
            name,
            goal_leader_zone,
            goal_other_zone,
            ..
        } = series.operation;
        row(
            &mut out,
            (name, "leader's zone"),
            &series.leader_zone,
            round_trip,
            *goal_leader_zone,
        );
        row(
            &mut out,
            (name, "other zone"),
            &series.other_zone,
            round_trip,
            *goal_other_zone,
        );
    }
    let _ = writeln!(out, "\nPlot: {}\n", plot.display());
    bandwidth(&mut out, transfers);
    out
}

/// `round_trip` is the measured round trip of the same run.
fn row(
    out: &mut String,
    (name, from): (&str, &str),
    values: &[f64],
    round_trip: f64,
    goal: Option<u32>,
) {
    let Some(Spread { mean, min, max }) = spread(values) else {
        return;
    };
    let trips = mean / round_trip;
    let goal = goal.map_or("–".to_owned(), |goal| {
        let mark = if meets(trips, goal) { "" } else { " missed" };
        format!("{goal}{mark}")
    });
    let _ = writeln!(
        out,
        "| {name} | {from} | {mean:.1} | {min:.1} | {max:.1} | {trips:.2} | {goal} |"
    );
}

fn bandwidth(out: &mut String, transfers: &[Transfer]) {
    let rate = UPLINK_BITS_PER_S / 1_000_000;
    let _ = writeln!(out, "One object, and {rate} Mbit/s out of each zone:\n");
    out.push_str("| | response after s | all copies sent after s | minimum for one uplink, s | sent MiB | of which needed | packets lost |\n");
    out.push_str("|---|---:|---:|---:|---|---:|---:|\n");
    for transfer in transfers {
        let sent = transfer.sent.iter().enumerate();
        let sent: Vec<String> = sent
            .map(|(zone, bytes)| format!("{} {:.1}", zone_name(zone), *bytes as f64 / MIB))
            .collect();
        let _ = writeln!(
            out,
            "| {} | {:.1} | {:.1} | {:.1} | {} | {:.0} | {} |",
            transfer.what,
            transfer.latency.as_secs_f64(),
            transfer.completion.as_secs_f64(),
            transfer.ideal().as_secs_f64(),
            sent.join(", "),
            transfer.needed_bytes as f64 / MIB,
            transfer.dropped,
        );
    }
}

/// All measurements as JSON.
pub(crate) fn json(latencies: &Latencies, transfers: &[Transfer]) -> Value {
    let series = latencies.series.iter().map(|series| {
        json!({
            "operation": series.operation.name,
            "beside_ms": series.leader_zone, "elsewhere_ms": series.other_zone,
            "goal_beside": series.operation.goal_leader_zone, "goal_elsewhere": series.operation.goal_other_zone,
        })
    });
    let transfers = transfers.iter().map(|transfer| {
        json!({
            "what": transfer.what, "answered_s": transfer.latency.as_secs_f64(), "over_s": transfer.completion.as_secs_f64(),
            "ideal_s": transfer.ideal().as_secs_f64(), "sent_bytes": transfer.sent, "needed_bytes": transfer.needed_bytes,
            "lost_packets": transfer.dropped,
        })
    });
    json!({
        "round_trip_ms": latencies.round_trip, "shard": latencies.shard, "scenes": latencies.placements,
        "operations": series.collect::<Vec<_>>(), "bandwidth": transfers.collect::<Vec<_>>(),
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test that fails may panic")]
    use super::*;

    #[test]
    fn goals_are_whole_round_trips() {
        let Spread { mean, min, max } = spread(&[100.0, 80.0, 120.0]).unwrap();
        assert_eq!((mean, min, max), (100.0, 80.0, 120.0));
        assert!(spread(&[]).is_none());
        assert!(meets(0.03, 0) && meets(1.2, 1) && !meets(1.2, 0) && !meets(2.4, 2));
    }
}
