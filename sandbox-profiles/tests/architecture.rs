//! The profiles can be translated for aarch64, and a translated rule allows no more than its
//! original. These tests run on either architecture.

#![allow(clippy::unwrap_used, clippy::panic, reason = "a failed test may panic")]

// The build script's own modules.
#[allow(dead_code, reason = "the test needs the translation only")]
#[path = "../build/architecture.rs"]
mod architecture;
#[allow(dead_code, reason = "the test needs the translation only")]
#[path = "../build/format.rs"]
mod format;

use architecture::Architecture::{self, Aarch64, X86_64};
use format::{Names, Profile, Rule};
use std::fs;
use std::path::Path;

const HERE: &str = env!("CARGO_MANIFEST_DIR");

fn table(file: &str) -> Names {
    Names::read(&Path::new(HERE).join(file)).unwrap()
}

fn read(path: &Path, architecture: Architecture) -> Result<Profile, String> {
    let (calls, operations) = (table(X86_64.table()), table("syscalls/io_uring.txt"));
    let profile = Profile::read(path, &Path::new(HERE).join("includes"), &calls, &operations);
    architecture.translate(profile.unwrap(), &table(architecture.table()))
}

/// `CALL`, or `CALL INDEX=VALUE`, as JSON.
fn rule(text: &str) -> serde_json::Value {
    let mut words = text.split([' ', '=']);
    let call = words.next().unwrap();
    let numbers: Vec<u64> = words.map(|word| word.parse().unwrap()).collect();
    let condition = |[index, val]: &[u64; 2]| serde_json::json!({"index": index, "type": "dword", "op": "eq", "val": val, "comment": "given"});
    let args: Vec<_> = numbers.as_chunks().0.iter().map(condition).collect();
    serde_json::json!({"syscall": call, "args": args, "comment": "somebody calls it"})
}

/// The translated `allow` rules, without the two that every profile needs.
fn translate(
    architecture: Architecture,
    allow: &[&str],
    tolerate: &[&str],
) -> Result<Vec<String>, String> {
    let allow = ["sendmsg", "exit_group"].iter().chain(allow);
    let profile = serde_json::json!({
        "about": "a profile for a test",
        "default": "notify",
        "allow": Vec::from_iter(allow.copied().map(rule)),
        "tolerate": Vec::from_iter(tolerate.iter().copied().map(rule)),
    });
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, profile.to_string()).unwrap();
    let describe = |rule: &Rule| {
        let conditions = rule
            .args
            .iter()
            .map(|one| format!(" {}:{}", one.index, one.comment));
        rule.syscall.clone() + &String::from_iter(conditions)
    };
    let profile = read(file.path(), architecture)?;
    Ok(profile.allow.iter().skip(2).map(describe).collect())
}

#[track_caller]
fn check(allow: &[&str], expected: &[&str]) {
    assert_eq!(translate(Aarch64, allow, &[]).unwrap(), expected);
}

#[track_caller]
fn check_refusal(allow: &[&str], tolerate: &[&str], expected: &str) {
    let error = translate(Aarch64, allow, tolerate).unwrap_err();
    assert!(error.contains(expected), "{error}");
}

#[test]
fn every_profile_has_a_translation() {
    let calls = table(Aarch64.table());
    let paths = fs::read_dir(HERE)
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let paths: Vec<_> = paths
        .filter(|path| path.extension().is_some_and(|end| end == "json"))
        .collect();
    assert_eq!(paths.len(), sandbox_profiles::profiles().count());
    for path in paths {
        let profile = read(&path, Aarch64).unwrap();
        for rule in [profile.allow, profile.tolerate, profile.start].concat() {
            calls.number(&rule.syscall).unwrap();
        }
    }
}

#[test]
fn successor_is_limited_to_what_the_original_does() {
    check(&["unlink"], &["unlinkat 0:AT_FDCWD 2:no flags"]);
    check(&["rename"], &["renameat 0:AT_FDCWD 2:AT_FDCWD"]);
    check(&["fork"], &["clone 0:SIGCHLD"]);
    check(&["arch_prctl", "read"], &["read"]);
}

#[test]
fn conditions_move_with_their_arguments() {
    check(&["mkdir 1=448"], &["mkdirat 0:AT_FDCWD 2:given"]);
    check_refusal(&["poll 2=0"], &[], "ppoll has no argument for `given`");
}

#[test]
fn the_more_general_rule_stays() {
    check(&["open", "openat"], &["openat"]);
    check(&["openat", "open"], &["openat"]);
    check(&["poll", "ppoll"], &["ppoll"]);
}

#[test]
fn rules_without_an_exact_translation_are_refused() {
    check_refusal(&["iopl"], &[], "iopl does not exist");
    check_refusal(&["open 1=65536"], &[], "another meaning"); // O_DIRECTORY
    check_refusal(&["clone 3=0"], &[], "another meaning");
    check_refusal(&["open"], &["openat"], "overrides another rule");
}

#[test]
fn newfstatat_implies_fstat_and_x86_64_keeps_its_calls() {
    let rules = translate(X86_64, &["open", "openat", "newfstatat"], &[]);
    assert_eq!(rules.unwrap(), ["open", "openat", "newfstatat", "fstat"]);
}
