//! End-to-end tests of the service's guarantees to its callers.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    missing_docs,
    unreachable_pub,
    reason = "tests: a panic is the failure"
)]

#[allow(dead_code, reason = "the harness serves other tests, too")]
mod harness;

use harness::{Client, FakeBlocks, TestNode};
use protocol::block::{BlockRef, HashKey};
use protocol::bucket_settings::SettingKind;
use protocol::metadata::{
    AccessKey, Attributes, BucketId, Change, Conditions, Content, Entry, EventKind, MetadataError,
    NewObject, Operation, Part, Precondition, Reply, Rights, Upload, Versioning, request,
};
use std::sync::Arc;

fn key(id: &str) -> AccessKey {
    AccessKey {
        access_key: id.into(),
        secret_key: "secret".into(),
        name: format!("name of {id}"),
        root: false,
        create_buckets: true,
        created_ms: 0,
    }
}

fn put(bucket: BucketId, key: &str, blocks: &[BlockRef]) -> Change {
    let content = match blocks {
        [] => Content::Inline(b"text".to_vec()),
        blocks => Content::Blocks(blocks.to_vec()),
    };
    let held: u64 = blocks.iter().map(|block| u64::from(block.length)).sum();
    let object = NewObject {
        size: if blocks.is_empty() { 4 } else { held },
        etag: "0".repeat(32),
        headers: Vec::new(),
        checksum: None,
        attributes: Attributes::default(),
        encryption: None,
        content,
    };
    let (key, precondition) = (key.into(), Precondition::None);
    Change::PutObject {
        bucket,
        key,
        object,
        precondition,
        copied: false,
        event: EventKind::Put,
    }
}

fn get(bucket: BucketId, key: &str) -> Operation {
    Operation::GetObject {
        bucket,
        key: key.into(),
        version: None,
    }
}

fn delete(bucket: BucketId, key: &str) -> Change {
    let (key, precondition) = (key.into(), Precondition::None);
    Change::DeleteObject {
        bucket,
        key,
        version: None,
        precondition,
        bypass: false,
    }
}

fn keys(client: &mut Client, bucket: BucketId) -> Vec<String> {
    let list = request::ListObjects {
        bucket,
        prefix: String::new(),
        delimiter: String::new(),
        after: None,
        limit: 1_000,
    };
    let entries = client.get(list).unwrap().0.entries.to_vec().unwrap();
    entries
        .into_iter()
        .map(|entry| match entry {
            Entry::Object { key, .. } => key,
            Entry::Prefix(prefix) => prefix,
        })
        .collect()
}

fn run_sweep(client: &mut Client, grace_ms: u64) -> (u64, u64) {
    let done = client.get(request::Sweep { grace_ms }).unwrap();
    (done.seen, done.removed)
}

#[test]
fn acknowledged_changes_survive_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    let test_node = TestNode::start(directory.path());
    let mut client = test_node.connect();
    let first = client.call(Change::FirstKey { key: key("A") }).unwrap();
    let buckets: Vec<BucketId> = (0..12)
        .map(|number| client.create_bucket(&format!("bucket-{number}"), "A"))
        .collect();
    for bucket in &buckets {
        client.call(put(*bucket, "k", &[])).unwrap();
    }
    let revision = client.answer(0, Operation::Shards).revision;
    test_node.stop();

    let test_node = TestNode::start(directory.path());
    let mut client = test_node.connect();
    assert_eq!(
        client.call(Change::FirstKey { key: key("B") }).unwrap(),
        first
    );
    let list = Operation::ListBuckets {
        access_key: None,
        after: None,
        limit: 100,
    };
    let answer = client.answer(revision, list);
    assert_eq!(answer.revision, revision);
    let Reply::Buckets {
        buckets: listed,
        more,
    } = answer.result.unwrap()
    else {
        panic!("no list")
    };
    assert!(!more && listed.len() == 12);
    let states = protocol::metadata::request::GetBucketStates {
        buckets: listed.iter().map(|(bucket, _)| bucket.id).collect(),
        detail: protocol::metadata::StateDetail::None,
    };
    let states = client.get(states).unwrap().into_iter().flatten();
    let usage = states.map(|state| (state.usage.objects, state.usage.bytes));
    assert_eq!(Vec::from_iter(usage), [(1, 4); 12]);
    for bucket in buckets {
        let Reply::Object(object) = client.call(get(bucket, "k")).unwrap() else {
            panic!()
        };
        assert_eq!(object.content, Content::Inline(b"text".to_vec()));
    }
    test_node.stop();
}

