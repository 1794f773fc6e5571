//! Runs many seeds, each in a child process.

use crate::world::data_directory;
use std::ops::Range;
use std::process::{Command, ExitCode, Stdio};
use std::sync::Mutex;
use std::time::{Duration, Instant, SystemTime};

/// An unbounded range of seeds that no earlier run has used.
pub fn new_seeds() -> Range<u64> {
    let since = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or_default()..u64::MAX
}

/// Runs `seeds`, `jobs` at a time, and starts none after `duration`. Prints failures and a summary.
pub fn run(seeds: Range<u64>, duration: Option<Duration>, jobs: usize) -> ExitCode {
    let (start, first) = (Instant::now(), seeds.start);
    let seeds = Mutex::new(seeds);
    let next = || {
        let has_time = duration.is_none_or(|duration| start.elapsed() < duration);
        seeds.lock().ok().filter(|_| has_time)?.next()
    };
    let work = || Vec::from_iter(std::iter::from_fn(next).map(|seed| (seed, run_child(seed))));
    let mut results: Vec<(u64, Option<u64>)> = std::thread::scope(|scope| {
        let threads = Vec::from_iter((0..jobs).map(|_| scope.spawn(work)));
        let results = threads
            .into_iter()
            .map(|thread| thread.join().expect("a runner thread"));
        results.flatten().collect()
    });
    results.sort_unstable();
    let failed = results.iter().filter(|(_, seconds)| seconds.is_none());
    let failed = Vec::from_iter(failed.map(|(seed, _)| *seed));
    let seconds: u64 = results.iter().filter_map(|(_, seconds)| *seconds).sum();
    let (count, hours) = (results.len(), seconds as f64 / 3_600.0);
    let minutes = start.elapsed().as_secs_f64() / 60.0;
    println!(
        "{count} seeds from {first}, {hours:.1} simulated hours; per minute: {:.0} seeds, {:.1} hours",
        count as f64 / minutes,
        hours / minutes
    );
    if failed.is_empty() {
        return ExitCode::SUCCESS;
    }
    println!("{} failed: {failed:?}", failed.len());
    ExitCode::FAILURE
}

/// Returns the simulated seconds, or prints the failure and returns `None`.
fn run_child(seed: u64) -> Option<u64> {
    let program = std::env::current_exe().expect("the path of this program");
    let mut command = Command::new(&program);
    command
        .args(["--seed", &seed.to_string()])
        .stdout(Stdio::piped());
    let child = command.spawn().expect("starting a child");
    let directory = data_directory(child.id());
    let output = child.wait_with_output().expect("waiting for a child");
    let text = String::from_utf8_lossy(&output.stdout);
    if output.status.success() {
        let (before, _) = text.split_once(" s simulated")?;
        return before.rsplit(' ').next()?.parse().ok();
    }
    print!("{text}");
    if output.status.code().is_none() {
        let _ = std::fs::remove_dir_all(directory);
        println!("seed {seed} FAILED: {}", output.status);
        println!("  repeat: {} --seed {seed} --trace", program.display());
    }
    None
}
