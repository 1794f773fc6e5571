//! The state of a node's scheduled backups, and when the next one is due. No I/O.

pub(super) mod summary;

use crate::safety::{Finding, Kind, Level};
use protocol::backup_writer::{TargetLocation, WrittenBackup};
use protocol::message;
use protocol::message::Message;
use serde::{Deserialize, Serialize};

const MINUTE_MS: u64 = 60_000;
const DAY_MS: u64 = 24 * 60 * MINUTE_MS;
/// The pause after the first failure. It doubles with each further one.
const BACKOFF_MS_MIN: u64 = MINUTE_MS;
const BACKOFF_MS_MAX: u64 = 60 * MINUTE_MS;
/// A node waits this long for each node whose turn comes first. That is enough to see that one of
/// them has started.
const TURN_MS: u64 = MINUTE_MS;
/// A node whose backup has taken longer may have a slow uplink, and gives way to quicker nodes.
const QUICK_RUN_MS_MAX: u64 = 5 * MINUTE_MS;
/// It tries again after this time, because the cause may have been a large change.
const SLOW_RUN_EXPIRY_MS: u64 = 30 * DAY_MS;
/// The lock of a lost node expires after 30 minutes. A target that stays locked for longer is a fault.
const LOCK_WAIT_MS_MAX: u64 = 40 * MINUTE_MS;
/// A time further in the future comes from a wrong clock, and must not postpone backups.
const CLOCK_SKEW_MS_MAX: u64 = 60 * MINUTE_MS;

/// The parts of `[backup]` that are not secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupSchedule {
    /// The name of the target.
    pub target: String,
    /// Whether that name means the same target on all nodes: a bucket, but not a directory.
    pub is_shared: bool,
    /// When backups are due.
    pub timing: BackupTiming,
}

/// When backups are due. The first one is due at once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupTiming {
    /// This many milliseconds after the start of the last one.
    Interval(u64),
    /// Each day, this many milliseconds after midnight UTC.
    Daily(u64),
}

impl BackupTiming {
    fn next_after(self, last_ms: u64) -> u64 {
        match self {
            Self::Interval(interval_ms) => last_ms.saturating_add(interval_ms),
            Self::Daily(time_ms) => {
                let same_day_ms = last_ms - last_ms % DAY_MS + time_ms;
                same_day_ms + if same_day_ms > last_ms { 0 } else { DAY_MS }
            }
        }
    }
}

/// The backups of one node to one target. Times are in milliseconds since 1970.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Record {
    pub(super) target: String,
    is_shared: bool,
    /// Where the target was at the last backup.
    pub(super) location: Option<TargetLocation>,
    /// The start of the last run that created a backup, even an incomplete one. That is not
    /// retried, because the copies would push older backups out of `keep`.
    created_ms: Option<u64>,
    /// The end of the last run that succeeded.
    success_ms: Option<u64>,
    /// The runs that have started since the last backup was created.
    attempts: u32,
    /// The start of the current run, or the end of the last.
    attempt_ms: u64,
    pub(super) is_running: bool,
    /// Why the last run failed, or what is wrong with the backup that it created.
    problem: Option<String>,
    /// The same with its codes, for a failed run. Release 0.3 does not write it.
    failure: Option<Message>,
    pub(super) next_ms: u64,
    /// Since when each run has found the target locked.
    locked_ms: Option<u64>,
    /// The start and end of this node's last backup, unless that was the first one in the target.
    /// Release 0.3 does not write it.
    own_run_ms: Option<(u64, u64)>,
}

/// A member with a `[backup]` section.
#[derive(Clone)]
pub(super) struct Peer {
    pub(super) node: String,
    pub(super) record: Record,
    pub(super) is_alive: bool,
    /// Whether its turn comes before this node's, if both are equally quick.
    pub(super) has_lower_key: bool,
}

impl Peer {
    /// A stalled run does not count. The target's lock still excludes one that is only slow.
    pub(super) fn is_writing(&self, now_ms: u64) -> bool {
        self.is_alive && self.record.is_running && !self.record.is_stalled(now_ms)
    }
}

