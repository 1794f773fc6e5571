//! Admits new nodes to the cluster. A node without a valid invitation is refused and told why.
//!
//! This is the only protocol open to nodes outside the roster. So a call writes nothing until its
//! invitation is known to be valid.

use crate::cluster::roster::Cluster;
use crate::serving::service::Service;
use protocol::bus::{Accept, Origin};
use protocol::cluster::{
    Admission, AdmissionCall, AdmissionError, ClusterId, NodeEntry, NodeKey, Roster,
};
use protocol::metadata::{MetadataError, Reply};
use protocol::token::Token;
use runtime::Serve;
use std::os::fd::OwnedFd;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// How long to wait for an invitation that this node does not know. Another node may have created
/// it a moment ago.
const INVITATION_TIMEOUT: Duration = Duration::from_secs(3);
/// The polling interval during that wait.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Admits a node, and returns the updated roster. Logs success and failure. `caller` is the key of
/// the calling node, which the bus has verified.
async fn join(
    cluster: &Cluster,
    caller: Option<NodeKey>,
    call: AdmissionCall,
) -> Result<Roster, AdmissionError> {
    let AdmissionCall::Join {
        cluster: cluster_id,
        secret,
        node,
    } = call;
    if caller != Some(node.key) {
        let why = "the entry's key is not the caller's key";
        return Err(AdmissionError::Refused(why.into()));
    }
    if let Some(why) = node.validation_error() {
        runtime::warn!("{} is not admitted: {why}", node.key);
        return Err(AdmissionError::Refused(why));
    }
    let answer = admit(cluster, cluster_id, Token::secret_hash(&secret), &node).await;
    let (name, key) = (&node.name, &node.key);
    match &answer {
        Ok(roster) => runtime::info!(
            "admitted {name} ({key}); the cluster has {} nodes",
            roster.members().count()
        ),
        Err(error) => runtime::warn!("{name} ({key}) is not admitted: {error}"),
    }
    answer
}

