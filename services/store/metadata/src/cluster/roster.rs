//! Roster maintenance: the founder creates the cluster at its first start, this node keeps its own
//! entry up to date and creates invitations, and each change is pushed to the `membership` service.
//! That service needs the roster, because a node must know which keys to trust before metadata can
//! talk to other nodes.
//!
//! The roster in shard 0 is authoritative ([`metadata_state::ClusterChange`]). `membership`
//! receives the locally applied version, whichever node proposed the change.

use crate::error::{refused, unavailable};
use crate::proposer::Proposer;
use crate::releases::REPORT_POLL_INTERVAL;
use metadata_raft::Error;
use metadata_state::{AnyChange, ClusterChange, Outcome};
use protocol::cluster::{ClusterId, NODES_MAX, NodeEntry, NodeKey, NodeStatus, Roster, address_of};
use protocol::membership::{Member, Membership, MembershipAnswer, MembershipCall};
use protocol::metadata::{MetadataError, Reply, request, scope};
use protocol::peers::{PeersAnswer, PeersCall};
use protocol::release;
use protocol::token::Token;
use runtime::{CallError, Client, Link};
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout_at};

/// The interval at which this node checks the applied roster. Its own changes are sent at once.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The interval at which a node that hears from no leader asks another member for the roster.
const CATCH_UP_INTERVAL: Duration = Duration::from_secs(3);
/// The timeout of that request. The other member may have to ask the leader.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// Maintains the roster on this node.
pub(crate) struct Cluster {
    proposer: Rc<Proposer>,
    membership: Link<Membership>,
    key: NodeKey,
    /// Whether this node creates a new cluster. Otherwise it waits until other nodes replicate the
    /// metadata to it.
    is_founder: bool,
    changed: Notify,
}

impl Cluster {
    pub(crate) fn new(
        proposer: Rc<Proposer>,
        membership: Link<Membership>,
        key: NodeKey,
        is_founder: bool,
    ) -> Self {
        Self {
            proposer,
            membership,
            key,
            is_founder,
            changed: Notify::new(),
        }
    }

    /// The roster as this node has applied it.
    pub(crate) fn applied(&self) -> Result<Option<Roster>, Error> {
        Ok(metadata_state::roster(self.proposer.registry().rows())?)
    }

    /// Whether this node knows an invitation with this secret.
    pub(crate) fn knows_invitation(&self, secret_hash: &[u8; 32]) -> Result<bool, MetadataError> {
        metadata_state::is_invited(self.proposer.registry().rows(), secret_hash).map_err(failed)
    }

    /// Commits a change of the roster.
    pub(crate) async fn change(&self, change: ClusterChange) -> Outcome {
        let registry = self.proposer.registry();
        let outcome = self.proposer.propose(registry, AnyChange::Cluster(change));
        let outcome = outcome.await;
        self.changed.notify_one();
        outcome
    }

    /// Admits a node with an invitation.
    pub(crate) async fn admit(
        &self,
        cluster: ClusterId,
        secret_hash: [u8; 32],
        node: NodeEntry,
    ) -> Outcome {
        // A short roster needs no pruning, so nodes of release 0.3 can still join. Starting before
        // it is full records the order in which nodes have left.
        let roster = self.applied().map_err(failed)?;
        let is_long = roster.is_some_and(|roster| roster.nodes.len() >= NODES_MAX / 2);
        let change = match is_long && self.proposer.all_support(release::V0_4) {
            true => ClusterChange::AdmitAndPrune {
                cluster,
                secret_hash,
                node,
            },
            false => ClusterChange::Admit {
                cluster,
                secret_hash,
                node,
            },
        };
        self.change(change).await
    }

    /// See [`protocol::metadata::Operation::Invite`].
    pub(crate) async fn invite(&self, for_ms: u64) -> Outcome {
        let roster = self.applied().map_err(failed)?;
        let roster =
            roster.ok_or_else(|| unavailable("the cluster is not initialised yet; try again"))?;
        let own = roster.member(&self.key).ok_or(MetadataError::NoSuchNode)?;
        let mesh = address_of(&own.mesh).ok_or_else(|| refused(MetadataError::NO_MESH))?;
        let secret: [u8; 32] = runtime::random();
        let expires_ms = self.proposer.now_ms().saturating_add(for_ms);
        let secret_hash = Token::secret_hash(&secret);
        let invite = ClusterChange::Invite {
            secret_hash,
            expires_ms,
        };
        self.change(invite).await?;
        runtime::info!("created an invitation, valid for {} s", for_ms / 1_000);
        let token = Token {
            cluster: roster.cluster,
            secret,
            key: self.key,
            mesh,
            others: Vec::new(),
        };
        Ok(Reply::Invited {
            token: token.to_text(),
            expires_ms,
        })
    }

