//! Access to the shards: selects the shard, stamps commands with the time, and translates errors
//! into protocol errors. If another node leads the shard, the request goes to that node.

mod leader_search;

pub(crate) use leader_search::{Leader, search_deadline};

use crate::clock::{Clock, StoreClock};
use crate::error::{refused, unavailable};
use crate::releases::{REPORT_POLL_INTERVAL, REPORT_TIMEOUT, Releases};
use metadata_raft::Error;
use metadata_raft::{Consensus, Group, PeerLinks, Shard, Store, raft_id_of};
use metadata_state::{AnyChange, Command, Outcome};
use protocol::cluster::Roster;
use protocol::metadata::{BucketId, Call, MetadataError, Reply, Request, scope};
use protocol::peers::{PeersAnswer, PeersCall};
use protocol::release;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, HashMap};
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// Why this node did not carry out a request.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The request had no effect, because another node leads the shard: its name, if known.
    NotLeader(Option<String>),
    /// The error for the caller.
    Failed(MetadataError),
}

impl From<MetadataError> for Failure {
    fn from(error: MetadataError) -> Self {
        Self::Failed(error)
    }
}

impl From<metadata_state::Error> for Failure {
    fn from(error: metadata_state::Error) -> Self {
        Error::from(error).into()
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        match error {
            Error::NotLeader { leader } => Self::NotLeader(leader),
            error => Self::Failed(unavailable(error)),
        }
    }
}

impl From<Failure> for MetadataError {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Failed(error) => error,
            Failure::NotLeader(leader) => {
                Self::Unavailable(Error::NotLeader { leader }.to_string())
            }
        }
    }
}

/// Reads from and writes to shards.
pub(crate) struct Proposer {
    store: Rc<Store>,
    clock: StoreClock,
    releases: Releases,
    peer_links: Rc<PeerLinks>,
    /// Leaders that a search has found. They take precedence over the leader that this
    /// node's own group knows, which may be outdated.
    leader_hints: RefCell<HashMap<u16, String>>,
    /// The round-robin index of the next peer to ask when no leader is known.
    next_peer: Cell<usize>,
    /// See [`Self::reserve_bucket_id`].
    opening_buckets: RefCell<BTreeSet<BucketId>>,
}

/// Releases a reserved bucket ID when it is dropped.
struct Reservation<'a>(&'a RefCell<BTreeSet<BucketId>>, BucketId);

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        self.0.borrow_mut().remove(&self.1);
    }
}

impl Proposer {
    pub(crate) fn new(
        store: Rc<Store>,
        data_dir: &Path,
        clock: Clock,
        peer_links: Rc<PeerLinks>,
    ) -> Self {
        Self {
            store,
            clock: StoreClock::open(data_dir, clock),
            releases: Releases::open(data_dir),
            peer_links,
            leader_hints: RefCell::default(),
            next_peer: Cell::new(0),
            opening_buckets: RefCell::default(),
        }
    }

    /// The timestamp of a write, in milliseconds since 1970.
    pub(crate) fn now_ms(&self) -> u64 {
        self.clock.stamp_ms()
    }

    /// The timestamp with which `change` is proposed. A change that can end a retention or a
    /// snapshot gets the lower bound of the current time.
    pub(crate) fn time_of(&self, group: &Group, change: &AnyChange) -> Result<u64, Failure> {
        let time = || self.clock.expiry_time();
        let expiry_ms = metadata_state::expiry_time_of(group.rows(), change, time)?;
        Ok(expiry_ms.unwrap_or_else(|| self.now_ms()))
    }

    pub(crate) fn clock(&self) -> &StoreClock {
        &self.clock
    }

    pub(crate) fn store(&self) -> &Store {
        &self.store
    }

    pub(crate) fn peer_links(&self) -> &Rc<PeerLinks> {
        &self.peer_links
    }

    /// See [`PeerLinks::tick`].
    pub(crate) fn tick(&self, interval: Duration) -> tokio::time::Sleep {
        self.peer_links.tick(interval)
    }

    /// The newest roster that this node knows.
    pub(crate) fn roster(&self) -> &watch::Receiver<Option<Roster>> {
        self.peer_links.roster()
    }

    /// Whether every member supports `release`. An offline member is judged by its last known
    /// release.
    pub(crate) fn all_support(&self, release: u32) -> bool {
        let is_membership_known = self.roster().borrow().is_some() || self.is_alone();
        is_membership_known && self.peers_supporting(release).len() == self.others().len()
    }

    /// Whether gossip is likely to report a missing release soon, as just after a node has joined.
    pub(crate) fn expects_releases(&self) -> bool {
        let roster_version = self.roster().borrow().as_ref().map_or(0, |one| one.version);
        !self.all_support(release::FIRST)
            && Instant::now() < self.releases.record_unreported(roster_version)
    }

