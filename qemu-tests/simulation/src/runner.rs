//! Runs many seeds, each in a child process.

use crate::world::data_directory;
use std::collections::BTreeSet;
use std::ops::Range;
use std::process::{Command, ExitCode, Stdio};
use std::sync::Mutex;
use std::time::{Duration, Instant, SystemTime};

/// The number of seeds between two lines of progress.
const PROGRESS_INTERVAL: u64 = 500;
/// Makes malloc(3) use huge pages and keep all freed memory, which saves a seventh of the time. No
/// run depends on addresses, so a seed repeats without these settings.
const MALLOC_SETTINGS: [&str; 6] = [
    "glibc.malloc.hugetlb=1",
    "glibc.malloc.arena_max=1",
    "glibc.malloc.tcache_count=4000",
    "glibc.malloc.top_pad=0x1000000",
    "glibc.malloc.mmap_threshold=0x2000000",
    "glibc.malloc.trim_threshold=0x40000000",
];

/// An unbounded range of seeds that no earlier run has used.
pub fn new_seeds() -> Range<u64> {
    let since = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or_default()..u64::MAX
}

/// The results so far.
#[derive(Default)]
struct Tally {
    count: u64,
    simulated_seconds: u64,
    failed: BTreeSet<u64>,
}

/// Runs `seeds`, `jobs` at a time, and starts none after `duration`. Prints failures, the progress
/// and a summary.
pub fn run(seeds: Range<u64>, duration: Option<Duration>, jobs: usize) -> ExitCode {
    let (start, first) = (Instant::now(), seeds.start);
    let (seeds, tally) = (Mutex::new(seeds), Mutex::new(Tally::default()));
    let next = || {
        let has_time = duration.is_none_or(|duration| start.elapsed() < duration);
        seeds.lock().ok().filter(|_| has_time)?.next()
    };
    let work = || {
        while let Some(seed) = next() {
            let seconds = run_child(seed);
            let mut tally = tally.lock().expect("no runner thread panics");
            tally.count += 1;
            tally.simulated_seconds += seconds.unwrap_or(0);
            tally.failed.extend(seconds.is_none().then_some(seed));
            if tally.count.is_multiple_of(PROGRESS_INTERVAL) {
                let (count, failed) = (tally.count, tally.failed.len());
                let seconds = start.elapsed().as_secs();
                println!("progress: {count} seeds in {seconds} s, {failed} failed");
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(work);
        }
    });
    let tally = tally.into_inner().expect("no runner thread panics");
    let (count, hours) = (tally.count, tally.simulated_seconds as f64 / 3_600.0);
    let minutes = start.elapsed().as_secs_f64() / 60.0;
    println!(
        "{count} seeds from {first}, {hours:.1} simulated hours; per minute: {:.0} seeds, {:.1} hours",
        count as f64 / minutes,
        hours / minutes
    );
    if tally.failed.is_empty() {
        return ExitCode::SUCCESS;
    }
    let failed = Vec::from_iter(tally.failed);
    println!("{} failed: {failed:?}", failed.len());
    ExitCode::FAILURE
}

/// Returns the simulated seconds, or prints the failure in one piece and returns `None`.
fn run_child(seed: u64) -> Option<u64> {
    // Unlike the program's path, this remains valid if a build replaces the program.
    let mut command = Command::new("/proc/self/exe");
    command
        .args(["--seed", &seed.to_string()])
        .env("GLIBC_TUNABLES", MALLOC_SETTINGS.join(":"))
        .stdout(Stdio::piped());
    let child = command.spawn().expect("starting a child");
    let directory = data_directory(child.id());
    let output = child.wait_with_output().expect("waiting for a child");
    let mut text = String::from_utf8_lossy(&output.stdout).into_owned();
    if output.status.success() {
        let (before, _) = text.split_once(" s simulated")?;
        return before.rsplit(' ').next()?.parse().ok();
    }
    let _ = std::fs::remove_dir_all(directory);
    if !text.contains(&format!("seed {seed} FAILED: ")) {
        text = format!("seed {seed} FAILED: {}\n{text}", output.status);
    }
    if !text.contains("  repeat: ") {
        let program = std::env::current_exe().unwrap_or_default();
        text += &format!("  repeat: {} --seed {seed} --trace\n", program.display());
    }
    print!("{text}");
    None
}
