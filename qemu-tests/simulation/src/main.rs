//! The command line of the simulation.

use clap::Parser;
use simulation::{runner, scenario, world};
use std::num::NonZeroUsize;
use std::ops::Range;
use std::process::ExitCode;
use std::time::Duration;

/// Simulates a cluster with faults, and checks its invariants.
#[derive(Parser)]
#[command(group = clap::ArgGroup::new("which").required(true))]
struct Options {
    /// Run this seed.
    #[arg(long, group = "which", value_name = "N")]
    seed: Option<u64>,
    /// Print all events, log lines and messages between nodes.
    #[arg(long, conflicts_with_all = ["seeds", "duration"])]
    trace: bool,
    /// Run the seeds from A up to, but not including, B.
    #[arg(long, group = "which", value_name = "A..B", value_parser = parse_range)]
    seeds: Option<Range<u64>>,
    /// Run new seeds for this long: 10m or 8h.
    #[arg(long = "for", group = "which", value_name = "TIME", value_parser = parse_duration)]
    duration: Option<Duration>,
    /// The number of seeds that run at a time [default: the number of cores].
    #[arg(long, conflicts_with = "seed", value_name = "N")]
    jobs: Option<NonZeroUsize>,
}

fn parse_range(text: &str) -> Result<Range<u64>, &'static str> {
    let bounds = text.split_once("..");
    let range = bounds.and_then(|(from, to)| Some(from.parse().ok()?..to.parse().ok()?));
    range
        .filter(|range| !range.is_empty())
        .ok_or("expected a range such as 0..100")
}

fn parse_duration(text: &str) -> Result<Duration, &'static str> {
    let duration = protocol::units::duration_ms(text).map(Duration::from_millis);
    duration.ok_or("expected a time such as 10m or 8h")
}

fn main() -> ExitCode {
    let options = Options::parse();
    world::remove_abandoned_data();
    if let Some(seed) = options.seed {
        scenario::run(seed, options.trace);
    }
    let cores = std::thread::available_parallelism().ok();
    let jobs = options.jobs.or(cores).map_or(1, NonZeroUsize::get);
    let seeds = options.seeds.unwrap_or_else(runner::new_seeds);
    runner::run(seeds, options.duration, jobs)
}
