//! A store with extra disks.

use super::*;
use crate::DiskSettings;
use protocol::block::DiskUsage;
use protocol::disks::DiskId;
use tempfile::TempDir;

#[derive(Clone, Copy, PartialEq)]
enum Role {
    Active,
    Draining,
    Missing,
}
use Role::{Active, Draining, Missing};

/// A data directory and two extra disks.
struct Machine {
    data: TempDir,
    disks: [TempDir; 2],
    io: TestDisk,
    memory_bytes: u64,
}

impl Machine {
    fn new() -> Self {
        Self {
            data: tempfile::tempdir().unwrap(),
            disks: std::array::from_fn(|_| tempfile::tempdir().unwrap()),
            io: TestDisk::default(),
            memory_bytes: 1 << 20,
        }
    }

    async fn start(&self, roles: &[Role]) -> (Node, Client<Blocks>) {
        let open = |directory: &TempDir| OwnedFd::from(File::open(directory.path()).unwrap());
        let extra = (1..).zip(roles).zip(&self.disks).map(|((id, role), disk)| {
            let settings = DiskSettings {
                id: DiskId(id),
                is_draining: *role == Draining,
                device: None,
                memory_bytes: self.memory_bytes,
            };
            (settings, (*role != Missing).then(|| open(disk)))
        });
        let (root, io) = (open(&self.data), self.io.clone());
        let store = Store::open_with_disks(root, extra.collect(), None, io, Rc::new(NoPeers));
        let node = Node::serve(store.await.unwrap());
        for partition in 0..=u8::MAX {
            node.store.files.count_partition(partition).unwrap();
        }
        let client = node.connect();
        (node, client)
    }

    /// Starts a store with these disks, writes `count` blocks, and stops it.
    async fn fill(&self, roles: &[Role], count: u64) -> Vec<BlockRef> {
        let (node, client) = self.start(roles).await;
        let blocks = put_many(&client, count).await;
        node.crash().await;
        blocks
    }

    /// Makes reads of one block file on this extra disk fail. Returns its path.
    fn make_unreadable(&self, disk: usize) -> PathBuf {
        let path = files_below(&self.disks[disk].path().join("files")).remove(0);
        let inode = rustix::fs::stat(&path).unwrap().st_ino;
        self.io.0.unreadable_inode.set(inode);
        path
    }

    /// The number of block files in the data directory and on each disk.
    fn files(&self) -> [usize; 3] {
        [&self.data, &self.disks[0], &self.disks[1]].map(|directory| {
            let files = directory.path().join("files");
            if files.exists() {
                files_below(&files).len()
            } else {
                0
            }
        })
    }
}

fn content(seed: u64) -> Vec<u8> {
    test_bytes(seed, 70_000)
}

async fn put_many(client: &Client<Blocks>, count: u64) -> Vec<BlockRef> {
    let mut blocks = Vec::new();
    for seed in 0..count {
        blocks.push(put_file(client, &content(seed)).await.unwrap());
    }
    unpin(client, &blocks).await;
    blocks
}

async fn assert_readable(client: &Client<Blocks>, blocks: &[BlockRef]) {
    for block in blocks {
        assert_eq!(id_of(&get(client, *block).await.unwrap()), block.id);
    }
}

async fn report(client: &Client<Blocks>) -> Vec<DiskUsage> {
    match call(client, BlockCall::Disks).await.unwrap() {
        (BlockAnswer::Disks(disks), _) => disks,
        other => panic!("{other:?}"),
    }
}

#[test]
fn large_blocks_are_spread_and_small_ones_stay() {
    run(async {
        let machine = Machine::new();
        let mut blocks = machine.fill(&[Active, Active], 10).await;
        let (_node, client) = machine.start(&[Active, Active]).await;
        blocks.push(put_small(&client, b"small").await.unwrap());
        // Repeated uploads find their blocks on either disk.
        put_many(&client, 10).await;
        let [own, first, second] = machine.files();
        assert!(own == 0 && first >= 4 && second >= 4 && first + second == 10);
        only_file(machine.data.path(), "packs");
        assert_readable(&client, &blocks).await;
        assert_eq!(
            report(&client).await[1].blocks,
            Some((first as u64, first as u64 * 70_064))
        );
        delete(&client, &condemn(&client, &blocks[..10]).await).await;
        assert_eq!((machine.files(), usage(&client).await.files), ([0; 3], 0));
    });
}

