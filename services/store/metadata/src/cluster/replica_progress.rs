//! Collects how far the replicas of the shards are behind, for `status` and `shards`.

use crate::proposer::Proposer;
use futures_util::future::join_all;
use protocol::backlog::ReplicaProgress;
use protocol::cluster::NODES_MAX;
use protocol::metadata::HEALTH_TIMEOUT_MS;
use protocol::peers::{PeersAnswer, PeersCall};
use protocol::release;
use std::time::Duration;

/// A replica knows a committed and an effective membership, and each can be a joint one.
const VOTER_SETS_MAX: usize = 4;

/// The replicas of this node.
pub(crate) fn local(proposer: &Proposer) -> Vec<ReplicaProgress> {
    let groups = proposer.groups().iter();
    groups.map(|group| group.replica_progress()).collect()
}

/// See [`protocol::metadata::Operation::GetReplicaProgress`].
pub(crate) async fn collect(proposer: &Proposer, others: &[u64]) -> Vec<ReplicaProgress> {
    let mut members = proposer.other_members();
    members.retain(|(id, _)| others.contains(id) && proposer.peer_supports(*id, release::V0_4));
    let answers = join_all(members.iter().map(|(id, name)| ask(proposer, *id, name))).await;
    [local(proposer), answers.concat()].concat()
}

async fn ask(proposer: &Proposer, id: u64, name: &str) -> Vec<ReplicaProgress> {
    let (call, timeout) = (
        PeersCall::ReplicaProgress,
        Duration::from_millis(HEALTH_TIMEOUT_MS),
    );
    let answer = proposer.peer_links().call(name, &call, timeout).await;
    let Ok(PeersAnswer::ReplicaProgress(mut replicas)) = answer else {
        return Vec::new();
    };
    replicas.truncate(proposer.groups().len());
    replicas.retain(|one| {
        one.node == id
            && one.voters.len() <= VOTER_SETS_MAX
            && one.voters.iter().all(|set| set.len() <= NODES_MAX)
    });
    replicas
}
