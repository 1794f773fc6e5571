//! Assesses each node separately, with one function for each kind of problem.

use super::advice::Advice;
use super::{Assessor, Kind, Level, count_blocks};
use crate::progress::Progress;
use console::report::{duration, limit, part, size};
use protocol::backlog::Backlog;
use protocol::block::Usage;
use protocol::cluster::NodeStatus;
use protocol::health::NodeReport;
use protocol::message;
use protocol::message::Message;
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
                message!(
                    "copies-pending",
                    "Copies of {blocks} will be made when the offline nodes are back.",
                    blocks = count_blocks(missing)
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
            Some(report) => message!(
                "last-seen",
                ", last seen {age} ago",
                age = duration(report.ago_ms)
            ),
            None => Message::default(),
        };
        let why = match self
            .offline_reasons
            .iter()
            .find(|(key, _)| *key == node.key)
        {
            Some((_, why)) => why.clone(),
            None => node.silent.as_deref().unwrap_or_default().into(),
        };
        let advice = Advice(self.health);
        let mut remedy = message!(
            "node-offline-advice",
            "Start it again, or repair its network connection."
        );
        let mut kind = Kind::new("node-offline")
            .with("node", name)
            .with("zone", zone);
        // A node can be revoked only while shard 0 has a leader.
        if advice.can_change() {
            kind = kind.fixed_by(&["node", "replace", name]);
            remedy += message!(
                "revoke-node",
                " If it never comes back: `trousseau node revoke {name}`",
                name
            );
            if advice.stores_blocks(&node.key) {
                remedy += message!(
                    "then-step",
                    "; then {step}",
                    step = advice.removal(&node.key)
                );
            }
            remedy += ".";
            remedy += message!(
                "stolen-node",
                " If it was stolen without disk encryption, also replace all access keys, certificates and secrets: see docs/operations/cluster.md."
            );
        }
        self.add_alert(
            kind,
            Level::Degraded,
            format!("silent {name}"),
            message!(
                "node-offline",
                "{name} in zone {zone} does not answer{last_seen} ({why}).",
                name,
                zone,
                last_seen,
                why
            ),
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
                    message!(
                        "block-store-down",
                        "{name} answers, but its block-store does not ({why}).",
                        name,
                        why
                    ),
                    message!(
                        "block-store-down-advice",
                        "See `trousseau service list` and `trousseau logs block-store` on {name}.",
                        name
                    ),
                );
                return;
            }
        }
        self.check_stall(node, name);
        self.check_backlog(node, name);
    }

    fn report_rollback(&mut self, name: &str) {
        self.settled = false;
        self.add_alert(
            Kind::new("older-disk").with("node", name),
            Level::Degraded,
            format!("older disk {name}"),
            message!(
                "older-disk",
                "The disk of {name} has an older state than the cluster has seen, as after a restored backup of the disk. The other nodes are sending it the missing data, and it does not vote until that is complete.",
                name
            ),
            message!("older-disk-advice", "Keep the other nodes running until then."),
        );
    }

    fn check_damage(&mut self, node: &NodeReport, usage: &Usage, name: &str) {
        if usage.damaged > 0 {
            let blocks = match usage.damaged {
                1 => message!("one-damaged-block", "1 damaged block"),
                count => message!("damaged-blocks", "{count} damaged blocks", count),
            };
            let advice = match self.may_count_foreign_blocks(node) {
                true => {
                    message!(
                        "damage-may-be-foreign",
                        "The number can include requested blocks that no node has, even if they were never on this disk. If the log shows growing damage apart from those, the disk is failing: replace it."
                    )
                }
                false => message!(
                    "damage-may-grow",
                    "If the number grows, the disk is failing: replace it."
                ),
            };
            self.add_alert(
                Kind::new("damaged-blocks").with("node", name),
                Level::Degraded,
                format!("damage {name}"),
                message!(
                    "node-damaged",
                    "{name} has {blocks}, not repaired yet.",
                    name,
                    blocks
                ),
                message!(
                    "node-damaged-advice",
                    "See `trousseau logs block-store` on {name}. {advice}",
                    name,
                    advice
                ),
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
        let is_in_reserve = self.in_volume_reserve.contains(&node.key);
        if !has_capacity || (has_space && !is_in_reserve) {
            return;
        }
        let (level, effect) = match usage.is_full() {
            true if is_in_reserve => (
                Level::Degraded,
                message!(
                    "volume-reserve-used",
                    " It is full, including the reserve for volumes. If too few nodes have space, the writes of applications wait."
                ),
            ),
            false if is_in_reserve => (
                Level::Degraded,
                message!(
                    "volume-reserve-only",
                    " It refuses uploads, to keep space for the volumes of applications."
                ),
            ),
            true => (
                Level::Degraded,
                message!("refuses-blocks", " It is full, and refuses new blocks."),
            ),
            false => (Level::Note, Message::default()),
        };
        let (free, all) = (
            part(usage.free_bytes, usage.capacity_bytes),
            limit(usage.capacity_bytes),
        );
        let mut remedy = Advice(self.health).more_space(name);
        let lag = self.backlog.node(&node.key);
        let message = if lag.is_some_and(|one| one.is_capped) {
            remedy += message!(
                "raise-capacity",
                " Or start {name} with a larger --capacity.",
                name
            );
            message!(
                "capacity-low",
                "{name} has {free} free of its capacity of {all}.{effect}",
                name,
                free,
                all,
                effect
            )
        } else {
            remedy += message!(
                "other-files",
                " Or delete other files on that disk, if it has any."
            );
            message!(
                "disk-space-low",
                "The disk of {name} has {free} free of {all}.{effect}",
                name,
                free,
                all,
                effect
            )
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
        let is_full =
            usage.is_some_and(Usage::is_full) || self.in_volume_reserve.contains(&node.key);
        if let (Some(stalled_ms), false) = (self.stalled_ms(&node.key), is_full) {
            self.settled = false;
            self.add_alert(
                Kind::new("node-stalled").with("node", name),
                Level::Degraded,
                format!("stalled {name}"),
                message!(
                    "node-stalled",
                    "{name} answers, but has not accepted its missing data for {time}.",
                    name,
                    time = duration(stalled_ms)
                ),
                message!(
                    "node-stalled-advice",
                    "Check the disk and the network connection of {name}, and see `trousseau logs` there.",
                    name
                ),
            );
        }
    }

    fn check_backlog(&mut self, node: &NodeReport, name: &str) {
        let Some(blocks @ 1..) = node.lacking_blocks else {
            return;
        };
        self.settled = false;
        let bytes = missing_bytes(node, self.backlog).map_or_else(Message::default, |bytes| {
            message!("about-size", ", about {size}", size = size(bytes))
        });
        let progress = match self.accepts_blocks(&node.key) {
            true => {
                let left = Progress::of(node, name.into()).time_left();
                message!("copying", "the other nodes are copying them{left}", left)
            }
            false => message!(
                "copying-later",
                "the other nodes copy them when it accepts blocks again"
            ),
        };
        self.add(
            Kind::new("node-behind").with("node", name),
            Level::Note,
            message!(
                "node-behind",
                "{name} is missing {blocks}{bytes}; {progress}.",
                name,
                blocks = count_blocks(blocks),
                bytes,
                progress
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
            Some(NodeStatus::Left) => message!("has-left", "has left"),
            _ => message!("was-revoked", "was revoked"),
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
            message!(
                "node-removed",
                "{name} {event}, but the layout still assigns it {partitions}.",
                name,
                event,
                partitions = count(partitions, "partition")
            ),
            message!(
                "node-removed-advice",
                "Move these partitions to other nodes: {removal}.",
                removal
            ),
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
