//! The findings about drives. A node with such a problem stores it in the vault, so that the node
//! that sends the alerts knows the drives of all others.

use crate::safety::{Finding, Kind, Level};
use crate::{QUERY_TIMEOUT, vault};
use console::{Console, ReadOnlyConsole, optional_with_timeout};
use protocol::drives::{BACKUP_MOUNT_POINT, Drive, Drives, Health};
use protocol::membership::{Member, MemberState};
use protocol::message;
use protocol::message::Message;
use serde::{Deserialize, Serialize};
use std::rc::Rc;
use std::time::Duration;

/// Vault entries are named with this prefix plus a node's key. The value is a list of [`Problem`]
/// in JSON.
const PREFIX: &str = "drives/";
const PUBLISH_INTERVAL: Duration = Duration::from_secs(60);
/// The most problems in a vault entry.
const PUBLISHED_MAX: usize = 16;
/// Many disks work for years with a few reallocated sectors.
const REALLOCATED_MAX: u64 = 50;
const WEAR_PERCENT_MAX: u64 = 90;

/// What is wrong with a drive.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Problem {
    /// The same for as long as the problem is, even if the drive gets another name.
    subject: String,
    /// The drive's name and description.
    drive: String,
    symptom: String,
    remedy: String,
    /// `symptom` and `remedy` with their codes. Release 0.3 does not write them.
    coded: Option<(Message, Message)>,
}

/// The kind and the description of each symptom, the most serious first.
pub(super) fn symptoms(health: &Health) -> Vec<(&'static str, Message)> {
    let above = |value: Option<u64>, limit| value.filter(|value| *value > limit);
    let unreadable = |count: u64| match count {
        1 => message!("drive-unreadable-sector", "has 1 unreadable sector"),
        _ => message!(
            "drive-unreadable-sectors",
            "has {count} unreadable sectors",
            count
        ),
    };
    let replaced = |count: u64| {
        message!(
            "drive-reallocated",
            "has {count} reallocated sectors",
            count
        )
    };
    let worn = |used: u64| {
        message!(
            "drive-worn",
            "has used {used} % of its rated endurance",
            used
        )
    };
    let failure = health.failure.as_ref();
    let pending = above(health.pending_sectors, 0);
    let reallocated = above(health.reallocated_sectors, REALLOCATED_MAX);
    let wear = above(health.wear_percent, WEAR_PERCENT_MAX);
    let all = [
        failure.map(|why| {
            (
                "failing",
                message!("drive-failing", "is failing: {why}", why),
            )
        }),
        pending.map(|number| ("unreadable sectors", unreadable(number))),
        reallocated.map(|number| ("reallocated sectors", replaced(number))),
        wear.map(|used| ("worn", worn(used))),
        health
            .is_too_hot
            .then(|| ("hot", message!("drive-hot", "is too hot"))),
    ];
    all.into_iter().flatten().collect()
}

/// The most serious problem of each drive that the node uses.
pub(super) fn of_drives(drives: &Drives) -> Vec<Problem> {
    let problem = |drive: &Drive| {
        let path = drive.paths.first()?;
        let (kind, symptom) = symptoms(drive.health.as_ref()?).into_iter().next()?;
        let remedy = match kind {
            "hot" => message!("drive-hot-advice", "Improve its cooling."),
            _ if drive.holds_data_directory => message!(
                "replace-main-drive",
                "It holds the node's data directory. Make sure that a backup or other nodes have the data, and replace the drive."
            ),
            _ if path == BACKUP_MOUNT_POINT => message!(
                "replace-backup-drive",
                "Replace the drive, and make a new backup."
            ),
            _ => message!(
                "replace-extra-drive",
                "Run `trousseau disk drain {path}` on that node, and replace the drive.",
                path
            ),
        };
        Some(Problem {
            subject: format!("{path}: {kind}"),
            drive: format!("{} ({})", drive.name, drive.description),
            symptom: symptom.to_string(),
            remedy: remedy.to_string(),
            coded: Some((symptom, remedy)),
        })
    };
    drives.all.iter().filter_map(problem).collect()
}

