//! Tests of consensus over the real database: openraft's own test suite for storage, restarts,
//! kills and snapshots.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::print_stdout,
    reason = "tests: a panic is the failure"
)]

mod commit_hint;
mod damage;
mod lagging;

use super::data_dir::{DataDir, NodeConfig};
use super::disk::Disk;
use super::log::Log;
use super::shard::Shard;
use super::state_machine::StateMachine;
use super::types::{Entry, LogId, Types};
use super::*;
use metadata_state::testing::check_invariants;
use metadata_state::{AnyChange, MemoryStore};
use openraft::entry::RaftEntry;
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::vote::RaftLeaderId;
use protocol::metadata::{
    Attributes, BucketId, Change, Content, EventKind, NewObject, Operation, Precondition, Reply,
};
use std::io::{BufRead, BufReader};
use std::ops::ControlFlow;
use std::path::Path;
use std::process::{Command as Process, Stdio};
use std::rc::Rc;
use std::time::{Duration, Instant};
use tempfile::TempDir;

pub(crate) fn on_one_thread<F: Future>(test: F) -> F::Output {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    tokio::task::LocalSet::new().block_on(&runtime, test)
}

pub(crate) fn open_disk(directory: &Path) -> Rc<Disk> {
    let data_dir = DataDir::new(directory);
    let superblock = Rc::new(data_dir.superblock().unwrap());
    let config = NodeConfig {
        shards: 4,
        node: Some(77),
        accept_loss_token: String::new(),
    };
    Disk::start(data_dir.open(&superblock, &config).unwrap(), superblock).unwrap()
}

struct Builder;

impl StoreBuilder<Types, Log, StateMachine, TempDir> for Builder {
    async fn build(&self) -> Result<(TempDir, Log, StateMachine), openraft::StorageError<Types>> {
        let directory = tempfile::tempdir().unwrap();
        let disk = open_disk(directory.path());
        let shard = Rc::new(Shard::open(&disk, 3).unwrap());
        Ok((directory, Log::new(&shard), StateMachine { shard }))
    }
}

#[test]
fn storage_passes_the_test_suite_of_openraft() {
    on_one_thread(Suite::test_all(Builder)).unwrap();
}

const BUCKET: BucketId = BucketId(5);

fn put(number: u64, precondition: Precondition) -> Command {
    // Mix short values, stored in the row, with long ones, stored in blob files.
    let bytes = vec![number as u8; if number.is_multiple_of(3) { 3_000 } else { 30 }];
    let object = NewObject {
        size: bytes.len() as u64,
        etag: format!("etag-{number}"),
        headers: Vec::new(),
        checksum: None,
        attributes: Attributes::default(),
        encryption: None,
        content: Content::Inline(bytes),
    };
    let change = Change::PutObject {
        bucket: BUCKET,
        key: format!("key-{number:06}"),
        object,
        precondition,
        copied: false,
        event: EventKind::Put,
    };
    Command {
        at_ms: number,
        change: change.into(),
    }
}

fn open_bucket() -> Command {
    Command {
        at_ms: 1,
        change: AnyChange::OpenBucket {
            id: BUCKET,
            name: "home".into(),
            locked: false,
        },
    }
}

/// Returns all rows of a shard's state.
pub(crate) fn rows(shard: &impl Rows) -> MemoryStore {
    let mut store = MemoryStore::default();
    shard
        .scan(&[], &[255], &mut |key, value| {
            store.rows.insert(key.to_vec(), value.to_vec());
            ControlFlow::Continue(())
        })
        .unwrap();
    store
}

fn has(rows: &impl Rows, number: u64) -> bool {
    let get = Operation::GetObject {
        bucket: BUCKET,
        key: format!("key-{number:06}"),
        version: None,
    };
    matches!(
        metadata_state::read(rows, &get).unwrap(),
        Some(Ok(Reply::Object(_)))
    )
}

async fn open(directory: &Path) -> Store {
    Store::open(directory, 4, local_node(Some(77)))
        .await
        .unwrap()
}

fn local_node(raft_id: Option<u64>) -> LocalNode {
    LocalNode {
        raft_id,
        ..LocalNode::alone("n1")
    }
}

