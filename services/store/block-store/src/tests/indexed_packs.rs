//! Tests of small blocks in a cluster: records that are found by id through the index.

use super::full::SmallDisk;
use super::*;
use crate::pack_format::PAGE_BYTES;
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

/// A node in a cluster, on a directory that may contain blocks.
async fn start_clustered(data: &Path) -> Node {
    let node = Node::start(data, TestDisk::default()).await;
    let placed = node
        .store
        .replication
        .set_placement(single_node_placement());
    placed.await.unwrap();
    node
}

async fn put_all(node: &Node, blocks: u64, bytes: usize) -> Vec<BlockRef> {
    let client = node.connect();
    let mut all = Vec::new();
    for seed in 0..blocks {
        all.push(put_small(&client, &test_bytes(seed, bytes)).await.unwrap());
    }
    unpin(&client, &all).await;
    all
}

/// Deletes blocks as metadata does.
async fn sweep(node: &Node, blocks: &[BlockRef]) {
    let client = node.connect();
    assert_eq!(condemn(&client, blocks).await, blocks);
    assert_eq!(delete(&client, blocks).await, blocks);
}

fn page_of(pack: &Path, block: &BlockRef) -> Option<usize> {
    let bytes = std::fs::read(pack).unwrap();
    let mut pages = bytes.chunks(PAGE_BYTES);
    pages.position(|page| page[32..64] == block.id.0)
}

