//! Tests of damage on one node while others have intact copies: readers get the right bytes, and
//! the node's copy is repaired.

use super::*;
use crate::check::Unthrottled;
use crate::pack_format::{HEAD_PAGES, HEADER_BYTES, PAGE_BYTES};
use crate::tests::{DAMAGES, only_file};
use std::os::unix::fs::MetadataExt;

#[test]
fn damage_after_first_read_is_repaired_by_next_read() {
    for (damage, apply_damage) in DAMAGES {
        run(async {
            let mut cluster = Cluster::of(3).await;
            cluster.set_placement(1, THREE, None).await;
            let bytes = test_bytes(1, 100_000);
            let block = put_file(&cluster.client(0), &bytes).await.unwrap();
            tokio::time::sleep(Duration::from_secs(1)).await;
            let client = cluster.client(1);
            assert_eq!(get(&client, block).await.unwrap(), bytes);
            apply_damage(&cluster.file(1, &block));
            assert_eq!(get(&client, block).await.unwrap(), bytes, "{damage}");
            cluster.isolate(1);
            assert_eq!(
                get(&client, block).await.unwrap(),
                bytes,
                "{damage}, without other nodes"
            );
            assert_eq!(usage(&client).await.damaged, 0, "{damage}");
            // After a removal and a restart, the block does not count as lost.
            assert!(cluster.replication(1).files.remove(&block.id));
            cluster.crash(1).await;
            cluster.start(1).await;
            assert_eq!(usage(&cluster.client(1)).await.damaged, 0, "{damage}");
        });
    }
}

#[test]
fn block_behind_a_busy_line_is_not_missing() {
    run(async {
        let cluster = Cluster::of(2).await;
        cluster.set_placement(1, &[&[0]], None).await;
        let bytes = test_bytes(1, 100_000);
        let block = put_file(&cluster.client(0), &bytes).await.unwrap();
        // The number of missing blocks, and the seconds that the search takes.
        let search = async |delay_s| {
            let (delay, start) = (Duration::from_secs(delay_s), Instant::now());
            cluster.network.delays.borrow_mut().insert(name(0), delay);
            let missing = cluster.replication(1).find_missing(vec![block]).await;
            (missing.unwrap().len(), start.elapsed().as_secs())
        };
        assert_eq!(search(3).await, (0, 3));
        assert_eq!(search(600).await, (1, 10));
        assert_eq!(search(600).await, (1, 0), "a hung node delays one search");
    });
}

#[test]
fn unreadable_block_is_repaired_when_a_reader_reports_it() {
    run(async {
        let cluster = Cluster::of(3).await;
        cluster.set_placement(1, THREE, None).await;
        let bytes = test_bytes(1, 100_000);
        let block = put_file(&cluster.client(0), &bytes).await.unwrap();
        tokio::time::sleep(Duration::from_secs(1)).await;
        let (client, file) = (cluster.client(1), cluster.file(1, &block));
        assert_eq!(get(&client, block).await.unwrap(), bytes);
        let bad = file.metadata().unwrap().ino();
        cluster
            .replication(1)
            .files
            .disk
            .0
            .unreadable_inode
            .set(bad);
        // Only the reader notices, because reading its descriptor fails half-way.
        let (next, recheck) = (None, true);
        crate::tests::call(
            &client,
            BlockCall::Open {
                block,
                next,
                recheck,
            },
        )
        .await
        .unwrap();
        assert_ne!(file.metadata().unwrap().ino(), bad);
        cluster.isolate(1);
        assert_eq!(get(&client, block).await.unwrap(), bytes);
        assert_eq!(usage(&client).await.damaged, 0);
    });
}

#[test]
fn audit_returns_to_a_pack_that_it_could_not_read() {
    run(async {
        let cluster = Cluster::of(3).await;
        let bytes = test_bytes(1, 9_000);
        let block = put_small(&cluster.client(0), &bytes).await.unwrap();
        cluster.set_placement(1, THREE, None).await;
        let replication = cluster.replication(0);
        let pack = only_file(cluster.directories[0].path(), "packs");
        let unreadable = &replication.files.disk.0.unreadable_inode;
        unreadable.set(pack.metadata().unwrap().ino());
        replication.audit().await.unwrap();
        unreadable.set(0);
        assert_eq!(replication.audit().await, Ok(0));
        assert_eq!(cluster.blocks(1), [block.id].into());
    });
}

