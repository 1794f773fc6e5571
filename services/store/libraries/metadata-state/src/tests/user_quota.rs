//! The quota of a user covers everything in all buckets that the user owns.

use super::snapshots::{drop_snapshot, take};
use super::*;
use crate::testing::check_invariants;
use protocol::metadata::{Footprint, Quota};

/// The size of [`block`].
const BLOCK: u64 = 4 << 20;

fn allowance(blocks_max: u64, objects_max: u64) -> Allowance {
    Allowance {
        limit: Footprint {
            bytes: blocks_max * BLOCK,
            objects: objects_max,
        },
        neighbours: Vec::new(),
        elsewhere: Footprint::default(),
    }
}

/// Applies a change as the leader proposes it. False if the quota refuses it.
fn fits(store: &mut MemoryStore, allowance: &Allowance, change: Change) -> bool {
    run(store, AnyChange::MeterBucket { bucket: BUCKET }).unwrap();
    let is_needed = needs_allowance(&*store, &change).unwrap();
    let change = AnyChange::from(change).metered(is_needed.then(|| allowance.clone()));
    match run(store, change) {
        Err(MetadataError::QuotaExceeded(_)) => false,
        outcome => outcome.map(|_| true).unwrap(),
    }
}

fn large(key: &str, numbers: &[u8]) -> Change {
    put(key, Content::Blocks(blocks(numbers)))
}

/// The footprint of [`BUCKET`] as blocks and objects.
fn measured(store: &MemoryStore) -> (u64, u64) {
    let Footprint { bytes, objects } = footprint(store, BUCKET).unwrap();
    (bytes / BLOCK, objects)
}

#[test]
fn other_buckets_count_in_this_shard_and_elsewhere() {
    let mut store = store_with_bucket();
    register(&mut store, 2, "other", "").unwrap();
    let mut in_other = large("a", &[1]);
    if let Change::PutObject { bucket, .. } = &mut in_other {
        *bucket = BucketId(2);
    }
    run(&mut store, in_other).unwrap();
    let mut quota = allowance(3, 100);
    quota.neighbours = vec![BucketId(2), BucketId(99)];
    quota.elsewhere.bytes = BLOCK;
    assert!(!fits(&mut store, &quota, large("b", &[2, 3])));
    assert_eq!(garbage_numbers(&store), [2, 3]);
    assert!(fits(&mut store, &quota, large("b", &[4])));
    assert!(!fits(&mut store, &quota, put("c", inline("x"))));
    // Over a lowered quota, an object can still shrink.
    assert!(fits(&mut store, &allowance(0, 0), put("b", inline("x"))));
}

#[test]
fn parts_count_until_their_upload_ends() {
    let (mut store, quota) = (store_with_bucket(), allowance(3, 100));
    // This part is older than the meter.
    run(&mut store, create_upload("k", "u")).unwrap();
    run(&mut store, put_part("k", "u", 1, &[1, 2])).unwrap();
    assert!(!fits(&mut store, &quota, put_part("k", "u", 2, &[3, 4])));
    assert!(fits(&mut store, &quota, put_part("k", "u", 2, &[3])));
    assert_eq!(measured(&store), (3, 3));
    let etag = multipart_etag(&[part_md5(1, &[1, 2])]);
    assert!(fits(&mut store, &quota, complete("k", "u", &[1], &etag)));
    assert_eq!(measured(&store), (2, 1));
    reclaim_all(&mut store);
    assert_eq!(measured(&store), (2, 1));
    check_invariants(&store);
}

#[test]
fn snapshots_keep_deleted_objects_in_the_quota() {
    let (mut store, quota) = (store_with_bucket(), allowance(2, 100));
    assert!(fits(&mut store, &quota, large("a", &[1, 2])));
    let Ok(Reply::Snapshot(snapshot)) = run(&mut store, take("before")) else {
        panic!("no snapshot")
    };
    assert!(!fits(&mut store, &quota, large("a", &[3])));
    assert!(fits(&mut store, &quota, delete("a")));
    assert_eq!(measured(&store), (2, 1));
    assert!(!fits(&mut store, &quota, large("b", &[3])));
    run(&mut store, drop_snapshot(snapshot.number)).unwrap();
    reclaim_all(&mut store);
    assert!(fits(&mut store, &quota, large("b", &[3, 4])));
    check_invariants(&store);
}

