//! Changes the guests of a running node, and waits for them.

use crate::{control, local_s3, web_address};
use protocol::inspect::{ELSEWHERE, IDLE, STOPPING};
use serde_json::Value;
use std::path::Path;
use std::time::{Duration, Instant};

/// A service must be ready within this time.
pub const READY_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

const AT_NEXT_START: &str =
    "The change takes effect when the node next starts, or with `trousseau service reload`";

/// The processes of a node, as `services --json` shows them.
pub struct ServiceList(Vec<Value>);

impl ServiceList {
    /// Asks the node that runs in `data` for their states. A `pid` only tells one process of a service
    /// from the next.
    pub fn fetch(data: &Path) -> Result<Self, String> {
        let (_, text) = control::call(data, &["services", "--states"], true, None)?;
        // Release 0.3 lacks the option.
        serde_json::from_str(&text)
            .map(Self)
            .or_else(|_| Self::measure(data))
    }

    /// Like [`Self::fetch`], with the host's process ids and the memory in use. The node reads the
    /// page tables of all its processes for this.
    pub fn measure(data: &Path) -> Result<Self, String> {
        let rows = query(data, &["services"])?;
        Ok(Self(rows.as_array().cloned().unwrap_or_default()))
    }

    /// The row of a service.
    pub fn get(&self, name: &str) -> Option<&Value> {
        let mut rows = self.0.iter();
        rows.find(|row| field(row, "name") == name)
    }
}

/// A string field of a JSON result; empty if there is none.
pub fn field<'a>(fields: &'a Value, name: &str) -> &'a str {
    fields.get(name).and_then(Value::as_str).unwrap_or_default()
}

/// Runs a command on the node, and returns its JSON output.
pub fn query(data: &Path, args: &[&str]) -> Result<Value, String> {
    query_with(data, args, None)
}

/// Like [`query`], for a command that may take input.
pub fn query_with(
    data: &Path,
    args: &[impl AsRef<str>],
    input: Option<String>,
) -> Result<Value, String> {
    let (status, text) = control::call(data, args, true, input)?;
    let fields = serde_json::from_str(&text).ok().filter(|_| status == 0);
    fields.ok_or_else(|| refusal(&text).into())
}

/// The reason in the output of a command that has failed.
pub fn refusal(output: &str) -> &str {
    output.trim_end().trim_start_matches("trousseau: ")
}

/// Whether the node has `[backup]`.
pub fn has_backup_schedule(data: &Path) -> Result<bool, String> {
    local_s3::describe_node(data).map(|node| !field(&node, "backup_target").is_empty())
}

/// Grants an access key rights on a bucket. `rights` are flags of `key allow`.
pub fn allow(data: &Path, key: &str, bucket: &str, rights: &[&str]) -> Result<(), String> {
    let args = [&["key", "allow", key, "--bucket", bucket], rights].concat();
    query(data, &args).map(drop)
}

/// Reloads the node's guests. Returns the process list once all removed or replaced guests have
/// exited.
pub fn reload(data: &Path) -> Result<ServiceList, String> {
    query(data, &["reload"]).map_err(|why| format!("{why}. {AT_NEXT_START}"))?;
    let is_stopping = |row: &Value| field(row, "state") == STOPPING;
    let settled = |rows: ServiceList| (!rows.0.iter().any(is_stopping)).then_some(rows);
    poll_services(data, READY_TIMEOUT, settled)
        .ok_or("a service did not stop; see `trousseau service list`".into())
}

/// Enables the `web` service if the node does not run it yet. `notice` gets its address.
pub fn enable_web(data: &Path, notice: fn(&str)) -> Result<(), String> {
    if ServiceList::fetch(data)?.get("web").is_some() {
        return Ok(());
    }
    // A loopback address would be of no use on another computer.
    if crate::context::is_selected() {
        return Err("web sites are not enabled on this node; set `web.listen` or `https.listen` with `trousseau config set`".into());
    }
    web_address::choose_web(data, notice)?;
    wait_ready(data, &reload(data)?, "web", READY_TIMEOUT)
}