async fn admit(
    cluster: &Cluster,
    cluster_id: ClusterId,
    secret_hash: [u8; 32],
    node: &NodeEntry,
) -> Result<Roster, AdmissionError> {
    let known = async {
        while !cluster.knows_invitation(&secret_hash)? {
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    };
    match timeout(INVITATION_TIMEOUT, known).await {
        Ok(known) => known.map_err(refusal)?,
        Err(_) => return Err(AdmissionError::UnknownToken),
    }
    match cluster.admit(cluster_id, secret_hash, node.clone()).await {
        Ok(Reply::Roster(Some(roster))) => Ok(roster),
        Ok(_) => Err(AdmissionError::Unavailable("no roster".into())),
        Err(error) => Err(refusal(error)),
    }
}

fn refusal(error: MetadataError) -> AdmissionError {
    match error {
        MetadataError::NotAdmitted(error) => error,
        MetadataError::Unavailable(why) => AdmissionError::Unavailable(why),
        other => AdmissionError::Unavailable(other.to_string()),
    }
}

impl Serve<Admission> for Service {
    /// The key of the calling node, which the bus has verified. `None` for a service of this node,
    /// which cannot join.
    type Session = Option<NodeKey>;

    fn connected(&self, accept: Accept) -> Option<NodeKey> {
        match accept.origin {
            Origin::Stranger { key } | Origin::Member { key, .. } => Some(key),
            Origin::Here => None,
        }
    }

    async fn answer(
        &self,
        caller: &Option<NodeKey>,
        call: AdmissionCall,
        _descriptors: Vec<OwnedFd>,
    ) -> (Result<Roster, AdmissionError>, Vec<OwnedFd>) {
        let answer = join(&self.cluster, *caller, call).await;
        if let Ok(roster) = &answer {
            // The operator's next command needs it. After a failure, `BlockLayout::run` retries.
            let _ = self.block_layout.ensure_layout(roster).await;
        }
        (answer, Vec::new())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
    use super::*;
    use metadata_state::ClusterChange;

    use crate::proposer::Proposer;
    use crate::tests::node_entry as node;
    use metadata_raft::{LocalNode, Store};
    use protocol::Channel;
    use protocol::cluster::NodeStatus;
    use runtime::{Bus, Link};
    use std::path::Path;
    use std::rc::Rc;

    /// A cluster with one node.
    async fn new_cluster(directory: &Path) -> Cluster {
        let local_node = LocalNode::alone("n1");
        let peer_links = local_node.peer_links.clone();
        let store = Store::open(directory, 1, local_node).await.unwrap();
        let clock = Rc::new(|| crate::ClockReading::STOPPED);
        let proposer = Proposer::new(Rc::new(store), directory, clock, peer_links);
        let (bus, _) = Channel::pair().unwrap();
        let membership = Link::new(Bus::new(bus).unwrap(), "membership");
        let key = node(1).key;
        let cluster = Cluster::new(Rc::new(proposer), membership, key, true);
        let found = ClusterChange::Found {
            cluster: ClusterId([7; 16]),
            version: 1,
            node: node(1),
        };
        cluster.change(found).await.unwrap();
        cluster
    }

    fn call(token: &Token, node: NodeEntry) -> AdmissionCall {
        AdmissionCall::Join {
            cluster: token.cluster,
            secret: token.secret,
            node,
        }
    }

    async fn create_invitation(cluster: &Cluster) -> Token {
        match cluster.invite(60_000).await {
            Ok(Reply::Invited { token, .. }) => token.parse().unwrap(),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn new_node_needs_its_own_key_and_a_valid_invitation() {
        let directory = tempfile::tempdir().unwrap();
        let tokio = runtime::event_loop().unwrap();
        tokio::task::LocalSet::new().block_on(&tokio, async {
            let cluster = new_cluster(directory.path()).await;
            let token = create_invitation(&cluster).await;
            assert_eq!((token.key, token.mesh.port()), (node(1).key, 4_100));
            let ask = |caller: u8, token: &Token, entry: NodeEntry| {
                let (caller, call) = (Some(NodeKey([caller; 32])), call(token, entry));
                join(&cluster, caller, call)
            };
            // A caller with another node's key, or with no key, is refused.
            let forged = ask(3, &token, node(2)).await;
            assert!(matches!(forged, Err(AdmissionError::Refused(_))));
            let here = join(&cluster, None, call(&token, node(2))).await;
            assert!(matches!(here, Err(AdmissionError::Refused(_))));
            let mut invalid = node(2);
            invalid.name = "\u{1b}[2J".into();
            let refused = ask(2, &token, invalid).await;
            assert!(matches!(refused, Err(AdmissionError::Refused(_))));
            let mut guessed = token.clone();
            guessed.secret = [0; 32];
            let unknown = ask(2, &guessed, node(2)).await;
            assert_eq!(unknown, Err(AdmissionError::UnknownToken));
            let mut elsewhere = token.clone();
            elsewhere.cluster = ClusterId([8; 16]);
            let other = ask(2, &elsewhere, node(2)).await;
            assert_eq!(other, Err(AdmissionError::OtherCluster));

            let roster = ask(2, &token, node(2)).await.unwrap();
            assert_eq!(roster.nodes, [node(1), node(2)]);
            assert_eq!(ask(2, &token, node(2)).await, Ok(roster), "a repeated call");
            let used = ask(3, &token, node(3)).await;
            assert_eq!(used, Err(AdmissionError::UsedToken));
            cluster
                .set_status(node(2).key, NodeStatus::Revoked)
                .await
                .unwrap();
            let token = create_invitation(&cluster).await;
            let revoked = ask(2, &token, node(2)).await;
            assert_eq!(revoked, Err(AdmissionError::Revoked));
        });
    }
}
