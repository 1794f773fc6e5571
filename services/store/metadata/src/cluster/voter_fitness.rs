//! Rates each node as a place for one shard, from its free space and from earlier attempts.

use metadata_raft::Members;
use protocol::peers::SpaceReport;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// Room for this many shards of the same size is ample. The leaders choose independently, so all
/// of them may choose the same node.
pub(crate) const AMPLE_FACTOR: u64 = 16;
/// A shard of up to this size fits into the reserve of a full disk.
const SMALL_SHARD_BYTES: u64 = 1 << 20;
/// How long other candidates are preferred to one that did not respond.
const FAILURE_MEMORY: Duration = Duration::from_secs(2 * 60);
/// The same after a single quick failure. A node that has just joined is unreachable for a moment.
const FAILURE_MEMORY_MIN: Duration = Duration::from_secs(5);
/// Between these limits, a node is avoided for this many times as long as its calls have failed.
const BACKOFF_FACTOR: u32 = 4;
/// How long a node needs ample room after it has run out of space during a transfer. Multiplied by
/// the shard's number, so that the shards do not try again at the same time.
const OVERFLOW_MEMORY: Duration = Duration::from_secs(60 * 60);

/// The room on a node's disk for one shard, best first.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Room {
    /// See [`AMPLE_FACTOR`].
    #[default]
    Ample,
    /// The node has the shard and is not full, or has room for one and a half times the shard. The
    /// gap between the two prevents flapping.
    Enough,
    /// The disk is full, but the node has the shard or the shard is small.
    Full,
    /// The shard does not fit, so it is not sent.
    Insufficient,
    /// The replica is paused, and can catch up only if it is discarded first.
    Blocked,
}

/// The result of a rating.
#[derive(Debug, Clone, Default)]
pub(crate) struct Fitness {
    /// The room of each node that has reported its space.
    pub rooms: BTreeMap<u64, Room>,
    /// The nodes that are down, or did not respond recently.
    pub unresponsive: BTreeSet<u64>,
}

impl Fitness {
    pub(crate) fn room(&self, node: u64) -> Room {
        self.rooms.get(&node).copied().unwrap_or_default()
    }
}

/// The failed attempts of one shard's leader, with their times.
#[derive(Default)]
pub(crate) struct Attempts {
    /// Until when each node that did not respond is avoided.
    avoided_until: BTreeMap<u64, Instant>,
    /// The start of each node's first failed call since its last successful one.
    failing_since: BTreeMap<u64, Instant>,
    overflows: BTreeMap<u64, Instant>,
}

impl Attempts {
    /// Records the result of a call to a candidate, which began at `start`.
    pub(crate) fn record_call(&mut self, node: u64, start: Instant, has_succeeded: bool) {
        if has_succeeded {
            self.failing_since.remove(&node);
            return;
        }
        let time = self.failing_since.entry(node).or_insert(start).elapsed() * BACKOFF_FACTOR;
        self.avoid(node, time.clamp(FAILURE_MEMORY_MIN, FAILURE_MEMORY));
    }

    fn avoid(&mut self, node: u64, time: Duration) {
        let until = Instant::now() + time;
        let known = self.avoided_until.entry(node).or_insert(until);
        *known = until.max(*known);
    }

    /// Rates the nodes for a shard of `bytes` bytes.
    pub(crate) fn rate(
        &mut self,
        shard: u16,
        bytes: u64,
        members: &Members,
        reports: &BTreeMap<u64, SpaceReport>,
        down: &BTreeSet<u64>,
    ) -> Fitness {
        for learner in members.learners.difference(&members.reachable) {
            self.avoid(*learner, FAILURE_MEMORY);
        }
        // When a home's power returns, its first node must not replace a voter that still starts.
        // Gossip must agree, because a new leader has not heard from all voters yet.
        let mut voters = members.voters.iter().flatten();
        if voters.any(|voter| down.contains(voter) && !members.reachable.contains(voter)) {
            down.iter()
                .for_each(|node| self.avoid(*node, FAILURE_MEMORY));
        }
        self.avoided_until
            .retain(|_, until| *until > Instant::now());
        self.overflows
            .retain(|_, at| at.elapsed() < OVERFLOW_MEMORY * shard.into());
        let mut rooms = BTreeMap::new();
        for (node, report) in reports {
            let is_receiving = members.learners.contains(node) && !members.caught_up.contains(node);
            if is_receiving && report.spare_bytes == 0 {
                self.overflows.insert(*node, Instant::now());
            }
            rooms.insert(*node, self.room(shard, bytes, members, *node, report));
        }
        let unresponsive = self.avoided_until.keys().chain(down).copied().collect();
        Fitness {
            rooms,
            unresponsive,
        }
    }

