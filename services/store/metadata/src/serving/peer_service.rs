//! Handles calls from metadata on other nodes: Raft messages, forwarded calls, and requests for
//! leases.
//!
//! It answers only members of the cluster, whose keys the bus has verified. Everything that they
//! send is still validated.

use crate::cluster::damage;
use crate::cluster::recovery;
use crate::cluster::replica_progress;
use crate::garbage::sweep;
use crate::proposer::Failure;
use crate::serving::buckets;
use crate::serving::service::{BlockGuard, Service};
use metadata_raft::{Group, raft_id_of};
use metadata_state::AnyChange;
use protocol::bus::{Accept, Origin};
use protocol::peers::{
    LEASED_BUCKETS_MAX, Peers, PeersAnswer, PeersCall, REFERENCED_MAX, RaftMessage, WITNESS_MAX,
};
use protocol::stream::FRAME_BYTES_MAX;
use runtime::Serve;
use std::os::fd::OwnedFd;
use std::rc::Rc;

/// The calling node.
pub(crate) struct Member {
    pub(crate) name: String,
    pub(crate) raft_id: u64,
}

/// The service for other nodes.
pub(crate) struct PeerService {
    pub(crate) service: Rc<Service>,
}

impl Serve<Peers> for PeerService {
    /// `None` if the caller is not on another node of the cluster.
    type Session = Option<Member>;

    fn connected(&self, accept: Accept) -> Option<Member> {
        match accept.origin {
            Origin::Member { name, key } => Some(Member {
                name,
                raft_id: raft_id_of(&key),
            }),
            Origin::Here | Origin::Stranger { .. } => None,
        }
    }

    async fn answer(
        &self,
        session: &Option<Member>,
        call: PeersCall,
        _descriptors: Vec<OwnedFd>,
    ) -> (PeersAnswer, Vec<OwnedFd>) {
        let answer = match session {
            Some(member) => self.answer_to(member, call).await,
            None => refused("the caller is not a member of the cluster"),
        };
        (answer, Vec::new())
    }
}

impl PeerService {
    pub(crate) async fn answer_to(&self, member: &Member, call: PeersCall) -> PeersAnswer {
        if self.service.exclusions.contains(member.raft_id) {
            return refused("a recovery has excluded the calling node");
        }
        let why = "no such shard: do both nodes have the same number of shards?";
        let execute = async |call| {
            let answer = self.dispatch(member, call).await;
            answer.unwrap_or_else(|| refused(why))
        };
        let links = self.service.proposer.peer_links();
        links.answer(&member.name, call, execute).await
    }

