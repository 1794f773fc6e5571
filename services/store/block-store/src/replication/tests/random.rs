//! A random simulation: writes and reads at any node, network cuts, crashes, bit rot, a lost disk.

use super::*;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

const NODES: usize = 5;
const STEPS: usize = 60;
const SEEDS: u64 = 12;
/// Each partition on three of five nodes.
const LISTS: &[&[u8]] = &[&[0, 1, 2], &[1, 2, 3], &[2, 3, 4], &[3, 4, 0], &[4, 0, 1]];

#[test]
fn acknowledged_blocks_survive_random_faults() {
    let first = std::env::var("SEED")
        .ok()
        .and_then(|seed| seed.parse().ok());
    let seeds = first.map_or(0..SEEDS, |seed: u64| seed..seed + 1);
    for seed in seeds {
        eprintln!("seed {seed} (SEED={seed} repeats it)");
        run(simulate(StdRng::seed_from_u64(seed)));
    }
}

async fn simulate(mut random: StdRng) {
    let mut cluster = Cluster::of(NODES).await;
    (0..NODES).for_each(|node| count(&cluster, node));
    cluster.set_placement(1, LISTS, None).await;
    let mut acknowledged = Vec::new();
    // Bit rot only ever hits one node, so the other replicas keep their intact copies.
    let mut damaged = None;
    for step in 0..STEPS {
        let node = random.random_range(0..NODES);
        let up = cluster.nodes[node].is_some();
        match random.random_range(0..12) {
            0..=3 if up => {
                let bytes = test_bytes(random.random(), random.random_range(1..90_000));
                if let Ok(block) = put_file(&cluster.client(node), &bytes).await {
                    acknowledged.push((block, bytes));
                }
            }
            4..=6 if up && !acknowledged.is_empty() => {
                let (block, bytes) = &acknowledged[random.random_range(0..acknowledged.len())];
                match get(&cluster.client(node), *block).await {
                    Ok(found) => assert_eq!(found, *bytes, "step {step}"),
                    Err(BlockError::TooFewCopies(_)) => {} // no node with the block is reachable
                    Err(error) => panic!("step {step}: {error}"),
                }
            }
            7 => cluster.cut(node, random.random_range(0..NODES)),
            8 => cluster.heal(),
            9 if up => cluster.crash(node).await,
            10 if !up => {
                cluster.start(node).await;
                count(&cluster, node);
            }
            11 if up
                && damaged.is_none_or(|damaged| damaged == node)
                && !acknowledged.is_empty() =>
            {
                damaged = Some(node);
                let (block, _) = &acknowledged[random.random_range(0..acknowledged.len())];
                cluster.damage(node, block, random.random_range(0..block.length));
            }
            _ => tokio::time::sleep(Duration::from_secs(random.random_range(0..60))).await,
        }
    }
    // Without further faults, an audit completes all copies, and every node can read every block.
    cluster.heal();
    for node in 0..NODES {
        if cluster.nodes[node].is_none() {
            cluster.start(node).await;
            count(&cluster, node);
        }
    }
    for node in &cluster.nodes {
        let store = node.as_ref().unwrap().store.clone();
        crate::store::scrub::scrub_all(&store, 0, &crate::check::Unthrottled)
            .await
            .unwrap();
    }
    for node in 0..NODES {
        cluster.replication(node).copy_pending().await;
        assert_eq!(cluster.replication(node).audit().await, Ok(0));
        assert_eq!(cluster.replication(node).pending_count(), 0);
    }
    for node in 0..NODES {
        cluster.replication(node).remove_strays_beyond(0).await;
    }
    // No file was changed externally, so a recount gives the same tallies.
    for node in 0..NODES {
        let before = cluster.replication(node).inventory().tallies;
        count(&cluster, node);
        assert!(!before.is_empty());
        assert_eq!(before, cluster.replication(node).inventory().tallies);
    }
    for (block, bytes) in &acknowledged {
        let list = LISTS[usize::from(block.id.0[0]) % LISTS.len()];
        let mut replicas: Vec<usize> = list.iter().map(|node| usize::from(*node)).collect();
        replicas.sort_unstable();
        assert_eq!(cluster.holders(block), replicas);
        for node in 0..NODES {
            assert_eq!(get(&cluster.client(node), *block).await.unwrap(), *bytes);
        }
    }
}

fn count(cluster: &Cluster, node: usize) {
    let files = &cluster.replication(node).files;
    for partition in 0..=u8::MAX {
        files.count_partition(partition).unwrap();
    }
}