#[test]
fn damage_found_by_a_peer_is_repaired_in_background() {
    run(async {
        let cluster = Cluster::of(4).await;
        cluster.set_placement(1, THREE, None).await;
        let bytes = test_bytes(1, 100_000);
        let block = put_file(&cluster.client(0), &bytes).await.unwrap();
        tokio::time::sleep(Duration::from_secs(1)).await;
        for node in 0..3 {
            assert_eq!(get(&cluster.client(node), block).await.unwrap(), bytes);
            tokio::task::spawn_local(cluster.replication(node).run_repairs());
        }
        let is_intact = |node: usize| {
            let file = std::fs::read(cluster.file(node, &block));
            file.is_ok_and(|file| file.starts_with(&bytes))
        };
        // The gateway asks all three nodes one after another, and keeps no damaged copy.
        flip_bit(&cluster.file(0, &block), 50_000);
        flip_bit(&cluster.file(1, &block), 60_000);
        assert_eq!(get(&cluster.client(3), block).await.unwrap(), bytes);
        tokio::time::sleep(Duration::from_secs(1)).await;
        let found_damage = |node: usize| {
            cluster
                .replication(node)
                .shared
                .damage
                .borrow()
                .total_found()
                > 0
        };
        for node in (0..2).filter(|node| found_damage(*node)) {
            assert!(is_intact(node), "n{node}");
        }
        // This call compares only ids, but notices that the file has changed.
        flip_bit(&cluster.file(2, &block), 70_000);
        let (peer, blocks) = (cluster.replication(2), vec![block.id]);
        let response = peer.answer_peer("n0", CopyCall::Lacking { blocks }).await;
        let Ok(CopyAnswer::Lacking { blocks, .. }) = response else {
            panic!("no answer");
        };
        assert_eq!(blocks, [block.id], "no node may rely on it");
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert!(is_intact(2));
        assert!(cluster.replication(2).has_block(&block.id).unwrap());
    });
}

#[test]
fn read_of_a_block_damaged_everywhere_fails_at_once() {
    run(async {
        let cluster = Cluster::of(3).await;
        cluster.set_placement(1, THREE, None).await;
        let bytes = test_bytes(1, 100_000);
        let block = put_file(&cluster.client(0), &bytes).await.unwrap();
        tokio::time::sleep(Duration::from_secs(1)).await;
        for node in 0..3 {
            flip_bit(&cluster.file(node, &block), 50_000);
        }
        let client = cluster.client(1);
        for _ in 0..2 {
            assert_eq!(get(&client, block).await, Err(BlockError::Damaged));
        }
        assert_eq!(usage(&client).await.damaged, 1);
        cluster.cut(1, 2);
        let result = get(&client, block).await;
        std::assert_matches!(result, Err(BlockError::TooFewCopies(_)));
    });
}

#[test]
fn lost_file_is_not_counted_until_restored() {
    run(async {
        let cluster = Cluster::of(3).await;
        cluster.set_placement(1, THREE, None).await;
        let block = put_file(&cluster.client(0), &test_bytes(1, 100_000))
            .await
            .unwrap();
        tokio::time::sleep(Duration::from_secs(1)).await;
        let store = |node: usize| cluster.nodes[node].as_ref().unwrap().store.clone();
        for node in 0..3 {
            for partition in 0..=u8::MAX {
                store(node).files.count_partition(partition).unwrap();
            }
            tokio::task::spawn_local(crate::files::recount::recount(store(node).files.clone()));
        }
        let counted = |node: usize| {
            let tallies = store(node).replication.inventory().tallies;
            tallies.iter().map(|one| one.blocks).sum::<u64>()
        };
        let (lost, missed) = (1, 2);
        std::fs::remove_file(cluster.file(lost, &block)).unwrap();
        tokio::time::sleep(Duration::from_secs(10 * 60)).await;
        assert_eq!((counted(0), counted(lost), counted(missed)), (1, 0, 1));
        // A read restores the block, and it counts once.
        std::fs::remove_file(cluster.file(missed, &block)).unwrap();
        for node in [lost, missed] {
            get(&cluster.client(node), block).await.unwrap();
            tokio::time::sleep(Duration::from_secs(1)).await;
            assert_eq!(counted(node), 1, "n{node}");
        }
    });
}

#[test]
fn damaged_record_of_a_standalone_node_is_not_counted() {
    for is_found_before_count in [false, true] {
        run(async {
            let cluster = Cluster::of(2).await;
            let (client, first) = (cluster.client(0), cluster.replication(0));
            let block = put_small(&client, &test_bytes(1, 9_000)).await.unwrap();
            let record = HEAD_PAGES as usize * PAGE_BYTES + HEADER_BYTES;
            let pack = only_file(cluster.directories[0].path(), "packs");
            flip_bit(&pack, record as u64 + 5);
            if is_found_before_count {
                assert_eq!(get(&client, block).await, Err(BlockError::Damaged));
            }
            cluster.set_placement(1, &[&[0, 1]], None).await;
            for node in 0..2 {
                let files = &cluster.replication(node).files;
                for partition in 0..=u8::MAX {
                    files.count_partition(partition).unwrap();
                }
            }
            first.clone().count_packed_records().await;
            let tally = |node: usize| {
                let tallies = cluster.replication(node).inventory().tallies;
                tallies[usize::from(block.id.partition())]
            };
            assert_eq!(tally(0).blocks, u64::from(!is_found_before_count));
            first.audit().await.unwrap();
            assert_eq!(tally(0), tally(1));
            // After the deletion of its object, it is not subtracted again.
            first.record_unreferenced(&[block], &BTreeSet::from([block.id]));
            assert_eq!(tally(0), tally(1));
        });
    }
}