#[test]
fn call_with_an_outdated_revision_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let test_node = TestNode::start(directory.path());
    let mut client = test_node.connect();
    client.call(Change::FirstKey { key: key("A") }).unwrap();
    let bucket = client.create_bucket("home", "A");
    let authorize = Operation::Authorize {
        access_key: Some("A".into()),
        bucket: Some("home".into()),
    };
    let known = client.answer(0, authorize).revision;
    assert!(client.answer(known, put(bucket, "k", &[])).result.is_ok());
    client.call(Change::CreateKey { key: key("B") }).unwrap();
    let stale = client.answer(known, put(bucket, "l", &[]));
    assert_eq!(stale.result, Err(MetadataError::Stale));
    assert!(
        client
            .answer(stale.revision, get(bucket, "k"))
            .result
            .is_ok()
    );
    assert_eq!(keys(&mut client, bucket), ["k"]);
    test_node.stop();
}

#[test]
fn no_write_takes_effect_after_its_key_is_deleted() {
    let directory = tempfile::tempdir().unwrap();
    let test_node = TestNode::start(directory.path());
    let (mut writer, mut operator) = (test_node.connect(), test_node.connect());
    operator.call(Change::FirstKey { key: key("A") }).unwrap();
    let bucket = operator.create_bucket("home", "A");
    for round in 0..10 {
        let id = format!("K{round}");
        operator.call(Change::CreateKey { key: key(&id) }).unwrap();
        let (access_key, name) = (id.clone(), String::from("home"));
        let rights = Rights {
            write: true,
            ..Rights::default()
        };
        let set = Change::SetRights {
            access_key,
            bucket: name,
            rights,
        };
        let known = operator.answer(0, set).revision;
        let before = keys(&mut operator, bucket).len();
        for number in 0..60 {
            writer.send(known, put(bucket, &format!("{round}-{number}"), &[]));
        }
        operator.call(Change::DeleteKey { access_key: id }).unwrap();
        let after = keys(&mut operator, bucket).len();
        let written = (0..60)
            .filter(|_| writer.receive().1.result.is_ok())
            .count();
        assert_eq!(after - before, written, "round {round}");
    }
    test_node.stop();
}

#[test]
fn exactly_one_of_many_conditional_puts_succeeds() {
    let directory = tempfile::tempdir().unwrap();
    let test_node = TestNode::start(directory.path());
    let mut clients: Vec<Client> = (0..16).map(|_| test_node.connect()).collect();
    let bucket = clients[0].create_bucket("home", "");
    for round in 0..20 {
        for client in &mut clients {
            let mut first = put(bucket, &format!("k{round}"), &[]);
            if let Change::PutObject { precondition, .. } = &mut first {
                *precondition = Precondition::Absent;
            }
            client.send(0, first);
        }
        let won = clients
            .iter_mut()
            .filter_map(|client| client.receive().1.result.ok())
            .count();
        assert_eq!(won, 1);
    }
    test_node.stop();
}

#[test]
fn only_an_empty_bucket_is_deleted_and_frees_its_name() {
    let directory = tempfile::tempdir().unwrap();
    let test_node = TestNode::start(directory.path());
    let mut client = test_node.connect();
    let bucket = client.create_bucket("home", "");
    let again = Operation::CreateBucket {
        name: "home".into(),
        owner: String::new(),
        hash_key: HashKey([0; 32]),
        locked: false,
    };
    let exists = MetadataError::BucketExists {
        owner: String::new(),
    };
    assert_eq!(client.call(again), Err(exists));
    client.call(put(bucket, "k", &[])).unwrap();
    let delete_bucket = || Operation::DeleteBucket {
        name: "home".into(),
    };
    assert_eq!(
        client.call(delete_bucket()),
        Err(MetadataError::BucketNotEmpty)
    );
    client.call(delete(bucket, "k")).unwrap();
    client.call(delete_bucket()).unwrap();
    assert_eq!(
        client.call(delete_bucket()),
        Err(MetadataError::NoSuchBucket)
    );
    assert_eq!(
        client.call(put(bucket, "k", &[])),
        Err(MetadataError::NoSuchBucket)
    );
    assert_ne!(client.create_bucket("home", ""), bucket);
    // A bucket for an unknown owner is not created, and leaves nothing behind.
    let (name, owner, hash_key) = ("other".into(), "nobody".into(), HashKey([0; 32]));
    let refused = client.call(Operation::CreateBucket {
        name,
        owner,
        hash_key,
        locked: false,
    });
    assert_eq!(refused, Err(MetadataError::NoSuchAccessKey));
    client.create_bucket("other", "");
    test_node.stop();
}

