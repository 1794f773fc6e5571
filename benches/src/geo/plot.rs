//! The plot: for each operation and client location, a bar for the mean and a line from
//! minimum to maximum.

use super::latency::Latencies;
use super::report::{ROUND_TRIP_MS, Spread, spread};
use std::fmt::Write;

/// Lengths in SVG units.
const WIDTH: f64 = 860.0;
const LEFT: f64 = 210.0;
const RIGHT: f64 = 30.0;
const TOP: f64 = 56.0;
const BAR: f64 = 14.0;
const GROUP: f64 = 2.0 * BAR + 16.0;
const LEADER_ZONE: &str = "#2b6f77";
const OTHER_ZONE: &str = "#c9822b";

/// The plot as SVG 1.1.
pub(crate) fn svg(latencies: &Latencies) -> String {
    let longest = latencies.series.iter();
    let longest = longest.flat_map(|series| series.leader_zone.iter().chain(&series.other_zone));
    let longest = longest.copied().fold(3.0 * ROUND_TRIP_MS, f64::max);
    let scale = (WIDTH - LEFT - RIGHT) / longest;
    let bottom = TOP + latencies.series.len() as f64 * GROUP;
    let height = bottom + 34.0;
    let mut out = String::new();
    // Writing to a string cannot fail.
    let _ = writeln!(
        out,
        r#"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {height}" font-family="sans-serif" font-size="12">
<rect width="{WIDTH}" height="{height}" fill="white"/>
<text x="{LEFT}" y="18" font-size="14">Latency in milliseconds: mean, minimum and maximum</text>"#
    );
    for (x, colour, text) in [
        (LEFT, LEADER_ZONE, "in the zone of the shard's leader"),
        (LEFT + 240.0, OTHER_ZONE, "in another zone"),
    ] {
        let _ = writeln!(
            out,
            r#"<rect x="{x}" y="28" width="12" height="12" fill="{colour}"/><text x="{}" y="38">{text}</text>"#,
            x + 18.0
        );
    }
    grid(&mut out, longest, scale, bottom);
    for (at, series) in latencies.series.iter().enumerate() {
        let y = TOP + at as f64 * GROUP + 8.0;
        let _ = writeln!(
            out,
            r#"<text x="{}" y="{}" text-anchor="end">{}</text>"#,
            LEFT - 8.0,
            y + BAR + 4.0,
            series.operation.name
        );
        bar(&mut out, &series.leader_zone, y, scale, LEADER_ZONE);
        bar(&mut out, &series.other_zone, y + BAR, scale, OTHER_ZONE);
    }
    out.push_str("</svg>\n");
    out
}

/// Draws a grid line at each multiple of the round-trip time.
fn grid(out: &mut String, longest: f64, scale: f64, bottom: f64) {
    let mut trips = 0.0;
    while trips * ROUND_TRIP_MS <= longest {
        let x = LEFT + trips * ROUND_TRIP_MS * scale;
        let _ = writeln!(
            out,
            r##"<line x1="{x:.1}" y1="{TOP}" x2="{x:.1}" y2="{bottom}" stroke="#bbb"/><text x="{x:.1}" y="{}" text-anchor="middle">{trips} RTT</text>"##,
            bottom + 18.0
        );
        trips += 1.0;
    }
}

fn bar(out: &mut String, values: &[f64], y: f64, scale: f64, colour: &str) {
    let Some(Spread { mean, min, max }) = spread(values) else {
        return;
    };
    let middle = y + BAR / 2.0;
    let (from, to) = (LEFT + min * scale, LEFT + max * scale);
    let _ = writeln!(
        out,
        r##"<rect x="{LEFT}" y="{y}" width="{:.1}" height="{}" fill="{colour}"/><line x1="{from:.1}" y1="{middle}" x2="{to:.1}" y2="{middle}" stroke="#222"/><text x="{:.1}" y="{}" font-size="10">{mean:.0}</text>"##,
        (mean * scale).max(1.0),
        BAR - 2.0,
        to + 4.0,
        middle + 3.0
    );
}
