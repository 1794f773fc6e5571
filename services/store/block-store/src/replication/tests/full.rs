//! Tests of a node with a full disk: it serves the blocks of other nodes without keeping them. Its
//! disk is a small file system, which only root can mount.

use super::*;
use crate::tests::full::SmallDisk;
use crate::tests::{call, condemn, create, delete, open_call, unpin};
use protocol::block::BlockAnswer;
use std::os::fd::OwnedFd;

const MIB: u64 = 1 << 20;
/// An eighth of the disk is reserved, and half of the reserve is for metadata alone.
const DISK_BYTES: u64 = 32 * MIB;
/// Free space while part of the reserve is in use: one MiB more than metadata's half.
const LEFT_BYTES: u64 = 3 * MIB;

/// A cluster whose last node has a small disk; `None` if that cannot be mounted.
async fn cluster_with_a_small_disk(nodes: usize) -> Option<(Cluster, SmallDisk)> {
    let mut cluster = Cluster::of(nodes).await;
    let last = nodes - 1;
    cluster.crash(last).await;
    let disk = SmallDisk::mount(cluster.directories[last].path(), DISK_BYTES)?;
    cluster.start(last).await;
    cluster.set_placement(1, THREE, None).await;
    Some((cluster, disk))
}

/// Opens a block for reading, and announces `next` as the following one.
async fn open(
    client: &Client<Blocks>,
    block: BlockRef,
    next: Option<BlockRef>,
) -> Result<OwnedFd, BlockError> {
    match call(
        client,
        BlockCall::Open {
            block,
            next,
            recheck: false,
        },
    )
    .await?
    {
        (BlockAnswer::File { length }, mut files) if length == block.length => {
            Ok(files.pop().unwrap())
        }
        other => panic!("{other:?}"),
    }
}

/// Retries the pending copies of all nodes once, and counts the remaining ones.
async fn owed_after_a_round(cluster: &Cluster) -> u64 {
    let mut owed = 0;
    for node in 0..cluster.nodes.len() {
        cluster.replication(node).copy_pending().await;
        owed += cluster.replication(node).pending_count();
    }
    owed
}

fn read(file: &OwnedFd, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    assert_eq!(rustix::io::pread(file, &mut bytes[..], 0), Ok(length));
    bytes
}

#[test]
fn full_disk_serves_remote_blocks_without_keeping_them() {
    run(async {
        let Some((cluster, disk)) = cluster_with_a_small_disk(4).await else {
            return;
        };
        let bytes = test_bytes(1, 700_000);
        let block = put_file(&cluster.client(1), &bytes).await.unwrap();
        let next = put_file(&cluster.client(1), &test_bytes(2, 90_000)).await;
        let next = next.unwrap();
        disk.fill_up_to(LEFT_BYTES);
        let client = cluster.client(3);
        let (one, other) = tokio::join!(
            open(&client, block, Some(next)),
            open(&client, block, Some(next))
        );
        let (one, other) = (one.unwrap(), other.unwrap());
        assert_eq!(
            cluster.network.gets.get(),
            1,
            "concurrent reads share one fetch, and a full disk prefetches nothing"
        );
        assert_eq!(read(&one, bytes.len()), bytes);
        assert_eq!(read(&other, bytes.len()), bytes);
        rustix::fs::seek(&one, rustix::fs::SeekFrom::Start(9)).unwrap();
        assert_eq!(rustix::fs::tell(&other), Ok(0), "each has its own offset");
        assert!(rustix::io::pwrite(&one, b"x", 0).is_err(), "read-only");
        // The block does not count as being on this node.
        assert_eq!(cluster.holders(&block), [0, 1, 2]);
        assert!(!cluster.replication(3).has_block(&block.id).unwrap());
        assert_eq!(usage(&client).await.files, 0);
        assert!(
            cluster
                .replication(3)
                .condemn_strays_beyond(0, cluster.replication(3).session)
                .is_empty()
        );
        let writing = cluster.directories[3].path().join("writing");
        assert_eq!(files_below(&writing), Vec::<PathBuf>::new());
        // The space is free once the last reader has closed its descriptor.
        drop(one);
        assert!(disk.free_bytes() < LEFT_BYTES - 600_000);
        drop(other);
        assert!(disk.free_bytes() > LEFT_BYTES - 100_000);
        disk.empty();
        assert_eq!(get(&client, block).await.unwrap(), bytes);
        assert_eq!(cluster.holders(&block), [0, 1, 2, 3]);
    });
}

