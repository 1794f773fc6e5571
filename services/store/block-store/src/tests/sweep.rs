//! Tests of the three steps of a sweep, and of concurrent operations.

use super::*;
use crate::disk::testing::TestDisk;
use protocol::block::{BlockLocation, LIST_MAX};
use std::os::unix::fs::MetadataExt;

async fn condemn_all(client: &Client<Blocks>, limit: u32) -> Vec<BlockRef> {
    let (mut all, mut after) = (Vec::new(), None);
    loop {
        let next = BlockCall::CondemnNext { after, limit };
        let (answer, _) = call(client, next).await.unwrap();
        let BlockAnswer::Condemned { blocks, next, .. } = answer else {
            panic!("{answer:?}")
        };
        assert!(blocks.len() <= limit as usize);
        all.extend(blocks);
        match next {
            None => return all,
            Some(_) => after = next,
        }
    }
}

#[test]
fn condemn_next_lists_each_unpinned_block_once_in_order() {
    run(async {
        let data = tempfile::tempdir().unwrap();
        let node = Node::start(data.path(), TestDisk::default()).await;
        let (writer, sweep) = (node.connect(), node.connect());
        let mut blocks = Vec::new();
        for seed in 0..40 {
            blocks.push(put_file(&writer, &test_bytes(seed, 100)).await.unwrap());
            blocks.push(put_small(&writer, &test_bytes(seed, 5_000)).await.unwrap());
        }
        assert_eq!(condemn_all(&sweep, 7).await, [], "all pinned");
        let pinned = blocks.split_off(70);
        unpin(&writer, &blocks).await;
        blocks.sort_by_key(|block| match block.place {
            BlockLocation::File => (None, block.id),
            place => (Some(place), block.id),
        });
        for limit in [1, 3, 35, 1_000] {
            assert_eq!(condemn_all(&sweep, limit).await, blocks, "{limit}");
        }
        assert_eq!(delete(&sweep, &blocks).await, blocks);
        assert_eq!(delete(&sweep, &pinned).await, []);
        for block in blocks {
            assert_eq!(get(&writer, block).await, Err(BlockError::NoSuchBlock));
        }
        for block in pinned {
            get(&writer, block).await.unwrap();
        }
    });
}

#[test]
fn block_committed_between_condemn_and_delete_stays() {
    run(async {
        let data = tempfile::tempdir().unwrap();
        let node = Node::start(data.path(), TestDisk::default()).await;
        let (writer, sweep) = (node.connect(), node.connect());
        let bytes = test_bytes(1, 100_000);
        let block = put_file(&writer, &bytes).await.unwrap();
        unpin(&writer, &[block]).await;
        assert_eq!(condemn(&sweep, &[block]).await, [block]);
        put_file(&writer, &bytes).await.unwrap();
        assert_eq!(delete(&sweep, &[block]).await, []);
        // The mark stays removed after the pin is gone.
        unpin(&writer, &[block]).await;
        assert_eq!(delete(&sweep, &[block]).await, []);
        assert_eq!(get(&writer, block).await.unwrap(), bytes);
        assert_eq!(condemn(&sweep, &[block]).await, [block]);
        assert_eq!(delete(&sweep, &[block]).await, [block]);
        assert_eq!(
            delete(&sweep, &[block]).await,
            [],
            "repeating it is harmless"
        );
    });
}

#[test]
fn concurrent_sweeps_never_remove_an_acknowledged_block() {
    run(async {
        let data = tempfile::tempdir().unwrap();
        let node = Node::start(data.path(), TestDisk::default()).await;
        let sweep = node.connect();
        let bytes = test_bytes(1, 3_000);
        let sweeping = tokio::task::spawn_local({
            let sweep = sweep.clone();
            async move {
                loop {
                    let all = condemn_all(&sweep, 10).await;
                    delete(&sweep, &all).await;
                }
            }
        });
        for _ in 0..100 {
            let writer = node.connect();
            let block = put_file(&writer, &bytes).await.unwrap();
            for _ in 0..5 {
                assert_eq!(get(&writer, block).await.unwrap(), bytes);
            }
        }
        sweeping.abort();
    });
}