    /// See [`protocol::metadata::Operation::SetStanding`].
    pub(crate) async fn set_status(&self, key: NodeKey, standing: NodeStatus) -> Outcome {
        let outcome = self.change(ClusterChange::SetStanding { key, standing });
        let outcome = outcome.await;
        match &outcome {
            Ok(_) => runtime::info!("set the status of node {key} to {standing:?}"),
            Err(error) => runtime::warn!("cannot set node {key} to {standing:?}: {error}"),
        }
        outcome
    }

    /// Creates the cluster or keeps this node's entry up to date, and sends each change to
    /// membership. Runs until the service ends.
    ///
    /// `known` receives the newest roster that this node knows, so that the node can reach others
    /// before it has any metadata.
    pub(crate) async fn run(&self, known: watch::Sender<Option<Roster>>) {
        tokio::join!(self.maintain(&known), self.catch_up(&known));
    }

    /// While no leader of shard 0 contacts this node's replica, asks the other members in turn for
    /// the roster. The leader may have joined while this node was offline, and this node refuses its
    /// connections until it knows the leader's key.
    async fn catch_up(&self, known: &watch::Sender<Option<Roster>>) {
        self.proposer.store().wait_for_other_members().await;
        let (registry, links) = (self.proposer.registry(), self.proposer.peer_links());
        let ask = PeersCall::Ask {
            client: scope::NODE.into(),
            call: request::Roster.into(),
        };
        for turn in 0..usize::MAX {
            self.proposer.tick(CATCH_UP_INTERVAL).await;
            // A node without a replica polls anyway: see `newest`.
            let has_replica = matches!(self.applied(), Ok(Some(_)));
            let is_following = registry.has_recent_contact() && !registry.is_paused();
            if !has_replica || registry.is_leader() || is_following {
                continue;
            }
            let others = self.proposer.others();
            let Some(other) = turn.checked_rem(others.len()).and_then(|at| others.get(at)) else {
                continue;
            };
            if let Ok(PeersAnswer::Asked(answer)) = links.call(other, &ask, CATCH_UP_TIMEOUT).await
                && let Ok(Reply::Roster(Some(roster))) = answer.result
                && let Ok(Some(stored)) = self.stored_roster().await
                && may_replace(&stored, &roster)
            {
                runtime::info!("received roster version {} from {other}", roster.version);
                self.publish(known, Some(roster.clone()));
                self.send_roster(roster).await;
            }
        }
    }

    async fn maintain(&self, known: &watch::Sender<Option<Roster>>) {
        let has_replica = matches!(self.applied(), Ok(Some(_)));
        let stored = loop {
            match self.stored_roster().await {
                Ok(stored) if self.is_founder || has_replica || stored.is_some() => break stored,
                // Membership is down, or this node is not admitted yet and has no other node to ask.
                _ => self.wait_for_change().await,
            }
        };
        self.publish(known, stored);
        // If membership has lost its roster, no change can commit until it has one again.
        tokio::join!(self.register(), self.forward_rosters(known));
    }

    /// Tries to update this node's entry until it succeeds.
    async fn register(&self) {
        let mut last_error = None;
        loop {
            match self.update_own_entry().await {
                Ok(true) => return,
                // A joining node waits here until it has its replica.
                Ok(false) => {}
                Err(error) if last_error.as_ref() == Some(&error) => {}
                Err(error) => {
                    runtime::warn!("cannot update this node's roster entry: {error}");
                    last_error = Some(error);
                }
            }
            self.proposer.tick(POLL_INTERVAL).await;
        }
    }

    /// Publishes each new roster, and sends it to membership.
    async fn forward_rosters(&self, known: &watch::Sender<Option<Roster>>) {
        let mut sent: Option<(Client<Membership>, u64)> = None;
        loop {
            match self.newest().await {
                Ok(Some(roster)) => {
                    self.publish(known, Some(roster.clone()));
                    // A restarted `membership` service gets the roster again, because its disk may
                    // have lost it.
                    let is_current = sent.as_ref().is_some_and(|(client, version)| {
                        !client.ended() && *version == roster.version
                    });
                    if !is_current {
                        sent = self.send_roster(roster).await;
                    }
                }
                Ok(None) => {}
                Err(error) => runtime::error!("cannot read the roster: {error}"),
            }
            self.wait_for_change().await;
        }
    }

