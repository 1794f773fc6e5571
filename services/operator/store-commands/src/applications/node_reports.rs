//! Shares what only the node that runs an application knows. Each node has one vault entry for
//! each [`NodeReport`], and writes it when it changes.

use super::crash_loops::CrashLoop;
use super::volumes::NodeVolumes;
use crate::outages::endpoints::{self, Endpoints};
use crate::{QUERY_TIMEOUT, vault};
use console::{Console, ReadOnlyConsole, node, optional_with_timeout, status};
use manifests::Policy;
use protocol::inspect::Service;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::rc::Rc;
use std::time::Duration;

const PUBLISH_INTERVAL: Duration = Duration::from_secs(5);

/// Stored as JSON. A node whose report has always been the default writes nothing.
pub(super) trait NodeReport: Default + PartialEq + Serialize + DeserializeOwned {
    /// The name of an entry is this prefix plus the node's key.
    const PREFIX: &str;

    fn new(services: &[Service], policy: &Policy) -> Self;
}

/// The reports of all reachable nodes, each with the name of its node.
pub(super) async fn read<R: NodeReport>(console: &ReadOnlyConsole) -> Vec<(String, R)> {
    let (members, services, entries) = tokio::join!(
        status::members(console),
        services(console),
        optional_with_timeout(QUERY_TIMEOUT, vault::list(console, R::PREFIX))
    );
    let name = members.first().map_or("this node", |own| own.name.as_str());
    let own = R::new(&services.unwrap_or_default(), &console.grants().policy);
    let mut all = vec![(name.to_owned(), own)];
    for entry in entries.unwrap_or_default() {
        let mut others = members.iter().skip(1);
        let owner = others.find(|member| entry.name == format!("{}{}", R::PREFIX, member.key));
        if let Some(owner) = owner.filter(|one| one.state.is_up()) {
            all.push((owner.name.clone(), parse(&entry.value)));
        }
    }
    all
}

/// Keeps this node's entries current, and that of its [`Endpoints`].
pub(crate) async fn publish(console: Rc<Console>) {
    let (mut published_loops, mut published_volumes, mut published_endpoints) = (None, None, None);
    loop {
        tokio::time::sleep(PUBLISH_INTERVAL).await;
        let own = Endpoints::own(&console).await;
        if published_endpoints
            .as_ref()
            .is_none_or(|last| *last != own && !own.is_incomplete)
        {
            published_endpoints = store(&console, endpoints::PREFIX, own).await;
        }
        let Some(services) = services(&console).await else {
            continue;
        };
        let loops: Vec<CrashLoop> = NodeReport::new(&services, &console.grants().policy);
        if published_loops.as_ref() != Some(&loops) {
            // A sync verifies the files of these applications.
            if loops.iter().any(|one| one.is_replicated) {
                super::request_sync();
            }
            published_loops = store(&console, Vec::<CrashLoop>::PREFIX, loops).await;
        }
        let volumes = NodeVolumes::new(&services, &console.grants().policy);
        if published_volumes.as_ref() != Some(&volumes) {
            published_volumes = store(&console, NodeVolumes::PREFIX, volumes).await;
        }
    }
}

/// Returns the report if the vault now has it.
async fn store<R>(console: &Console, prefix: &str, own: R) -> Option<R>
where
    R: Default + PartialEq + Serialize + DeserializeOwned,
{
    let name = format!("{prefix}{}", status::members(console).await.first()?.key);
    let existing = vault::get(console, name.clone()).await.ok()?;
    let stored = existing.as_ref().map(|entry| parse::<R>(&entry.value));
    if stored.unwrap_or_default() != own {
        let value = serde_json::to_vec(&own).ok()?;
        vault::put(console, name, existing, value).await.ok()?;
    }
    Some(own)
}

/// `None` if a supervisor does not respond. A node without applications makes no call.
async fn services(console: &ReadOnlyConsole) -> Option<Vec<Service>> {
    let grants = console.grants();
    if grants.policy.all().iter().all(|one| one.tree.is_none()) {
        return Some(Vec::new());
    }
    node::supervised(console).await.ok()
}

fn parse<R: Default + DeserializeOwned>(value: &[u8]) -> R {
    serde_json::from_slice(value).unwrap_or_default()
}
