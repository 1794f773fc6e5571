//! Tests of restarts after a crash.

use super::*;
use crate::disk::testing::TestDisk;
use crate::pack_format::{HEAD_PAGES, PAGE_BYTES};
use protocol::block::BlockLocation;
use std::os::unix::fs::{FileExt, MetadataExt};

fn page_of(block: BlockRef) -> u64 {
    match block.place {
        BlockLocation::Packed { page, .. } => u64::from(page) * PAGE_BYTES as u64,
        BlockLocation::File => panic!("not packed"),
    }
}

fn allocated_bytes(data: &Path) -> u64 {
    files_below(&data.join("packs"))
        .iter()
        .map(|pack| pack.metadata().unwrap().blocks() * 512)
        .sum()
}

#[test]
fn crash_keeps_exactly_the_acknowledged_blocks() {
    run(async {
        let data = tempfile::tempdir().unwrap();
        let node = Node::start(data.path(), TestDisk::default()).await;
        let client = node.connect();
        let large = test_bytes(1, 150_000);
        let file = put_file(&client, &large).await.unwrap();
        let small = put_small(&client, b"small").await.unwrap();
        let (_, mut half) = create(&client, 1_000).await.unwrap();
        half.write_all(b"half").unwrap();
        node.crash().await;
        // Simulate a temporary file left behind by a power cut.
        std::fs::write(data.path().join("writing/77"), b"left over").unwrap();

        let node = Node::start(data.path(), TestDisk::default()).await;
        let client = node.connect();
        assert_eq!(files_below(&data.path().join("writing")).len(), 0);
        assert_eq!(get(&client, file).await.unwrap(), large);
        assert_eq!(get(&client, small).await.unwrap(), b"small");
    });
}

#[test]
fn restart_continues_in_the_same_pack() {
    run(async {
        let data = tempfile::tempdir().unwrap();
        let mut blocks = Vec::new();
        let mut allocated = Vec::new();
        for seed in 0..5 {
            let node = Node::start(data.path(), TestDisk::default()).await;
            let client = node.connect();
            blocks.push(put_small(&client, &test_bytes(seed, 10_000)).await.unwrap());
            for (seed, block) in blocks.iter().enumerate() {
                let bytes = get(&client, *block).await.unwrap();
                assert_eq!(bytes, test_bytes(seed as u64, 10_000));
            }
            node.crash().await;
            allocated.push(allocated_bytes(data.path()));
        }
        only_file(data.path(), "packs");
        let pages: Vec<u64> = blocks.iter().map(|block| page_of(*block)).collect();
        let expected: Vec<u64> = (0..5).map(|n| (2 + 3 * n) * PAGE_BYTES as u64).collect();
        assert_eq!(pages, expected);
        // A leaked tail would be as large as a pack. The file system's own blocks (ext4 extents)
        // vary.
        let grown = allocated[4].saturating_sub(allocated[0]);
        assert!(grown < 1 << 20, "{allocated:?}");
    });
}

#[test]
fn torn_records_of_the_last_group_are_discarded() {
    // Which records of the last group have a page missing on disk.
    for lost in [
        [true, false, false],
        [false, true, false],
        [false, false, true],
        [true, true, true],
    ] {
        for whole_record in [false, true] {
            run(async {
                let data = tempfile::tempdir().unwrap();
                let disk = TestDisk::default();
                let node = Node::start(data.path(), disk.clone()).await;
                let client = node.connect();
                let kept = put_small(&client, &test_bytes(9, 10_000)).await.unwrap();
                // A group of three: these records wait while a fourth is synced.
                disk.0.hold_syncs.set(true);
                let mut answers = Vec::new();
                for seed in [8, 0, 1, 2] {
                    let client = client.clone();
                    answers.push(tokio::task::spawn_local(async move {
                        put_small(&client, &test_bytes(seed, 10_000)).await.unwrap()
                    }));
                    for _ in 0..20 {
                        tokio::task::yield_now().await;
                    }
                }
                disk.release();
                let mut blocks = Vec::new();
                for answer in answers {
                    blocks.push(answer.await.unwrap());
                }
                let also_kept = blocks.remove(0);
                node.crash().await;
                let path = only_file(data.path(), "packs");
                let pack = File::options().write(true).open(&path).unwrap();
                for (block, lost) in blocks.iter().zip(lost) {
                    if lost {
                        let (page, bytes) = match whole_record {
                            true => (page_of(*block), 3 * PAGE_BYTES),
                            false => (page_of(*block) + PAGE_BYTES as u64, PAGE_BYTES),
                        };
                        pack.write_all_at(&vec![0; bytes], page).unwrap();
                    }
                }

                let node = Node::start(data.path(), TestDisk::default()).await;
                let client = node.connect();
                assert_eq!(get(&client, kept).await.unwrap(), test_bytes(9, 10_000));
                assert_eq!(
                    get(&client, also_kept).await.unwrap(),
                    test_bytes(8, 10_000)
                );
                let mut all = vec![kept, also_kept];
                for (seed, (block, lost)) in blocks.iter().zip(lost).enumerate() {
                    let expected = if lost {
                        Err(BlockError::NoSuchBlock)
                    } else {
                        all.push(*block);
                        Ok(test_bytes(seed as u64, 10_000))
                    };
                    assert_eq!(
                        get(&client, *block).await,
                        expected,
                        "{lost} {whole_record}"
                    );
                }
                assert_eq!(
                    usage(&client).await.damaged,
                    0,
                    "torn records do not count as damaged"
                );
                // A new record follows the last complete one, and never overwrites it.
                let new = put_small(&client, &test_bytes(7, 10_000)).await.unwrap();
                all.push(new);
                let last = all.iter().rev().nth(1).unwrap();
                assert_eq!(page_of(new), page_of(*last) + 3 * PAGE_BYTES as u64);
                for block in &all {
                    get(&client, *block).await.unwrap();
                }
                // The sweep lists exactly the complete records.
                unpin(&client, &[new]).await;
                let next = BlockCall::CondemnNext {
                    after: None,
                    limit: 100,
                };
                let (answer, _) = call(&client, next).await.unwrap();
                let BlockAnswer::Condemned {
                    blocks, next: None, ..
                } = answer
                else {
                    panic!("{answer:?}")
                };
                assert_eq!(blocks, all);
            });
        }
    }
}

