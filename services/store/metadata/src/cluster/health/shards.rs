//! The leader and the voters of each shard, from the reports of its replicas.

use crate::cluster::voter_changes::{StorageNodes, VoterCandidates};
use metadata_raft::raft_id_of;
use protocol::cluster::{NodeKey, Roster};
use protocol::health::{BlockPlacement, ShardHealth, ShardReport};
use std::collections::BTreeSet;

/// Combines the shard reports of the reachable nodes. Each is paired with its node's Raft ID.
pub(super) fn combine(parts: &[(u64, &[ShardHealth])], wanted: u8) -> Vec<ShardReport> {
    let numbers = parts.iter().flat_map(|(_, shards)| shards.iter());
    let numbers: BTreeSet<u16> = numbers.map(|one| one.shard).collect();
    let report = |shard: u16| {
        let reports = parts.iter().flat_map(|(node, shards)| {
            let shard_report = shards.iter().filter(move |one| one.shard == shard);
            shard_report.map(|one| (*node, one))
        });
        let reports: Vec<(u64, &ShardHealth)> = reports.collect();
        // A leader that has lost its majority may not know it yet.
        let leads = |one: &ShardHealth| {
            let current = one.current.as_ref().map_or(0, Vec::len);
            current > one.voters.len() / 2
        };
        let leader = reports.iter().filter(|(_, one)| leads(one));
        // A term can have several leaders in turn, in the order of their Raft IDs.
        let leader = leader.max_by_key(|(node, one)| (one.term, *node)).copied();
        let newest = reports
            .iter()
            .max_by_key(|(_, one)| (one.term, one.applied));
        let voters = leader
            .or(newest.copied())
            .map(|(_, one)| one.voters.clone());
        let voters = voters.unwrap_or_default();
        // A leader takes a few seconds to notice that a voter is down, or has lost its log.
        let leader_applied = leader.map_or(0, |(_, one)| one.applied);
        let has_log = |one: &ShardHealth| one.applied > 0 || leader_applied == 0;
        let is_working = |raft_id: &u64| {
            let mut reports = reports.iter();
            reports.any(|(node, one)| node == raft_id && has_log(one))
        };
        let current = leader.and_then(|(_, one)| one.current.as_ref());
        let current = current.unwrap_or(&voters).iter().copied();
        let current = current.filter(is_working).collect();
        ShardReport {
            shard,
            leader: leader.map(|(node, _)| node),
            voters,
            current,
            wanted,
        }
    };
    numbers.into_iter().map(report).collect()
}

/// The number of voters that each shard should have, as [`crate::cluster::voter_changes`]
/// calculates it. Works even on a node without a replica.
pub(super) fn wanted_voters(roster: Option<&Roster>, layout: Option<&BlockPlacement>) -> u8 {
    let storage = layout.map(StorageNodes::from);
    let wanted = roster.map(|roster| VoterCandidates::of(roster, storage.as_ref()));
    let count = wanted.map_or(1, |wanted| wanted.count());
    u8::try_from(count).unwrap_or(u8::MAX)
}

/// The members and former members that vote in any shard.
pub(super) fn voters_in(
    roster: Option<&Roster>,
    shards: &[ShardReport],
) -> impl Iterator<Item = NodeKey> {
    let voters = BTreeSet::from_iter(shards.iter().flat_map(|shard| &shard.voters));
    let nodes = roster.into_iter().flat_map(|roster| &roster.nodes);
    let keys = nodes.map(|node| node.key);
    keys.filter(move |key| voters.contains(&raft_id_of(key)))
}
