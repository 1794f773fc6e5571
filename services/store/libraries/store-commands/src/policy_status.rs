//! Findings about stored policies that would fail validation if submitted now.

use crate::key_policy;
use crate::safety::{Finding, Kind, Level};
use console::Console;
use console::report::CommandError;
use protocol::metadata::{PolicyHolder, request};
use s3_wire::policy::{Policy, PolicyOwner};
use std::sync::LazyLock;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::timeout;

/// The scan's time budget per `status` call. The next call resumes the scan.
const SCAN_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum number of policies that are reported at a time.
const FINDINGS_MAX: usize = 20;
/// The maximum length of an error message in characters. The message quotes the policy.
const ERROR_CHARS_MAX: usize = 300;

static SURVEY: LazyLock<Mutex<Survey>> = LazyLock::new(Mutex::default);

#[derive(Default)]
struct Survey {
    /// The last complete scan.
    complete: Scan,
    /// The scan in progress, and its position.
    running: Option<(Scan, PolicyHolder)>,
}

#[derive(Default, Clone)]
struct Scan {
    /// The revision of the registry when the scan began.
    revision: u64,
    findings: Vec<Finding>,
}

/// The findings of the last complete scan. Policies are read again only after the registry has
/// changed.
pub(crate) async fn findings(console: &Console) -> Vec<Finding> {
    let mut survey = SURVEY.lock().await;
    // After an error or a timeout, the earlier findings stay.
    let _ = timeout(SCAN_TIMEOUT, survey.update(console)).await;
    survey.complete.findings.clone()
}

impl Survey {
    async fn update(&mut self, console: &Console) -> Result<(), CommandError> {
        loop {
            let (scan, after) = self.running.clone().unzip();
            let page = console.read(request::ListPolicies { after }).await?;
            let revision = page.revision;
            if scan.is_none() && revision == self.complete.revision {
                return Ok(());
            }
            let findings = Vec::new();
            let mut scan = scan.unwrap_or(Scan { revision, findings });
            for (holder, text) in page.policies {
                if scan.findings.len() < FINDINGS_MAX {
                    scan.findings.extend(check(console, &holder, &text).await?);
                }
            }
            let Some(next) = page.next else {
                (self.complete, self.running) = (scan, None);
                return Ok(());
            };
            self.running = Some((scan, next));
        }
    }
}

async fn check(
    console: &Console,
    holder: &PolicyHolder,
    text: &str,
) -> Result<Option<Finding>, CommandError> {
    let (error, name, remedy) = match holder {
        PolicyHolder::Bucket(name) => (
            Policy::parse_new(text.as_bytes(), PolicyOwner::Bucket(name))
                .err()
                .map(|error| error.message.to_string()),
            format!("bucket {name}"),
            format!(
                "Save it with `aws s3api get-bucket-policy --bucket {name} --query Policy --output text > policy.json`, correct it, and run `aws s3api put-bucket-policy --bucket {name} --policy file://policy.json`."
            ),
        ),
        PolicyHolder::Key(key) => (
            key_policy::policy_error(console, text).await?,
            format!("key {key}"),
            format!(
                "Save it with `trousseau key policy {key} > policy.json`, correct it, and run `trousseau key policy {key} --file policy.json`."
            ),
        ),
    };
    Ok(error.map(|error| {
        let error: String = error.chars().take(ERROR_CHARS_MAX).collect();
        Finding {
            kind: Kind::new("policy"),
            level: Level::Note,
            subject: format!("policy of {name}"),
            message: format!("A part of the policy of {name} has no effect. {error}."),
            remedy,
        }
    }))
}
