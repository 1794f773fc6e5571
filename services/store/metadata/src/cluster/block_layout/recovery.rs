//! The layout after a disaster recovery.

use super::{BlockLayout, arrangement, propose};
use crate::error::refused;
use metadata_state::{Layout, LayoutChange};
use protocol::cluster::{NodeEntry, Roster};
use protocol::metadata::{MetadataError, Role};

impl BlockLayout {
    /// Removes former members from the layout, if it contains any. This discards the staged
    /// changes. This node must lead shard 0.
    pub(crate) async fn remove_former_members(&self, roster: &Roster) -> Result<(), MetadataError> {
        let layout = self.current().await?;
        let members: Vec<NodeEntry> = roster.members().cloned().collect();
        let (roles, copies) = roles_of(&layout, &members);
        if roles == layout.newest().roles {
            return Ok(());
        }
        let proposal = propose(&layout, &roles, copies).map_err(refused)?;
        let to = arrangement(roles, copies, &proposal.assignment);
        let version = layout.version;
        self.change(LayoutChange::Apply { version, to }).await?;
        Ok(())
    }
}

/// The roles of the survivors, and the current number of copies, capped at what they can hold. If
/// no survivor stores blocks, every survivor with capacity gets a role.
pub(crate) fn roles_of(layout: &Layout, survivors: &[NodeEntry]) -> (Vec<Role>, u8) {
    let newest = layout.newest();
    let stores = |role: &&Role| role.capacity_bytes > 0;
    let mut roles = newest.roles.clone();
    roles.retain(|role| survivors.iter().any(|node| node.key == role.key));
    if !roles.iter().any(|role| stores(&role)) {
        let role = |node: &NodeEntry| Role {
            key: node.key,
            zone: node.zone.clone(),
            capacity_bytes: node.capacity_bytes,
        };
        roles = survivors.iter().map(role).collect();
        roles.sort_by_key(|role| role.key);
    }
    let limit = roles.iter().filter(stores).count();
    let limit = limit.min(newest.copies.into());
    let possible = layout::REPLICATION_FACTORS.into_iter();
    let copies = possible.filter(|copies| *copies <= limit).max();
    let copies = copies.and_then(|copies| u8::try_from(copies).ok());
    (roles, copies.unwrap_or(1))
}
