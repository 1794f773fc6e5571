//! The layout: the nodes that store blocks, in one row of shard 0.
//!
//! A staged change has no effect until it is applied. Applying it starts moving blocks to the new
//! arrangement, which becomes the present arrangement when every node has reported that it has sent
//! its blocks to their new nodes.
//!
//! The proposer computes the assignment of partitions with the crate `layout`, and the command
//! contains the result. If each replica computed it, replicas with different versions of the
//! program could disagree.

use super::Outcome;
use super::changes::{self, Changes};
use super::rows;
use super::store::Rows;
use crate::Error;
use protocol::cluster::{NODE_NAME_BYTES_MAX, NODES_MAX, NodeKey, Roster};
use protocol::metadata::{LayoutEdit, MetadataError, Reply, Role};
use protocol::placement::PARTITIONS;
use serde::{Deserialize, Serialize};

/// A change of the layout. Every change is idempotent, except [`LayoutChange::Apply`], which is
/// refused when repeated.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LayoutChange {
    /// Creates the initial arrangement, with all blocks on one node, unless a layout exists. It
    /// describes where blocks are before an operator has configured anything.
    Begin {
        /// The only node.
        role: Role,
    },
    /// Stages a change until it is applied.
    Stage(LayoutEdit),
    /// Starts moving blocks to a new arrangement. Fails with `LayoutChanged` if `version` is not
    /// the current version, or if the arrangement is invalid.
    Apply {
        /// The version that the proposer has read.
        version: u64,
        /// The arrangement that the proposer has computed from the staged changes of this version.
        to: Arrangement,
    },
    /// Reports that a node has sent all its blocks to their new nodes.
    Settled {
        /// The node.
        key: NodeKey,
        /// The placement generation ([`Layout::placed`]).
        placed: u64,
    },
    /// Sets the number of copies to stage when the layout is first created. No effect if the layout
    /// exists.
    SetInitialCopies {
        /// 1, 2, 3 or 5.
        copies: u8,
    },
}

/// An assignment of partitions to nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Arrangement {
    /// The number of copies of each block.
    pub copies: u8,
    /// The nodes. `partitions` refers to them by index.
    pub roles: Vec<Role>,
    /// For each partition, the indexes of its nodes in `roles`.
    pub partitions: Vec<Vec<u8>>,
}

/// A move of blocks in progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Moving {
    /// The new arrangement.
    pub to: Arrangement,
    /// The nodes that have reported [`LayoutChange::Settled`].
    pub settled: Vec<NodeKey>,
    /// The start of the move, in milliseconds since 1970.
    pub begun_ms: u64,
}

/// The stored layout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layout {
    /// Incremented by each change.
    pub version: u64,
    /// The placement generation, incremented at the start and at the end of each move.
    pub placed: u64,
    /// The present arrangement of blocks.
    pub present: Arrangement,
    /// The move in progress.
    pub moving: Option<Moving>,
    /// The staged roles, at most one for each node. `None` removes the node.
    pub staged_roles: Vec<(NodeKey, Option<Role>)>,
    /// The staged number of copies.
    pub staged_copies: Option<u8>,
}

impl Arrangement {
    /// Assigns all partitions to one node.
    fn single_node(role: Role) -> Self {
        Self {
            copies: 1,
            roles: vec![role],
            partitions: vec![vec![0]; PARTITIONS],
        }
    }

    /// Whether the arrangement is valid: no node has two roles, and each partition is on `copies`
    /// different nodes from `roles`.
    fn is_valid(&self) -> bool {
        let copies = usize::from(self.copies);
        let mut keys: Vec<NodeKey> = self.roles.iter().map(|role| role.key).collect();
        keys.sort_unstable();
        keys.dedup();
        let is_valid_partition = |nodes: &Vec<u8>| {
            let mut seen = nodes.clone();
            seen.sort_unstable();
            seen.dedup();
            let known = |node: &u8| usize::from(*node) < self.roles.len();
            seen.len() == nodes.len() && nodes.len() == copies && nodes.iter().all(known)
        };
        copies > 0
            && keys.len() == self.roles.len()
            && self.roles.len() <= NODES_MAX
            && self.partitions.len() == PARTITIONS
            && self.partitions.iter().all(is_valid_partition)
    }
}

