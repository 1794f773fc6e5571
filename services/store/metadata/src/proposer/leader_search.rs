//! Sends a call to the leader of a shard. A node outside the shard's group has to search for it.

use super::{Failure, Proposer};
use metadata_raft::{Group, PeerLinkError};
use protocol::metadata::{MetadataError, Operation};
use protocol::peers::{LEASE_MS, PeersAnswer, PeersCall};
use protocol::release;
use std::time::Duration;
use tokio::time::Instant;

/// The timeout for finding a shard's leader.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(8);
/// The retry interval while looking for the leader.
const SEARCH_INTERVAL: Duration = Duration::from_millis(50);
/// The timeout for another node's response to a read, which is safe to retry.
const READ_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout for the response to a write, which is not safe to retry. It exceeds the leader's own
/// timeout for a majority.
const WRITE_TIMEOUT: Duration = Duration::from_secs(12);

/// How long to wait for a former leader's response after another node has become the leader. The
/// response may already be in flight.
const FORMER_LEADER_TIMEOUT: Duration = Duration::from_secs(1);
/// The same for a change of the registry. A former leader acknowledges it only after the registry
/// leases have expired and each shard has committed an entry.
const FORMER_REGISTRY_LEADER_TIMEOUT: Duration = Duration::from_millis(2 * LEASE_MS);

/// The result of a search for a leader.
#[expect(
    clippy::large_enum_variant,
    reason = "a box would cost each call to another node an allocation"
)]
pub(crate) enum Leader {
    /// This node is the leader.
    Here,
    /// The leader has answered.
    Answer(PeersAnswer),
}

/// Why a node is tried as a shard's leader.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Evidence {
    /// It has recently contacted this node's replica.
    Contact,
    Hint,
    /// It is the next peer in round-robin order.
    Guess,
}

impl Proposer {
    /// Sets a shard's leader hint. `None` clears it.
    fn set_leader_hint(&self, group: &Group, leader: Option<String>) {
        let mut hints = self.leader_hints.borrow_mut();
        match leader.filter(|leader| leader != self.store.name()) {
            Some(leader) => hints.insert(group.number(), leader),
            None => hints.remove(&group.number()),
        };
    }

    /// Clears the hint if it names `node`. A concurrent call may have found a better one.
    fn clear_hint(&self, group: &Group, node: &str) {
        let mut hints = self.leader_hints.borrow_mut();
        hints.retain(|shard, hint| *shard != group.number() || hint != node);
    }

    /// Prepares the next attempt after this node turned out not to lead the shard. Fails after
    /// `until`.
    pub(crate) async fn back_off(
        &self,
        group: &Group,
        leader: Option<String>,
        until: Instant,
    ) -> Result<(), MetadataError> {
        if Instant::now() > until {
            return Err(Failure::NotLeader(leader).into());
        }
        self.set_leader_hint(group, leader);
        tokio::time::sleep(SEARCH_INTERVAL).await;
        Ok(())
    }

    /// Sends a call to the leader of a shard, and searches for the leader until `until`. If
    /// `is_idempotent` is set, the call is sent again after a lost response.
    ///
    /// # Errors
    /// [`MetadataError::Unavailable`]: no leader was found before `until`, and the call had no
    /// effect; or a response was lost, and the call may have taken effect.
    pub(crate) async fn ask_leader(
        &self,
        group: &Group,
        call: &PeersCall,
        is_idempotent: bool,
        until: Instant,
    ) -> Result<Leader, MetadataError> {
        let mut why = String::new();
        loop {
            if group.is_leader() {
                return Ok(Leader::Here);
            }
            if Instant::now() > until {
                let number = group.number();
                return Err(MetadataError::Unavailable(format!(
                    "shard {number} has no leader{why}; try again"
                )));
            }
            if let Some((node, evidence)) = self.candidate(group) {
                let asked = self.ask_candidate(group, (&node, evidence), call, is_idempotent);
                match asked.await {
                    Ok(PeersAnswer::NotLeader { leader }) => match leader {
                        Some(other) if other != node => self.set_leader_hint(group, Some(other)),
                        _ => self.clear_hint(group, &node),
                    },
                    Ok(answer) => {
                        if evidence == Evidence::Guess {
                            self.set_leader_hint(group, Some(node));
                        }
                        return Ok(Leader::Answer(answer));
                    }
                    Err(PeerLinkError::Lost(lost)) if !is_idempotent => {
                        self.clear_hint(group, &node);
                        return Err(MetadataError::Unavailable(format!(
                            "{lost}; the request may or may not have taken effect"
                        )));
                    }
                    Err(error) => {
                        why = format!(" ({error})");
                        self.clear_hint(group, &node);
                    }
                }
            }
            tokio::time::sleep(SEARCH_INTERVAL).await;
        }
    }

