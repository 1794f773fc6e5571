//! The invariants that are checked after the faults. [`crate::workload::Client`] checks each response.

use crate::history::Value;
use crate::node::Node;
use crate::setup::text;
use crate::workload::{Client, Precondition, any_value};
use crate::world::{fail, now, world};
use crate::{event, other_buckets};
use metadata_raft::raft_id_of;
use metadata_raft::simulation::replica;
use protocol::block::BlockId;
use protocol::health::Layout;
use protocol::metadata::Bucket;
use protocol::metadata::request::{Health, Safety, Sweep};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

/// How long after the faults requests may still fail. Dead connections alone last 20 s.
pub const SERVICE_TIMEOUT: Duration = Duration::from_secs(120);
/// The time limit of repairs. A node accepts no repair of a removed block for ten minutes.
pub const REPAIR_TIMEOUT: Duration = Duration::from_secs(20 * 60);
/// The longest pause between two attempts. An attempt costs about as much as an idle second.
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// How long a client waits for a response.
const PATIENCE: Duration = Duration::from_secs(30);
/// The number of operations that a report shows before and after the impossible one.
const CONTEXT_OPERATIONS: usize = 12;

/// Repeats `attempt` until it succeeds. Fails the run with the last error after `limit`.
pub async fn eventually<T>(
    invariant: &str,
    limit: Duration,
    mut attempt: impl AsyncFnMut() -> Result<T, String>,
) -> T {
    let start = now();
    loop {
        match attempt().await {
            Ok(result) => return result,
            Err(error) if now() - start > limit => fail(invariant, error),
            Err(error) => event!("waiting ({invariant}): {error}"),
        }
        let pause = Duration::from_millis(500) + (now() - start) / 4;
        tokio::time::sleep(pause.min(PAUSE_MAX)).await;
    }
}

/// The history of each bucket is linearizable.
pub fn check_history() {
    for bucket in world().history.buckets() {
        let entries = world().history.entries(&bucket);
        let operations = Vec::from_iter(entries.iter().map(|entry| entry.operation.clone()));
        if let Err(culprit) = linearizability::check(&operations) {
            let near = entries
                .iter()
                .enumerate()
                .filter(|(at, _)| at.abs_diff(culprit) <= CONTEXT_OPERATIONS);
            let lines = near.map(|(at, entry)| {
                let (mark, seconds) = (
                    if at == culprit { '>' } else { ' ' },
                    entry.at.as_secs_f64(),
                );
                format!(
                    "\n  {mark} {seconds:.3} {}: {:?}",
                    entry.request, entry.operation
                )
            });
            fail(
                "histories are linearizable",
                format_args!("no order explains:{}", String::from_iter(lines)),
            );
        }
    }
}

/// No service has started a thread. The two are the main thread and the simulation's.
pub fn check_threads() {
    let threads = std::fs::read_dir("/proc/self/task")
        .expect("listing threads")
        .count();
    if threads != 2 {
        fail("runs are deterministic", format_args!("{threads} threads"));
    }
}

/// Without faults, all nodes serve, all blocks get their copies, and garbage is removed.
pub async fn check_healing() {
    event!("the faults have ended");
    let (nodes, buckets) = (world().members(), world().history.buckets());
    for (at, node) in nodes.iter().enumerate() {
        let client = Client::new(node, &buckets[at % buckets.len()], PATIENCE);
        // One key only, so that most objects are from the time of the faults.
        let put = async || client.put(0, &any_value(), Precondition::None).await;
        eventually("writes work through every node", SERVICE_TIMEOUT, put).await;
    }
    check_repair().await;
    eventually(
        "visible objects are readable",
        SERVICE_TIMEOUT,
        read_everything,
    )
    .await;
    let repaired = async || {
        let result = has_all_copies(|_, block| world().knowledge.may_be_lost(block)).await;
        if result.is_err() {
            read_everything().await?;
        }
        result
    };
    eventually("readers repair damaged copies", REPAIR_TIMEOUT, repaired).await;
    eventually("garbage is removed", REPAIR_TIMEOUT, sweep_everything).await;
    let is_lost = |_: &Node, block| world().knowledge.may_be_lost(block);
    eventually("sweeps remove only garbage", SERVICE_TIMEOUT, async || {
        has_all_copies(is_lost).await
    })
    .await;
}

/// Every shard gets its voters, and every block its copies, without the help of readers.
pub async fn check_repair() {
    let settled = async || has_settled(world().any_node()).await;
    eventually("every shard gets its voters", REPAIR_TIMEOUT, settled).await;
    // Reads repair blocks, so the first check must come before them. Only a reader or the daily
    // scrub finds a damaged copy. A move cannot bring a block whose only copy was destroyed.
    let knowledge = &world().knowledge;
    let is_damaged = |node: &Node, block| {
        let lacks = |other: &&Node| !knowledge.intact_blocks(other).contains(&block);
        knowledge.was_damaged(node, block)
            || (knowledge.may_be_lost(block) && world().members().iter().all(lacks))
    };
    eventually("every block gets its copies", REPAIR_TIMEOUT, async || {
        has_all_copies(is_damaged).await
    })
    .await;
}