#[test]
fn acknowledged_writes_survive_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    let before = on_one_thread(async {
        let store = open(directory.path()).await;
        let group = store.groups()[2].clone();
        group.propose(open_bucket()).await.unwrap().unwrap();
        for number in 0..700 {
            group
                .propose(put(number, Precondition::None))
                .await
                .unwrap()
                .unwrap();
            assert!(has(group.read().await.unwrap(), number));
        }
        let before = rows(group.read().await.unwrap());
        store.close().await;
        before
    });
    on_one_thread(async {
        let store = open(directory.path()).await;
        let group = &store.groups()[2];
        assert_eq!(rows(group.read().await.unwrap()), before);
        assert!(
            rows(store.groups()[1].read().await.unwrap())
                .rows
                .is_empty()
        );
        check_invariants(&before);
        let status = group.status();
        assert_eq!(
            (status.number, status.leader, status.voters),
            (2, true, vec!["n1".into()])
        );
        store.close().await;
    });
}

#[test]
fn long_read_sees_one_moment_and_blocks_no_write() {
    let directory = tempfile::tempdir().unwrap();
    on_one_thread(async {
        let store = open(directory.path()).await;
        let group = store.groups()[2].clone();
        group.propose(open_bucket()).await.unwrap().unwrap();
        let put = |number| group.propose(put(number, Precondition::None));
        put(1).await.unwrap().unwrap();
        let (end, ended) = std::sync::mpsc::channel();
        let rows = group.read().await.unwrap();
        let read = rows.spawn_read(move |rows| {
            ended.recv().unwrap();
            Ok((has(rows, 1), has(rows, 2)))
        });
        // These writes start after the read, and end before the read can continue.
        let others = async {
            put(2).await.unwrap().unwrap();
            assert!(has(group.read().await.unwrap(), 2));
            end.send(()).unwrap();
        };
        let (seen, ()) = tokio::join!(read, others);
        assert_eq!(seen.unwrap(), (true, false));
        store.close().await;
    });
}

#[test]
fn lookups_do_not_count_towards_a_merge() {
    let directory = tempfile::tempdir().unwrap();
    on_one_thread(async {
        let disk = open_disk(directory.path());
        let shard = Shard::open(&disk, 3).unwrap();
        // In tests, every scan counts as slow, and any time at all exceeds this merge's duration.
        let has_counted = || disk.gaps.take().wants_merge(Duration::from_nanos(1));
        shard.spawn_read(|view| Ok(rows(view))).await.unwrap();
        assert!(has_counted());
        shard.spawn_lookups(|view| Ok(rows(view))).await.unwrap();
        assert!(!has_counted());
        disk.close();
    });
}

#[test]
fn log_of_a_lone_voter_stays_short() {
    let directory = tempfile::tempdir().unwrap();
    on_one_thread(async {
        let store = open(directory.path()).await;
        let group = store.groups()[0].clone();
        group.propose(open_bucket()).await.unwrap().unwrap();
        for number in 0..1_500 {
            group
                .propose(put(number, Precondition::None))
                .await
                .unwrap()
                .unwrap();
        }
        // The log is purged after the responses are sent.
        let limit = Instant::now() + Duration::from_secs(60);
        loop {
            let read: &Shard = group.read().await.unwrap();
            let entries = read.disk.entries().count(0);
            let in_memory = read.raft_state().tail.len();
            if entries < 520 && in_memory < 8 {
                break;
            }
            assert!(
                Instant::now() < limit,
                "{entries} entries of 1,500 are left, {in_memory} of them in memory"
            );
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        store.close().await;
    });
}

#[test]
fn concurrent_proposals_are_all_applied() {
    let directory = tempfile::tempdir().unwrap();
    on_one_thread(async {
        let store = open(directory.path()).await;
        for group in store.groups() {
            group.propose(open_bucket()).await.unwrap().unwrap();
        }
        let all = (0..800).map(|number| {
            let group = store.groups()[number as usize % 4].clone();
            async move {
                group
                    .propose(put(number, Precondition::Absent))
                    .await
                    .unwrap()
            }
        });
        let outcomes = futures_util::future::join_all(all).await;
        assert!(outcomes.iter().all(Result::is_ok));
        for number in 0..800 {
            assert!(has(
                store.groups()[number as usize % 4].read().await.unwrap(),
                number
            ));
        }
        store.close().await;
    });
}

#[test]
fn failure_returns_the_reason_of_an_abort() {
    let directory = tempfile::tempdir().unwrap();
    on_one_thread(async {
        let store = open(directory.path()).await;
        store.abort(Error::Damaged("example"));
        std::assert_matches!(store.failure().await, Error::Damaged("example"));
        store.close().await;
    });
}

#[test]
fn different_number_of_shards_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    on_one_thread(async { open(directory.path()).await.close().await });
    on_one_thread(async {
        let refused = Store::open(directory.path(), 8, local_node(Some(77))).await;
        assert!(matches!(refused, Err(Error::Shards { set: 8, found: 4 })));
    });
}