#[test]
fn read_error_at_the_start_discards_no_record() {
    // In the header of the last record, and in its block.
    for byte in [0, 5_000] {
        run(async {
            let (data, disk) = (tempfile::tempdir().unwrap(), TestDisk::default());
            let node = Node::start(data.path(), disk.clone()).await;
            let bytes = test_bytes(1, 10_000);
            let block = put_small(&node.connect(), &bytes).await.unwrap();
            node.crash().await;
            let inode = only_file(data.path(), "packs").metadata().unwrap().ino();
            disk.0.unreadable_inode.set(inode);
            disk.0.unreadable_offset.set(Some(page_of(block) + byte));
            let node = Node::start(data.path(), disk.clone()).await;
            disk.0.unreadable_inode.set(0);
            let client = node.connect();
            let next = put_small(&client, b"next").await.unwrap();
            assert_eq!(get(&client, block).await, Ok(bytes));
            assert_eq!(get(&client, next).await.unwrap(), b"next");
        });
    }
}

#[test]
fn start_verifies_records_on_the_disk_and_not_in_the_cache() {
    let bytes_from_disk = || -> Option<u64> {
        let counters = std::fs::read_to_string("/proc/thread-self/io").ok()?;
        let (_, rest) = counters.split_once("read_bytes: ")?;
        rest.lines().next()?.parse().ok()
    };
    run(async {
        let data = tempfile::tempdir().unwrap();
        let node = Node::start(data.path(), TestDisk::default()).await;
        put_small(&node.connect(), &test_bytes(1, 60_000))
            .await
            .unwrap();
        node.crash().await;
        // The pages become clean, as they do after a failed sync.
        let path = only_file(data.path(), "packs");
        let pack = File::open(&path).unwrap();
        pack.sync_all().unwrap();
        rustix::fs::fadvise(&pack, 0, None, rustix::fs::Advice::DontNeed).unwrap();
        let uncached = bytes_from_disk().unwrap_or(0);
        std::fs::read(&path).unwrap();
        let cached = bytes_from_disk().unwrap_or(0);
        if cached < uncached + 60_000 {
            eprintln!("skipped: this file system does not report reads from a disk");
            return;
        }
        let _node = Node::start(data.path(), TestDisk::default()).await;
        assert!(bytes_from_disk().unwrap() >= cached + 30_000);
    });
}

#[test]
fn start_clears_data_after_the_last_record() {
    run(async {
        let data = tempfile::tempdir().unwrap();
        let node = Node::start(data.path(), TestDisk::default()).await;
        let client = node.connect();
        let block = put_small(&client, b"small").await.unwrap();
        node.crash().await;
        let path = only_file(data.path(), "packs");
        let pack = File::options().read(true).write(true).open(&path).unwrap();
        let size = path.metadata().unwrap().len();
        let tail_offset = page_of(block) + PAGE_BYTES as u64;
        pack.write_all_at(&test_bytes(0, 300_000), tail_offset)
            .unwrap();

        let node = Node::start(data.path(), TestDisk::default()).await;
        let client = node.connect();
        assert_eq!(get(&client, block).await.unwrap(), b"small");
        let mut found = vec![1; 300_000];
        pack.read_exact_at(&mut found, tail_offset).unwrap();
        assert!(found.iter().all(|byte| *byte == 0));
        assert_eq!(path.metadata().unwrap().len(), size, "still reserved");
        let next = put_small(&client, b"next").await.unwrap();
        assert_eq!(page_of(next), tail_offset);
    });
}

