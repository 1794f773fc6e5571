//! Objects that are written once and never replaced. The other keys are overwritten within seconds,
//! which hides the loss of a block; a loss here remains until the final checks.

use super::{Client, Precondition};
use crate::faults::operator;
use crate::history::Value;
use crate::node::Node;
use crate::random::{self, number, pick};
use crate::world::{fail, world};
use protocol::block::PACKED_BYTES_MAX;
use protocol::metadata::INLINE_BYTES_MAX;
use std::cell::Cell;
use std::time::Duration;

/// The maximum number of such objects. Their keys follow the [`crate::shape::Shape::keys`] others.
pub const ARCHIVE_KEYS_MAX: usize = 16;
/// The steady load leaves the remaining keys to the faults.
const STEADY_KEYS_MAX: usize = 8;
/// A block of this size leaves a zone with a slow uplink only once.
const FORWARDED_BYTES: u64 = 200 << 10;

thread_local! {
    static USED_KEYS: Cell<usize> = const { Cell::new(0) };
}

/// One step of the steady load.
pub(super) async fn use_archive() {
    random::sleep(500..=5_000).await;
    if USED_KEYS.get() < STEADY_KEYS_MAX && !super::are_writes_suspended() {
        archive_object(world().any_node(), random::duration(1_000..=6_000)).await;
    }
}

/// Writes an object with one block through `node`, unless all keys are used. Returns as soon as the
/// client has its response.
pub async fn archive_object(node: &'static Node, patience: Duration) {
    let used = USED_KEYS.get();
    if used == ARCHIVE_KEYS_MAX {
        return;
    }
    USED_KEYS.set(used + 1);
    let length = pick(&[
        INLINE_BYTES_MAX as u64,
        PACKED_BYTES_MAX as u64,
        FORWARDED_BYTES,
    ]) + number(1..=4_000);
    let value = world().history.new_value(length);
    let client = Client::new(node, &pick(&world().history.buckets()), patience);
    let key = world().shape.keys + used;
    if client.put(key, &value, Precondition::None).await.is_ok() {
        check_majority(
            &client,
            &value,
            usize::from(operator::actions().copies_min()) / 2 + 1,
        );
    }
}

/// Replication soon hides a missing copy, so the disks are read at the time of the response.
fn check_majority(client: &Client, value: &Value, majority: usize) {
    let knowledge = &world().knowledge;
    for block in value.blocks(&client.bucket) {
        let may_have_had = |node: &&Node| {
            node.is_gone()
                || knowledge.has_had_disk_fault(node)
                || knowledge.intact_blocks(node).contains(&block)
        };
        let nodes = world().nodes().into_iter();
        let copies = nodes.filter(may_have_had).take(majority).count();
        if copies < majority {
            fail(
                "acknowledged blocks are on a majority",
                format_args!("{block:?} is on {copies} of {majority} required nodes"),
            );
        }
    }
}
