//! The `reach` command, and the results of external reachability tests for `status` and `publish`.

use crate::publish::ADDRESS;
use crate::router;
use crate::safety::{Finding, Level};
use console::report::{Answer, CommandError, Report};
use console::{Console, no_answer, unexpected_answer};
use protocol::reach::{Obstacle, Reach, ReachAnswer, ReachCall, TESTS, Test};
use serde_json::{Value, json};
use std::net::IpAddr;
use std::time::Duration;
use stored_certificates::is_address;
use tokio::time::timeout;

/// How long a test result stays valid.
const VALID_MS: u64 = 10 * 60_000;
/// How long `status` waits for the latest test results.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);

/// `reach [HOST]`.
pub(crate) async fn reach(console: &Console, host: Option<&str>) -> Answer {
    let tests = test(console, host).await?;
    let mut found = router::findings(&router::ports(console).await);
    found.extend(findings(&tests));
    let mut lines: Vec<String> = tests.iter().map(sentence).collect();
    lines.extend(crate::status::lines(&found));
    let found: Value = found.iter().map(crate::status::facts_of).collect();
    let facts = json!({"hosts": tests.iter().map(facts).collect::<Value>(), "findings": found});
    Ok(Report::Page(vec![Report::Lines(lines)], facts))
}

/// Tests a host now; `None` tests the hosts of this node.
pub(crate) async fn test(console: &Console, host: Option<&str>) -> Result<Vec<Test>, CommandError> {
    ask(console, ReachCall::Test(host.map(str::to_ascii_lowercase))).await
}

/// The tests of the last ten minutes.
pub(crate) async fn recent(console: &Console) -> Vec<Test> {
    let answer = timeout(ANSWER_WITHIN, ask(console, ReachCall::Last)).await;
    let mut tests = answer.ok().and_then(Result::ok).unwrap_or_default();
    // An address has no certificate until something is published there.
    let is_unused = |test: &Test| {
        is_address(&test.host) && matches!(test.obstacles[..], [Obstacle::NoPage(..)])
    };
    tests.retain(|test| test.at_ms + VALID_MS > runtime::since_boot_ms() && !is_unused(test));
    tests
}

async fn ask(console: &Console, call: ReachCall) -> Result<Vec<Test>, CommandError> {
    if !ADDRESS.get().is_some_and(|address| address.is_public) {
        return Err(CommandError::Failed(
            "this node has no public address. Start it with --https [::]:443 --http [::]:80 --open-ports, \
             and --domain NAME if you have one, or set [https] in node.toml".into(),
        ));
    }
    let answered = console.link::<Reach>("reach", TESTS).repeat(&call).await;
    match answered.map_err(|error| no_answer("reach", &error))? {
        (ReachAnswer::Tests(tests), _) => Ok(tests),
        _ => Err(unexpected_answer("reach")),
    }
}

pub(crate) fn sentence(test: &Test) -> String {
    match (&test.host, &test.reached_by) {
        (host, Some(node)) => format!("{host} is reachable: {node} has got its page from outside"),
        (host, None) if test.obstacles.is_empty() => {
            format!("{host} is not tested: that needs a member with public https in another zone")
        }
        (host, None) => format!("{host} fails for some or all visitors"),
    }
}

pub(crate) fn facts(test: &Test) -> Value {
    json!({"host": test.host, "addresses": test.addresses, "reachable": test.reached_by.is_some(), "reached_by": test.reached_by})
}

/// One finding for each cause.
pub(crate) fn findings(tests: &[Test]) -> Vec<Finding> {
    let mut found = Vec::new();
    for test in tests {
        for obstacle in &test.obstacles {
            let (what, todo) = told(&test.host, obstacle);
            // The details after the colon change from one test to the next.
            let subject = what.split(": ").next().unwrap_or_default().to_owned();
            let finding = Finding {
                level: Level::Note,
                subject,
                what,
                todo: todo.into(),
            };
            if !found.contains(&finding) {
                found.push(finding);
            }
        }
    }
    found
}

/// What has happened, and the next step.
fn told(host: &str, obstacle: &Obstacle) -> (String, &'static str) {
    const RECORD: &str = "Set its record to the public address of your home at the provider of the domain, or let the node do that: [dns] in node.toml.";
    match obstacle {
        Obstacle::NoAddress(why) => (format!("{why}."), RECORD),
        Obstacle::WrongRecord(IpAddr::V4(at)) => (
            format!("{host} leads to {at}, which is not the address of a running home."),
            RECORD,
        ),
        Obstacle::WrongRecord(at) => (
            format!(
                "{host} has an AAAA record, {at}, that leads to no running home, and visitors try it first."
            ),
            "Correct or remove this record at the provider of the domain.",
        ),
        Obstacle::FormerAddress(at) => (
            format!("The address of this home has changed, and {host} still leads to {at}."),
            RECORD,
        ),
        Obstacle::Ipv6Only => (
            format!("{host} has IPv6 only, which many visitors lack."),
            "Let an A record lead to a home of the cluster with a public IPv4 address, which passes them on.",
        ),
        Obstacle::PortClosed(at) => (
            format!("Port 443 of {at} accepts no connection from outside."),
            "Let the router forward it to the node, or allow it in the firewalls of router and host.",
        ),
        Obstacle::HttpClosed(at) => (
            format!(
                "Port 80 of {at} is blocked although port 443 works, so only addresses with https:// open."
            ),
            "If the router forwards it, ask the provider to unblock it, or leave --http out.",
        ),
        Obstacle::NoPage(at, why) => (
            format!("{at} gives no page for {host}: {why}."),
            "See `trousseau certificate list`, and whether the router leads port 443 to another device.",
        ),
        Obstacle::NotUpdated(why) => (
            format!("The records of {host} cannot be changed: {why}."),
            "Correct [dns] in node.toml; `trousseau reach` tries again.",
        ),
    }
}