#[test]
fn data_that_is_newer_than_a_snapshot_counts_while_it_is_kept() {
    let (mut store, quota) = (store_with_bucket(), allowance(100, 100));
    run(&mut store, take("empty")).unwrap();
    // This many blocks are in a row of their own.
    let many = Vec::from_iter(1..=20);
    for change in [
        large("a", &many),
        delete("a"),
        create_upload("b", "u"),
        put_part("b", "u", 1, &[21, 22]),
        abort("b", "u"),
    ] {
        assert!(fits(&mut store, &quota, change));
    }
    reclaim_all(&mut store);
    assert_eq!(counts(&store).len(), 22);
    assert_eq!(measured(&store), (22, 2));
    check_invariants(&store);
}

#[test]
fn revert_needs_room_for_the_restored_bytes() {
    let mut store = store_with_bucket();
    assert!(fits(&mut store, &allowance(2, 100), large("a", &[1, 2])));
    let Ok(Reply::Snapshot(snapshot)) = run(&mut store, take("before")) else {
        panic!("no snapshot")
    };
    run(&mut store, delete("a")).unwrap();
    let revert = |blocks_max| {
        let change = AnyChange::Revert {
            bucket: BUCKET,
            snapshot: snapshot.number,
            key: "a".into(),
        };
        change.metered(Some(allowance(blocks_max, 100)))
    };
    let refused = run(&mut store, revert(3));
    std::assert_matches!(refused, Err(MetadataError::QuotaExceeded(_)));
    assert_eq!(measured(&store), (2, 1));
    run(&mut store, revert(4)).unwrap();
    assert_eq!(measured(&store), (4, 2));
    check_invariants(&store);
}

#[test]
fn renames_under_a_snapshot_need_room_for_rows_only() {
    let (mut store, quota) = (store_with_bucket(), allowance(1, 4));
    assert!(fits(&mut store, &quota, large("a", &[1])));
    run(&mut store, take("before")).unwrap();
    assert!(fits(&mut store, &quota, rename("a", "b")));
    assert!(fits(&mut store, &quota, rename("b", "c")));
    assert!(!fits(&mut store, &quota, rename("c", "d")));
}

#[test]
fn empty_objects_uploads_and_markers_are_not_free() {
    let (mut store, quota) = (store_with_bucket(), allowance(1, 3));
    set_versioning(&mut store, Versioning::Enabled);
    for change in [put("a", inline("")), create_upload("b", "u"), delete("c")] {
        assert!(fits(&mut store, &quota, change));
    }
    for change in [
        put("a", inline("")),
        create_upload("b", "v"),
        put_part("b", "u", 1, &[]),
        delete("c"),
    ] {
        assert!(!fits(&mut store, &quota, change));
    }
    assert!(fits(&mut store, &quota, delete("a")));
    assert_eq!(measured(&store), (0, 4));
}

#[test]
fn quota_of_the_bucket_still_counts_parts() {
    let (mut store, owner) = (store_with_bucket(), allowance(10, 100));
    let quota = Quota {
        objects_max: None,
        bytes_max: Some(BLOCK),
    };
    let bucket = BUCKET;
    run(&mut store, Change::SetQuota { bucket, quota }).unwrap();
    assert!(fits(&mut store, &owner, create_upload("k", "u")));
    assert!(fits(&mut store, &owner, put_part("k", "u", 1, &[1])));
    assert!(!fits(&mut store, &owner, put_part("k", "u", 2, &[2])));
}

#[test]
fn deleted_bucket_leaves_no_meter() {
    let mut store = store_with_bucket();
    let id = BUCKET;
    run(&mut store, AnyChange::MeterBucket { bucket: id }).unwrap();
    run(&mut store, AnyChange::CloseBucket { id }).unwrap();
    run(&mut store, AnyChange::ForgetBucket { id }).unwrap();
    run(&mut store, AnyChange::MeterBucket { bucket: id }).unwrap();
    assert_eq!(store, MemoryStore::default());
}
