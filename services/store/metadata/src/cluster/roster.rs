//! The roster, as this node handles it: the founder creates the cluster at its first start, this
//! node keeps its own entry up to date and creates invitations, and membership receives each
//! change. Membership needs the roster, because a node must know which keys to trust before
//! metadata can talk to other nodes.
//!
//! The roster in shard 0 is the valid one ([`metadata_state::ClusterChange`]). Membership receives
//! it as this node has applied it, whichever node proposed the change.

use crate::proposer::Proposer;
use metadata_raft::Error;
use metadata_state::{AnyChange, ClusterChange, Outcome};
use protocol::cluster::{ClusterId, NodeEntry, NodeKey, NodeStatus, Roster, address_of};
use protocol::membership::{Member, Membership, MembershipAnswer, MembershipCall};
use protocol::metadata::{MetadataError, Operation, Reply};
use protocol::token::Token;
use runtime::{CallError, Client, Link};
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

/// The interval at which this node checks the applied roster. Its own changes are sent at once.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Whether this node founds a cluster or joins one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Part {
    /// Its first start named no cluster to join.
    Founder,
    /// It waits until other nodes send it the rows.
    Joiner,
}

/// This node's part in the cluster.
pub(crate) struct Cluster {
    proposer: Rc<Proposer>,
    membership: Link<Membership>,
    key: NodeKey,
    part: Part,
    changed: Notify,
}

impl Cluster {
    pub(crate) fn new(
        proposer: Rc<Proposer>,
        membership: Link<Membership>,
        key: NodeKey,
        part: Part,
    ) -> Self {
        Self {
            proposer,
            membership,
            key,
            part,
            changed: Notify::new(),
        }
    }

    /// The roster as this node has applied it.
    fn applied(&self) -> Result<Option<Roster>, Error> {
        Ok(metadata_state::roster(self.proposer.registry().rows())?)
    }

