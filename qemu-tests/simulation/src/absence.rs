//! A whole zone is switched off, misses a few writes to a much larger bucket, and returns. The other
//! faults have ended and no other clients run, so minutes are cheap and traffic has one cause.

use crate::checks::{self, REPAIR_TIMEOUT, SERVICE_TIMEOUT, eventually};
use crate::node::Node;
use crate::s3::{self, CREDENTIALS, Request};
use crate::setup::text;
use crate::traffic::Meter;
use crate::world::{fail, world};
use crate::{event, other_buckets, random};
use futures_util::future::join_all;
use metadata_raft::raft_id_of;
use protocol::block::BlockId;
use protocol::health::Health;
use protocol::metadata::{INLINE_BYTES_MAX, request};
use std::cell::Cell;
use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// One in this many seeds has an absence, if its cluster can lose a zone.
const SEED_INTERVAL: u64 = 4;
const BUCKET: &str = "absence";
/// The keys that are written before the absence. Their data is in the metadata.
const STORED_KEYS: Range<u64> = 0..128;
const STORED_BYTES: u64 = INLINE_BYTES_MAX as u64;
/// The keys that are written during the absence, with one block each.
const MISSED_KEYS: Range<u64> = 128..140;
const MISSED_BYTES: u64 = STORED_BYTES + 1;
/// The traffic of a node's start: elections, audits and comparisons.
const START_BYTES: u64 = 256 << 10;
/// The limit for the writes that follow the loss of the zone.
const FAILOVER_TIME: Duration = Duration::from_secs(30);
/// How long the traffic is measured during a long absence. No voter is replaced yet.
const IDLE_TIME: Duration = Duration::from_secs(150);
/// Voters are replaced after five minutes.
const REPLACEMENT_TIME: Duration = Duration::from_secs(6 * 60);

thread_local! {
    static HAS_BUCKET: Cell<bool> = const { Cell::new(false) };
}

/// The name of the bucket, once it exists.
pub(crate) fn bucket_name() -> Option<String> {
    HAS_BUCKET.get().then(|| BUCKET.into())
}

/// Needs a healthy cluster, and leaves one.
pub async fn check() {
    if !world().seed.is_multiple_of(SEED_INTERVAL) {
        return;
    }
    let before = health(world().any_node()).await;
    let Some(zone) = largest_dispensable_zone(&before) else {
        return;
    };
    let members = world().members().into_iter();
    let (absent, present): (Vec<_>, Vec<_>) = members.partition(|node| node.zone() == zone);
    other_buckets::create(BUCKET.into(), CREDENTIALS.access_key).await;
    HAS_BUCKET.set(true);
    write(&present, STORED_KEYS, STORED_BYTES).await;
    checks::wait_for_replicas().await;

    let is_long = random::chance(40);
    let mut blocks = BTreeSet::new();
    let absence = async {
        blocks = stay_away(&absent, &present, is_long).await;
        absent.iter().for_each(|node| node.boot());
    };
    world().knowledge.record_fault("absence", absence).await;

    let meter = Meter::start(|_| true);
    checks::wait_for_replicas().await;
    // Only the disks are read, because requests would count as traffic.
    let has_copies = async || checks::has_copies(before.layout.as_ref(), &blocks, |_, _| false);
    eventually("every block gets its copies", REPAIR_TIMEOUT, has_copies).await;
    // A voter that was replaced needs the whole shard if it gets its vote back.
    if !is_long || !has_spare_node(&before, &present) {
        let missed_bytes = MISSED_KEYS.count() as u64 * MISSED_BYTES;
        let allowed_bytes = absent.len() as u64 * (START_BYTES + 2 * missed_bytes);
        meter.check("the return of a zone", allowed_bytes);
    }
    checks::check_repair().await;
}

