//! Tests of reads from other nodes.

use super::*;
use protocol::block::BlockAnswer;

#[test]
fn any_node_reads_a_remote_block_and_caches_it() {
    run(async {
        let cluster = Cluster::of(4).await;
        cluster.set_placement(1, THREE, None).await;
        let bytes = test_bytes(1, 3_000_000);
        let block = put_file(&cluster.client(1), &bytes).await.unwrap();
        let client = cluster.client(3);
        let both = tokio::join!(get(&client, block), get(&client, block));
        assert_eq!(both, (Ok(bytes.clone()), Ok(bytes.clone())));
        assert_eq!(get(&client, block).await.unwrap(), bytes);
        assert_eq!(
            cluster.network.gets.get(),
            1,
            "concurrent reads share one fetch"
        );
        assert_eq!(cluster.holders(&block), [0, 1, 2, 3]);
        cluster.replication(3).remove_strays_beyond(0).await;
        assert_eq!(cluster.holders(&block), [0, 1, 2]);
        assert_eq!(get(&client, block).await.unwrap(), bytes);
    });
}

#[test]
fn part_is_read_without_the_rest_of_its_block() {
    run(async {
        let cluster = Cluster::of(4).await;
        cluster.set_placement(1, THREE, None).await;
        let bytes = test_bytes(1, 250_000);
        let block = put_file(&cluster.client(1), &bytes).await.unwrap();
        tokio::time::sleep(Duration::from_secs(1)).await;
        let read = async |node, length, is_local| {
            let call = BlockCall::ReadPart {
                block,
                offset: 70_000,
                length,
                is_local,
            };
            match cluster.client(node).call(&call, &[]).await.unwrap().0? {
                BlockAnswer::Bytes(bytes) => Ok(bytes),
                other => panic!("{other:?}"),
            }
        };
        assert_eq!(read(1, 9, true).await.unwrap(), bytes[70_000..][..9]);
        assert_eq!(read(3, 9, false).await.unwrap(), bytes[70_000..][..9]);
        assert_eq!(read(3, 9, true).await, Err(BlockError::NoSuchBlock));
        std::assert_matches!(read(1, 100_000, true).await, Err(BlockError::Refused(_)));
        // The reader does not know yet that this node has lost power.
        for silent in 0..3 {
            let delays = [(name(silent), Duration::from_secs(50))];
            cluster.network.delays.replace(delays.into());
            assert_eq!(read(3, 9, false).await.unwrap(), bytes[70_000..][..9]);
        }
        assert_eq!(cluster.holders(&block), [0, 1, 2]);
    });
}

