//! The parts of uploads in progress count towards the quota, but only in `Counted` commands.

use super::*;
use crate::testing::check_invariants;
use proptest::prelude::*;
use protocol::metadata::Quota;

/// The size of [`block`].
const BLOCK: u64 = 4 << 20;

fn store_with_quota(blocks_max: u64) -> MemoryStore {
    let mut store = store_with_bucket();
    let quota = Quota {
        objects_max: None,
        bytes_max: Some(blocks_max * BLOCK),
    };
    let bucket = BUCKET;
    run(&mut store, Change::SetQuota { bucket, quota }).unwrap();
    store
}

/// Applies a change as the leader proposes it.
fn counted(store: &mut MemoryStore, change: Change) -> Outcome {
    let count = AnyChange::CountUploads {
        bucket: BUCKET,
        roster_version: 1,
    };
    run(store, count).unwrap();
    run(store, AnyChange::from(change).counted())
}

fn is_refused(store: &mut MemoryStore, change: Change) -> bool {
    matches!(counted(store, change), Err(MetadataError::QuotaExceeded(_)))
}

/// The number of uploads, and the size of their parts in blocks.
fn upload_totals(store: &MemoryStore) -> (u64, u64) {
    match query(store, Operation::GetUploadUsage { bucket: BUCKET }) {
        Ok(Reply::UploadUsage { uploads, bytes }) => (uploads, bytes / BLOCK),
        other => panic!("{other:?}"),
    }
}

#[test]
fn parts_and_objects_share_the_quota() {
    let mut store = store_with_quota(4);
    for upload in ["u", "v"] {
        run(&mut store, create_upload("k", upload)).unwrap();
    }
    counted(&mut store, put_part("k", "u", 1, &[1, 2])).unwrap();
    counted(&mut store, put_part("k", "u", 2, &[3])).unwrap();
    counted(&mut store, put_part("k", "v", 1, &[4])).unwrap();
    assert_eq!(upload_totals(&store), (2, 4));
    assert!(is_refused(&mut store, put_part("k", "v", 2, &[5])));
    assert_eq!(garbage_numbers(&store), [5]);
    assert!(is_refused(&mut store, put("other", inline("x"))));
    // A replacement part may use the space of the part that it replaces, but no more.
    counted(&mut store, put_part("k", "v", 1, &[6])).unwrap();
    assert!(is_refused(&mut store, put_part("k", "v", 1, &[6, 7])));
    // Completion succeeds even in a full bucket, and drops part 2. Repeating it frees nothing.
    for _ in 0..2 {
        let etag = multipart_etag(&[part_md5(1, &[1, 2])]);
        counted(&mut store, complete("k", "u", &[1], &etag)).unwrap();
        assert_eq!(upload_totals(&store), (1, 1));
    }
    assert!(is_refused(&mut store, put_part("k", "v", 2, &[7, 8])));
    counted(&mut store, abort("k", "v")).unwrap();
    counted(&mut store, put("other", Content::Blocks(blocks(&[7, 8])))).unwrap();
}

#[test]
fn commands_of_release_0_2_keep_their_effect() {
    let mut store = store_with_quota(1);
    run(&mut store, create_upload("k", "u")).unwrap();
    run(&mut store, put_part("k", "u", 1, &[1, 2, 3])).unwrap();
    run(&mut store, put("small", inline("x"))).unwrap();
    assert!(store.rows.keys().all(|key| key[0] != b'y'));
    // These uploads' parts count towards the quota, and can be replaced by smaller ones.
    assert!(is_refused(&mut store, put("second", inline("x"))));
    counted(&mut store, put_part("k", "u", 1, &[1, 2])).unwrap();
    counted(&mut store, abort("k", "u")).unwrap();
    counted(&mut store, put("second", inline("x"))).unwrap();
}

#[test]
fn stale_sum_of_an_upgraded_replica_is_replaced() {
    let mut store = store_with_quota(4);
    run(&mut store, create_upload("k", "u")).unwrap();
    counted(&mut store, put_part("k", "u", 1, &[1])).unwrap();
    let key = rows::upload_bytes(BUCKET);
    let stale = store.rows[&key].clone();
    run(&mut store, put_part("k", "u", 2, &[2])).unwrap();
    let mut upgraded = store.clone();
    upgraded.rows.insert(key, stale);
    for replica in [&mut store, &mut upgraded] {
        let count = AnyChange::CountUploads {
            bucket: BUCKET,
            roster_version: 2,
        };
        run(replica, count).unwrap();
    }
    assert_eq!(store, upgraded);
}

proptest! {
    #[test]
    fn cached_sum_matches_the_parts_after_any_commands(
        steps in prop::collection::vec((0..5u8, "[uvw]", 1..3u16, 0..3usize, 0..5u8), 0..40),
    ) {
        let mut store = store_with_quota(6);
        let mut is_strict = true;
        for (kind, upload, number, length, form) in steps {
            let numbers = &[1, 2][..length];
            let etag = multipart_etag(&[part_md5(number, numbers)]);
            let change = match kind {
                0 => create_upload("k", &upload),
                1 => abort("k", &upload),
                2 => complete("k", &upload, &[number], &etag),
                _ => put_part("k", &upload, number, numbers),
            };
            is_strict &= form > 0;
            let _ = match form {
                0 => run(&mut store, change),
                _ => counted(&mut store, change),
            };
            let held = usage(&store, BUCKET).unwrap().bytes / BLOCK + upload_totals(&store).1;
            prop_assert!(held <= 6 || !is_strict);
        }
        // The usage check expects no quota.
        let (bucket, quota) = (BUCKET, Quota::default());
        run(&mut store, Change::SetQuota { bucket, quota }).unwrap();
        check_invariants(&store);
    }
}
