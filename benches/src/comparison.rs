//! `--garage`: benchmarks the node and Garage alternately, with few and with many connections.

use crate::error::Error;
use crate::garage::Garage;
use crate::load::{self, Case, Measurements};
use crate::node::Node;
use crate::options::Options;
use crate::report::{cell, machine, median, mib, quantile_us, totals};
use std::path::Path;

const CONNECTIONS: [usize; 3] = [1, 16, 32];

/// Returns a table in which each cell has the node's value and Garage's value.
pub(crate) fn run(options: &Options, node: &Node, program: &Path) -> Result<String, Error> {
    let mut rows = Vec::new();
    let mut memory = String::new();
    for connections in CONNECTIONS {
        let options = Options {
            connections,
            // A single connection is slow, because it waits for each response.
            scale: options.scale * if connections == 1 { 0.2 } else { 1.0 },
            ..options.clone()
        };
        // Start a new Garage each time, so that its deferred work does not slow the node down.
        let garage = Garage::start(program, &options.data)?;
        let [own, peer] = load::run(&options, [node.server(), (&garage.target, garage.pid())])?;
        let pairs = own.cases.iter().zip(&peer.cases);
        rows.extend(
            pairs
                .map(|(own, peer)| row(connections, own, peer))
                .enumerate(),
        );
        let after = |measured: &Measurements| mib(totals(&measured.memory_after).1);
        memory += &format!(
            "| memory afterwards, MiB | {connections} | {:.0} / {:.0} | | | | |\n",
            after(&own),
            after(&peer)
        );
    }
    rows.sort_by_key(|(case, _)| *case);
    let rows: String = rows.into_iter().map(|(_, row)| row).collect();
    Ok(format!(
        "{}; {} passes, {} payload. Trousseau / Garage:\n\n\
         | operation | connections | CPU µs | ratio | p50 ms | p99 ms | per second |\n\
         |---|---:|---:|---:|---:|---:|---:|\n{rows}{memory}",
        machine(),
        options.passes,
        options.payload.name(),
    ))
}

fn row(connections: usize, own: &Case, peer: &Case) -> String {
    let both =
        |value: fn(&Case) -> Option<f64>| format!("{} / {}", cell(value(own)), cell(value(peer)));
    let ratio = median(&peer.cpu_us).zip(median(&own.cpu_us));
    format!(
        "| {} | {connections} | {} | {} | {} | {} | {} |\n",
        own.name,
        both(|case| median(&case.cpu_us)),
        cell(ratio.map(|(peer, own)| peer / own)),
        both(|case| Some(quantile_us(&case.latency_ns, 500)? / 1e3)),
        both(|case| Some(quantile_us(&case.latency_ns, 990)? / 1e3)),
        both(|case| median(&case.rate)),
    )
}
