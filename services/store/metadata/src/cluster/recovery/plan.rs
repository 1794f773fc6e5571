//! The decisions of a recovery: whether it is allowed, and from which replica each shard continues.
//! Pure. Lists of surveys and of replicas are in the order of the survivors.

use metadata_raft::raft_id_of;
use metadata_state::Arrangement;
use protocol::cluster::{NodeEntry, NodeKey, Roster};
use protocol::metadata::MetadataError;
use protocol::recovery::{Replica, ShardSource, Survey};

/// How a shard continues.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Choice<'a> {
    /// The survivors can elect a leader.
    Quorum,
    /// The shard continues from the given node's replica.
    Replica(&'a NodeEntry, &'a Replica),
    /// The shard restarts empty on the given node.
    Empty(&'a NodeEntry),
    /// No survivor has a replica or any capacity.
    NoStorage,
}

/// The keys of the nodes with these names. `own` is this node's Raft ID.
pub(super) fn resolve(
    roster: &Roster,
    names: &[String],
    own: u64,
) -> Result<Vec<NodeKey>, MetadataError> {
    let key = |name: &String| match roster.last_named(name) {
        None => refuse(format!("unknown node {name:?}")),
        Some(node) if raft_id_of(&node.key) == own => refuse(format!(
            "{name} is this node: name the nodes that are lost, not the survivors"
        )),
        Some(node) => Ok(node.key),
    };
    names.iter().map(key).collect()
}

/// Checks that the survivors may continue without the `named` nodes. `roster` is the local roster.
pub(super) fn check(
    roster: &Roster,
    named: &[NodeKey],
    survivors: &[NodeEntry],
    surveys: &[Survey],
) -> Result<(), MetadataError> {
    // An exclusion is final, so a recovery that has begun must be able to finish.
    let is_excluded = |key: &NodeKey| surveys.iter().any(|one| has_excluded(&one.roster, key));
    let members: Vec<&NodeKey> = named.iter().filter(|key| !is_excluded(key)).collect();
    for (node, survey) in survivors.iter().zip(surveys) {
        if let Some(key) = members.iter().find(|key| survey.responding.contains(key)) {
            return refuse(format!(
                "{} still responds to {}, so it is not lost. If it has stopped just now, try again in 30 seconds",
                roster.name_of(key),
                node.name
            ));
        }
        let mut known = survey.roster.members();
        let knows_more = known.any(|one| roster.entry(&one.key).is_none());
        let mut others = survivors.iter();
        if knows_more || others.any(|one| has_excluded(&survey.roster, &one.key)) {
            return refuse(format!(
                "{} has a newer list of members: run the command there",
                node.name
            ));
        }
    }
    let shards = surveys.first().map_or(0, |survey| survey.replicas.len());
    let has_quorum = |shard| choose(survivors, &replicas(shard, surveys)) == Choice::Quorum;
    if let Some(key) = members.first().filter(|_| (0..shards).all(has_quorum)) {
        return refuse(format!(
            "the cluster has a quorum and needs no recovery: `trousseau node revoke {}` removes a lost node, and `trousseau status` then shows how to restore the copies",
            roster.name_of(key)
        ));
    }
    check_gateways(survivors, surveys)
}

/// Refuses the recovery if a gateway is ahead of the other survivors. A gateway has no registry: it
/// gets the roster and the placement from the leader, and ignores versions that are not newer. So
/// it cannot continue with a registry that is older than its own state.
fn check_gateways(survivors: &[NodeEntry], surveys: &[Survey]) -> Result<(), MetadataError> {
    let has_registry = |survey: &&Survey| survey.replicas.first().and_then(Replica::last).is_some();
    let versions = surveys.iter().filter(has_registry);
    let newest = versions.map(|survey| survey.roster.version).max();
    let is_ahead = |survey: &Survey| newest.is_some_and(|newest| survey.roster.version > newest);
    match survivors.iter().zip(surveys).find(|(_, one)| is_ahead(one)) {
        Some((node, _)) => refuse(format!(
            "{} stores no metadata, and has seen changes of the cluster that the other survivors lack: stop it and name it too, then invite it again with an empty data directory",
            node.name
        )),
        None => Ok(()),
    }
}

