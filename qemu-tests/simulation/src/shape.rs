//! The choices of a seed that hold for the whole run.

use crate::disk::DISK_BYTES;
use crate::faults::{FAULTS, Fault};
use crate::random::{chance, index, number, pick};
use std::fmt;
use std::time::Duration;

/// The configuration of one node.
#[derive(Clone)]
pub struct NodeShape {
    /// Its zone.
    pub zone: String,
    /// Its capacity for blocks; 0 for a gateway.
    pub capacity_bytes: u64,
}

/// The cluster, the load and the faults of a run.
pub struct Shape {
    /// The first nodes. Gateways come last.
    pub nodes: Vec<NodeShape>,
    /// The number of copies.
    pub copies: u8,
    /// The number of shards.
    pub shards: u32,
    /// The one-way delay between zones.
    pub latency_ms: u64,
    /// The bandwidth that the nodes of a zone share to all other zones; `None`: unlimited.
    pub uplink_bytes_per_ms: Option<u64>,
    /// The longest duration of a sync on a healthy disk.
    pub sync_ms_max: u64,
    /// The size of a segment of the Raft log. Small, so that segments are reused.
    pub segment_bytes: u64,
    /// If this is small, a follower that was offline needs a snapshot.
    pub log_bytes_per_shard: Option<u64>,
    /// The number of buckets.
    pub buckets: usize,
    /// The number of keys in each bucket.
    pub keys: usize,
    /// The number of concurrent clients.
    pub clients: usize,
    /// Whether the founder stores objects before other nodes join.
    pub starts_standalone: bool,
    /// How long new faults begin.
    pub fault_duration: Duration,
    /// The kinds of faults that occur.
    pub faults: Vec<&'static Fault>,
    /// The only node whose disk may lose synced data.
    pub victim: usize,
}

impl Shape {
    pub(crate) fn choose() -> Self {
        let count = pick(&[1, 2, 2, 3, 3, 3, 3, 3, 3, 4, 4, 4, 5, 6]);
        let storing = count - pick(&[0, 0, 0, 1, 1, 2]).min(count - 1);
        let zones = match number(1..=10) {
            1..=6 => storing.min(pick(&[3, 4, 5])),
            7 | 8 => storing.min(2), // one zone can acknowledge a write alone
            _ => 1 + index(storing),
        };
        let node = |at: usize| NodeShape {
            zone: format!("z{}", 1 + at % if at < storing { zones } else { zones + 1 }),
            capacity_bytes: if at < storing {
                DISK_BYTES / number(1..=3)
            } else {
                0
            },
        };
        let copies = [1, 2, 3, 3, 3, 3, 3, 3, 5, 5].into_iter();
        let copies = Vec::from_iter(copies.filter(|copies| usize::from(*copies) <= storing));
        let mut shape = Self {
            nodes: (0..count).map(node).collect(),
            copies: pick(&copies),
            shards: pick(&[1, 2, 2, 3]),
            latency_ms: pick(&[1, 5, 20, 60]),
            uplink_bytes_per_ms: pick(&[None, Some(1_250)]),
            sync_ms_max: pick(&[1, 4, 30]),
            segment_bytes: pick(&[64 << 10, 128 << 10]),
            log_bytes_per_shard: pick(&[Some(512), None]),
            buckets: 1 + index(2),
            keys: 2 + index(4),
            clients: 2 + index(4),
            starts_standalone: chance(30),
            fault_duration: Duration::from_secs(number(10..=30)),
            faults: Vec::new(),
            victim: index(storing),
        };
        // A few kinds at a time reach deeper states than all kinds at once (swarm testing).
        let percent = pick(&[15, 35, 70]);
        let faults = FAULTS
            .iter()
            .filter(|fault| (fault.applies)(&shape) && chance(percent));
        shape.faults = faults.collect();
        shape
    }

    /// Whether the kind of fault with this name can occur.
    pub fn has_fault(&self, name: &str) -> bool {
        self.faults.iter().any(|fault| fault.name == name)
    }
}

impl fmt::Display for Shape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, node) in self.nodes.iter().enumerate() {
            let role = if node.capacity_bytes == 0 {
                " gateway"
            } else {
                ""
            };
            write!(f, "n{} {}{role}, ", at + 1, node.zone)?;
        }
        let faults = Vec::from_iter(self.faults.iter().map(|fault| fault.name));
        let uplink = self
            .uplink_bytes_per_ms
            .map(|rate| format!(" at {rate} kB/s"))
            .unwrap_or_default();
        let start = if self.starts_standalone {
            ", starts standalone"
        } else {
            ""
        };
        write!(
            f,
            "{} copies, {} shards, {} ms between zones{uplink}, {} clients{start}, victim n{}, faults: {}",
            self.copies,
            self.shards,
            self.latency_ms,
            self.clients,
            self.victim + 1,
            faults.join(" ")
        )
    }
}
