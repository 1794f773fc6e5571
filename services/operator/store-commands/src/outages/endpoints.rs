//! How users reach each node. A node keeps its own entry in the vault, so that the others know what
//! is missing while it is offline.

use super::coverage::Node;
use crate::{QUERY_TIMEOUT, publish, reach, scheduled_backups, vault};
use console::ReadOnlyConsole;
use protocol::health::Health;
use protocol::membership::{Member, MemberState};
use protocol::metadata::VaultEntry;
use protocol::reach::Obstacle;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// Vault entries are named with this prefix plus a node's key. The value is [`Endpoints`] in JSON.
/// Backups leave out everything below `backup/`.
pub(crate) const PREFIX: &str = "backup/endpoints/";

/// What one node offers to users.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Endpoints {
    pub(super) has_sites: bool,
    pub(super) has_https: bool,
    /// Each domain, with the addresses to which it resolved in the last test.
    pub(super) domains: BTreeMap<String, Vec<IpAddr>>,
    /// The node's public addresses, as far as it knows them.
    pub(super) addresses: Vec<IpAddr>,
    /// The addresses of any node whose port 443 was closed in the last test.
    pub(super) closed: BTreeSet<IpAddr>,
    /// Whether it has `[dns]`, and no update has failed.
    pub(super) updates_records: bool,
    pub(super) has_remote_console: bool,
    pub(super) console_host: Option<String>,
    /// `reach` has not responded, or has no test result yet.
    #[serde(skip)]
    pub(crate) is_incomplete: bool,
}

impl Endpoints {
    pub(crate) async fn own(console: &ReadOnlyConsole) -> Self {
        let Some(address) = publish::address() else {
            return Self::default();
        };
        let (tests, addresses) =
            tokio::join!(reach::recent(console), reach::own_addresses(console));
        let records = |domain: &String| {
            let is_tested =
                |host: &str| host.split_once('.').is_some_and(|(_, rest)| rest == domain);
            let test = tests.iter().find(|test| is_tested(&test.host));
            (
                domain.clone(),
                test.map(|test| test.addresses.clone()).unwrap_or_default(),
            )
        };
        let mut own = Self {
            has_sites: publish::has_sites(),
            has_https: address.https_port.is_some(),
            domains: address.domains.iter().map(records).collect(),
            is_incomplete: address.is_public
                && (addresses.is_none() || (tests.is_empty() && !address.domains.is_empty())),
            addresses: addresses.unwrap_or_default(),
            closed: BTreeSet::new(),
            updates_records: address.updates_records,
            has_remote_console: address.has_remote_console,
            console_host: address.console_host.clone(),
        };
        for obstacle in tests.iter().flat_map(|test| &test.obstacles) {
            match obstacle {
                Obstacle::PortClosed(at) => own.closed.extend([at]),
                Obstacle::UpdateFailed(_) | Obstacle::UpdatesStopped(_) => {
                    own.updates_records = false
                }
                _ => {}
            }
        }
        own
    }
}

/// This node's endpoints, and the vault entries of all nodes.
pub(crate) struct Reports {
    own: Endpoints,
    entries: Vec<VaultEntry>,
}

impl Reports {
    pub(crate) async fn read(console: &ReadOnlyConsole) -> Self {
        let (own, endpoints, backups) = tokio::join!(
            Endpoints::own(console),
            vault::list_or_last_copy(console, PREFIX, QUERY_TIMEOUT),
            vault::list_or_last_copy(console, scheduled_backups::PREFIX, QUERY_TIMEOUT)
        );
        let entries = endpoints.into_iter().chain(backups).flatten().collect();
        Self { own, entries }
    }

    /// The current members, of which this node is the first.
    pub(super) fn nodes(&self, members: &[Member], health: Option<&Health>) -> Vec<Node> {
        let node = |(position, member): (usize, &Member)| {
            let entry = |prefix| {
                let name = format!("{prefix}{}", member.key);
                self.entries.iter().find(|entry| entry.name == name)
            };
            let reported = match position {
                0 => Some(self.own.clone()),
                _ => entry(PREFIX).and_then(|entry| serde_json::from_slice(&entry.value).ok()),
            };
            // Gossip truncates the list, so later services such as `https` may be missing.
            let runs_web = member.services.split(' ').any(|one| one == "web");
            let report = health.and_then(|health| health.node(&member.key));
            Node {
                name: member.name.clone(),
                zone: member.zone.clone(),
                is_online: member.state == MemberState::Alive
                    || report.is_some_and(|one| one.silent.is_none()),
                makes_backups: entry(scheduled_backups::PREFIX).is_some(),
                may_have_https: reported.is_none() && runs_web,
                // A node of release 0.3 has no entry. In doubt, it counts as a replacement.
                endpoints: reported.unwrap_or_else(|| Endpoints {
                    has_sites: runs_web,
                    updates_records: runs_web,
                    ..Endpoints::default()
                }),
            }
        };
        let all = members.iter().enumerate();
        all.filter(|(_, one)| one.state != MemberState::Left)
            .map(node)
            .collect()
    }
}
