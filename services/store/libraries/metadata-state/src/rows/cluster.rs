//! Rows of the cluster: the roster, the invitations, the schedule of services and the initial
//! number of copies.

use super::key;
use protocol::cluster::{NodeKey, NodeStatus};
use serde::{Deserialize, Serialize};

/// An invitation. The row does not contain the secret: its key is the secret's hash.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Invitation {
    /// The expiry, in milliseconds since 1970.
    pub(crate) expires_ms: u64,
    /// The node that has used the invitation.
    pub(crate) used_by: Option<NodeKey>,
}

/// A node that has left or was revoked. The row outlasts the node's entry in the roster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FormerMember {
    pub(crate) key: NodeKey,
    pub(crate) standing: NodeStatus,
    /// The version of the roster at the first admission after the node got this status.
    pub(crate) version: u64,
}

/// Keys with the same Raft ID share a row.
pub(crate) fn former_member(node: &NodeKey) -> Vec<u8> {
    key(b'F', None, &[node.0.split_at(8).0])
}

pub(crate) fn cluster() -> Vec<u8> {
    key(b'C', None, &[])
}

pub(crate) fn invitation(secret_hash: &[u8; 32]) -> Vec<u8> {
    key(b'I', None, &[secret_hash])
}

/// The key prefix of all `I` rows.
pub(crate) fn invitations() -> Vec<u8> {
    key(b'I', None, &[])
}

pub(crate) fn schedule() -> Vec<u8> {
    key(b'O', None, &[])
}

pub(crate) fn initial_copies() -> Vec<u8> {
    key(b'd', None, &[])
}