    /// A write to a node that is off takes long to fail, and one to a node that keeps crashing is
    /// lost. Neither can be repeated, so a doubtful node must answer a ping first.
    async fn ask_candidate(
        &self,
        group: &Group,
        (node, evidence): (&str, Evidence),
        call: &PeersCall,
        is_idempotent: bool,
    ) -> Result<PeersAnswer, PeerLinkError> {
        let is_doubtful = match evidence {
            Evidence::Contact | Evidence::Hint => self.peer_links.has_failed(node),
            Evidence::Guess => true,
        };
        if is_doubtful && !is_idempotent {
            Box::pin(self.ping(node)).await?;
        }
        let timeout = match is_idempotent {
            true => READ_TIMEOUT,
            false => WRITE_TIMEOUT,
        };
        tokio::select! {
            answer = self.call_if_supported(node, call, timeout) => answer,
            other = wait_for_new_leader(group, node, call) => {
                let why = format!("node {node} did not respond, and {other} is now the leader");
                Err(PeerLinkError::Lost(why.into()))
            }
        }
    }

    /// Fails only with [`PeerLinkError::NotSent`], because the caller's write is not sent yet.
    async fn ping(&self, node: &str) -> Result<(), PeerLinkError> {
        // All releases answer this at once, and do nothing.
        let call = PeersCall::Garbage { blocks: Vec::new() };
        match self.peer_links.call(node, &call, READ_TIMEOUT).await {
            Ok(_) => Ok(()),
            Err(PeerLinkError::NotSent(why) | PeerLinkError::Lost(why)) => {
                Err(PeerLinkError::NotSent(why))
            }
        }
    }

    /// Sends a call, unless the node may be too old to decode it and would close the connection.
    /// Reports are the only calls that are built before the release of every member is known.
    async fn call_if_supported(
        &self,
        node: &str,
        call: &PeersCall,
        timeout: Duration,
    ) -> Result<PeersAnswer, PeerLinkError> {
        let is_upgraded = || {
            self.peers_supporting(release::V0_3)
                .iter()
                .any(|one| one == node)
        };
        if matches!(call, PeersCall::ReportApplications(..)) && !is_upgraded() {
            let why = format!("node {node}: its release is not known yet");
            return Err(PeerLinkError::NotSent(why.into()));
        }
        self.peer_links.call(node, call, timeout).await
    }

    /// Picks the node to try as a shard's leader.
    fn candidate(&self, group: &Group) -> Option<(String, Evidence)> {
        let known = group.recent_leader();
        if let Some(known) = &known {
            // A hint that the replica has confirmed would only hide the next election.
            self.clear_hint(group, known);
        }
        if let Some(hint) = self.leader_hints.borrow().get(&group.number()) {
            return Some((hint.clone(), Evidence::Hint));
        }
        if let Some(leader) = known {
            return (leader != self.store.name()).then_some((leader, Evidence::Contact));
        }
        self.next_peer.set(self.next_peer.get().wrapping_add(1));
        let mut others = self.others();
        let next_peer = self.next_peer.get().checked_rem(others.len())?;
        Some((others.swap_remove(next_peer), Evidence::Guess))
    }
}

/// Returns the name of the new leader, once a node other than `asked` has led the shard for a
/// while, as far as this node knows. A disconnected leader sends no response, and without this
/// function a caller would wait for it long after its replacement.
async fn wait_for_new_leader(group: &Group, asked: &str, call: &PeersCall) -> String {
    let before = group.leader();
    loop {
        // Most responses arrive before this check. Also, this node learns of a new leader a moment
        // before it knows the leader's name.
        tokio::time::sleep(SEARCH_INTERVAL).await;
        let now = group.leader();
        let another = now.filter(|now| now != asked && before.as_ref() != Some(now));
        // The wait has a limit even if no other node leads, because the leader may have changed
        // between the check and this wait.
        let limit = match another.is_some() && changes_registry(call) {
            true => FORMER_REGISTRY_LEADER_TIMEOUT,
            false => FORMER_LEADER_TIMEOUT,
        };
        let changed = tokio::time::timeout(limit, group.wait_for_leader_change()).await;
        if let (Some(another), Err(_)) = (another, changed) {
            return another;
        }
    }
}

/// Whether the response waits for the holders of registry leases.
fn changes_registry(call: &PeersCall) -> bool {
    let PeersCall::Ask { call, .. } = call else {
        return false;
    };
    match &call.operation {
        Operation::Change(change) => change.bucket().is_none(),
        Operation::ChangeUsers(_)
        | Operation::CreateBucket { .. }
        | Operation::PutVersioning { .. }
        | Operation::DeleteBucket { .. } => true,
        _ => false,
    }
}

/// The deadline for a leader search that starts now.
pub(crate) fn search_deadline() -> Instant {
    Instant::now() + SEARCH_TIMEOUT
}
