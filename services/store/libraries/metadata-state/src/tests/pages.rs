//! Tests of listing pagination and of call size limits.

use super::*;
use protocol::metadata::{After, Entry, PAGE_MAX, STORAGE_CLASS};
use protocol::wire::MESSAGE_BYTES_MAX;

#[test]
fn listing_skips_the_keys_of_a_common_prefix() {
    let mut store = store_with_bucket();
    for folder in ["a", "b", "c"] {
        for file in 0..1_000 {
            run(&mut store, put(&format!("{folder}/{file}"), inline(""))).unwrap();
        }
    }
    let counting = CountingStore::new(&store);
    let list = Operation::ListObjects {
        bucket: BUCKET,
        prefix: String::new(),
        delimiter: "/".into(),
        after: None,
        limit: 1_000,
    };
    let Ok(Some(Ok(Reply::Page {
        entries,
        next: None,
    }))) = read(&counting, &list)
    else {
        panic!("not one page")
    };
    let prefix = |text: &str| Entry::Prefix(text.into());
    let entries = entries.to_vec().unwrap();
    assert_eq!(entries, [prefix("a/"), prefix("b/"), prefix("c/")]);
    assert!(
        counting.rows_read.get() < 100,
        "{} rows",
        counting.rows_read.get()
    );
}

#[test]
fn listings_name_the_storage_classes_of_their_entries() {
    let mut store = store_with_bucket();
    for (key, class) in [("a", None), ("b/1", Some("IA")), ("c", Some("IA"))] {
        let mut change = put(key, inline("x"));
        if let Change::PutObject { object, .. } = &mut change {
            let class = class.map(|class| (STORAGE_CLASS.to_owned(), class.to_owned()));
            object.headers = [("content-type".into(), "text/plain".into())].into();
            object.headers.extend(class);
        }
        run(&mut store, change).unwrap();
    }
    let classes = |delimiter: &str, limit| {
        let list = Operation::ListObjects {
            bucket: BUCKET,
            prefix: String::new(),
            delimiter: delimiter.into(),
            after: None,
            limit,
        };
        let (page, classes) = query(&store, list).unwrap().split_storage_classes();
        std::assert_matches!(page, Reply::Page { .. });
        classes
    };
    let class = |index| (index, "IA".to_owned());
    assert_eq!(classes("", 1), []);
    assert_eq!(classes("", 2), [class(1)]);
    assert_eq!(classes("", 9), [class(1), class(2)]);
    assert_eq!(classes("/", 9), [class(2)], "a common prefix has no class");
}

#[test]
fn each_page_fits_into_a_message_and_no_key_is_missing() {
    let mut store = store_with_bucket();
    let keys: Vec<String> = (0..500).map(|number| format!("{number:01024}")).collect();
    for key in &keys {
        run(&mut store, put(key, Content::Inline(vec![0; 600]))).unwrap();
    }
    let (mut listed, mut after, mut pages) = (Vec::new(), None, 0);
    loop {
        let list = Operation::ListObjects {
            bucket: BUCKET,
            prefix: String::new(),
            delimiter: String::new(),
            after,
            limit: PAGE_MAX,
        };
        let reply = query(&store, list).unwrap();
        assert!(postcard::to_vec(&reply).unwrap().len() < MESSAGE_BYTES_MAX - 64);
        let Reply::Page { entries, next } = reply else {
            panic!("no page")
        };
        listed.extend(
            entries
                .to_vec()
                .unwrap()
                .into_iter()
                .map(|entry| match entry {
                    Entry::Object { key, .. } => key,
                    Entry::Prefix(_) => panic!("common prefix without a delimiter"),
                }),
        );
        pages += 1;
        match next {
            Some(After::Key(key)) => after = Some(After::Key(key)),
            Some(After::Prefix(_)) => panic!("unexpected common prefix"),
            None => break,
        }
    }
    assert_eq!((listed, pages), (keys, 5));
}

#[test]
fn calls_out_of_bounds_are_refused_before_the_log() {
    let validate = |change: Change| super::check(&change.into());
    let refused = |operation: Operation| {
        let outcome = super::check(&operation);
        assert!(
            matches!(outcome, Err(MetadataError::Refused(_))),
            "{operation:?}"
        );
    };
    let check = |change: Change| refused(change.into());
    let put = |key: &str, object: NewObject| Change::PutObject {
        bucket: BUCKET,
        key: key.into(),
        object,
        precondition: Precondition::None,
        copied: false,
        event: EventKind::Put,
    };
    let good = || object(inline("text"));
    assert_eq!(validate(put("a", good())), Ok(()));
    check(put("", good()));
    check(put(&"k".repeat(1_025), good()));
    check(put("a", NewObject { size: 5, ..good() }));
    check(put("a", object(Content::Inline(vec![0; 8 * 1024 + 1]))));
    let record = |size| put(".staged/data/log/1", object(Content::Inline(vec![0; size])));
    assert_eq!(validate(record(32 * 1024)), Ok(()));
    check(record(32 * 1024 + 1));
    check(put("a", object(Content::Blocks(vec![block(1); 2_601]))));
    // A small object's block list must fit in its head: deletion does not read its content row.
    let in_pieces = |count, length| {
        let piece = BlockRef { length, ..block(1) };
        put("a", object(Content::Blocks(vec![piece; count])))
    };
    check(in_pieces(16, 512));
    assert_eq!(validate(in_pieces(16, 513)), Ok(()));
    assert_eq!(validate(in_pieces(1, 8 * 1024)), Ok(()));
    check(put(
        "a",
        object(Content::Blocks(vec![BlockRef {
            length: 0,
            ..block(1)
        }])),
    ));
    check(put(
        "a",
        NewObject {
            headers: vec![("x".into(), "y".repeat(12 * 1024))],
            ..good()
        },
    ));
    check(put(
        "a",
        NewObject {
            content: Content::Parts {
                upload: "u".into(),
                parts: vec![],
            },
            ..good()
        },
    ));
    let complete = |parts: Vec<u16>| Change::CompleteUpload {
        bucket: BUCKET,
        key: "a".into(),
        upload: "u".into(),
        parts,
        etag: "e-1".into(),
        checksum: None,
        precondition: Precondition::None,
    };
    assert_eq!(validate(complete(vec![1, 2])), Ok(()));
    check(complete(vec![]));
    check(complete(vec![2, 1]));
    check(complete(vec![1, 1]));
    check(Change::CreateKey {
        key: AccessKey {
            access_key: "a\0b".into(),
            ..key("A", false)
        },
    });
    refused(Operation::CreateBucket {
        name: String::new(),
        owner: String::new(),
        hash_key: HashKey([0; 32]),
        locked: false,
    });
}