impl Layout {
    /// The roles and the number of copies that result from applying the staged changes to the
    /// newest arrangement.
    pub fn with_staged(&self) -> (Vec<Role>, u8) {
        let newest = self.newest();
        let mut roles = newest.roles.clone();
        for (key, role) in &self.staged_roles {
            roles.retain(|known| known.key != *key);
            roles.extend(role.clone());
        }
        roles.sort_by_key(|role| role.key);
        (roles, self.staged_copies.unwrap_or(newest.copies))
    }

    /// Whether any change is staged.
    pub fn has_staged(&self) -> bool {
        self.staged_copies.is_some() || !self.staged_roles.is_empty()
    }

    /// Whether a move in progress waits for this node: the node has a role in the present or the
    /// new arrangement, and has not yet reported that it has sent its blocks.
    pub fn awaits(&self, key: &NodeKey) -> bool {
        let moving = self.moving.iter();
        let mut waiting = moving.filter(|moving| !moving.settled.contains(key));
        waiting.next().is_some() && self.holders().any(|holder| holder == *key)
    }

    /// The arrangement after the move in progress. Without a move, the present one.
    pub fn newest(&self) -> &Arrangement {
        match &self.moving {
            Some(moving) => &moving.to,
            None => &self.present,
        }
    }

    /// The present arrangement and, during a move, the new one.
    pub fn arrangements(&self) -> impl Iterator<Item = &Arrangement> {
        let next = self.moving.iter().map(|moving| &moving.to);
        std::iter::once(&self.present).chain(next)
    }

    /// Ends the move if all holders that are members of the roster have settled. A node that is no
    /// longer a member sends no blocks and never settles, so the move does not wait for it. Without
    /// a roster, all holders count. Returns whether the move has ended.
    fn try_finish_move(&mut self, roster: Option<&Roster>) -> Result<bool, Error> {
        let Some(moving) = &self.moving else {
            return Ok(false);
        };
        let is_member = |key: &NodeKey| roster.is_none_or(|roster| roster.member(key).is_some());
        let settled = &moving.settled;
        if !self
            .holders()
            .filter(is_member)
            .all(|key| settled.contains(&key))
        {
            return Ok(false);
        }
        if let Some(moving) = self.moving.take() {
            self.present = moving.to;
            self.placed = increment(self.placed)?;
        }
        Ok(true)
    }

    /// The nodes of the present and the new arrangement. They may have blocks that other nodes
    /// need.
    pub(crate) fn holders(&self) -> impl Iterator<Item = NodeKey> {
        let roles = self.arrangements().flat_map(|one| &one.roles);
        roles.map(|role| role.key)
    }
}

/// The layout; `None` before [`LayoutChange::Begin`].
pub fn layout<R: Rows>(rows: &R) -> Result<Option<Layout>, Error> {
    changes::get(rows, &rows::layout(), "layout")
}

/// The number of copies chosen at cluster creation with [`LayoutChange::SetInitialCopies`]; `None`
/// if none was chosen.
pub fn initial_copies<R: Rows>(rows: &R) -> Result<Option<u8>, Error> {
    changes::get(rows, &rows::initial_copies(), "requested copies")
}

pub(super) fn change<R: Rows>(
    changes: &mut Changes<'_, R>,
    change: &LayoutChange,
) -> Result<Outcome, Error> {
    let Some(mut layout) = layout(changes.rows)? else {
        return match change {
            LayoutChange::Begin { role } => begin(changes, role),
            LayoutChange::SetInitialCopies { copies } => set_initial_copies(changes, *copies),
            _ => Ok(Err(MetadataError::LayoutChanged)),
        };
    };
    let changed = match change {
        LayoutChange::Begin { .. } | LayoutChange::SetInitialCopies { .. } => false,
        LayoutChange::Stage(edit) => match stage(&mut layout, edit) {
            Ok(changed) => changed,
            Err(why) => return Ok(Err(MetadataError::Refused(why))),
        },
        LayoutChange::Apply { version, to } => {
            if *version != layout.version || !to.is_valid() {
                return Ok(Err(MetadataError::LayoutChanged));
            }
            layout.moving = Some(Moving {
                to: to.clone(),
                settled: Vec::new(),
                begun_ms: changes.at_ms,
            });
            layout.staged_roles.clear();
            layout.staged_copies = None;
            layout.placed = increment(layout.placed)?;
            true
        }
        LayoutChange::Settled { key, placed } => {
            let roster = super::roster(changes.rows)?;
            settle(&mut layout, *key, *placed, roster.as_ref())?
        }
    };
    if changed {
        layout.version = increment(layout.version)?;
        changes.put(rows::layout(), &layout)?;
    }
    Ok(Ok(Reply::Done))
}

