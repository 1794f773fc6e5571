//! Tests of a standalone node: damage after the first read, and file systems that lack features.

use super::*;
use crate::disk::testing::TestDisk;

async fn open_again(client: &Client<Blocks>, block: BlockRef) -> Result<(), BlockError> {
    let (next, recheck) = (None, true);
    let opened = call(
        client,
        BlockCall::Open {
            block,
            next,
            recheck,
        },
    );
    opened.await.map(drop)
}

#[test]
fn damage_after_the_first_read_is_never_served() {
    for (damage, make) in DAMAGES {
        run(async {
            let data = tempfile::tempdir().unwrap();
            let node = Node::start(data.path(), TestDisk::default()).await;
            let client = node.connect();
            let bytes = test_bytes(1, 100_000);
            let block = put_file(&client, &bytes).await.unwrap();
            assert_eq!(get(&client, block).await.unwrap(), bytes);
            make(&only_file(data.path(), "files"));
            let missing = damage == "no file";
            let expected = match missing {
                true => BlockError::NoSuchBlock,
                false => BlockError::Damaged,
            };
            assert_eq!(get(&client, block).await, Err(expected), "{damage}");
            // Metadata still refers to the block, so it is lost.
            let lost = open_again(&client, block).await;
            assert_eq!(lost, Err(BlockError::Damaged), "{damage}");
            assert_eq!(usage(&client).await.damaged, 1, "{damage}");
            node.crash().await;

            let node = Node::start(data.path(), TestDisk::default()).await;
            let client = node.connect();
            let known = u64::from(!missing);
            assert_eq!(usage(&client).await.damaged, known, "{damage}, restarted");
            put_file(&client, &bytes).await.unwrap();
            assert_eq!(get(&client, block).await.unwrap(), bytes, "{damage}");
            assert_eq!(usage(&client).await.damaged, 0, "{damage}, sent again");
        });
    }
}

#[test]
fn sweep_removes_unreferenced_damaged_blocks() {
    run(async {
        let data = tempfile::tempdir().unwrap();
        let node = Node::start(data.path(), TestDisk::default()).await;
        let client = node.connect();
        let block = put_file(&client, &test_bytes(1, 100_000)).await.unwrap();
        flip_bit(&only_file(data.path(), "files"), 5);
        assert_eq!(get(&client, block).await, Err(BlockError::Damaged));
        unpin(&client, &[block]).await;
        let (after, limit) = (None, 10);
        let found = call(&client, BlockCall::CondemnNext { after, limit }).await;
        let Ok((BlockAnswer::Condemned { blocks, .. }, _)) = found else {
            panic!("{found:?}");
        };
        let ids: Vec<BlockId> = blocks.iter().map(|block| block.id).collect();
        assert_eq!(ids, [block.id]);
        assert_eq!(delete(&client, &blocks).await, blocks);
        assert_eq!(usage(&client).await.damaged, 0);
        assert_eq!(
            files_below(&data.path().join("damaged")),
            [] as [PathBuf; 0]
        );
    });
}

#[test]
fn write_to_a_removed_pack_fails() {
    run(async {
        let data = tempfile::tempdir().unwrap();
        let node = Node::start(data.path(), TestDisk::default()).await;
        let client = node.connect();
        put_small(&client, b"before").await.unwrap();
        std::fs::remove_file(only_file(data.path(), "packs")).unwrap();
        let refused = put_small(&client, b"after").await;
        assert!(matches!(refused, Err(BlockError::Disk(_))), "{refused:?}");
        node.crash().await;
        let node = Node::start(data.path(), TestDisk::default()).await;
        let client = node.connect();
        let block = put_small(&client, b"after").await.unwrap();
        assert_eq!(get(&client, block).await.unwrap(), b"after");
    });
}

#[test]
fn startup_replaces_a_file_that_blocks_a_directory() {
    run(async {
        let data = tempfile::tempdir().unwrap();
        drop(Node::start(data.path(), TestDisk::default()).await);
        let bytes = test_bytes(1, 100_000);
        let directory = data
            .path()
            .join(format!("files/{:02x}", id_of(&bytes).partition()));
        std::fs::remove_dir(&directory).unwrap();
        std::fs::write(&directory, b"?").unwrap();
        let node = Node::start(data.path(), TestDisk::default()).await;
        let client = node.connect();
        let block = put_file(&client, &bytes).await.unwrap();
        assert_eq!(get(&client, block).await.unwrap(), bytes);
    });
}

#[test]
fn without_leases_the_client_cannot_change_the_block() {
    run(async {
        let data = tempfile::tempdir().unwrap();
        let disk = TestDisk::default();
        disk.0.no_leases.set(true);
        let node = Node::start(data.path(), disk).await;
        let client = node.connect();
        let bytes = test_bytes(1, 100_000);
        let (writer, mut file) = create(&client, 100_000).await.unwrap();
        file.write_all(&bytes).unwrap();
        let block = commit(&client, writer, id_of(&bytes), 100_000)
            .await
            .unwrap();
        file.write_all(b"more").unwrap();
        assert_eq!(get(&client, block).await.unwrap(), bytes);
        for wrong in [
            &bytes[1..],
            &test_bytes(2, 100_000),
            &test_bytes(1, 100_001),
        ] {
            let (writer, mut file) = create(&client, 100_000).await.unwrap();
            file.write_all(wrong).unwrap();
            let refused = commit(&client, writer, id_of(&bytes), 100_000).await;
            assert_eq!(refused, Err(BlockError::Damaged));
        }
        assert_eq!(
            files_below(&data.path().join("writing")),
            [] as [PathBuf; 0]
        );
    });
}
