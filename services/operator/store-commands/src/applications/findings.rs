//! `status` findings about replicated applications: where each runs, and which failures it
//! survives.

use super::PROBLEM;
use super::volumes::Volumes;
use crate::safety::{Assessment, Finding, Kind, Level};
use crate::{QUERY_TIMEOUT, vault};
use console::report::duration;
use console::{ReadOnlyConsole, optional_with_timeout};
use protocol::applications::ApplicationStatus;
use protocol::message;
use protocol::message::Message;
use protocol::metadata::request;
use protocol::volumes::{Header, RECORD_PREFIX};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// A failover is reported for this long.
const FAILOVER_REPORT_MS: u64 = 24 * 3_600_000;
/// Its alert is open for this long: enough to be sent, without withholding "All clear" for a day.
const FAILOVER_ALERT_MS: u64 = 5 * 60_000;

/// The installed applications of the cluster.
#[derive(Default)]
pub(crate) struct Applications {
    all: Vec<(ApplicationStatus, Header)>,
    /// The zone of each node.
    zones: BTreeMap<String, String>,
    /// The applications that the operator has confined to one zone.
    confined: Vec<String>,
    volumes: Volumes,
}

impl Applications {
    /// Empty if the cluster has no majority, which `status` reports itself.
    pub(crate) async fn read(console: &ReadOnlyConsole) -> Self {
        let read = async {
            let records = vault::list(console, RECORD_PREFIX).await?;
            if records.is_empty() {
                return Ok(Self::default());
            }
            let placed = console.read(request::Applications).await?;
            let installed = records.iter().filter_map(|entry| {
                let header = serde_json::from_slice::<Header>(&entry.value)
                    .ok()
                    .filter(|one| one.is_installed)?;
                let name = entry.name.strip_prefix(RECORD_PREFIX)?.to_owned();
                let found = placed.iter().find(|one| one.name == name).cloned();
                let unplaced = ApplicationStatus {
                    name,
                    node: None,
                    is_serving: false,
                    serial: 0,
                    standbys: Vec::new(),
                    last_failover: None,
                };
                Some((found.unwrap_or(unplaced), header))
            });
            let members = console::status::members(console).await;
            let grants = console.grants();
            let confined = grants.policy.all().into_iter().filter(|manifest| {
                let places = servers::Places::of(manifest);
                let allowed = members
                    .iter()
                    .filter(|one| places.allows(&one.name, &one.zone));
                !places.is_anywhere()
                    && BTreeSet::from_iter(allowed.map(|one| &one.zone)).len() == 1
            });
            Ok(Self {
                all: installed.collect(),
                volumes: Volumes::default(),
                confined: confined.map(|one| one.name.clone()).collect(),
                zones: members
                    .into_iter()
                    .map(|one| (one.name, one.zone))
                    .collect(),
            })
        };
        let mut applications = optional_with_timeout(QUERY_TIMEOUT, read)
            .await
            .unwrap_or_default();
        if !applications.all.is_empty() {
            applications.volumes = Volumes::read(console).await;
        }
        applications
    }

    /// The `applications` field of `status`; `None` if there are no applications.
    pub(crate) fn to_json(&self) -> Option<Value> {
        let row = |(status, _): &(ApplicationStatus, Header)| {
            json!({
                "name": status.name,
                "node": status.node,
                "serving": status.is_serving,
                "volume": self.volumes.to_json(status),
                "can_restart_on": Vec::from_iter(self.standbys(status).map(|(node, _)| node)),
            })
        };
        (!self.all.is_empty()).then(|| self.all.iter().map(row).collect())
    }

    /// Each application, with its zone and the nodes in other zones that can take it over.
    pub(crate) fn places(&self) -> Vec<(&ApplicationStatus, Option<&str>, Vec<&str>)> {
        let places = self.all.iter().map(|(status, _)| {
            let zone = status.node.as_ref().and_then(|node| self.zones.get(node));
            let standbys = self.standbys(status).map(|(node, _)| node.as_str());
            (status, zone.map(String::as_str), standbys.collect())
        });
        places.collect()
    }

    pub(crate) fn amend(&self, mut assessment: Assessment) -> Assessment {
        let problem = PROBLEM.with_borrow(Clone::clone).map(|why| Finding {
            kind: Kind::new("applications-sync"),
            level: Level::Note,
            subject: "installation of applications".into(),
            message: message!(
                "applications-sync",
                "This node cannot run all applications of the cluster: {why}",
                why
            ),
            remedy: Message::default(),
        });
        for finding in self
            .all
            .iter()
            .flat_map(|(status, header)| self.findings(status, header))
            .chain(problem)
        {
            assessment.level = assessment.level.max(finding.level);
            assessment.findings.push(finding);
        }
        assessment
            .findings
            .sort_by_key(|finding| std::cmp::Reverse(finding.level));
        assessment
    }

