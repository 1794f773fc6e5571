//! Tests of blocks in packs.

use super::*;
use crate::disk::SyncMode;
use crate::disk::testing::{Event, TestDisk};
use crate::pack_format::{HEAD_PAGES, HEADER_BYTES, PAGE_BYTES};
use protocol::block::BlockLocation;
use std::os::unix::fs::{FileExt, MetadataExt};

fn location_of(block: BlockRef) -> (u32, u32) {
    match block.place {
        BlockLocation::Packed { pack, page } => (pack, page),
        BlockLocation::File => panic!("not packed"),
    }
}

#[test]
fn small_blocks_of_every_size_read_back() {
    run(async {
        let data = tempfile::tempdir().unwrap();
        let node = Node::start(data.path(), TestDisk::default()).await;
        let client = node.connect();
        let mut next = HEAD_PAGES;
        for length in [1, 2, 3_983, 3_984, 3_985, 4_096, 16_384, 65_535, 65_536] {
            let bytes = test_bytes(length as u64, length);
            let block = put_small(&client, &bytes).await.unwrap();
            assert_eq!(location_of(block), (0, next));
            next += (HEADER_BYTES + length).div_ceil(PAGE_BYTES) as u32;
            assert_eq!(get(&client, block).await.unwrap(), bytes);
        }
    });
}

#[test]
fn small_block_is_answered_after_its_group_is_synced() {
    run(async {
        let data = tempfile::tempdir().unwrap();
        let disk = TestDisk::default();
        let node = Node::start(data.path(), disk.clone()).await;
        let client = node.connect();
        put_small(&client, b"makes the pack").await.unwrap();
        let inode = only_file(data.path(), "packs").metadata().unwrap().ino();
        disk.0.events.borrow_mut().clear();

        disk.0.hold_syncs.set(true);
        let mut answers = Vec::new();
        for seed in 0..20 {
            let client = client.clone();
            answers.push(tokio::task::spawn_local(async move {
                put_small(&client, &test_bytes(seed, 5_000)).await.unwrap()
            }));
            for _ in 0..20 {
                tokio::task::yield_now().await;
            }
        }
        assert!(answers.iter().all(|answer| !answer.is_finished()));
        disk.release();
        for (seed, answer) in answers.into_iter().enumerate() {
            let block = answer.await.unwrap();
            let bytes = get(&client, block).await.unwrap();
            assert_eq!(bytes, test_bytes(seed as u64, 5_000));
        }
        // The first block is written alone, and the nineteen that arrive meanwhile are written
        // together. Each group takes one write and one sync.
        let synced = Event::Sync {
            inode,
            sync: SyncMode::Data,
        };
        let wrote = |records: usize| Event::Write {
            inode,
            bytes: records * 2 * PAGE_BYTES,
        };
        let expected = [wrote(1), synced, wrote(19), synced];
        assert_eq!(*disk.0.events.borrow(), expected);
    });
}

#[test]
fn small_block_with_a_wrong_id_or_size_is_refused() {
    run(async {
        let data = tempfile::tempdir().unwrap();
        let node = Node::start(data.path(), TestDisk::default()).await;
        let client = node.connect();
        let store = async |id, bytes: Vec<u8>| {
            let store = BlockCall::Store {
                id,
                key: KEY,
                bytes,
            };
            call(&client, store).await.unwrap_err()
        };
        let error = store(id_of(b"right"), b"wrong".to_vec()).await;
        assert_eq!(error, BlockError::Damaged);
        for length in [0, PACKED_BYTES_MAX + 1] {
            let bytes = test_bytes(0, length);
            let error = store(id_of(&bytes), bytes).await;
            std::assert_matches!(error, BlockError::Refused(_));
        }
    });
}

#[test]
fn record_with_a_flipped_bit_is_never_served() {
    for byte in [0, 5, 9, 13, 20, 26, 31, 33, 70, 100, 111, 112, 2_000, 5_111] {
        run(async {
            let data = tempfile::tempdir().unwrap();
            let node = Node::start(data.path(), TestDisk::default()).await;
            let client = node.connect();
            let block = put_small(&client, &test_bytes(1, 5_000)).await.unwrap();
            let (_, page) = location_of(block);
            let pack = only_file(data.path(), "packs");
            flip_bit(&pack, u64::from(page) * PAGE_BYTES as u64 + byte);
            assert_eq!(
                get(&client, block).await,
                Err(BlockError::Damaged),
                "{byte}"
            );
            assert_eq!(
                get(&client, block).await,
                Err(BlockError::Damaged),
                "each time"
            );
            assert_eq!(usage(&client).await.damaged, 1, "counted once");
        });
    }
}

#[test]
fn reference_to_a_wrong_place_finds_no_block() {
    run(async {
        let data = tempfile::tempdir().unwrap();
        let node = Node::start(data.path(), TestDisk::default()).await;
        let client = node.connect();
        let block = put_small(&client, &test_bytes(1, 5_000)).await.unwrap();
        let other = put_small(&client, &test_bytes(2, 5_000)).await.unwrap();
        let (pack, page) = location_of(block);
        let wrong = [
            BlockLocation::Packed { pack: 1, page },
            BlockLocation::Packed {
                pack,
                page: page + 1,
            },
            BlockLocation::Packed { pack, page: 0 },
            BlockLocation::Packed {
                pack,
                page: u32::MAX,
            },
            BlockLocation::Packed {
                pack: u32::MAX,
                page: u32::MAX,
            },
            other.place,
            BlockLocation::File,
        ];
        for place in wrong {
            let result = get(&client, BlockRef { place, ..block }).await;
            assert_eq!(result, Err(BlockError::NoSuchBlock), "{place:?}");
        }
        for length in [4_999, 5_001, 65_536, 65_537] {
            let result = get(&client, BlockRef { length, ..block }).await;
            assert_eq!(result, Err(BlockError::NoSuchBlock), "{length}");
        }
        assert_eq!(usage(&client).await.damaged, 0);
    });
}

