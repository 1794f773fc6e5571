//! Faults that are timed to a request of their own. Independent faults and requests rarely meet in
//! these windows, which last milliseconds or need a bucket without writes.

use super::{lines, machines};
use crate::event;
use crate::node::Node;
use crate::random::{self, chance, index, pick};
use crate::workload::{Client, Precondition, any_value, archive_object, without_writes};
use crate::world::{now, world};
use futures_util::future::{join, join_all};
use protocol::metadata::request::Sweep;
use std::time::Duration;
use tokio::time::timeout;

/// The timeout of most requests.
const PATIENCE: Duration = Duration::from_secs(3);
/// The number of reads after which a node asks for a read lease.
const READS_FOR_LEASE: usize = 4;
/// How long a write is retried: enough for an election.
const ELECTION_TIME: Duration = Duration::from_secs(10);

/// All nodes lose power at the moment at which a write is acknowledged.
pub(super) async fn cut_all_power_after_write() {
    archive_object(world().any_node(), PATIENCE).await;
    machines::cut_all_power().await;
}

/// An upload stalls at about the time when its block is stored, and all nodes sweep meanwhile.
pub(super) async fn stall_upload() {
    let (node, shape) = (world().any_node(), &world().shape);
    let stall = async {
        random::sleep(0..=2 * (shape.latency_ms + shape.sync_ms_max)).await;
        let Some(frontend) = node.process("s3-frontend") else {
            return;
        };
        event!("{node} s3-frontend is paused");
        frontend.pause();
        random::sleep(100..=500).await;
        let sweep = |node: &'static Node| timeout(PATIENCE, node.ask(Sweep { grace_ms: 0 }));
        join_all(world().members().into_iter().map(sweep)).await;
        frontend.resume();
    };
    join(archive_object(node, 3 * PATIENCE), stall).await;
}

/// The smallest zone responds, but its disks are full or hang, while objects are written. If the
/// other nodes are a majority, the objects exist only there.
pub(super) async fn hold_back_zone() {
    let members = world().members();
    let in_zone = |zone: String| {
        let nodes = members.iter().copied();
        Vec::from_iter(nodes.filter(|node| node.shape.capacity_bytes > 0 && node.zone() == zone))
    };
    let zones = members.iter().map(|node| in_zone(node.zone()));
    let smallest = zones.filter(|nodes| !nodes.is_empty()).min_by_key(Vec::len);
    let (nodes, is_full) = (smallest.unwrap_or_default(), chance(50));
    let change = |by: i32| {
        for node in &nodes {
            event!("the disk of {node} is held back: {by:+}, full: {is_full}");
            let changed = |count: u32| count.saturating_add_signed(by);
            match is_full {
                true => node.disk.fills.update(changed),
                false => node
                    .disk
                    .hangs
                    .send_modify(|hangs| *hangs = changed(*hangs)),
            }
        }
    };
    change(1);
    for _ in 0..2 {
        archive_object(world().any_node(), PATIENCE).await;
        random::sleep(1_000..=3_000).await;
    }
    change(-1);
}

/// A bucket is only read for a while, so that nodes get leases. Then one node is cut off, the
/// others accept a write, and the node is asked for that key.
pub(super) async fn isolate_reader() {
    let (bucket, key) = (pick(&world().history.buckets()), index(world().shape.keys));
    let reader = Client::new(world().any_node(), &bucket, PATIENCE);
    // The history has the outcomes of all requests.
    without_writes(async {
        random::sleep(2_000..=2_500).await;
        for _ in 0..READS_FOR_LEASE {
            let _ = reader.head(key).await;
        }
        random::sleep(300..=1_200).await;
    })
    .await;
    let is_one_way = chance(30);
    let is_reader = |node: &Node| node.index == reader.node.index;
    let is_cut = |from: &Node, to: &Node| is_reader(to) || (is_reader(from) && !is_one_way);
    lines::cut_during(is_cut, read_after_write(&reader, key)).await;
}

/// A leader is cut off, the others elect a new one and accept writes, and the old one is asked for
/// those keys. Mostly it leads shard 0, because any other node stops serving before the election,
/// when its registry lease expires.
pub(super) async fn isolate_leader() {
    let shard = pick(&[0, index(world().shape.shards as usize)]);
    let Some(leader) = world().knowledge.leader(shard) else {
        return;
    };
    let reads = world().history.buckets().into_iter().map(async |bucket| {
        read_after_write(
            &Client::new(leader, &bucket, PATIENCE),
            index(world().shape.keys),
        )
        .await;
    });
    lines::isolate(leader, async { drop(join_all(reads).await) }).await;
}

/// Writes a key through other nodes until that succeeds, and reads it at once.
async fn read_after_write(reader: &Client, key: usize) {
    let mut others = world().members();
    others.retain(|node| node.index != reader.node.index);
    let end = now() + ELECTION_TIME;
    while now() < end && !others.is_empty() {
        let writer = Client::new(pick(&others), &reader.bucket, PATIENCE);
        let written = writer.put(key, &any_value(), Precondition::None).await;
        if written.is_ok() {
            let _ = reader.head(key).await;
            return;
        }
        random::sleep(100..=1_000).await;
    }
}