#[test]
fn announced_next_block_is_prefetched() {
    run(async {
        let cluster = Cluster::of(4).await;
        cluster.set_placement(1, THREE, None).await;
        let mut blocks = Vec::new();
        for seed in 1..=3 {
            let block = put_file(&cluster.client(1), &test_bytes(seed, 100_000)).await;
            blocks.push(block.unwrap());
        }
        let [block, next, other] = blocks[..] else {
            panic!("three blocks");
        };
        let client = cluster.client(3);
        let open = async |block, next| {
            let next = Some(next);
            client
                .call(
                    &BlockCall::Open {
                        block,
                        next,
                        recheck: false,
                    },
                    &[],
                )
                .await
        };
        open(block, next).await.unwrap().0.unwrap();
        while cluster.holders(&next) != [0, 1, 2, 3] {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        // A block that is here is not requested, and only the announced block is fetched ahead.
        open(next, block).await.unwrap().0.unwrap();
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(cluster.network.gets.get(), 2);
        assert_eq!(cluster.holders(&other), [0, 1, 2]);
    });
}

#[test]
fn read_skips_slow_nodes() {
    run(async {
        let cluster = Cluster::of(4).await;
        cluster.set_placement(1, THREE, None).await;
        let bytes = test_bytes(1, 100_000);
        let block = put_file(&cluster.client(1), &bytes).await.unwrap();
        tokio::time::sleep(Duration::from_secs(1)).await;
        for slow in [0, 1] {
            let seconds = Duration::from_secs(50);
            cluster
                .network
                .delays
                .borrow_mut()
                .insert(name(slow), seconds);
        }
        let start_time = Instant::now();
        assert_eq!(get(&cluster.client(3), block).await.unwrap(), bytes);
        assert!(
            start_time.elapsed() < Duration::from_secs(7),
            "{:?}",
            start_time.elapsed()
        );
    });
}

#[test]
fn silent_replica_is_asked_last_until_it_answers() {
    run(async {
        let cluster = Cluster::of(4).await;
        cluster.set_placement(1, THREE, None).await;
        let (gateway, id) = (cluster.replication(3), BlockId([7; 32]));
        // A real placement does not list the gateway.
        let without_gateway = placement(3, 2, 3, THREE, None);
        gateway.set_placement(without_gateway).await.unwrap();
        let replicas = gateway.replicas(&id).unwrap();
        let order_with = async |delays_ms: [u64; 3]| {
            let delays = (0..).map(name).zip(delays_ms.map(Duration::from_millis));
            cluster.network.delays.borrow_mut().extend(delays);
            gateway.measure_peers().await;
            gateway.nodes_by_distance(&replicas, &id)
        };
        assert_eq!(order_with([10, 300, 900]).await, [0, 1, 2]);
        assert_eq!(order_with([60_000, 300, 900]).await, [1, 2, 0]);
        assert_eq!(order_with([10, 300, 900]).await, [0, 1, 2]);
    });
}

#[test]
fn read_is_not_hedged_while_data_arrives() {
    run(async {
        for (rate, expected_gets) in [(100_000, 1), (10, 4)] {
            let cluster = Cluster::of(4).await;
            cluster.set_placement(1, THREE, None).await;
            let bytes = test_bytes(1, 100_000);
            let block = put_file(&cluster.client(1), &bytes).await.unwrap();
            tokio::time::sleep(Duration::from_secs(1)).await;
            let network = &cluster.network;
            for slow in 0..3 {
                let seconds = Duration::from_secs(5);
                network.delays.borrow_mut().insert(name(slow), seconds);
                network.rates.borrow_mut().insert(name(slow), rate);
            }
            network.start_time.set(Some(Instant::now()));
            // A long round trip time, so that no other node is asked before the first check.
            cluster
                .replication(3)
                .transfer_queue(&name(0))
                .add_round_trip(Duration::from_secs(1));
            assert_eq!(get(&cluster.client(3), block).await.unwrap(), bytes);
            tokio::time::sleep(Duration::from_secs(20)).await;
            assert_eq!(
                network.gets.get(),
                expected_gets,
                "at {rate} bytes a second"
            );
        }
    });
}

#[test]
fn gateway_reads_from_nearest_replicas_in_turn() {
    run(async {
        let cluster = Cluster::of(4).await;
        let set_delay = |node: usize, ms: u64| {
            let delay = Duration::from_millis(ms);
            cluster
                .network
                .delays
                .borrow_mut()
                .insert(name(node), delay);
        };
        let (nearest, far) = (100, 200);
        for (node, ms) in [(0, far), (1, nearest), (2, nearest + 20)] {
            set_delay(node, ms);
        }
        let gateway = cluster.replication(3);
        assert!(!gateway.measure_peers().await, "there is no other node");
        cluster.set_placement(1, THREE, None).await;
        cluster.isolate(2);
        assert!(!gateway.measure_peers().await, "one node does not answer");
        cluster.heal();
        assert!(gateway.measure_peers().await);
        let known = |node: usize| gateway.transfer_queue(&name(node)).round_trip();
        let known: Vec<_> = (0..3)
            .map(|node| known(node).unwrap().as_millis())
            .collect();
        assert!(
            known[0] >= 200 && known[1] >= 100 && known[2] >= 120,
            "{known:?}"
        );
        assert!(
            known[0] < 210 && known[1] < 110 && known[2] < 130,
            "{known:?}"
        );

        let mut first = BTreeMap::<u8, u32>::new();
        for seed in 0..200 {
            let id = BlockId(*blake3::hash(&[seed]).as_bytes());
            let replicas = gateway.replicas(&id).unwrap();
            let nodes = gateway.nodes_by_distance(&replicas, &id);
            assert_eq!(nodes[2], 0, "the most distant node comes last");
            *first.entry(nodes[0]).or_default() += 1;
        }
        assert!(first[&1] > 50 && first[&2] > 50, "{first:?}");
    });
}

#[test]
fn hedge_delay_grows_with_block_size() {
    run(async {
        // The delay of a busy home connection.
        for (bytes, expected_gets) in [(1 << 16, 2), (BLOCK_BYTES_MAX as usize, 1)] {
            let cluster = Cluster::of(4).await;
            cluster.set_placement(1, THREE, None).await;
            let bytes = test_bytes(1, bytes);
            let block = put_file(&cluster.client(1), &bytes).await.unwrap();
            tokio::time::sleep(Duration::from_secs(1)).await;
            for node in 0..3 {
                let delay = Duration::from_millis(500);
                cluster
                    .network
                    .delays
                    .borrow_mut()
                    .insert(name(node), delay);
            }
            assert_eq!(get(&cluster.client(3), block).await.unwrap(), bytes);
            tokio::time::sleep(Duration::from_secs(5)).await;
            assert_eq!(
                cluster.network.gets.get(),
                expected_gets,
                "{} bytes",
                bytes.len()
            );
        }
    });
}

#[test]
fn missing_block_and_unreachable_node_are_different_errors() {
    run(async {
        let cluster = Cluster::of(3).await;
        cluster.set_placement(1, THREE, None).await;
        let block = block_ref(BlockId([7; 32]), 100);
        let client = cluster.client(0);
        assert_eq!(get(&client, block).await, Err(BlockError::NoSuchBlock));
        cluster.cut(0, 2);
        let message = get(&client, block).await.unwrap_err().to_string();
        assert!(message.contains("n2: unreachable"), "{message}");
    });
}
