//! The `reach` command, and the results of external reachability tests for `status` and `publish`.

use crate::publish::address;
use crate::safety::{Finding, Kind, Level};
use crate::{QUERY_TIMEOUT, router};
use console::report::{Answer, CommandError, Report};
use console::{Console, ReadOnlyConsole, optional_with_timeout};
use protocol::message;
use protocol::message::Message;
use protocol::port_forwarding::ExternalPort;
use protocol::reach::{Obstacle, Reach, ReachAnswer, ReachCall, TESTS, Test};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::net::IpAddr;
use stored_certificates::is_address;

/// How long a test result stays valid.
const VALID_MS: u64 = 10 * 60_000;

/// `reach [HOST]`.
pub(crate) async fn reach(console: &Console, host: Option<&str>) -> Answer {
    let tests = test(console, host).await?;
    let mut found = router::findings(&router::ports(console).await, &tests);
    found.extend(findings(&tests));
    let mut lines: Vec<String> = tests.iter().map(sentence).collect();
    lines.extend(crate::status::lines(&found));
    let found: Value = found.iter().map(crate::status::finding_json).collect();
    let fields = json!({"hosts": tests.iter().map(to_json).collect::<Value>(), "findings": found});
    Ok(Report::Page(vec![Report::Lines(lines)], fields))
}

/// Tests a host now; `None` tests the hosts of this node.
pub(crate) async fn test(console: &Console, host: Option<&str>) -> Result<Vec<Test>, CommandError> {
    if !is_public() {
        return Err(CommandError::Coded(message!(
            "no-public-address",
            "this node has no public address. Start it with --https [::]:443 --http [::]:80 --open-ports, \
             and --domain NAME if you have one, or set [https] in node.toml"
        )));
    }
    let call = ReachCall::Test(host.map(str::to_ascii_lowercase));
    match console.call::<Reach>("reach", TESTS, &call).await? {
        ReachAnswer::Tests(tests) => Ok(tests),
        _ => Err(CommandError::Mismatch("reach")),
    }
}

/// The tests of the last ten minutes.
pub(crate) async fn recent(console: &ReadOnlyConsole) -> Vec<Test> {
    let mut tests = last(console).await;
    // Ignore an IP address that serves no page: it has no certificate until something is published
    // there.
    let is_unused = |test: &Test| {
        is_address(&test.host) && matches!(test.obstacles[..], [Obstacle::NoPage(..)])
    };
    tests.retain(|test| test.at_ms + VALID_MS > runtime::since_boot_ms() && !is_unused(test));
    tests
}

/// Like [`recent`], without private names such as `s3.club.internal`, which have no visitors from
/// the internet.
pub(crate) async fn recent_public(console: &ReadOnlyConsole) -> Vec<Test> {
    let mut tests = recent(console).await;
    tests.retain(|test| is_address(&test.host) || s3_wire::hosts::is_public(&test.host));
    tests
}

/// The addresses that this node's hosts had in the last tests.
pub(crate) async fn last_addresses(console: &Console) -> Vec<IpAddr> {
    let tests = last(console).await.into_iter();
    tests.flat_map(|test| test.addresses).collect()
}

/// The public addresses of this node, as far as it knows them.
pub(crate) async fn own_addresses(console: &ReadOnlyConsole) -> Option<Vec<IpAddr>> {
    match query(console, &ReachCall::Routes).await {
        Some(ReachAnswer::Routes(routes)) => Some(routes.own),
        _ => None,
    }
}

/// The ports that this node's router forwards to other running nodes.
pub(crate) async fn sibling_ports(console: &ReadOnlyConsole) -> BTreeSet<ExternalPort> {
    match query(console, &ReachCall::SiblingPorts).await {
        Some(ReachAnswer::SiblingPorts(ports)) => ports,
        _ => BTreeSet::new(),
    }
}

/// The results of the last tests; empty if `reach` does not respond.
async fn last(console: &ReadOnlyConsole) -> Vec<Test> {
    match query(console, &ReachCall::Last).await {
        Some(ReachAnswer::Tests(tests)) => tests,
        _ => Vec::new(),
    }
}

async fn query(console: &ReadOnlyConsole, call: &ReachCall) -> Option<ReachAnswer> {
    is_public().then_some(())?;
    optional_with_timeout(QUERY_TIMEOUT, console.query::<Reach>("reach", call)).await
}

fn is_public() -> bool {
    address().is_some_and(|address| address.is_public)
}

