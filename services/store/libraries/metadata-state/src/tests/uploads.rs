//! Multipart uploads.

use super::*;
use protocol::metadata::{AfterUpload, UploadEntry};

#[test]
fn completed_upload_keeps_its_listed_parts_and_drops_the_others() {
    let mut store = store_with_bucket();
    run(&mut store, create_upload("a", "u")).unwrap();
    run(&mut store, put_part("a", "u", 1, &[1, 2])).unwrap();
    run(&mut store, put_part("a", "u", 2, &[3, 4])).unwrap();
    run(&mut store, put_part("a", "u", 7, &[5])).unwrap();
    let etag = multipart_etag(&[part_md5(1, &[1, 2]), part_md5(7, &[5])]);
    let written = run(&mut store, complete("a", "u", &[1, 7], &etag)).unwrap();
    let size = 3 * (4 << 20);
    assert_eq!(
        written,
        Reply::Written {
            etag: etag.clone(),
            modified_ms: 1_000,
            size,
            version: None,
        }
    );
    let Reply::Object(object) = get(&store, "a").unwrap() else {
        panic!("not an object")
    };
    let parts = vec![(1, 8 << 20), (7, 4 << 20)];
    assert_eq!(
        object.content,
        Content::Parts {
            upload: "u".into(),
            parts
        }
    );
    reclaim_all(&mut store);
    assert_eq!(counts(&store), [(1, 1), (2, 1), (5, 1)]);
    let part = |number| Operation::GetPart {
        bucket: BUCKET,
        upload: "u".into(),
        number,
    };
    let Reply::Part(seven) = query(&store, part(7)).unwrap() else {
        panic!("not a part")
    };
    assert_eq!(seven.blocks, blocks(&[5]));
    assert_eq!(
        query(&store, part(2)),
        Err(MetadataError::InvalidPart { number: 2 })
    );
    run(&mut store, delete("a")).unwrap();
    reclaim_all(&mut store);
    assert_eq!(
        (counts(&store), garbage_numbers(&store)),
        (vec![], vec![1, 2, 3, 4, 5])
    );
}

#[test]
fn completion_with_missing_small_or_wrong_parts_is_refused() {
    let mut store = store_with_bucket();
    run(&mut store, create_upload("a", "u")).unwrap();
    run(&mut store, put_part("a", "u", 1, &[1])).unwrap(); // 4 MiB: below the minimum size
    run(&mut store, put_part("a", "u", 2, &[2, 3])).unwrap();
    let etag = multipart_etag(&[part_md5(2, &[2, 3]), part_md5(1, &[1])]);
    let check = |parts: &[u16], etag: &str, error: MetadataError| {
        let mut store = store.clone();
        assert_eq!(run(&mut store, complete("a", "u", parts, etag)), Err(error));
    };
    check(&[2, 3], &etag, MetadataError::InvalidPart { number: 3 });
    check(&[1, 2], &etag, MetadataError::EntityTooSmall { number: 1 });
    check(&[2], "0-1", MetadataError::InvalidPart { number: 0 });
    // The upload still exists.
    let etag = multipart_etag(&[part_md5(2, &[2, 3])]);
    assert!(run(&mut store, complete("a", "u", &[2], &etag)).is_ok());
}

#[test]
fn repeated_completion_succeeds_until_the_object_changes() {
    let mut store = store_with_bucket();
    run(&mut store, create_upload("a", "u")).unwrap();
    run(&mut store, put_part("a", "u", 1, &[1])).unwrap();
    let etag = multipart_etag(&[part_md5(1, &[1])]);
    let once = run(&mut store, complete("a", "u", &[1], &etag)).unwrap();
    assert_eq!(run(&mut store, complete("a", "u", &[1], &etag)), Ok(once));
    let other = run(&mut store, complete("a", "u", &[1], "0-1"));
    assert_eq!(other, Err(MetadataError::NoSuchUpload));
    run(&mut store, put("a", inline("newer"))).unwrap();
    let late = run(&mut store, complete("a", "u", &[1], &etag));
    assert_eq!(late, Err(MetadataError::NoSuchUpload));
}

#[test]
fn part_written_again_replaces_the_first() {
    let mut store = store_with_bucket();
    run(&mut store, create_upload("a", "u")).unwrap();
    run(
        &mut store,
        put_part("a", "u", 1, &(1..=20).collect::<Vec<u8>>()),
    )
    .unwrap();
    run(&mut store, put_part("a", "u", 1, &[1])).unwrap();
    assert_eq!(counts(&store), [(1, 1)]);
    assert_eq!(garbage_numbers(&store), (2..=20).collect::<Vec<u8>>());
}

#[test]
fn aborted_upload_ends_at_once_and_drops_its_parts_in_steps() {
    let mut store = store_with_bucket();
    run(&mut store, create_upload("a", "u")).unwrap();
    for number in 1..=600 {
        run(
            &mut store,
            put_part("a", "u", number, &[(number % 250) as u8]),
        )
        .unwrap();
    }
    run(&mut store, abort("a", "u")).unwrap();
    assert_eq!(
        run(&mut store, abort("a", "u")),
        Err(MetadataError::NoSuchUpload)
    );
    let late = run(&mut store, put_part("a", "u", 1, &[1]));
    assert_eq!(late, Err(MetadataError::NoSuchUpload));
    let taken = run(&mut store, create_upload("b", "u"));
    assert!(
        matches!(taken, Err(MetadataError::Refused(_))),
        "its parts still exist"
    );
    let mut steps = 0;
    while reclaimable(&store, 1_000).unwrap() {
        run(&mut store, AnyChange::Reclaim).unwrap();
        steps += 1;
    }
    assert_eq!((steps, counts(&store)), (3, vec![]));
    assert!(run(&mut store, create_upload("b", "u")).is_ok());
}