impl Record {
    /// The record for the configured target: `existing`, or a new one if the target has changed.
    pub(super) fn for_target(existing: Option<Self>, schedule: &BackupSchedule) -> Self {
        let existing = existing.filter(|record| record.target == schedule.target);
        existing.unwrap_or_else(|| Self {
            target: schedule.target.clone(),
            is_shared: schedule.is_shared,
            ..Self::default()
        })
    }

    /// The stored record, for a process that has just started. It retries at once, unless the
    /// backups themselves may be the cause of the restarts.
    pub(super) fn after_restart(mut self) -> Self {
        let was_interrupted = std::mem::take(&mut self.is_running);
        if was_interrupted && self.attempts > 1 {
            self.set_failure(Some(message!(
                "backup-interrupted",
                "the backup to {target} was interrupted",
                target = self.target
            )));
        } else if self.attempts > 0 {
            self.attempt_ms = 0;
        }
        self
    }

    /// The peers that write to the same target.
    pub(super) fn sharing_target(&self, mut peers: Vec<Peer>) -> Vec<Peer> {
        peers.retain(|peer| self.is_shared && peer.record.target == self.target);
        peers
    }

    /// Adopts the backups of `peers`, which share the target.
    fn adopt(&mut self, peers: &[Peer], now_ms: u64) {
        let is_credible = |at_ms: &u64| is_credible(*at_ms, now_ms);
        self.created_ms = self.created_ms.filter(is_credible);
        for Peer { record, .. } in peers {
            self.location = self.location.or(record.location);
            self.success_ms = self.success_ms.max(record.success_ms.filter(is_credible));
            if record.created_ms.filter(is_credible) > self.created_ms {
                (self.created_ms, self.attempts, self.locked_ms) = (record.created_ms, 0, None);
                self.next_ms = record.next_ms;
                self.set_failure(None);
            }
        }
    }

    /// Adopts the backups of `peers`, which share the target, and sets the time of the next run.
    pub(super) fn plan(&mut self, timing: BackupTiming, peers: &[Peer], now_ms: u64) {
        self.adopt(peers, now_ms);
        let lost = peers
            .iter()
            .filter(|one| !one.is_alive && one.record.is_running);
        let lost_runs_ms = lost.map(|one| one.record.attempt_ms);
        let due_ms = match self.attempts.checked_sub(1) {
            None => self.created_ms.map_or(0, |last_ms| {
                let unfinished = lost_runs_ms.filter(|start_ms| *start_ms > last_ms);
                unfinished.fold(timing.next_after(last_ms), u64::min)
            }),
            Some(_) if !is_credible(self.attempt_ms, now_ms) => 0,
            Some(retries) => {
                let backoff_ms = BACKOFF_MS_MIN.saturating_mul(2_u64.saturating_pow(retries));
                self.attempt_ms + backoff_ms.min(BACKOFF_MS_MAX)
            }
        };
        let own_ms = self.slow_run_ms(now_ms);
        let ahead = peers.iter().filter(|one| {
            let other_ms = one.record.slow_run_ms(now_ms);
            one.is_alive && (other_ms < own_ms || (other_ms == own_ms && one.has_lower_key))
        });
        self.next_ms = due_ms.saturating_add(TURN_MS * ahead.count() as u64);
    }

    /// How long this node's last backup took, if it was slow and is recent.
    fn slow_run_ms(&self, now_ms: u64) -> Option<u64> {
        let (start_ms, end_ms) = self.own_run_ms?;
        let run_ms = end_ms.saturating_sub(start_ms);
        let is_recent = now_ms.abs_diff(end_ms) < SLOW_RUN_EXPIRY_MS;
        (run_ms > QUICK_RUN_MS_MAX && is_recent).then_some(run_ms)
    }

    pub(super) fn start(&mut self, now_ms: u64) {
        self.attempts = self.attempts.saturating_add(1);
        (self.attempt_ms, self.is_running) = (now_ms, true);
    }

