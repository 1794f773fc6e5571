//! The members of the cluster and the invitations, in rows of shard 0.
//!
//! The roster is one row with the members and the latest former members. Each change raises its
//! version. A node is identified by its key. An invitation is single-use and admits one key. A node
//! stops being a member when its status changes. A node that has left can return only with a new
//! invitation, and a revoked node can never return.

use super::Outcome;
use super::changes::{self, Changes, scan_prefix};
use super::layout;
use super::registry::raise_revision;
use super::rows::{self, FormerMember, Invitation};
use super::store::Rows;
use crate::Error;
use protocol::cluster::{
    AdmissionError, ClusterId, NODES_MAX, NodeEntry, NodeKey, NodeStatus, Roster,
};
use protocol::metadata::{MetadataError, Reply};
use serde::{Deserialize, Serialize};
use std::ops::ControlFlow;

/// The maximum number of invitations that exist at the same time.
const INVITATIONS_MAX: usize = 256;
/// How long an expired invitation is kept, in milliseconds. During this time, a node that uses it
/// receives the exact reason for the refusal.
const EXPIRED_INVITATION_RETENTION_MS: u64 = 7 * 24 * 60 * 60 * 1_000;

/// A change of the members or the invitations. Each change returns the resulting [`Reply::Roster`]
/// and is safe to repeat.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClusterChange {
    /// Creates a cluster with this node as its only member, unless a cluster exists.
    Found {
        /// A new cluster ID, or the one that the node has stored from before.
        cluster: ClusterId,
        /// The first version of the roster.
        version: u64,
        /// The founding node.
        node: NodeEntry,
    },
    /// Creates an invitation: one node that has the secret may join.
    Invite {
        /// The BLAKE3 hash of the secret.
        secret_hash: [u8; 32],
        /// The expiry, in milliseconds since 1970.
        expires_ms: u64,
    },
    /// Admits a node with an invitation. [`MetadataError::NotAdmitted`] contains the reason for a
    /// refusal.
    Admit {
        /// The cluster that issued the invitation.
        cluster: ClusterId,
        /// The BLAKE3 hash of the secret.
        secret_hash: [u8; 32],
        /// The new node.
        node: NodeEntry,
    },
    /// Updates the name, zone, capacity and addresses of a member. `NoSuchNode` if the node is not
    /// a member.
    SetNode {
        /// The new properties. Its status is ignored.
        node: NodeEntry,
    },
    /// Changes the status of a node that leaves or is revoked. `Refused` for the last member. The
    /// status of a revoked node never changes.
    SetStanding {
        /// The node.
        key: NodeKey,
        /// The new status. Not `Member`, which requires an invitation.
        standing: NodeStatus,
    },
    /// Like [`Self::Admit`], but a full roster drops the node that has been a former member for the
    /// longest time. Since release 0.4.
    AdmitAndPrune {
        /// As in [`Self::Admit`].
        cluster: ClusterId,
        /// As in [`Self::Admit`].
        secret_hash: [u8; 32],
        /// As in [`Self::Admit`].
        node: NodeEntry,
    },
}

/// The roster; `None` before the first [`ClusterChange::Found`].
pub fn roster<R: Rows>(rows: &R) -> Result<Option<Roster>, Error> {
    changes::get(rows, &rows::cluster(), "cluster")
}

/// Whether an invitation with this secret is known, even if it is used or expired.
pub fn is_invited<R: Rows>(rows: &R, secret_hash: &[u8; 32]) -> Result<bool, Error> {
    Ok(rows.get(&rows::invitation(secret_hash))?.is_some())
}

pub(super) fn change<R: Rows>(
    changes: &mut Changes<'_, R>,
    change: &ClusterChange,
) -> Result<Outcome, Error> {
    let Some(roster) = roster(changes.rows)? else {
        return match change {
            ClusterChange::Found {
                cluster,
                version,
                node,
            } => create_cluster(changes, *cluster, *version, node),
            _ => {
                let why = "this node has not created its cluster yet; try again in a moment";
                Ok(Err(MetadataError::Unavailable(why.into())))
            }
        };
    };
    match change {
        ClusterChange::Found { .. } => Ok(Ok(Reply::Roster(Some(roster)))),
        ClusterChange::Invite {
            secret_hash,
            expires_ms,
        } => invite(changes, roster, secret_hash, *expires_ms),
        ClusterChange::Admit {
            cluster,
            secret_hash,
            node,
        }
        | ClusterChange::AdmitAndPrune {
            cluster,
            secret_hash,
            node,
        } => {
            let prunes = matches!(change, ClusterChange::AdmitAndPrune { .. });
            admit(changes, roster, *cluster, secret_hash, node, prunes)
        }
        ClusterChange::SetNode { node } => set_node(changes, roster, node),
        ClusterChange::SetStanding { key, standing } => {
            set_standing(changes, roster, *key, *standing)
        }
    }
}

