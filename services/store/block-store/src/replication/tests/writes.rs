//! Tests of writes and their copies.

use super::*;

#[test]
fn write_reaches_all_replicas() {
    run(async {
        let cluster = Cluster::of(3).await;
        cluster.set_placement(1, THREE, None).await;
        for (seed, bytes) in [(1, test_bytes(1, 300_000)), (2, test_bytes(2, 20_000))] {
            let client = cluster.client(seed);
            let block = match bytes.len() > 65_536 {
                true => put_file(&client, &bytes).await.unwrap(),
                false => put_small(&client, &bytes).await.unwrap(),
            };
            tokio::time::sleep(Duration::from_secs(5)).await;
            assert_eq!(
                (block.place, cluster.holders(&block)),
                (BlockLocation::File, vec![0, 1, 2])
            );
            for node in 0..3 {
                assert_eq!(get(&cluster.client(node), block).await.unwrap(), bytes);
            }
            assert_eq!(usage(&client).await.behind, 0);
        }
        assert_eq!(
            (cluster.network.puts.get(), cluster.network.gets.get()),
            (4, 0)
        );
    });
}

#[test]
fn small_block_is_sent_during_the_local_sync_and_acknowledged_after_it() {
    run(async {
        let cluster = Cluster::of(3).await;
        cluster.set_placement(1, THREE, None).await;
        let (client, bytes) = (cluster.client(0), test_bytes(1, 20_000));
        let disk = cluster.replication(0).files.disk.clone();
        disk.0.hold_syncs.set(true);
        let mut put = std::pin::pin!(put_small(&client, &bytes));
        let early = tokio::time::timeout(Duration::from_secs(1), &mut put).await;
        assert!(early.is_err());
        assert_eq!([0, 1, 2].map(|node| cluster.blocks(node).len()), [0, 1, 1]);
        disk.release();
        assert_eq!(cluster.holders(&put.await.unwrap()), [0, 1, 2]);
    });
}

#[test]
fn write_succeeds_with_a_majority_and_completes_later() {
    run(async {
        let cluster = Cluster::of(3).await;
        cluster.set_placement(1, THREE, None).await;
        cluster.isolate(2);
        let bytes = test_bytes(1, 100_000);
        let client = cluster.client(0);
        let block = put_file(&client, &bytes).await.unwrap();
        assert_eq!(cluster.holders(&block), [0, 1]);
        assert_eq!(usage(&client).await.behind, 1);
        // The block is still pinned by its writer.
        cluster.heal();
        cluster.replication(0).copy_pending().await;
        assert_eq!(usage(&client).await.behind, 1);
        drop(client);
        tokio::time::sleep(Duration::from_millis(1)).await;
        cluster.replication(0).copy_pending().await;
        assert_eq!(cluster.holders(&block), [0, 1, 2]);
        assert_eq!(usage(&cluster.client(0)).await.behind, 0);
        assert_eq!(
            files_below(&cluster.directories[0].path().join("owed")),
            Vec::<PathBuf>::new()
        );
    });
}

