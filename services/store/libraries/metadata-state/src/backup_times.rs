//! Records when the last backups completed, so that `status` can warn if backups stop.

use super::Outcome;
use super::changes::{self, Changes};
use super::rows;
use super::store::Rows;
use crate::Error;
use protocol::metadata::{BACKUP_INTERVAL_MIN_MS, BackupTimes, Reply};

pub(super) fn read<R: Rows>(rows: &R) -> Result<Option<BackupTimes>, Error> {
    changes::get(rows, &rows::backup_times(), "backup times")
}

/// Records that a backup has just completed.
pub(super) fn record<R: Rows>(changes: &mut Changes<'_, R>) -> Result<Outcome, Error> {
    let last_ms = changes.at_ms;
    let earlier_ms = read(changes.rows)?.and_then(|before| {
        let is_separate_backup = last_ms >= before.last_ms.saturating_add(BACKUP_INTERVAL_MIN_MS);
        if is_separate_backup {
            Some(before.last_ms)
        } else {
            before.earlier_ms
        }
    });
    let times = BackupTimes {
        last_ms,
        earlier_ms,
    };
    changes.put(rows::backup_times(), &times)?;
    Ok(Ok(Reply::Done))
}
