//! Tests of snapshots, reverts, and the reads and restores that backups use. `sequences.rs` covers
//! the same features with random changes.

use super::*;
use crate::testing::check_invariants;
use proptest::prelude::*;
use protocol::metadata::{AfterVersion, BACKUP_INTERVAL_MIN_MS, StoredVersion};

/// A version with its parts.
pub(super) type Copy = (StoredVersion, Vec<(u16, Part)>);

/// The change that takes a snapshot.
pub(super) fn take(name: &str) -> Change {
    Change::TakeSnapshot {
        bucket: BUCKET,
        name: name.into(),
        until_ms: None,
    }
}

pub(super) fn drop_snapshot(snapshot: u64) -> Change {
    Change::DropSnapshot {
        bucket: BUCKET,
        snapshot,
    }
}

fn take_snapshot(store: &mut MemoryStore, name: &str) -> u64 {
    let Ok(Reply::Snapshot(snapshot)) = run(store, take(name)) else {
        panic!("no snapshot")
    };
    snapshot.number
}

/// Everything in a snapshot, as a backup reads it.
pub(super) fn contents(store: &MemoryStore, snapshot: u64) -> Vec<Copy> {
    let (mut copies, mut after): (Vec<Copy>, Option<AfterVersion>) = (Vec::new(), None);
    loop {
        let page = Operation::SnapshotVersions {
            bucket: BUCKET,
            snapshot,
            after,
        };
        let Ok(Reply::StoredVersions { versions, next }) = query(store, page) else {
            panic!("no page")
        };
        for version in versions {
            let content = version.object.as_ref().map(|object| &object.content);
            let parts = match content {
                Some(Content::Parts {
                    upload,
                    parts: sizes,
                }) => parts(store, snapshot, upload, sizes),
                _ => Vec::new(),
            };
            copies.push((version, parts));
        }
        if next.is_none() {
            return copies;
        }
        after = next;
    }
}

fn parts(
    store: &MemoryStore,
    snapshot: u64,
    upload: &str,
    sizes: &[(u16, u64)],
) -> Vec<(u16, Part)> {
    let mut all = Vec::new();
    while all.len() < sizes.len() {
        let page = Operation::SnapshotParts {
            bucket: BUCKET,
            snapshot,
            upload: upload.into(),
            numbers: sizes[all.len()..]
                .iter()
                .map(|(number, _)| *number)
                .collect(),
        };
        let Ok(Reply::StoredParts { parts }) = query(store, page) else {
            panic!("no parts")
        };
        all.extend(parts);
    }
    all
}

/// Restores the copies into `store`.
pub(super) fn restore(store: &mut MemoryStore, copies: &[Copy]) {
    for (version, parts) in copies {
        let object = version.object.as_ref();
        if let Some(Content::Parts { upload, .. }) = object.map(|object| &object.content) {
            run(store, create_upload(&version.key, upload)).unwrap();
            for (number, part) in parts {
                let put = Change::PutPart {
                    bucket: BUCKET,
                    key: version.key.clone(),
                    upload: upload.clone(),
                    number: *number,
                    part: part.clone(),
                    copied: false,
                };
                run(store, put).unwrap();
            }
        }
        let change = Change::RestoreVersion {
            bucket: BUCKET,
            version: version.clone(),
        };
        assert_eq!(check(&change.clone().into()), Ok(()));
        assert_eq!(run(store, change.clone()), Ok(Reply::Done));
        assert_eq!(run(store, change), Err(MetadataError::PreconditionFailed));
    }
}

/// Reverts the whole bucket, one key at a time.
pub(super) fn revert(store: &mut MemoryStore, snapshot: u64) {
    let mut after: Option<String> = None;
    loop {
        let place = (BUCKET, snapshot);
        let keys = changed_since(store, place, "", after.as_deref(), 1).unwrap();
        let Some(key) = keys.unwrap().pop() else {
            return;
        };
        let change = AnyChange::Revert {
            bucket: BUCKET,
            snapshot,
            key: key.clone(),
        };
        run(store, change).unwrap();
        after = Some(key);
    }
}

