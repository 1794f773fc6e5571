//! Disaster recovery: continues from the surviving nodes after a majority is permanently lost.
//!
//! The node that receives the operator's command coordinates. Every survivor takes part:
//! 1. All survivors report their state. `plan.rs` decides whether a recovery is allowed.
//! 2. All survivors exclude the lost nodes.
//! 3. For each shard without a quorum, all survivors fence their replicas, and the most advanced
//!    one becomes the only voter.
//! 4. The leader of shard 0 revokes the lost nodes, removes them from the layout, and makes the
//!    buckets match the registry.
//!
//! `steps.rs` implements the survivors' side. The coordinator stores nothing: a repeated command
//! derives the remaining steps from the survivors' state.

pub(crate) mod accepted_loss;
mod plan;
mod steps;

pub(crate) use steps::Exclusions;

use crate::cluster::block_layout::recovery::roles_of;
use crate::error::{refused, unavailable};
use crate::serving::service::Service;
use futures_util::future::{join_all, try_join_all};
use metadata_raft::raft_id_of;
use plan::Choice;
use protocol::cluster::{NodeEntry, NodeKey, NodeStatus, Roster};
use protocol::metadata::{MetadataError, Reply};
use protocol::peers::{PeersAnswer, PeersCall};
use protocol::recovery::{
    BUCKET_NAMES_MAX, Ballot, RecoveryPlan, RecoveryStep, Replica, ShardPlan, StepResult, Survey,
};
use protocol::release;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// The timeout for one step on a survivor.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout of the final step, which waits for elections and may create many buckets.
const FINISH_TIMEOUT: Duration = Duration::from_secs(60);
/// The delay between two attempts of the last step.
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// See [`protocol::metadata::Operation::Recover`].
pub(crate) async fn recover(
    service: &Service,
    names: &[String],
    confirmed: bool,
) -> Result<Reply, MetadataError> {
    let roster = stored_roster(service).await?;
    let named = plan::resolve(&roster, names, service.proposer.store().raft_id())?;
    // An interrupted recovery may have excluded further nodes.
    let is_lost =
        |node: &&NodeEntry| named.contains(&node.key) || node.standing == NodeStatus::Revoked;
    let lost = roster.nodes.iter().filter(is_lost).map(|node| node.key);
    let survivors = roster.members().filter(|node| !is_lost(node));
    let coordinator = Coordinator {
        service,
        survivors: survivors.cloned().collect(),
        lost: lost.collect(),
    };
    coordinator.check_releases().await?;
    let surveys = coordinator.survey(&named).await?;
    plan::check(&roster, &named, &coordinator.survivors, &surveys)?;
    let plan = coordinator.describe(&surveys).await?;
    if confirmed {
        runtime::warn!("recovery: continuing without {}", names.join(", "));
        coordinator.run().await.map_err(|why| {
            let why = format!("the recovery is incomplete ({why}): run the same command again");
            runtime::error!("{why}");
            MetadataError::Unavailable(why)
        })?;
        runtime::info!("recovery: complete");
    }
    Ok(Reply::Recovery(Box::new(plan)))
}

/// Carries out a step that another node coordinates.
pub(crate) async fn answer(service: &Service, step: RecoveryStep) -> PeersAnswer {
    match steps::run_step(service, step).await {
        Ok(result) => PeersAnswer::Recovery(Box::new(result)),
        Err(why) => PeersAnswer::Refused(why),
    }
}

async fn stored_roster(service: &Service) -> Result<Roster, MetadataError> {
    let roster = service.cluster.stored_roster().await?;
    roster.ok_or_else(|| refused("this node belongs to no cluster"))
}

/// Coordinates one run of the recovery command.
pub(crate) struct Coordinator<'a> {
    pub(crate) service: &'a Service,
    /// The members that continue, including this node.
    pub(crate) survivors: Vec<NodeEntry>,
    pub(crate) lost: Vec<NodeKey>,
}