#[test]
fn pending_copies_survive_a_crash() {
    run(async {
        let mut cluster = Cluster::of(3).await;
        cluster.set_placement(1, THREE, None).await;
        cluster.isolate(2);
        let block = put_file(&cluster.client(0), &test_bytes(1, 100_000))
            .await
            .unwrap();
        cluster.crash(0).await;
        cluster.start(0).await;
        cluster.heal();
        assert_eq!(usage(&cluster.client(0)).await.behind, 1);
        let store = cluster.nodes[0].as_ref().unwrap().store.clone();
        let task = tokio::task::spawn_local(store.run_replication());
        while cluster.holders(&block) != [0, 1, 2] || usage(&cluster.client(0)).await.behind > 0 {
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        task.abort();
    });
}

#[test]
fn write_without_a_majority_fails_and_names_the_nodes() {
    run(async {
        let cluster = Cluster::of(3).await;
        cluster.set_placement(1, THREE, None).await;
        cluster.cut(0, 1);
        cluster.cut(2, 0); // n2 may store the block, but its response is lost
        let bytes = test_bytes(1, 100_000);
        let refused = put_file(&cluster.client(0), &bytes).await.unwrap_err();
        let text = refused.to_string();
        assert!(matches!(refused, BlockError::TooFewCopies(_)), "{text}");
        assert!(
            text.contains("stored on 1 of 3 nodes (n0)")
                && text.contains("n1: unreachable")
                && text.contains("n2: unreachable"),
            "{text}"
        );
        cluster.heal();
        put_file(&cluster.client(0), &bytes).await.unwrap();
    });
}

#[test]
fn write_retries_briefly_unreachable_nodes() {
    run(async {
        let cluster = Cluster::of(3).await;
        cluster.set_placement(1, THREE, None).await;
        cluster.isolate(0);
        let client = cluster.client(0);
        let bytes = test_bytes(1, 100_000);
        let reconnect = async {
            tokio::time::sleep(Duration::from_secs(2)).await;
            cluster.heal();
        };
        let (stored, ()) = tokio::join!(put_file(&client, &bytes), reconnect);
        stored.unwrap();
    });
}

#[test]
fn unresponsive_node_delays_only_its_own_copy() {
    run(async {
        let cluster = Cluster::of(3).await;
        cluster.set_placement(1, THREE, None).await;
        let hours = Duration::from_secs(36_000);
        cluster.network.delays.borrow_mut().insert(name(2), hours);
        let start_time = Instant::now();
        put_file(&cluster.client(0), &test_bytes(1, 100_000))
            .await
            .unwrap();
        assert!(
            start_time.elapsed() < Duration::from_secs(1),
            "{:?}",
            start_time.elapsed()
        );
        cluster.network.delays.borrow_mut().insert(name(1), hours);
        let refused = put_file(&cluster.client(0), &test_bytes(2, 100_000)).await;
        std::assert_matches!(refused, Err(BlockError::TooFewCopies(_)));
        assert!(start_time.elapsed() < REPLICATE_TIMEOUT * 2);
    });
}

#[test]
fn copy_in_transfer_is_not_sent_again() {
    run(async {
        let cluster = Cluster::of(3).await;
        cluster.set_placement(1, THREE, None).await;
        let seconds = Duration::from_secs(5);
        cluster.network.delays.borrow_mut().insert(name(2), seconds);
        let client = cluster.client(0);
        let block = put_file(&client, &test_bytes(1, 100_000)).await.unwrap();
        assert_eq!(cluster.holders(&block), [0, 1]);
        drop(client);
        tokio::time::sleep(Duration::from_millis(1)).await;
        cluster.replication(0).copy_pending().await;
        assert_eq!(cluster.holders(&block), [0, 1, 2]);
        assert_eq!(cluster.replication(0).pending_count(), 0);
        assert_eq!(cluster.network.puts.get(), 2);
    });
}

#[test]
fn tombstone_refuses_repairs_but_not_writes() {
    run(async {
        let cluster = Cluster::of(3).await;
        cluster.set_placement(1, THREE, None).await;
        let bytes = test_bytes(1, 100_000);
        let block = put_file(&cluster.client(0), &bytes).await.unwrap();
        tokio::time::sleep(Duration::from_secs(1)).await;
        let peer = cluster.replication(1);
        let removed_as_garbage = || {
            assert!(peer.files.remove(&block.id));
            peer.record_swept(&block.id);
        };
        removed_as_garbage();
        assert_eq!(
            cluster.replication(0).audit().await,
            Ok(1),
            "the repair is refused"
        );
        assert!(!peer.has_block(&block.id).unwrap());
        put_file(&cluster.client(0), &bytes).await.unwrap();
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert!(peer.has_block(&block.id).unwrap(), "a write restores it");
        removed_as_garbage();
        tokio::time::sleep(Duration::from_secs(11 * 60)).await;
        assert_eq!(cluster.replication(0).audit().await, Ok(0));
        assert!(
            peer.has_block(&block.id).unwrap(),
            "a later repair restores it"
        );
    });
}

#[test]
fn tombstone_of_a_referenced_block_is_removed_early() {
    run(async {
        // Repairs are pulled between upgraded nodes, and pushed otherwise.
        for is_upgraded in [true, false] {
            let cluster = Cluster::with_release(3, is_upgraded).await;
            cluster.set_placement(1, THREE, None).await;
            let (client, peer) = (cluster.client(0), cluster.replication(1));
            let used = put_file(&client, &test_bytes(1, 100_000)).await.unwrap();
            let garbage = put_file(&client, &test_bytes(2, 100_000)).await.unwrap();
            cluster.network.deleted.borrow_mut().insert(garbage.id);
            tokio::time::sleep(Duration::from_secs(1)).await;
            tokio::task::spawn_local(peer.clone().run_unreferenced_reviews());
            let is_repaired = async |block| {
                cluster
                    .replication(0)
                    .repair_copy("n1", &block)
                    .await
                    .is_ok()
            };
            for block in [used, garbage] {
                assert!(peer.files.remove(&block.id));
                peer.record_swept(&block.id);
                assert!(!is_repaired(block).await);
            }
            tokio::time::sleep(Duration::from_secs(31)).await;
            assert!(is_repaired(used).await);
            assert!(!is_repaired(garbage).await);
        }
    });
}

#[test]
fn stray_stays_until_all_replicas_have_it() {
    run(async {
        let cluster = Cluster::of(4).await;
        cluster.set_placement(1, THREE, None).await;
        cluster.isolate(2);
        let client = cluster.client(3);
        let block = put_file(&client, &test_bytes(1, 100_000)).await.unwrap();
        assert_eq!(cluster.holders(&block), [0, 1, 3]);
        drop(client);
        tokio::time::sleep(Duration::from_millis(1)).await;
        cluster.replication(3).copy_pending().await;
        cluster.replication(3).remove_strays_beyond(0).await;
        assert_eq!(cluster.holders(&block), [0, 1, 3]);
        cluster.heal();
        cluster.replication(3).copy_pending().await;
        cluster.replication(3).remove_strays_beyond(0).await;
        assert_eq!(cluster.holders(&block), [0, 1, 2]);
    });
}

#[test]
fn write_waits_only_for_a_near_and_prompt_last_copy() {
    run(async {
        let cluster = Cluster::of(3).await;
        cluster.set_placement(1, THREE, None).await;
        let (client, seed) = (cluster.client(0), Cell::new(0));
        // Returns how many milliseconds the write takes, and whether it leaves a marker.
        let write = async |delays_ms: [u64; 2]| {
            let delays = [1, 2]
                .map(name)
                .into_iter()
                .zip(delays_ms.map(Duration::from_millis));
            cluster.network.delays.replace(delays.collect());
            let (start, bytes) = (
                Instant::now(),
                test_bytes(seed.replace(seed.get() + 1), 20_000),
            );
            let block = put_small(&client, &bytes).await.unwrap();
            let result = (
                start.elapsed().as_millis(),
                cluster.replication(0).pending.contains(&block.id),
            );
            tokio::time::sleep(Duration::from_secs(1)).await;
            result
        };
        let measure = |node, ms| {
            let queue = cluster.replication(0).transfer_queue(&name(node));
            queue.add_round_trip(Duration::from_millis(ms));
        };
        measure(2, 30);
        assert_eq!(write([10, 15]).await, (10, true), "distant");
        measure(2, 1);
        assert_eq!(write([10, 15]).await, (15, false));
        assert_eq!(write([10, 500]).await, (20, true));
        assert_eq!(write([10, 500]).await, (10, true), "known to be late");
        assert_eq!(write([10, 15]).await, (10, true), "known to be late");
        assert_eq!(write([10, 15]).await, (15, false));
        assert_eq!(write([100, 500]).await, (125, true));
    });
}

#[test]
fn receiver_finds_damage_of_a_block_sent_in_parts() {
    run(async {
        let cluster = Cluster::of(3).await;
        cluster.set_placement(1, THREE, None).await;
        cluster.isolate(2);
        let block = put_file(&cluster.client(0), &test_bytes(1, 300_000))
            .await
            .unwrap();
        assert!(cluster.damage(0, &block, 200_000));
        cluster.heal();
        let sender = cluster.replication(0);
        let sent = sender.send(&name(2), &block, Lane::Medium).await;
        assert_eq!(sent, Err(PeerError::Refused(BlockError::Damaged)));
        assert!(sender.shared.is_damaged(&block.id));
        assert_eq!(cluster.holders(&block), [1]);
    });
}
