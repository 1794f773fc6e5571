//! Checks the promise that the loss of a zone would lose no object, or only the stated amount,
//! against the intact copies on the disks. Only the complete history shows which objects existed at the time.

use super::Observation;
use crate::node::Node;
use crate::workload::ARCHIVE_KEYS_MAX;
use crate::world::{fail, world};
use linearizability::{Condition, Operation};
use protocol::block::BlockId;
use std::collections::{BTreeMap, BTreeSet};

/// What `status` has promised, and what the disks contained when it ended.
pub(super) struct Promise {
    description: String,
    /// The logical times of the command's start and end.
    period: (u64, u64),
    /// Zones, each with the most blocks and bytes that its loss would cost.
    zones: Vec<(String, u64, u64)>,
    disks: Vec<Disk>,
}

struct Disk {
    zone: String,
    /// `None` if the node has lost power during the command, and with it perhaps its files.
    blocks: Option<BTreeSet<BlockId>>,
    /// Those of `blocks` that the simulator has not damaged.
    intact: BTreeSet<BlockId>,
}

impl Promise {
    pub(super) fn of(seen: &Observation, start: u64) -> Option<Self> {
        let survived = seen.survived("data").into_iter();
        let mut zones = Vec::from_iter(survived.map(|zone| (zone, 0, 0)));
        if seen.status["state"] == "catching up" && seen.is_complete() && seen.knows_zones() {
            zones.extend(seen.lags());
        }
        (!zones.is_empty()).then(|| Self {
            description: seen.describe(),
            period: (start, world().history.tick()),
            zones,
            disks: Vec::from_iter(seen.keepers().into_iter().map(|node| Disk::of(seen, node))),
        })
    }

    /// Whether the simulator has destroyed the only copy, so that no further loss can cost it.
    fn is_destroyed(&self, block: &BlockId) -> bool {
        let mut disks = self.disks.iter();
        world().knowledge.may_be_lost(*block) && !disks.any(|disk| disk.intact.contains(block))
    }

    /// `blocks` has the length and the object of each block.
    fn check(&self, blocks: &BTreeMap<BlockId, (u64, String)>) {
        for (zone, blocks_max, bytes_max) in &self.zones {
            let is_elsewhere = |block: &BlockId| {
                let mut others = self.disks.iter().filter(|disk| disk.zone != *zone);
                others.any(|disk| disk.blocks.as_ref().is_none_or(|all| all.contains(block)))
            };
            let is_lost = |block: &BlockId| !is_elsewhere(block) && !self.is_destroyed(block);
            let lost = Vec::from_iter(blocks.iter().filter(|(block, _)| is_lost(block)));
            let bytes: u64 = lost.iter().map(|(_, (length, _))| length).sum();
            if lost.len() as u64 > *blocks_max || bytes > *bytes_max {
                fail(
                    "status is true",
                    format_args!("losing {zone} loses {lost:?}\n  {}", self.description),
                );
            }
        }
    }
}

impl Disk {
    fn of(seen: &Observation, node: &'static Node) -> Self {
        let powered_since = node.powered_since();
        let is_changed =
            (seen.during).node_ever(node, |state| state.powered_since != powered_since);
        let intact = (!is_changed).then(|| world().knowledge.intact_blocks(node));
        Self {
            zone: node.zone(),
            blocks: (intact.as_ref()).map(|intact| intact | &unnoticed_damage(seen, node)),
            intact: intact.unwrap_or_default(),
        }
    }
}

/// The damaged copies, unless the node has noticed all of them. Only a reader or the scrub notices
/// damage (`docs/internals/damaged-disks.md`).
fn unnoticed_damage(seen: &Observation, node: &Node) -> BTreeSet<BlockId> {
    let damaged = world().knowledge.damaged_blocks(node);
    match (seen.usage(node)).is_some_and(|usage| usage.damaged >= damaged.len() as u64) {
        true => BTreeSet::new(),
        false => damaged,
    }
}

pub(super) fn check(promises: &[Promise]) {
    let values = world().history.values();
    let mut existing = vec![BTreeMap::new(); promises.len()];
    for bucket in world().history.buckets() {
        let entries = world().history.entries(&bucket).into_iter();
        let operations = Vec::from_iter(entries.map(|entry| entry.operation));
        // No value has several blocks.
        let mut blocks = BTreeMap::new();
        for (promise, existing) in promises.iter().zip(&mut existing) {
            for key in 0..world().shape.keys + ARCHIVE_KEYS_MAX {
                let Some(number) = constant_value(&operations, key, promise.period) else {
                    continue;
                };
                let value = &values[number as usize];
                let block = blocks
                    .entry(number)
                    .or_insert_with(|| value.blocks(&bucket).pop());
                let object = format!("{}/k{key} (value {number})", bucket.name);
                existing.extend(block.map(|block| (block, (value.bytes.len() as u64, object))));
            }
        }
    }
    for (promise, existing) in promises.iter().zip(&existing) {
        promise.check(existing);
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
