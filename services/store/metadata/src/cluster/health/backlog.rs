//! Combines the backlogs of all reachable nodes: what each node is missing, and which data is in
//! one zone only. No I/O.

use metadata_raft::raft_id_of;
use protocol::backlog::{
    Amount, Backlog, HOLDER_SETS_MAX, LogProgress, NodeBacklog, NodeLag, StoreBacklog, ZoneLag,
};
use protocol::cluster::{NODE_NAME_BYTES_MAX, NODES_MAX, NodeEntry, NodeKey, Roster};
use protocol::health::{Health, NodeHealth, ShardReport};
use protocol::membership::MemberState;
use protocol::placement::{PARTITIONS, PLACED_NODES_MAX};
use std::collections::{BTreeMap, BTreeSet};
use tokio::time::Instant;

/// The response of one node.
#[derive(Debug, Clone)]
pub(super) struct Report {
    pub(super) health: NodeHealth,
    /// `None` if the node runs a release before 0.3, or its release is not known yet.
    pub(super) backlog: Option<NodeBacklog>,
}

/// The responses of the reachable nodes.
pub(super) type Reports = BTreeMap<NodeKey, Report>;

impl Report {
    pub(super) fn store(&self) -> Option<&StoreBacklog> {
        self.backlog.as_ref()?.store.as_ref()
    }

    /// See [`StoreBacklog::generation`]; 0 if it is not reported.
    pub(super) fn generation(&self) -> u64 {
        self.store().map_or(0, |store| store.generation)
    }

    /// Whether the node has pending copies whose destinations it does not report.
    pub(super) fn has_unreported_backlog(&self) -> bool {
        match (self.store(), &self.health.blocks) {
            (Some(store), _) => store.unchecked_blocks > 0,
            (None, Ok((usage, _))) => usage.behind > 0,
            (None, Err(_)) => false,
        }
    }

    /// The number of blocks in each partition that this node has yet to send to the node `name`.
    pub(super) fn pending_for(&self, name: &str) -> &[u32] {
        let mut nodes = self.store().into_iter().flat_map(|store| &store.by_node);
        let owed = nodes.find(|owed| owed.node == name);
        owed.map_or(&[], |owed| &owed.partitions)
    }

    fn log_progress(&self, shard: u16) -> Option<&LogProgress> {
        let mut shards = self.backlog.as_ref()?.shards.iter();
        shards.find(|one| one.shard == shard)
    }

    fn applied(&self, shard: u16) -> u64 {
        let own = self.health.shards.iter().find(|one| one.shard == shard);
        own.map_or(0, |own| own.applied)
    }
}

/// The voters that were behind at the last comparison, by shard and node: their last log index, and
/// when they stalled at that index.
#[derive(Debug, Default)]
pub(super) struct SlowVoters(BTreeMap<(u16, u64), (u64, Instant)>);

/// What other nodes know about the members that do not respond to this one.
#[derive(Debug, Default)]
pub(super) struct SilentMembers {
    /// Their progress at the last comparison, according to the leaders: shard, Raft ID and last log
    /// index.
    progress: BTreeSet<(u16, u64, u64)>,
    /// The members that may be running, according to gossip. No leader tracks a member without a
    /// replica, such as a gateway.
    running: BTreeSet<NodeKey>,
    /// The members that were in `running` at any time since the last comparison.
    recently_running: BTreeSet<NodeKey>,
}

impl SilentMembers {
    /// Records the current state of each member according to gossip.
    pub(super) fn record_gossip(&mut self, members: impl Iterator<Item = (NodeKey, MemberState)>) {
        let running = members.filter(|(_, state)| state.is_up());
        self.running = running.map(|(key, _)| key).collect();
        self.recently_running.extend(&self.running);
    }