/// Restarts a service, and waits until its current process has exited.
pub fn stop_process(data: &Path, name: &str) -> Result<(), String> {
    let pid = |rows: &ServiceList| rows.get(name)?.get("pid")?.as_u64();
    let Some(before) = pid(&ServiceList::fetch(data)?) else {
        return Ok(());
    };
    // This fails if it has already exited. Release 0.3 lacks the option.
    let _ =
        query(data, &["restart", "--process", name]).or_else(|_| query(data, &["restart", name]));
    let has_exited = |rows| (pid(&rows) != Some(before)).then_some(());
    poll_services(data, READY_TIMEOUT, has_exited)
        .ok_or(format!("{name} did not exit; see `trousseau logs`"))
}

/// Starts a server that `--idle` has stopped, and waits until it is ready.
pub fn wake(data: &Path, name: &str, timeout: Duration) -> Result<(), String> {
    let node = ServiceList::fetch(data)?;
    // A client may have started it already.
    if node
        .get(name)
        .is_some_and(|row| field(row, "state") == IDLE)
    {
        query(data, &["restart", name])?;
    }
    wait_ready(data, &node, name, timeout)
}

/// Polls the process list until `found` is satisfied.
fn poll_services<T>(
    data: &Path,
    timeout: Duration,
    found: impl Fn(ServiceList) -> Option<T>,
) -> Option<T> {
    let start = Instant::now();
    while start.elapsed() < timeout {
        // The node does not respond while it starts.
        if let Some(value) = ServiceList::fetch(data).ok().and_then(&found) {
            return Some(value);
        }
        std::thread::sleep(POLL_INTERVAL.min(start.elapsed() / 2));
    }
    None
}

/// Waits until a service is ready, or until its first failure.
pub fn wait_ready(
    data: &Path,
    node: &ServiceList,
    name: &str,
    timeout: Duration,
) -> Result<(), String> {
    wait(data, node, name, timeout, true)
}

/// Like [`wait_ready`], but the service must run on this node.
pub fn wait_ready_here(
    data: &Path,
    node: &ServiceList,
    name: &str,
    timeout: Duration,
) -> Result<(), String> {
    wait(data, node, name, timeout, false)
}

fn wait(
    data: &Path,
    node: &ServiceList,
    name: &str,
    timeout: Duration,
    may_run_elsewhere: bool,
) -> Result<(), String> {
    if node.get(name).is_none() {
        let mut lines = log(data, &["init", "--lines", "15"]);
        lines.retain(|line| line.contains(name));
        lines.insert(
            0,
            format!("this node does not run {name}: see `trousseau logs init`"),
        );
        return Err(lines.join("\n"));
    }
    let outcome = poll_services(data, timeout, |rows| {
        let row = rows.get(name)?;
        let why = field(row, "last_reason");
        match field(row, "state") {
            "ready" | IDLE => Some(Ok(())),
            state if may_run_elsewhere && state.starts_with(ELSEWHERE) => Some(Ok(())),
            _ if !why.is_empty() => Some(Err(why.to_owned())),
            _ => None,
        }
    });
    let why = match outcome {
        Some(Ok(())) => return Ok(()),
        Some(Err(why)) => why,
        None => format!("not ready after {} seconds", timeout.as_secs()),
    };
    let lines = log_tail(data, name);
    Err(format!("{name} failed to start: {why}\n{lines}"))
}

/// The end of a service's log, for the message about its failure.
pub fn log_tail(data: &Path, name: &str) -> String {
    log(data, &[name, "--lines", "15"]).join("\n")
}

/// The last log lines that `options` select.
fn log(data: &Path, options: &[&str]) -> Vec<String> {
    let answer = control::call(data, &[&["logs"], options].concat(), true, None);
    let (_, text) = answer.unwrap_or_default();
    serde_json::from_str(&text).unwrap_or_default()
}