#[test]
fn pack_without_a_head_is_removed_only_if_empty() {
    run(async {
        let data = tempfile::tempdir().unwrap();
        std::fs::create_dir(data.path().join("packs")).unwrap();
        let path = data.path().join("packs/00000005");
        File::create(&path).unwrap().set_len(1 << 20).unwrap();
        let node = Node::start(data.path(), TestDisk::default()).await;
        assert!(!path.exists());
        let client = node.connect();
        let block = put_small(&client, b"small").await.unwrap();
        node.crash().await;

        // Both copies of the head are damaged: the pack's blocks count as damaged, and the store
        // continues in a new pack.
        let path = only_file(data.path(), "packs");
        for copy in 0..u64::from(HEAD_PAGES) {
            flip_bit(&path, copy * PAGE_BYTES as u64 + 20);
        }
        let node = Node::start(data.path(), TestDisk::default()).await;
        let client = node.connect();
        assert_eq!(get(&client, block).await, Err(BlockError::Damaged));
        let next = put_small(&client, b"next").await.unwrap();
        std::assert_matches!(next.place, BlockLocation::Packed { pack: 1, .. });
        assert_eq!(get(&client, next).await.unwrap(), b"next");
        assert!(path.exists());
    });
}

#[test]
fn scrub_finds_damaged_blocks() {
    run(async {
        let data = tempfile::tempdir().unwrap();
        let node = Node::start(data.path(), TestDisk::default()).await;
        let client = node.connect();
        for seed in 0..10 {
            put_file(&client, &test_bytes(seed, 70_000)).await.unwrap();
            put_small(&client, &test_bytes(seed, 7_000)).await.unwrap();
        }
        let scrub = async || {
            let throttle = crate::check::Unthrottled;
            crate::store::scrub::scrub_all(&node.store, 200, &throttle)
                .await
                .unwrap()
        };
        assert_eq!(scrub().await, 20);
        assert_eq!(usage(&client).await.damaged, 0);
        flip_bit(&files_below(&data.path().join("files"))[3], 69_999);
        flip_bit(
            &only_file(data.path(), "packs"),
            5 * PAGE_BYTES as u64 - 2_000,
        );
        scrub().await;
        assert_eq!(usage(&client).await.damaged, 2);
        scrub().await;
        assert_eq!(usage(&client).await.damaged, 2);
    });
}

#[test]
fn scrub_continues_after_descriptors_have_run_out() {
    if !limit_descriptors("scrub_continues_after_descriptors") {
        return;
    }
    run(async {
        let data = tempfile::tempdir().unwrap();
        let node = Node::start(data.path(), TestDisk::default()).await;
        tokio::time::pause();
        tokio::task::spawn_local(node.store.clone().run_scrub());
        // During the first count, and then during the first session.
        for _ in 0..2 {
            let all = take_all_descriptors();
            tokio::time::sleep(std::time::Duration::from_secs(95)).await;
            drop(all);
            tokio::time::sleep(std::time::Duration::from_secs(30)).await;
        }
        assert!(node.store.shared.scrubbed_ms.get() > 0);
    });
}

#[test]
fn last_scrub_time_survives_a_restart() {
    run(async {
        let data = tempfile::tempdir().unwrap();
        let node = Node::start(data.path(), TestDisk::default()).await;
        assert_eq!(node.store.replication.inventory().scrubbed_ms, 0);
        node.store.save_scrub_time(1_700_000_000_000).await;
        node.store.save_scrub_time(1_800_000_000_000).await;
        assert_eq!(
            node.store.replication.inventory().scrubbed_ms,
            1_800_000_000_000
        );
        drop(node);
        let node = Node::start(data.path(), TestDisk::default()).await;
        assert_eq!(
            node.store.replication.inventory().scrubbed_ms,
            1_800_000_000_000
        );
        drop(node);
        std::fs::write(data.path().join("scrubbed"), [1, 2, 3]).unwrap();
        let node = Node::start(data.path(), TestDisk::default()).await;
        assert_eq!(node.store.replication.inventory().scrubbed_ms, 0);
    });
}

#[test]
fn store_starts_without_a_readable_scrub_time() {
    run(async {
        // A file that opens but cannot be read, and one that does not open.
        let directory = |path: &Path| std::fs::create_dir(path).unwrap();
        let link = |path: &Path| std::os::unix::fs::symlink("placement", path).unwrap();
        for make in [&directory as &dyn Fn(&Path), &link] {
            let data = tempfile::tempdir().unwrap();
            make(&data.path().join("scrubbed"));
            let node = Node::start(data.path(), TestDisk::default()).await;
            assert_eq!(node.store.replication.inventory().scrubbed_ms, 0);
            put_small(&node.connect(), b"small").await.unwrap();
        }
    });
}