fn keys(copies: &[Copy]) -> Vec<&str> {
    copies.iter().map(|(copy, _)| copy.key.as_str()).collect()
}

#[test]
fn snapshot_keeps_replaced_and_deleted_objects() {
    let mut store = store_with_bucket();
    run(&mut store, put("gone", Content::Blocks(blocks(&[1])))).unwrap();
    run(&mut store, put("new", Content::Blocks(blocks(&[2])))).unwrap();
    run(&mut store, put("same", inline("x"))).unwrap();
    let first = take_snapshot(&mut store, "first");
    let before = contents(&store, first);
    assert_eq!(keys(&before), ["gone", "new", "same"]);
    run(&mut store, delete("gone")).unwrap();
    run(&mut store, put("new", Content::Blocks(blocks(&[3])))).unwrap();
    run(&mut store, put("later", inline("y"))).unwrap();
    assert_eq!(contents(&store, first), before);
    assert_eq!(garbage_numbers(&store), [0; 0]);
    check_invariants(&store);

    revert(&mut store, first);
    let second = take_snapshot(&mut store, "second");
    assert_eq!(keys(&contents(&store, second)), ["gone", "new", "same"]);
    assert_eq!(counts(&store), [(1, 2), (2, 2)]);

    run(&mut store, drop_snapshot(first)).unwrap();
    reclaim_all(&mut store);
    assert_eq!(counts(&store), [(1, 1), (2, 1)]);
    check_invariants(&store);
}

/// Writes an object with a row for its content, or one with rows for its part and their blocks.
fn put_large(store: &mut MemoryStore, key: &str, upload: Option<&str>) {
    let many = Vec::from_iter(1..=40);
    let Some(upload) = upload else {
        run(store, put(key, Content::Blocks(blocks(&many)))).unwrap();
        return;
    };
    run(store, create_upload(key, upload)).unwrap();
    run(store, put_part(key, upload, 1, &many)).unwrap();
    let etag = multipart_etag(&[part_md5(1, &many)]);
    run(store, complete(key, upload, &[1], &etag)).unwrap();
}

proptest! {
    #[test]
    fn snapshot_keeps_nothing_of_newer_objects(
        steps in prop::collection::vec((0..7, 0_usize..3), 1..50),
    ) {
        let mut store = store_with_bucket();
        run(&mut store, AnyChange::MakeSnapshotsExact).unwrap();
        run(&mut store, AnyChange::MeterBucket { bucket: BUCKET }).unwrap();
        let empty = take_snapshot(&mut store, "empty");
        let mut later = Vec::new();
        for (number, (step, choice)) in steps.into_iter().enumerate() {
            let (key, name) = (choice.to_string(), number.to_string());
            match step {
                0 => put_large(&mut store, &key, None),
                1 => put_large(&mut store, &key, Some(&name)),
                2 | 3 => drop(run(&mut store, delete(&key)).unwrap()),
                4 => {
                    let snapshot = take_snapshot(&mut store, &name);
                    later.push((snapshot, contents(&store, snapshot)));
                }
                5 if choice < later.len() => {
                    run(&mut store, drop_snapshot(later.remove(choice).0)).unwrap();
                }
                _ => drop(run(&mut store, AnyChange::Reclaim).unwrap()),
            }
            prop_assert_eq!(contents(&store, empty), []);
            for (snapshot, expected) in &later {
                prop_assert_eq!(&contents(&store, *snapshot), expected);
            }
        }
        for (snapshot, _) in later {
            run(&mut store, drop_snapshot(snapshot)).unwrap();
        }
        for key in ["0", "1", "2"] {
            run(&mut store, delete(key)).unwrap();
        }
        reclaim_all(&mut store);
        check_invariants(&store);
        prop_assert_eq!(counts(&store), []);
        prop_assert_eq!(store.rows.keys().find(|row| row[0] == b'h'), None);
    }
}

