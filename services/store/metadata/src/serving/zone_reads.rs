//! Answers reads of objects within this node's zone: from its own replica under a read lease, or
//! through a *neighbour*, a node of the same zone that has a replica. If neither can answer, the
//! read goes to the leader as usual.

use crate::serving::read_leases::LeaseState;
use crate::serving::service::{BlockGuard, ReadTarget, Service};
use metadata_raft::{Group, earlier_releases, raft_id_of};
use protocol::cluster::NodeEntry;
use protocol::metadata::{Answer, BucketId, Call, MetadataError, Operation, scope};
use protocol::peers::{PeersAnswer, PeersCall};
use protocol::release;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// The timeout for a neighbour's response. A slower neighbour is no better than a distant leader.
const NEIGHBOUR_TIMEOUT: Duration = Duration::from_millis(250);
/// A neighbour that has no replica of a shard, or does not respond, is skipped for this long.
const NEIGHBOUR_PAUSE: Duration = Duration::from_secs(30);
/// Reads of a bucket whose lease is withheld go straight to the leader for this long.
const BUCKET_PAUSE: Duration = Duration::from_secs(1);
/// The maximum number of skipped neighbours, and of skipped buckets.
const SKIPPED_MAX: usize = 1_024;

/// The neighbours and buckets that are skipped, each until the given time.
#[derive(Default)]
pub(crate) struct Neighbours {
    /// By shard and Raft ID.
    skipped_nodes: RefCell<BTreeMap<(u16, u64), Instant>>,
    skipped_buckets: RefCell<BTreeMap<BucketId, Instant>>,
}

impl Service {
    /// `None` if the call must go to the leader.
    pub(super) async fn read_in_zone(&self, scope: &str, call: &Call) -> Option<Answer> {
        let bucket = leasable_bucket(scope, &call.operation)?;
        let group = self.proposer.shard(bucket);
        if group.is_leader() {
            return None;
        }
        if !group.is_voter() {
            return Box::pin(self.ask_neighbour(scope, bucket, call)).await;
        }
        match self.read_leases.record_read(group, bucket) {
            LeaseState::Held => self.read_replica(bucket, call).await,
            LeaseState::Missing | LeaseState::Withheld => None,
        }
    }

    /// Reads the local replica. The lease on the bucket must have been valid at some time since the
    /// call arrived. `None` if this node cannot answer, for example because a row is damaged.
    async fn read_replica(&self, bucket: BucketId, call: &Call) -> Option<Answer> {
        if !self.registry_lease.is_held() || metadata_state::check(&call.operation).is_err() {
            return None;
        }
        self.registry_lease.wait_for_revision(call.revision).await;
        let (rows, target) = (
            self.proposer.shard(bucket).rows(),
            ReadTarget::Bucket(bucket),
        );
        let read = self.read_rows(target, rows, &call.operation, self.basis_of(call).ok()?);
        match read.await.map_err(MetadataError::from) {
            Err(MetadataError::Unavailable(_) | MetadataError::Refused(_)) => None,
            outcome => {
                self.read_leases.reads.update(|reads| reads + 1);
                Some(self.answer_with(outcome))
            }
        }
    }

    async fn ask_neighbour(&self, scope: &str, bucket: BucketId, call: &Call) -> Option<Answer> {
        let (group, neighbours) = (self.proposer.shard(bucket), &self.neighbours);
        if is_skipped(&neighbours.skipped_buckets, &bucket) {
            return None;
        }
        let (raft_id, name) = self.choose_neighbour(group)?;
        let (client, call) = (scope.into(), call.clone());
        let ask = PeersCall::ReadInZone { client, call };
        let links = self.proposer.peer_links();
        match links.call(&name, &ask, NEIGHBOUR_TIMEOUT).await {
            Ok(PeersAnswer::Asked(answer))
                if !matches!(answer.result, Err(MetadataError::Unavailable(_))) =>
            {
                return Some(self.catch_up(answer).await);
            }
            Ok(PeersAnswer::NoReadLease { is_withheld: false }) => {}
            Ok(PeersAnswer::NoReadLease { is_withheld: true }) => {
                skip(&neighbours.skipped_buckets, bucket, BUCKET_PAUSE);
            }
            _ => {
                let key = (group.number(), raft_id);
                skip(&neighbours.skipped_nodes, key, NEIGHBOUR_PAUSE);
            }
        }
        None
    }

