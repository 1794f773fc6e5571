//! Tests of blocks in files.

use super::*;
use crate::disk::SyncMode;
use crate::disk::testing::{Event, TestDisk};
use crate::footer::FOOTER_BYTES;
use protocol::block::{BLOCK_BYTES_MAX, BlockLocation, WRITERS_MAX};
use rustix::fs::OFlags;
use rustix::io::Errno;
use std::os::unix::fs::MetadataExt;

#[test]
fn each_reader_gets_its_own_read_only_descriptor() {
    run(async {
        let data = tempfile::tempdir().unwrap();
        let node = Node::start(data.path(), TestDisk::default()).await;
        let client = node.connect();
        let bytes = test_bytes(1, 1_000_000);
        let block = put_file(&client, &bytes).await.unwrap();
        assert_eq!(
            block,
            BlockRef {
                id: id_of(&bytes),
                length: 1_000_000,
                place: BlockLocation::File
            }
        );
        assert_eq!(get(&client, block).await.unwrap(), bytes);

        let (_, first) = call(&client, open_call(block)).await.unwrap();
        let (_, second) = call(&client, open_call(block)).await.unwrap();
        for descriptor in first.iter().chain(&second) {
            let access = rustix::fs::fcntl_getfl(descriptor).unwrap() & OFlags::ACCMODE;
            assert_eq!(access, OFlags::RDONLY);
            assert_eq!(rustix::fs::tell(descriptor).unwrap(), 0);
        }
        rustix::io::read(&first[0], &mut [0; 10]).unwrap();
        assert_eq!(
            rustix::fs::tell(&second[0]).unwrap(),
            0,
            "independent offsets"
        );
    });
}

#[test]
fn writer_descriptor_is_write_only() {
    run(async {
        let data = tempfile::tempdir().unwrap();
        let node = Node::start(data.path(), TestDisk::default()).await;
        let client = node.connect();
        let (_, file) = create(&client, 100).await.unwrap();
        let read = rustix::io::pread(&file, &mut [0; 1], 0);
        assert_eq!(read, Err(Errno::BADF));
        assert_eq!(file.metadata().unwrap().size(), 0);
    });
}

#[test]
fn commit_is_answered_after_contents_and_name_are_synced() {
    run(async {
        let data = tempfile::tempdir().unwrap();
        let disk = TestDisk::default();
        let node = Node::start(data.path(), disk.clone()).await;
        let client = node.connect();
        let bytes = test_bytes(1, 200_000);
        let (writer, mut file) = create(&client, 200_000).await.unwrap();
        let inode = file.metadata().unwrap().ino();
        file.write_all(&bytes).unwrap();
        drop(file);
        disk.0.events.borrow_mut().clear();

        let fan_out = data
            .path()
            .join(format!("files/{:02x}", id_of(&bytes).0[0]));
        disk.0.hold_syncs.set(true);
        let answer = tokio::task::spawn_local({
            let client = client.clone();
            async move { commit(&client, writer, id_of(&bytes), 200_000).await }
        });
        let yield_many_times = async |times: u32| {
            for _ in 0..times {
                tokio::task::yield_now().await;
            }
        };
        yield_many_times(200).await;
        assert_eq!(disk.0.waiting_syncs.get(), 1);
        assert!(!answer.is_finished());
        let no_name = files_below(&fan_out).is_empty();
        assert!(no_name, "no name before the contents are on disk");
        disk.release_one(); // next, the sync of the directory waits
        yield_many_times(200).await;
        assert_eq!(files_below(&fan_out).len(), 1);
        assert!(!answer.is_finished(), "not before the name is on disk");
        disk.release();
        answer.await.unwrap().unwrap();

        let directory = std::fs::metadata(&fan_out).unwrap().ino();
        let expected = [
            Event::Write {
                inode,
                bytes: FOOTER_BYTES,
            },
            Event::Sync {
                inode,
                sync: SyncMode::Data,
            },
            Event::Sync {
                inode: directory,
                sync: SyncMode::All,
            },
        ];
        assert_eq!(*disk.0.events.borrow(), expected);
    });
}

#[test]
fn commits_during_a_sync_share_the_next_one() {
    run(async {
        let data = tempfile::tempdir().unwrap();
        let disk = TestDisk::default();
        let node = Node::start(data.path(), disk.clone()).await;
        let client = node.connect();
        // Twenty blocks of one partition.
        let first = id_of(&test_bytes(0, 70_000)).0[0];
        let blocks: Vec<Vec<u8>> = (0..)
            .map(|seed| test_bytes(seed, 70_000))
            .filter(|bytes| id_of(bytes).0[0] == first)
            .take(20)
            .collect();
        disk.0.events.borrow_mut().clear();
        let mut commits = Vec::new();
        for bytes in blocks {
            let client = client.clone();
            commits.push(tokio::task::spawn_local(async move {
                put_file(&client, &bytes).await.unwrap();
            }));
        }
        for commit in commits {
            commit.await.unwrap();
        }
        let events = disk.0.events.borrow();
        let names = |event: &&Event| {
            matches!(
                event,
                Event::Sync {
                    sync: SyncMode::All,
                    ..
                }
            )
        };
        let syncs = events.iter().filter(names).count();
        assert!((1..=10).contains(&syncs), "{syncs} syncs for 20 names");
    });
}

