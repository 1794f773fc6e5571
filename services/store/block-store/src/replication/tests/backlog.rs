//! Tests of the backlog report, which lists a store's pending copies.

use super::*;

/// The blocks and bytes that node 0 has yet to send to each node.
fn pending_copies(cluster: &Cluster) -> Vec<(u64, u64)> {
    let backlog = cluster.replication(0).backlog().unwrap();
    let nodes = backlog.by_node.iter();
    nodes
        .map(|one| (one.amount.blocks, one.amount.bytes))
        .collect()
}

#[test]
fn large_and_small_blocks_are_pending_until_they_arrive() {
    run(async {
        let cluster = Cluster::of(3).await;
        cluster.set_placement(1, THREE, None).await;
        let delay = Duration::from_secs(30);
        cluster.network.delays.borrow_mut().insert(name(2), delay);
        let client = cluster.client(0);
        put_file(&client, &test_bytes(1, 100_000)).await.unwrap();
        put_small(&client, &test_bytes(2, 10_000)).await.unwrap();
        assert_eq!(pending_copies(&cluster), [(0, 0), (0, 0), (2, 110_000)]);
        tokio::time::sleep(delay / 2).await;
        let backlog = cluster.replication(0).backlog().unwrap();
        let [(0b011, amount)] = backlog.by_holders[..] else {
            panic!("{backlog:?}");
        };
        assert!(amount.age_ms >= 15_000 && backlog.by_node[2].stalled_ms >= 15_000);
        tokio::time::sleep(delay).await;
        assert_eq!(pending_copies(&cluster), [(0, 0); 3]);
        assert_eq!(cluster.replication(0).backlog().unwrap().by_holders, []);
    });
}

#[test]
fn new_stores_have_different_generations() {
    run(async {
        let cluster = Cluster::of(2).await;
        let generation = |node| cluster.replication(node).backlog().unwrap().generation;
        assert_ne!(generation(0), generation(1));
    });
}

#[test]
fn holders_are_unknown_after_restart_until_queried() {
    run(async {
        let mut cluster = Cluster::of(3).await;
        cluster.set_placement(1, THREE, None).await;
        cluster.isolate(2);
        put_file(&cluster.client(0), &test_bytes(1, 100_000))
            .await
            .unwrap();
        let before = cluster.replication(0).backlog().unwrap();
        cluster.crash(0).await;
        cluster.start(0).await;
        let after = cluster.replication(0).backlog().unwrap();
        assert_eq!((before.unchecked_blocks, after.unchecked_blocks), (0, 1));
        assert_ne!(before.generation, after.generation);
        cluster.replication(0).copy_pending().await;
        assert_eq!(pending_copies(&cluster), [(0, 0), (0, 0), (1, 100_000)]);

        let mut reversed = placement(3, 2, 2, THREE, None);
        reversed.nodes.reverse();
        cluster
            .replication(0)
            .set_placement(reversed)
            .await
            .unwrap();
        assert_eq!(pending_copies(&cluster), [(1, 100_000), (0, 0), (0, 0)]);
    });
}

#[test]
fn copy_that_a_recheck_does_not_confirm_is_pending() {
    run(async {
        let cluster = Cluster::of(3).await;
        cluster.set_placement(1, THREE, None).await;
        let (client, replication) = (cluster.client(0), cluster.replication(0));
        let block = put_file(&client, &test_bytes(1, 100_000)).await.unwrap();
        tokio::time::sleep(Duration::from_secs(5)).await;
        assert_eq!(pending_copies(&cluster), [(0, 0); 3]);
        cluster.isolate(2);
        let recheck = Some(Vec::new());
        replication.confirm(vec![block], recheck).await.unwrap();
        assert_eq!(pending_copies(&cluster), [(0, 0), (0, 0), (1, 100_000)]);
    });
}
