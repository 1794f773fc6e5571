//! Writes the cluster's description to the registry, which most tests leave empty.

use super::*;
use metadata_state::{AnyChange, ClusterChange, LayoutChange};
use protocol::metadata::Role;

impl World {
    async fn commit(&self, change: AnyChange) {
        let proposer = self.node("n1").parts.service.proposer.clone();
        proposer.propose(proposer.registry(), change).await.unwrap();
    }

    pub(super) async fn change_layout(&self, change: LayoutChange) {
        self.commit(AnyChange::Layout(change)).await;
    }

    /// Stores a node of the published roster in the registry, whose roster then has the higher
    /// version.
    pub(super) async fn store_member(&self, index: usize) {
        let Roster { cluster, nodes, .. } = self.roster.borrow().clone().unwrap();
        let (node, secret_hash) = (nodes[index].clone(), [1; 32]);
        let changes = match index {
            0 => vec![ClusterChange::Found {
                cluster,
                version: 100,
                node,
            }],
            _ => vec![
                ClusterChange::Invite {
                    secret_hash,
                    expires_ms: u64::MAX / 2,
                },
                ClusterChange::Admit {
                    cluster,
                    secret_hash,
                    node,
                },
            ],
        };
        for change in changes {
            self.commit(AnyChange::Cluster(change)).await;
        }
    }
}

/// The role of the node `n{number}`.
pub(super) fn role(number: u8, capacity_gib: u64) -> Role {
    Role {
        key: key_of(&format!("n{number}")),
        zone: format!("zone-{number}"),
        capacity_bytes: capacity_gib << 30,
    }
}
