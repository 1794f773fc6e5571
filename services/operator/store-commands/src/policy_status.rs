//! Findings about stored policies that would fail validation if submitted now.

use crate::policy_survey::Survey;
use crate::safety::{Finding, Kind, Level};
use crate::status::Freshness;
use crate::{access_keys, key_policy};
use console::ReadOnlyConsole;
use console::report::CommandError;
use protocol::message;
use protocol::metadata::{PolicyHolder, request};
use s3_wire::policy::{Policy, PolicyOwner};
use std::sync::LazyLock;
use tokio::sync::Mutex;

/// The maximum length of an error message in characters. The message quotes the policy.
const ERROR_CHARS_MAX: usize = 300;

static SURVEY: LazyLock<Mutex<Survey>> = LazyLock::new(Mutex::default);

pub(crate) async fn findings(console: &ReadOnlyConsole, freshness: Freshness) -> Vec<Finding> {
    let read_page = async |after| console.read(request::ListPolicies { after }).await;
    let check = async |holder: &PolicyHolder, text: &str| check(console, holder, text).await;
    let read_one = async |holder: &PolicyHolder| read_policy(console, holder).await;
    let mut survey = SURVEY.lock().await;
    // Each login changes the revision, so commands also pause between two scans of many policies.
    let scan = survey.periodic_findings(read_page, read_one, check);
    match freshness {
        Freshness::Current => scan.await,
        // A scan that takes many rounds must not keep all other alerts open.
        Freshness::Periodic => console::track_timeouts(scan).await.0,
    }
}

/// `None` if the holder has no policy, or if it cannot be read.
async fn read_policy(console: &ReadOnlyConsole, holder: &PolicyHolder) -> Option<String> {
    match holder {
        PolicyHolder::Bucket(name) => {
            let found = access_keys::authorize(console, None, Some(name)).await;
            found.ok()?.documents.bucket_policy
        }
        PolicyHolder::Key(key) => {
            let access_key = key.clone();
            let policy = console.read(request::GetKeyPolicy { access_key }).await;
            String::from_utf8(policy.ok()??).ok()
        }
    }
}

async fn check(
    console: &ReadOnlyConsole,
    holder: &PolicyHolder,
    text: &str,
) -> Result<Option<Finding>, CommandError> {
    let (error, name, remedy) = match holder {
        PolicyHolder::Bucket(name) => (
            Policy::parse_new(text.as_bytes(), PolicyOwner::Bucket(name))
                .err()
                .map(|error| error.message.to_string()),
            message!("named-bucket", "bucket {name}", name),
            message!(
                "correct-bucket-policy",
                "Save it with `aws s3api get-bucket-policy --bucket {name} --query Policy --output text > policy.json`, correct it, and run `aws s3api put-bucket-policy --bucket {name} --policy file://policy.json`.",
                name
            ),
        ),
        PolicyHolder::Key(key) => (
            key_policy::policy_error(console, text).await?,
            message!("named-key", "key {key}", key),
            message!(
                "correct-key-policy",
                "Save it with `trousseau key policy {key} > policy.json`, correct it, and run `trousseau key policy {key} --file policy.json`.",
                key
            ),
        ),
    };
    Ok(error.map(|error| {
        let error: String = error.chars().take(ERROR_CHARS_MAX).collect();
        Finding {
            kind: Kind::new("policy"),
            level: Level::Note,
            subject: format!("policy of {name}"),
            message: message!(
                "policy-ineffective",
                "A part of the policy of {name} has no effect. {error}.",
                name,
                error
            ),
            remedy,
        }
    }))
}