#[test]
fn delete_in_progress_removes_no_block_that_was_reported_as_present() {
    run(async {
        let data = tempfile::tempdir().unwrap();
        let node = Node::start(data.path(), TestDisk::default()).await;
        let (writer, sweep) = (node.connect(), node.connect());
        let mut counts = Vec::new();
        for delay in 0..30 {
            let mut blocks = Vec::new();
            for seed in 0..4 {
                blocks.push(put_small(&writer, &test_bytes(seed, 100)).await.unwrap());
            }
            blocks.push(put_file(&writer, &test_bytes(4, 100)).await.unwrap());
            unpin(&writer, &blocks).await;
            assert_eq!(condemn(&sweep, &blocks).await, blocks);
            let query = async {
                for _ in 0..delay {
                    tokio::task::yield_now().await;
                }
                let blocks = blocks.iter().rev().copied().collect();
                call(&writer, BlockCall::Missing { blocks }).await.unwrap()
            };
            let (mut deleted, (answer, _)) = tokio::join!(delete(&sweep, &blocks), query);
            deleted.reverse();
            std::assert_matches!(answer, BlockAnswer::Missing(missing) if missing == deleted);
            counts.push(deleted.len());
        }
        let has_overlapped = counts.iter().any(|count| (1..5).contains(count));
        assert!(has_overlapped, "{counts:?}");
    });
}

#[test]
fn only_the_last_connection_to_condemn_can_delete() {
    run(async {
        let data = tempfile::tempdir().unwrap();
        let node = Node::start(data.path(), TestDisk::default()).await;
        let (writer, one, two) = (node.connect(), node.connect(), node.connect());
        let block = put_small(&writer, b"small").await.unwrap();
        unpin(&writer, &[block]).await;
        condemn(&one, &[block]).await;
        condemn(&two, &[block]).await;
        assert_eq!(delete(&one, &[block]).await, []);
        assert_eq!(delete(&writer, &[block]).await, []);
        assert_eq!(delete(&two, &[block]).await, [block]);
    });
}

#[test]
fn restart_removes_all_marks() {
    run(async {
        let data = tempfile::tempdir().unwrap();
        let node = Node::start(data.path(), TestDisk::default()).await;
        let client = node.connect();
        let file = put_file(&client, b"file").await.unwrap();
        let small = put_small(&client, b"small").await.unwrap();
        unpin(&client, &[file, small]).await;
        assert_eq!(condemn(&client, &[file, small]).await.len(), 2);
        node.crash().await;
        let node = Node::start(data.path(), TestDisk::default()).await;
        let client = node.connect();
        assert_eq!(delete(&client, &[file, small]).await, []);
        get(&client, file).await.unwrap();
        get(&client, small).await.unwrap();
    });
}

#[test]
fn closed_connection_loses_its_pins() {
    run(async {
        let data = tempfile::tempdir().unwrap();
        let node = Node::start(data.path(), TestDisk::default()).await;
        let (writer, sweep) = (node.connect(), node.connect());
        let file = put_file(&writer, b"file").await.unwrap();
        let small = put_small(&writer, b"small").await.unwrap();
        assert_eq!(condemn(&sweep, &[file, small]).await, []);
        drop(writer);
        while condemn(&sweep, &[file, small]).await.len() < 2 {
            tokio::task::yield_now().await;
        }
    });
}