#[test]
fn sweep_and_lookups_do_not_access_a_extra_disk() {
    run(async {
        let machine = Machine::new();
        let blocks = machine.fill(&[Active], 3).await;
        let (node, client) = machine.start(&[Active]).await;
        // Any access would now fail the disk.
        std::fs::remove_dir_all(machine.disks[0].path().join("files")).unwrap();
        let next = BlockCall::CondemnNext {
            after: None,
            limit: 100,
        };
        let (answer, _) = call(&client, next).await.unwrap();
        std::assert_matches!(answer, BlockAnswer::Condemned { blocks, .. } if blocks.len() == 3);
        assert_eq!(node.store.files.appears_intact(&blocks[0].id), Ok(true));
        crate::store::scrub::scrub_all(&node.store, 0, &crate::check::Unthrottled)
            .await
            .unwrap();
        assert!(node.store.files.move_blocks(true).await);
        let disk = &report(&client).await[1];
        assert_eq!((&disk.failure, disk.blocks.unwrap().0), (&None, 3));
    });
}

#[test]
fn blocks_move_to_a_new_disk_and_back() {
    run(async {
        let machine = Machine::new();
        let blocks = machine.fill(&[], 6).await;
        for (roles, expected) in [
            (&[Active][..], [0, 6, 0]),
            (&[Draining, Active], [0, 0, 6]),
            (&[Draining, Draining], [6, 0, 0]),
        ] {
            let (node, client) = machine.start(roles).await;
            let readers = assert_readable(&client, &blocks);
            tokio::join!(node.store.files.move_blocks(true), readers);
            assert_eq!((machine.files(), usage(&client).await.files), (expected, 6));
            assert_readable(&client, &blocks).await;
            node.crash().await;
        }
    });
}

/// Runs the mover until it waits in its sync with this number: 0 is the file's, 1 the directory's.
async fn move_until_sync(
    machine: &Machine,
    node: &Node,
    sync: usize,
) -> tokio::task::JoinHandle<bool> {
    machine.io.0.hold_syncs.set(true);
    machine.io.0.permits.set(sync);
    let files = node.store.files.clone();
    let mover = tokio::task::spawn_local(async move { files.move_blocks(true).await });
    let state = &machine.io.0;
    while state.permits.get() > 0 || state.waiting_syncs.get() == 0 {
        tokio::task::yield_now().await;
    }
    mover
}

#[test]
fn drain_continues_after_a_crash_at_either_sync() {
    for (sync, at_crash) in [(0, [0, 1, 0]), (1, [0, 1, 1])] {
        run(async {
            let machine = Machine::new();
            let blocks = machine.fill(&[Active], 1).await;
            let (node, _) = machine.start(&[Draining, Active]).await;
            move_until_sync(&machine, &node, sync).await.abort();
            node.crash().await;
            machine.io.release();
            assert_eq!(machine.files(), at_crash);
            let (node, client) = machine.start(&[Draining, Active]).await;
            assert!(node.store.files.move_blocks(true).await);
            assert_eq!(machine.files(), [0, 0, 1]);
            assert_readable(&client, &blocks).await;
        });
    }
}

#[test]
fn block_deleted_during_its_move_stays_deleted() {
    for sync in [0, 1] {
        run(async {
            let machine = Machine::new();
            let blocks = machine.fill(&[Active], 1).await;
            let (node, client) = machine.start(&[Draining, Active]).await;
            let mover = move_until_sync(&machine, &node, sync).await;
            assert_eq!(
                delete(&client, &condemn(&client, &blocks).await).await,
                blocks
            );
            machine.io.release();
            assert!(mover.await.unwrap());
            assert_eq!((machine.files(), usage(&client).await.files), ([0; 3], 0));
            assert!(files_below(&machine.disks[1].path().join("writing")).is_empty());
        });
    }
}