/// Returns the blocks that were stored meanwhile.
async fn stay_away(
    absent: &[&'static Node],
    present: &[&'static Node],
    is_long: bool,
) -> BTreeSet<BlockId> {
    event!("zone {} is absent; for long: {is_long}", absent[0].zone());
    absent.iter().for_each(|node| node.cut_power());
    let replaced_at = Instant::now() + REPLACEMENT_TIME;
    let stored = || {
        BTreeSet::from_iter(
            present
                .iter()
                .flat_map(|node| world().knowledge.intact_blocks(node)),
        )
    };
    let earlier = stored();
    let written = timeout(FAILOVER_TIME, write(present, MISSED_KEYS, MISSED_BYTES));
    if written.await.is_err() {
        fail(
            "writes soon work without one zone",
            format_args!("not within {FAILOVER_TIME:?}"),
        );
    }
    let missed = &stored() - &earlier;
    if is_long {
        let meter = Meter::start(|_| true);
        sleep(IDLE_TIME).await;
        meter.check("the absence of a zone", 0);
        sleep_until(replaced_at).await;
        check_voters(absent, present).await;
    }
    missed
}

async fn health(node: &'static Node) -> Box<Health> {
    let ask = async || node.ask(request::Health).await.map_err(text);
    eventually("status responds", SERVICE_TIMEOUT, ask).await
}

/// The zone with the most nodes among those that no shard and no partition needs for its majority.
fn largest_dispensable_zone(health: &Health) -> Option<String> {
    let placed = &health.layout.as_ref()?.placed;
    let holder = |at: &u8| raft_id_of(&placed.holders[usize::from(*at)].key);
    let partitions = placed.partitions.iter();
    let mut sets =
        BTreeSet::from_iter(partitions.map(|set| Vec::from_iter(set.iter().map(holder))));
    sets.extend(health.shards.iter().map(|shard| shard.voters.clone()));
    let nodes_in = |zone: &String| {
        let holders = placed.holders.iter().filter(|one| one.zone == *zone);
        Vec::from_iter(holders.map(|one| raft_id_of(&one.key)))
    };
    let is_dispensable = |zone: &String| {
        let lost = nodes_in(zone);
        let mut sets = sets.iter();
        sets.all(|set| set.iter().filter(|id| !lost.contains(id)).count() > set.len() / 2)
    };
    let staying = placed.holders.iter().filter(|one| one.stays);
    let zones = staying.map(|one| one.zone.clone()).filter(is_dispensable);
    zones.max_by_key(|zone| (nodes_in(zone).len(), random::index(100)))
}

fn storage_zones(nodes: &[&'static Node]) -> Vec<String> {
    let storing = nodes.iter().filter(|node| node.shape.capacity_bytes > 0);
    storing.map(|node| node.zone()).collect()
}

fn has_spare_node(health: &Health, present: &[&'static Node]) -> bool {
    let is_spare = |node: &&Node| {
        let mut shards = health.shards.iter();
        node.shape.capacity_bytes > 0
            && shards.any(|one| !one.voters.contains(&raft_id_of(&node.key)))
    };
    present.iter().any(is_spare)
}

/// No absent node votes any more, if the other zones are enough.
async fn check_voters(absent: &[&'static Node], present: &[&'static Node]) {
    let zones = BTreeSet::from_iter(storage_zones(present)).len();
    for shard in &health(present[0]).await.shards {
        let votes = |node: &&Node| shard.voters.contains(&raft_id_of(&node.key));
        if zones >= shard.voters.len() && absent.iter().any(votes) {
            fail("absent voters are replaced", format_args!("{shard:?}"));
        }
    }
}

/// Writes the first key alone, because it may have to wait for elections, and then all others.
async fn write(nodes: &[&'static Node], keys: Range<u64>, length: u64) {
    let node = random::pick(nodes);
    put(node, keys.start, length).await;
    join_all(keys.skip(1).map(|key| put(node, key, length))).await;
}

async fn put(node: &'static Node, key: u64, length: u64) {
    let value = world().history.new_value(length);
    let request = Request {
        method: "PUT",
        target: format!("/{BUCKET}/{key:03}"),
        body: &value.bytes,
        ..Request::default()
    };
    eventually(
        "writes work without one zone",
        SERVICE_TIMEOUT,
        async || {
            let response = s3::send(node, &request, SERVICE_TIMEOUT).await;
            match response.map(|response| response.status) {
                Ok(200) => Ok(()),
                other => Err(format!("PUT {} on {node}: {other:?}", request.target)),
            }
        },
    )
    .await;
}