#[test]
fn installed_snapshot_has_the_same_rows() {
    let (one, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    on_one_thread(async {
        let (one, other) = (open(one.path()).await, open(other.path()).await);
        let (from, to) = (&one.groups()[1], &other.groups()[1]);
        from.propose(open_bucket()).await.unwrap().unwrap();
        for number in 0..300 {
            from.propose(put(number, Precondition::None))
                .await
                .unwrap()
                .unwrap();
        }
        // Neither the existing rows nor those of an earlier attempt may remain.
        to.propose(open_bucket()).await.unwrap().unwrap();
        to.propose(put(9_999, Precondition::None))
            .await
            .unwrap()
            .unwrap();
        let mut abandoned = to.receive_snapshot().await.unwrap();
        let mut view = from.snapshot().await.unwrap();
        let first = view.chunk().await.unwrap().unwrap();
        abandoned.push(&first).await.unwrap();
        drop(abandoned);

        let (mut chunks, mut view) = (0, from.snapshot().await.unwrap());
        from.propose(put(300, Precondition::None))
            .await
            .unwrap()
            .unwrap(); // After the snapshot.
        let mut staged = to.receive_snapshot().await.unwrap();
        while let Some(chunk) = view.chunk().await.unwrap() {
            assert!(chunk.len() < CHUNK_BYTES_MAX + 1_024);
            staged.push(&chunk).await.unwrap();
            chunks += 1;
        }
        let (last_log_id, last_membership) = view.position().unwrap();
        let meta = super::types::SnapshotMeta {
            last_log_id,
            last_membership,
        };
        let receiver = to.shard.clone();
        snapshot::install(&receiver, &meta, Snapshot::Staged(staged))
            .await
            .unwrap();
        let mut expected = rows(from.read().await.unwrap());
        // The name appears in the keys of both of that object's rows: its head, and its content
        // (where the version's order follows the name).
        let name = b"key-000300";
        expected
            .rows
            .retain(|key, _| !key.windows(name.len()).any(|part| part == name));
        let mut received = rows(&*receiver);
        // The usage includes the object that was added after the snapshot.
        for store in [&mut expected, &mut received] {
            store.rows.retain(|key, _| key.first() != Some(&b'b'));
        }
        assert!(chunks > 3);
        assert_eq!(received, expected);
        let stored = receiver.disk.state().prefix(1_u16.to_be_bytes()).count();
        assert_eq!(
            stored,
            received.rows.len() + 1,
            "no rows of other generations remain"
        );
        one.close().await;
        other.close().await;
    });
}

#[test]
fn directory_of_another_node_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    for (number, is_same_node) in [(Some(77), true), (None, true), (Some(78), false)] {
        on_one_thread(async {
            match Store::open(directory.path(), 4, local_node(number)).await {
                Ok(store) => {
                    assert!(is_same_node && store.raft_id() == 77);
                    store.close().await;
                }
                Err(error) => assert!(matches!(error, Error::Node) && !is_same_node, "{error}"),
            }
        });
    }
}

pub(crate) fn log_id(index: u64) -> LogId {
    let leader = openraft::alias::LeaderIdOf::<Types>::new(1, 0);
    LogId::new(leader.to_committed(), index)
}

fn indexes(shard: &Shard, from: u64, to: u64) -> Vec<u64> {
    let entries = shard.entries(from, to, usize::MAX).unwrap();
    entries.iter().map(RaftEntry::index).collect()
}