    /// The roster that this node has applied. A node without a replica (a gateway) asks the leader
    /// of shard 0.
    async fn newest(&self) -> Result<Option<Roster>, Error> {
        let applied = self.applied()?;
        if applied.is_some() || self.proposer.is_alone() {
            return Ok(applied);
        }
        let asked = self.proposer.ask_registry(request::Roster).await;
        Ok(asked.ok().flatten().flatten())
    }

    fn publish(&self, known: &watch::Sender<Option<Roster>>, roster: Option<Roster>) {
        let Some(roster) = roster else { return };
        let version = known.borrow().as_ref().map(|known| known.version);
        if version < Some(roster.version) {
            known.send_replace(Some(roster));
        }
    }

    /// Waits until the roster has changed, or for [`POLL_INTERVAL`].
    async fn wait_for_change(&self) {
        let next_tick = self.proposer.tick(POLL_INTERVAL).deadline();
        let _ = timeout_at(next_tick, self.changed.notified()).await;
    }

    /// Updates this node's roster entry if the node belongs to the cluster and the entry is missing
    /// or outdated. Returns `false` if the caller must try again later.
    async fn update_own_entry(&self) -> Result<bool, MetadataError> {
        let Some(own) = self.own_entry().await else {
            return Ok(false);
        };
        let change = match self.newest().await.map_err(failed)? {
            None if !self.is_founder => return Ok(false),
            None => self.founding_change(own).await?,
            Some(roster) => match roster.member(&self.key) {
                Some(entry) if *entry == own => return Ok(true),
                Some(_) => ClusterChange::SetNode { node: own },
                // The node was removed from the cluster.
                None => return Ok(true),
            },
        };
        self.change(change).await?;
        Ok(true)
    }

    /// Builds the change that bootstraps a cluster. If `membership` has a stored single-node
    /// roster, the cluster ID is reused. If it has a multi-node roster, only this node has lost its
    /// metadata, so no second cluster is created.
    async fn founding_change(&self, node: NodeEntry) -> Result<ClusterChange, MetadataError> {
        let (cluster, version) = match self.stored_roster().await? {
            Some(roster) if roster.members().any(|one| one.key != self.key) => {
                return Err(MetadataError::Unavailable(format!(
                    "this node is a member of cluster {} with {} nodes, but its metadata has no cluster; the data directory may be incomplete",
                    roster.cluster,
                    roster.members().count()
                )));
            }
            Some(roster) => (roster.cluster, roster.version.saturating_add(1)),
            None => {
                let id: [u8; 16] = runtime::random();
                (ClusterId(id), 1)
            }
        };
        runtime::info!("creating cluster {cluster}");
        Ok(ClusterChange::Found {
            cluster,
            version,
            node,
        })
    }

    /// This node's entry, according to membership. `None` if membership does not know it yet.
    async fn own_entry(&self) -> Option<NodeEntry> {
        match self.ask(&MembershipCall::Own).await? {
            MembershipAnswer::Own(own) => Some(own),
            _ => None,
        }
    }

    /// Tracks which release each member runs, and passes each result of gossip to `observe`, until
    /// the service ends.
    pub(crate) async fn follow_gossip(&self, observe: impl Fn(&[Member])) {
        loop {
            if !self.proposer.is_only_node()
                && let Some(members) = self.members().await
            {
                observe(&members);
                self.proposer.peer_links().learn_releases(&members);
                self.proposer.save_releases().await;
            }
            let interval = match self.proposer.expects_releases() {
                true => REPORT_POLL_INTERVAL,
                false => POLL_INTERVAL,
            };
            self.proposer.tick(interval).await;
        }
    }

    /// All nodes, with their state according to gossip. `None` if membership does not respond.
    pub(crate) async fn members(&self) -> Option<Vec<Member>> {
        match self.ask(&MembershipCall::Members).await? {
            MembershipAnswer::Members(members) => Some(members),
            _ => None,
        }
    }