pub(crate) fn sentence(test: &Test) -> String {
    match (&test.host, &test.reached_by) {
        (host, Some(node)) => format!("{host} is reachable: {node} reached it from outside"),
        (host, None) if test.obstacles.is_empty() => {
            format!("{host} is not tested: that needs a member with public https in another zone")
        }
        (host, None) => format!("{host} fails for some or all visitors"),
    }
}

pub(crate) fn to_json(test: &Test) -> Value {
    json!({"host": test.host, "addresses": test.addresses, "reachable": test.reached_by.is_some(), "reached_by": test.reached_by})
}

/// One finding for each cause.
pub(crate) fn findings(tests: &[Test]) -> Vec<Finding> {
    let mut found = Vec::new();
    for test in tests {
        for obstacle in &test.obstacles {
            let (message, remedy) = diagnose(&test.host, obstacle);
            // The reasons change from one test to the next.
            let subject = match obstacle {
                Obstacle::NoAddress(_) => format!("no-address/{}", test.host),
                Obstacle::NoPage(at, _) => format!("no-page/{}/{at}", test.host),
                Obstacle::UpdatesStopped(_) => format!("records-stopped/{}", test.host),
                Obstacle::UpdateFailed(_) => format!("records-failed/{}", test.host),
                _ => message.to_string(),
            };
            let finding = Finding {
                kind: Kind::new("unreachable-from-outside"),
                level: Level::Note,
                subject,
                message,
                remedy,
            };
            if !found.contains(&finding) {
                found.push(finding);
            }
        }
    }
    found
}

/// Describes an obstacle and its remedy.
fn diagnose(host: &str, obstacle: &Obstacle) -> (Message, Message) {
    let set_record = message!(
        "set-address-record",
        "Set its record to your public address at your DNS provider, or configure [dns] in node.toml to update it automatically."
    );
    match obstacle {
        Obstacle::NoAddress(why) => (format!("{why}.").into(), set_record),
        Obstacle::WrongRecord(IpAddr::V4(at)) => (
            message!(
                "wrong-a-record",
                "{host} resolves to {at}, which is not the address of a running node.",
                host,
                at = at.to_string()
            ),
            set_record,
        ),
        Obstacle::WrongRecord(at) => (
            message!(
                "wrong-aaaa-record",
                "{host} has an AAAA record, {at}, that points to no running node, and visitors try it first.",
                host,
                at
            ),
            message!(
                "wrong-aaaa-record-advice",
                "Correct or remove this record at your DNS provider."
            ),
        ),
        Obstacle::StaleRecord(at) => (
            message!(
                "stale-record",
                "The public address has changed, and {host} still resolves to {at}.",
                host,
                at
            ),
            set_record,
        ),
        Obstacle::Ipv6Only => (
            message!(
                "ipv6-only",
                "{host} has IPv6 only, which many visitors cannot use.",
                host
            ),
            message!(
                "ipv6-only-advice",
                "Add an A record for a node with a public IPv4 address, which then relays their connections."
            ),
        ),
        Obstacle::PortClosed(at) => (
            message!(
                "https-port-closed",
                "Port 443 of {at} accepts no connection from outside.",
                at
            ),
            message!(
                "https-port-closed-advice",
                "Set up port forwarding to the node, or open the port in the firewalls of the router and the host."
            ),
        ),
        Obstacle::HttpClosed(at) => (
            message!(
                "http-port-closed",
                "Port 80 of {at} is blocked although port 443 works, so only https:// URLs work.",
                at
            ),
            message!(
                "http-port-closed-advice",
                "If the router forwards it, ask your ISP to unblock it, or omit --http."
            ),
        ),
        Obstacle::NoPage(at, why) => (
            message!(
                "host-not-served",
                "{at} does not serve {host}: {why}.",
                at,
                host,
                why
            ),
            message!(
                "host-not-served-advice",
                "See `trousseau certificate list`, and check whether the router forwards port 443 to another device."
            ),
        ),
        Obstacle::UpdatesStopped(why) => (
            message!(
                "records-stopped",
                "The records of {host} are no longer updated: {why}.",
                host,
                why
            ),
            message!(
                "records-stopped-advice",
                "Correct [dns] in node.toml and restart the node. If you fix the cause at the provider instead, run `trousseau restart names` and `trousseau site reach`."
            ),
        ),
        Obstacle::UpdateFailed(why) => (
            message!(
                "records-failed",
                "The records of {host} cannot be changed: {why}.",
                host,
                why
            ),
            message!(
                "records-failed-advice",
                "Correct [dns] in node.toml; `trousseau site reach` tries again."
            ),
        ),
    }
}
