//! Checks the promise that the loss of a zone would lose no object, against the intact copies on
//! the disks. Only the complete history shows which objects existed at the time.

use super::Observation;
use crate::node::Node;
use crate::workload::ARCHIVE_KEYS_MAX;
use crate::world::{fail, world};
use linearizability::{Condition, Operation};
use protocol::block::BlockId;
use std::collections::BTreeSet;

/// What `status` has promised, and what the disks contained when it ended.
pub(super) struct Promise {
    description: String,
    /// The logical times of the command's start and end.
    period: (u64, u64),
    /// The zones that may be lost.
    zones: BTreeSet<String>,
    disks: Vec<Disk>,
}

struct Disk {
    node: &'static Node,
    zone: String,
    /// `None` if the node has lost power during the command, and with it perhaps its files.
    blocks: Option<BTreeSet<BlockId>>,
}

impl Promise {
    pub(super) fn of(seen: &Observation, start: u64) -> Option<Self> {
        let zones = seen.survived("data");
        (!zones.is_empty()).then(|| Self {
            description: seen.describe(),
            period: (start, world().history.tick()),
            zones,
            disks: Vec::from_iter(seen.keepers().into_iter().map(|node| Disk::of(seen, node))),
        })
    }

    fn check(&self, block: BlockId, object: &str) {
        let has = |disk: &&Disk| disk.blocks.as_ref().is_none_or(|all| all.contains(&block));
        let holders = Vec::from_iter(self.disks.iter().filter(has));
        let mut zones = self.zones.iter();
        if let Some(zone) = zones.find(|zone| holders.iter().all(|disk| disk.zone == **zone)) {
            let names = Vec::from_iter(holders.iter().map(|disk| &disk.node.name));
            fail(
                "status is true",
                format_args!(
                    "losing {zone} loses {object}: {block:?} is only on {names:?}\n  {}",
                    self.description
                ),
            );
        }
    }
}

impl Disk {
    fn of(seen: &Observation, node: &'static Node) -> Self {
        let powered_since = node.powered_since();
        let is_changed =
            (seen.during).node_ever(node, |state| state.powered_since != powered_since);
        Self {
            node,
            zone: node.zone(),
            blocks: (!is_changed).then(|| believable_blocks(seen, node)),
        }
    }
}

/// The intact copies, and the damaged ones unless the node has noticed all of them. Only a reader
/// or the scrub notices damage (`docs/internals/damaged-disks.md`).
fn believable_blocks(seen: &Observation, node: &Node) -> BTreeSet<BlockId> {
    let knowledge = &world().knowledge;
    let (intact, damaged) = (
        knowledge.intact_blocks(node),
        knowledge.damaged_blocks(node),
    );
    let report = seen.report.health.node(&node.key);
    let usage = report.and_then(|report| report.said.as_ref()?.usage.as_ref().ok());
    match usage.is_some_and(|usage| usage.damaged >= damaged.len() as u64) {
        true => intact,
        false => &intact | &damaged,
    }
}

pub(super) fn check(promises: &[Promise]) {
    let values = world().history.values();
    for bucket in world().history.buckets() {
        let entries = world().history.entries(&bucket).into_iter();
        let operations = Vec::from_iter(entries.map(|entry| entry.operation));
        for promise in promises {
            for key in 0..world().shape.keys + ARCHIVE_KEYS_MAX {
                let Some(value) = constant_value(&operations, key, promise.period) else {
                    continue;
                };
                for block in values[value as usize].blocks(&bucket) {
                    promise.check(block, &format!("{}/k{key} (value {value})", bucket.name));
                }
            }
        }
    }
}

/// The value that the key has certainly had during the whole period.
fn constant_value(operations: &[Operation], key: usize, (start, end): (u64, u64)) -> Option<u64> {
    let writes = || {
        operations.iter().filter_map(move |one| {
            let (_, value) = one.write.filter(|(written, _)| *written == key)?;
            Some((one, value))
        })
    };
    let ends_before = |one: &Operation, time: u64| one.to.is_some_and(|to| to < time);
    // It was written before the period, and nothing else can have been written since.
    let written = writes().rfind(|(one, _)| ends_before(one, start));
    let written = written.filter(|(write, value)| {
        writes().all(|(other, its_value)| {
            its_value == *value || other.from > end || ends_before(other, write.from)
        })
    });
    // Or it was read after the period, and cannot have been written since the period began.
    let mut later = operations.iter().filter(|one| one.from > end);
    let read = later.find_map(|one| {
        let mut conditions = one.conditions.iter();
        conditions.find_map(|condition| match *condition {
            (read, Condition::Is(value)) if read == key => Some((one.to?, value)),
            _ => None,
        })
    });
    let read = read.filter(|(read_at, value)| {
        writes().all(|(write, its_value)| {
            its_value != *value || write.from > *read_at || ends_before(write, start)
        })
    });
    let written = written.and_then(|(_, value)| value);
    written.or(read.and_then(|(_, value)| value))
}
