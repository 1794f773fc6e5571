//! The findings that only `overview` shows. They can be intended, so they raise no alert.

use crate::safety::{Finding, Kind, Level};
use crate::{QUERY_TIMEOUT, buckets, scheduled_backups};
use console::report::CommandError;
use console::{Console, optional_with_timeout};
use protocol::bucket_settings::SettingKind;
use protocol::metadata::{PolicyHolder, request};
use s3_wire::policy::{Policy, PolicyOwner};

/// The most public buckets that are reported.
const PUBLIC_BUCKETS_MAX: usize = 20;

/// Whether it is known that no backup was ever completed.
pub(super) async fn lacks_backup(console: &Console) -> bool {
    let times = optional_with_timeout(QUERY_TIMEOUT, console.read(request::BackupTimes));
    matches!(times.await, Some(None))
}

pub(super) fn no_backup(is_standalone: bool) -> Finding {
    let (level, message) = match is_standalone {
        true => (Level::AtRisk, "This is the only copy of your data."),
        false => (
            Level::Note,
            "The cluster has no backup. Replicas do not protect against deletion or ransomware.",
        ),
    };
    let remedy = match scheduled_backups::is_configured() {
        true => "The first scheduled backup is not complete yet.",
        false => "Set up a backup.",
    };
    Finding {
        kind: Kind::new("no-backup"),
        level,
        subject: String::new(),
        message: message.into(),
        remedy: remedy.into(),
    }
}

/// The public buckets that are not web sites, as far as they can be found in time.
pub(super) async fn public_buckets(console: &Console) -> Vec<Finding> {
    let mut found = Vec::new();
    optional_with_timeout(QUERY_TIMEOUT, scan(console, &mut found)).await;
    found
}

async fn scan(console: &Console, found: &mut Vec<Finding>) -> Result<(), CommandError> {
    let mut after = None;
    loop {
        let page = console.read(request::ListPolicies { after }).await?;
        for (holder, text) in page.policies {
            let PolicyHolder::Bucket(name) = holder else {
                continue;
            };
            let policy = Policy::parse(text.as_bytes(), PolicyOwner::Bucket(&name));
            if found.len() == PUBLIC_BUCKETS_MAX || !policy.is_ok_and(|one| one.is_public()) {
                continue;
            }
            let kinds = buckets::find(console, &name).await.map(|(_, kinds)| kinds);
            if kinds.is_ok_and(|all| !all.has(SettingKind::Website) && !all.has(SettingKind::Site))
            {
                found.push(public_bucket(&name));
            }
        }
        after = page.next;
        if after.is_none() || found.len() == PUBLIC_BUCKETS_MAX {
            return Ok(());
        }
    }
}

fn public_bucket(name: &str) -> Finding {
    let kind = Kind::new("public-bucket").with("bucket", name);
    Finding {
        kind: kind.fixed_by(&["bucket", "public", name, "off"]),
        level: Level::Note,
        subject: String::new(),
        message: format!("The bucket {name} is open to everybody, without a key."),
        remedy: format!("If that is not intended: `trousseau bucket public {name} off`."),
    }
}
