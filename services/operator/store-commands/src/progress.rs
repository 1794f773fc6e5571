//! Rebalancing progress: how much each node is still missing, its transfer rate, and the time left.
//! All numbers come from measurements, and are omitted if there is no measurement.

use console::report::{duration, format_bytes};
use protocol::cluster::Roster;
use protocol::health::{Health, NodeReport};
use protocol::message;
use protocol::message::Message;
use protocol::text::count;
use serde_json::{Value, json};

/// The progress of one node that stores blocks in the new layout.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Progress {
    pub(crate) node: String,
    /// The number of blocks that it still needs from other nodes; `None` if its blocks are not
    /// counted yet, or it does not respond.
    pub(crate) blocks: Option<u64>,
    /// Their estimated size, available once some blocks have been copied.
    pub(crate) bytes: Option<u64>,
    /// The transfer rate over the last minute.
    pub(crate) bytes_per_second: u64,
    /// The time left at that rate.
    pub(crate) seconds_left: Option<u64>,
}

/// The progress of every node that stores blocks in the new layout, sorted by name.
pub(crate) fn progress(health: &Health, roster: &Roster) -> Vec<Progress> {
    let holders = health.layout.iter().flat_map(|one| &one.placed.holders);
    let nodes = holders
        .filter(|one| one.stays)
        .filter_map(|one| health.node(&one.key));
    let mut all = Vec::from_iter(nodes.map(|node| Progress::of(node, roster.name_of(&node.key))));
    all.sort_by(|one, other| one.node.cmp(&other.node));
    all
}

impl Progress {
    pub(crate) fn of(node: &NodeReport, name: String) -> Self {
        let report = node.said.as_ref().filter(|_| node.silent.is_none());
        let bytes_per_second = report.map_or(0, |report| report.received.rate());
        let blocks = node.lacking_blocks.filter(|_| node.silent.is_none());
        let bytes = node.lacking_bytes.filter(|_| blocks.is_some());
        let seconds_left = match (blocks, bytes, bytes_per_second) {
            (Some(0), ..) => Some(0),
            (Some(_), Some(bytes), 1..) => Some(bytes.div_ceil(bytes_per_second)),
            _ => None,
        };
        Self {
            node: name,
            blocks,
            bytes,
            bytes_per_second,
            seconds_left,
        }
    }

    /// The progress in human-readable form.
    pub(crate) fn line(&self) -> String {
        let node = &self.node;
        let mut line = match self.blocks {
            None => return format!("{node}: unknown; it is offline or still counting its blocks"),
            Some(0) => return format!("{node}: complete"),
            Some(blocks) => format!("{node}: {} missing", count(blocks, "block")),
        };
        if let Some(bytes) = self.bytes {
            line += &format!(" (about {})", format_bytes(bytes));
        }
        match self.bytes_per_second {
            0 => line += ", none received in the last minute",
            rate => line += &format!(", {}/s", format_bytes(rate)),
        }
        line + &self.time_left()
    }

    /// The time left as the end of a sentence; empty if it is not known.
    pub(crate) fn time_left(&self) -> Message {
        let left = self
            .seconds_left
            .map(|seconds| duration(seconds.saturating_mul(1_000)));
        left.map_or_else(Message::default, |left| {
            message!("time-left", ", about {left} left", left)
        })
    }

    pub(crate) fn to_json(&self) -> Value {
        json!({
            "node": self.node, "blocks": self.blocks, "bytes": self.bytes, "bytes_per_second": self.bytes_per_second, "seconds_left": self.seconds_left,
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
    use super::*;
    use protocol::cluster::NodeKey;
    use protocol::health::LastReport;
    use protocol::inventory::Received;

    fn node(blocks: Option<u64>, bytes: Option<u64>, recent_bytes: u64, silent: bool) -> Progress {
        let report = NodeReport {
            key: NodeKey([1; 32]),
            number: 1,
            said: Some(LastReport {
                ago_ms: 0,
                usage: Err("not asked".into()),
                received: Received {
                    recent_bytes,
                    recent_ms: 10_000,
                    ..Received::default()
                },
                scrubbed_ms: 0,
                sealing: None,
                older_disk: false,
            }),
            silent: silent.then(|| "away".into()),
            lacking_blocks: blocks,
            lacking_bytes: bytes,
        };
        Progress::of(&report, "n3".into())
    }

    #[test]
    fn time_left_follows_from_missing_bytes_and_rate() {
        let check = |found: Progress, left: Option<u64>, line: &str| {
            assert_eq!((found.seconds_left, found.line().as_str()), (left, line));
        };
        check(
            node(Some(30), Some(600 << 20), 50 << 20, false),
            Some(120),
            "n3: 30 blocks missing (about 600 MiB), 5 MiB/s, about 2 min left",
        );
        check(
            node(Some(30), Some(5), 0, false),
            None,
            "n3: 30 blocks missing (about 5 B), none received in the last minute",
        );
        check(
            node(Some(30), None, 0, false),
            None,
            "n3: 30 blocks missing, none received in the last minute",
        );
        check(node(Some(0), Some(0), 9, false), Some(0), "n3: complete");
        let unknown = "n3: unknown; it is offline or still counting its blocks";
        check(node(None, None, 9, false), None, unknown);
        check(node(Some(3), Some(3), 9, true), None, unknown);
    }
}