#[test]
fn interrupted_deletion_is_finished_at_the_next_start() {
    use metadata_raft::{Consensus, LocalNode, Store};
    use metadata_state::{AnyChange, Command};
    let directory = tempfile::tempdir().unwrap();
    let test_node = TestNode::start(directory.path());
    let mut client = test_node.connect();
    let kept = client.create_bucket("kept", "");
    let closed = client.create_bucket("closed", "");
    test_node.stop();
    // Simulate a crash: one bucket is closed and still has its name, and another exists in its
    // shard but never got its name.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    tokio::task::LocalSet::new().block_on(&runtime, async {
        let store = Store::open(directory.path(), 4, LocalNode::alone("n1"))
            .await
            .unwrap();
        for group in store.groups() {
            // This has an effect only in the bucket's own shard.
            let change = AnyChange::CloseBucket { id: closed };
            let _ = group.propose(Command { at_ms: 1, change }).await.unwrap();
        }
        let change = AnyChange::OpenBucket {
            id: BucketId(closed.0 + 1),
            name: "half".into(),
            locked: false,
        };
        let _ = store.groups()[0]
            .propose(Command { at_ms: 1, change })
            .await
            .unwrap();
        store.close().await;
    });
    let test_node = TestNode::start(directory.path());
    let mut client = test_node.connect();
    // The repair runs before this call, because both take the same lock.
    let next = client.create_bucket("closed", "");
    assert!(next > closed);
    client.call(put(next, "k", &[])).unwrap();
    client.call(put(kept, "k", &[])).unwrap();
    client.create_bucket("half", "");
    test_node.stop();
}

#[test]
fn full_sweep_removes_exactly_the_unreferenced_blocks() {
    let directory = tempfile::tempdir().unwrap();
    let test_node = TestNode::start(directory.path());
    let mut client = test_node.connect();
    let bucket = client.create_bucket("home", "");
    let referenced: Vec<BlockRef> = (0..200)
        .map(|number| test_node.blocks.commit(number))
        .collect();
    client.call(put(bucket, "k", &referenced)).unwrap();
    let pinned = test_node.blocks.commit(201);
    test_node
        .blocks
        .change(|state| assert!(state.pinned.insert(pinned)));
    for orphan in 210..220 {
        test_node.blocks.commit(orphan);
    }
    // Unreferenced blocks stay for the grace period, which begins with the first pass that finds
    // them.
    assert_eq!(run_sweep(&mut client, 60_000), (210, 0));
    test_node.advance_clock(59_000);
    assert_eq!(run_sweep(&mut client, 60_000).1, 0);
    test_node.advance_clock(1_000);
    test_node.blocks.commit(230);
    assert_eq!(run_sweep(&mut client, 60_000).1, 10);
    assert_eq!(run_sweep(&mut client, 0).1, 1);
    assert_eq!(test_node.blocks.numbers().len(), 201);
    test_node.stop();
}

#[test]
fn clock_jump_does_not_change_the_grace_period_of_unreferenced_blocks() {
    let directory = tempfile::tempdir().unwrap();
    let test_node = TestNode::start(directory.path());
    let mut client = test_node.connect();
    test_node.blocks.commit(1);
    assert_eq!(run_sweep(&mut client, 60_000), (1, 0));
    test_node.set_clock_error(18 * 3_600_000);
    test_node.blocks.commit(2);
    assert_eq!(run_sweep(&mut client, 60_000), (2, 0));
    test_node.set_clock_error(0);
    test_node.advance_clock(60_000);
    assert_eq!(run_sweep(&mut client, 60_000), (2, 2));
    test_node.stop();
}