fn create_cluster<R: Rows>(
    changes: &mut Changes<'_, R>,
    cluster: ClusterId,
    version: u64,
    node: &NodeEntry,
) -> Result<Outcome, Error> {
    if let Some(why) = node.validation_error() {
        return Ok(Err(MetadataError::Refused(why)));
    }
    let roster = Roster {
        cluster,
        version,
        nodes: vec![member(node)],
    };
    changes.put(rows::cluster(), &roster)?;
    Ok(Ok(Reply::Roster(Some(roster))))
}

fn invite<R: Rows>(
    changes: &mut Changes<'_, R>,
    roster: Roster,
    secret_hash: &[u8; 32],
    expires_ms: u64,
) -> Result<Outcome, Error> {
    let (now, mut kept, mut old) = (changes.at_ms, 0, Vec::new());
    let start = rows::invitations();
    scan_prefix(changes.rows, &start, |key, value| {
        let invitation: Invitation = rows::decode(value, "invitation")?;
        match invitation
            .expires_ms
            .saturating_add(EXPIRED_INVITATION_RETENTION_MS)
            <= now
        {
            true => old.push(key.to_vec()),
            false => kept += 1,
        }
        Ok(ControlFlow::Continue(()))
    })?;
    let key = rows::invitation(secret_hash);
    if changes.has(&key)? {
        return Ok(Ok(Reply::Roster(Some(roster))));
    }
    if kept >= INVITATIONS_MAX {
        let why = format!("{INVITATIONS_MAX} invitations already exist");
        return Ok(Err(MetadataError::Refused(why)));
    }
    for key in old {
        changes.delete(key);
    }
    let invitation = Invitation {
        expires_ms,
        used_by: None,
    };
    changes.put(key, &invitation)?;
    Ok(Ok(Reply::Roster(Some(roster))))
}

fn admit<R: Rows>(
    changes: &mut Changes<'_, R>,
    mut roster: Roster,
    cluster: ClusterId,
    secret_hash: &[u8; 32],
    node: &NodeEntry,
    prunes: bool,
) -> Result<Outcome, Error> {
    let refused = |error| Ok(Err(MetadataError::NotAdmitted(error)));
    if cluster != roster.cluster {
        return refused(AdmissionError::OtherCluster);
    }
    let row = rows::invitation(secret_hash);
    let invitation: Option<Invitation> = changes.get(&row, "invitation")?;
    let Some(invitation) = invitation else {
        return refused(AdmissionError::UnknownToken);
    };
    let at = roster.nodes.iter().position(|one| one.key == node.key);
    let standing = at.and_then(|at| roster.nodes.get(at)).map(|at| at.standing);
    let former = former_member(changes, &node.key)?;
    if former.as_ref().is_some_and(|former| former.key != node.key) {
        return refused(same_prefix_error());
    }
    let standing = standing.or(former.map(|former| former.standing));
    match (invitation.used_by, standing) {
        (_, Some(NodeStatus::Revoked)) => return refused(AdmissionError::Revoked),
        // The node did not receive the reply to its first request.
        (Some(key), Some(NodeStatus::Member)) if key == node.key => {
            return Ok(Ok(Reply::Roster(Some(roster))));
        }
        (Some(_), _) => return refused(AdmissionError::UsedToken),
        (None, _) if invitation.expires_ms <= changes.at_ms => {
            return refused(AdmissionError::ExpiredToken);
        }
        (None, _) => {}
    }
    if let Some(error) = admission_error(&roster, node) {
        return refused(error);
    }
    match at.and_then(|at| roster.nodes.get_mut(at)) {
        Some(entry) => *entry = member(node),
        None => roster.nodes.push(member(node)),
    }
    if prunes {
        prune(changes, &mut roster)?;
    }
    if roster.nodes.len() > NODES_MAX {
        return refused(AdmissionError::Full);
    }
    if prunes {
        changes.delete(rows::former_member(&node.key));
    }
    let used = Invitation {
        used_by: Some(node.key),
        ..invitation
    };
    changes.put(row, &used)?;
    put_roster(changes, roster)
}

fn former_member<R: Rows>(
    changes: &Changes<'_, R>,
    key: &NodeKey,
) -> Result<Option<FormerMember>, Error> {
    changes.get(&rows::former_member(key), "former member")
}