    /// Whether a member that has not responded to this node is in contact with others, or was since
    /// the last comparison. It may then have accepted writes, and only it knows their pending
    /// copies.
    pub(super) fn update(&mut self, reports: &Reports) -> bool {
        let responding = BTreeSet::from_iter(reports.keys().map(raft_id_of));
        let backlogs = reports.values().flat_map(|report| &report.backlog);
        let progress = backlogs
            .flat_map(|backlog| &backlog.shards)
            .flat_map(|log| {
                let silent = log.stored.iter().filter(|(id, _)| !responding.contains(id));
                silent.map(|(id, index)| (log.shard, *id, *index))
            });
        let before = std::mem::replace(&mut self.progress, progress.collect());
        let running = std::mem::replace(&mut self.recently_running, self.running.clone());
        let shards = reports.values().flat_map(|report| &report.health.shards);
        let mut current = shards.flat_map(|shard| shard.current.iter().flatten());
        !self.progress.is_subset(&before)
            || current.any(|id| !responding.contains(id))
            || running.iter().any(|key| !reports.contains_key(key))
    }
}

/// The backlog of the cluster that `health` describes.
pub(super) fn combine(
    health: &Health,
    reports: &Reports,
    slow_voters: &mut SlowVoters,
    now: Instant,
) -> Backlog {
    let mut sum = Totals {
        health,
        reports,
        nodes: BTreeMap::new(),
        zones: BTreeMap::new(),
        is_metadata_unknown: false,
    };
    for (key, report) in reports {
        if let Some(store) = report.store() {
            sum.add_store(key, store);
        }
    }
    let before = std::mem::take(&mut slow_voters.0);
    for shard in &health.shards {
        for (key, stored) in sum.add_shard(shard) {
            let voter = (shard.shard, raft_id_of(&key));
            let unchanged = before.get(&voter).filter(|(then, _)| *then == stored);
            let since = unchanged.map_or(now, |(_, since)| *since);
            slow_voters.0.insert(voter, (stored, since));
            let stalled_ms = u64::try_from((now - since).as_millis()).unwrap_or(u64::MAX);
            let node = sum.node(key);
            node.stalled_ms = node.stalled_ms.max(stalled_ms);
        }
    }
    let unreported = reports
        .iter()
        .filter(|(_, one)| one.has_unreported_backlog());
    Backlog {
        nodes: sum.nodes.into_values().collect(),
        zones: sum.zones.into_values().collect(),
        unreported: unreported.map(|(key, _)| *key).collect(),
        is_metadata_unknown: sum.is_metadata_unknown,
        quorums: Vec::new(),
    }
}

struct Totals<'a> {
    health: &'a Health,
    reports: &'a Reports,
    nodes: BTreeMap<NodeKey, NodeLag>,
    zones: BTreeMap<&'a str, ZoneLag>,
    is_metadata_unknown: bool,
}

impl<'a> Totals<'a> {
    fn node(&mut self, key: NodeKey) -> &mut NodeLag {
        self.nodes.entry(key).or_insert(NodeLag {
            key,
            owed: Amount::default(),
            stalled_ms: 0,
            is_capped: false,
        })
    }

    fn zone(&mut self, zone: &'a str) -> &mut ZoneLag {
        self.zones.entry(zone).or_insert_with(|| ZoneLag {
            zone: zone.into(),
            ..ZoneLag::default()
        })
    }