    /// `None` if the call names a shard that does not exist.
    async fn dispatch(&self, member: &Member, call: PeersCall) -> Option<PeersAnswer> {
        let (proposer, node_space) = (&self.service.proposer, &self.service.node_space);
        let group = |shard: u16| proposer.groups().get(usize::from(shard));
        Some(match call {
            // An error of Raft could name a leader that was replaced long ago.
            PeersCall::Propose { shard, .. }
            | PeersCall::Referenced { shard, .. }
            | PeersCall::Fingerprints { shard, .. }
            | PeersCall::Places { shard, .. }
            | PeersCall::Settle { shard }
            | PeersCall::FindObjects { shard, .. }
                if !group(shard)?.is_leader() =>
            {
                let leader = group(shard)?.recent_leader();
                PeersAnswer::NotLeader { leader }
            }
            PeersCall::Raft { shard, message } => {
                if let RaftMessage::Append(append) | RaftMessage::Lead { append, .. } = &message {
                    node_space.update_pause(group(shard)?, append.len());
                }
                let answer = group(shard)?.answer(message).await;
                answer.map_or_else(refused, PeersAnswer::Raft)
            }
            PeersCall::Snapshot {
                shard,
                transfer,
                part,
            } => {
                node_space.update_pause(group(shard)?, FRAME_BYTES_MAX);
                let may_patch = proposer.all_support(protocol::release::V0_4);
                let answer = group(shard)?.store_snapshot_part(transfer, part, may_patch);
                answer.await.unwrap_or_else(refused)
            }
            PeersCall::Ask { client, call } => {
                let (sender, guard) = (member.raft_id, BlockGuard::Unwitnessed);
                self.service
                    .answer_forwarded(sender, &client, call, guard)
                    .await
            }
            PeersCall::Bring { witness, .. } if witness.len() > WITNESS_MAX => {
                refused("too many stores in the witness")
            }
            PeersCall::Bring {
                client,
                call,
                witness,
            } => {
                let (sender, guard) = (member.raft_id, BlockGuard::Witnessed(witness));
                self.service
                    .answer_forwarded(sender, &client, call, guard)
                    .await
            }
            PeersCall::Garbage { blocks } if blocks.len() > REFERENCED_MAX => {
                refused("too many blocks")
            }
            PeersCall::Garbage { blocks } => {
                self.service.sweep.queue_garbage(blocks);
                PeersAnswer::Done
            }
            PeersCall::Propose { shard, change } => self.propose(group(shard)?, &change).await,
            PeersCall::Referenced {
                shard,
                blocks,
                since,
            } => {
                let found = sweep::referenced(proposer, group(shard)?, &blocks, since).await;
                to_answer(found, PeersAnswer::Referenced)
            }
            PeersCall::Fingerprints {
                shard,
                ranges,
                salt,
            } => {
                let found = sweep::answer_fingerprints(group(shard)?, ranges, salt).await;
                to_answer(found, PeersAnswer::Fingerprints)
            }
            PeersCall::Places { shard, after } => {
                let found = buckets::list_buckets_after(proposer, group(shard)?, after).await;
                to_answer(found, |(places, more)| PeersAnswer::Places { places, more })
            }
            PeersCall::Repeat { .. } => refused("repeated calls cannot be nested"),
            PeersCall::Settle { shard } => {
                let settled = group(shard)?.commit_blank_entry().await;
                to_answer(settled.map_err(Failure::from), |()| PeersAnswer::Done)
            }
            PeersCall::Renew { revision } => {
                let name = Some(member.name.clone());
                let registry_lease = &self.service.registry_lease;
                registry_lease.lease(member.raft_id, name, revision).await
            }
            PeersCall::RequestReadLease { buckets, .. } if buckets.len() > LEASED_BUCKETS_MAX => {
                refused("too many buckets")
            }
            PeersCall::RequestReadLease { shard, buckets } => {
                let lease = group(shard)?.grant_read_lease(member.raft_id, buckets);
                to_answer(lease.await.map_err(Failure::from), PeersAnswer::ReadLease)
            }
            PeersCall::RevokeReadLease { shard, bucket } => {
                self.service.read_leases.revoke(group(shard)?, bucket);
                PeersAnswer::Done
            }
            PeersCall::ReadInZone { client, call } => {
                Box::pin(self.service.answer_neighbour(member.raft_id, &client, call)).await
            }
            PeersCall::Report(report) => {
                let service_schedule = &self.service.service_schedule;
                service_schedule
                    .handle_report(member.raft_id, report, Default::default())
                    .await
            }
            PeersCall::ReportApplications(report, applications) => {
                let service_schedule = &self.service.service_schedule;
                service_schedule
                    .handle_report(member.raft_id, report, applications)
                    .await
            }
            PeersCall::Health { layout } => {
                PeersAnswer::Health(self.service.health.local_health(layout).await)
            }
            PeersCall::Safety { layout } => {
                PeersAnswer::Safety(Box::new(self.service.health.local_safety(layout).await))
            }
            PeersCall::ReplicaProgress => {
                PeersAnswer::ReplicaProgress(replica_progress::local(proposer))
            }
            PeersCall::FindObjects { blocks, .. } if blocks.len() > REFERENCED_MAX => {
                refused("too many blocks")
            }
            PeersCall::FindObjects {
                shard,
                blocks,
                from,
            } => {
                let found = damage::search_locally(group(shard)?, blocks, from).await;
                to_answer(found, PeersAnswer::Objects)
            }
            PeersCall::Remember { marks } => {
                self.service.rollback.receive_marks(member.raft_id, &marks)
            }
            PeersCall::Forgot { shard } => {
                let rejoin_point = group(shard)?.handle_loss_report(member.raft_id).await;
                removal_answer(rejoin_point)
            }
            PeersCall::ConfirmRemoval { shard } => {
                removal_answer(group(shard)?.confirm_removal(member.raft_id).await)
            }
            PeersCall::InspectReplica { shard, steps_down } => {
                let state = Box::pin(group(shard)?.inspect(member.raft_id, steps_down)).await;
                state.map_or_else(refused, PeersAnswer::Raft)
            }
            PeersCall::Space(report) => node_space.exchange(member.raft_id, report),
            PeersCall::Recovery(step) => Box::pin(recovery::answer(&self.service, step)).await,
            PeersCall::Clock => PeersAnswer::Clock(proposer.clock().report()),
            PeersCall::Confirm { revision } => self.service.registry_lease.confirm(revision).await,
            PeersCall::TakeKeys(keys) => match self.service.keyring.import(&keys.0) {
                Ok(()) => PeersAnswer::Done,
                Err(error) => {
                    runtime::error!("cannot store the master keys of {}: {error}", member.name);
                    refused(error)
                }
            },
        })
    }

    async fn propose(&self, group: &Rc<Group>, change: &[u8]) -> PeersAnswer {
        let Ok(change) = postcard::from_bytes_exact::<AnyChange>(change) else {
            return refused("this release cannot decode the change");
        };
        match self.service.proposer.propose_locally(group, change).await {
            Err(Failure::NotLeader(leader)) => PeersAnswer::NotLeader { leader },
            outcome => PeersAnswer::Proposed(outcome.map_err(Into::into)),
        }
    }
}

fn removal_answer(removal: Result<Option<Vec<u8>>, metadata_raft::Error>) -> PeersAnswer {
    to_answer(removal.map_err(Failure::from), |removal| {
        removal.map_or(PeersAnswer::Done, PeersAnswer::Parted)
    })
}

fn to_answer<T>(done: Result<T, Failure>, answer: impl FnOnce(T) -> PeersAnswer) -> PeersAnswer {
    match done {
        Ok(done) => answer(done),
        Err(Failure::NotLeader(leader)) => PeersAnswer::NotLeader { leader },
        Err(Failure::Failed(error)) => refused(error),
    }
}

fn refused(why: impl std::fmt::Display) -> PeersAnswer {
    PeersAnswer::Refused(why.to_string())
}