    fn room(
        &self,
        shard: u16,
        bytes: u64,
        members: &Members,
        node: u64,
        report: &SpaceReport,
    ) -> Room {
        let (needed, is_small) = (bytes.saturating_add(bytes / 2), bytes <= SMALL_SHARD_BYTES);
        if let Some((_, stored)) = report.paused.iter().find(|(paused, _)| *paused == shard) {
            // The deletions are behind entries for which the node has no room.
            let has_shrunk = *stored > needed.max(SMALL_SHARD_BYTES);
            // All nodes keep the registry, so its learners are not new.
            let is_incomplete = shard != 0 && !is_small && members.learners.contains(&node);
            if (has_shrunk || is_incomplete) && !members.caught_up.contains(&node) {
                return Room::Blocked;
            }
        }
        let is_member = members.contains(node);
        match report.spare_bytes {
            0 if is_member || is_small => Room::Full,
            spare if spare >= bytes.saturating_mul(AMPLE_FACTOR) => Room::Ample,
            _ if is_member || is_small => Room::Enough,
            spare if spare >= needed && !self.overflows.contains_key(&node) => Room::Enough,
            _ => Room::Insufficient,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn node_that_was_down_with_a_voter_waits_for_its_return() {
        let mut attempts = Attempts::default();
        let mut is_candidate = |down: &[u64]| {
            let (voters, down) = (BTreeSet::from([1, 2, 3]), down.iter().copied().collect());
            let members = Members {
                reachable: &voters - &down,
                voters: vec![voters],
                ..Members::default()
            };
            let fitness = attempts.rate(1, 0, &members, &BTreeMap::new(), &down);
            !fitness.unresponsive.contains(&4)
        };
        assert!(!is_candidate(&[4]));
        assert!(is_candidate(&[3]), "it returned before the voter failed");
        assert!(!is_candidate(&[3, 4]));
        assert!(!is_candidate(&[3]));
        tokio::time::advance(FAILURE_MEMORY).await;
        assert!(is_candidate(&[3]));
    }

    #[test]
    fn joining_node_does_not_wait_for_a_voter_that_is_up() {
        let mut attempts = Attempts::default();
        let members = Members {
            voters: vec![[1, 2, 3].into()],
            reachable: [1, 2].into(),
            ..Members::default()
        };
        let mut rate = |down| attempts.rate(1, 0, &members, &BTreeMap::new(), &down);
        assert!(rate([4].into()).unresponsive.contains(&4));
        assert!(rate([].into()).unresponsive.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn node_is_avoided_longer_the_longer_its_calls_fail() {
        let mut attempts = Attempts::default();
        let mut seconds_avoided = async |call_seconds, has_succeeded| {
            let start = Instant::now();
            tokio::time::advance(Duration::from_secs(call_seconds)).await;
            attempts.record_call(4, start, has_succeeded);
            let (members, end) = (Members::default(), Instant::now());
            let mut rate = || attempts.rate(1, 0, &members, &BTreeMap::new(), &[].into());
            while rate().unresponsive.contains(&4) {
                tokio::time::advance(Duration::from_secs(1)).await;
            }
            end.elapsed().as_secs()
        };
        for expected in [5, 20, 100, 120] {
            assert_eq!(seconds_avoided(0, false).await, expected);
        }
        assert_eq!(seconds_avoided(0, true).await, 0);
        assert_eq!(seconds_avoided(10, false).await, 40, "a timeout");
    }

    #[test]
    fn transfer_that_did_not_fit_is_not_repeated() {
        let mut attempts = Attempts::default();
        let mut room = |spare_mib: u64, learner: Option<u64>| {
            let members = Members {
                learners: learner.into_iter().collect(),
                ..Members::default()
            };
            let report = SpaceReport {
                spare_bytes: spare_mib << 20,
                ..SpaceReport::default()
            };
            let reports = [(2, report)].into();
            let fitness = attempts.rate(1, 100 << 20, &members, &reports, &[].into());
            fitness.room(2)
        };
        assert_eq!(room(149, None), Room::Insufficient);
        assert_eq!(room(150, None), Room::Enough);
        assert_eq!(room(1, Some(2)), Room::Enough);
        assert_eq!(room(0, Some(2)), Room::Full);
        assert_eq!(room(150, None), Room::Insufficient);
        assert_eq!(room(1_600, None), Room::Ample);
    }
}