    fn member(&self, name: &str) -> Option<&'a NodeEntry> {
        let mut members = self.health.roster.iter().flat_map(Roster::members);
        members.find(|node| node.name == name)
    }

    /// The zone of a node in the layout, or in the roster if it stores no blocks.
    fn zone_of(&self, key: &NodeKey) -> Option<&'a str> {
        let layout = self.health.layout.iter();
        let mut holders = layout.flat_map(|layout| &layout.placed.holders);
        match holders.find(|holder| holder.key == *key) {
            Some(holder) => Some(&holder.zone),
            None => Some(&self.health.entry(key)?.zone),
        }
    }

    fn add_store(&mut self, key: &NodeKey, store: &StoreBacklog) {
        self.node(*key).is_capped = store.is_capped;
        let own_zone = self.zone_of(key);
        // Bit N is set if node N is reachable and in another zone.
        let mut elsewhere = 0_u64;
        for (bit, owed) in (0..u64::BITS).zip(&store.by_node) {
            let Some(other) = self.member(&owed.node) else {
                continue;
            };
            let report = self.reports.get(&other.key);
            let serves = report.is_some_and(|report| report.health.blocks.is_ok());
            elsewhere |= u64::from(serves && self.zone_of(&other.key) != own_zone) << bit;
            let node = self.node(other.key);
            node.owed.add(owed.amount);
            node.stalled_ms = node.stalled_ms.max(owed.stalled_ms);
        }
        for (holders, amount) in &store.by_holders {
            if let (0, Some(zone)) = (holders & elsewhere, own_zone) {
                self.zone(zone).amount.add(*amount);
            }
        }
    }

    /// Adds the entries of a shard that are in one zone only. Returns the reachable voters that are
    /// behind, each with the index of its last entry.
    fn add_shard(&mut self, shard: &ShardReport) -> Vec<(NodeKey, u64)> {
        let reports = self.reports;
        let report_of = |raft_id: u64| reports.iter().find(|(key, _)| raft_id_of(key) == raft_id);
        let Some((_, leader)) = shard.leader.and_then(report_of) else {
            return Vec::new();
        };
        let progress = leader.log_progress(shard.shard);
        let applied = progress.map_or(leader.applied(shard.shard), |one| one.applied);
        let voters = shard.voters.iter().filter_map(|raft_id| {
            let (key, report) = report_of(*raft_id)?;
            let mut stored = progress.iter().flat_map(|one| &one.stored);
            let stored = stored.find(|(member, _)| member == raft_id);
            let stored = stored.map_or(0, |(_, index)| *index);
            // A new leader does not know yet what the voter has stored.
            let stored = stored.max(report.applied(shard.shard));
            Some((*key, self.zone_of(key)?, stored))
        });
        let voters: Vec<(NodeKey, &str, u64)> = voters.collect();
        // The leader still remembers the acknowledgements of a voter that has lost its log.
        let has_log = |key: &NodeKey| {
            let report = reports.get(key);
            report.is_some_and(|report| report.applied(shard.shard) > 0)
        };
        for zone in BTreeSet::from_iter(voters.iter().map(|(_, zone, _)| *zone)) {
            let outside = voters.iter().filter(|(_, other, _)| *other != zone);
            // If every majority includes a voter outside the zone, so does every acknowledged
            // entry.
            let intact = outside.clone().filter(|(key, ..)| has_log(key)).count();
            let is_safe = shard.voters.len() - intact <= shard.voters.len() / 2;
            let stored = outside.map(|(key, _, stored)| if has_log(key) { *stored } else { 0 });
            let stored = stored.max();
            match (
                stored.map(|stored| applied.saturating_sub(stored)),
                progress,
            ) {
                _ if is_safe => {}
                (None | Some(0), _) => {}
                (Some(entries), Some(_)) => {
                    let lag = self.zone(zone);
                    lag.entries = lag.entries.saturating_add(entries);
                }
                (Some(_), None) => self.is_metadata_unknown = true,
            }
        }
        let behind = voters.into_iter().filter(|(.., stored)| *stored < applied);
        behind.map(|(key, _, stored)| (key, stored)).collect()
    }
}

/// Whether the backlog of another node is within the size limits.
pub(super) fn is_bounded(backlog: &NodeBacklog, shards: usize) -> bool {
    let store = backlog.store.iter().all(|store| {
        store.by_holders.len() <= HOLDER_SETS_MAX
            && store.by_node.len() <= PLACED_NODES_MAX
            && store.by_node.iter().all(|owed| {
                owed.node.len() <= NODE_NAME_BYTES_MAX && owed.partitions.len() <= PARTITIONS
            })
    });
    let is_table = |sets: &Vec<Vec<u8>>| {
        sets.len() == PARTITIONS && sets.iter().all(|nodes| nodes.len() <= NODES_MAX)
    };
    let mut moves = backlog.moving.iter();
    let mut logs = backlog.shards.iter();
    store
        && moves.all(|one| is_table(&one.current) && is_table(&one.target))
        && backlog.shards.len() <= shards
        && logs.all(|one| one.stored.len() <= NODES_MAX)
}