#[test]
fn damaged_block_of_an_interrupted_upload_is_forgotten() {
    run(async {
        let mut cluster = Cluster::of(3).await;
        cluster.set_placement(1, THREE, None).await;
        cluster.isolate(2);
        let client = cluster.client(0);
        let block = put_file(&client, &test_bytes(1, 100_000)).await.unwrap();
        drop(client);
        for node in 0..2 {
            flip_bit(&cluster.file(node, &block), 50_000);
            let store = cluster.replication(node);
            assert!(store.files.check(&block.id, &Unthrottled).await.is_err());
            tokio::task::spawn_local(store.run_repairs());
        }
        tokio::time::sleep(Duration::from_secs(100)).await;
        assert_eq!(
            usage(&cluster.client(0)).await.damaged,
            1,
            "it may be needed"
        );
        cluster.network.deleted.borrow_mut().insert(block.id);
        tokio::time::sleep(Duration::from_secs(100)).await;
        assert_eq!(usage(&cluster.client(0)).await.damaged, 0);
        cluster.crash(0).await;
        cluster.start(0).await;
        assert_eq!(usage(&cluster.client(0)).await.damaged, 0);
    });
}

#[test]
fn block_cleared_as_torn_is_unreadable_while_its_other_copy_is_offline() {
    for is_referenced in [true, false] {
        run(async {
            let mut cluster = Cluster::of(3).await;
            cluster.set_placement(1, THREE, None).await;
            cluster.isolate(2);
            let bytes = test_bytes(1, 9_000);
            let block = put_small(&cluster.client(0), &bytes).await.unwrap();
            if !is_referenced {
                cluster.network.deleted.borrow_mut().insert(block.id);
            }
            assert!(cluster.damage(1, &block, 5_000));
            cluster.crash(0).await;
            cluster.crash(1).await;
            cluster.heal();
            cluster.start(1).await;
            let store = cluster.replication(1);
            store.check_torn_blocks().await;
            let expected = Vec::from_iter(is_referenced.then_some(block));
            assert_eq!(store.list_unreadable().await, expected);
            assert_eq!(usage(&cluster.client(1)).await.damaged, 0);
            cluster.start(0).await;
            assert_eq!(store.list_unreadable().await, []);
        });
    }
}

#[test]
fn record_of_a_standalone_node_is_readable_again_when_that_node_returns() {
    for is_intact in [true, false] {
        run(async {
            let cluster = Cluster::of(2).await;
            let bytes = test_bytes(1, 9_000);
            let block = put_small(&cluster.client(0), &bytes).await.unwrap();
            cluster.set_placement(1, &[&[0]], None).await;
            cluster.isolate(0);
            assert!(get(&cluster.client(1), block).await.is_err());
            let reader = cluster.replication(1);
            assert_eq!(reader.list_unreadable().await, [block]);
            if !is_intact {
                let record = HEAD_PAGES as usize * PAGE_BYTES + HEADER_BYTES;
                let pack = only_file(cluster.directories[0].path(), "packs");
                flip_bit(&pack, record as u64 + 5);
            }
            cluster.heal();
            let expected = Vec::from_iter((!is_intact).then_some(block));
            assert_eq!(reader.list_unreadable().await, expected);
        });
    }
}

#[test]
fn lost_records_are_retried_in_rotation_at_a_bounded_cost() {
    run(async {
        let cluster = Cluster::of(2).await;
        let (writer, reader) = (cluster.client(0), cluster.replication(1));
        let mut intact = Vec::new();
        for number in 0..3 {
            intact.push(
                put_small(&writer, &test_bytes(number, 9_000))
                    .await
                    .unwrap(),
            );
        }
        cluster.set_placement(1, &[&[0]], None).await;
        for number in 0..=u8::MAX {
            let id = BlockId([number; 32]);
            reader.record_unreadable(&BlockRef { id, ..intact[0] });
        }
        let before = cluster.network.gets.get();
        assert_eq!(reader.list_unreadable().await.len(), 256);
        assert_eq!(cluster.network.gets.get() - before, 64);
        for block in &intact {
            reader.record_unreadable(block);
        }
        for _ in 0..4 {
            reader.list_unreadable().await;
        }
        assert_eq!(reader.list_unreadable().await.len(), 256);
    });
}