#[test]
fn restored_object_has_only_its_completed_parts() {
    let mut store = store_with_bucket();
    run(&mut store, create_upload("a", "u")).unwrap();
    for number in [1, 2, 3] {
        run(&mut store, put_part("a", "u", number, &[1, 2])).unwrap();
    }
    let etag = multipart_etag(&[part_md5(1, &[1, 2]), part_md5(3, &[1, 2])]);
    run(&mut store, complete("a", "u", &[1, 3], &etag)).unwrap();
    // The rows of the unused second part still exist, so the snapshot includes them.
    let snapshot = take_snapshot(&mut store, "x");
    reclaim_all(&mut store);
    let mut other = store_with_bucket();
    restore(&mut other, &contents(&store, snapshot));
    let Ok(Reply::Object(object)) = get(&other, "a") else {
        panic!("no object")
    };
    assert_eq!(object.etag, etag);
    check_invariants(&other);
}

#[test]
fn snapshot_expires_and_names_are_unique() {
    let mut store = store_with_bucket();
    let until = |name: &str, until_ms| Change::TakeSnapshot {
        bucket: BUCKET,
        name: name.into(),
        until_ms,
    };
    run(&mut store, until("short", Some(2_000))).unwrap();
    assert!(run(&mut store, take("short")).is_err());
    assert!(!reclaimable(&store, 1_999).unwrap());
    assert!(reclaimable(&store, 2_000).unwrap());
    let close = AnyChange::CloseBucket { id: BUCKET };
    let refused = run(&mut store, close.clone());
    std::assert_matches!(refused, Err(MetadataError::WrongBucketState(_)));
    for _ in 0..2 {
        run_at(&mut store, 2_000, AnyChange::Reclaim).unwrap();
    }
    assert!(!reclaimable(&store, u64::MAX).unwrap());
    run(&mut store, close).unwrap();
    for invalid in ["", "a/b", "ä", &"x".repeat(65)] {
        assert!(check(&take(invalid).into()).is_err(), "{invalid:?}");
    }
}

#[test]
fn restore_does_not_overwrite_an_existing_version() {
    let mut store = store_with_bucket();
    run(&mut store, put("a", inline("old"))).unwrap();
    let snapshot = take_snapshot(&mut store, "x");
    let copies = contents(&store, snapshot);
    let mut other = store_with_bucket();
    run(&mut other, put("a", inline("newer"))).unwrap();
    let (version, _) = copies[0].clone();
    let change = Change::RestoreVersion {
        bucket: BUCKET,
        version,
    };
    assert_eq!(
        run(&mut other, change),
        Err(MetadataError::PreconditionFailed)
    );
    let Ok(Reply::Object(object)) = get(&other, "a") else {
        panic!("no object")
    };
    assert_eq!(object.content, inline("newer"));
}

#[test]
fn backups_within_one_day_count_as_one() {
    let mut store = store_with_bucket();
    let times = |store: &MemoryStore| match query(store, Operation::BackupTimes) {
        Ok(Reply::BackupTimes(times)) => times.map(|one| (one.last_ms, one.earlier_ms)),
        other => panic!("{other:?}"),
    };
    assert_eq!(times(&store), None);
    for (at_ms, earlier_ms) in [
        (1, None),
        (2, None),
        (BACKUP_INTERVAL_MIN_MS + 2, Some(2)),
        (BACKUP_INTERVAL_MIN_MS + 3, Some(2)),
        (
            2 * BACKUP_INTERVAL_MIN_MS + 3,
            Some(BACKUP_INTERVAL_MIN_MS + 3),
        ),
    ] {
        run_at(&mut store, at_ms, Change::NoteBackup).unwrap();
        assert_eq!(times(&store), Some((at_ms, earlier_ms)));
    }
}