    /// See [`MembershipCall::Exclude`].
    pub(crate) async fn exclude(&self, keys: Vec<NodeKey>) -> Outcome {
        self.send_command(&MembershipCall::Exclude { keys }).await
    }

    /// See [`protocol::metadata::Operation::Contact`].
    pub(crate) async fn contact(&self, key: NodeKey, address: String) -> Outcome {
        self.send_command(&MembershipCall::Contact { key, address })
            .await
    }

    async fn send_command(&self, call: &MembershipCall) -> Outcome {
        match self.ask(call).await {
            Some(MembershipAnswer::Stored) => Ok(Reply::Done),
            Some(_) => Err(refused("membership rejected the request")),
            None => Err(unavailable("membership is not responding")),
        }
    }

    /// The roster that membership has stored.
    pub(crate) async fn stored_roster(&self) -> Result<Option<Roster>, MetadataError> {
        match self.ask(&MembershipCall::Roster { newer_than: 0 }).await {
            Some(MembershipAnswer::Roster(roster)) => Ok(roster),
            _ => Err(unavailable("membership is not responding")),
        }
    }

    async fn ask(&self, call: &MembershipCall) -> Option<MembershipAnswer> {
        match self.membership.repeat(call).await {
            Ok((answer, _)) => Some(answer),
            Err(error) => {
                runtime::warn!("membership: {error}");
                None
            }
        }
    }

    /// Sends the roster to membership. Returns the connection and the roster version if the call
    /// got a response.
    async fn send_roster(&self, roster: Roster) -> Option<(Client<Membership>, u64)> {
        let version = roster.version;
        let sent = async {
            let client = self.membership.client().await?;
            let call = MembershipCall::Learn { roster };
            let (answer, _) = client.call(&call, &[]).await?;
            Ok::<_, CallError>((client, answer))
        };
        match sent.await {
            Ok((client, MembershipAnswer::Stored)) => Some((client, version)),
            Ok((client, _)) => {
                runtime::error!("membership rejected roster version {version}");
                Some((client, version))
            }
            Err(error) => {
                runtime::warn!("cannot send the roster to membership: {error}");
                sleep(POLL_INTERVAL).await;
                None
            }
        }
    }
}

/// Whether a roster from another member is a valid, newer version of the stored one. Once published,
/// it can only be replaced by a still newer one.
fn may_replace(stored: &Roster, received: &Roster) -> bool {
    received.cluster == stored.cluster
        && received.version > stored.version
        && received.validation_error().is_none()
}

fn failed(error: impl std::fmt::Display) -> MetadataError {
    runtime::error!("cannot read the roster: {error}");
    unavailable(error)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::node_entry;
    use metadata_raft::{LocalNode, Store};
    use protocol::Channel;
    use runtime::Bus;

    #[test]
    fn founder_creates_no_cluster_while_membership_is_down() {
        let directory = tempfile::tempdir().unwrap();
        let tokio = runtime::event_loop().unwrap();
        tokio::task::LocalSet::new().block_on(&tokio, async {
            let local_node = LocalNode::alone("n1");
            let peer_links = local_node.peer_links.clone();
            let store = Store::open(directory.path(), 1, local_node).await.unwrap();
            let clock = Rc::new(|| crate::ClockReading::STOPPED);
            let proposer = Proposer::new(Rc::new(store), directory.path(), clock, peer_links);
            // The other end is closed, so every call fails.
            let (bus, _) = Channel::pair().unwrap();
            let membership = Link::new(Bus::new(bus).unwrap(), "membership");
            let cluster = Cluster::new(Rc::new(proposer), membership, node_entry(1).key, true);
            let change = cluster.founding_change(node_entry(1)).await;
            assert!(matches!(change, Err(MetadataError::Unavailable(_))));
        });
    }

    #[test]
    fn received_roster_must_be_valid_newer_and_of_this_cluster() {
        let roster = |cluster: u8, version: u64, nodes: [u8; 2]| Roster {
            cluster: ClusterId([cluster; 16]),
            version,
            nodes: nodes.map(node_entry).into(),
        };
        let stored = roster(1, 5, [1, 2]);
        assert!(may_replace(&stored, &roster(1, 6, [1, 3])));
        assert!(!may_replace(&stored, &roster(1, 5, [1, 3])));
        assert!(!may_replace(&stored, &roster(2, 6, [1, 3])));
        assert!(!may_replace(&stored, &roster(1, 6, [1, 1])));
    }
}
