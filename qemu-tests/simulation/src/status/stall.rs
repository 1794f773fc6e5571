//! A disk that hangs until its node must be reported as stalled. The other faults rarely last that
//! long, and here no clients run, which is cheaper.

use super::timeline::node_with;
use super::{Oracle, RECOVERY_TIME, STALL_TIME};
use crate::checks::eventually;
use crate::setup::text;
use crate::workload::{Client, Precondition};
use crate::world::world;
use crate::{event, random};
use protocol::metadata::INLINE_BYTES_MAX;
use protocol::metadata::request::Health;
use std::time::Duration;

/// One in this many seeds has a stalled node.
const SEED_INTERVAL: u64 = 25;
/// The time limit of a write while the disk hangs.
const WRITE_TIMEOUT: Duration = Duration::from_secs(120);

/// Needs a healthy cluster.
pub(super) async fn check(oracle: &Oracle) {
    if !world().seed.is_multiple_of(SEED_INTERVAL) {
        return;
    }
    let ask = async || world().any_node().ask(Health).await.map_err(text);
    let health = eventually("status responds", RECOVERY_TIME, ask).await;
    let Some(layout) = health.layout.filter(|layout| layout.placed.copies >= 3) else {
        return;
    };
    let bucket = random::pick(&world().history.buckets());
    let value = world().history.new_value(INLINE_BYTES_MAX as u64 + 1);
    let holders = &layout.placed.partitions[usize::from(value.blocks(&bucket)[0].partition())];
    let holder = |at: &u8| node_with(&layout.placed.holders[usize::from(*at)].key);
    let mut others = Vec::from_iter(holders.iter().map(holder));
    let stalled = others.swap_remove(random::index(others.len()));
    let client = Client::new(random::pick(&others), &bucket, RECOVERY_TIME);
    let fault = async {
        event!("the disk of {stalled} hangs until the node is stalled");
        stalled.disk.hangs.send_modify(|hangs| *hangs += 1);
        let put = async || client.put(0, &value, Precondition::None).await;
        eventually("writes work while one disk hangs", WRITE_TIMEOUT, put).await;
        tokio::time::sleep(STALL_TIME + Duration::from_secs(1)).await;
        oracle.stalled.set(Some(stalled));
        for node in world().members() {
            let observe = async || oracle.observe(node).await.map(drop);
            eventually("status responds", RECOVERY_TIME, observe).await;
        }
        oracle.stalled.set(None);
        stalled.disk.hangs.send_modify(|hangs| *hangs -= 1);
    };
    world().knowledge.record_fault("stalled-node", fault).await;
}
