//! Assesses each node separately, with one function for each kind of problem.

use super::advice::Advice;
use super::{Assessor, Kind, Level};
use crate::progress::Progress;
use console::report::{format_bytes, format_duration};
use protocol::backlog::Backlog;
use protocol::block::Usage;
use protocol::cluster::NodeStatus;
use protocol::health::NodeReport;
use protocol::text::count;

/// A disk is nearly full if less than 1/N of it is free.
const FREE_DIVISOR: u64 = 20;

impl<'a> Assessor<'a> {
    /// Assesses all nodes.
    pub(super) fn nodes(&mut self) {
        for node in &self.health.nodes {
            let name = self.health.name_of(&node.key);
            match self.health.entry(&node.key).map(|entry| entry.standing) {
                Some(NodeStatus::Member) => match &node.silent {
                    Some(_) => self.check_offline(node, &name),
                    None => self.check_online(node, &name),
                },
                standing => self.check_removed(node, &name, standing),
            }
        }
        self.missing_copies();
    }

    /// Reports copies that are waiting for an unreachable node.
    fn missing_copies(&mut self) {
        let nodes = self.health.nodes.iter();
        let reports = nodes.clone().filter_map(|node| node.said.as_ref());
        let missing: u64 = reports
            .filter_map(|report| report.usage.as_ref().ok())
            .map(|usage| usage.behind)
            .fold(0, u64::saturating_add);
        if missing > 0 && nodes.clone().any(|node| node.silent.is_some()) {
            self.add(
                Kind::new("copies-pending"),
                Level::Note,
                format!(
                    "Copies of {} will be made when the offline nodes are back.",
                    count(missing, "block")
                ),
                "",
            );
        }
    }

    fn check_offline(&mut self, node: &'a NodeReport, name: &str) {
        self.settled = false;
        let entry = self.health.entry(&node.key);
        let zone = entry.map_or("", |entry| &entry.zone);
        let last_seen = match &node.said {
            Some(report) => format!(", last seen {} ago", format_duration(report.ago_ms)),
            None => String::new(),
        };
        let why = node.silent.as_deref().unwrap_or_default();
        let advice = Advice(self.health);
        let mut remedy = "Start it again, or repair its network connection.".to_owned();
        let mut kind = Kind::new("node-offline")
            .with("node", name)
            .with("zone", zone);
        // A node can be revoked only while shard 0 has a leader.
        if advice.can_change() {
            kind = kind.fixed_by(&["node", "replace", name]);
            remedy += &format!(" If it never comes back: `trousseau node revoke {name}`");
            if advice.stores_blocks(&node.key) {
                remedy += &format!("; then {}", advice.removal(&node.key));
            }
            remedy.push('.');
        }
        self.add_alert(
            kind,
            Level::Degraded,
            format!("silent {name}"),
            format!("{name} in zone {zone} does not answer{last_seen} ({why})."),
            remedy,
        );
    }

    fn check_online(&mut self, node: &'a NodeReport, name: &str) {
        let Some(report) = &node.said else { return };
        if report.older_disk {
            self.report_rollback(name);
        }
        match &report.usage {
            Ok(usage) => {
                self.check_damage(node, usage, name);
                self.check_space(node, usage, name);
            }
            Err(why) => {
                self.settled = false;
                self.add_alert(
                    Kind::new("block-store-down").with("node", name),
                    Level::Degraded,
                    format!("block-store {name}"),
                    format!("{name} answers, but its block-store does not ({why})."),
                    format!("See `trousseau services` and `trousseau logs block-store` on {name}."),
                );
                return;
            }
        }
        self.check_stall(node, name);
        self.check_backlog(node, name);
    }

    fn report_rollback(&mut self, name: &str) {
        self.settled = false;
        self.add_alert(Kind::new("older-disk").with("node", name), 
            Level::Degraded,
            format!("older disk {name}"),
            format!("The disk of {name} has an older state than the cluster has seen, as after a restored backup of the disk. The other nodes are sending it the missing data, and it does not vote until that is complete."),
            "Keep the other nodes running until then.",
        );
    }

    fn check_damage(&mut self, node: &NodeReport, usage: &Usage, name: &str) {
        if usage.damaged > 0 {
            let advice = match self.may_count_foreign_blocks(node) {
                true => {
                    "The number can include requested blocks that no node has, even if they were never on this disk. If the log shows growing damage apart from those, the disk is failing: replace it."
                }
                false => "If the number grows, the disk is failing: replace it.",
            };
            self.add_alert(
                Kind::new("damaged-blocks").with("node", name),
                Level::Degraded,
                format!("damage {name}"),
                format!(
                    "{name} has {}, not repaired yet.",
                    count(usage.damaged, "damaged block")
                ),
                format!("See `trousseau logs block-store` on {name}. {advice}"),
            );
        }
    }