    pub(super) fn finish(&mut self, result: &Result<WrittenBackup, Message>, now_ms: u64) {
        match result {
            Ok(written) => {
                (self.created_ms, self.attempts) = (Some(self.attempt_ms), 0);
                self.success_ms = written.is_success.then_some(now_ms).or(self.success_ms);
                self.own_run_ms = self.location.and(Some((self.attempt_ms, now_ms)));
                self.location = Some(written.location);
                (self.problem, self.failure) = (written.problem.clone(), None);
            }
            Err(reason) => self.set_failure(Some(reason.clone())),
        }
        (self.attempt_ms, self.is_running, self.locked_ms) = (now_ms, false, None);
    }

    /// Ends a run that has found the target locked. While the lock may be that of a lost node, such
    /// runs count as one failure, so they neither back off nor raise an alert.
    pub(super) fn finish_locked(&mut self, reason: Message, now_ms: u64) {
        let since_ms = self.locked_ms.unwrap_or(now_ms);
        if self.locked_ms.is_some() && now_ms.abs_diff(since_ms) < LOCK_WAIT_MS_MAX {
            self.attempts = self.attempts.saturating_sub(1);
        }
        self.finish(&Err(reason), now_ms);
        self.locked_ms = Some(since_ms);
    }

    fn set_failure(&mut self, failure: Option<Message>) {
        (self.problem, self.failure) = (failure.as_deref().map(Into::into), failure);
    }

    /// The finding for a failed or flawed run. A failure triggers an alert when its first retry
    /// has failed, too.
    fn finding(&self, node: &str) -> Option<Finding> {
        let problem = self.problem.as_deref()?.trim_end_matches('.');
        let problem = self.failure.clone().unwrap_or_else(|| problem.into());
        let (message, remedy) = match self.failures() {
            0 => (
                message!(
                    "backup-problem",
                    "The last scheduled backup on {node} reported a problem. {problem}.",
                    node,
                    problem
                ),
                message!(
                    "backup-problem-advice",
                    "Correct it, then run on {node}: `trousseau backup now`.",
                    node
                ),
            ),
            _ => (
                message!(
                    "backup-failed",
                    "The scheduled backup on {node} has failed: {problem}.",
                    node,
                    problem
                ),
                message!(
                    "backup-failed-advice",
                    "The node retries at least once an hour. To retry at once, run on {node}: `trousseau backup now`.",
                    node
                ),
            ),
        };
        Some(Finding {
            kind: Kind::new("backup-failed").fixed_on(node, &["backup", "now"]),
            level: Level::Note,
            subject: match self.failures() {
                1 => String::new(),
                _ => format!("scheduled backup on {node}"),
            },
            message,
            remedy,
        })
    }

    fn is_stalled(&self, now_ms: u64) -> bool {
        self.is_running && now_ms.saturating_sub(self.attempt_ms) > DAY_MS
    }

    /// The finding for a run that may hang.
    fn stalled_finding(&self, node: &str, now_ms: u64) -> Option<Finding> {
        self.is_stalled(now_ms).then(|| Finding {
            kind: Kind::new("backup-stalled").with("node", node),
            level: Level::Note,
            subject: format!("scheduled backup on {node}"),
            message: message!(
                "backup-stalled",
                "The scheduled backup on {node} has been running for more than a day.",
                node
            ),
            remedy: message!(
                "backup-stalled-advice",
                "`trousseau logs backup-writer` shows its progress. If there is none, check the target and restart the node."
            ),
        })
    }

    /// The runs that have ended without a backup since the last one was created.
    fn failures(&self) -> u32 {
        self.attempts.saturating_sub(self.is_running.into())
    }
}