#[test]
fn uploads_through_a_full_node_are_stored_on_the_others() {
    // With three nodes, the full one is a replica.
    for (nodes, holders) in [(3, &[0, 1][..]), (4, &[0, 1, 2])] {
        run(async {
            let Some((cluster, disk)) = cluster_with_a_small_disk(nodes).await else {
                return;
            };
            disk.fill_up_to(0);
            let (client, bytes) = (cluster.client(nodes - 1), test_bytes(1, 20_000));
            let small = put_small(&client, &bytes).await.unwrap();
            assert_eq!(get(&client, small).await.unwrap(), bytes);
            // Too much for the files in memory, but not for the emptied disk.
            let bodies = Vec::from_iter((2..8).map(|seed| test_bytes(seed, 4 << 20)));
            let puts = bodies.iter().map(|body| put_file(&client, body));
            let large = futures_util::future::try_join_all(puts).await.unwrap();
            tokio::time::sleep(Duration::from_secs(20)).await;
            for (block, body) in large.iter().zip(&bodies) {
                assert_eq!(cluster.holders(block), holders);
                assert!(get(&cluster.client(0), *block).await.unwrap() == *body);
            }
            assert_eq!(
                owed_after_a_round(&cluster).await,
                7 * (3 - holders.len() as u64)
            );
            disk.empty();
            assert_eq!(owed_after_a_round(&cluster).await, 0);
            assert!(
                large
                    .iter()
                    .all(|block| cluster.holders(block) == [0, 1, 2])
            );
        });
    }
}

#[test]
fn delegate_owes_the_copies_of_an_unfinished_upload() {
    run(async {
        let Some((cluster, disk)) = cluster_with_a_small_disk(3).await else {
            return;
        };
        disk.fill_up_to(0);
        let client = cluster.client(2);
        let kept = put_file(&client, &test_bytes(1, 90_000)).await.unwrap();
        let aborted = put_file(&client, &test_bytes(2, 90_000)).await.unwrap();
        let unreferenced = &cluster.network.deleted;
        unreferenced.borrow_mut().extend([kept.id, aborted.id]);
        tokio::time::sleep(Duration::from_secs(120)).await;
        assert_eq!(owed_after_a_round(&cluster).await, 2);
        unreferenced.borrow_mut().remove(&kept.id);
        unpin(&client, &[kept, aborted]).await;
        assert_eq!(owed_after_a_round(&cluster).await, 1);
        disk.empty();
        assert_eq!(owed_after_a_round(&cluster).await, 0);
        assert_eq!(cluster.holders(&kept), [0, 1, 2]);
        assert_eq!(cluster.holders(&aborted), [0, 1]);
    });
}

#[test]
fn full_node_refuses_uploads_that_the_others_cannot_store() {
    run(async {
        let Some((mut cluster, disk)) = cluster_with_a_small_disk(3).await else {
            return;
        };
        disk.fill_up_to(LEFT_BYTES);
        let (client, bytes) = (cluster.client(2), test_bytes(1, 700_000));
        cluster.crash(0).await;
        let refused = put_file(&client, &bytes).await;
        assert!(
            matches!(refused, Err(BlockError::TooFewCopies(_))),
            "{refused:?}"
        );
        cluster.set_placement(2, &[&[1, 2]], None).await;
        assert_eq!(put_file(&client, &bytes).await, Err(BlockError::Full));
        cluster.replication(2).all_run_0_4.set(false);
        assert_eq!(create(&client, 700_000).await.err(), Some(BlockError::Full));
    });
}