fn begin<R: Rows>(changes: &mut Changes<'_, R>, role: &Role) -> Result<Outcome, Error> {
    let initial_copies = initial_copies(changes.rows)?;
    let layout = Layout {
        version: 1,
        placed: 1,
        present: Arrangement::single_node(role.clone()),
        moving: None,
        staged_roles: Vec::new(),
        staged_copies: initial_copies.filter(|copies| *copies != 1),
    };
    changes.put(rows::layout(), &layout)?;
    Ok(Ok(Reply::Done))
}

fn set_initial_copies<R: Rows>(changes: &mut Changes<'_, R>, copies: u8) -> Result<Outcome, Error> {
    if let Err(why) = check_copies(copies) {
        return Ok(Err(MetadataError::Refused(why)));
    }
    changes.put(rows::initial_copies(), &copies)?;
    Ok(Ok(Reply::Done))
}

/// Checks that the layout supports this number of copies. The error is a message for the operator.
fn check_copies(copies: u8) -> Result<(), String> {
    let copies = usize::from(copies);
    match layout::REPLICATION_FACTORS.contains(&copies) {
        true => Ok(()),
        false => Err(layout::Error::Replication(copies).to_string()),
    }
}

/// Ends a move that waits only for a node that is no longer a member. `roster` is the new roster.
pub(super) fn skip_former_members<R: Rows>(
    changes: &mut Changes<'_, R>,
    roster: &Roster,
) -> Result<(), Error> {
    let Some(mut layout) = layout(changes.rows)? else {
        return Ok(());
    };
    if layout.try_finish_move(Some(roster))? {
        layout.version = increment(layout.version)?;
        changes.put(rows::layout(), &layout)?;
    }
    Ok(())
}

/// Stages a change. Returns whether the layout has changed, or the reason for a refusal.
fn stage(layout: &mut Layout, edit: &LayoutEdit) -> Result<bool, String> {
    let before = (layout.staged_roles.clone(), layout.staged_copies);
    let mut put = |key: NodeKey, role: Option<Role>| {
        layout.staged_roles.retain(|(known, _)| *known != key);
        layout.staged_roles.push((key, role));
        if layout.staged_roles.len() > NODES_MAX {
            return Err(format!(
                "at most {NODES_MAX} nodes can be changed at a time"
            ));
        }
        Ok(())
    };
    match edit {
        LayoutEdit::Assign(role) => {
            if role.zone.is_empty() || role.zone.len() > NODE_NAME_BYTES_MAX {
                return Err(format!(
                    "a zone name must have 1 to {NODE_NAME_BYTES_MAX} bytes"
                ));
            }
            put(role.key, Some(role.clone()))?;
        }
        LayoutEdit::Remove(key) => put(*key, None)?,
        LayoutEdit::Copies(copies) => {
            check_copies(*copies)?;
            layout.staged_copies = Some(*copies);
        }
        LayoutEdit::Revert => {
            layout.staged_roles.clear();
            layout.staged_copies = None;
        }
    }
    Ok(before != (layout.staged_roles.clone(), layout.staged_copies))
}

/// Records a node's report that it has settled. Returns whether the layout has changed. A stale
/// report for an earlier placement is ignored.
fn settle(
    layout: &mut Layout,
    key: NodeKey,
    placed: u64,
    roster: Option<&Roster>,
) -> Result<bool, Error> {
    if placed != layout.placed {
        return Ok(false);
    }
    let Some(moving) = &mut layout.moving else {
        return Ok(false);
    };
    if moving.settled.contains(&key) {
        return Ok(false);
    }
    moving.settled.push(key);
    layout.try_finish_move(roster)?;
    Ok(true)
}

fn increment(version: u64) -> Result<u64, Error> {
    version
        .checked_add(1)
        .ok_or(Error::Damaged("layout version"))
}
