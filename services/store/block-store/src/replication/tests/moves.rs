//! Tests of placement changes on nodes that already store blocks.

use super::*;

/// Four groups of partitions, each on three of four nodes.
const REPLICA_LISTS: &[&[u8]] = &[&[0, 1, 2], &[1, 2, 3], &[2, 3, 0], &[3, 0, 1]];

async fn fill(cluster: &Cluster, blocks: u64) -> Vec<(BlockRef, Vec<u8>)> {
    let mut all = Vec::new();
    for seed in 0..blocks {
        let bytes = test_bytes(seed, 70_000);
        let block = put_file(&cluster.client(0), &bytes).await.unwrap();
        all.push((block, bytes));
    }
    tokio::time::sleep(Duration::from_secs(1)).await;
    all
}

fn replicas_in(lists: &[&[u8]], block: &BlockRef) -> Vec<usize> {
    let list = lists[usize::from(block.id.0[0]) % lists.len()];
    let mut nodes: Vec<usize> = list.iter().map(|node| usize::from(*node)).collect();
    nodes.sort_unstable();
    nodes
}

#[test]
fn newest_of_concurrent_placements_is_kept() {
    for versions in [[1, 1], [1, 2], [2, 1]] {
        run(async {
            let mut cluster = Cluster::of(3).await;
            let [first, second] = versions.map(|one| cluster.set_placement(one, THREE, None));
            tokio::join!(first, second);
            let current = |cluster: &Cluster| cluster.replication(0).placement().unwrap().version;
            let newest = versions[0].max(versions[1]);
            assert_eq!(current(&cluster), newest);
            cluster.crash(0).await;
            cluster.start(0).await;
            assert_eq!(current(&cluster), newest);
        });
    }
}

#[test]
fn old_copies_stay_until_the_new_node_has_them() {
    run(async {
        let cluster = Cluster::of(4).await;
        cluster.set_placement(1, THREE, None).await;
        let blocks = fill(&cluster, 24).await;
        cluster.set_placement(2, THREE, Some(REPLICA_LISTS)).await;
        // During the move, blocks are written to both sets of nodes and read from either.
        let bytes = test_bytes(99, 70_000);
        let new = put_file(&cluster.client(3), &bytes).await.unwrap();
        for node in 0..4 {
            assert_eq!(get(&cluster.client(node), new).await.unwrap(), bytes);
        }
        for node in 0..4 {
            assert_eq!(cluster.replication(node).audit().await, Ok(0));
        }
        cluster.set_placement(3, REPLICA_LISTS, None).await;
        tokio::time::sleep(Duration::from_secs(1)).await;
        for node in 0..4 {
            cluster.replication(node).copy_pending().await;
            assert_eq!(cluster.replication(node).audit().await, Ok(0));
            cluster.replication(node).remove_strays_beyond(0).await;
        }
        for (block, bytes) in &blocks {
            assert_eq!(cluster.holders(block), replicas_in(REPLICA_LISTS, block));
            for node in 0..4 {
                assert_eq!(get(&cluster.client(node), *block).await.unwrap(), *bytes);
            }
        }
    });
}

#[test]
fn replaced_disk_is_filled_without_duplicate_transfers() {
    run(async {
        let mut cluster = Cluster::of(3).await;
        cluster.set_placement(1, THREE, None).await;
        let blocks = fill(&cluster, 12).await;
        cluster.crash(1).await;
        cluster.directories[1] = directory();
        cluster.start(1).await;
        cluster.set_placement(2, THREE, None).await;
        cluster.network.puts.set(0);
        cluster.network.gets.set(0);
        assert_eq!(cluster.replication(0).audit().await, Ok(0));
        assert_eq!(cluster.replication(2).audit().await, Ok(0));
        assert_eq!(cluster.network.puts.get() + cluster.network.gets.get(), 12);
        assert!(
            blocks
                .iter()
                .all(|(block, _)| cluster.holders(block) == [0, 1, 2])
        );
    });
}

#[test]
fn store_reports_when_a_placement_is_settled() {
    run(async {
        let cluster = Cluster::of(3).await;
        cluster.set_placement(7, THREE, None).await;
        fill(&cluster, 3).await;
        cluster.isolate(2);
        let store = cluster.nodes[0].as_ref().unwrap().store.clone();
        let working = tokio::task::spawn_local(store.run_replication());
        tokio::time::sleep(Duration::from_secs(300)).await;
        assert_eq!(cluster.replication(0).settled_version(), 0);
        cluster.heal();
        while cluster.replication(0).settled_version() != 7 {
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        working.abort();
    });
}

#[test]
fn block_that_cannot_be_examined_here_still_lacks_its_copies() {
    run(async {
        let cluster = Cluster::of(2).await;
        cluster.set_placement(1, &[&[0]], None).await;
        let id = fill(&cluster, 1).await[0].0.id;
        cluster.set_placement(2, &[&[1]], None).await;
        let fail = |_: &BlockId| Err(BlockError::Refused("too many open files".into()));
        let remaining = cluster.replication(0).reconcile([&id], fail).await;
        assert!(remaining.missing.contains(&id));
    });
}