fn has_excluded(roster: &Roster, key: &NodeKey) -> bool {
    roster.entry(key).is_some() && roster.member(key).is_none()
}

fn refuse<T>(why: String) -> Result<T, MetadataError> {
    Err(MetadataError::Refused(why))
}

/// The survivors' replicas of one shard.
pub(super) fn replicas(shard: usize, surveys: &[Survey]) -> Vec<Replica> {
    let replica = |survey: &Survey| survey.replicas.get(shard).cloned().unwrap_or_default();
    surveys.iter().map(replica).collect()
}

/// Decides how a shard continues.
pub(super) fn choose<'a>(survivors: &'a [NodeEntry], replicas: &'a [Replica]) -> Choice<'a> {
    let all = || survivors.iter().zip(replicas);
    if replicas.iter().any(|one| can_win(one, survivors, replicas)) {
        return Choice::Quorum;
    }
    // A log with a later last entry can lack a committed entry (figure 8 of the Raft paper). In an
    // election the majority prevents that; here nothing else does.
    let committed = replicas.iter().filter_map(|one| one.committed).max();
    let is_complete = |replica: &Replica| committed.is_none_or(|entry| replica.contains(entry));
    let complete = all().filter(|(_, replica)| replica.last().is_some() && is_complete(replica));
    let is_discarded = |replica: &Replica| replica.has_forgotten && replica.voters.is_empty();
    // A discarded winner is empty as of its committed entry. A survivor with rows must not have that
    // entry, or it would follow the log and keep its rows.
    let rank = |replica: &Replica| match is_discarded(replica) {
        true => (false, replica.committed, false, replica.is_voter),
        false => (
            true,
            replica.last(),
            !replica.has_forgotten,
            replica.is_voter,
        ),
    };
    if let Some((node, replica)) = complete.max_by_key(|(_, replica)| rank(replica)) {
        // A discarded replica has no rows, but the new log must continue after its last entry.
        return match is_discarded(replica) {
            true => Choice::Empty(node),
            false => Choice::Replica(node, replica),
        };
    }
    let largest = survivors.iter().max_by_key(|node| node.capacity_bytes);
    let largest = largest.filter(|node| node.capacity_bytes > 0);
    largest.map_or(Choice::NoStorage, Choice::Empty)
}

/// Whether the survivors' votes suffice to elect the node with this replica.
fn can_win(candidate: &Replica, survivors: &[NodeEntry], replicas: &[Replica]) -> bool {
    let grants = |voter: &&u64| {
        survivors.iter().zip(replicas).any(|(node, replica)| {
            let may_vote = raft_id_of(&node.key) == **voter && !replica.has_forgotten;
            may_vote && replica.last() <= candidate.last()
        })
    };
    let has_majority = |voters: &Vec<u64>| voters.iter().filter(grants).count() > voters.len() / 2;
    candidate.is_voter && !candidate.has_forgotten && candidate.voters.iter().all(has_majority)
}

/// Describes the choice for a shard to the operator.
pub(super) fn source(shard: usize, survivors: &[NodeEntry], surveys: &[Survey]) -> ShardSource {
    match choose(survivors, &replicas(shard, surveys)) {
        Choice::Quorum => ShardSource::Quorum,
        Choice::Replica(node, replica) => ShardSource::Replica {
            node: node.name.clone(),
            changed_ms: replica.changed_ms,
            // Every node with capacity replicates shard 0, even if it is not a voter.
            is_outdated: replica.has_forgotten || (!replica.is_voter && shard != 0),
        },
        Choice::Empty(_) | Choice::NoStorage => ShardSource::Empty,
    }
}

/// The number of partitions with no surviving replica.
pub(super) fn partitions_lost(arrangement: &Arrangement, survivors: &[NodeEntry]) -> u16 {
    let survives = |index: &u8| {
        let role = arrangement.roles.get(usize::from(*index));
        role.is_some_and(|role| survivors.iter().any(|node| node.key == role.key))
    };
    let partitions = arrangement.partitions.iter();
    let lost = partitions.filter(|nodes| !nodes.iter().any(survives));
    u16::try_from(lost.count()).unwrap_or(u16::MAX)
}

#[cfg(test)]
mod tests;