impl Problem {
    fn finding(self, node: &str) -> Finding {
        let uncoded = || (self.symptom.into(), self.remedy.into());
        let (symptom, remedy) = self.coded.unwrap_or_else(uncoded);
        Finding {
            kind: Kind::new("drive-health").with("node", node),
            level: Level::Note,
            subject: format!("drive of {node} for {}", self.subject),
            message: message!(
                "drive-health",
                "The drive {drive} of {node} {symptom}.",
                drive = self.drive,
                node,
                symptom
            ),
            remedy,
        }
    }
}

/// The findings about this node's drives, which are `own`, and about those of the other members.
pub(super) async fn findings(console: &ReadOnlyConsole, own: &Drives) -> Vec<Finding> {
    let (members, entries) = tokio::join!(
        console::status::members(console),
        optional_with_timeout(QUERY_TIMEOUT, vault::list(console, PREFIX))
    );
    let name = members.first().map_or("this node", |own| own.name.as_str());
    let mut findings = Vec::from_iter(of_drives(own).into_iter().map(|one| one.finding(name)));
    for entry in entries.unwrap_or_default() {
        let mut others = members.iter().skip(1);
        let owner = others.find(|member| entry.name == entry_name(member));
        if let Some(owner) = owner.filter(|member| member.state != MemberState::Left) {
            let problems = parse(&entry.value).into_iter();
            findings.extend(problems.map(|one| one.finding(&owner.name)));
        }
    }
    findings
}

/// Keeps this node's vault entry current. A node that has never had a problem writes nothing.
pub(crate) async fn publish(console: Rc<Console>) {
    let mut published = None;
    loop {
        // First, so that `disks` has read the drives after a start.
        tokio::time::sleep(PUBLISH_INTERVAL).await;
        let Some(mut problems) = super::last(&console).await.as_ref().map(of_drives) else {
            continue;
        };
        problems.truncate(PUBLISHED_MAX);
        if published.as_ref() != Some(&problems) {
            published = store(&console, &problems).await.map(|()| problems);
        }
    }
}

async fn store(console: &Console, problems: &[Problem]) -> Option<()> {
    let name = entry_name(console::status::members(console).await.first()?);
    let entry = vault::get(console, name.clone()).await.ok()?;
    if entry
        .as_ref()
        .map_or_else(Vec::new, |one| parse(&one.value))
        == problems
    {
        return Some(());
    }
    let value = serde_json::to_vec(problems).ok()?;
    vault::put(console, name, entry, value).await.ok()
}

fn entry_name(member: &Member) -> String {
    format!("{PREFIX}{}", member.key)
}

fn parse(value: &[u8]) -> Vec<Problem> {
    serde_json::from_slice(value).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn problem_from_release_0_3_keeps_its_text() {
        let stored = br#"[{"subject":"s","drive":"sda","symptom":"is too hot","remedy":"Cool."}]"#;
        let finding = parse(stored).remove(0).finding("n1");
        assert_eq!(finding.message, "The drive sda of n1 is too hot.");
        assert_eq!(finding.remedy, "Cool.");
    }

    #[test]
    fn each_used_drive_reports_its_most_serious_problem() {
        let check = |paths: &[&str], change: fn(&mut Health), expected: &str| {
            let mut health = Health::default();
            change(&mut health);
            let drive = Drive {
                name: "sdb".into(),
                paths: paths.iter().map(|path| path.to_string()).collect(),
                health: Some(health),
                ..Drive::default()
            };
            let drives = Drives {
                is_appliance: false,
                all: vec![drive],
            };
            let found = of_drives(&drives).into_iter().map(|one| one.finding("n1"));
            let text =
                String::from_iter(found.map(|one| one.message.to_string() + " " + &one.remedy));
            assert_eq!(text.is_empty(), expected.is_empty(), "{text}");
            assert!(text.contains(expected), "{text}");
        };
        let used = &["/mnt/b"];
        check(used, |one| one.reallocated_sectors = Some(8), "");
        check(
            used,
            |one| one.reallocated_sectors = Some(51),
            "51 reallocated",
        );
        check(used, |one| one.wear_percent = Some(91), "has used 91 %");
        check(
            used,
            |one| one.is_too_hot = true,
            "hot. Improve its cooling",
        );
        check(
            used,
            |one| (one.pending_sectors, one.is_too_hot) = (Some(1), true),
            "n1 has 1 unreadable sector. Run `trousseau disk drain /mnt/b`",
        );
        check(&[], |one| one.failure = Some("it is worn out".into()), "");
    }
}