#[test]
fn transient_blocks_leave_half_of_the_reserve() {
    run(async {
        let Some((cluster, disk)) = cluster_with_a_small_disk(4).await else {
            return;
        };
        let mut blocks = Vec::new();
        for seed in 0..6 {
            let bytes = test_bytes(seed, 400_000);
            blocks.push(put_file(&cluster.client(1), &bytes).await.unwrap());
        }
        disk.fill_up_to(LEFT_BYTES);
        let client = cluster.client(3);
        // All at once: no reader closes its file in time for the others.
        let opens = blocks.iter().map(|block| call(&client, open_call(*block)));
        let opened = futures_util::future::try_join_all(opens).await.unwrap();
        let in_memory = opened.iter().filter(|(_, files)| files.len() == 2);
        assert_eq!(in_memory.count(), 4);
        assert!(
            disk.free_bytes() >= DISK_BYTES / 16,
            "{}",
            disk.free_bytes()
        );
        assert_eq!(cluster.network.gets.get(), 6, "each block was fetched once");
        drop(opened);
        // One after another: a read that waits for space continues when another reader has
        // finished.
        let reads = blocks.iter().enumerate().map(|(seed, block)| {
            let client = &client;
            async move {
                let file = open(client, *block, None).await.unwrap();
                tokio::time::sleep(Duration::from_secs(2)).await;
                assert_eq!(read(&file, 400_000), test_bytes(seed as u64, 400_000));
            }
        });
        futures_util::future::join_all(reads).await;
        // If other files use the space, the read does not wait, because no reader can free any.
        tokio::time::sleep(Duration::from_secs(60)).await;
        disk.empty();
        disk.fill_up_to(DISK_BYTES / 16 + 100_000);
        let start_time = Instant::now();
        assert_eq!(get(&client, blocks[0]).await, Ok(test_bytes(0, 400_000)));
        assert!(start_time.elapsed() < Duration::from_secs(1));
    });
}

#[test]
fn reads_without_temporary_space_use_bounded_memory() {
    run(async {
        let Some((cluster, disk)) = cluster_with_a_small_disk(4).await else {
            return;
        };
        let bytes = test_bytes(1, 4 << 20);
        let block = put_file(&cluster.client(1), &bytes).await.unwrap();
        disk.fill_up_to(0);
        let (client, mut readers) = (cluster.client(3), Vec::new());
        for _ in 0..8 {
            readers.push(call(&client, open_call(block)).await.unwrap().1);
        }
        let gets = cluster.network.gets.get();
        assert_eq!(get(&client, block).await.err(), Some(BlockError::Full));
        assert_eq!(cluster.network.gets.get(), gets, "nothing was fetched");
        // One reader closes its pipe, but keeps its file.
        let file = readers.pop().unwrap().pop().unwrap();
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert!(get(&client, block).await.unwrap() == bytes);
        assert_eq!(rustix::fs::fstat(&file).unwrap().st_size, 0);
        assert_eq!(rustix::fs::tell(&readers[0][1]), Ok(0));
        assert!(read(&readers[0][1], bytes.len()) == bytes);
    });
}

#[test]
fn sweeps_keep_the_blocks_that_a_full_node_pins() {
    run(async {
        let Some((cluster, disk)) = cluster_with_a_small_disk(4).await else {
            return;
        };
        disk.fill_up_to(0);
        let client = cluster.client(3);
        let small = put_small(&client, &test_bytes(1, 9_000)).await.unwrap();
        let large = put_file(&client, &test_bytes(2, 90_000)).await.unwrap();
        let sweep = async |node, expected: &[BlockRef]| {
            let metadata = cluster.client(node);
            assert_eq!(condemn(&metadata, &[small, large]).await, expected);
            assert_eq!(delete(&metadata, &[small, large]).await, expected);
        };
        tokio::time::sleep(Duration::from_secs(600)).await;
        for node in 0..3 {
            sweep(node, &[]).await;
        }
        unpin(&client, &[small]).await;
        sweep(0, &[small]).await;
        cluster.isolate(3);
        sweep(0, &[large]).await;
    });
}

#[test]
fn full_node_waits_for_a_delegate_on_a_slow_line() {
    run(async {
        let Some((cluster, disk)) = cluster_with_a_small_disk(4).await else {
            return;
        };
        disk.fill_up_to(0);
        cluster.slow_down(300).await;
        cluster.network.uplinks.borrow_mut().remove("n3");
        let (bytes, start) = (test_bytes(1, 4 << 20), Instant::now());
        put_file(&cluster.client(3), &bytes).await.unwrap();
        assert!(start.elapsed() > Duration::from_secs(100));
        let sent = (0..3).map(|node| cluster.network.transmitted("n3", &name(node)));
        assert_eq!(sent.sum::<u64>(), 4 * MIB, "one delegate got the block");
    });
}