#[test]
fn sweep_keeps_the_blocks_of_every_version() {
    let directory = tempfile::tempdir().unwrap();
    let test_node = TestNode::start(directory.path());
    let mut client = test_node.connect();
    let bucket = client.create_bucket("home", "");
    let versioning = Operation::PutVersioning {
        name: "home".into(),
        versioning: Versioning::Enabled,
    };
    client
        .call(put(bucket, "k", &[test_node.blocks.commit(1)]))
        .unwrap();
    client.call(versioning).unwrap();
    let second = client.call(put(bucket, "k", &[test_node.blocks.commit(2)]));
    let Ok(Reply::Written {
        version: Some(second),
        ..
    }) = second
    else {
        panic!("{second:?}")
    };
    client
        .call(put(bucket, "k", &[test_node.blocks.commit(3)]))
        .unwrap();
    client.call(delete(bucket, "k")).unwrap();
    test_node.advance_clock(3 * 60 * 60 * 1_000);
    assert_eq!(run_sweep(&mut client, 0), (3, 0));
    // Deleting a specific version is permanent.
    let remove = Change::DeleteObject {
        bucket,
        key: "k".into(),
        version: Some(second),
        precondition: Precondition::None,
        bypass: false,
    };
    client.call(remove).unwrap();
    test_node.advance_clock(61_000);
    test_node.blocks.wait(|state| state.blocks.len() == 2);
    assert_eq!(test_node.blocks.numbers(), [1, 3]);
    test_node.stop();
}

#[test]
fn frontends_learn_at_once_that_a_bucket_has_versions() {
    let directory = tempfile::tempdir().unwrap();
    let test_node = TestNode::start(directory.path());
    let mut client = test_node.connect();
    client.call(Change::FirstKey { key: key("A") }).unwrap();
    let bucket = client.create_bucket("home", "A");
    let authorize = || Operation::Authorize {
        access_key: Some("A".into()),
        bucket: Some("home".into()),
    };
    let known = client.answer(0, authorize()).revision;
    let versioning = |versioning| Operation::PutVersioning {
        name: "home".into(),
        versioning,
    };
    client.call(versioning(Versioning::Enabled)).unwrap();
    let stale = client.answer(known, get(bucket, "k")).result;
    assert_eq!(stale, Err(MetadataError::Stale));
    let answer = client.answer(0, authorize());
    let Ok(Reply::Authorized {
        bucket: Some(found),
        ..
    }) = answer.result
    else {
        panic!("no bucket")
    };
    assert!(found.versioned);
    // A bucket stays versioned once versioning was enabled, so nothing changes for frontends.
    client.call(versioning(Versioning::Suspended)).unwrap();
    assert!(
        client
            .answer(answer.revision, put(bucket, "k", &[]))
            .result
            .is_ok()
    );
    test_node.stop();
}

#[test]
fn blocks_of_removed_objects_are_deleted_after_grace_period() {
    let directory = tempfile::tempdir().unwrap();
    let test_node = TestNode::start(directory.path());
    let mut client = test_node.connect();
    let bucket = client.create_bucket("home", "");
    let (one, two) = (test_node.blocks.commit(1), test_node.blocks.commit(2));
    client.call(put(bucket, "k", &[one, two])).unwrap();
    client.call(put(bucket, "l", &[two])).unwrap();
    client.call(delete(bucket, "k")).unwrap();
    assert_eq!(run_sweep(&mut client, u64::MAX / 4).1, 0);
    test_node.advance_clock(61_000);
    // The service deletes the block on its own, without a sweep request.
    test_node.blocks.wait(|state| state.blocks.len() == 1);
    assert_eq!(test_node.blocks.numbers(), [2]);
    // If the store is nearly full, it does so at once.
    client.call(delete(bucket, "l")).unwrap();
    test_node.blocks.change(|state| state.nearly_full = true);
    test_node.blocks.wait(|state| state.blocks.is_empty());
    test_node.stop();
}

