//! `status` findings about installed servers, whose data is not replicated.

pub(crate) mod inventory;

use crate::safety::{Assessment, Finding, Kind, Level};
use crate::server_backups::{self, BUCKET, LastBackup};
use crate::status::Freshness;
use console::ReadOnlyConsole;
use console::report::duration;
use inventory::Installed;
use protocol::membership::MemberState;
use protocol::message;
use protocol::message::Message;
use std::collections::BTreeSet;

/// The servers installed on this node, and on all other members that run release 0.3 or later.
pub(crate) struct Servers {
    all: Vec<Server>,
    /// The applications, local or replicated, that have several containers in one network.
    shared_networks: BTreeSet<String>,
    /// There is no other node, so the bucket with the backups is on the same disk.
    is_standalone: bool,
    now_ms: u64,
}

struct Server {
    installed: Installed,
    node: String,
    zone: String,
    backup: LastBackup,
}

impl Servers {
    /// Collects the server list within a bounded time.
    pub(crate) async fn read(console: &ReadOnlyConsole, freshness: Freshness) -> Self {
        let (mut members, _) = tokio::join!(
            console::status::members(console),
            inventory::refresh(console)
        );
        members.retain(|member| member.state != MemberState::Left);
        let (mut all, mut places) = (Vec::new(), Vec::new());
        for (position, member) in members.iter().enumerate() {
            let key = member.key.to_string();
            let servers = match position {
                0 => inventory::own(console),
                _ => inventory::list_for_node(&key),
            };
            for installed in servers {
                places.push((installed.name.clone(), key.clone()));
                all.push(Server {
                    backup: LastBackup::Unknown,
                    installed,
                    node: member.name.clone(),
                    zone: member.zone.clone(),
                });
            }
        }
        let backups = server_backups::last(console, &places, freshness).await;
        for (server, place) in all.iter_mut().zip(&places) {
            server.backup = backups.get(place).copied().unwrap_or(LastBackup::Unknown);
        }
        let local = all
            .iter()
            .map(|one| &one.installed)
            .filter(|one| one.shared_network);
        let replicated = inventory::replicated_with_shared_network(console);
        Self {
            shared_networks: local
                .map(|one| one.name.clone())
                .chain(replicated)
                .collect(),
            all,
            is_standalone: members.len() == 1,
            now_ms: runtime::unix_ms(),
        }
    }

    /// The name, the node and the zone of each server.
    pub(crate) fn places(&self) -> impl Iterator<Item = (&str, &str, &str)> {
        let all = self.all.iter();
        all.map(|one| (&*one.installed.name, &*one.node, &*one.zone))
    }

    /// The name and the node of each server that the operator has not stopped.
    pub(crate) fn started(&self) -> impl Iterator<Item = (&str, &str)> {
        let started = self.all.iter().filter(|one| !one.installed.is_stopped);
        started.map(|one| (&*one.installed.name, &*one.node))
    }

    /// The summary's noun for the store's contents: "objects" if servers are installed, because the
    /// store's guarantees do not cover their data.
    pub(crate) fn noun(&self) -> Message {
        match self.all.is_empty() {
            true => message!("data", "data"),
            false => message!("objects", "objects"),
        }
    }

    /// Adds the servers to an assessment of the store. A server without a backup raises the level
    /// to "at risk".
    pub(crate) fn amend(&self, mut assessment: Assessment) -> Assessment {
        assessment
            .findings
            .extend(self.shared_networks.iter().map(shared_network_finding));
        let Some(first) = self.all.first() else {
            return assessment;
        };
        for server in &self.all {
            let data = self.data_finding(server);
            assessment.level = assessment.level.max(data.level);
            assessment.data.zones.insert(server.zone.clone());
            assessment.findings.push(data);
            assessment.findings.extend(isolation_findings(server));
        }
        let findings = &mut assessment.findings;
        findings.sort_by_key(|finding| std::cmp::Reverse(finding.level));
        let servers = match self.all.len() {
            1 => message!(
                "one-server-has-data",
                "The application {name} has its data",
                name = first.installed.name
            ),
            count => message!(
                "servers-have-data",
                "Each of {count} applications has its data",
                count
            ),
        };
        assessment.summary = message!(
            "servers-on-one-node",
            "{servers} on one node only. {summary}",
            servers,
            summary = assessment.summary
        );
        assessment
    }