async fn wait_for_removal(pack: &Path, block: &BlockRef) {
    let deadline = tokio::time::Instant::now() + Duration::from_secs(60);
    while page_of(pack, block).is_some() {
        assert!(tokio::time::Instant::now() < deadline, "no space is freed");
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

#[test]
fn small_blocks_in_a_cluster_survive_a_crash_in_packs() {
    run(async {
        let data = tempfile::tempdir().unwrap();
        let node = start_clustered(data.path()).await;
        let blocks = put_all(&node, 50, 9_000).await;
        let rewritten = put_all(&node, 50, 9_000).await;
        assert_eq!(rewritten, blocks);
        node.crash().await;
        let node = start_clustered(data.path()).await;
        let client = node.connect();
        for (seed, block) in blocks.iter().enumerate() {
            let bytes = get(&client, *block).await.unwrap();
            assert_eq!(bytes, test_bytes(seed as u64, 9_000));
        }
        assert_eq!(
            files_below(&data.path().join("files")),
            Vec::<PathBuf>::new()
        );
        assert_eq!(files_below(&data.path().join("named")).len(), 1);
        let index = files_below(&data.path().join("names"));
        assert!((1..5).contains(&index.len()), "{index:?}");
    });
}

#[test]
fn block_in_the_pages_of_removed_ones_survives_a_restart() {
    for (kept, is_release_0_2) in [(0, false), (2, false), (0, true), (2, true)] {
        run(async {
            tokio::time::pause();
            let data = tempfile::tempdir().unwrap();
            let node = start_clustered(data.path()).await;
            let blocks = put_all(&node, 6, 9_000).await;
            sweep(&node, &blocks[kept..]).await;
            let is_on_disk = |seed: usize| {
                let pack = std::fs::read(only_file(data.path(), "named")).unwrap();
                pack.chunks(PAGE_BYTES)
                    .any(|page| page[32..64] == blocks[seed].id.0)
            };
            assert!(is_on_disk(kept));
            let deadline = tokio::time::Instant::now() + Duration::from_secs(60);
            while (kept..blocks.len()).any(is_on_disk) {
                assert!(tokio::time::Instant::now() < deadline, "no space is freed");
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
            node.crash().await;
            let index = || files_below(&data.path().join("names")).into_iter();
            let read = |path: PathBuf| (std::fs::read(&path).unwrap(), path);
            let old_index = Vec::from_iter(index().map(read));
            let node = start_clustered(data.path()).await;
            let new = put_all(&node, 2, 10_000).await;
            node.crash().await;
            if is_release_0_2 {
                // That release does not write the index at startup.
                index().for_each(|path| std::fs::remove_file(path).unwrap());
                for (bytes, path) in old_index {
                    std::fs::write(path, bytes).unwrap();
                }
            }
            let node = start_clustered(data.path()).await;
            let client = node.connect();
            for (seed, block) in new.iter().enumerate() {
                let expected = test_bytes(seed as u64, 10_000);
                assert_eq!(get(&client, *block).await, Ok(expected));
            }
            for (seed, block) in blocks.iter().enumerate() {
                assert_eq!(get(&client, *block).await.is_ok(), seed < kept);
            }
        });
    }
}

#[test]
fn repair_into_the_same_page_hides_no_earlier_record() {
    run(async {
        tokio::time::pause();
        let data = tempfile::tempdir().unwrap();
        let node = start_clustered(data.path()).await;
        let blocks = put_all(&node, 3, 9_000).await;
        let pack = only_file(data.path(), "named");
        sweep(&node, &blocks[1..2]).await;
        wait_for_removal(&pack, &blocks[1]).await;
        node.crash().await;
        let page = page_of(&pack, &blocks[2]).unwrap();
        flip_bit(&pack, (page * PAGE_BYTES + 5_000) as u64);

        let node = start_clustered(data.path()).await;
        let (client, bytes) = (node.connect(), test_bytes(7, 9_000));
        let new = put_small(&client, &bytes).await.unwrap();
        put_small(&client, &test_bytes(2, 9_000)).await.unwrap();
        assert_eq!(page_of(&pack, &blocks[2]), Some(page));
        drop(client);
        node.crash().await;
        let node = start_clustered(data.path()).await;
        assert_eq!(get(&node.connect(), new).await, Ok(bytes));
    });
}

#[test]
fn block_in_the_pages_of_a_damaged_one_is_removed_together_with_it() {
    // A start finds the record with damaged contents, but not the one with a damaged header.
    for (byte, damaged) in [(5_000, 1), (40, 0)] {
        run(async {
            tokio::time::pause();
            let data = tempfile::tempdir().unwrap();
            let node = start_clustered(data.path()).await;
            let old = put_all(&node, 3, 9_000).await;
            let pack = only_file(data.path(), "named");
            // A removal writes the index.
            sweep(&node, &old[..1]).await;
            wait_for_removal(&pack, &old[0]).await;
            node.crash().await;
            let page = page_of(&pack, &old[2]).unwrap();
            flip_bit(&pack, (page * PAGE_BYTES + byte) as u64);

            let node = start_clustered(data.path()).await;
            assert_eq!(usage(&node.connect()).await.damaged, damaged);
            let new = put_all(&node, 1, 8_500).await;
            assert_eq!(page_of(&pack, &new[0]), Some(page));
            sweep(&node, &[new[0], old[2]]).await;
            wait_for_removal(&pack, &new[0]).await;
        });
    }
}

#[test]
fn damaged_index_is_rebuilt_from_the_packs() {
    run(async {
        let data = tempfile::tempdir().unwrap();
        let node = start_clustered(data.path()).await;
        let blocks = put_all(&node, 30, 9_000).await;
        node.crash().await;
        // Damage a page of entries, then the header page.
        for damage in [5_000, 20] {
            let index = files_below(&data.path().join("names"));
            flip_bit(&index[0], damage);
            let root = OwnedFd::from(File::open(data.path()).unwrap());
            let store = Store::open(root, None, TestDisk::default(), Rc::new(NoPeers)).await;
            if let Ok(store) = &store {
                for block in &blocks {
                    // The read may fail, but it never returns another block.
                    if let Ok((_, bytes)) = store.files.read_block(&block.id).await {
                        assert_eq!(id_of(&bytes), block.id);
                    }
                }
            }
            drop(store);
            let node = start_clustered(data.path()).await;
            let client = node.connect();
            for (seed, block) in blocks.iter().enumerate() {
                let bytes = get(&client, *block).await.unwrap();
                assert_eq!(bytes, test_bytes(seed as u64, 9_000));
            }
            node.crash().await;
        }
    });
}

#[test]
fn sparse_pack_is_compacted_and_removed() {
    let data = tempfile::tempdir().unwrap();
    let Some(disk) = SmallDisk::mount(data.path(), 64 << 20) else {
        return;
    };
    run(async {
        tokio::time::pause();
        let node = start_clustered(data.path()).await;
        // Packs of 512 KiB, with 42 blocks each.
        let blocks = put_all(&node, 100, 9_000).await;
        let packs = || files_below(&data.path().join("named"));
        assert_eq!(packs().len(), 3);
        let full = disk.free_bytes();
        let (kept, garbage) = blocks.split_first().unwrap();
        sweep(&node, garbage).await;
        let is_compacted = || packs().len() == 1 && disk.free_bytes() > full + 700_000;
        for _ in 0..200 {
            if is_compacted() {
                break;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        assert!(is_compacted(), "{:?}", packs());
        let bytes = get(&node.connect(), *kept).await.unwrap();
        assert_eq!(bytes, test_bytes(0, 9_000));
        node.crash().await;
        let node = start_clustered(data.path()).await;
        assert_eq!(get(&node.connect(), *kept).await.unwrap(), bytes);
        for block in garbage {
            let gone = get(&node.connect(), *block).await;
            assert_eq!(gone, Err(BlockError::NoSuchBlock));
        }
    });
}

#[test]
fn unreadable_pack_is_not_taken_for_an_empty_one() {
    let data = tempfile::tempdir().unwrap();
    let Some(_disk) = SmallDisk::mount(data.path(), 64 << 20) else {
        return;
    };
    run(async {
        let io = TestDisk::default();
        let node = Node::start(data.path(), io.clone()).await;
        let placement = single_node_placement();
        node.store
            .replication
            .set_placement(placement)
            .await
            .unwrap();
        let first = put_all(&node, 50, 9_000).await[0];
        let bytes = get(&node.connect(), first).await.unwrap();
        let packs = &node.store.files.packs;
        let number = packs.locate(&first.id).unwrap().unwrap().pack;
        let files = files_below(&data.path().join("named"));
        assert_eq!(files.len(), 2);
        let inode = files.iter().min().unwrap().metadata().unwrap().ino();
        io.0.unreadable_inode.set(inode);
        packs.remove_if_empty(number).await.unwrap();
        io.0.unreadable_inode.set(0);
        assert_eq!(get(&node.connect(), first).await, Ok(bytes));
    });
}

#[test]
fn scrub_restores_records_that_were_unreadable() {
    // A reader drops the index entry, or a rebuild of the index skips the record.
    for is_rebuilt in [false, true] {
        run(async {
            tokio::time::pause();
            let data = tempfile::tempdir().unwrap();
            let mut node = start_clustered(data.path()).await;
            let blocks = put_all(&node, 3, 9_000).await;
            let location = node
                .store
                .files
                .packs
                .locate(&blocks[0].id)
                .unwrap()
                .unwrap();
            let io = node.store.files.disk.clone();
            let inode = only_file(data.path(), "named").metadata().unwrap().ino();
            let header = u64::from(location.page) * PAGE_BYTES as u64;
            io.0.unreadable_inode.set(inode);
            io.0.unreadable_offset.set(Some(header));
            if is_rebuilt {
                node.crash().await;
                // Three entries have not been flushed yet.
                node = Node::start(data.path(), io.clone()).await;
            }
            assert!(node.store.files.read_block(&blocks[0].id).await.is_err());
            io.0.unreadable_inode.set(0);
            sweep(&node, &blocks[1..2]).await;
            node.store
                .files
                .packs
                .check_unindexed(location.pack)
                .await
                .unwrap();
            tokio::time::sleep(Duration::from_secs(20)).await;
            assert_eq!(usage(&node.connect()).await.damaged, 0);
            node.crash().await;
            let node = start_clustered(data.path()).await;
            assert_eq!(node.store.files.length(&blocks[1].id), Ok(None));
            let read = get(&node.connect(), blocks[0]).await;
            assert_eq!(read, Ok(test_bytes(0, 9_000)));
        });
    }
}

#[test]
fn unreadable_copy_of_a_record_does_not_replace_it() {
    run(async {
        tokio::time::pause();
        let (data, io) = (tempfile::tempdir().unwrap(), TestDisk::default());
        let node = start_clustered(data.path()).await;
        let (block, bytes) = (put_all(&node, 1, 9_000).await[0], test_bytes(0, 9_000));
        // A compaction copies the record, and a power cut tears the copy.
        let packs = &node.store.files.packs;
        packs
            .append(None, block.id, KEY, bytes.clone())
            .await
            .unwrap();
        let copy = packs.locate(&block.id).unwrap().unwrap();
        node.crash().await;
        let pack = only_file(data.path(), "named");
        let torn = u64::from(copy.page) * PAGE_BYTES as u64 + 5_000;
        flip_bit(&pack, torn);
        io.0.unreadable_inode.set(pack.metadata().unwrap().ino());
        io.0.unreadable_offset.set(Some(torn));
        let node = Node::start(data.path(), io).await;
        assert_eq!(get(&node.connect(), block).await, Ok(bytes));
    });
}

#[test]
fn record_that_is_removed_with_its_pack_is_no_longer_counted() {
    let data = tempfile::tempdir().unwrap();
    let Some(_disk) = SmallDisk::mount(data.path(), 64 << 20) else {
        return;
    };
    run(async {
        tokio::time::pause();
        let node = start_clustered(data.path()).await;
        let blocks = put_all(&node, 50, 9_000).await;
        let (damaged, garbage) = blocks.split_first().unwrap();
        let location = node.store.files.packs.locate(&damaged.id).unwrap().unwrap();
        let packs = || files_below(&data.path().join("named"));
        let header = u64::from(location.page) * PAGE_BYTES as u64;
        flip_bit(packs().iter().min().unwrap(), header + 40);
        sweep(&node, garbage).await;
        tokio::time::sleep(Duration::from_secs(20)).await;
        assert_eq!(packs().len(), 1);
        let scrub = crate::store::scrub::scrub_all(&node.store, 0, &crate::check::Unthrottled);
        scrub.await.unwrap();
        assert_eq!(node.store.shared.tallies.files(), 0);
    });
}

#[test]
fn lost_pack_loses_its_blocks_but_no_later_ones() {
    run(async {
        let data = tempfile::tempdir().unwrap();
        let node = start_clustered(data.path()).await;
        let lost = put_all(&node, 10, 9_000).await;
        node.crash().await;
        std::fs::remove_file(only_file(data.path(), "named")).unwrap();
        let node = start_clustered(data.path()).await;
        for block in &lost {
            assert!(!node.store.files.appears_intact(&block.id).unwrap());
            let gone = get(&node.connect(), *block).await;
            assert_eq!(gone, Err(BlockError::NoSuchBlock));
        }
        // These would replace the lost records if the pack's number were used again.
        let blocks = put_all(&node, 3, 9_000).await;
        node.crash().await;
        let node = start_clustered(data.path()).await;
        for (seed, block) in blocks.iter().enumerate() {
            let bytes = get(&node.connect(), *block).await.unwrap();
            assert_eq!(bytes, test_bytes(seed as u64, 9_000));
        }
    });
}
