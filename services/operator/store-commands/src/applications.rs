//! Replicated applications: `move`, `trust`, and keeping this node's copies of them current.

pub(crate) mod crash_loops;
pub(crate) mod findings;
pub(crate) mod node_reports;
pub(crate) mod sync_problem;
mod volumes;

use crate::vault;
use console::cluster::roster_entry;
use console::report::{Answer, CommandError, Report, done, format_bytes, format_duration};
use console::{Console, cluster_settings, node, status};
use protocol::applications::{ApplicationStatus, HANDOVER_FLUSH_MS_MAX};
use protocol::cluster::NodeKey;
use protocol::inspect::InspectCall;
use protocol::metadata::request;
use protocol::schedule::REPORT_INTERVAL_MS;
use protocol::volumes::{TRUST_PREFIX, VAULT_PREFIX};
use serde_json::json;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The interval between checks for changed applications.
const SYNC_INTERVAL: Duration = Duration::from_secs(2);

/// The delay before retrying after this node has failed to install an application.
const SYNC_RETRY_DELAY: Duration = Duration::from_secs(30);

/// How long `move` waits for the previous node, which flushes the volume before and after the stop.
const HANDOVER_TIMEOUT: Duration = Duration::from_millis(2 * HANDOVER_FLUSH_MS_MAX);

/// How long it then waits for the start.
const MOVE_TIMEOUT: Duration = Duration::from_secs(110);

const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

