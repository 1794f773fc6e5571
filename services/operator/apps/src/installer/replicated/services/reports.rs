//! What each node has done with the cluster's custom services. Reports are only shown, so they are
//! not signed.

use super::{Definition, Error};
use crate::Result;
use crate::installer::Installer;
use crate::installer::replicated::POLL_INTERVAL;
use crate::installer::replicated::placement::STANDBY_TIMEOUT;
use crate::installer::replicated::records::Records;
use backup_repository::SERVICE_RECORD_PREFIX;
use console::report::Report;
use node_client::output::Output;
use node_client::running_node::{ServiceList, field, wait_ready};
use protocol::release;
use protocol::volumes::Header;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The prefix of the vault entries, followed by `NODE-KEY/NAME`. The value is a deployment, a space
/// and any problem. It is outside `applications/`, where each change starts a sync on all nodes.
const PREFIX: &str = "service-reports/";
const PROBLEM_CHARS_MAX: usize = 500;

/// A slower start is reported as a problem until the next sync.
const START_TIMEOUT: Duration = Duration::from_secs(15);

const COLUMNS: &[&str] = &["name", "version", "node", "state", "problem"];
const PENDING: &str = "pending";
const REMOVED: &str = "removed";

/// The name of a service, its version, and why this node does not run that.
pub(super) type Problem = (String, Header, crate::Error);

impl Installer<'_> {
    /// Reports on all these services. Returns the `applied` ones that do not start.
    pub(super) fn report_services(
        &self,
        node: &ServiceList,
        applied: &[Definition],
        problems: &[Problem],
    ) -> Result<Vec<Problem>> {
        let records = self.records();
        let prefix = format!("{PREFIX}{}/", records.identity()?.node());
        let earlier = records.list(&prefix)?;
        let report = |name: &str, header: &Header, problem: &str| -> Result<()> {
            let problem = String::from_iter(problem.chars().take(PROBLEM_CHARS_MAX));
            let value = format!("{} {problem}", header.deployment).into_bytes();
            if earlier.get(name) != Some(&value) {
                let entry = format!("{prefix}{name}");
                let revision = records.get(entry.clone())?.map_or(0, |found| found.0);
                if !records.put(entry, revision, value, Vec::new())? {
                    return Err(crate::Error::Conflict(name.into()));
                }
            }
            Ok(())
        };
        let mut failed = Vec::new();
        for Definition { name, header, .. } in applied {
            let start = || wait_ready(self.data, node, name, START_TIMEOUT);
            if let Some(Err(why)) = header.is_installed.then(start) {
                // The other lines are the service's log.
                let why = Error::NotStarted(why.lines().take(1).collect());
                failed.push((name.clone(), *header, why.into()));
            } else {
                report(name, header, "")?;
            }
        }
        for (name, header, why) in problems.iter().chain(&failed) {
            report(name, header, &why.to_string())?;
        }
        Ok(failed)
    }
}

/// An error that lists the problems, if there are any.
pub(super) fn into_result(problems: Vec<Problem>) -> Result<()> {
    let problems = Vec::from_iter(problems.into_iter().map(|(name, _, why)| (name, why)));
    match problems.is_empty() {
        true => Ok(()),
        false => Err(crate::Error::Sync(problems)),
    }
}

/// `service status`. A removed service is listed only for the nodes that may still have it.
pub(super) fn status(records: Records<'_>) -> Result<Output> {
    let mut rows = rows(records, &records.headers_in(SERVICE_RECORD_PREFIX)?)?;
    rows.retain(|row| field(row, "state") != REMOVED);
    let text = match rows.is_empty() {
        true => {
            "The cluster has no custom service; see `trousseau service install --help`.\n".into()
        }
        false => Report::Table(COLUMNS, rows.clone()).render(false),
    };
    Ok((text, rows.into()))
}

/// Waits for the reports of the nodes that are online, and returns the result of a command.
pub(super) fn wait_for_nodes(records: Records<'_>, changed: &[Definition]) -> Result<Output> {
    let headers = changed
        .iter()
        .map(|one| (one.name.clone(), one.header))
        .collect();
    let until = Instant::now() + STANDBY_TIMEOUT;
    let rows = loop {
        let rows = rows(records, &headers)?;
        if until < Instant::now() || rows.iter().all(|row| field(row, "state") != PENDING) {
            break rows;
        }
        std::thread::sleep(POLL_INTERVAL);
    };
    let summary = changed.iter().map(
        |Definition { name, header, .. }| match header.is_installed {
            true => format!("The cluster has version {} of {name}.\n", header.serial),
            false => format!("Removed {name} from the cluster. Any stored data is kept.\n"),
        },
    );
    let table = Report::Table(COLUMNS, rows.clone()).render(false);
    Ok((String::from_iter(summary) + &table, rows.into()))
}

/// One row for each service and member.
fn rows(records: Records<'_>, headers: &BTreeMap<String, Header>) -> Result<Vec<Value>> {
    let (reports, members) = (records.list(PREFIX)?, records.member_rows()?);
    let mut rows = Vec::new();
    for (name, header) in headers {
        for member in &members {
            let report = reports.get(&format!("{}/{name}", field(member, "key")));
            let report = report.and_then(|bytes| str::from_utf8(bytes).ok());
            let (state, problem) = state(header, member, report);
            rows.push(json!({
                "name": name, "version": header.is_installed.then_some(header.serial),
                "node": field(member, "name"), "state": state,
                "problem": problem.map(|text| text.replace(char::is_control, " ")),
            }));
        }
    }
    Ok(rows)
}

fn state<'a>(
    header: &Header,
    member: &Value,
    report: Option<&'a str>,
) -> (&'static str, Option<&'a str>) {
    let problem = report.and_then(|text| text.strip_prefix(&format!("{} ", header.deployment)));
    let (is_online, version) = (field(member, "state") == "alive", field(member, "version"));
    let is_old = !version.is_empty() && release::of_version(version) < release::V0_4;
    match problem {
        Some("") if !header.is_installed => (REMOVED, None),
        None if !header.is_installed && is_old && report.is_none() => (REMOVED, None),
        None if !is_online => ("offline", Some("it applies the change when it returns")),
        _ if !is_online => ("offline", None),
        Some("") => ("installed", None),
        Some(why) => ("failed", Some(why)),
        None if is_old => ("failed", Some("this node needs release 0.4")),
        None => (PENDING, None),
    }
}
