//! The clock that decides when versions, uploads, snapshots and retention periods expire.
//!
//! A command's timestamp decides whether a retention or a snapshot has ended. So the proposer
//! stamps such commands with a lower bound of the real time, and the commands themselves need no
//! knowledge of clocks.

use super::changes::scan_prefix;
use super::rows::{self, SnapshotRow};
use super::store::Rows;
use super::{AnyChange, Expired, versions};
use crate::Error;
use protocol::metadata::{AttributeChange, BucketId, Change, ClockGap, RetentionPeriod, VersionId};
use std::ops::ControlFlow;

/// A lower bound of the current time, and the clock jumps that do not count towards an age.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ExpiryTime {
    /// Milliseconds since 1970.
    pub now_ms: u64,
    /// The clock jumps, sorted.
    pub gaps: Vec<ClockGap>,
}

impl From<u64> for ExpiryTime {
    fn from(now_ms: u64) -> Self {
        let gaps = Vec::new();
        Self { now_ms, gaps }
    }
}

impl ExpiryTime {
    /// An upper bound of the real time of an event with this timestamp.
    pub fn corrected(&self, stamp_ms: u64) -> u64 {
        self.gaps.iter().fold(stamp_ms, |ms, gap| {
            match (gap.first_ms..=gap.last_ms).contains(&ms) {
                true => ms.saturating_add(gap.length_ms),
                false => ms,
            }
        })
    }

    /// The time to compare with the expiry `end_ms`, which was computed from `stamp_ms`. If the
    /// expiry has passed only because of a clock jump, this is just before the expiry.
    fn for_end(&self, stamp_ms: u64, end_ms: u64) -> u64 {
        let shift_ms = self.corrected(stamp_ms).saturating_sub(stamp_ms);
        match (end_ms..end_ms.saturating_add(shift_ms)).contains(&self.now_ms) {
            true => end_ms.saturating_sub(1),
            false => self.now_ms,
        }
    }
}

/// The time for a command that can end a retention or a snapshot. For any other command, returns
/// `None` without calling `time`.
pub fn expiry_time_of<R: Rows>(
    rows: &R,
    change: &AnyChange,
    time: impl FnOnce() -> ExpiryTime,
) -> Result<Option<u64>, Error> {
    let (bucket, key, version) = match change {
        AnyChange::Reclaim => return for_snapshots(rows, &time()).map(Some),
        AnyChange::Expire {
            bucket,
            key,
            what: Expired::Noncurrent { order },
        }
        | AnyChange::ExpireTagged {
            bucket,
            key,
            what: Expired::Noncurrent { order },
            ..
        } => (bucket, key, Some(VersionId::Number(*order))),
        AnyChange::Client(
            Change::DeleteObject {
                bucket,
                key,
                version: version @ Some(_),
                ..
            }
            | Change::ChangeAttributes {
                bucket,
                key,
                version,
                change: AttributeChange::Retention { .. },
            },
        ) => (bucket, key, *version),
        _ => return Ok(None),
    };
    for_version(rows, (*bucket, key), version, &time()).map(Some)
}

fn for_version<R: Rows>(
    rows: &R,
    (bucket, key): (BucketId, &str),
    version: Option<VersionId>,
    time: &ExpiryTime,
) -> Result<u64, Error> {
    if time.gaps.is_empty() {
        return Ok(time.now_ms);
    }
    let Ok(head) = versions::find(rows, bucket, key, version)? else {
        return Ok(time.now_ms);
    };
    // A bucket's default retention expires an exact number of days after the timestamp. Any other
    // expiry is a client-supplied date.
    let day_ms = RetentionPeriod::Days(1).ms();
    let is_default = |until_ms: &u64| until_ms.abs_diff(head.modified_ms).is_multiple_of(day_ms);
    let until_ms = head.attributes.retention.map(|one| one.until_ms);
    Ok(match until_ms.filter(is_default) {
        Some(until_ms) => time.for_end(head.modified_ms, until_ms),
        None => time.now_ms,
    })
}

fn for_snapshots<R: Rows>(rows: &R, time: &ExpiryTime) -> Result<u64, Error> {
    let mut earliest_ms = time.now_ms;
    if time.gaps.is_empty() {
        return Ok(earliest_ms);
    }
    scan_prefix(rows, &rows::all_snapshots(), |_, value| {
        let all: Vec<SnapshotRow> = rows::decode(value, "snapshots")?;
        for row in all.iter().filter(|row| !row.dropped) {
            if let Some(until_ms) = row.snapshot.until_ms {
                earliest_ms = earliest_ms.min(time.for_end(row.snapshot.at_ms, until_ms));
            }
        }
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(earliest_ms)
}
