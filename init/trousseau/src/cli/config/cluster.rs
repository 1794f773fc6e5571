//! The client's part of a change of the cluster's settings: the operator's signature, and the wait
//! for the node, which cannot report its own restart.

use super::send;
use crate::output::{Error, notice};
use config::cluster::operator_keys::{NAMESPACE, Statement};
use console::report::{insert, printable};
use node_client::running_node::{field, refusal};
use protocol::config::Edit;
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// For each node: enough for a start that fails, and the start after it.
const RESTART_TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The keys in `~/.ssh` that sign by default.
const DEFAULT_KEYS: [&str; 3] = ["id_ed25519", "id_ecdsa", "id_rsa"];

/// Runs the command `words`, which makes `edit`. `key` is its `--sign-with`.
pub(super) fn change(
    data: &Path,
    words: &[String],
    json: bool,
    input: Option<String>,
    edit: &Edit,
    key: Option<&str>,
) -> Result<(u8, String), Error> {
    let preview = send(
        data,
        &with_option(words, Some("--dry-run".into())),
        true,
        input.clone(),
    )?;
    let Ok(plan) = serde_json::from_str::<Value>(&preview.1) else {
        return Ok(preview);
    };
    let signature = sign_keys(data, edit, key)?.map(|text| format!("--signature={text}"));
    let (status, text) = send(data, &with_option(words, signature), json, input)?;
    // An unconfirmed change may have removed this client's key, and its time is running.
    if status != 0 || plan.get("confirm_within_ms").is_some_and(Value::is_number) {
        return Ok((status, text));
    }
    if !json && plan.get("restarts_node") == Some(&Value::Bool(true)) {
        notice(&text);
        return wait_for_nodes(data)
            .map(|_| (0, "The node is back, with the new settings.\n".into()));
    }
    let nodes = wait_for_nodes(data)?;
    let Ok(mut facts) = serde_json::from_str::<Value>(&text) else {
        return Ok((0, text));
    };
    insert(&mut facts, "nodes", nodes);
    if field(&facts, "state") == "restarting" {
        insert(&mut facts, "state", "saved");
    }
    Ok((0, format!("{facts}\n")))
}

/// Returns their rows when all nodes that are online have applied the settings.
fn wait_for_nodes(data: &Path) -> Result<Vec<Value>, Error> {
    let (mut until, mut fewest) = (Instant::now() + RESTART_TIMEOUT, usize::MAX);
    while Instant::now() < until {
        let shown = show(data).unwrap_or_default();
        let rows = shown
            .get("nodes")
            .and_then(Value::as_array)
            .cloned()
            .unwrap_or_default();
        let in_state = |state| rows.iter().filter(move |row| field(row, "state") == state);
        if let Some(row) = in_state("failed").next() {
            let (node, why) = (field(row, "node"), field(row, "problem"));
            return Err(printable(&format!(
                "the change is saved, but not in effect on {node}: {why}"
            ))
            .into());
        }
        match in_state("pending").count() + in_state("restarting").count() {
            _ if rows.is_empty() => {}
            0 => return Ok(rows),
            left if left < fewest => (until, fewest) = (Instant::now() + RESTART_TIMEOUT, left),
            _ => {}
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    let why = "the change is saved, but not all nodes have applied it yet; see `trousseau config show --cluster`";
    Err(why.to_owned().into())
}

fn show(data: &Path) -> Result<Value, Error> {
    let (_, text) = send(
        data,
        &["config", "show", "--cluster"].map(String::from),
        true,
        None,
    )?;
    Ok(serde_json::from_str(&text).map_err(|_| refusal(&text).to_owned())?)
}

fn with_option(words: &[String], option: Option<String>) -> Vec<String> {
    let end = words.iter().position(|word| word == "--");
    let (before, after) = words.split_at(end.unwrap_or(words.len()));
    [before, option.as_slice(), after].concat()
}

/// Signs the ssh keys that result from `edit`, if they change or `key` is given. It computes the
/// list itself, so that a node cannot have another key signed.
fn sign_keys(data: &Path, edit: &Edit, key: Option<&str>) -> Result<Option<String>, Error> {
    let shown = show(data)?;
    let (statement, is_change) =
        Statement::of_edit(field(&shown, "text"), edit, runtime::unix_ms())
            .map_err(|error| printable(&error.to_string()))?;
    if !is_change && key.is_none() {
        return Ok(None);
    }
    let key = key
        .map(PathBuf::from)
        .or_else(node_client::context::identity)
        .or_else(default_key);
    let key = key.ok_or_else(|| {
        Error::Usage(
            "the cluster's ssh keys need an administrator's signature; add --sign-with FILE".into(),
        )
    })?;
    eprint!(
        "Signing the cluster's ssh keys with {}:\n{}",
        key.display(),
        statement.keys.0
    );
    let message = statement.message(field(&shown, "cluster_id"));
    let signature = image::ssh_signature(&key, NAMESPACE, message.as_bytes())
        .map_err(|error| error.to_string())?;
    Ok(Some(
        statement.argument(&String::from_utf8_lossy(&signature)),
    ))
}

fn default_key() -> Option<PathBuf> {
    let directory = host_network::home_directory()?.join(".ssh");
    DEFAULT_KEYS
        .iter()
        .map(|name| directory.join(name))
        .find(|key| key.exists())
}