#[cfg(test)]
mod tests {
    #![allow(
        clippy::unwrap_used,
        clippy::indexing_slicing,
        reason = "a panic is how a test fails"
    )]
    use super::*;
    use protocol::backlog::OwedCopies;
    use protocol::block::Usage;
    use protocol::cluster::ClusterId;
    use protocol::health::ShardHealth;
    use protocol::inventory::Inventory;
    use std::time::Duration;

    fn key(node: u8) -> NodeKey {
        NodeKey([node + 1; 32])
    }

    /// Nodes `n0` to `n2` in these zones. `n0` leads one shard, and every node has 50 of its
    /// entries.
    fn cluster(zones: [&str; 3]) -> (Health, Reports) {
        let entry = |(node, zone): (u8, &str)| NodeEntry {
            key: key(node),
            zone: zone.into(),
            ..crate::tests::node_entry(node)
        };
        let voters: Vec<u64> = (0..3).map(|node| raft_id_of(&key(node))).collect();
        let usage = Usage {
            capacity_bytes: 1,
            free_bytes: 1,
            files: 0,
            packs: 0,
            damaged: 0,
            behind: 0,
            settled: 0,
        };
        let report = Report {
            health: NodeHealth {
                blocks: Ok((usage, Inventory::default())),
                shards: vec![ShardHealth {
                    shard: 0,
                    term: 1,
                    applied: 50,
                    voters: voters.clone(),
                    current: None,
                }],
                sealing: None,
                older_disk: false,
                layout: None,
            },
            backlog: Some(NodeBacklog::default()),
        };
        let health = Health {
            roster: Some(Roster {
                cluster: ClusterId([1; 16]),
                version: 1,
                nodes: (0..).zip(zones).map(entry).collect(),
            }),
            layout: None,
            nodes: Vec::new(),
            shards: vec![ShardReport {
                shard: 0,
                leader: Some(voters[0]),
                current: voters.clone(),
                voters,
                wanted: 3,
            }],
            unreadable: 0,
            trouble: None,
        };
        (health, (0..3).map(|n| (key(n), report.clone())).collect())
    }

    fn zones(health: &Health, reports: &Reports) -> Vec<(String, u64, u64)> {
        let backlog = combine(health, reports, &mut SlowVoters::default(), Instant::now());
        let zones = backlog.zones.into_iter();
        zones
            .map(|one| (one.zone, one.amount.blocks, one.entries))
            .collect()
    }

    #[test]
    fn blocks_are_single_zone_unless_reachable_in_another_zone() {
        // Blocks on n0 and n1, which n2 lacks.
        let check = |layout: [&str; 3], offline: Option<u8>, expected: &[(String, u64, u64)]| {
            let (health, mut reports) = cluster(layout);
            let amount = Amount {
                blocks: 7,
                ..Amount::default()
            };
            let owed = |node: u8| OwedCopies {
                node: format!("n{node}"),
                amount: if node == 2 { amount } else { Amount::default() },
                ..OwedCopies::default()
            };
            let backlog = reports.get_mut(&key(0)).unwrap().backlog.as_mut().unwrap();
            backlog.store = Some(StoreBacklog {
                by_node: (0..3).map(owed).collect(),
                by_holders: vec![(0b011, amount)],
                ..StoreBacklog::default()
            });
            reports.retain(|one, _| Some(*one) != offline.map(key));
            assert_eq!(zones(&health, &reports), expected, "{layout:?} {offline:?}");
            let sum = combine(
                &health,
                &reports,
                &mut SlowVoters::default(),
                Instant::now(),
            );
            assert_eq!(sum.node(&key(2)).unwrap().owed, amount);
        };
        check(["a", "a", "b"], None, &[("a".into(), 7, 0)]);
        check(["a", "b", "c"], None, &[]);
        check(["a", "b", "c"], Some(2), &[]);
        check(["a", "b", "c"], Some(1), &[("a".into(), 7, 0)]);
    }

    /// The leader has applied 60 entries, and n2 has stored `stored`.
    fn lead(reports: &mut Reports, stored: u64) {
        let leader = reports.get_mut(&key(0)).unwrap();
        leader.health.shards[0].applied = 60;
        let stored = (0..).zip([60, 60, stored]);
        leader.backlog.as_mut().unwrap().shards = vec![LogProgress {
            shard: 0,
            applied: 60,
            stored: stored.map(|(n, at)| (raft_id_of(&key(n)), at)).collect(),
        }];
    }

    #[test]
    fn entries_committed_by_a_single_zone_majority_are_counted() {
        let (health, mut reports) = cluster(["a", "a", "b"]);
        lead(&mut reports, 56);
        assert_eq!(zones(&health, &reports), [("a".into(), 0, 4)]);
        assert_eq!(zones(&cluster(["a", "b", "c"]).0, &reports), []);
        lead(&mut reports, 60);
        assert_eq!(zones(&health, &reports), []);
    }

    #[test]
    fn voter_that_has_lost_its_log_stores_no_entry() {
        let (health, mut reports) = cluster(["a", "a", "b"]);
        lead(&mut reports, 60);
        reports.get_mut(&key(2)).unwrap().health.shards[0].applied = 0;
        assert_eq!(zones(&health, &reports), [("a".into(), 0, 60)]);
    }

    #[test]
    fn silent_member_is_active_while_a_leader_hears_from_it() {
        let (_, mut reports) = cluster(["a", "b", "c"]);
        let mut silent = SilentMembers::default();
        lead(&mut reports, 55);
        assert!(!silent.update(&reports));
        reports.remove(&key(2));
        for (stored, is_active) in [(55, true), (55, false), (56, true), (56, false)] {
            lead(&mut reports, stored);
            assert_eq!(silent.update(&reports), is_active, "{stored}");
        }
        let leader = &mut reports.get_mut(&key(0)).unwrap().health.shards[0];
        leader.current = Some(leader.voters.clone());
        assert!(silent.update(&reports));
    }

    #[test]
    fn silent_gateway_is_active_while_gossip_reaches_it() {
        use MemberState::{Alive, Gone, Left, Suspect};
        let (_, reports) = cluster(["a", "b", "c"]);
        let mut silent = SilentMembers::default();
        // The gateway's states between two comparisons.
        for (states, is_active) in [
            (&[Gone][..], false),
            (&[Alive], true),
            (&[], true),
            (&[Suspect], true),
            (&[Gone], true),
            (&[Gone], false),
            (&[Alive, Gone], true),
            (&[Left], false),
        ] {
            for state in states {
                silent.record_gossip([(key(0), Alive), (key(3), *state)].into_iter());
            }
            assert_eq!(silent.update(&reports), is_active, "{states:?}");
        }
    }

    #[test]
    fn backlog_of_an_earlier_release_is_unknown() {
        let (health, mut reports) = cluster(["a", "a", "b"]);
        reports.get_mut(&key(0)).unwrap().backlog = None;
        let sum = |reports: &Reports| {
            let sum = combine(&health, reports, &mut SlowVoters::default(), Instant::now());
            (sum.unreported, sum.is_metadata_unknown)
        };
        assert_eq!(sum(&reports), (vec![], false));
        let old = &mut reports.get_mut(&key(0)).unwrap().health;
        old.blocks.as_mut().unwrap().0.behind = 3;
        old.shards[0].applied = 60;
        assert_eq!(sum(&reports), (vec![key(0)], true));
    }

    #[test]
    fn voter_is_stalled_while_its_log_does_not_grow() {
        let (health, mut reports) = cluster(["a", "b", "c"]);
        let (mut slow, start) = (SlowVoters::default(), Instant::now());
        for (second, stored, stalled_ms) in [(0, 55, 0), (30, 55, 30_000), (60, 56, 0)] {
            lead(&mut reports, stored);
            let now = start + Duration::from_secs(second);
            let sum = combine(&health, &reports, &mut slow, now);
            assert_eq!(sum.node(&key(2)).unwrap().stalled_ms, stalled_ms);
        }
    }
}