    /// Whether this node knows an invitation with this secret.
    pub(crate) fn has_invited(&self, secret_hash: &[u8; 32]) -> Result<bool, MetadataError> {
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

    /// See [`protocol::metadata::Operation::Invite`].
    pub(crate) async fn invite(&self, for_ms: u64) -> Outcome {
        let roster = self.applied().map_err(failed)?.ok_or_else(|| {
            MetadataError::Unavailable("the cluster is not made yet: ask again".into())
        })?;
        let own = roster.member(&self.key).ok_or(MetadataError::NoSuchNode)?;
        let mesh = address_of(&own.mesh).ok_or_else(|| {
            let why = "other nodes cannot reach this one: start it with --mesh ADDRESS:PORT (`mesh` of [cluster] in node.toml)";
            MetadataError::Refused(why.into())
        })?;
        let mut secret = [0; 32];
        getrandom::fill(&mut secret)
            .map_err(|error| MetadataError::Unavailable(error.to_string()))?;
        let expires_ms = self.proposer.now_ms().saturating_add(for_ms);
        self.change(ClusterChange::Invite {
            secret_hash: Token::secret_hash(&secret),
            expires_ms,
        })
        .await?;
        runtime::info!("an invitation was made that holds for {} s", for_ms / 1_000);
        let token = Token {
            cluster: roster.cluster,
            secret,
            key: self.key,
            mesh,
        };
        Ok(Reply::Invited {
            token: token.to_text(),
            expires_ms,
        })
    }

    /// See [`protocol::metadata::Operation::SetStanding`].
    pub(crate) async fn set_standing(&self, key: NodeKey, standing: NodeStatus) -> Outcome {
        let outcome = self.change(ClusterChange::SetStanding { key, standing });
        let outcome = outcome.await;
        match &outcome {
            Ok(_) => runtime::info!("the node {key} is {standing:?} from now on"),
            Err(error) => runtime::warn!("the node {key} is not {standing:?}: {error}"),
        }
        outcome
    }

    /// Creates the cluster or keeps this node's entry up to date, and sends each change to
    /// membership. Runs until the service ends.
    ///
    /// `known` receives the newest roster that this node knows, so that the node can reach others
    /// before it has any row.
    pub(crate) async fn tend(&self, known: watch::Sender<Option<Roster>>) {
        let mut said = None;
        loop {
            let remembered = self.remembered().await;
            // A node that is not admitted yet has no other node to ask.
            if self.part == Part::Joiner && remembered.is_none() {
                self.rest().await;
                continue;
            }
            self.say(&known, remembered);
            match self.enter().await {
                Ok(true) => break,
                // Not yet: a joiner waits here for its rows.
                Ok(false) => {}
                Err(error) if said.as_ref() == Some(&error) => {}
                Err(error) => {
                    runtime::warn!("this node's entry in the roster: {error}");
                    said = Some(error);
                }
            }
            self.rest().await;
        }
        let mut told: Option<(Client<Membership>, u64)> = None;
        loop {
            match self.newest().await {
                Ok(Some(roster)) => {
                    self.say(&known, Some(roster.clone()));
                    // A restarted `membership` service gets the roster again, because its disk may
                    // have lost it.
                    let knows = told.as_ref().is_some_and(|(client, version)| {
                        !client.ended() && *version == roster.version
                    });
                    if !knows {
                        told = self.tell(roster).await;
                    }
                }
                Ok(None) => {}
                Err(error) => runtime::error!("reading the roster: {error}"),
            }
            self.rest().await;
        }
    }

    /// The roster that this node has applied. A node without rows (a gateway) asks the leader of
    /// shard 0.
    async fn newest(&self) -> Result<Option<Roster>, Error> {
        let applied = self.applied()?;
        if applied.is_some() || self.proposer.is_alone() {
            return Ok(applied);
        }
        let asked = self.proposer.ask_registry(Operation::Roster);
        Ok(match asked.await {
            Ok(Some(Ok(Reply::Roster(roster)))) => roster,
            _ => None,
        })
    }

    fn say(&self, known: &watch::Sender<Option<Roster>>, roster: Option<Roster>) {
        let Some(roster) = roster else { return };
        known.send_if_modified(|known| {
            let newer = known
                .as_ref()
                .is_none_or(|known| known.version < roster.version);
            if newer {
                *known = Some(roster);
            }
            newer
        });
    }

    /// Waits until the roster has changed, or for [`LOOK_EVERY`].
    async fn rest(&self) {
        let _ = timeout(LOOK_EVERY, self.changed.notified()).await;
    }

    /// Returns whether this node has finished with its entry. Changes the entry first, if this node
    /// belongs to the cluster and the entry is missing or outdated.
    async fn enter(&self) -> Result<bool, MetadataError> {
        let Some(own) = self.own().await else {
            return Ok(false);
        };
        let change = match self.newest().await.map_err(failed)? {
            None if self.part == Part::Joiner => return Ok(false),
            None => self.founding(own).await?,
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

    /// The first change of a cluster with this node. If membership remembers a cluster of this node
    /// alone, the cluster keeps its identity. If it remembers a cluster of several nodes, only this
    /// node has lost its rows, so no second cluster is created.
    async fn founding(&self, node: NodeEntry) -> Result<ClusterChange, MetadataError> {
        let (cluster, version) = match self.remembered().await {
            Some(roster) if roster.members().any(|one| one.key != self.key) => {
                return Err(MetadataError::Unavailable(format!(
                    "this node belongs to the cluster {} of {} nodes, but its metadata knows of none: has the data directory lost it?",
                    roster.cluster,
                    roster.members().count()
                )));
            }
            Some(roster) => (roster.cluster, roster.version.saturating_add(1)),
            None => {
                let mut id = [0; 16];
                getrandom::fill(&mut id)
                    .map_err(|error| MetadataError::Unavailable(error.to_string()))?;
                (ClusterId(id), 1)
            }
        };
        runtime::info!("this node makes the cluster {cluster}");
        Ok(ClusterChange::Found {
            cluster,
            version,
            node,
        })
    }

    /// This node's entry, according to membership. `None` if membership does not know it yet.
    async fn own(&self) -> Option<NodeEntry> {
        match self.ask(&MembershipCall::Own).await? {
            MembershipAnswer::Own(own) => Some(own),
            _ => None,
        }
    }

    /// Learns the releases of all members, until the service ends.
    pub(crate) async fn follow_releases(&self) {
        loop {
            if !self.proposer.is_alone()
                && let Some(members) = self.members().await
            {
                self.proposer.peer_links().learn_releases(&members);
                self.proposer.save_releases().await;
            }
            sleep(LOOK_EVERY).await;
        }
    }

    /// All nodes in the state that gossip reports. `None` if membership does not answer.
    pub(crate) async fn members(&self) -> Option<Vec<Member>> {
        match self.ask(&MembershipCall::Members).await? {
            MembershipAnswer::Members(members) => Some(members),
            _ => None,
        }
    }

    /// See [`MembershipCall::Exclude`].
    pub(crate) async fn exclude(&self, keys: Vec<NodeKey>) -> Outcome {
        self.order(&MembershipCall::Exclude { keys }).await
    }

    /// See [`protocol::metadata::Operation::Contact`].
    pub(crate) async fn contact(&self, key: NodeKey, address: String) -> Outcome {
        self.order(&MembershipCall::Contact { key, address }).await
    }

    async fn order(&self, call: &MembershipCall) -> Outcome {
        match self.ask(call).await {
            Some(MembershipAnswer::Learned) => Ok(Reply::Done),
            Some(_) => Err(MetadataError::Refused("membership refuses".into())),
            None => Err(MetadataError::Unavailable(
                "membership does not answer".into(),
            )),
        }
    }

    /// The roster that membership has stored.
    pub(crate) async fn remembered(&self) -> Option<Roster> {
        match self.ask(&MembershipCall::Roster { newer_than: 0 }).await? {
            MembershipAnswer::Roster(roster) => roster,
            _ => None,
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

    /// Sends the roster to membership. Returns the connection and the version, if membership has it
    /// now.
    async fn tell(&self, roster: Roster) -> Option<(Client<Membership>, u64)> {
        let version = roster.version;
        let told = async {
            let client = self.membership.client().await?;
            let call = MembershipCall::Learn { roster };
            let (answer, _) = client.call(&call, &[]).await?;
            Ok::<_, CallError>((client, answer))
        };
        match told.await {
            Ok((client, MembershipAnswer::Learned)) => Some((client, version)),
            Ok((client, _)) => {
                runtime::error!("membership refuses the roster in version {version}");
                Some((client, version))
            }
            Err(error) => {
                runtime::warn!("membership was not told of the roster: {error}");
                sleep(LOOK_EVERY).await;
                None
            }
        }
    }
}

fn failed(error: impl Into<Error>) -> MetadataError {
    let error = error.into();
    runtime::error!("reading the roster: {error}");
    MetadataError::Unavailable(error.to_string())
}
