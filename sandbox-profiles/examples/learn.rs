//! Summarises the reports of a node that was built with the feature `learn`: the unused and the
//! missing rules.
//!
//! ```sh
//! cargo build -p trousseau -p sandbox-profiles --features sandbox-profiles/learn
//! target/x86_64-unknown-linux-gnu/debug/trousseau up --json 2>node.log   # drive it, end it
//! strace -f -b execve -e raw=all -o calls -p $ORCHESTRATOR               # meanwhile
//! cargo run -p sandbox-profiles --example learn orchestrator=calls <node.log
//! ```
//!
//! A bare profile name (`learn clock`) means that no such process ran, so its unused rules are not
//! reported.
//!
//! Exits with status 1 if a rule of any profile is missing or unused, so that a test run can use it
//! as a final check.

#![allow(clippy::print_stdout, reason = "the program prints its results")]

use sandbox_profiles::{Profile, Rule, profile, profiles};
use std::collections::{BTreeMap, BTreeSet};
use std::io::BufRead;
use std::process::ExitCode;

/// The summary of one profile.
#[derive(Default)]
struct Usage {
    /// The list name and index of each rule that matched a call.
    used: BTreeSet<(String, usize)>,
    /// Calls without a rule: maps each call's name and reported arguments to the phases in which it
    /// occurred.
    missing: BTreeMap<String, BTreeSet<String>>,
    /// The `allow` rules that were used after Ready. The others could be `start` rules.
    steady: BTreeSet<usize>,
}

fn main() -> ExitCode {
    let mut learned: BTreeMap<String, Usage> = BTreeMap::new();
    for line in std::io::stdin().lock().lines().map_while(Result::ok) {
        // Supervisors prefix each report with a timestamp and the service name. Concurrent writes
        // can merge two reports into one line.
        for report in line.split("learned profile=").skip(1) {
            record_line(&mut learned, report);
        }
    }
    let mut absent = BTreeSet::new();
    for word in std::env::args().skip(1) {
        if profile(&word).is_some() {
            absent.insert(word);
        } else if let Err(why) = read_trace(&mut learned, &word) {
            eprintln!("{word}: {why}");
            return ExitCode::FAILURE;
        }
    }
    let mut complete = true;
    for profile in profiles().filter(|profile| !absent.contains(profile.name)) {
        let no_calls = Usage::default();
        let one = learned.get(profile.name).unwrap_or(&no_calls);
        complete &= print_summary(profile, one, &learned);
    }
    if complete {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

/// `NAME phase=P list=L rule=N syscall=S argI=X…`
fn record_line(learned: &mut BTreeMap<String, Usage>, report: &str) {
    let mut words = report.split_whitespace();
    let Some(profile) = words.next() else { return };
    let learned = learned.entry(profile.to_owned()).or_default();
    let fields: BTreeMap<&str, &str> = words.clone().filter_map(|w| w.split_once('=')).collect();
    let field = |name: &str| fields.get(name).copied().unwrap_or_default();
    if field("list") == "none" {
        let call: Vec<&str> = words.skip(3).collect();
        let phases = learned.missing.entry(call.join(" ")).or_default();
        phases.insert(field("phase").to_owned());
    } else if let Ok(rule) = field("rule").parse() {
        learned.used.insert((field("list").to_owned(), rule));
        if field("phase") == "steady" && field("list") == "allow" {
            learned.steady.insert(rule);
        }
    }
}

/// `PROFILE=FILE`: the strace output of the process, and of its children before their exec.
fn read_trace(learned: &mut BTreeMap<String, Usage>, word: &str) -> Result<(), String> {
    let (name, file) = word.split_once('=').ok_or("expected PROFILE=FILE")?;
    let profile = profile(name).ok_or("no such profile")?;
    let text = std::fs::read_to_string(file).map_err(|error| error.to_string())?;
    let learned = learned.entry(name.to_owned()).or_default();
    for line in text.lines() {
        // `PID name(0x1, 0x2) = 0x3`; resumed calls are skipped, because their first line is
        // counted.
        let call = line.split_once(' ').map_or(line, |(_, call)| call.trim());
        let Some((name, rest)) = call.split_once('(') else {
            continue;
        };
        if name.is_empty() || !name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_') {
            continue;
        }
        let end = rest.find([')', '<']).unwrap_or(rest.len());
        let words = rest
            .get(..end)
            .unwrap_or_default()
            .split(',')
            .map(str::trim);
        let mut args = [0; 6];
        for (arg, word) in args.iter_mut().zip(words) {
            let digits = word.trim_prefix("0x");
            *arg = u64::from_str_radix(digits, 16).unwrap_or_default();
        }
        let find = |rules: &[&Rule]| {
            rules
                .iter()
                .position(|rule| rule.syscall == name && rule.matches(rule.number, &args))
        };
        if let Some(rule) = find(profile.tolerate) {
            learned.used.insert(("tolerate".to_owned(), rule));
        } else if let Some(rule) = find(profile.allow) {
            learned.used.insert(("allow".to_owned(), rule));
            learned.steady.insert(rule);
        } else {
            let [a, b, c, ..] = args;
            let call = format!("syscall={name} arg0={a:#x} arg1={b:#x} arg2={c:#x}");
            let phases = learned.missing.entry(call).or_default();
            phases.insert("steady".to_owned());
        }
    }
    Ok(())
}

/// Prints the difference between a profile and the reported calls; false if there is one.
fn print_summary(profile: &Profile, learned: &Usage, all: &BTreeMap<String, Usage>) -> bool {
    println!("{}:", profile.name);
    let mut complete = learned.missing.is_empty();
    for (call, phases) in &learned.missing {
        let list = if phases.contains("steady") {
            "allow"
        } else {
            "start"
        };
        println!("  missing in {list}: {call}");
    }
    for (list, rules) in lists(profile) {
        for (index, rule) in rules.iter().enumerate() {
            if !learned.used.contains(&(list.to_owned(), index)) {
                if !rule.elsewhere && !needed_by_another(rule, all) {
                    println!("  unused in {list}: {}", describe(rule));
                    complete = false;
                }
            } else if list == "allow" && rule.include.is_empty() && !learned.steady.contains(&index)
            {
                println!(
                    "  only before Ready, could move to start: {}",
                    describe(rule)
                );
            }
        }
    }
    println!("  {} rules used\n", learned.used.len());
    complete
}

fn lists(profile: &Profile) -> [(&'static str, &'static [&'static Rule]); 3] {
    [
        ("allow", profile.allow),
        ("start", profile.start),
        ("tolerate", profile.tolerate),
    ]
}

/// A rule that several profiles include is needed if one of them needs it, in any of its lists.
fn needed_by_another(rule: &Rule, all: &BTreeMap<String, Usage>) -> bool {
    let uses = |profile: &Profile| {
        let Some(learned) = all.get(profile.name) else {
            return false;
        };
        lists(profile).into_iter().any(|(list, rules)| {
            rules.iter().enumerate().any(|(index, other)| {
                other.include == rule.include
                    && describe(other) == describe(rule)
                    && learned.used.contains(&(list.to_owned(), index))
            })
        })
    };
    !rule.include.is_empty() && profiles().any(uses)
}

fn describe(rule: &Rule) -> String {
    let arguments: Vec<&str> = rule.args.iter().map(|one| one.meaning).collect();
    format!("{} ({})", rule.syscall, arguments.join("; "))
}