#[test]
fn uploads_are_listed_by_key_and_then_by_time() {
    let mut store = store_with_bucket();
    // A 0 byte in a key must not change the order.
    let uploads = [
        ("b", "2"),
        ("a\0b", "9"),
        ("a", "z"),
        ("a", "y"),
        ("a\u{1}", "1"),
    ];
    for (at_ms, (key, upload)) in (11..).zip(uploads) {
        run_at(&mut store, at_ms, create_upload(key, upload)).unwrap();
    }
    let page = |after: Option<(&str, &str)>, prefix: &str, limit| {
        let after = after.map(|(key, upload)| (key.into(), upload.into()));
        let list = Operation::ListUploads {
            bucket: BUCKET,
            prefix: prefix.into(),
            after,
            limit,
        };
        let Reply::Uploads { uploads, more } = query(&store, list).unwrap() else {
            panic!("no list")
        };
        (
            uploads
                .into_iter()
                .map(|upload| upload.upload)
                .collect::<String>(),
            more,
        )
    };
    assert_eq!(page(None, "", 9), ("zy912".into(), false));
    assert_eq!(page(None, "a", 2), ("zy".into(), true));
    assert_eq!(page(Some(("a", "z")), "a", 9), ("y91".into(), false));
    assert_eq!(page(Some(("a", "")), "", 9), ("912".into(), false));
}

#[test]
fn uploads_with_a_common_prefix_are_one_entry() {
    let mut store = store_with_bucket();
    for key in ["a", "b/1", "b/2", "b/c/3", "b\0", "c/1", "d"] {
        run(&mut store, create_upload(key, &format!("of-{key}"))).unwrap();
    }
    for number in 0..40 {
        let key = format!("b/{number:02}");
        run(&mut store, create_upload(&key, &format!("more-{number}"))).unwrap();
    }
    let page = |prefix: &str, after: Option<AfterUpload>, limit| {
        let list = Operation::ListUploadEntries {
            bucket: BUCKET,
            prefix: prefix.into(),
            delimiter: "/".into(),
            after,
            limit,
        };
        let Reply::UploadEntries { entries, more } = query(&store, list).unwrap() else {
            panic!("no list")
        };
        let after = entries.last().filter(|_| more).map(UploadEntry::after);
        let shown = entries.into_iter().map(|entry| match entry {
            UploadEntry::Upload { key, .. } => key,
            UploadEntry::Prefix(prefix) => format!("{prefix}…"),
        });
        (shown.collect::<Vec<_>>(), after)
    };
    let all = ["a", "b\0", "b/…", "c/…", "d"];
    assert_eq!(page("", None, 9), (all.map(String::from).to_vec(), None));
    for limit in 1..4 {
        let (mut found, mut after) = (Vec::new(), None);
        loop {
            let (entries, next) = page("", after, limit);
            found.extend(entries);
            after = next;
            if after.is_none() {
                break;
            }
        }
        assert_eq!(found, all, "in pages of {limit}");
    }
    let within = page("b/c", None, 9).0;
    assert_eq!(within, ["b/c/…"]);
    let behind = AfterUpload::Key("b/38".into());
    assert_eq!(page("b/", Some(behind), 9).0, ["b/39", "b/c/…"]);
}

#[test]
fn listings_skip_the_keys_of_common_prefixes() {
    let mut store = store_with_bucket();
    for number in 0..3_000 {
        let key = format!("{}/{number}", number % 3);
        run(&mut store, create_upload(&key, &number.to_string())).unwrap();
        run(&mut store, put(&key, inline("x"))).unwrap();
    }
    let (bucket, prefix, delimiter) = (BUCKET, String::new(), String::from("/"));
    for list in [
        Operation::ListUploadEntries {
            bucket,
            prefix: prefix.clone(),
            delimiter: delimiter.clone(),
            after: None,
            limit: 1_000,
        },
        Operation::ListObjects {
            bucket,
            prefix: prefix.clone(),
            delimiter: delimiter.clone(),
            after: None,
            limit: 1_000,
        },
        Operation::ListVersions {
            bucket,
            prefix,
            delimiter,
            after: None,
            limit: 1_000,
        },
    ] {
        let counted = CountingStore::new(&store);
        let prefixes = match read(&counted, &list).unwrap().unwrap().unwrap() {
            Reply::UploadEntries { entries, .. } => entries.len(),
            Reply::Page { entries, .. } => entries.count(),
            Reply::Versions { entries, .. } => entries.len(),
            other => panic!("{other:?}"),
        };
        assert_eq!(prefixes, 3);
        assert!(
            counted.rows_read.get() < 300,
            "{} rows for {list:?}",
            counted.rows_read.get()
        );
    }
}