#[test]
fn forged_record_inside_a_block_is_ignored() {
    run(async {
        let data = tempfile::tempdir().unwrap();
        let node = Node::start(data.path(), TestDisk::default()).await;
        let client = node.connect();
        let victim = put_small(&client, b"victim").await.unwrap();
        // A client that has seen a record's page stores it inside its own block, so that it lies on
        // a page boundary.
        let pack = only_file(data.path(), "packs");
        let mut page = vec![0; PAGE_BYTES];
        let at = u64::from(location_of(victim).1) * PAGE_BYTES as u64;
        std::fs::File::open(&pack)
            .unwrap()
            .read_exact_at(&mut page, at)
            .unwrap();
        let mut bytes = vec![7; PAGE_BYTES - HEADER_BYTES];
        bytes.extend_from_slice(&page);
        let forged = put_small(&client, &bytes).await.unwrap();
        unpin(&client, &[victim, forged]).await;
        let next = BlockCall::CondemnNext {
            after: None,
            limit: 10,
        };
        let (answer, _) = call(&client, next).await.unwrap();
        let BlockAnswer::Condemned {
            blocks, next: None, ..
        } = answer
        else {
            panic!("{answer:?}")
        };
        assert_eq!(blocks, [victim, forged]);
        let (pack, page) = location_of(forged);
        let inside = BlockRef {
            place: BlockLocation::Packed {
                pack,
                page: page + 1,
            },
            ..victim
        };
        assert!(get(&client, inside).await.is_err());
        // The forged record is ignored even after the surrounding block is removed.
        assert_eq!(delete(&client, &[forged]).await, [forged]);
        assert_eq!(condemn(&client, &[inside]).await, []);
        assert_eq!(get(&client, victim).await.unwrap(), b"victim");
    });
}

#[test]
fn failed_pack_sync_fails_all_waiting_writes() {
    run(async {
        let data = tempfile::tempdir().unwrap();
        let disk = TestDisk::default();
        let node = Node::start(data.path(), disk.clone()).await;
        let client = node.connect();
        put_small(&client, b"makes the pack").await.unwrap();
        disk.0.fail_syncs.set(true);
        let mut answers = Vec::new();
        for seed in 0..5 {
            let client = client.clone();
            answers.push(tokio::task::spawn_local(async move {
                put_small(&client, &test_bytes(seed, 5_000)).await
            }));
        }
        for answer in answers {
            let answer = answer.await.unwrap();
            assert!(matches!(answer, Err(BlockError::Disk(_))), "{answer:?}");
        }
        node.store.wait_for_failure().await;
    });
}

#[test]
fn full_pack_is_truncated_and_a_new_one_begins() {
    run(async {
        let data = tempfile::tempdir().unwrap();
        let node = Node::start(data.path(), TestDisk::default()).await;
        let client = node.connect();
        let mut blocks = vec![put_small(&client, b"first").await.unwrap()];
        let pages = only_file(data.path(), "packs").metadata().unwrap().len() / PAGE_BYTES as u64;
        while location_of(*blocks.last().unwrap()).0 == 0 {
            assert!((blocks.len() as u64) < pages);
            let bytes = test_bytes(blocks.len() as u64, 61_000);
            blocks.push(put_small(&client, &bytes).await.unwrap());
        }
        let last_of_first = blocks[blocks.len() - 2];
        let end = location_of(last_of_first).1 + 15;
        let first = &files_below(&data.path().join("packs"))[0];
        let size = first.metadata().unwrap().len();
        assert_eq!(size, u64::from(end) * PAGE_BYTES as u64);
        for (seed, block) in blocks.iter().enumerate().skip(1) {
            let bytes = get(&client, *block).await.unwrap();
            assert_eq!(bytes, test_bytes(seed as u64, 61_000));
        }
        assert_eq!(usage(&client).await.packs, 2);
    });
}

#[test]
fn public_blocks_scope_allows_only_reads() {
    run(async {
        let data = tempfile::tempdir().unwrap();
        let node = Node::start(data.path(), TestDisk::default()).await;
        let bytes = test_bytes(1, 1_000);
        let block = put_small(&node.connect(), &bytes).await.unwrap();
        let public = || node.connect_with_scope("public-blocks");
        assert_eq!(get(&public(), block).await.unwrap(), bytes);
        let blocks = vec![block];
        for forbidden in [
            BlockCall::Create { length: 1 },
            BlockCall::Condemn {
                blocks: blocks.clone(),
            },
            BlockCall::Delete {
                blocks: blocks.clone(),
            },
            BlockCall::Unpin { blocks },
        ] {
            let refused = public().call(&forbidden, &[]).await;
            assert_eq!(
                refused.unwrap_err(),
                runtime::CallError::Lost,
                "connection closed"
            );
        }
    });
}