#[test]
fn put_waits_for_a_deletion_and_never_references_a_lost_block() {
    let directory = tempfile::tempdir().unwrap();
    let test_node = TestNode::start(directory.path());
    let (mut client, mut operator) = (test_node.connect(), test_node.connect());
    let bucket = client.create_bucket("home", "");
    let (lost, kept) = (test_node.blocks.commit(1), test_node.blocks.commit(2));
    test_node.blocks.change(|state| state.hold_deletes = true);
    operator.send(0, Operation::Sweep { grace_ms: 0 });
    test_node.blocks.wait(|state| state.deletes_held > 0);
    // The sweep is deleting both blocks. One block's writer is still running and commits it again.
    // The other block's writer is gone.
    client.send(0, put(bucket, "lost", &[lost]));
    client.send(0, put(bucket, "kept", &[kept]));
    let other = client.send(0, put(bucket, "other", &[test_node.blocks.commit(3)]));
    test_node.blocks.commit(2);
    assert_eq!(client.receive().0, other, "only the third put did not wait");
    test_node.blocks.change(|state| state.hold_deletes = false);
    let mut outcomes = [client.receive(), client.receive()];
    outcomes.sort_by_key(|(id, _)| *id);
    std::assert_matches!(outcomes[0].1.result, Err(MetadataError::Unavailable(_)));
    assert!(outcomes[1].1.result.is_ok());
    assert_eq!(keys(&mut client, bucket), ["kept", "other"]);
    let late = client.call(put(bucket, "lost", &[lost]));
    std::assert_matches!(late, Err(MetadataError::Unavailable(_)));
    // The same applies after a restart. The put succeeds once the block is committed again.
    let blocks = test_node.blocks.clone();
    test_node.stop();
    let test_node = TestNode::start_with(directory.path(), blocks);
    let mut client = test_node.connect();
    let late = client.call(put(bucket, "lost", &[lost]));
    std::assert_matches!(late, Err(MetadataError::Unavailable(_)));
    test_node.blocks.commit(1);
    client.call(put(bucket, "lost", &[lost])).unwrap();
    test_node.stop();
}

#[test]
fn sweep_reports_how_many_blocks_wait_and_until_when() {
    let directory = tempfile::tempdir().unwrap();
    let test_node = TestNode::start(directory.path());
    let mut client = test_node.connect();
    test_node.blocks.commit(1);
    test_node.blocks.commit(2);
    let mut sweep = |grace_ms| {
        let done = client.get(request::Sweep { grace_ms }).unwrap();
        (done.removed, done.waiting, done.until_ms)
    };
    let (removed, waiting, first_ms) = sweep(60_000);
    assert_eq!((removed, waiting), (0, 2));
    assert!(first_ms >= 60_000);
    let (_, _, second_ms) = sweep(60_000);
    assert_eq!(second_ms, first_ms, "the grace period continues");
    assert_eq!(sweep(0), (2, 0, 0));
    test_node.stop();
}

#[test]
fn sweep_fails_without_block_store_and_then_recovers() {
    let directory = tempfile::tempdir().unwrap();
    let blocks = Arc::new(FakeBlocks::default());
    let test_node = TestNode::start_with(directory.path(), blocks.clone());
    let mut client = test_node.connect();
    blocks.commit(1);
    assert_eq!(run_sweep(&mut client, u64::MAX / 4), (1, 0));
    blocks.change(|state| state.offline = true);
    let offline = client.call(Operation::Sweep { grace_ms: 0 });
    assert!(
        matches!(offline, Err(MetadataError::Unavailable(_))),
        "{offline:?}"
    );
    blocks.change(|state| state.offline = false);
    assert_eq!(run_sweep(&mut client, 0), (1, 1));
    test_node.stop();
}

#[test]
fn call_that_exceeds_a_bound_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let test_node = TestNode::start(directory.path());
    let mut client = test_node.connect();
    let bucket = client.create_bucket("home", "");
    let long = client.call(put(bucket, &"k".repeat(1_025), &[]));
    std::assert_matches!(long, Err(MetadataError::Refused(_)));
    let nobody = client.call(put(BucketId(99), "k", &[]));
    assert_eq!(nobody, Err(MetadataError::NoSuchBucket));
    client.call(put(bucket, "k", &[])).unwrap();
    test_node.stop();
}

#[test]
fn operator_sees_every_shard() {
    let directory = tempfile::tempdir().unwrap();
    let test_node = TestNode::start(directory.path());
    let mut client = test_node.connect();
    let shards = client.get(request::Shards).unwrap();
    assert_eq!(
        shards.iter().map(|shard| shard.number).collect::<Vec<_>>(),
        [0, 1, 2, 3]
    );
    assert!(
        shards
            .iter()
            .all(|shard| shard.leader && shard.voters == ["n1"] && shard.applied > 0)
    );
    test_node.stop();
}