#[test]
fn damaged_block_on_a_full_disk_is_repaired_later() {
    run(async {
        let Some((cluster, disk)) = cluster_with_a_small_disk(3).await else {
            return;
        };
        let bytes = test_bytes(1, 300_000);
        let block = put_file(&cluster.client(0), &bytes).await.unwrap();
        tokio::time::sleep(Duration::from_secs(1)).await;
        disk.fill_up_to(LEFT_BYTES);
        flip_bit(&cluster.file(2, &block), 50_000);
        let client = cluster.client(2);
        for _ in 0..2 {
            assert_eq!(get(&client, block).await.unwrap(), bytes);
            assert_eq!(cluster.holders(&block), [0, 1]);
        }
        cluster.replication(2).repair(&block.id).await;
        assert_eq!(cluster.holders(&block), [0, 1]);
        disk.empty();
        cluster.replication(2).repair(&block.id).await;
        assert_eq!(cluster.holders(&block), [0, 1, 2]);
        cluster.isolate(2);
        assert_eq!(get(&client, block).await.unwrap(), bytes);
    });
}

#[test]
fn move_ends_although_a_full_replica_lacks_blocks() {
    run(async {
        let Some((cluster, disk)) = cluster_with_a_small_disk(4).await else {
            return;
        };
        let current: &[&[u8]] = &[&[0, 1, 3]];
        cluster.set_placement(2, current, None).await;
        disk.fill_up_to(LEFT_BYTES);
        let bytes = test_bytes(1, 70_000);
        let block = put_file(&cluster.client(0), &bytes).await.unwrap();
        let audits = tokio::task::spawn_local(cluster.replication(0).run_audits());
        // The first move would leave no majority with the block.
        let moves: [(u64, &[u8], u64); 3] = [(3, &[1, 3], 0), (4, &[0, 2, 3], 4), (5, &[2], 5)];
        for (version, next, settled) in moves {
            cluster.set_placement(version, current, Some(&[next])).await;
            tokio::time::sleep(Duration::from_secs(300)).await;
            assert_eq!(cluster.replication(0).settled_version(), settled);
        }
        assert_eq!(cluster.holders(&block), [0, 1, 2]);
        audits.abort();
    });
}

#[test]
fn refusal_of_one_full_node_does_not_hide_another() {
    run(async {
        let cluster = Cluster::of(3).await;
        let (replication, start) = (cluster.replication(0), tokio::time::Instant::now());
        replication.record_full("n1");
        tokio::time::sleep(Duration::from_secs(1)).await;
        replication.record_full("n2");
        assert!(replication.was_full_since("n1", start));
        assert!(!replication.was_full_since("n1", tokio::time::Instant::now()));
    });
}

#[test]
fn reserve_stops_uploads_then_repairs_but_not_volumes() {
    const OTHER: HashKey = HashKey([7; 32]);
    // The keys of volumes, the MiB beyond metadata's reserve; whether a write and a repair fit.
    // The volumes' reserve is 3.2 MiB.
    let cases: [(&[HashKey], _, _, _); 5] = [
        (&[], 1, true, true),
        (&[OTHER], 4, true, true),
        (&[OTHER], 3, false, true),
        (&[OTHER], 1, false, false),
        (&[OTHER, crate::tests::KEY], 1, true, true),
    ];
    for (keys, free_mib, takes_write, takes_repair) in cases {
        run(async {
            let Some((cluster, disk)) = cluster_with_a_small_disk(3).await else {
                return;
            };
            disk.fill_up_to(DISK_BYTES / 8 + free_mib * MIB);
            let (client, keys) = (cluster.client(2), keys.to_vec());
            call(&client, BlockCall::ReserveForVolumes { keys })
                .await
                .unwrap();
            let bytes = test_bytes(1, 200_000);
            let block = put_file(&cluster.client(0), &bytes).await.unwrap();
            tokio::time::sleep(Duration::from_secs(1)).await;
            assert_eq!(cluster.holders(&block).contains(&2), takes_write);

            cluster.replication(2).files.remove(&block.id);
            cluster.network.message_bytes.set(0);
            let repaired = cluster.replication(0).repair_copy("n2", &block).await;
            assert_eq!(repaired.is_ok(), takes_repair);
            assert_eq!(cluster.network.message_bytes.get() > 1_000, takes_repair);

            assert_eq!(get(&client, block).await.unwrap(), bytes);
            assert_eq!(cluster.holders(&block).contains(&2), takes_repair);
        });
    }
}