    fn data_finding(&self, server: &Server) -> Finding {
        let (name, node) = (&server.installed.name, &server.node);
        let age = |at_ms| duration(self.now_ms.saturating_sub(at_ms));
        let (level, backup) = match server.backup {
            LastBackup::None => (
                Level::AtRisk,
                message!("server-no-backup", "It has no backup."),
            ),
            LastBackup::At(at_ms) => (
                Level::Note,
                message!(
                    "server-last-backup",
                    "Its last backup was made {age} ago; later changes would be lost with this node.",
                    age = age(at_ms)
                ),
            ),
            LastBackup::Unrecorded(at_ms) => (
                Level::AtRisk,
                message!(
                    "server-backup-unrecorded",
                    "No backup from this node is recorded; release 0.2 did not record them. The first backup of {name} on any node began {age} ago.",
                    name,
                    age = age(at_ms)
                ),
            ),
            LastBackup::Unknown => (
                Level::Unknown,
                message!(
                    "server-backup-unknown",
                    "The time of its last backup cannot be read now."
                ),
            ),
        };
        let mut remedy = message!(
            "back-up-server",
            "Run this regularly on {node}: `trousseau app backup {name}`.",
            node,
            name
        );
        if self.is_standalone {
            remedy += message!(
                "server-backup-is-local",
                " It writes to the bucket {bucket} on the same node, so run `trousseau backup create TARGET` after it.",
                bucket = BUCKET
            );
        }
        Finding {
            kind: Kind::new("server-backup")
                .with("application", name)
                .fixed_on(node, &["server", "backup", "--server", name]),
            level,
            subject: match level {
                Level::Note => String::new(),
                _ => format!("backup of server {name} on {node}"),
            },
            message: message!(
                "server-data",
                "The data of the application {name} is on {node} only. {backup}",
                name,
                node,
                backup
            ),
            remedy,
        }
    }
}

fn shared_network_finding(name: &String) -> Finding {
    Finding {
        kind: Kind::new("server-shared-network").with("application", name),
        level: Level::Note,
        subject: format!("network of {name}"),
        message: message!(
            "server-shared-network",
            "The containers of {name} share one network, so they reach each other at 127.0.0.1. Many databases trust this address without a password.",
            name
        ),
        remedy: message!(
            "server-shared-network-advice",
            "Make sure that they use each other's names, and trust 172.18.0.1 as their proxy. Then run `trousseau app set {name} --separate-networks`.",
            name
        ),
    }
}

/// Findings about rights that release 0.2 granted without a warning.
fn isolation_findings(server: &Server) -> impl Iterator<Item = Finding> {
    let (name, node) = (&server.installed.name, &server.node);
    let loopback = server.installed.loopback_clients.then(|| Finding {
        kind: Kind::new("server-loopback").with("application", name).with("node", node),
        level: Level::Note,
        subject: format!("clients of server {name} on {node}"),
        message: message!(
            "server-loopback",
            "The application {name} on {node} sees all its clients as 127.0.0.1. Many programs trust this address without a password.",
            name,
            node
        ),
        remedy: message!(
            "server-loopback-advice",
            "Make sure that the program admits its clients from other addresses, then run on {node}: `trousseau app withdraw {name} --loopback-clients`.",
            node,
            name
        ),
    });
    let folder = server.installed.refused_folder.as_ref().map(|why| Finding {
        kind: Kind::new("server-folder").with("application", name).with("node", node),
        level: Level::Note,
        subject: format!("folder of server {name} on {node}"),
        message: message!(
            "server-folder",
            "The application {name} on {node} runs without its folder {why}.",
            name,
            node,
            why
        ),
        remedy: message!(
            "server-folder-advice",
            "If it has run with this folder, it may have read these secrets. Install it with another `--folder`, or run on {node}: `trousseau app withdraw {name} --folder`.",
            node,
            name
        ),
    });
    loopback.into_iter().chain(folder)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::safety::{assess_with, tests::cluster};

    const HOUR_MS: u64 = 3_600_000;

    fn assess_with_server(zones: &[&str], backup: LastBackup) -> Assessment {
        let server = Server {
            installed: Installed {
                name: "db".into(),
                ..Installed::default()
            },
            node: "n1".into(),
            zone: "a".into(),
            backup,
        };
        let servers = Servers {
            all: vec![server],
            shared_networks: BTreeSet::new(),
            is_standalone: false,
            now_ms: 5 * HOUR_MS,
        };
        servers.amend(assess_with(
            &cluster(zones).into(),
            &servers.noun(),
            None,
            &[],
            &[],
        ))
    }

    #[test]
    fn summary_guarantees_exclude_server_data() {
        for zones in [&["a", "b", "c"][..], &["a", "b"]] {
            let Assessment { summary, data, .. } = assess_with_server(zones, LastBackup::At(0));
            let store = summary.strip_prefix("The application db has its data on one node only. ");
            assert!(
                store.is_some_and(|store| !store.contains("data")),
                "{summary}"
            );
            assert_eq!(Vec::from_iter(data.zones), ["a"]);
        }
    }

    #[test]
    fn server_is_at_risk_until_its_node_has_made_a_backup() {
        let three_hours = format!("made {} ago", duration(3 * HOUR_MS));
        for (backup, level, text) in [
            (LastBackup::None, Level::AtRisk, "It has no backup."),
            (
                LastBackup::Unrecorded(0),
                Level::AtRisk,
                "No backup from this node",
            ),
            (LastBackup::Unknown, Level::Unknown, "cannot be read"),
            (
                LastBackup::At(2 * HOUR_MS),
                Level::Note,
                three_hours.as_str(),
            ),
        ] {
            let assessment = assess_with_server(&["a", "b", "c"], backup);
            let finding = assessment.findings.first().unwrap();
            assert_eq!((assessment.level, finding.level), (level, level));
            assert!(finding.message.contains(text), "{finding:?}");
            assert!(finding.remedy.contains("`trousseau app backup db`"));
            assert_eq!(finding.subject.is_empty(), level == Level::Note, "alerts");
        }
    }
}
