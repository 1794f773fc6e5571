//! `alerts`, and `findings`, from which the notifier sends them.

use crate::safety::{Finding, Kind, Level};
use crate::status::{self, Freshness, finding_json};
use crate::{QUERY_TIMEOUT, vault};
use command_syntax::{admin, inspect};
use console::report::{Answer, CommandError, Report, done};
use console::{Console, ReadOnlyConsole, optional_with_timeout};
use protocol::inspect::{InspectAnswer, InspectCall};
use protocol::message;
use protocol::message::Message;
use protocol::monitor;
use serde_json::{Value, json};
use std::cell::RefCell;

/// The maximum number of findings for alerts, so that they fit in a message.
const FINDINGS_MAX: usize = 100;
/// The vault entry with the time of the last test, because any node may be the one that sends.
const TEST_ENTRY: &str = "alerts/test";
/// A test is a finding for this long.
const TEST_MS: u64 = 120_000;
const LOG_LINES: u32 = 20;

thread_local! {
    static RECEIVERS: RefCell<Vec<String>> = RefCell::default();
}

#[derive(clap::Subcommand)]
pub(crate) enum Command {
    /// Show this node's receivers of alerts, the open alerts, and the last deliveries.
    #[command(add = inspect("alerts show"))]
    Show,
    /// Raise a test alert, which resolves itself after two minutes.
    #[command(add = admin("alerts test"))]
    Test,
}

/// Applies the node's configuration.
pub(crate) fn configure(receivers: Vec<String>) {
    RECEIVERS.set(receivers);
}

impl Command {
    pub(crate) async fn run(self, console: &Console) -> Answer {
        let receivers = RECEIVERS.with_borrow(Clone::clone);
        match self {
            Self::Show => show(console, receivers).await,
            Self::Test if receivers.is_empty() => Err(CommandError::Coded(no_receiver())),
            Self::Test => {
                let existing = vault::get(console, TEST_ENTRY.into()).await?;
                let now = runtime::unix_ms().to_string();
                vault::put(console, TEST_ENTRY.into(), existing, now.into()).await?;
                let message = format!(
                    "Raised a test alert for {}. It is sent within 10 seconds; `trousseau alerts show` on the sending node shows the result.",
                    receivers.join(", ")
                );
                done(message, json!({"receivers": receivers}))
            }
        }
    }
}

async fn show(console: &Console, receivers: Vec<String>) -> Answer {
    let status::Collected {
        assessment,
        is_incomplete,
        ..
    } = open_alerts(console, Freshness::Current).await?;
    let call = InspectCall::Logs {
        service: Some("notifier".into()),
        lines: LOG_LINES,
    };
    let log = match console.call_init(call).await {
        Ok(InspectAnswer::Logs(lines)) => lines,
        _ => Vec::new(),
    };
    let mut lines = vec![match receivers.is_empty() {
        true => format!("Warning: {}", no_receiver()),
        false => format!("Receivers: {}", receivers.join(", ")),
    }];
    lines.extend(status::lines(&assessment.findings));
    lines.extend(is_incomplete.then(|| status::INCOMPLETE.to_owned()));
    lines.extend((!log.is_empty()).then(String::new));
    lines.extend(log.iter().cloned());
    let findings = Value::from_iter(assessment.findings.iter().map(finding_json));
    let fields = json!({"receivers": receivers, "findings": findings, "log": log, "incomplete": is_incomplete});
    Ok(Report::Page(vec![Report::Lines(lines)], fields))
}

/// The findings that trigger alerts.
pub(crate) async fn findings(console: &ReadOnlyConsole) -> Result<monitor::Findings, CommandError> {
    let status::Collected {
        node,
        assessment,
        is_incomplete,
        ..
    } = open_alerts(console, Freshness::Periodic).await?;
    let alerts = assessment.findings.into_iter().map(|one| monitor::Finding {
        level: status::level_name(one.level).into(),
        what: one.message.as_str().into(),
        todo: one.remedy.as_str().into(),
        subject: one.subject,
    });
    Ok(monitor::Findings {
        node: node.name().into(),
        summary: assessment.summary.as_str().into(),
        findings: alerts.collect(),
        is_incomplete,
    })
}

/// The state of the cluster, with only the findings that trigger alerts.
async fn open_alerts(
    console: &ReadOnlyConsole,
    freshness: Freshness,
) -> Result<status::Collected, CommandError> {
    let (collected, test) =
        tokio::join!(status::collect(console, freshness), test_finding(console));
    let mut collected = collected?;
    let findings = &mut collected.assessment.findings;
    findings.splice(..0, collected.outages.findings());
    findings.retain(|one| !one.subject.is_empty());
    findings.truncate(FINDINGS_MAX);
    findings.extend(test);
    Ok(collected)
}

async fn test_finding(console: &ReadOnlyConsole) -> Option<Finding> {
    let entry = optional_with_timeout(QUERY_TIMEOUT, vault::get(console, TEST_ENTRY.into()));
    let at_ms: u64 = String::from_utf8(entry.await??.value).ok()?.parse().ok()?;
    (runtime::unix_ms().abs_diff(at_ms) < TEST_MS).then(|| Finding {
        kind: Kind::new("test"),
        level: Level::Note,
        subject: format!("{}{at_ms}", events::TEST_ALERT),
        message: message!("test-alert", "This is a test alert."),
        remedy: Message::default(),
    })
}

fn no_receiver() -> Message {
    message!(
        "no-alert-receiver",
        "this node has no receiver for alerts. To add one: `trousseau config set webhooks.phone=URL alerts=phone`."
    )
}