#[test]
fn commit_waits_for_a_writer_that_closes_late() {
    run(async {
        let data = tempfile::tempdir().unwrap();
        let node = Node::start(data.path(), TestDisk::default()).await;
        let client = node.connect();
        let bytes = test_bytes(1, 100_000);
        let (writer, mut file) = create(&client, 100_000).await.unwrap();
        file.write_all(&bytes).unwrap();
        let close = async {
            tokio::time::sleep(std::time::Duration::from_millis(100)).await;
            drop(file);
        };
        let (block, ()) = tokio::join!(commit(&client, writer, id_of(&bytes), 100_000), close);
        assert_eq!(get(&client, block.unwrap()).await.unwrap(), bytes);
    });
}

#[test]
fn commit_of_a_file_with_a_writer_is_refused() {
    run(async {
        let data = tempfile::tempdir().unwrap();
        let node = Node::start(data.path(), TestDisk::default()).await;
        let client = node.connect();
        let bytes = test_bytes(1, 100_000);
        let (writer, mut file) = create(&client, 100_000).await.unwrap();
        file.write_all(&bytes).unwrap();
        let try_commit = async || commit(&client, writer, id_of(&bytes), 100_000).await;

        assert_eq!(try_commit().await, Err(BlockError::StillOpen), "open");
        let copy = file.try_clone().unwrap();
        drop(file);
        assert_eq!(
            try_commit().await,
            Err(BlockError::StillOpen),
            "a duplicate"
        );
        let (one, other) = Channel::pair().unwrap();
        one.send(b"x", &[copy.as_fd()], SendFlags::empty()).unwrap();
        drop(copy);
        assert_eq!(try_commit().await, Err(BlockError::StillOpen), "in flight");
        drop((one, other));
        let block = try_commit().await.unwrap();
        assert_eq!(get(&client, block).await.unwrap(), bytes);
        assert_eq!(
            try_commit().await,
            Err(BlockError::NoSuchWriter),
            "once only"
        );
    });
}

#[test]
fn commit_with_a_wrong_length_leaves_no_file() {
    run(async {
        let data = tempfile::tempdir().unwrap();
        let node = Node::start(data.path(), TestDisk::default()).await;
        let client = node.connect();
        for written in [0, 99_999, 100_001, 300_000] {
            let bytes = test_bytes(1, written);
            let (writer, mut file) = create(&client, 100_000).await.unwrap();
            file.write_all(&bytes).unwrap();
            drop(file);
            let result = commit(&client, writer, id_of(&bytes), 100_000).await;
            assert_eq!(result, Err(BlockError::Damaged), "{written}");
            for left in ["files", "writing", "damaged"] {
                assert_eq!(files_below(&data.path().join(left)), Vec::<PathBuf>::new());
            }
        }
    });
}

#[test]
fn lengths_and_writers_out_of_bounds_are_refused() {
    run(async {
        let data = tempfile::tempdir().unwrap();
        let node = Node::start(data.path(), TestDisk::default()).await;
        let client = node.connect();
        for length in [0, BLOCK_BYTES_MAX as u32 + 1, u32::MAX] {
            let refused = create(&client, length).await;
            assert!(matches!(refused, Err(BlockError::Refused(_))), "{length}");
        }
        let mut files = Vec::new();
        for _ in 0..WRITERS_MAX {
            files.push(create(&client, 1).await.unwrap());
        }
        let one_more = create(&client, 1).await.map(|_| ());
        assert_eq!(one_more, Err(BlockError::TooManyWriters));
        // Another connection has its own writers, and cannot use these.
        let other = node.connect();
        let (writer, _) = files.pop().unwrap();
        let stolen = commit(&other, writer, BlockId([0; 32]), 1).await;
        assert_eq!(stolen, Err(BlockError::NoSuchWriter));
        create(&other, 1).await.unwrap();
        call(&client, BlockCall::Abandon { writer }).await.unwrap();
        create(&client, 1).await.unwrap();
    });
}

#[test]
fn closed_connection_loses_its_unfinished_files() {
    run(async {
        let data = tempfile::tempdir().unwrap();
        let node = Node::start(data.path(), TestDisk::default()).await;
        let client = node.connect();
        let _file = create(&client, 1_000).await.unwrap();
        assert_eq!(files_below(&data.path().join("writing")).len(), 1);
        drop(client);
        while !files_below(&data.path().join("writing")).is_empty() {
            tokio::task::yield_now().await;
        }
    });
}

