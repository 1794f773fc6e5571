//! `trousseau new`, `run` and `stop`: services of the operator's own, on a running node.
//!
//! The policy of a node never changes while it runs. So the node starts again with the other
//! services, as it does for an upgrade: clients of S3 wait meanwhile.

use crate::control;
use crate::extra_services::{self, Service};
use crate::kept_services::KeptServices;
use crate::new_service;
use manifests::Policy;
use protocol::inspect::ELSEWHERE;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The part of the help text about these commands.
pub(crate) const HELP: &str = "  new NAME --library L                write a small service of your own; L is the address of Trousseau's git
                                      repository, or the path of a checkout
  run MANIFEST...                     run services of your own on this node, now and at each start
  stop NAME...                        end them, and remove them from the node; their data stays
";

/// A service must be ready within this time after the node has started again.
const READY_WITHIN: Duration = Duration::from_secs(60);
const ASK_EVERY: Duration = Duration::from_millis(100);

const AT_NEXT_START: &str = "The change counts from the next start of the node";

/// A text for people, and facts for programs.
pub(crate) type Done = (String, Value);

/// Runs the command. Returns its exit status and its text.
pub(crate) fn command(data: &Path, words: &[&str], json: bool) -> (u8, String) {
    let done = match words {
        ["new", name, "--library", library] | ["new", "--library", library, name] => {
            new_service::new(name, library)
        }
        ["run", manifests @ ..] if !manifests.is_empty() => run(data, manifests),
        ["stop", names @ ..] if !names.is_empty() => stop(data, names),
        _ => return (2, format!("trousseau: usage:\n{HELP}")),
    };
    match done {
        Ok((_, facts)) if json => (0, format!("{facts}\n")),
        Ok((text, _)) => (0, text),
        Err(why) => (1, format!("trousseau: {}\n", why.trim_end())),
    }
}

/// `run MANIFEST...`.
fn run(data: &Path, manifests: &[&str]) -> Result<Done, String> {
    let paths: Vec<PathBuf> = manifests.iter().map(PathBuf::from).collect();
    let new = extra_services::of_files(&paths)?;
    for service in &new {
        service.open()?;
    }
    let running = Rows::of_node(data)?;
    let kept = KeptServices::of(data);
    let (mut others, _) = kept.read();
    for service in &new {
        if !kept.has(&service.name) && running.get(&service.name).is_some() {
            let (file, name) = (&service.file, &service.name);
            return Err(format!(
                "{file}: this node has another service {name}: choose another name"
            ));
        }
    }
    others.retain(|other| new.iter().all(|service| service.name != other.name));
    others.extend(new.iter().cloned());
    extra_services::check_sizes(&others)?;
    let policy = extra_services::together(&others).map_err(|error| error.to_string())?;
    for service in &new {
        kept.keep(service)?;
    }
    let node = restart(data, &running)?;
    let states: Result<Vec<Done>, String> = new
        .iter()
        .map(|service| await_ready(data, &node, &policy, service))
        .collect();
    let (texts, facts): (Vec<String>, Vec<Value>) = states?.into_iter().unzip();
    Ok((texts.concat(), json!({"running": facts})))
}

/// `stop NAME...`.
fn stop(data: &Path, names: &[&str]) -> Result<Done, String> {
    let kept = KeptServices::of(data);
    if let Some(name) = names.iter().find(|name| !kept.has(name)) {
        return Err(format!(
            "stop: `trousseau run` has added no service {name:?} to this node"
        ));
    }
    let (mut others, _) = kept.read();
    let were_consistent = extra_services::together(&others).is_ok();
    others.retain(|other| !names.contains(&other.name.as_str()));
    if let (true, Err(error)) = (were_consistent, extra_services::together(&others)) {
        return Err(format!(
            "stop: other services need it, so stop them together:\n{error}"
        ));
    }
    names.iter().try_for_each(|name| kept.remove(name))?;
    let running = Rows::of_node(data);
    restart(
        data,
        &running.map_err(|why| format!("{why}. {AT_NEXT_START}"))?,
    )?;
    let text = format!(
        "{} removed; data that a service has kept stays\n",
        names.join(", ")
    );
    Ok((text, json!({"stopped": names})))
}