#[test]
fn returning_disk_loses_only_verified_duplicates() {
    run(async {
        let machine = Machine::new();
        let blocks = machine.fill(&[Active, Missing], 3).await;
        machine.fill(&[Missing, Active], 3).await;
        flip_bit(&files_below(&machine.disks[1].path().join("files"))[0], 9);
        let (node, client) = machine.start(&[Active, Active]).await;
        assert_eq!(usage(&client).await.files, 3);
        node.store.files.move_blocks(true).await;
        assert_eq!(machine.files(), [0, 1, 2]);
        assert_readable(&client, &blocks).await;
        let usage = usage(&client).await;
        assert_eq!((usage.files, usage.damaged), (3, 0));
    });
}

#[test]
fn failed_disk_gets_no_writes_but_is_still_read() {
    run(async {
        let machine = Machine::new();
        let blocks = machine.fill(&[Active], 2).await;
        let (node, client) = machine.start(&[Active]).await;
        machine.io.0.fail_syncs.set(true);
        let failed = put_file(&client, &content(7)).await;
        assert!(matches!(failed, Err(BlockError::Disk(_))), "{failed:?}");
        machine.io.0.fail_syncs.set(false);
        assert!(report(&client).await[1].failure.is_some());
        // Other nodes must not count on its blocks.
        assert_eq!(node.store.files.appears_intact(&blocks[0].id), Ok(false));
        assert_eq!(node.store.shared.data_dir.stale_partitions().len(), 256);
        node.store.files.count_partition(0).unwrap();
        let measurement = node.store.shared.measurement_needed.notified();
        assert!(futures_util::FutureExt::now_or_never(measurement).is_some());
        assert_readable(&client, &blocks).await;
        put_many(&client, 1).await;
        assert_eq!(machine.files(), [1, 2, 0]);
    });
}

#[test]
fn memory_limits_the_blocks_of_a_disk() {
    for (memory_bytes, expected) in [(100, [4, 2, 0]), (250, [1, 5, 0])] {
        run(async {
            let machine = Machine {
                memory_bytes,
                ..Machine::new()
            };
            machine.fill(&[Active], 6).await;
            assert_eq!(machine.files(), expected);
        });
    }
}

#[test]
fn create_skips_a_dead_disk() {
    run(async {
        let machine = Machine::new();
        let (_node, client) = machine.start(&[Active, Active]).await;
        std::fs::remove_dir_all(machine.disks[0].path().join("writing")).unwrap();
        put_many(&client, 4).await;
        assert_eq!(machine.files(), [0, 0, 4]);
    });
}

#[test]
fn drain_rescues_the_blocks_of_a_failed_disk() {
    run(async {
        let machine = Machine::new();
        let blocks = machine.fill(&[Active], 3).await;
        // It cannot be prepared, like a read-only file system.
        let writing = machine.disks[0].path().join("writing");
        std::fs::remove_dir(&writing).unwrap();
        std::fs::write(&writing, b"").unwrap();
        let (node, client) = machine.start(&[Draining, Active]).await;
        assert_eq!(usage(&client).await.files, 0);
        assert!(node.store.files.move_blocks(true).await);
        assert_eq!(
            (machine.files(), usage(&client).await.files),
            ([0, 3, 3], 3)
        );
        assert_eq!(report(&client).await[1].blocks, Some((0, 0)));
        assert_readable(&client, &blocks).await;
    });
}