#[test]
fn file_with_a_flipped_bit_is_never_served() {
    for byte in [0, 77_777, 99_999, 100_000, 100_010, 100_063] {
        run(async {
            let data = tempfile::tempdir().unwrap();
            let node = Node::start(data.path(), TestDisk::default()).await;
            let client = node.connect();
            let bytes = test_bytes(1, 100_000);
            let block = put_file(&client, &bytes).await.unwrap();
            flip_bit(&only_file(data.path(), "files"), byte);
            assert_eq!(
                get(&client, block).await,
                Err(BlockError::Damaged),
                "{byte}"
            );
            assert_eq!(get(&client, block).await, Err(BlockError::Damaged), "again");
            assert_eq!(usage(&client).await.damaged, 1);
            only_file(data.path(), "damaged");
            assert_eq!(files_below(&data.path().join("files")).len(), 0);
            // Storing the block again replaces it.
            let rewritten = put_file(&client, &bytes).await.unwrap();
            assert_eq!(get(&client, rewritten).await.unwrap(), bytes);
        });
    }
}

#[test]
fn writing_a_damaged_block_again_replaces_it() {
    run(async {
        let data = tempfile::tempdir().unwrap();
        let node = Node::start(data.path(), TestDisk::default()).await;
        let client = node.connect();
        let bytes = test_bytes(1, 100_000);
        put_file(&client, &bytes).await.unwrap();
        flip_bit(&only_file(data.path(), "files"), 5);
        // The block was not read since, so only the commit detects the damage.
        let block = put_file(&client, &bytes).await.unwrap();
        assert_eq!(get(&client, block).await.unwrap(), bytes);
        only_file(data.path(), "damaged");
        assert_eq!(files_below(&data.path().join("writing")).len(), 0);
    });
}

#[test]
fn contents_that_do_not_match_the_id_fail_the_first_read() {
    run(async {
        let data = tempfile::tempdir().unwrap();
        let node = Node::start(data.path(), TestDisk::default()).await;
        let client = node.connect();
        let (writer, mut file) = create(&client, 5).await.unwrap();
        file.write_all(b"wrong").unwrap();
        drop(file);
        let id = id_of(b"right");
        let block = commit(&client, writer, id, 5).await.unwrap();
        assert_eq!(get(&client, block).await, Err(BlockError::Damaged));
        let block = put_file(&client, b"right").await.unwrap();
        assert_eq!(get(&client, block).await.unwrap(), b"right");
    });
}

#[test]
fn commit_of_an_existing_block_keeps_the_first_file() {
    run(async {
        let data = tempfile::tempdir().unwrap();
        let node = Node::start(data.path(), TestDisk::default()).await;
        let client = node.connect();
        let bytes = test_bytes(1, 100_000);
        let block = put_file(&client, &bytes).await.unwrap();
        let inode = only_file(data.path(), "files").metadata().unwrap().ino();
        assert_eq!(put_file(&client, &bytes).await.unwrap(), block);
        let still = only_file(data.path(), "files").metadata().unwrap().ino();
        assert_eq!(still, inode);
        assert_eq!(files_below(&data.path().join("writing")).len(), 0);
    });
}

#[test]
fn wrong_length_in_a_reference_is_not_damage() {
    run(async {
        let data = tempfile::tempdir().unwrap();
        let node = Node::start(data.path(), TestDisk::default()).await;
        let client = node.connect();
        let block = put_file(&client, b"hello").await.unwrap();
        for length in [4, 6, BLOCK_BYTES_MAX as u32] {
            let result = get(&client, BlockRef { length, ..block }).await;
            assert!(matches!(result, Err(BlockError::Refused(_))), "{result:?}");
        }
        assert_eq!(get(&client, block).await.unwrap(), b"hello");
        assert_eq!(usage(&client).await.damaged, 0);
        let unknown = BlockRef {
            id: id_of(b"unknown"),
            ..block
        };
        assert_eq!(get(&client, unknown).await, Err(BlockError::NoSuchBlock));
    });
}

#[test]
fn failed_sync_fails_the_commit_and_ends_the_store() {
    run(async {
        let data = tempfile::tempdir().unwrap();
        let disk = TestDisk::default();
        let node = Node::start(data.path(), disk.clone()).await;
        let client = node.connect();
        disk.0.fail_syncs.set(true);
        let failed = put_file(&client, b"hello").await;
        assert!(matches!(failed, Err(BlockError::Disk(_))), "{failed:?}");
        assert!(node.store.wait_for_failure().await.contains("fdatasync"));
        disk.0.fail_syncs.set(false);
        let after = put_file(&client, b"other").await.map(|_| ());
        assert!(
            matches!(after, Err(BlockError::Disk(_))),
            "the store has failed"
        );
    });
}