#[test]
fn entries_are_readable_before_and_after_they_are_durable() {
    let directory = tempfile::tempdir().unwrap();
    on_one_thread(async {
        let disk = open_disk(directory.path());
        let shard = Rc::new(Shard::open(&disk, 0).unwrap());
        let blank = |index| Entry::new_blank(log_id(index));
        shard.append((0..10).map(blank), || {}).unwrap();
        assert_eq!(indexes(&shard, 2, 5), [2, 3, 4]);
        shard
            .store_applied(Vec::new(), metadata_state::Affected::All, log_id(6), None)
            .unwrap();
        shard.disk.write_and_wait(Vec::new()).await.unwrap();
        assert_eq!(shard.raft_state().tail.len(), 3);
        assert_eq!(indexes(&shard, 5, 9), [5, 6, 7, 8]);
        shard.truncate_after(Some(log_id(7)));
        assert_eq!(indexes(&shard, 5, 99), [5, 6, 7]);
        shard.append((8..12).map(blank), || {}).unwrap();
        assert_eq!(indexes(&shard, 0, 99), (0..12).collect::<Vec<u64>>());
        shard.purge(log_id(3));
        shard.disk.write_and_wait(Vec::new()).await.unwrap();
        assert_eq!(indexes(&shard, 0, 99), (4..12).collect::<Vec<u64>>());
        assert_eq!(shard.entries(4, 99, 1).unwrap().len(), 1, "at least one");
        disk.close();
    });
    on_one_thread(async {
        let disk = open_disk(directory.path());
        let reopened = Shard::open(&disk, 0).unwrap();
        assert_eq!(reopened.raft_state().last, Some(log_id(11)));
        assert_eq!(indexes(&reopened, 4, 99), (4..12).collect::<Vec<u64>>());
        disk.close();
    });
}

#[test]
fn committed_index_beyond_the_log_is_ignored_at_the_start() {
    for (committed, expected) in [(3, Some(log_id(3))), (9, None)] {
        let directory = tempfile::tempdir().unwrap();
        on_one_thread(async {
            let disk = open_disk(directory.path());
            let shard = Rc::new(Shard::open(&disk, 0).unwrap());
            let entries = (0..5).map(|index| Entry::new_blank(log_id(index)));
            shard.save_committed(Some(log_id(committed))).unwrap();
            shard.append(entries, || {}).unwrap();
            shard.disk.write_and_wait(Vec::new()).await.unwrap();
            disk.close();
        });
        on_one_thread(async {
            let disk = open_disk(directory.path());
            let reopened = Shard::open(&disk, 0).unwrap();
            assert_eq!(reopened.raft_state().last, Some(log_id(4)));
            assert_eq!(reopened.raft_state().committed, expected);
            disk.close();
        });
    }
}

/// The environment variable that passes the data directory to the child process. Only the test that
/// kills the child sets it.
const CHILD: &str = "TROUSSEAU_TEST_CRASH_DIRECTORY";

/// Not a test itself, but the process that the next test kills.
#[test]
fn child_that_is_killed() {
    let Ok(directory) = std::env::var(CHILD) else {
        return;
    };
    on_one_thread(async {
        let store = open(Path::new(&directory)).await;
        let group = store.groups()[1].clone();
        group.propose(open_bucket()).await.unwrap().ok();
        let first = (0..u64::MAX)
            .find(|number| !has(group.rows(), *number))
            .unwrap();
        // Eight writers with separate numbers, so that acknowledgements arrive out of order.
        let writers = (0..8).map(|writer| {
            let group = group.clone();
            async move {
                for round in 0..u64::MAX {
                    let number = first + round * 8 + writer;
                    group
                        .propose(put(number, Precondition::None))
                        .await
                        .unwrap()
                        .unwrap();
                    println!("acknowledged {number}");
                }
            }
        });
        futures_util::future::join_all(writers).await;
    });
}

#[test]
fn killed_process_loses_no_acknowledged_write() {
    let directory = tempfile::tempdir().unwrap();
    let mut acknowledged = Vec::new();
    for round in 0..8_u64 {
        let mut child = Process::new(std::env::current_exe().unwrap())
            .args(["tests::child_that_is_killed", "--exact", "--nocapture"])
            .env(CHILD, directory.path())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let mut seen = 0;
        for line in lines {
            // Output from before the kill may still arrive, and all of it counts.
            if let Some(number) = line.unwrap().strip_prefix("acknowledged ") {
                acknowledged.push(number.parse::<u64>().unwrap());
                seen += 1;
                if seen == 20 + round * 37 {
                    child.kill().unwrap(); // SIGKILL
                }
            }
        }
        child.wait().unwrap();
        assert!(seen > 0, "the child acknowledged no write");
        on_one_thread(async {
            let store = open(directory.path()).await;
            let group = &store.groups()[1];
            let read = group.read().await.unwrap();
            for number in &acknowledged {
                assert!(has(read, *number), "acknowledged write {number} is missing");
            }
            check_invariants(&rows(read));
            store.close().await;
        });
    }
}