/// Gives each former member a row, and drops the earliest one if the roster is too long. Recent
/// ones must stay, because members that missed a revocation learn it from the rosters of the others.
/// So must those that the layout refers to.
fn prune<R: Rows>(changes: &mut Changes<'_, R>, roster: &mut Roster) -> Result<(), Error> {
    let mut former = Vec::new();
    for node in roster
        .nodes
        .iter()
        .filter(|node| node.standing != NodeStatus::Member)
    {
        let row = former_member(changes, &node.key)?.filter(|row| row.standing == node.standing);
        former.push(row.unwrap_or(FormerMember {
            key: node.key,
            standing: node.standing,
            version: roster.version,
        }));
    }
    if roster.nodes.len() > NODES_MAX {
        let layout = layout::layout(changes.rows)?;
        let holders = Vec::from_iter(layout.iter().flat_map(|layout| layout.holders()));
        let unused = former.iter().filter(|row| !holders.contains(&row.key));
        let Some(earliest) = unused.min_by_key(|row| row.version) else {
            return Ok(());
        };
        roster.nodes.retain(|node| node.key != earliest.key);
    }
    for row in former {
        changes.put(rows::former_member(&row.key), &row)?;
    }
    Ok(())
}

fn set_node<R: Rows>(
    changes: &mut Changes<'_, R>,
    mut roster: Roster,
    node: &NodeEntry,
) -> Result<Outcome, Error> {
    if let Some(why) = node.validation_error() {
        return Ok(Err(MetadataError::Refused(why)));
    }
    let others = roster.members().filter(|other| other.key != node.key);
    if others.into_iter().any(|other| other.name == node.name) {
        let taken = AdmissionError::NameTaken(node.name.clone());
        return Ok(Err(MetadataError::NotAdmitted(taken)));
    }
    let is_this_member =
        |one: &&mut NodeEntry| one.key == node.key && one.standing == NodeStatus::Member;
    let Some(entry) = roster.nodes.iter_mut().find(is_this_member) else {
        return Ok(Err(MetadataError::NoSuchNode));
    };
    let updated = member(node);
    if *entry == updated {
        return Ok(Ok(Reply::Roster(Some(roster))));
    }
    *entry = updated;
    put_roster(changes, roster)
}

fn set_standing<R: Rows>(
    changes: &mut Changes<'_, R>,
    mut roster: Roster,
    key: NodeKey,
    standing: NodeStatus,
) -> Result<Outcome, Error> {
    let refused = |why: &str| Ok(Err(MetadataError::Refused(why.into())));
    let members = roster.members().count();
    let Some(entry) = roster.nodes.iter_mut().find(|one| one.key == key) else {
        return Ok(Err(MetadataError::NoSuchNode));
    };
    match (entry.standing, standing) {
        (_, NodeStatus::Member) => refused("a node needs a new invitation to rejoin"),
        (current, wanted) if current == wanted => Ok(Ok(Reply::Roster(Some(roster)))),
        (NodeStatus::Revoked, _) => refused("a revoked node cannot be changed"),
        (NodeStatus::Member, _) if members <= 1 => refused("it is the last node of the cluster"),
        _ => {
            entry.standing = standing;
            layout::skip_former_members(changes, &roster)?;
            put_roster(changes, roster)
        }
    }
}

/// The reason why an invited node cannot join the cluster, if there is one.
fn admission_error(roster: &Roster, node: &NodeEntry) -> Option<AdmissionError> {
    if let Some(why) = node.validation_error() {
        return Some(AdmissionError::Refused(why));
    }
    if node.mesh.is_empty() || node.gossip.is_empty() {
        let why = "it has no address that other nodes can reach";
        return Some(AdmissionError::Refused(why.into()));
    }
    for other in roster.nodes.iter().filter(|other| other.key != node.key) {
        // Datagrams and shards identify a node by the first eight bytes of its key.
        if other.key.0.first_chunk::<8>() == node.key.0.first_chunk::<8>() {
            return Some(same_prefix_error());
        }
        if other.standing == NodeStatus::Member && other.name == node.name {
            return Some(AdmissionError::NameTaken(node.name.clone()));
        }
    }
    None
}

fn same_prefix_error() -> AdmissionError {
    let why = "its key has the same prefix as another node's; start it with a new data directory";
    AdmissionError::Refused(why.into())
}

fn member(node: &NodeEntry) -> NodeEntry {
    NodeEntry {
        standing: NodeStatus::Member,
        ..node.clone()
    }
}

fn put_roster<R: Rows>(changes: &mut Changes<'_, R>, mut roster: Roster) -> Result<Outcome, Error> {
    roster.version = roster
        .version
        .checked_add(1)
        .ok_or(Error::Damaged("roster version"))?;
    changes.put(rows::cluster(), &roster)?;
    // Leases on the registry also cover the roster.
    raise_revision(changes)?;
    Ok(Ok(Reply::Roster(Some(roster))))
}
