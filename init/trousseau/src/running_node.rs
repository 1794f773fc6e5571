//! Restarts a running node with a different set of services, and waits for them.

use crate::control;
use protocol::inspect::ELSEWHERE;
use serde_json::Value;
use std::path::Path;
use std::time::{Duration, Instant};

/// A service must be ready within this time after the node has restarted.
pub(crate) const READY_WITHIN: Duration = Duration::from_secs(60);
const ASK_EVERY: Duration = Duration::from_millis(100);

pub(crate) const AT_NEXT_START: &str = "The change counts from the next start of the node";

/// The processes of a node, as `services --json` shows them.
pub(crate) struct Rows(Vec<Value>);

impl Rows {
    pub(crate) fn of_node(data: &Path) -> Result<Self, String> {
        Ok(Self(
            ask(data, &["services"])?
                .as_array()
                .cloned()
                .unwrap_or_default(),
        ))
    }

    pub(crate) fn get(&self, name: &str) -> Option<&Value> {
        let mut rows = self.0.iter();
        rows.find(|row| row.get("name").and_then(Value::as_str) == Some(name))
    }

    /// The process id of the bus, which changes with each start of the node.
    fn start(&self) -> Option<&Value> {
        self.get("bus")?.get("pid")
    }
}

/// A string field of a JSON result; empty if there is none.
pub(crate) fn field<'a>(facts: &'a Value, name: &str) -> &'a str {
    facts.get(name).and_then(Value::as_str).unwrap_or_default()
}

/// The data returned by a successful command.
pub(crate) fn ask(data: &Path, words: &[&str]) -> Result<Value, String> {
    let (status, text) = call(data, words)?;
    let facts = serde_json::from_str(&text).ok().filter(|_| status == 0);
    facts.ok_or_else(|| text.trim_end().trim_start_matches("trousseau: ").into())
}

fn call(data: &Path, words: &[&str]) -> Result<(u8, String), String> {
    let words: Vec<String> = words.iter().map(|word| (*word).to_owned()).collect();
    control::call(data, &words, true, None)
}

/// Restarts the node and waits until it responds. `before` lists its processes before the restart.
pub(crate) fn restart(data: &Path, before: &Rows) -> Result<Rows, String> {
    ask(data, &["restart", "--node"]).map_err(|why| format!("{why}. {AT_NEXT_START}"))?;
    await_node(data, READY_WITHIN, |rows| {
        (rows.start() != before.start()).then_some(())
    })
    .map(|(rows, ())| rows)
    .ok_or_else(|| "the node has not started again; see its log".into())
}

/// Restarts a service, and waits until its current process has exited.
pub(crate) fn end_process(data: &Path, name: &str) -> Result<(), String> {
    let pid = |rows: &Rows| rows.get(name)?.get("pid")?.as_u64();
    let Some(before) = pid(&Rows::of_node(data)?) else {
        return Ok(());
    };
    let _ = ask(data, &["restart", name]); // fails if it has already exited
    let ended = await_node(data, READY_WITHIN, |rows| {
        (pid(rows) != Some(before)).then_some(())
    });
    ended
        .map(drop)
        .ok_or(format!("{name} does not end; see `trousseau logs`"))
}

/// Polls the process list until `found` is satisfied.
fn await_node<T>(
    data: &Path,
    within: Duration,
    found: impl Fn(&Rows) -> Option<T>,
) -> Option<(Rows, T)> {
    let until = Instant::now() + within;
    while Instant::now() < until {
        // The node does not respond while it starts.
        if let Ok(rows) = Rows::of_node(data)
            && let Some(value) = found(&rows)
        {
            return Some((rows, value));
        }
        std::thread::sleep(ASK_EVERY);
    }
    None
}

/// Waits until a service is ready, or until its first failure.
pub(crate) fn await_ready(
    data: &Path,
    node: &Rows,
    name: &str,
    within: Duration,
) -> Result<(), String> {
    if node.get(name).is_none() {
        let about = |line: &String| line.contains(&format!("service {name} "));
        let why = log(data, &["init"]).into_iter().rev().find(about);
        let unknown = || format!("this node does not run {name}: see `trousseau logs init`");
        return Err(why.unwrap_or_else(unknown));
    }
    let ended = await_node(data, within, |rows| {
        let row = rows.get(name)?;
        let why = field(row, "last_reason");
        match field(row, "state") {
            "ready" => Some(Ok(())),
            state if state.starts_with(ELSEWHERE) => Some(Ok(())),
            _ if !why.is_empty() => Some(Err(why.to_owned())),
            _ => None,
        }
    });
    let why = match ended {
        Some((_, Ok(()))) => return Ok(()),
        Some((_, Err(why))) => why,
        None => format!("it is not ready after {} seconds", within.as_secs()),
    };
    let lines = log(data, &[name, "--lines", "5"]).join("\n");
    Err(format!("{name} does not serve: {why}\n{lines}"))
}

/// The last log lines that `options` select.
fn log(data: &Path, options: &[&str]) -> Vec<String> {
    let answer = call(data, &[&["logs"], options].concat());
    let (_, text) = answer.unwrap_or_default();
    serde_json::from_str(&text).unwrap_or_default()
}