    /// Whether the node may count a block that it has never stored: it counts each requested block
    /// that it finds on no node. That needs a partition of other nodes, or a block that was lost
    /// before it was copied.
    fn may_count_foreign_blocks(&self, node: &NodeReport) -> bool {
        self.health.layout.as_ref().is_some_and(|layout| {
            let holders = &layout.placed.holders;
            let own = holders.iter().position(|holder| holder.key == node.key);
            let is_own = |index: &u8| Some(usize::from(*index)) == own;
            let mut partitions = layout.placed.partitions.iter();
            self.health.unreadable > 0 || partitions.any(|nodes| !nodes.iter().any(is_own))
        })
    }

    fn check_space(&mut self, node: &NodeReport, usage: &Usage, name: &str) {
        let entry = self.health.entry(&node.key);
        let has_capacity = entry.is_some_and(|entry| entry.capacity_bytes > 0);
        let has_space = usage.free_bytes >= usage.capacity_bytes / FREE_DIVISOR && !usage.is_full();
        if !has_capacity || has_space {
            return;
        }
        let (level, effect) = match usage.is_full() {
            true => (Level::Degraded, " It is full, and refuses new blocks."),
            false => (Level::Note, ""),
        };
        let [free, all] = [usage.free_bytes, usage.capacity_bytes].map(format_bytes);
        let mut remedy = Advice(self.health).more_space(name);
        let lag = self.backlog.node(&node.key);
        let message = if lag.is_some_and(|one| one.is_capped) {
            remedy += &format!(" Or start {name} with a larger --capacity.");
            format!("{name} has {free} free of its capacity of {all}.{effect}")
        } else {
            format!("The disk of {name} has {free} free of {all}.{effect}")
        };
        self.add_alert(
            Kind::new("disk-full").with("node", name),
            level,
            format!("room {name}"),
            message,
            remedy,
        );
    }

    /// Reports a node that responds and has space, but does not accept the missing data.
    fn check_stall(&mut self, node: &NodeReport, name: &str) {
        let usage = node.said.as_ref().and_then(|one| one.usage.as_ref().ok());
        let is_full = usage.is_some_and(Usage::is_full);
        if let (Some(stalled_ms), false) = (self.stalled_ms(&node.key), is_full) {
            self.settled = false;
            self.add_alert(Kind::new("node-stalled").with("node", name), 
                Level::Degraded,
                format!("stalled {name}"),
                format!("{name} answers, but has not accepted its missing data for {}.", format_duration(stalled_ms)),
                format!("Check the disk and the network connection of {name}, and see `trousseau logs` there."),
            );
        }
    }

    fn check_backlog(&mut self, node: &NodeReport, name: &str) {
        let Some(blocks @ 1..) = node.lacking_blocks else {
            return;
        };
        self.settled = false;
        let bytes = missing_bytes(node, self.backlog).map_or_else(String::new, |bytes| {
            format!(", about {}", format_bytes(bytes))
        });
        let progress = match self.accepts_blocks(&node.key) {
            true => {
                let left = Progress::of(node, name.into()).time_left();
                format!("the other nodes are copying them{left}")
            }
            false => "the other nodes copy them when it accepts blocks again".into(),
        };
        self.add(
            Kind::new("node-behind").with("node", name),
            Level::Note,
            format!(
                "{name} is missing {}{bytes}; {progress}.",
                count(blocks, "block")
            ),
            "",
        );
    }

    /// Reports a node that is no longer a member, but still in the layout.
    fn check_removed(&mut self, node: &NodeReport, name: &str, standing: Option<NodeStatus>) {
        let partitions = self.health.layout.as_ref().map_or(0, |layout| {
            let mut holders = layout.placed.holders.iter();
            let index = holders.position(|one| one.key == node.key && one.stays);
            index.map_or(0, |index| layout.placed.partitions_of(index))
        });
        if partitions == 0 {
            return;
        }
        let event = match standing {
            Some(NodeStatus::Left) => "has left",
            _ => "was revoked",
        };
        let removal = Advice(self.health).removal(&node.key);
        self.add_alert(
            Kind::new("node-removed")
                .with("node", name)
                .with(
                    "zone",
                    self.health.entry(&node.key).map_or("", |entry| &entry.zone),
                )
                .fixed_by(&["node", "replace", name]),
            Level::Degraded,
            format!("removed {name}"),
            format!(
                "{name} {event}, but the layout still assigns it {}.",
                count(partitions, "partition")
            ),
            format!("Move these partitions to other nodes: {removal}."),
        );
    }
}

/// The size of a node's missing blocks: exact if all of them are in the backlog, otherwise an
/// estimate.
pub(crate) fn missing_bytes(node: &NodeReport, backlog: &Backlog) -> Option<u64> {
    let pending = backlog.node(&node.key).map(|lag| lag.owed);
    let pending =
        pending.filter(|pending| pending.blocks > 0 && Some(pending.blocks) == node.lacking_blocks);
    pending.map(|pending| pending.bytes).or(node.lacking_bytes)
}
