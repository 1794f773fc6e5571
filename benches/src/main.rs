//! benches: measures the cost of S3 operations from outside: CPU time, memory and latency of a
//! whole node.
//!
//! Starts `trousseau up` on a new directory (or uses a running server), sends signed requests over
//! loopback, and sums the CPU time of all processes of the node. See `--help`.

#![deny(unsafe_code)]
#![allow(
    clippy::print_stdout,
    reason = "a program that prints its measurements"
)]

mod client;
mod comparison;
mod connections;
mod error;
mod functions;
mod garage;
mod geo;
mod load;
mod lower_bounds;
mod nginx;
mod node;
mod objects;
mod options;
mod process_tree;
mod report;
mod sites;
mod threads;
mod tls;
mod visitors;

use clap::Parser;
use error::Error;
use options::{Mode, Options};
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

/// Starts the node or connects to a running one, measures, prints the report, and stops what it
/// started.
fn run(options: &Options) -> Result<(), Error> {
    if let (mode @ (Mode::Geo | Mode::Volumes), Some(binary)) = (options.mode(), &options.binary) {
        let run = if mode == Mode::Geo {
            geo::run
        } else {
            geo::volumes::run
        };
        println!("{}", run(options, binary)?);
        return Ok(());
    }
    let mut node = node::Node::start_or_attach(options)?;
    let special = match options.mode() {
        // Measured above.
        Mode::Operations | Mode::Geo | Mode::Volumes => None,
        Mode::Objects(count) => Some(objects::run(options, &mut node, count)),
        Mode::Connections { idle, slow } => Some(connections::run(&node, idle, slow)),
        Mode::Functions(nodes) => Some(functions::run(&node, nodes)),
        Mode::LowerBounds => Some(lower_bounds::run(options, &node)),
        Mode::Visitors(count) => Some(visitors::run(options, &mut node, count)),
    };
    if let Some(report) = special {
        let stopped = node.stop();
        println!("{}", report?);
        return stopped;
    }
    let measured = load::run(options, [node.server()]);
    let stopped = node.stop();
    let [measured] = measured?;
    if options.json {
        println!("{}", report::json(options, &measured));
    } else {
        println!("{}", report::markdown(options, &measured));
    }
    // The measurements are printed even if the node then fails to stop.
    stopped
}
