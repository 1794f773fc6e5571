//! benches: measures the cost of S3 operations from outside: CPU time, memory and latency of a
//! whole node or cluster.
//!
//! Starts `trousseau up` on a new directory (or uses a running server), sends signed requests over
//! loopback, and sums the CPU time of all processes of the node. See `--help`.

#![deny(unsafe_code)]
#![allow(
    clippy::print_stdout,
    reason = "a program that prints its measurements"
)]

mod client;
mod cluster;
mod comparison;
mod connections;
mod error;
mod functions;
mod geo;
mod load;
mod lower_bounds;
mod nginx;
mod node;
mod objects;
mod options;
mod other_servers;
mod process_tree;
mod report;
mod sites;
mod threads;
mod tls;
mod visitors;

use clap::Parser;
use cluster::Cluster;
use error::Error;
use load::Server;
use options::{Mode, Options};
use std::path::Path;
use std::process::ExitCode;

fn main() -> ExitCode {
    match run(&Options::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("benches: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Measures, prints the report, and stops what it started.
fn run(options: &Options) -> Result<(), Error> {
    let report = match (options.mode(), &options.binary) {
        (Mode::Geo, Some(binary)) => geo::run(options, binary),
        (Mode::Growth(objects), Some(binary)) => geo::growth::run(options, binary, objects),
        (Mode::Volumes, Some(binary)) => geo::volumes::run(options, binary),
        (Mode::Operations, Some(binary)) if options.node_count() > 1 => on_cluster(options, binary),
        _ => return on_node(options),
    };
    println!("{}", report?);
    Ok(())
}

fn on_cluster(options: &Options, binary: &Path) -> Result<String, Error> {
    if options.node_count() < 3 {
        return Err(Error::Node("three copies need at least 3 nodes".to_owned()));
    }
    let cluster = Cluster::start(None, &options.node_zones(), binary, &options.data)?;
    operations(options, cluster.server())
}

/// Starts a node or connects to a running one.
fn on_node(options: &Options) -> Result<(), Error> {
    let mut node = node::Node::start_or_attach(options)?;
    let report = match options.mode() {
        Mode::Objects(count) => objects::run(options, &mut node, count),
        Mode::Connections { idle, slow } => connections::run(&node, idle, slow),
        Mode::Functions(nodes) => functions::run(&node, nodes),
        Mode::LowerBounds => operations(options, node.server())
            .and_then(|table| Ok(format!("{table}\n{}", lower_bounds::run(options, &node)?))),
        Mode::Visitors(count) => visitors::run(options, &mut node, count),
        // The last three require --binary, so `run` handles them.
        Mode::Operations | Mode::Geo | Mode::Growth(_) | Mode::Volumes => {
            operations(options, node.server())
        }
    };
    let stopped = node.stop();
    println!("{}", report?);
    // The measurements are printed even if the node then fails to stop.
    stopped
}

/// Measures the cost of each operation, and returns the report.
fn operations(options: &Options, server: Server) -> Result<String, Error> {
    let others = other_servers::start_all(options)?;
    if !others.is_empty() {
        return comparison::run(options, server, &others);
    }
    let measured = load::run(options, &[server])?.pop().unwrap_or_default();
    Ok(match options.json {
        true => report::json(options, &measured).to_string(),
        false => report::markdown(options, &measured),
    })
}