    /// Like [`Self::all_support`], but first waits up to [`REPORT_TIMEOUT`] for expected releases.
    pub(crate) async fn wait_for_support(&self, release: u32) -> bool {
        let until = Instant::now() + REPORT_TIMEOUT;
        while !self.all_support(release) {
            if self.has_member_before(release)
                || !self.expects_releases()
                || Instant::now() >= until
            {
                return false;
            }
            tokio::time::sleep(REPORT_POLL_INTERVAL).await;
        }
        true
    }

    /// The error for a call that needs `release`, after [`Self::wait_for_support`] has failed. It is
    /// `too_old` only if a member is known to run an earlier release.
    pub(crate) fn release_error(&self, release: u32, too_old: MetadataError) -> MetadataError {
        if self.has_member_before(release) {
            return too_old;
        }
        let mut others = self.other_members().into_iter();
        match others.find(|one| !self.peer_supports(one.0, release)) {
            Some((_, name)) => unavailable(format!("node {name} has not reported its release yet")),
            None => unavailable("a node has not reported its release yet"),
        }
    }

    /// Whether a member is known to run a release before `release`.
    pub(crate) fn has_member_before(&self, release: u32) -> bool {
        let releases = self.other_members().into_iter();
        let mut releases = releases.filter_map(|one| self.releases.of(&self.peer_links, one.0));
        releases.any(|known| known < release)
    }

    /// Stores the releases of the members for the next start.
    pub(crate) async fn save_releases(&self) {
        let raft_ids: Vec<u64> = self.other_members().iter().map(|one| one.0).collect();
        // The roster is not known in the first moments after a start.
        if !raft_ids.is_empty() {
            self.releases.save(&self.peer_links, &raft_ids).await;
        }
    }

    /// The names of the other members, as far as this node knows.
    pub(crate) fn others(&self) -> Vec<String> {
        self.other_members().into_iter().map(|one| one.1).collect()
    }

    /// Whether another member is known to support `release`, from gossip or from before this node's
    /// start.
    pub(crate) fn peer_supports(&self, raft_id: u64, release: u32) -> bool {
        self.releases.of(&self.peer_links, raft_id) >= Some(release)
    }

    /// The names of the other members that support `release`.
    pub(crate) fn peers_supporting(&self, release: u32) -> Vec<String> {
        let others = self.other_members().into_iter();
        let supporting = others.filter(|one| self.peer_supports(one.0, release));
        supporting.map(|one| one.1).collect()
    }

    /// The Raft IDs and names of the other members.
    pub(crate) fn other_members(&self) -> Vec<(u64, String)> {
        let roster = self.roster().borrow();
        let members = roster.iter().flat_map(Roster::members);
        let members = members.map(|node| (raft_id_of(&node.key), node.name.clone()));
        members
            .filter(|one| one.0 != self.store.raft_id())
            .collect()
    }

    pub(crate) fn groups(&self) -> &[Rc<Group>] {
        self.store.groups()
    }

    /// Whether this node is the only member of every group.
    pub(crate) fn is_alone(&self) -> bool {
        self.store.is_alone()
    }

    /// Whether this node's registry has a layout of blocks, or may have had one.
    pub(crate) fn may_have_layout(&self) -> bool {
        let registry = self.registry();
        registry.is_discarded() || !matches!(metadata_state::layout(registry.rows()), Ok(None))
    }

    /// Whether the cluster has no other node. [`Self::is_alone`] is also true beside gateways, and
    /// beside nodes without a role.
    pub(crate) fn is_only_node(&self) -> bool {
        let has_one = |roster: Roster| roster.members().count() <= 1;
        self.is_alone()
            && metadata_state::roster(self.registry().rows())
                .is_ok_and(|roster| roster.is_none_or(has_one))
    }

    /// Shard 0, which holds keys and the names of buckets.
    pub(crate) fn registry(&self) -> &Rc<Group> {
        self.store.registry()
    }

    /// The shard of a bucket's objects.
    pub(crate) fn shard(&self, bucket: BucketId) -> &Rc<Group> {
        let groups = self.store.groups();
        groups
            .get(shard_of(bucket, groups.len()))
            .unwrap_or_else(|| self.store.registry())
    }

