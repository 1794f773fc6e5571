//! The applications that keep crashing. Each node lists its own in the vault, so that the node that
//! sends the alerts knows those of all others.

use crate::safety::{Assessment, Finding, Kind, Level};
use crate::{QUERY_TIMEOUT, vault};
use console::{Console, ReadOnlyConsole, node, optional_with_timeout, status};
use protocol::membership::MemberState;
use protocol::message;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

/// Vault entries are named with this prefix plus a node's key. The value is a list of [`CrashLoop`]
/// in JSON.
const PREFIX: &str = "crash-loops/";
const PUBLISH_INTERVAL: Duration = Duration::from_secs(5);
/// The most containers that are named for one application, so that the list fits in an entry.
const NAMES_MAX: usize = 16;

#[derive(PartialEq, Eq, Serialize, Deserialize)]
struct CrashLoop {
    application: String,
    is_replicated: bool,
    /// Whether `restore --at previous` has a version to return to.
    #[serde(default)]
    has_kept_version: bool,
    /// See [`protocol::inspect::Service::crash_loops`].
    names: Vec<String>,
}

/// The crash loops of all reachable nodes, each with the name of its node.
pub(crate) struct CrashLoops(Vec<(String, CrashLoop)>);

impl CrashLoops {
    pub(crate) async fn read(console: &ReadOnlyConsole) -> Self {
        let (members, own, entries) = tokio::join!(
            status::members(console),
            own(console),
            optional_with_timeout(QUERY_TIMEOUT, vault::list(console, PREFIX))
        );
        let name = members.first().map_or("this node", |own| own.name.as_str());
        let mut all = Vec::from_iter(own.into_iter().flatten().map(|one| (name.to_owned(), one)));
        for entry in entries.unwrap_or_default() {
            let mut others = members.iter().skip(1);
            let owner = others.find(|member| entry.name == format!("{PREFIX}{}", member.key));
            if let Some(owner) =
                owner.filter(|one| matches!(one.state, MemberState::Alive | MemberState::Suspect))
            {
                all.extend(
                    parse(&entry.value)
                        .into_iter()
                        .map(|one| (owner.name.clone(), one)),
                );
            }
        }
        Self(all)
    }

    /// The crashing containers of each replicated application.
    pub(super) fn of_replicated(self) -> BTreeMap<String, Vec<String>> {
        let replicated = self.0.into_iter().filter(|(_, one)| one.is_replicated);
        replicated
            .map(|(_, one)| (one.application, one.names))
            .collect()
    }

    pub(crate) fn amend(&self, mut assessment: Assessment) -> Assessment {
        for (node, crash_loop) in &self.0 {
            let name = &crash_loop.application;
            let mut remedy = message!(
                "crash-loop-advice",
                "To see why, run on {node}: `trousseau logs {name}`.",
                node,
                name
            );
            if crash_loop.has_kept_version {
                remedy += message!(
                    "undo-update",
                    " To undo its last update and all later changes of its data, run there: `trousseau app rollback {name} --at previous`.",
                    name
                );
            }
            assessment.level = assessment.level.max(Level::Degraded);
            assessment.findings.push(Finding {
                kind: Kind::new("application-crash-loop")
                    .with("application", name)
                    .with("node", node),
                level: Level::Degraded,
                subject: format!("crashes of {name} on {node}"),
                message: message!(
                    "crash-loop",
                    "The application {name} is in a crash loop on {node}.",
                    name,
                    node
                ),
                remedy,
            });
        }
        assessment
    }
}

/// Keeps this node's vault entry current. A node that has never had a crash loop writes nothing.
pub(crate) async fn publish(console: Rc<Console>) {
    let mut published = None;
    loop {
        tokio::time::sleep(PUBLISH_INTERVAL).await;
        if let Some(own) = own(&console).await
            && published.as_ref() != Some(&own)
        {
            // A sync verifies the files of these applications.
            if own.iter().any(|one| one.is_replicated) {
                super::request_sync();
            }
            published = store(&console, &own).await.map(|()| own);
        }
    }
}

async fn store(console: &Console, own: &[CrashLoop]) -> Option<()> {
    let name = format!("{PREFIX}{}", status::members(console).await.first()?.key);
    let existing = optional_with_timeout(QUERY_TIMEOUT, vault::get(console, name.clone())).await?;
    if existing
        .as_ref()
        .map_or(own.is_empty(), |entry| parse(&entry.value) == own)
    {
        return Some(());
    }
    vault::put(console, name, existing, serde_json::to_vec(own).ok()?)
        .await
        .ok()
}

/// `None` if a supervisor does not respond. A node without applications makes no call.
async fn own(console: &ReadOnlyConsole) -> Option<Vec<CrashLoop>> {
    let grants = console.grants();
    if grants.policy.all().iter().all(|one| one.tree.is_none()) {
        return Some(Vec::new());
    }
    let services = node::supervised(console).await.ok()?.into_iter();
    let crashing = services.filter(|one| !one.crash_loops.is_empty());
    let loops = crashing.filter_map(|service| {
        let manifest = grants.policy.get(&service.name)?;
        manifest.tree.is_some().then(|| CrashLoop {
            application: service.name,
            is_replicated: manifest.volume.is_some(),
            has_kept_version: manifest.settings.contains_key("kept_version"),
            names: service.crash_loops.into_iter().take(NAMES_MAX).collect(),
        })
    });
    Some(loops.collect())
}

fn parse(value: &[u8]) -> Vec<CrashLoop> {
    serde_json::from_slice(value).unwrap_or_default()
}