#[test]
fn deleting_frees_space_and_removes_empty_packs() {
    run(async {
        let data = tempfile::tempdir().unwrap();
        let node = Node::start(data.path(), TestDisk::default()).await;
        let client = node.connect();
        let mut blocks = Vec::new();
        loop {
            let bytes = test_bytes(blocks.len() as u64, 60_000);
            let block = put_small(&client, &bytes).await.unwrap();
            blocks.push(block);
            if matches!(block.place, BlockLocation::Packed { pack: 1, .. }) {
                break;
            }
        }
        let last = blocks.pop().unwrap();
        for list in blocks.chunks(LIST_MAX) {
            unpin(&client, list).await;
        }
        unpin(&client, &[last]).await;
        let first_pack = files_below(&data.path().join("packs"))[0].clone();
        let allocated = || first_pack.metadata().unwrap().blocks() * 512;
        let before = allocated();
        let (half, rest) = blocks.split_at(blocks.len() / 2);
        assert_eq!(condemn(&client, half).await, half);
        assert_eq!(delete(&client, half).await, half, "{} blocks", half.len());
        assert!(allocated() < before * 6 / 10, "{} of {before}", allocated());
        for (seed, block) in blocks.iter().enumerate() {
            let found = get(&client, *block).await;
            match seed < half.len() {
                true => assert_eq!(found, Err(BlockError::NoSuchBlock)),
                false => assert_eq!(found.unwrap(), test_bytes(seed as u64, 60_000)),
            }
        }
        for list in rest.chunks(LIST_MAX) {
            assert_eq!(condemn(&client, list).await, list);
            assert_eq!(delete(&client, list).await, list);
        }
        assert!(!first_pack.exists());
        assert_eq!(usage(&client).await.packs, 1);
        assert_eq!(get(&client, blocks[0]).await, Err(BlockError::NoSuchBlock));
        // The newest pack is kept, so that its number is never used again.
        assert_eq!(condemn(&client, &[last]).await, [last]);
        assert_eq!(delete(&client, &[last]).await, [last]);
        assert_eq!(usage(&client).await.packs, 1);
    });
}

#[test]
fn oversized_lists_are_refused() {
    run(async {
        let data = tempfile::tempdir().unwrap();
        let node = Node::start(data.path(), TestDisk::default()).await;
        let client = node.connect();
        let block = put_small(&client, b"small").await.unwrap();
        let blocks = vec![block; LIST_MAX + 1];
        let calls = [
            BlockCall::Unpin {
                blocks: blocks.clone(),
            },
            BlockCall::Condemn {
                blocks: blocks.clone(),
            },
            BlockCall::Delete { blocks },
            BlockCall::CondemnNext {
                after: None,
                limit: LIST_MAX as u32 + 1,
            },
            BlockCall::CondemnNext {
                after: None,
                limit: 0,
            },
        ];
        for refused in calls {
            let error = call(&client, refused).await.unwrap_err();
            assert!(matches!(error, BlockError::Refused(_)), "{error:?}");
        }
    });
}

/// One page of the unchecked blocks.
async fn unchecked(client: &Client<Blocks>, position: u32) -> Vec<BlockRef> {
    match call(client, BlockCall::NextUnchecked { position })
        .await
        .unwrap()
        .0
    {
        BlockAnswer::Unchecked { blocks, .. } => blocks,
        other => panic!("{other:?}"),
    }
}

#[test]
fn new_and_condemned_blocks_are_listed_until_checked() {
    run(async {
        let data = tempfile::tempdir().unwrap();
        std::fs::write(data.path().join("unchecked"), [0xff; 100]).unwrap();
        let node = Node::start(data.path(), TestDisk::default()).await;
        let client = node.connect();
        let mut blocks = vec![
            put_small(&client, b"small").await.unwrap(),
            put_file(&client, &test_bytes(1, 70_000)).await.unwrap(),
        ];
        blocks.sort();
        for position in [0, 1, 0] {
            assert_eq!(unchecked(&client, position).await, [], "both are pinned");
        }
        node.crash().await;
        let node = Node::start(data.path(), TestDisk::default()).await;
        let client = node.connect();
        assert_eq!(unchecked(&client, 0).await, blocks);
        for position in [1, 0] {
            assert_eq!(unchecked(&client, position).await, []);
        }
        call(
            &client,
            BlockCall::Condemn {
                blocks: blocks.clone(),
            },
        )
        .await
        .unwrap();
        call(
            &client,
            BlockCall::Delete {
                blocks: blocks.split_off(1),
            },
        )
        .await
        .unwrap();
        assert_eq!(unchecked(&client, 0).await, blocks);
    });
}