    /// The current rows of a shard that this node leads.
    pub(crate) async fn read<'a>(&self, group: &'a Rc<Group>) -> Result<&'a Shard, Failure> {
        Ok(group.read().await?)
    }

    /// Timestamps a change and commits it to a shard that this node leads. After
    /// [`MetadataError::Unavailable`], the change may have taken effect.
    pub(crate) fn propose_locally(
        &self,
        group: &Rc<Group>,
        change: impl Into<AnyChange>,
    ) -> impl Future<Output = Result<Reply, Failure>> {
        self.propose_locally_at(group, change.into(), None)
    }

    /// Like [`Self::propose_locally`], but with the timestamp `at_ms` if there is one.
    pub(crate) async fn propose_locally_at(
        &self,
        group: &Rc<Group>,
        mut change: AnyChange,
        at_ms: Option<u64>,
    ) -> Result<Reply, Failure> {
        if let Some(bucket) = metadata_state::bucket_with_byte_quota(group.rows(), &change)?
            && self.all_support(release::V0_3)
        {
            Box::pin(self.count_uploads(group, bucket)).await?;
            change = change.counted();
        }
        let _reservation = match change {
            // A leader of release 0.3 expects to reuse the ID of an interrupted creation.
            AnyChange::OpenBucket { id, .. }
                if !self.is_alone() && self.all_support(release::V0_4) =>
            {
                Some(Box::pin(self.reserve_bucket_id(group, id)).await?)
            }
            _ => None,
        };
        let at_ms = at_ms.map_or_else(|| self.time_of(group, &change), Ok)?;
        Ok(group.propose(Command { at_ms, change }).await??)
    }

    /// Fails with [`MetadataError::BucketExists`] if the shard has a bucket with this ID, or if this
    /// node is opening one.
    ///
    /// [`AnyChange::OpenBucket`] resets an empty bucket, and the request of a former leader of shard 0
    /// can arrive after its successor has used the ID.
    async fn reserve_bucket_id(
        &self,
        group: &Rc<Group>,
        id: BucketId,
    ) -> Result<Reservation<'_>, Failure> {
        let owner = String::new();
        let is_free = self.opening_buckets.borrow_mut().insert(id);
        match is_free.then(|| Reservation(&self.opening_buckets, id)) {
            Some(reserved)
                if metadata_state::bucket_name(self.read(group).await?, id)?.is_none() =>
            {
                Ok(reserved)
            }
            _ => Err(MetadataError::BucketExists { owner }.into()),
        }
    }

    /// Makes the shard recount the bucket's in-progress uploads, unless its count is up to date.
    async fn count_uploads(&self, group: &Rc<Group>, bucket: BucketId) -> Result<(), Failure> {
        let roster_version = self.roster().borrow().as_ref().map_or(0, |one| one.version);
        if !metadata_state::has_upload_count(group.rows(), bucket, roster_version)? {
            let change = AnyChange::CountUploads {
                bucket,
                roster_version,
            };
            let at_ms = self.now_ms();
            group.propose(Command { at_ms, change }).await??;
        }
        Ok(())
    }

    /// Commits a change to a shard, whichever node leads it. After [`MetadataError::Unavailable`],
    /// the change may have taken effect.
    pub(crate) async fn propose(&self, group: &Rc<Group>, change: impl Into<AnyChange>) -> Outcome {
        let change = change.into();
        if group.is_alone() {
            return Ok(self.propose_locally(group, change).await?);
        }
        let bytes = postcard::to_vec(&change).map_err(|_| refused("cannot encode the change"))?;
        let call = PeersCall::Propose {
            shard: group.number(),
            change: bytes,
        };
        let until = search_deadline();
        loop {
            match self.ask_leader(group, &call, false, until).await? {
                Leader::Answer(PeersAnswer::Proposed(outcome)) => return outcome,
                Leader::Answer(other) => return Err(unexpected(&other)),
                Leader::Here => match self.propose_locally(group, change.clone()).await {
                    Err(Failure::NotLeader(leader)) => self.back_off(group, leader, until).await?,
                    outcome => return Ok(outcome?),
                },
            }
        }
    }

    /// Asks the leader of shard 0 on behalf of this node, which has no replica. `None` if this node
    /// leads, or if the leader's response has a different type.
    pub(crate) async fn ask_registry<R: Request>(
        &self,
        request: R,
    ) -> Result<Option<R::Reply>, MetadataError> {
        let ask = PeersCall::Ask {
            client: scope::NODE.into(),
            call: Call::from(request),
        };
        let found = self.ask_leader(self.registry(), &ask, true, search_deadline());
        Ok(match found.await? {
            Leader::Answer(PeersAnswer::Asked(answer)) => Some(R::unpack(answer.result?)?),
            _ => None,
        })
    }
}

pub(crate) fn unexpected(answer: &PeersAnswer) -> MetadataError {
    MetadataError::Unavailable(match answer {
        PeersAnswer::Refused(why) => format!("refused by the shard's leader: {why}"),
        _ => "unexpected response from the shard's leader".into(),
    })
}

/// The shard of a bucket's objects. This function must never change, because it determines where
/// the data is. It uses Fibonacci hashing (Knuth, TAOCP 3, 6.4), because bucket IDs are sequential.
pub(crate) fn shard_of(bucket: BucketId, shards: usize) -> usize {
    let mixed = bucket.0.wrapping_mul(0x9E37_79B9_7F4A_7C15);
    // The upper half of the product is below the number of shards.
    let scaled = (u128::from(mixed) * shards as u128) >> 64;
    usize::try_from(scaled).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bucket_keeps_its_shard_and_neighbours_spread() {
        let shards: Vec<usize> = (1..=8).map(|id| shard_of(BucketId(id), 8)).collect();
        assert_eq!(shards, [4, 1, 6, 3, 0, 5, 2, 7]);
        assert_eq!(shard_of(BucketId(u64::MAX), 1), 0);
    }
}