/// Waits until all voters, and all copies of the registry, have applied what is committed now.
pub async fn wait_for_replicas() {
    for shard in 0..world().shape.shards as usize {
        let state = |node: &Node| replica(raft_id_of(&node.key), shard).unwrap_or_default();
        let applied = world()
            .members()
            .into_iter()
            .map(|node| state(node).applied);
        let committed = applied.max().unwrap_or(0);
        eventually("every replica catches up", SERVICE_TIMEOUT, async || {
            let leader = world().knowledge.leader(shard).ok_or("no leader")?;
            let voters = state(leader).voters.concat();
            let is_behind = |node: &&Node| {
                let has_registry = shard == 0 && node.shape.capacity_bytes > 0;
                (has_registry || voters.contains(&raft_id_of(&node.key)))
                    && state(node).applied < committed
            };
            match world().members().into_iter().find(is_behind) {
                Some(node) => Err(format!("{node} lacks entry {committed} of shard {shard}")),
                None => Ok(()),
            }
        })
        .await;
    }
}

/// Whether no blocks are moving, and each shard has a leader and all its voters, according to `node`.
pub async fn has_settled(node: &'static Node) -> Result<(), String> {
    let health = node.ask(Health).await.map_err(text)?;
    if health
        .layout
        .as_ref()
        .is_some_and(|layout| layout.placed.moving_since_ms.is_some())
    {
        return Err("blocks are moving".into());
    }
    let copies = health
        .layout
        .as_ref()
        .map_or(1, |layout| usize::from(layout.placed.copies));
    for shard in &health.shards {
        if shard.leader.is_none() || shard.voters.len() != copies || shard.current.len() < copies {
            return Err(format!("{shard:?}"));
        }
    }
    Ok(())
}

/// The objects that listings show: bucket, key and value.
pub async fn visible_objects() -> Result<Vec<(Rc<Bucket>, usize, Rc<Value>)>, String> {
    let mut objects = Vec::new();
    for bucket in world().history.buckets() {
        let values = Client::new(world().any_node(), &bucket, PATIENCE)
            .list()
            .await?
            .into_iter()
            .enumerate();
        objects.extend(values.filter_map(|(key, value)| Some((bucket.clone(), key, value?))));
    }
    Ok(objects)
}

/// Whether a GET through `node` succeeds.
pub async fn is_readable(node: &'static Node, bucket: &Rc<Bucket>, key: usize) -> bool {
    Client::new(node, bucket, PATIENCE).get(key).await.is_ok()
}

async fn referenced_blocks() -> Result<BTreeSet<BlockId>, String> {
    let objects = visible_objects().await?;
    let others = other_buckets::referenced_blocks().await?;
    Ok(objects
        .iter()
        .flat_map(|(bucket, _, value)| value.blocks(bucket))
        .chain(others.iter().map(|block| block.id))
        .collect())
}

async fn has_all_copies(is_excused: impl Fn(&Node, BlockId) -> bool) -> Result<(), String> {
    let layout = world().any_node().ask(Health).await.map_err(text)?.layout;
    has_copies(layout.as_ref(), &referenced_blocks().await?, is_excused)
}

/// Whether each block is on the disks of all its nodes. Causes no traffic.
pub fn has_copies(
    layout: Option<&Layout>,
    referenced: &BTreeSet<BlockId>,
    is_excused: impl Fn(&Node, BlockId) -> bool,
) -> Result<(), String> {
    for node in world().members() {
        let is_holder = |block: &&BlockId| {
            layout.is_none_or(|layout| {
                let holders = &layout.placed.partitions[usize::from(block.partition())];
                holders
                    .iter()
                    .any(|at| layout.placed.holders[usize::from(*at)].key == node.key)
            })
        };
        let intact = world().knowledge.intact_blocks(node);
        let mut missing = referenced.difference(&intact).filter(is_holder);
        if let Some(block) = missing.find(|block| !is_excused(node, **block)) {
            return Err(format!("{node} has no intact copy of {block:?}"));
        }
    }
    Ok(())
}

/// Reads each object through one node, and through each node whose copy was damaged. An object may
/// be unreadable only if the simulator has destroyed its only copy, and the node reports that.
async fn read_everything() -> Result<(), String> {
    let knowledge = &world().knowledge;
    for (bucket, key, value) in visible_objects().await? {
        let blocks = value.blocks(&bucket);
        let mut readers = world().members();
        let any = world().any_node().index;
        readers.retain(|node| {
            node.index == any
                || blocks
                    .iter()
                    .any(|block| knowledge.was_damaged(node, *block))
        });
        for node in readers {
            let Err(error) = Client::new(node, &bucket, PATIENCE).get(key).await else {
                continue;
            };
            if !blocks.iter().any(|block| knowledge.may_be_lost(*block)) {
                return Err(error);
            }
            if node.ask(Safety).await.map_err(text)?.damage.blocks == 0 {
                return Err(format!("{error}, and {node} reports no damage"));
            }
        }
    }
    other_buckets::read_damaged_copies().await
}

/// Blocks of interrupted uploads would otherwise stay for two hours.
async fn sweep_everything() -> Result<(), String> {
    for node in world().members() {
        node.ask(Sweep { grace_ms: 0 })
            .await
            .map_err(|error| format!("sweep on {node}: {error}"))?;
    }
    // The store punches holes into packs a second after a removal.
    tokio::time::sleep(Duration::from_millis(1_500)).await;
    let referenced = referenced_blocks().await?;
    for node in world().members() {
        let stored = world().knowledge.stored_blocks(node);
        if let Some(block) = stored.iter().find(|block| !referenced.contains(&block.id)) {
            return Err(format!("{node} still has {block:?}"));
        }
    }
    Ok(())
}
