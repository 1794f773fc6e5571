//! The applications that keep crashing. Each node lists its own in the vault, so that the node that
//! sends the alerts knows those of all others.

use super::node_reports::{self, NodeReport};
use crate::safety::{Assessment, Finding, Kind, Level};
use console::ReadOnlyConsole;
use manifests::Policy;
use protocol::inspect::Service;
use protocol::message;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The most containers that are named for one application, so that the list fits in an entry.
const NAMES_MAX: usize = 16;

#[derive(PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CrashLoop {
    application: String,
    pub(super) is_replicated: bool,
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
        let mut all = Vec::new();
        for (node, loops) in node_reports::read::<Vec<CrashLoop>>(console).await {
            all.extend(loops.into_iter().map(|one| (node.clone(), one)));
        }
        Self(all)
    }

    /// The name of each application, and its node.
    pub(crate) fn places(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0
            .iter()
            .map(|(node, one)| (one.application.as_str(), node.as_str()))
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

impl NodeReport for Vec<CrashLoop> {
    const PREFIX: &str = "crash-loops/";

    fn new(services: &[Service], policy: &Policy) -> Self {
        let crashing = services.iter().filter(|one| !one.crash_loops.is_empty());
        let loops = crashing.filter_map(|service| {
            let manifest = policy.get(&service.name)?;
            manifest.tree.is_some().then(|| CrashLoop {
                application: service.name.clone(),
                is_replicated: manifest.volume.is_some(),
                has_kept_version: manifest.settings.contains_key("kept_version"),
                names: service
                    .crash_loops
                    .iter()
                    .take(NAMES_MAX)
                    .cloned()
                    .collect(),
            })
        });
        loops.collect()
    }
}