#[test]
fn scrub_finds_damage_and_is_not_repeated_after_a_restart() {
    run(async {
        let machine = Machine::new();
        let blocks = machine.fill(&[Active], 1).await;
        let (node, _) = machine.start(&[Active]).await;
        node.store.scrub_due_disks(runtime::unix_ms()).await;
        node.crash().await;
        flip_bit(&only_file(machine.disks[0].path(), "files"), 9);
        let (node, client) = machine.start(&[Active]).await;
        node.store.scrub_due_disks(runtime::unix_ms()).await;
        assert_eq!(usage(&client).await.damaged, 0);
        node.store
            .scrub_due_disks(runtime::unix_ms() + 31 * 24 * 3_600_000)
            .await;
        node.crash().await;
        only_file(machine.disks[0].path(), "damaged");
        let (_node, client) = machine.start(&[Active]).await;
        assert_eq!(get(&client, blocks[0]).await, Err(BlockError::Damaged));
        put_many(&client, 1).await;
        assert_readable(&client, &blocks).await;
        assert_eq!(usage(&client).await.damaged, 0);
    });
}

#[test]
fn storing_a_block_again_keeps_its_intact_file() {
    run(async {
        let machine = Machine::new();
        let blocks = machine.fill(&[Active, Missing], 1).await;
        machine.fill(&[Missing, Active], 1).await;
        // The new file is written to the first disk.
        let (node, client) = machine.start(&[Active, Draining]).await;
        machine.make_unreadable(0);
        put_many(&client, 1).await;
        node.store.shared.data_dir.finish_removals().await;
        assert_eq!(machine.files(), [0, 0, 1]);
        assert_readable(&client, &blocks).await;
        let usage = usage(&client).await;
        assert_eq!((usage.files, usage.damaged), (1, 0));
    });
}

#[test]
fn unreadable_duplicate_is_copied_again() {
    run(async {
        let machine = Machine::new();
        let blocks = machine.fill(&[Active, Missing], 1).await;
        machine.fill(&[Missing, Active], 1).await;
        let (node, client) = machine.start(&[Draining, Active]).await;
        machine.make_unreadable(1);
        assert!(!node.store.files.move_blocks(false).await);
        assert_eq!(machine.files(), [0, 1, 0]);
        assert_readable(&client, &blocks).await;
        // The next file may get the same inode.
        machine.io.0.unreadable_inode.set(0);
        assert!(node.store.files.move_blocks(false).await);
        assert_eq!(
            (machine.files(), usage(&client).await.files),
            ([0, 0, 1], 1)
        );
        assert_eq!(report(&client).await[1].failure, None);
    });
}

#[test]
fn bad_sector_fails_a_draining_disk_after_its_other_blocks_have_moved() {
    run(async {
        let machine = Machine::new();
        machine.fill(&[Active], 6).await;
        let (node, client) = machine.start(&[Draining, Active]).await;
        let unreadable = machine.make_unreadable(0);
        assert!(!node.store.files.move_blocks(false).await);
        // A failed disk would have kept the files of the blocks that have moved.
        assert_eq!(only_file(machine.disks[0].path(), "files"), unreadable);
        assert_eq!(machine.files(), [0, 1, 5]);
        assert!(report(&client).await[1].failure.is_some());
    });
}

#[test]
fn rescued_block_is_unsynced_until_its_directory_is_synced() {
    run(async {
        let machine = Machine::new();
        let blocks = machine.fill(&[Active], 1).await;
        let (node, _) = machine.start(&[Draining, Active]).await;
        node.store.shared.data_dir.disks[0].fail("writing", rustix::io::Errno::IO);
        let mover = move_until_sync(&machine, &node, 1).await;
        let queue = &node.store.files.publish_queue;
        assert!(queue.is_unsynced(&blocks[0].id));
        machine.io.release();
        assert!(mover.await.unwrap());
        assert!(!queue.is_unsynced(&blocks[0].id));
    });
}

/// Lets time pass while only hung operations are in progress.
async fn skip_seconds(seconds: u64) {
    tokio::time::pause();
    tokio::time::sleep(std::time::Duration::from_secs(seconds)).await;
    tokio::time::resume();
}