thread_local! {
    /// The sum of the vault entry revisions at the last sync, and when to retry that sync. The
    /// entries are never deleted, so each change raises the sum.
    static SYNCED: Cell<(u64, Option<Instant>)> = const { Cell::new((0, None)) };
    /// The result of the last listing.
    static LISTED: Cell<Revisions> = Cell::default();
    /// Whether a sync is due although no entry has changed.
    static IS_REQUESTED: Cell<bool> = const { Cell::new(false) };
    /// Why the last sync failed.
    static PROBLEM: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Asks `apps` to install the cluster's applications on this node whenever they change. The same
/// poll detects changes of the cluster's settings.
pub(crate) async fn follow(console: Rc<Console>) {
    while record_initial_trust(&console).await.is_none() {
        sleep(SYNC_INTERVAL).await;
    }
    // On a standalone node, only an interrupted command can have left something to do.
    while sync_if_changed(&console).await.is_err() || SYNCED.get().1.is_some() {
        sleep(SYNC_INTERVAL).await;
    }
    while status::members(&console).await.len() < 2 {
        sleep(SYNC_INTERVAL).await;
    }
    loop {
        let _ = sync_if_changed(&console).await;
        runtime::sleep_until_about(Instant::now() + SYNC_INTERVAL).await;
    }
}

/// Tells `apps` to trust the cluster's current members. Returns `None` until this node knows them.
async fn record_initial_trust(console: &Console) -> Option<()> {
    let nodes = Vec::from_iter(
        status::members(console)
            .await
            .iter()
            .map(|member| member.key),
    );
    let count_min = if node::node(console).await.ok()?.founder {
        1
    } else {
        2
    };
    (nodes.len() >= count_min).then_some(())?;
    console
        .call_init(InspectCall::Trust {
            nodes,
            is_initial: true,
        })
        .await
        .ok()
        .map(drop)
}

fn request_sync() {
    IS_REQUESTED.set(true);
}

/// A summary of the vault's entries under [`VAULT_PREFIX`].
#[derive(Clone, Copy, Default)]
struct Revisions {
    /// The sum of the revisions that a sync applies.
    sum: u64,
    /// The revision of the cluster's settings.
    settings: u64,
    has_applications: bool,
}

/// Lists the entries only after a change, because a gateway gets them from another home.
async fn read_revisions(console: &Console) -> Result<Revisions, CommandError> {
    let total = console.read(request::SumApplicationRevisions).await?.sum;
    let last = LISTED.get();
    if total == Some(last.sum + last.settings) {
        return Ok(last);
    }
    let mut found = Revisions::default();
    vault::each(console, VAULT_PREFIX, |entry| {
        if entry.name == protocol::cluster_settings::ENTRY {
            found.settings = entry.revision;
            return;
        }
        found.sum += entry.revision;
        found.has_applications |= !entry.name.starts_with(TRUST_PREFIX);
    })
    .await?;
    LISTED.set(found);
    Ok(found)
}

async fn sync_if_changed(console: &Console) -> Result<(), CommandError> {
    let Revisions {
        sum,
        settings,
        has_applications,
    } = read_revisions(console).await?;
    cluster_settings::observe(console, settings).await;
    let (synced, retry_at) = SYNCED.get();
    if !IS_REQUESTED.take() && sum == synced && retry_at.is_none_or(|at| Instant::now() < at) {
        return Ok(());
    }
    let problem = tokio::select! {
        problem = console::apps::sync(console) => problem,
        // A download can take hours, and must not delay the settings.
        never = cluster_settings::poll(console, SYNC_INTERVAL) => match never {},
    };
    // The trusted nodes may have changed.
    console.settings.request_sync();
    let problem = problem.inspect_err(|_| request_sync())?;
    SYNCED.set((
        sum,
        problem.as_ref().map(|_| Instant::now() + SYNC_RETRY_DELAY),
    ));
    // An exchange of trust lists fails only without a majority, which `status` reports itself.
    let problem = problem.filter(|_| has_applications);
    if let Some(why) = problem
        .as_ref()
        .filter(|_| PROBLEM.with_borrow(|last| *last != problem))
    {
        runtime::warn!("cannot install the cluster's applications: {why}");
    }
    PROBLEM.set(problem);
    if sync_problem::publish(console, sum).await.is_none() {
        SYNCED.set((SYNCED.get().0, Some(Instant::now() + SYNC_RETRY_DELAY)));
    }
    Ok(())
}

/// Makes this node accept the applications that another node has signed.
pub(crate) async fn trust_key(console: &Console, key: NodeKey) -> Result<(), CommandError> {
    record_initial_trust(console).await;
    console
        .call_init(InspectCall::Trust {
            nodes: vec![key],
            is_initial: false,
        })
        .await?;
    request_sync();
    Ok(())
}

/// `trust NODE`.
pub(crate) async fn trust(console: &Console, node: &str) -> Answer {
    let key = roster_entry(console, node).await?.key;
    trust_key(console, key).await?;
    let message = format!(
        "Applications that are installed on {node} (key {key}) may now run on this node, and on the nodes that trust it. It can also change the cluster's settings, and gets their secrets."
    );
    done(message, json!({"node": node, "key": key.to_string()}))
}

/// `move APP NODE`.
pub(crate) async fn move_to(
    console: &Console,
    name: &str,
    node: &str,
    waits_for_start: bool,
) -> Answer {
    let find = async || {
        let mut all = console.read(request::Applications).await?.into_iter();
        all.find(|one| one.name == name).ok_or_else(|| {
            CommandError::Failed(format!(
                "there is no replicated application {name:?}; see `trousseau app list`"
            ))
        })
    };
    let key = roster_entry(console, node).await?.key;
    find().await?;
    let request = || {
        console.change(request::MoveApplication {
            name: name.into(),
            key,
        })
    };
    request().await?;
    let begin = Instant::now();
    let (mut until, mut has_arrived) = (begin + MOVE_TIMEOUT, false);
    let mut shown_at = begin;
    loop {
        let found = find().await.ok();
        let assigned = found
            .as_ref()
            .filter(|one| one.node.as_deref() == Some(node));
        if assigned.is_some_and(|one| one.is_serving || !waits_for_start) {
            break;
        }
        // An application that keeps failing there is unassigned again.
        has_arrived |= assigned.is_some();
        if Instant::now() > until {
            let advice = format!("see `trousseau app list`, and `trousseau logs {name}` on {node}");
            return Err(CommandError::Failed(format!(
                "{name} has not started on {node} yet; {advice}"
            )));
        }
        if shown_at.elapsed() >= PROGRESS_INTERVAL {
            shown_at = Instant::now();
            console::show_progress(&describe_move(console, found, begin.elapsed()).await).await;
        }
        sleep(POLL_INTERVAL).await;
        if console::is_interrupted() {
            // Otherwise it would override the operator's next request.
            return Err(CommandError::Failed("interrupted".into()));
        }
        // Repeat the request, because a newly elected leader would not know about it.
        if request().await.is_ok() && !has_arrived && begin.elapsed() < HANDOVER_TIMEOUT {
            until = Instant::now() + MOVE_TIMEOUT;
        }
    }
    done(
        format!("{name} runs on {node}."),
        json!({"name": name, "node": node}),
    )
}

/// A line about a move that has taken this long. `status` is `None` without a majority.
async fn describe_move(
    console: &Console,
    status: Option<ApplicationStatus>,
    elapsed: Duration,
) -> String {
    let elapsed = format_duration(elapsed.as_millis() as u64);
    let Some(status) = status else {
        return format!("Waiting for the cluster ({elapsed}).\n");
    };
    let state = match &status.node {
        None => "is stopping, and its last writes are being replicated".into(),
        Some(node) if status.is_serving => {
            let report = volumes::Volumes::read(console).await.current(&status);
            let rate = format_bytes(report.unwrap_or_default().write_bytes_per_second);
            format!("still serves on {node}, which flushes its volume at {rate}/s")
        }
        Some(node) => format!("is starting on {node}"),
    };
    format!("{} {state} ({elapsed}).\n", status.name)
}

/// For `apply`: asks the scheduler for the best node for an application.
pub(crate) async fn destination(console: &Console, name: String, pending: Vec<String>) -> Answer {
    let sum = read_revisions(console).await?.sum;
    let failed_nodes = sync_problem::failed_nodes(console, sum).await?;
    if !failed_nodes.is_empty() {
        // One of them may have just installed this application, and failed for another.
        sleep(Duration::from_millis(2 * REPORT_INTERVAL_MS)).await;
    }
    let request = request::GetDestination {
        name,
        pending,
        failed_nodes,
    };
    let found = console.read(request).await?;
    Ok(Report::Facts(json!({
        "node": found.node,
        "awaits_download": found.awaits_download,
    })))
}

/// For the command line: where the applications run, and whether new ones should be replicated.
pub(crate) async fn placement(console: &Console) -> Answer {
    let applications = console.read(request::Applications).await?;
    let layout = match status::members(console).await.len() {
        // Membership does not respond, so only metadata can tell whether there is a cluster.
        0 => console.read(request::Layout).await.ok(),
        1 => None,
        _ => Some(console.read(request::Layout).await?),
    };
    let newest = layout.as_ref().map(|layout| layout.newest());
    let storing = newest
        .iter()
        .flat_map(|one| &one.nodes)
        .filter(|share| share.role.capacity_bytes > 0);
    let zones = std::collections::BTreeSet::from_iter(storing.map(|share| &share.role.zone));
    let (crash_loops, volumes) = tokio::join!(
        crash_loops::CrashLoops::read(console),
        volumes::Volumes::read(console)
    );
    let volumes = applications
        .iter()
        .map(|one| (one.name.clone(), volumes.to_json(one)));
    Ok(Report::Facts(json!({
        "volumes": serde_json::Map::from_iter(volumes),
        "applications": applications,
        "crash_loops": crash_loops.of_replicated(),
        "copies": newest.map_or(1, |one| one.copies),
        "zones": zones.len(),
    })))
}

#[cfg(test)]
mod tests {
    use super::*;
    use console::testing::{self, MockNode};
    use protocol::metadata::{VaultEntry, VaultSecret};

    #[test]
    fn poll_lists_the_entries_only_after_a_change() {
        testing::run(async {
            let mock = MockNode::new();
            let console = testing::console(&mock, crate::APPLICATION);
            let put = |name: &str| {
                let mut vault = mock.vault.borrow_mut();
                let entry = VaultEntry {
                    name: name.into(),
                    revision: vault.get(name).map_or(1, |last| last.revision + 1),
                    value: Vec::new(),
                    due_ms: None,
                    secret: VaultSecret::Hidden,
                };
                vault.insert(name.into(), entry);
            };
            let poll = async || {
                mock.call_count.set(0);
                let found = read_revisions(&console).await.unwrap();
                (found.sum, found.settings, mock.call_count.get() > 1)
            };
            for (name, sum, settings) in [
                ("applications/records/notes", 1, 0),
                ("applications/records/notes", 2, 0),
                (protocol::cluster_settings::ENTRY, 2, 1),
            ] {
                put(name);
                assert_eq!(poll().await, (sum, settings, true));
                assert_eq!(poll().await, (sum, settings, false));
            }
            mock.has_member_before_0_4.set(true);
            put("applications/records/wiki");
            assert_eq!(poll().await, (3, 1, true));
        });
    }
}
