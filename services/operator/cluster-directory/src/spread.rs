//! Moves applications that have just started on the node of the command to the nodes that the
//! scheduler chooses.

use crate::{Manage, Result};
use app_commands::{Command, Description};
use node_client::control::call_with_progress;
use node_client::output::{notice, warn};
use node_client::running_node::{query, refusal};
use serde::Deserialize;
use serde_json::from_value;
use servers::State;
use std::path::Path;
use std::time::{Duration, Instant};

/// How long one command waits for less busy nodes to download applications.
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(10 * 60);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A command has too few words for one name in each.
const NAMES_PER_WORD: usize = 32;

/// The result of the command `destination`.
#[derive(Deserialize)]
struct Destination {
    node: Option<String>,
    awaits_download: bool,
}

/// Moves these applications to the least busy nodes. They run anyway, so a failure is a warning.
pub fn spread(data: &Path, manage: Manage, started: &[String]) {
    if let Err(why) = try_spread(data, manage, started) {
        warn(&format!(
            "cannot spread the applications over the nodes: {why}; see `trousseau app move --help`"
        ));
    }
}

fn try_spread(data: &Path, manage: Manage, started: &[String]) -> Result<()> {
    if started.is_empty() {
        return Ok(());
    }
    let all: Vec<Description> = from_value(manage(data, Command::Describe(None))?.1)?;
    let movable = all.iter().map(|one| &one.server).filter(|one| {
        started.contains(&one.name)
            && one.state == State::Serves
            && one.volume.is_some()
            && one.places.is_anywhere()
            && !one.run_state.is_stopped
    });
    let names = Vec::from_iter(movable.map(|one| one.name.as_str()));
    let (mut remaining, until) = (names.as_slice(), Instant::now() + DOWNLOAD_TIMEOUT);
    while let Some((&name, pending)) = remaining.split_first() {
        if let Some(node) = await_destination(data, name, pending, until)?.as_deref() {
            notice(&format!("Moving {name} to {node}.\n"));
            let (status, text) = call_with_progress(data, &["move", name, node], false, notice)?;
            if status != 0 {
                warn(&format!("{name}: {}", refusal(&text)));
            }
        }
        remaining = pending;
    }
    Ok(())
}

/// The node to which an application should move. It waits for downloads at most `until` then.
fn await_destination(
    data: &Path,
    name: &str,
    pending: &[&str],
    until: Instant,
) -> Result<Option<String>> {
    let lists = Vec::from_iter(pending.chunks(NAMES_PER_WORD).map(|names| names.join(",")));
    let mut args = vec!["destination", name];
    args.extend(lists.iter().map(String::as_str));
    let mut found: Destination = from_value(query(data, &args)?)?;
    if found.awaits_download && Instant::now() < until {
        notice(&format!(
            "Waiting for another node to download {name}. Ctrl-C leaves the applications running where they are.\n"
        ));
    }
    while found.awaits_download && Instant::now() < until {
        std::thread::sleep(POLL_INTERVAL);
        found = from_value(query(data, &args)?)?;
    }
    if found.awaits_download {
        warn(&format!(
            "the best nodes for {name} are not ready; see `trousseau status`, and use `trousseau app move` later"
        ));
    }
    Ok(found.node)
}