/// The processes of a node, as `services --json` shows them.
struct Rows(Vec<Value>);

impl Rows {
    fn of_node(data: &Path) -> Result<Self, String> {
        let (status, text) = call(data, &["services"])?;
        match serde_json::from_str(&text) {
            Ok(rows) if status == 0 => Ok(Self(rows)),
            _ => Err(text.trim_end().into()),
        }
    }

    fn get(&self, name: &str) -> Option<&Value> {
        let mut rows = self.0.iter();
        rows.find(|row| row.get("name").and_then(Value::as_str) == Some(name))
    }

    /// The process id of init, which is another one after each start of the node.
    fn start(&self) -> Option<&Value> {
        self.get("init")?.get("pid")
    }
}

fn call(data: &Path, words: &[&str]) -> Result<(u8, String), String> {
    let words: Vec<String> = words.iter().map(|word| (*word).to_owned()).collect();
    control::call(data, &words, true, None)
}

/// Starts the node again, and waits until it answers. `before` are its processes until now.
fn restart(data: &Path, before: &Rows) -> Result<Rows, String> {
    let (status, answer) = call(data, &["restart", "--node"])?;
    if status != 0 {
        let why = answer.trim_end().trim_start_matches("trousseau: ");
        return Err(format!("{why}. {AT_NEXT_START}"));
    }
    await_node(data, |rows| (rows.start() != before.start()).then_some(()))
        .map(|(rows, ())| rows)
        .ok_or_else(|| "the node has not started again; see its log".into())
}

/// Asks for the processes until `found` is satisfied, at most [`READY_WITHIN`].
fn await_node<T>(data: &Path, found: impl Fn(&Rows) -> Option<T>) -> Option<(Rows, T)> {
    let until = Instant::now() + READY_WITHIN;
    while Instant::now() < until {
        // No answer while the node starts.
        if let Ok(rows) = Rows::of_node(data)
            && let Some(value) = found(&rows)
        {
            return Some((rows, value));
        }
        std::thread::sleep(ASK_EVERY);
    }
    None
}

/// Waits until `service` serves, or until its first failure.
fn await_ready(
    data: &Path,
    node: &Rows,
    policy: &Policy,
    service: &Service,
) -> Result<Done, String> {
    let name = service.name.as_str();
    let field = |row: &Value, field: &str| {
        let value = row.get(field).and_then(Value::as_str);
        value.unwrap_or_default().to_owned()
    };
    if node.get(name).is_none() {
        let about = |line: &String| line.contains(&format!("service {name} "));
        let why = log(data, &["init"]).into_iter().rev().find(about);
        let unknown = || format!("this node does not run {name}: see `trousseau logs init`");
        return Err(why.unwrap_or_else(unknown));
    }
    let ended = await_node(data, |rows| {
        let row = rows.get(name)?;
        let why = field(row, "last_reason");
        match field(row, "state").as_str() {
            "ready" => Some(Ok(())),
            state if state.starts_with(ELSEWHERE) => Some(Ok(())),
            _ if !why.is_empty() => Some(Err(why)),
            _ => None,
        }
    });
    let why = match ended {
        Some((_, Ok(()))) => {
            let manifest = policy.get(name).into_iter();
            let addresses = manifest.flat_map(|manifest| manifest.own_addresses());
            let addresses: Vec<String> = addresses.map(|address| address.to_string()).collect();
            let at = match addresses.as_slice() {
                [] => String::new(),
                all => format!(", and listens at {}", all.join(" and ")),
            };
            let text = format!("{name} runs{at}\n");
            return Ok((text, json!({"name": name, "addresses": addresses})));
        }
        Some((_, Err(why))) => why,
        None => format!("it is not ready after {} seconds", READY_WITHIN.as_secs()),
    };
    let lines = log(data, &[name, "--lines", "5"]).join("\n");
    Err(format!(
        "{name} does not serve: {why}. The node tries again; `trousseau stop {name}` removes it\n{lines}"
    ))
}

/// The last log lines that `options` choose.
fn log(data: &Path, options: &[&str]) -> Vec<String> {
    let answer = call(data, &[&["logs"], options].concat());
    let (_, text) = answer.unwrap_or_default();
    serde_json::from_str(&text).unwrap_or_default()
}