    /// The Raft ID and the name of a node of this zone that may have a replica of the shard.
    fn choose_neighbour(&self, group: &Group) -> Option<(u64, String)> {
        let (own, roster) = (
            self.proposer.store().raft_id(),
            self.proposer.roster().borrow(),
        );
        let id = |node: &NodeEntry| raft_id_of(&node.key);
        let roster = roster.as_ref()?;
        let zone = &roster.members().find(|node| id(node) == own)?.zone;
        let candidates = roster.members().filter(|node| {
            node.zone == *zone
                && node.capacity_bytes > 0
                && id(node) != own
                && self.proposer.peer_links().release_of(id(node)) >= release::V0_3
                && !is_skipped(&self.neighbours.skipped_nodes, &(group.number(), id(node)))
        });
        // Different nodes prefer different neighbours.
        let chosen = candidates.min_by_key(|node| id(node) ^ own)?;
        Some((id(chosen), chosen.name.clone()))
    }

    /// See [`PeersCall::ReadInZone`].
    pub(super) async fn answer_neighbour(
        &self,
        sender: u64,
        client: &str,
        call: Call,
    ) -> PeersAnswer {
        let scope = earlier_releases::scope_of(client, &call.operation);
        let bucket = scope.and_then(|scope| leasable_bucket(scope, &call.operation));
        let Some(bucket) = bucket else {
            return PeersAnswer::Refused("only the leader answers this call".into());
        };
        let group = self.proposer.shard(bucket);
        if group.is_leader() || !group.is_voter() {
            let guard = BlockGuard::Unwitnessed;
            return self.answer_forwarded(sender, client, call, guard).await;
        }
        let state = self.read_leases.record_read(group, bucket);
        if state == LeaseState::Held
            && let Some(answer) = self.read_replica(bucket, &call).await
        {
            return PeersAnswer::Asked(answer);
        }
        let is_withheld = state != LeaseState::Missing;
        PeersAnswer::NoReadLease { is_withheld }
    }
}

/// The bucket of a read that a lease covers. Only S3 and web clients get leases: a volume's flush
/// must never wait for a revocation, and a backup would delay writes for no benefit.
fn leasable_bucket(scope: &str, operation: &Operation) -> Option<BucketId> {
    match operation {
        Operation::GetObject { bucket, .. }
        | Operation::HeadObject { bucket, .. }
        | Operation::GetPart { bucket, .. }
        | Operation::GetVersioning { bucket }
        | Operation::ListObjects { bucket, .. }
        | Operation::ListVersions { bucket, .. }
        | Operation::ListObjectParts { bucket, .. } => {
            matches!(scope, scope::OBJECTS | scope::PUBLIC_OBJECTS).then_some(*bucket)
        }
        _ => None,
    }
}

fn is_skipped<K: Ord>(skipped: &RefCell<BTreeMap<K, Instant>>, key: &K) -> bool {
    let until = skipped.borrow().get(key).copied();
    until.is_some_and(|until| Instant::now() < until)
}

fn skip<K: Ord>(skipped: &RefCell<BTreeMap<K, Instant>>, key: K, pause: Duration) {
    let (mut skipped, now) = (skipped.borrow_mut(), Instant::now());
    skipped.retain(|_, until| now < *until);
    if skipped.len() < SKIPPED_MAX {
        skipped.insert(key, now + pause);
    }
}