    /// The nodes that could take over if the application's zone is lost, and whether each has room.
    fn standbys<'a>(
        &'a self,
        status: &'a ApplicationStatus,
    ) -> impl Iterator<Item = &'a (String, bool)> {
        let zone = status.node.as_ref().and_then(|node| self.zones.get(node));
        status
            .standbys
            .iter()
            .filter(move |(node, _)| self.zones.get(node) != zone)
    }

    fn findings(
        &self,
        status: &ApplicationStatus,
        header: &Header,
    ) -> impl Iterator<Item = Finding> + use<> {
        let name = &status.name;
        let finding = |kind, level, subject: &str, message: Message, remedy: Message| Finding {
            kind: Kind::new(kind).with("application", name),
            level,
            subject: if subject.is_empty() {
                String::new()
            } else {
                format!("{subject} of {name}")
            },
            message,
            remedy,
        };
        let standbys = Message::any_of(self.standbys(status).map(|(node, _)| node));
        let place = match &status.node {
            None => finding(
                "application-stopped",
                Level::Degraded,
                "start",
                message!(
                    "application-unplaced",
                    "No node runs the application {name}.",
                    name
                ),
                message!(
                    "application-unplaced-advice",
                    "If this persists, see `trousseau status` on the other nodes. After a restore from a backup, run `trousseau app rollback {name} --at latest`.",
                    name
                ),
            ),
            Some(node) if !status.is_serving => finding(
                "application-stopped",
                Level::Degraded,
                "start",
                message!(
                    "application-not-serving",
                    "The application {name} is assigned to {node}, and is not serving.",
                    name,
                    node
                ),
                message!(
                    "application-not-serving-advice",
                    "If this persists, run on {node}: `trousseau logs {name}`.",
                    node,
                    name
                ),
            ),
            Some(node) if standbys.is_empty() => finding(
                "application-no-standby",
                if self.zones.len() > 1 && !self.confined.contains(name) {
                    Level::Degraded
                } else {
                    Level::Note
                },
                "standby",
                message!(
                    "application-no-standby",
                    "The application {name} runs on {node}, and no node in another zone can take it over.",
                    name,
                    node
                ),
                message!(
                    "application-no-standby-advice",
                    "See `trousseau status` on the other nodes."
                ),
            ),
            Some(node) if self.standbys(status).all(|(_, has_room)| !has_room) => finding(
                "application-memory",
                Level::Note,
                "memory",
                message!(
                    "application-memory",
                    "The application {name} runs on {node}. It can restart on {standbys}, but the memory limits there would exceed the node's memory.",
                    name,
                    node,
                    standbys
                ),
                message!(
                    "application-memory-advice",
                    "Add memory, or lower `--memory`."
                ),
            ),
            Some(node) => finding(
                "application-placed",
                Level::Note,
                "",
                message!(
                    "application-placed",
                    "The application {name} runs on {node}, and can restart on {standbys}.",
                    name,
                    node,
                    standbys
                ),
                Message::default(),
            ),
        };
        let is_recent = |(_, at_ms): &&(String, u64)| {
            runtime::unix_ms().saturating_sub(*at_ms) < FAILOVER_REPORT_MS
        };
        let failover = status
            .last_failover
            .as_ref()
            .filter(is_recent)
            .map(|(node, at_ms)| {
                let age_ms = runtime::unix_ms().saturating_sub(*at_ms);
                let message = message!(
                    "application-failover",
                    "The application {name} failed over from {node} {age} ago.",
                    name,
                    node,
                    age = duration(age_ms)
                );
                let mut found = finding(
                    "application-failover",
                    Level::Note,
                    &format!("failover {at_ms}"),
                    message,
                    Message::default(),
                );
                if age_ms >= FAILOVER_ALERT_MS {
                    found.subject.clear();
                }
                found
            });
        let lag = header.lag_ms.map(|ms| {
            let message = message!(
                "application-write-lag",
                "If its node is lost, the application {name} can lose {ms} ms of acknowledged writes (--write-lag).",
                name,
                ms
            );
            finding("application-write-lag", Level::Note, "", message, Message::default())
        });
        [Some(place), failover, lag]
            .into_iter()
            .flatten()
            .chain(self.volumes.findings(status))
    }
}
