//! The findings that only `overview` shows. They can be intended, so they raise no alert.

use crate::buckets::public::is_public_policy;
use crate::policy_survey::Survey;
use crate::safety::{Finding, Kind, Level};
use crate::{QUERY_TIMEOUT, access_keys, scheduled_backups};
use console::report::CommandError;
use console::{ReadOnlyConsole, optional_with_timeout};
use protocol::bucket_settings::SettingKind;
use protocol::message;
use protocol::metadata::{PolicyHolder, request};
use std::sync::LazyLock;
use tokio::sync::Mutex;

static SURVEY: LazyLock<Mutex<Survey>> = LazyLock::new(Mutex::default);

/// Whether it is known that no backup was ever completed.
pub(super) async fn lacks_backup(console: &ReadOnlyConsole) -> bool {
    let times = optional_with_timeout(QUERY_TIMEOUT, console.read(request::BackupTimes));
    matches!(times.await, Some(None))
}

pub(super) fn no_backup(is_standalone: bool) -> Finding {
    let (level, message) = match is_standalone {
        true => (
            Level::AtRisk,
            message!("only-copy", "This is the only copy of your data."),
        ),
        false => (
            Level::Note,
            message!(
                "no-backup",
                "The cluster has no backup. Replicas do not protect against deletion or ransomware."
            ),
        ),
    };
    let remedy = match scheduled_backups::is_configured() {
        true => message!(
            "first-backup-pending",
            "The first scheduled backup is not complete yet."
        ),
        false => message!("set-up-backup", "Set up a backup."),
    };
    Finding {
        kind: Kind::new("no-backup"),
        level,
        subject: String::new(),
        message,
        remedy,
    }
}

/// The public buckets that are not web sites.
pub(super) async fn public_buckets(console: &ReadOnlyConsole) -> Vec<Finding> {
    let mut survey = SURVEY.lock().await;
    continue_search(console, &mut survey).await
}

async fn continue_search(console: &ReadOnlyConsole, survey: &mut Survey) -> Vec<Finding> {
    let read_page = async |after| console.read(request::ListNonSitePolicies { after }).await;
    let check = async |holder: &PolicyHolder, text: &str| check(console, holder, text).await;
    let mut found = survey.findings(read_page, check).await;
    found.extend(survey.is_partial().then(partial_search));
    found
}

async fn check(
    console: &ReadOnlyConsole,
    holder: &PolicyHolder,
    text: &str,
) -> Result<Option<Finding>, CommandError> {
    let PolicyHolder::Bucket(name) = holder else {
        return Ok(None);
    };
    if !is_public_policy(name, text.as_bytes()) {
        return Ok(None);
    }
    // While a member runs a release before 0.4, the list includes the sites.
    let found = access_keys::authorize(console, None, Some(name)).await?;
    let kinds = found.documents.kinds;
    let is_site = kinds.has(SettingKind::Website) || kinds.has(SettingKind::Site);
    Ok((found.bucket.is_some() && !is_site).then(|| public_bucket(name)))
}

fn partial_search() -> Finding {
    Finding {
        kind: Kind::new("public-buckets-unchecked"),
        level: Level::Note,
        subject: String::new(),
        message: message!(
            "public-buckets-unchecked",
            "Not all buckets have been checked for public access yet."
        ),
        remedy: message!(
            "public-buckets-unchecked-advice",
            "Each `trousseau cluster overview` continues the check."
        ),
    }
}

fn public_bucket(name: &str) -> Finding {
    let kind = Kind::new("public-bucket").with("bucket", name);
    Finding {
        kind: kind.fixed_by(&["bucket", "public", name, "off"]),
        level: Level::Note,
        subject: String::new(),
        message: message!(
            "public-bucket",
            "The bucket {name} is open to everybody, without a key.",
            name
        ),
        remedy: message!(
            "public-bucket-advice",
            "If that is not intended: `trousseau bucket public {name} off`.",
            name
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use console::testing::{self, MockNode};

    #[test]
    fn failed_first_page_is_noted_until_a_search_completes() {
        testing::run(async {
            let (mock, mut survey) = (MockNode::new(), Survey::default());
            let console = testing::console(&mock, crate::APPLICATION);
            mock.missing.replace(Some("metadata"));
            let found = continue_search(&console, &mut survey).await;
            assert_eq!(found, [partial_search()]);

            mock.missing.replace(None);
            let console = testing::console(&mock, crate::APPLICATION);
            assert!(continue_search(&console, &mut survey).await.is_empty());
        });
    }
}
