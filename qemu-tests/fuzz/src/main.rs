//! The libFuzzer binary: `TARGET=name fuzz CORPUS… [-flags]`; with `SEEDS=directory` it writes the
//! target's seeds there and exits.
//!
//! The target is selected by an environment variable because libFuzzer owns the command line.
#![no_main]

use fuzz::{TARGETS, Target};
use libfuzzer_sys::fuzz_target;
use std::path::Path;
use std::sync::OnceLock;

static CHOSEN: OnceLock<Target> = OnceLock::new();

fuzz_target!(init: choose(), |bytes: &[u8]| {
    if let Some(target) = CHOSEN.get() {
        (target.run)(bytes);
    }
});

/// Selects the target before the first input. Exits if there is none, or after writing the seeds.
fn choose() {
    let name = std::env::var("TARGET").unwrap_or_default();
    let Some(target) = TARGETS.into_iter().find(|target| target.name == name) else {
        let known: Vec<&str> = TARGETS.iter().map(|target| target.name).collect();
        eprintln!("TARGET must be one of {}", known.join(", "));
        std::process::exit(2);
    };
    if let Some(directory) = std::env::var_os("SEEDS") {
        let seeds = (target.seeds)();
        for (number, seed) in seeds.iter().enumerate() {
            if let Err(error) = std::fs::write(Path::new(&directory).join(number.to_string()), seed)
            {
                eprintln!("{}: {error}", directory.display());
                std::process::exit(1);
            }
        }
        std::process::exit(0);
    }
    // libfuzzer-sys has already set a panic hook that aborts, so only the target must be stored.
    let _ = CHOSEN.set(target);
}
