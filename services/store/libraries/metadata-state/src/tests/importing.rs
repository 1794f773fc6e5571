//! An import never undoes a client's write or deletion.

use super::*;
use crate::testing::check_invariants;
use protocol::import::{ImportStep, Origin};
use protocol::metadata::StoredVersion;

const DONE: Outcome = Ok(Reply::More(false));
const REFUSED: Outcome = Err(MetadataError::PreconditionFailed);

fn step(store: &mut MemoryStore, step: ImportStep) -> Outcome {
    run(
        store,
        Change::Import {
            bucket: BUCKET,
            step,
        },
    )
}

/// Imports the version with this order; 0 is the version `null`.
fn import(store: &mut MemoryStore, key: &str, order: u64, content: Content) -> Outcome {
    let version = StoredVersion {
        key: key.into(),
        order,
        null: order == 0,
        modified_ms: 1,
        object: Some(object(content)),
    };
    step(store, ImportStep::Put(version))
}

fn remove(store: &mut MemoryStore, key: &str) -> Outcome {
    let (key, version) = (key.into(), VersionId::Null);
    step(store, ImportStep::Remove { key, version })
}

fn content_of(store: &MemoryStore, key: &str) -> Option<Content> {
    match get(store, key) {
        Ok(Reply::Object(object)) => Some(object.content),
        _ => None,
    }
}

#[test]
fn clients_writes_and_deletions_take_precedence() {
    let mut store = store_with_bucket();
    run(&mut store, put("earlier", inline("client"))).unwrap();
    assert_eq!(step(&mut store, ImportStep::Begin), DONE);
    for key in ["written", "renamed", "untouched"] {
        assert_eq!(import(&mut store, key, 0, inline("old")), DONE);
    }
    run(&mut store, put("written", inline("client"))).unwrap();
    run(&mut store, delete("never copied")).unwrap();
    run(&mut store, rename("renamed", "target")).unwrap();
    for key in ["earlier", "written", "never copied", "renamed", "target"] {
        let before = content_of(&store, key);
        assert_eq!(
            import(&mut store, key, 0, inline("newer")),
            REFUSED,
            "{key}"
        );
        assert_eq!(remove(&mut store, key), REFUSED, "{key}");
        assert_eq!(content_of(&store, key), before, "{key}");
    }
    let origins = Operation::GetOrigins {
        bucket: BUCKET,
        keys: ["earlier", "untouched", "other"].map(String::from).into(),
        are_prefixes: false,
    };
    let expected = vec![Origin::Client, Origin::Imported, Origin::Unknown];
    assert_eq!(query(&store, origins), Ok(Reply::Origins(expected)));
}

#[test]
fn imported_object_follows_the_old_store() {
    let mut store = store_with_bucket();
    step(&mut store, ImportStep::Begin).unwrap();
    for number in [1, 2] {
        let content = Content::Blocks(blocks(&[number]));
        assert_eq!(import(&mut store, "a", 0, content), DONE);
        assert_eq!(counts(&store), [(number, 1)]);
        check_invariants(&store);
    }
    assert_eq!(remove(&mut store, "a"), DONE);
    assert_eq!((content_of(&store, "a"), counts(&store)), (None, vec![]));
}

#[test]
fn only_versions_older_than_a_clients_write_are_imported() {
    let mut store = store_with_bucket();
    set_versioning(&mut store, Versioning::Enabled);
    step(&mut store, ImportStep::Begin).unwrap();
    run(&mut store, put("a", inline("client"))).unwrap();
    assert_eq!(import(&mut store, "a", 5, inline("older")), DONE);
    assert_eq!(import(&mut store, "a", u64::MAX, inline("newer")), REFUSED);
    run(&mut store, delete_version("a", Some(VersionId::Number(5)))).unwrap();
    assert_eq!(import(&mut store, "a", 5, inline("older")), REFUSED);
    assert_eq!(content_of(&store, "a"), Some(inline("client")));
}

#[test]
fn end_of_an_import_leaves_no_rows_and_refuses_late_copies() {
    let mut store = store_with_bucket();
    let before = store.rows.clone();
    step(&mut store, ImportStep::Begin).unwrap();
    for number in 0..1_500 {
        run(&mut store, delete(&number.to_string())).unwrap();
    }
    assert!(run(&mut store, AnyChange::CloseBucket { id: BUCKET }).is_err());
    for has_more in [true, false] {
        assert_eq!(step(&mut store, ImportStep::End), Ok(Reply::More(has_more)));
        assert!(import(&mut store, "0", 0, inline("late")).is_err());
    }
    assert_eq!(store.rows, before);
}

#[test]
fn lifecycle_rules_wait_for_the_end_of_an_import() {
    let mut store = store_with_bucket();
    assert_eq!(step(&mut store, ImportStep::Begin), DONE);
    assert_eq!(import(&mut store, "k", 0, inline("old")), DONE);
    let survives_expiry = |store: &mut MemoryStore| {
        let current = crate::objects::head(store, BUCKET, "k").unwrap().unwrap();
        let what = crate::Expired::Current {
            order: current.version.order,
            modified_ms: current.modified_ms,
        };
        run(
            store,
            AnyChange::Expire {
                bucket: BUCKET,
                key: "k".into(),
                what,
            },
        )
        .unwrap();
        content_of(store, "k").is_some()
    };
    assert!(survives_expiry(&mut store));
    while step(&mut store, ImportStep::End) != DONE {}
    assert!(!survives_expiry(&mut store));
}
