//! Runs fixed seeds, and checks that a seed repeats exactly.
#![allow(clippy::unwrap_used, reason = "tests: a panic is the failure")]

use std::process::Command;

/// The output of a successful run.
fn simulate(arguments: &[&str]) -> String {
    let output = Command::new(env!("CARGO_BIN_EXE_simulation"))
        .args(arguments)
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let last_lines = Vec::from_iter(text.lines().rev().take(60));
    assert!(
        output.status.success(),
        "{}",
        Vec::from_iter(last_lines.into_iter().rev()).join("\n")
    );
    text
}

#[test]
fn fixed_seeds_keep_all_invariants() {
    let summary = simulate(&["--seeds", "2..7", "--jobs", "1"]);
    assert!(summary.starts_with("5 seeds from 2"), "{summary}");
}

#[test]
fn absent_zone_returns_within_its_budget_of_bytes() {
    let trace = simulate(&["--seed", "24", "--trace"]);
    assert!(trace.contains("traffic of the return of a zone"));
}

#[test]
fn seed_repeats_exactly_and_other_seeds_differ() {
    let (first, second) = (
        simulate(&["--seed", "13", "--trace"]),
        simulate(&["--seed", "13", "--trace"]),
    );
    assert!(
        first.contains("peers call") && first.contains("fault "),
        "the seed needs peers and faults"
    );
    for (one, other) in first.lines().zip(second.lines()) {
        assert_eq!(one, other);
    }
    let hash = |output: &str| output.rsplit_once("trace ").unwrap().1.to_owned();
    assert_eq!(hash(&first), hash(&second));
    assert_eq!(
        hash(&first),
        hash(&simulate(&["--seed", "13"])),
        "printing changes the run"
    );
    assert_ne!(hash(&first), hash(&simulate(&["--seed", "3"])));
}

#[test]
fn every_kind_of_finding_about_the_store_has_a_rule() {
    let rules = include_str!("../src/status/findings.rs");
    let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR"));
    let safety = root.join("../../services/operator/store-commands/src/safety");
    let files = std::fs::read_dir(&safety).unwrap();
    let files = files.map(|entry| entry.unwrap().path());
    let mut count = 0;
    for file in files.chain([safety.with_extension("rs")]) {
        if file.is_file() && !file.ends_with("tests.rs") {
            let source = std::fs::read_to_string(&file).unwrap();
            for rest in source.split("Kind::new(\"").skip(1) {
                let (kind, _) = rest.split_once('"').unwrap();
                assert!(rules.contains(&format!("\"{kind}\"")), "no rule for {kind}");
                count += 1;
            }
        }
    }
    assert!(count > 20, "found only {count} findings");
}