#[test]
fn hung_disk_delays_only_its_own_requests_and_recovers() {
    run(async {
        let machine = Machine::new();
        let on_first = machine.fill(&[Active], 1).await;
        let (node, client) = machine.start(&[Active, Active]).await;
        let (thaw, frozen) = std::sync::mpsc::channel();
        node.store.shared.data_dir.disks[0].submit("hanging", move |_| frozen.recv().unwrap());
        let others = async {
            skip_seconds(6).await;
            for seed in 1..5 {
                let block = put_file(&client, &content(seed)).await.unwrap();
                assert_readable(&client, &[block]).await;
            }
            assert_eq!(machine.files(), [0, 1, 4]);
            skip_seconds(60).await;
        };
        let (read, ()) = tokio::join!(node.store.files.read_block(&on_first[0].id), others);
        assert_eq!(read, Err(BlockError::NoSuchBlock));
        let disks = report(&client).await;
        let failures = [1, 2].map(|disk| disks[disk].failure.as_deref());
        assert_eq!(failures, [Some("it does not respond"), None]);
        assert_eq!(node.store.files.appears_intact(&on_first[0].id), Ok(false));
        assert_eq!(usage(&client).await.damaged, 0);
        thaw.send(Ok(())).unwrap();
        assert_eq!(node.store.wait_for_recovered_disk().await, DiskId(1));
    });
}

#[test]
fn hung_syncs_are_not_acknowledged_and_block_no_other_disk() {
    run(async {
        let machine = Machine::new();
        let (node, client) = machine.start(&[Active]).await;
        let state = &machine.io.0;
        state.hold_syncs.set(true);
        let writes = (0..8).map(async |seed| put_file(&client, &content(seed)).await);
        let other = async {
            while state.waiting_syncs.get() < 3 {
                tokio::task::yield_now().await;
            }
            node.store.shared.data_dir.finish_removals().await;
            skip_seconds(6).await;
            // The syncs that are waiting are not woken.
            state.hold_syncs.set(false);
            put_file(&client, &content(9)).await.unwrap();
            assert_eq!(state.waiting_syncs.get(), 3);
            skip_seconds(30).await;
        };
        let (results, ()) = tokio::join!(futures_util::future::join_all(writes), other);
        // Writes that had no file yet have gone to the data directory.
        let stored = Vec::from_iter(results.into_iter().flatten());
        assert!(stored.len() <= 5);
        assert_eq!(machine.files(), [1 + stored.len(), 0, 0]);
        assert_eq!(
            report(&client).await[1].failure.as_deref(),
            Some("it does not respond")
        );
    });
}

#[test]
fn failed_rename_is_not_acknowledged() {
    run(async {
        let machine = Machine::new();
        let (node, client) = machine.start(&[Active]).await;
        let (files, bytes) = (&node.store.files, content(0));
        let (id, key) = (id_of(&bytes), protocol::block::HashKey([0; 32]));
        let number = files.write_block(&id, key, bytes.into()).await.unwrap();
        std::fs::remove_file(only_file(machine.disks[0].path(), "writing")).unwrap();
        std::assert_matches!(files.publish(number, id).await, Err(BlockError::Disk(_)));
        assert_eq!(files.appears_intact(&id), Ok(false));
        assert!(report(&client).await[1].failure.is_some());
    });
}

#[test]
fn move_waits_for_a_missing_disk_with_the_only_copies() {
    // The disk, the number of copies, the next replica, and the settled version.
    for (role, copies, next, settled) in [
        (Missing, 1, 1, 0),
        (Active, 1, 1, 1),
        (Missing, 2, 1, 1),
        (Missing, 1, 0, 1),
    ] {
        run(async {
            let machine = Machine::new();
            let (node, _client) = machine.start(&[role]).await;
            let mut placement = single_node_placement();
            let (name, zone) = ("n1".into(), "z1".into());
            placement.nodes.push(PlacedNode { name, zone });
            placement.copies = copies;
            placement.next = Some(vec![vec![next]; PARTITIONS]);
            let replication = &node.store.replication;
            replication.set_placement(placement).await.unwrap();
            tokio::time::pause();
            let audits = replication.clone().run_audits();
            let _ = tokio::time::timeout(std::time::Duration::from_secs(30), audits).await;
            assert_eq!(replication.settled_version(), settled);
        });
    }
}
