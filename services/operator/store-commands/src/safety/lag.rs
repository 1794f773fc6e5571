//! Assesses the replication backlog, and which losses would stop uploads.
//!
//! Data that is in only one zone while replication is in progress counts as *normal lag*. `status`
//! reports it, but it triggers no alert.

use super::{Assessor, Kind, Level, Losses, MetadataLag};
use console::report::{duration_up, size};
use protocol::backlog::ZoneLag;
use protocol::cluster::{NodeKey, NodeStatus};
use protocol::health::Layout;
use protocol::message;
use protocol::message::Message;
use protocol::release;
use std::collections::BTreeSet;

/// A node that is behind and has accepted nothing for this long is stalled. A transfer of one block
/// may take 70 s.
const STALLED_MS: u64 = 90_000;
/// Data that has been in one zone for longer than this is at risk, even if copies are being made.
const LAG_MS_MAX: u64 = 3_600_000;

/// The effect of losses on uploads.
#[derive(Debug, Default)]
pub(super) struct Uploads {
    /// Uploads already fail, because some partitions lack a majority of nodes that accept blocks.
    pub(super) fail_now: bool,
    /// The zones after whose loss uploads would fail: all, if they fail already.
    pub(super) zones: BTreeSet<String>,
}

impl Assessor<'_> {
    /// How long the node has been stalled, in milliseconds.
    pub(super) fn stalled_ms(&self, key: &NodeKey) -> Option<u64> {
        let lag = self.backlog.node(key)?;
        // A node accepts no log entries while it receives a snapshot.
        let metadata = MetadataLag::of(self.replicas, self.health.node(key)?.number);
        let is_receiving = metadata.is_some_and(|one| one.received_bytes.is_some());
        let is_explained = is_receiving && lag.owed.age_ms < STALLED_MS;
        (lag.stalled_ms >= STALLED_MS && !is_explained).then_some(lag.stalled_ms)
    }

    /// Whether the node is online, has space, and is not stalled.
    pub(super) fn accepts_blocks(&self, key: &NodeKey) -> bool {
        let node = self.health.node(key).filter(|node| node.silent.is_none());
        let usage = node.and_then(|node| node.said.as_ref()?.usage.as_ref().ok());
        usage.is_some_and(|usage| !usage.is_full()) && self.stalled_ms(key).is_none()
    }

    /// Adds to `data` the zones that hold the only copy of recent writes. Returns a sentence for
    /// each such zone whose lag is normal.
    pub(super) fn lag(&mut self, data: &mut Losses) -> Vec<Message> {
        let backlog = self.backlog;
        let mut normal = Vec::new();
        for lag in &backlog.zones {
            self.settled = false;
            if !data.zones.insert(lag.zone.clone()) {
                continue;
            }
            let message = message!(
                "in-one-zone",
                "{subject} in zone {zone} only.",
                subject = describe(lag),
                zone = lag.zone
            );
            let layout = self.health.layout.iter();
            let holders = layout.flat_map(|layout| &layout.placed.holders);
            let outside = holders.filter(|holder| holder.zone != lag.zone);
            let stuck = self.names(outside.map(|one| &one.key).filter(|key| {
                let has_pending_copies = backlog.node(key).is_some_and(|one| one.owed.blocks > 0);
                let is_offline = self.health.node(key).is_none_or(|one| one.silent.is_some());
                let is_stuck = is_offline || self.stalled_ms(key).is_some();
                self.is_member(key)
                    && (is_stuck || (has_pending_copies && !self.accepts_blocks(key)))
            }));
            let remedy = if !stuck.is_empty() {
                message!(
                    "lag-stuck-advice",
                    "Keep the nodes in {zone} running, and see the findings about {stuck}.",
                    zone = lag.zone,
                    stuck
                )
            } else if lag.amount.age_ms > LAG_MS_MAX {
                message!(
                    "lag-slow-advice",
                    "The copies are being made, but the connection between the zones is too slow for this much data. Pause large uploads until they are complete."
                )
            } else {
                normal.push(message);
                continue;
            };
            self.add_alert(
                Kind::new("zone-critical").with("zone", &lag.zone),
                Level::AtRisk,
                format!("loss of {}", lag.zone),
                message,
                remedy,
            );
        }
        if backlog.is_metadata_unknown {
            data.unknown = true;
            let message = match self.has_leader_of_earlier_release() {
                true => {
                    message!(
                        "metadata-lag-old-leader",
                        "The newest changes of metadata may be in one zone only: a node of an earlier release leads their shard, and does not report this."
                    )
                }
                false => {
                    message!(
                        "metadata-lag-unreported",
                        "The newest changes of metadata may be in one zone only: the leader of their shard has not reported its progress yet."
                    )
                }
            };
            self.add(
                Kind::new("copies-unknown"),
                Level::Unknown,
                message,
                message!("repeat-status", "Run `trousseau status` again in a minute."),
            );
        }
        if data.unknown && !backlog.unreported.is_empty() {
            let names = self.names(&backlog.unreported);
            self.add(
                Kind::new("copies-pending"),
                Level::Note,
                message!(
                    "copies-unreported",
                    "Copies of blocks on {names} are still to be made. Nodes of an earlier release, and nodes that have just started, do not report where these are missing.",
                    names
                ),
                "",
            );
        }
        normal
    }

    /// Whether gossip reports a release before 0.3 for the leader of a shard. A leader is also not
    /// asked for its progress until its release is known.
    fn has_leader_of_earlier_release(&self) -> bool {
        let known = self.members.iter().filter(|one| !one.version.is_empty());
        let earlier = known.filter(|one| release::of_version(&one.version) < release::V0_3);
        let mut earlier = earlier.filter_map(|member| self.health.node(&member.key));
        let shards = &self.health.shards;
        earlier.any(|node| shards.iter().any(|one| one.leader == Some(node.number)))
    }

    /// Simulates the loss of each zone to find its effect on block writes.
    pub(super) fn uploads(&self) -> Uploads {
        let mut uploads = Uploads::default();
        let Some(layout) = &self.health.layout else {
            return uploads;
        };
        let zone_of = |key: &NodeKey| {
            let mut holders = layout.placed.holders.iter();
            Some(&holders.find(|holder| holder.key == *key)?.zone)
        };
        for mut quorum in self.quorums(layout) {
            quorum.retain(|key| self.is_member(key));
            if quorum.is_empty() && layout.placed.moving_since_ms.is_some() {
                continue; // Writes wait only for the nodes of the new layout.
            }
            let majority = quorum.len() / 2 + 1;
            quorum.retain(|key| self.accepts_blocks(key));
            uploads.fail_now |= quorum.len() < majority;
            for zone in quorum.iter().filter_map(zone_of) {
                let left = quorum.iter().filter(|key| zone_of(key) != Some(zone));
                if left.count() < majority {
                    uploads.zones.insert(zone.clone());
                }
            }
        }
        if uploads.fail_now {
            let holders = layout.placed.holders.iter();
            uploads.zones.extend(holders.map(|one| one.zone.clone()));
        }
        uploads
    }

    /// The node sets in which writes need a majority. If they were not reported, this falls back
    /// to the union of each partition's current and future nodes. That fallback is exact unless
    /// blocks are moving.
    fn quorums(&self, layout: &Layout) -> Vec<Vec<NodeKey>> {
        if !self.backlog.quorums.is_empty() {
            return self.backlog.quorums.clone();
        }
        let key = |index: &u8| Some(layout.placed.holders.get(usize::from(*index))?.key);
        let partitions = layout.placed.partitions.iter();
        partitions
            .map(|indexes| indexes.iter().filter_map(key).collect())
            .collect()
    }

    pub(super) fn is_member(&self, key: &NodeKey) -> bool {
        let entry = self.health.entry(key);
        entry.is_some_and(|entry| entry.standing == NodeStatus::Member)
    }
}

/// Describes the unreplicated data as a sentence subject, followed by "is" or "are".
fn describe(lag: &ZoneLag) -> Message {
    let bytes = size(lag.amount.bytes);
    // Rounded up, so that the period includes the oldest block.
    let period = duration_up(lag.amount.age_ms);
    let blocks = match (lag.amount.blocks, lag.amount.predates_start) {
        (0, _) => None,
        (_, true) => Some(bytes),
        (_, false) => Some(message!(
            "lag-recent-bytes",
            "{bytes} written in the last {period}",
            bytes,
            period
        )),
    };
    match (blocks, lag.entries) {
        (Some(blocks), 0) => message!("lag-blocks", "{blocks} are", blocks),
        (Some(blocks), _) => message!(
            "lag-blocks-and-changes",
            "{blocks} and the newest changes of metadata are",
            blocks
        ),
        (None, 1) => message!("lag-one-change", "The newest change of metadata is"),
        (None, entries) => message!(
            "lag-changes",
            "The newest {entries} changes of metadata are",
            entries
        ),
    }
}