fn is_credible(at_ms: u64, now_ms: u64) -> bool {
    at_ms <= now_ms.saturating_add(CLOCK_SKEW_MS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use BackupTiming::{Daily, Interval};
    use std::collections::BTreeMap;

    const HOUR_MS: u64 = 60 * MINUTE_MS;
    const NOON_MS: u64 = 20_000 * DAY_MS + 12 * HOUR_MS;

    fn written(problem: Option<&str>) -> Result<WrittenBackup, Message> {
        Ok(WrittenBackup {
            name: String::new(),
            summary: String::new(),
            is_success: problem.is_none(),
            problem: problem.map(Into::into),
            location: TargetLocation::External,
        })
    }

    /// The record after runs with these results at noon.
    fn after(results: &[Result<WrittenBackup, Message>]) -> Record {
        let mut record = Record::default();
        for result in results {
            record.start(NOON_MS);
            record.finish(result, NOON_MS);
        }
        record
    }

    fn next_ms(mut record: Record, timing: BackupTiming, now_ms: u64) -> u64 {
        record.plan(timing, &[], now_ms);
        record.next_ms
    }

    #[test]
    fn next_backup_follows_the_last_and_is_made_up_if_missed() {
        assert_eq!(next_ms(after(&[]), Daily(0), NOON_MS), 0);
        for (timing, hours) in [
            (Interval(6 * HOUR_MS), 6),
            (Daily(13 * HOUR_MS), 1),
            (Daily(12 * HOUR_MS), 24),
            (Daily(3 * HOUR_MS), 15),
        ] {
            for now_ms in [NOON_MS, NOON_MS + 9 * DAY_MS] {
                let record = after(&[written(None)]).after_restart();
                assert_eq!(next_ms(record, timing, now_ms), NOON_MS + hours * HOUR_MS);
            }
        }
    }

    #[test]
    fn failures_back_off_and_alert_from_the_second() {
        for (failures, minutes) in [(1, 1), (2, 2), (3, 4), (7, 60), (200, 60)] {
            let record = after(&vec![Err("no route".into()); failures]);
            let finding = record.finding("attic").unwrap();
            assert!(finding.message.ends_with("attic has failed: no route."));
            assert_eq!(finding.subject.is_empty(), failures == 1);
            let expected = NOON_MS + minutes * MINUTE_MS;
            assert_eq!(next_ms(record.clone(), Daily(0), NOON_MS), expected);
            assert!(next_ms(record.after_restart(), Daily(0), NOON_MS) < NOON_MS);
        }
        let recovered = after(&[Err("no route".into()), written(None)]);
        assert!(recovered.finding("attic").is_none());
    }

    #[test]
    fn incomplete_backup_alerts_but_is_not_retried() {
        let record = after(&[written(Some("photos/cat is unreadable"))]);
        assert!(!record.finding("attic").unwrap().subject.is_empty());
        assert_eq!(record.success_ms, None);
        assert_eq!(next_ms(record, Interval(DAY_MS), NOON_MS), NOON_MS + DAY_MS);
    }

    #[test]
    fn only_the_first_interruption_is_retried_at_once() {
        let interrupt = |mut record: Record| {
            record.start(NOON_MS);
            record.after_restart()
        };
        let once = interrupt(after(&[written(None)]));
        assert!(once.finding("attic").is_none());
        assert!(next_ms(once.clone(), Daily(0), NOON_MS) < NOON_MS);
        let twice = interrupt(once);
        assert!(
            twice
                .finding("attic")
                .unwrap()
                .message
                .contains("interrupted")
        );
        assert_eq!(next_ms(twice, Daily(0), NOON_MS), NOON_MS + 2 * MINUTE_MS);
    }

    #[test]
    fn run_of_more_than_a_day_alerts_and_blocks_no_peer() {
        let mut record = Record::default();
        record.start(NOON_MS);
        let peer = Peer {
            node: "cellar".into(),
            record,
            is_alive: true,
            has_lower_key: true,
        };
        for (hours, is_stalled) in [(23, false), (25, true)] {
            let now_ms = NOON_MS + hours * HOUR_MS;
            assert_eq!(
                peer.record.stalled_finding("cellar", now_ms).is_some(),
                is_stalled
            );
            assert_eq!(peer.is_writing(now_ms), !is_stalled);
        }
    }

    #[test]
    fn run_of_a_lost_node_is_repeated_once() {
        let (mut own, start_ms) = (after(&[written(None)]), NOON_MS + HOUR_MS);
        let mut lost = [Peer {
            node: "cellar".into(),
            record: own.clone(),
            is_alive: false,
            has_lower_key: true,
        }];
        lost[0].record.start(start_ms);
        own.plan(Interval(DAY_MS), &lost, start_ms);
        assert_eq!(own.next_ms, start_ms);
        own.start(start_ms);
        own.finish(&written(None), start_ms);
        own.plan(Interval(DAY_MS), &lost, start_ms);
        assert_eq!(own.next_ms, start_ms + DAY_MS);
    }

    /// The nodes that make the daily backups, of some that need these minutes for one. The first
    /// backup takes ten times as long.
    fn writers(minutes: &[u64], days: u64) -> Vec<usize> {
        let mut records = vec![Record::default(); minutes.len()];
        let day = |day: u64| {
            let (due_ms, all) = (NOON_MS + day * DAY_MS, records.clone());
            for (own, record) in records.iter_mut().enumerate() {
                let others = all.iter().enumerate().filter(|(other, _)| *other != own);
                let peers = Vec::from_iter(others.map(|(other, record)| Peer {
                    node: other.to_string(),
                    record: record.clone(),
                    is_alive: true,
                    has_lower_key: other < own,
                }));
                record.plan(Daily(12 * HOUR_MS), &peers, due_ms);
            }
            let turns = BTreeMap::from_iter(records.iter().map(|one| one.next_ms).zip(0..));
            assert_eq!(turns.len(), minutes.len(), "two nodes have the same turn");
            let writer = turns.into_values().next().unwrap();
            let run_ms = minutes[writer] * MINUTE_MS * if day == 0 { 10 } else { 1 };
            let record: &mut Record = &mut records[writer];
            record.start(due_ms);
            record.finish(&written(None), due_ms + run_ms);
            writer
        };
        (0..days).map(day).collect()
    }

    #[test]
    fn slow_node_gives_way_to_the_quickest_for_a_month() {
        assert_eq!(writers(&[4, 1, 60], 4), [0, 0, 0, 0]);
        assert_eq!(writers(&[60, 4, 1], 4), [0, 0, 1, 1]);
        let all_slow = writers(&[60, 8, 20], 36);
        assert_eq!(all_slow[..4], [0, 0, 1, 2]);
        assert_eq!(all_slow[4..], [&[1; 28][..], &[0, 1, 2, 1]].concat());
    }

    #[test]
    fn lock_alerts_only_when_it_should_have_expired() {
        let mut record = Record::default();
        for minutes in 0..=40 {
            let now_ms = NOON_MS + minutes * MINUTE_MS;
            assert!(next_ms(record.clone(), Daily(0), now_ms) <= now_ms);
            record.start(now_ms);
            record.finish_locked("locked".into(), now_ms);
            assert_eq!(
                record.finding("attic").unwrap().subject.is_empty(),
                minutes < 40
            );
        }
    }

    #[test]
    fn times_from_a_wrong_clock_postpone_nothing() {
        for result in [written(None), Err("no route".into())] {
            assert_eq!(next_ms(after(&[result]), Daily(0), NOON_MS - DAY_MS), 0);
        }
    }

    #[test]
    fn backup_of_a_peer_counts_for_the_same_bucket_only() {
        for (is_shared, expected) in [(true, DAY_MS + TURN_MS), (false, MINUTE_MS)] {
            let mut own = Record {
                is_shared,
                ..after(&[Err("locked".into())])
            };
            let peers = own.sharing_target(vec![Peer {
                node: "cellar".into(),
                record: after(&[written(None)]),
                is_alive: true,
                has_lower_key: true,
            }]);
            own.plan(Interval(DAY_MS), &peers, NOON_MS);
            assert_eq!(own.next_ms, NOON_MS + expected);
            assert_eq!(own.finding("attic").is_none(), is_shared);
            assert_eq!(own.location.is_some(), is_shared);
        }
    }
}
