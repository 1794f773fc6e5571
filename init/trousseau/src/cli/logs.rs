//! `logs --follow`: polls the node and prints new lines.

use crate::control;
use crate::output::show;
use protocol::inspect::LIST_MAX;
use serde_json::Value;
use std::collections::BTreeSet;
use std::io::Write;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Runs until it is interrupted, or until its output is closed. With `json`, each line is a JSON
/// document.
pub(super) fn follow(data: &Path, arguments: &[String], json: bool) -> ExitCode {
    let mut arguments = arguments.to_vec();
    arguments.retain(|word| word != "--follow");
    let mut known = match query(data, &arguments, json) {
        Ok(lines) => lines,
        Err((status, text)) => return show(status, &text),
    };
    while let Some(at) = arguments.iter().position(|word| word == "--lines") {
        arguments.drain(at..arguments.len().min(at + 2));
    }
    arguments.extend(["--lines".into(), LIST_MAX.to_string()]);
    let mut new = known.clone();
    while new
        .drain(..)
        .all(|line| writeln!(std::io::stdout(), "{line}").is_ok())
    {
        std::thread::sleep(POLL_INTERVAL);
        // A restarting node is briefly unresponsive.
        let Ok(lines) = query(data, &arguments, json) else {
            continue;
        };
        new = new_lines(&known, &lines);
        if !known.is_empty() && !new.is_empty() && new.len() == lines.len() {
            eprintln!(
                "trousseau: lines may be missing here: too many arrived at once, or the node has restarted"
            );
        }
        known = lines;
    }
    ExitCode::SUCCESS
}

fn query(data: &Path, arguments: &[String], json: bool) -> Result<Vec<String>, (u8, String)> {
    match control::call(data, arguments, json, None) {
        Ok((0, text)) if json => {
            let rows: Vec<Value> = serde_json::from_str(&text).unwrap_or_default();
            Ok(rows.iter().map(Value::to_string).collect())
        }
        Ok((0, text)) => Ok(text.lines().map(str::to_owned).collect()),
        Ok(refused) => Err(refused),
        Err(why) => Err((1, format!("trousseau: {why}\n"))),
    }
}

/// The unseen `lines`, skipping any that precede the first `known` line.
fn new_lines(known: &[String], lines: &[String]) -> Vec<String> {
    let known: BTreeSet<&String> = known.iter().collect();
    let older = lines.iter().position(|line| known.contains(line));
    let rest = lines.iter().skip(older.unwrap_or(0));
    rest.filter(|line| !known.contains(line)).cloned().collect()
}
