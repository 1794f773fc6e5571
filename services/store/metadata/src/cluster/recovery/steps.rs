//! The steps of a recovery on one survivor.

use super::stored_roster;
use crate::serving::service::Service;
use futures_util::future::{join_all, try_join_all};
use metadata_raft::{Group, Peer, raft_id_of};
use protocol::cluster::{NODES_MAX, NodeKey, NodeStatus, Roster};
use protocol::membership::MemberState;
use protocol::metadata::{MetadataError, Reply};
use protocol::peers::PeersCall;
use protocol::recovery::{Ballot, RecoveryStep, StepResult, Survey};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::time::Duration;

/// The timeout for the response of a node that the operator has named as lost.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The nodes that a recovery has excluded since this process started. The bus closes their
/// connections shortly after the exclusion, and until then their calls must have no effect.
#[derive(Default)]
pub(crate) struct Exclusions(RefCell<BTreeSet<u64>>);

impl Exclusions {
    /// Whether the node with this Raft ID is excluded.
    pub(crate) fn contains(&self, raft_id: u64) -> bool {
        self.0.borrow().contains(&raft_id)
    }
}

/// Carries out a step. The error is a message for the operator.
pub(super) async fn run_step(service: &Service, step: RecoveryStep) -> Result<StepResult, String> {
    let result = match step {
        RecoveryStep::Survey { lost } => survey(service, &lost).await,
        RecoveryStep::Exclude { lost } => exclude(service, lost).await,
        RecoveryStep::Fence { shard, ballot } => fence(service, shard, ballot).await,
        RecoveryStep::Promote {
            shard,
            ballot,
            learners,
        } => promote(service, shard, ballot, &learners).await,
        RecoveryStep::Finish { lost } => finish(service, &lost).await,
    };
    result.map_err(|error| error.to_string())
}

type Outcome = Result<StepResult, Box<dyn Error>>;

async fn survey(service: &Service, lost: &[NodeKey]) -> Outcome {
    let roster = stored_roster(service).await?;
    let gossip = service.cluster.members().await;
    let gossip = gossip.ok_or("membership is not responding")?;
    let probed = roster.members().filter(|node| lost.contains(&node.key));
    let probes = probed.map(async |node| {
        let call = PeersCall::Health { layout: false };
        let links = service.proposer.peer_links();
        let answers = links.call(&node.name, &call, PROBE_TIMEOUT).await.is_ok();
        // Gossip also reaches a node whose metadata service is down.
        let mut alive = gossip.iter().filter(|one| one.state == MemberState::Alive);
        (answers || alive.any(|one| one.key == node.key)).then_some(node.key)
    });
    let responding = join_all(probes).await.into_iter().flatten().collect();
    let groups = service.proposer.groups().iter();
    let replicas = try_join_all(groups.map(|group| group.replica())).await?;
    Ok(StepResult::Survey(Survey {
        roster,
        responding,
        replicas,
    }))
}

async fn exclude(service: &Service, lost: Vec<NodeKey>) -> Outcome {
    if lost.len() > NODES_MAX {
        return Err("too many nodes".into());
    }
    let raft_ids: Vec<u64> = lost.iter().map(raft_id_of).collect();
    service.cluster.exclude(lost).await?;
    service.exclusions.0.borrow_mut().extend(raft_ids);
    service.health.damage.check_after_recovery();
    Ok(StepResult::Done)
}

async fn fence(service: &Service, shard: u16, ballot: Ballot) -> Outcome {
    let replica = group(service, shard)?.fence(ballot).await?;
    Ok(StepResult::Fenced(replica))
}

async fn promote(service: &Service, shard: u16, ballot: Ballot, learners: &[NodeKey]) -> Outcome {
    let store = service.proposer.store();
    let roster = service.proposer.roster().borrow().clone();
    let learners = roster
        .iter()
        .flat_map(Roster::members)
        .filter(|node| learners.contains(&node.key))
        .map(|node| (raft_id_of(&node.key), node.name.clone()));
    let members = learners.chain([(store.raft_id(), store.name().to_owned())]);
    let members: BTreeMap<u64, Peer> = members
        .map(|(raft_id, name)| (raft_id, Peer { name }))
        .collect();
    let known_mark = service.rollback.known_mark(shard);
    group(service, shard)?
        .promote(ballot, members, known_mark)
        .await?;
    runtime::warn!("recovery: shard {shard} continues with this node as its only voter");
    Ok(StepResult::Done)
}

async fn finish(service: &Service, lost: &[NodeKey]) -> Outcome {
    let registry = service.proposer.read(service.proposer.registry()).await;
    let roster = metadata_state::roster(registry.map_err(MetadataError::from)?)?;
    let mut roster = roster.ok_or("the registry has no roster")?;
    let keys: Vec<NodeKey> = roster.nodes.iter().map(|node| node.key).collect();
    for key in keys.into_iter().filter(|key| lost.contains(key)) {
        let revoked = service.cluster.set_status(key, NodeStatus::Revoked);
        if let Reply::Roster(Some(changed)) = revoked.await? {
            roster = changed;
        }
    }
    service.block_layout.remove_former_members(&roster).await?;
    service.buckets.reconcile_with_registry().await?;
    Ok(StepResult::Done)
}

fn group(service: &Service, shard: u16) -> Result<&Group, &'static str> {
    let group = service.proposer.groups().get(usize::from(shard));
    group.map(|group| &**group).ok_or("no such shard")
}
