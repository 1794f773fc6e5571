//! Objects, their preconditions, and their references to blocks.

use super::*;

#[test]
fn object_is_read_as_it_was_written() {
    let check = |content: Content| {
        let mut store = store_with_bucket();
        let written = run(&mut store, put("a", content.clone())).unwrap();
        let new = object(content);
        let (etag, size) = (new.etag.clone(), new.size);
        assert_eq!(
            written,
            Reply::Written {
                etag,
                modified_ms: 1_000,
                size,
                version: None,
            }
        );
        let Reply::Object(object) = get(&store, "a").unwrap() else {
            panic!("not an object")
        };
        assert_eq!(object.content, new.content);
        assert_eq!((object.size, object.headers), (new.size, new.headers));
    };
    check(inline("short"));
    check(Content::Inline(vec![1; 8 * 1024]));
    check(Content::Blocks(blocks(&[1])));
    check(Content::Blocks((0..200).map(block).collect()));
}

#[test]
fn exactly_one_writer_with_if_none_match_succeeds() {
    let mut store = store_with_bucket();
    let put = |text| put_if("a", inline(text), Precondition::Absent);
    assert!(run(&mut store, put("first")).is_ok());
    assert_eq!(
        run(&mut store, put("second")),
        Err(MetadataError::PreconditionFailed)
    );
    let Reply::Object(object) = get(&store, "a").unwrap() else {
        panic!("not an object")
    };
    assert_eq!(object.content, inline("first"));
}

#[test]
fn precondition_is_checked_against_the_current_object() {
    let check = |present: bool, precondition: Precondition, expected: Result<(), MetadataError>| {
        let mut store = store_with_bucket();
        if present {
            run(&mut store, put("a", inline("four"))).unwrap(); // its ETag is "etag-4"
        }
        let outcome = run(&mut store, put_if("a", inline("new"), precondition.clone()));
        assert_eq!(outcome.map(|_| ()), expected, "{present} {precondition:?}");
        let mut store = store_with_bucket();
        if present {
            run(&mut store, put("a", inline("four"))).unwrap();
        }
        let delete = Change::DeleteObject {
            bucket: BUCKET,
            key: "a".into(),
            version: None,
            precondition,
            bypass: false,
        };
        assert_eq!(run(&mut store, delete).map(|_| ()), expected);
    };
    let etag = |text: &str| Precondition::Etag(text.into());
    check(true, Precondition::None, Ok(()));
    check(
        true,
        Precondition::Absent,
        Err(MetadataError::PreconditionFailed),
    );
    check(true, Precondition::Present, Ok(()));
    check(true, etag("etag-4"), Ok(()));
    check(true, etag("other"), Err(MetadataError::PreconditionFailed));
    check(false, Precondition::None, Ok(()));
    check(false, Precondition::Absent, Ok(()));
    check(
        false,
        Precondition::Present,
        Err(MetadataError::PreconditionFailed),
    );
    check(false, etag("etag-4"), Err(MetadataError::NoSuchKey));
}

#[test]
fn refused_put_only_records_its_blocks_as_garbage() {
    let mut store = store_with_bucket();
    run(&mut store, put("a", Content::Blocks(blocks(&[1])))).unwrap();
    let before = store.clone();
    let refused = put_if("a", Content::Blocks(blocks(&[1, 2])), Precondition::Absent);
    assert_eq!(
        run(&mut store, refused),
        Err(MetadataError::PreconditionFailed)
    );
    assert_eq!(garbage_numbers(&store), [2]);
    store.rows.retain(|key, _| key.first() != Some(&b'g'));
    assert_eq!(store, before);
}

#[test]
fn block_is_garbage_only_after_its_last_reference() {
    let mut store = store_with_bucket();
    run(&mut store, put("a", Content::Blocks(blocks(&[1, 2])))).unwrap();
    run(&mut store, put("b", Content::Blocks(blocks(&[2, 2])))).unwrap();
    assert_eq!(counts(&store), [(1, 1), (2, 3)]);
    run(&mut store, delete("a")).unwrap();
    assert_eq!(
        (counts(&store), garbage_numbers(&store)),
        (vec![(2, 2)], vec![1])
    );
    run(&mut store, delete("b")).unwrap();
    assert_eq!(
        (counts(&store), garbage_numbers(&store)),
        (vec![], vec![1, 2])
    );
}

#[test]
fn same_bytes_written_again_never_become_garbage() {
    let mut store = store_with_bucket();
    run(&mut store, put("a", Content::Blocks(blocks(&[1])))).unwrap();
    run(&mut store, put("a", Content::Blocks(blocks(&[1])))).unwrap();
    assert_eq!(
        (counts(&store), garbage_numbers(&store)),
        (vec![(1, 1)], vec![])
    );
}

#[test]
fn copy_is_refused_if_a_block_of_its_source_has_no_reference() {
    let mut store = store_with_bucket();
    run(&mut store, put("a", Content::Blocks(blocks(&[1])))).unwrap();
    let copy = |store: &mut MemoryStore| {
        let object = object(Content::Blocks(blocks(&[1])));
        let (key, precondition) = ("copy".into(), Precondition::None);
        run(
            store,
            Change::PutObject {
                bucket: BUCKET,
                key,
                object,
                precondition,
                copied: true,
                event: EventKind::Put,
            },
        )
    };
    assert!(copy(&mut store.clone()).is_ok());
    run(&mut store, delete("a")).unwrap();
    assert_eq!(copy(&mut store), Err(MetadataError::SourceChanged));
    // The copy records no garbage, because the blocks belong to another object. The only entry is
    // from the deletion.
    assert_eq!(garbage_numbers(&store), [1]);
}

#[test]
fn last_changes_of_one_call_read_a_bounded_number_of_objects() {
    let mut store = store_with_bucket();
    run(&mut store, put("a", inline("text"))).unwrap();
    let buckets = [BUCKET; 30];
    let detail = protocol::metadata::StateDetail::LastChange;
    let mut states = bucket_states(&store, &buckets, detail).unwrap();
    for (at, state) in states.iter_mut().flatten().enumerate() {
        state.usage.objects = if at == 0 { 10_001 } else { 10_000 };
    }
    estimate_last_changes(&store, &buckets, &mut states).unwrap();
    let times = Vec::from_iter(states.iter().flatten().map(|state| state.changed_ms));
    assert_eq!(
        times,
        [&[None][..], &[Some(1_000); 25], &[None; 4]].concat()
    );
}
