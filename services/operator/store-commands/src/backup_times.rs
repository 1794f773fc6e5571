//! When the last backup was made, and whether the next one is overdue.

use crate::safety::{Finding, Kind, Level};
use console::report::duration;
use protocol::message;
use protocol::metadata::BackupTimes;

/// The grace period for a late backup, in milliseconds.
const GRACE_MS: u64 = 24 * 3_600_000;

/// A finding if backups were made regularly and have stopped: two intervals plus the grace period
/// have passed since the last backup.
pub(crate) fn overdue(times: Option<BackupTimes>, now_ms: u64) -> Option<Finding> {
    let times = times?;
    let interval_ms = times.last_ms.saturating_sub(times.earlier_ms?);
    let age_ms = now_ms.saturating_sub(times.last_ms);
    let limit_ms = interval_ms.saturating_mul(2).saturating_add(GRACE_MS);
    let kind = Kind::new("backup-overdue");
    (age_ms > limit_ms).then(|| Finding {
        kind: match crate::scheduled_backups::is_configured() {
            true => kind.fixed_by(&["backup", "now"]),
            false => kind,
        },
        level: Level::Note,
        subject: "backup".into(),
        message: message!(
            "backup-overdue",
            "A backup is overdue: the last one was {age} ago, and the interval was {interval}.",
            age = duration(age_ms),
            interval = duration(interval_ms)
        ),
        remedy: message!(
            "backup-overdue-advice",
            "Check why backups have stopped (with [backup]: `trousseau status` on its node; with a systemd timer: `systemctl status trousseau-backup`), or run `trousseau backup create TARGET`."
        ),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_regular_backups_can_be_overdue() {
        const DAY: u64 = 24 * 3_600_000;
        let check = |earlier_ms, age_days: u64, expected: bool| {
            let times = BackupTimes {
                last_ms: 100 * DAY,
                earlier_ms,
            };
            let found = overdue(Some(times), (100 + age_days) * DAY + 1);
            assert_eq!(found.is_some(), expected, "{earlier_ms:?} {age_days}");
        };
        check(None, 300, false);
        check(Some(99 * DAY), 2, false);
        check(Some(99 * DAY), 3, true);
        check(Some(93 * DAY), 14, false);
        check(Some(93 * DAY), 15, true);
    }
}