impl Coordinator<'_> {
    fn is_own(&self, node: &NodeEntry) -> bool {
        raft_id_of(&node.key) == self.service.proposer.store().raft_id()
    }

    async fn check_releases(&self) -> Result<(), MetadataError> {
        let links = self.service.proposer.peer_links();
        links.learn_releases(&self.service.cluster.members().await.unwrap_or_default());
        for node in self.survivors.iter().filter(|node| !self.is_own(node)) {
            let why = match links.reported_release(raft_id_of(&node.key)) {
                Some(release::V0_3..) => continue,
                Some(_) => format!("{} runs a release before 0.3: upgrade it", node.name),
                None => not_responding(node, "no contact since this node's start"),
            };
            return Err(MetadataError::Refused(why));
        }
        Ok(())
    }

    /// Collects each survivor's state, in the order of `survivors`. Each one also probes the nodes
    /// in `probed`.
    async fn survey(&self, probed: &[NodeKey]) -> Result<Vec<Survey>, MetadataError> {
        let step = RecoveryStep::Survey {
            lost: probed.to_vec(),
        };
        let shards = self.service.proposer.groups().len();
        let surveys = self.survivors.iter().map(async |node| {
            let why = match self.ask(node, &step, STEP_TIMEOUT).await {
                Ok(StepResult::Survey(survey)) if survey.replicas.len() == shards => {
                    return Ok(survey);
                }
                Ok(_) => unexpected(node),
                Err(why) => not_responding(node, &why),
            };
            Err(MetadataError::Refused(why))
        });
        try_join_all(surveys).await
    }

    async fn describe(&self, surveys: &[Survey]) -> Result<RecoveryPlan, MetadataError> {
        let proposer = &self.service.proposer;
        let rows = proposer.registry().rows();
        let Some(layout) = metadata_state::layout(rows).map_err(unavailable)? else {
            let why = "this node has no copy of the registry: run the command on a survivor that stores data, or restore a backup if there is none";
            return Err(refused(why));
        };
        let (_, copies_after) = roles_of(&layout, &self.survivors);
        let source = |shard: usize| plan::source(shard, &self.survivors, surveys);
        let shards = (0..proposer.groups().len()).map(|shard| ShardPlan {
            source: source(shard),
            bucket_count: 0,
            buckets: Vec::new(),
        });
        let mut shards: Vec<ShardPlan> = shards.collect();
        let shards = rows.spawn_read(move |rows| {
            metadata_state::registered(rows, |bucket| {
                let shard = crate::proposer::shard_of(bucket.id, shards.len());
                if let Some(shard) = shards.get_mut(shard) {
                    shard.bucket_count += 1;
                    if shard.buckets.len() < BUCKET_NAMES_MAX {
                        shard.buckets.push(bucket.name);
                    }
                }
            })?;
            Ok(shards)
        });
        let survivors = self.survivors.iter().map(|node| node.name.clone());
        Ok(RecoveryPlan {
            survivors: survivors.collect(),
            shards: shards.await.map_err(unavailable)?,
            partitions_lost: plan::partitions_lost(&layout.present, &self.survivors),
            copies_before: layout.newest().copies,
            copies_after,
        })
    }

    async fn run(&self) -> Result<(), String> {
        let lost = self.lost.clone();
        self.ask_all(&RecoveryStep::Exclude { lost }).await?;
        // The replicas may have changed between the first survey and the exclusion.
        let surveys = self.survey(&[]).await.map_err(|why| why.to_string())?;
        for (shard, group) in self.service.proposer.groups().iter().enumerate() {
            let replicas = plan::replicas(shard, &surveys);
            self.restore_quorum(group.number(), &replicas).await?;
        }
        self.finish().await
    }

    /// Makes the most advanced replica of a shard its only voter, unless the survivors have a
    /// quorum. `replicas` is in the order of `survivors`.
    pub(crate) async fn restore_quorum(
        &self,
        shard: u16,
        replicas: &[Replica],
    ) -> Result<(), String> {
        if plan::choose(&self.survivors, replicas) == Choice::Quorum {
            return Ok(());
        }
        let term = replicas.iter().map(|replica| replica.term).max();
        let ballot = Ballot {
            term: term.unwrap_or_default().saturating_add(1),
            number: runtime::random_u64(),
        };
        let fenced = self.ask_all(&RecoveryStep::Fence { shard, ballot }).await?;
        let mut replicas = Vec::new();
        for (node, result) in self.survivors.iter().zip(fenced) {
            let StepResult::Fenced(replica) = result else {
                return Err(unexpected(node));
            };
            replicas.push(replica);
        }
        let winner = match plan::choose(&self.survivors, &replicas) {
            // A concurrent recovery finished first.
            Choice::Quorum => return Ok(()),
            Choice::Replica(node, _) | Choice::Empty(node) => node,
            Choice::NoStorage => return Err("no survivor stores data".into()),
        };
        let others = self.survivors.iter().zip(&replicas);
        let learners = others.filter(|(node, replica)| *node != winner && replica.last().is_some());
        let step = RecoveryStep::Promote {
            shard,
            ballot,
            learners: learners.map(|(node, _)| node.key).collect(),
        };
        self.ask(winner, &step, STEP_TIMEOUT).await.map(drop)
    }

    /// Tries the final step on each survivor in turn, until the leader of shard 0 has completed it.
    async fn finish(&self) -> Result<(), String> {
        let lost = self.lost.clone();
        let step = RecoveryStep::Finish { lost };
        let until = Instant::now() + FINISH_TIMEOUT;
        loop {
            let mut errors = Vec::new();
            for node in &self.survivors {
                let left = until.saturating_duration_since(Instant::now());
                match self.ask(node, &step, left.max(RETRY_DELAY)).await {
                    Ok(_) => return Ok(()),
                    Err(why) => errors.push(why),
                }
            }
            if Instant::now() >= until {
                return Err(errors.join("; "));
            }
            sleep(RETRY_DELAY).await;
        }
    }

    async fn ask_all(&self, step: &RecoveryStep) -> Result<Vec<StepResult>, String> {
        let asked = self.survivors.iter();
        let asked = asked.map(|node| self.ask(node, step, STEP_TIMEOUT));
        join_all(asked).await.into_iter().collect()
    }

    async fn ask(
        &self,
        node: &NodeEntry,
        step: &RecoveryStep,
        limit: Duration,
    ) -> Result<StepResult, String> {
        let name = &node.name;
        let answer = if self.is_own(node) {
            let answer = timeout(limit, answer(self.service, step.clone())).await;
            answer.map_err(|_| format!("node {name}: timed out"))?
        } else {
            let call = PeersCall::Recovery(step.clone());
            let answer = self.service.proposer.peer_links().call(name, &call, limit);
            answer.await.map_err(|error| error.to_string())?
        };
        match answer {
            PeersAnswer::Recovery(result) => Ok(*result),
            PeersAnswer::Refused(why) => Err(format!("node {name}: {why}")),
            _ => Err(unexpected(node)),
        }
    }
}

fn not_responding(node: &NodeEntry, why: &str) -> String {
    format!(
        "{} does not respond ({why}), and every survivor must take part: start it, or name it too if it is permanently lost",
        node.name
    )
}

fn unexpected(node: &NodeEntry) -> String {
    format!("node {}: unexpected response", node.name)
}
