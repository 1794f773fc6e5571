//! Advice for the operator: commands that this cluster accepts verbatim. They depend on the number
//! of nodes and their zones.

use layout::REPLICATION_FACTORS;
use protocol::cluster::{NodeEntry, NodeKey, NodeStatus};
use protocol::health::{Health, Holder};
use protocol::message;
use protocol::message::Message;

/// The minimum number of copies with which the store keeps working after the loss of a node.
const COPIES_WANTED: usize = 3;

/// Advice for a cluster in this state.
#[derive(Clone, Copy)]
pub(crate) struct Advice<'a>(pub(crate) &'a Health);

impl<'a> Advice<'a> {
    /// Whether the roster and the layout can be changed: both are in shard 0, which needs a leader.
    pub(crate) fn can_change(self) -> bool {
        let mut shards = self.0.shards.iter();
        shards.all(|one| one.shard != 0 || one.leader.is_some())
    }

    /// The nodes that will store blocks once any move in progress has finished.
    fn holders(self) -> impl Iterator<Item = &'a Holder> {
        let layout = self.0.layout.iter();
        let holders = layout.flat_map(|layout| &layout.placed.holders);
        holders.filter(|holder| holder.stays)
    }

    /// Whether a node will store blocks once any move in progress has finished.
    pub(crate) fn stores_blocks(self, key: &NodeKey) -> bool {
        self.holders().any(|holder| holder.key == *key)
    }

    fn members(self) -> impl Iterator<Item = &'a NodeEntry> {
        let roster = self.0.roster.iter();
        roster.flat_map(|roster| roster.members())
    }

    /// Members that could store blocks but store none.
    pub(crate) fn idle(self) -> impl Iterator<Item = &'a NodeEntry> {
        let usable = self.members().filter(|node| node.capacity_bytes > 0);
        usable.filter(move |node| !self.stores_blocks(&node.key))
    }

    fn is_online(self, key: &NodeKey) -> bool {
        self.0.node(key).is_some_and(|node| node.silent.is_none())
    }

    /// Advice for removing this node from the layout.
    pub(crate) fn removal(self, key: &NodeKey) -> Message {
        let name = self.0.name_of(key);
        let remove = format!("`trousseau layout remove {name}`, `trousseau layout apply`");
        let copies = self.0.layout.as_ref().map_or(1, |one| one.placed.copies);
        let is_member = |holder: &&Holder| {
            let entry = self.0.entry(&holder.key);
            entry.is_some_and(|entry| entry.standing == NodeStatus::Member)
        };
        let others = self.holders().filter(|holder| holder.key != *key);
        let remaining_nodes = others.filter(is_member).count();
        let needed = usize::from(copies).saturating_sub(remaining_nodes);
        if needed == 0 {
            return remove.into();
        }
        let idle = self
            .idle()
            .filter(|one| one.key != *key && self.is_online(&one.key));
        let idle: Vec<&NodeEntry> = idle.take(needed).collect();
        if idle.len() == needed {
            return format!("{}, {remove}", assign(&idle)).into();
        }
        let fewer = REPLICATION_FACTORS
            .into_iter()
            .filter(|n| *n <= remaining_nodes);
        let fewer = fewer.max().map_or_else(Message::default, |fewer| {
            message!(
                "keep-fewer-copies",
                ". Or keep {fewer} instead of {copies} copies of each block: `trousseau layout copies {fewer}`, {remove}",
                fewer,
                copies,
                remove
            )
        });
        message!(
            "add-replacement",
            "add a node in its place, because each copy needs a node of its own: `trousseau node invite` shows how; then `trousseau layout assign NEW-NODE`, {remove}{fewer}",
            remove,
            fewer
        )
    }

    /// Advice for freeing disk space on a node.
    pub(crate) fn more_space(self, name: &str) -> Message {
        let copies = self.0.layout.as_ref().map_or(1, |one| one.placed.copies);
        let add = message!(
            "add-space",
            "Delete objects, or add a node: `trousseau node invite` shows how; then `trousseau layout assign NEW-NODE`, `trousseau layout apply`."
        );
        match self.holders().count() > usize::from(copies) {
            true => message!(
                "lower-capacity",
                "{add} Or give {name} fewer blocks: `trousseau layout assign {name} --capacity SIZE`, `trousseau layout apply`.",
                add,
                name
            ),
            // Each node keeps all blocks, whatever its capacity is.
            false => add,
        }
    }

    /// Advice for raising the replication factor above one.
    pub(crate) fn more_copies(self) -> Message {
        let idle: Vec<&NodeEntry> = self
            .idle()
            .filter(|node| self.is_online(&node.key))
            .collect();
        let available_nodes = self.holders().count() + idle.len();
        let possible = REPLICATION_FACTORS.into_iter();
        let possible = possible.filter(|copies| *copies <= available_nodes.min(COPIES_WANTED));
        match possible.max() {
            Some(copies @ 2..) => {
                let assign = match idle.as_slice() {
                    [] => String::new(),
                    idle => format!("{}, ", assign(idle)),
                };
                format!("{assign}`trousseau layout copies {copies}`, `trousseau layout apply`.")
                    .into()
            }
            _ => message!(
                "add-zone-and-copy",
                "Add a node in another zone: `trousseau node invite` shows how; then `trousseau layout assign NEW-NODE`, `trousseau layout copies 2`, `trousseau layout apply`."
            ),
        }
    }

    /// Advice for adding replicas outside this zone.
    pub(crate) fn copies_outside(self, zone: &str) -> Message {
        // A node that has moved to another zone keeps its old zone in the layout until it is
        // assigned again.
        let is_in_layout = |node: &&NodeEntry| {
            let mut holders = self.holders();
            holders.any(|holder| holder.key == node.key && holder.zone == node.zone)
        };
        let elsewhere = self
            .members()
            .filter(|one| one.capacity_bytes > 0 && one.zone != zone);
        let elsewhere = elsewhere.filter(|node| !is_in_layout(node) && self.is_online(&node.key));
        match elsewhere.collect::<Vec<_>>().as_slice() {
            [] => message!(
                "add-zone",
                "Add a node in another zone: `trousseau node invite` shows how; then `trousseau layout assign NEW-NODE`, `trousseau layout apply`."
            ),
            nodes => format!("{}, `trousseau layout apply`.", assign(nodes)).into(),
        }
    }
}

fn assign(nodes: &[&NodeEntry]) -> String {
    let commands = nodes.iter();
    let commands = commands.map(|node| format!("`trousseau layout assign {}`", node.name));
    commands.collect::<Vec<_>>().join(", ")
}
