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

use error::Error;
use options::{Mode, Options, Subject};
use std::process::ExitCode;

fn main() -> ExitCode {
    let options = match Options::parse(std::env::args().skip(1)) {
        Ok(Some(options)) => options,
        Ok(None) => {
            println!("{}", options::HELP);
            return ExitCode::SUCCESS;
        }
        Err(error) => {
            eprintln!("benches: {error}\n\n{}", options::HELP);
            return ExitCode::from(2);
        }
    };
    match run(&options) {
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
    if let (Mode::Geo, Subject::Binary(binary)) = (options.mode, &options.subject) {
        println!("{}", geo::run(options, binary)?);
        return Ok(());
    }
    let mut node = node::Node::start_or_attach(options)?;
    let special = match options.mode {
        // Measured above.
        Mode::Operations | Mode::Geo => None,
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