#[test]
fn web_service_reads_only_public_data() {
    let directory = tempfile::tempdir().unwrap();
    let test_node = TestNode::start(directory.path());
    let mut operator = test_node.connect();
    operator.call(Change::FirstKey { key: key("A") }).unwrap();
    let bucket = operator.create_bucket("home", "A");
    operator.call(put(bucket, "k", &[])).unwrap();
    let public = || test_node.connect_in("public-objects");
    let authorize = |access_key: Option<&str>| Operation::Authorize {
        access_key: access_key.map(str::to_owned),
        bucket: Some("home".into()),
    };
    let setting = |kind| Operation::GetBucketSetting { bucket, kind };
    for may in [
        get(bucket, "k"),
        authorize(None),
        setting(SettingKind::Website),
    ] {
        assert!(public().call(may.clone()).is_ok(), "{may:?}");
    }
    let delete = Operation::DeleteBucket {
        name: "home".into(),
    };
    let keys = Operation::ListKeys {
        after: None,
        limit: 1,
    };
    let first = Change::FirstKey { key: key("B") };
    for may_not in [
        authorize(Some("A")),
        setting(SettingKind::Policy),
        keys,
        first.into(),
        delete,
        put(bucket, "l", &[]).into(),
    ] {
        let hung_up = public().disconnects_on(may_not.clone());
        assert!(hung_up, "{may_not:?}");
    }
}

/// Stores an object of one part.
fn put_multipart(client: &mut Client, bucket: BucketId, key: &str, block: BlockRef) {
    let upload = Upload {
        upload: "u".into(),
        key: key.into(),
        headers: Vec::new(),
        checksum: None,
        attributes: Attributes::default(),
        encryption: None,
        initiated_ms: 0,
    };
    client
        .call(Change::CreateUpload { bucket, upload })
        .unwrap();
    let part = Change::PutPart {
        bucket,
        key: key.into(),
        upload: "u".into(),
        number: 1,
        part: Part {
            size: block.length.into(),
            etag: "0".repeat(32),
            checksum: None,
            modified_ms: 0,
            salt: None,
            blocks: vec![block],
        },
        copied: false,
    };
    client.call(part).unwrap();
    let complete = Change::CompleteUpload {
        bucket,
        key: key.into(),
        upload: "u".into(),
        parts: vec![1],
        // The MD5 of the part's MD5.
        etag: "4ae71336e44bf9bf79d2752e234818a5-1".into(),
        checksum: None,
        precondition: Precondition::None,
    };
    client.call(complete).unwrap();
}

#[test]
fn objects_reverted_in_one_millisecond_share_no_parts() {
    let directory = tempfile::tempdir().unwrap();
    let test_node = TestNode::start(directory.path());
    let mut client = test_node.connect();
    client.call(Change::FirstKey { key: key("A") }).unwrap();
    let bucket = client.create_bucket("home", "A");
    let take_snapshot = |client: &mut Client, name: &str| {
        let take = request::TakeSnapshot {
            bucket,
            name: name.into(),
            until_ms: None,
        };
        client.get(take).unwrap().number
    };
    let revert = |snapshot: u64, prefix: &str| Operation::RevertBucket {
        bucket,
        snapshot,
        prefix: prefix.into(),
        after: None,
    };

    // After the rename and the revert, both keys stem from the same upload.
    let stored = test_node.blocks.commit(1);
    put_multipart(&mut client, bucket, "a", stored);
    let first = take_snapshot(&mut client, "first");
    let rename = Change::RenameObject {
        bucket,
        source: "a".into(),
        key: "b".into(),
        source_conditions: Conditions::default(),
        conditions: Conditions::default(),
        token: None,
    };
    client.call(rename).unwrap();
    client.call(revert(first, "a")).unwrap();
    let second = take_snapshot(&mut client, "second");

    // The clock of the test node stands still.
    client.call(delete(bucket, "b")).unwrap();
    for _ in 0..2 {
        client.call(delete(bucket, "a")).unwrap();
        client.call(revert(second, "")).unwrap();
    }
    run_sweep(&mut client, 0);
    for name in ["a", "b"] {
        let Reply::Object(object) = client.call(get(bucket, name)).unwrap() else {
            panic!("no object")
        };
        let Content::Parts { upload, .. } = object.content else {
            panic!("no parts")
        };
        let part = client.get(request::GetPart {
            bucket,
            upload,
            number: 1,
        });
        assert_eq!(part.map(|part| part.blocks), Ok(vec![stored]), "{name}");
    }
}
