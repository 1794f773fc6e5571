//! Lifecycle tests: versions and uploads expire at the right time, and nothing else is removed.

use super::*;
use proptest::prelude::*;
use protocol::bucket_settings::{
    Expiration, Lifecycle, LifecycleFilter, LifecycleRule, NoncurrentExpiration,
};
use protocol::metadata::{AttributeChange, Retention, RetentionMode, VersionEntry};

const DAY: u64 = 24 * 60 * 60 * 1_000;

fn put_at(store: &mut MemoryStore, at_ms: u64, key: &str, bytes: usize) {
    run_at(store, at_ms, put(key, Content::Inline(vec![0; bytes]))).unwrap();
}

fn rule(rule: LifecycleRule) -> Lifecycle {
    let enabled = LifecycleRule {
        enabled: true,
        ..rule
    };
    Lifecycle {
        rules: vec![enabled],
        ..Lifecycle::default()
    }
}

fn days(days: u32) -> LifecycleRule {
    LifecycleRule {
        expiration: Some(Expiration::Days(days)),
        ..LifecycleRule::default()
    }
}

/// Everything that has expired at `now_ms`, found in steps of `limit` rows.
fn due(store: &MemoryStore, lifecycle: &Lifecycle, now_ms: u64, limit: u64) -> Vec<ExpiredItem> {
    let (mut found, mut next) = (Vec::new(), Some(Cursor::start(BUCKET)));
    while let Some(cursor) = next {
        let page = scan_lifecycle(store, BUCKET, lifecycle, cursor, now_ms, limit).unwrap();
        assert!(page.rows <= limit);
        found.extend(page.due);
        next = page.next;
    }
    found
}

fn due_keys(store: &MemoryStore, lifecycle: &Lifecycle, now_ms: u64) -> Vec<String> {
    let key = |due| match due {
        ExpiredItem::Version { key, .. } | ExpiredItem::Upload { key, .. } => key,
    };
    due(store, lifecycle, now_ms, 100)
        .into_iter()
        .map(key)
        .collect()
}

/// One complete pass: finds and removes everything that has expired.
fn pass(store: &mut MemoryStore, lifecycle: &Lifecycle, now_ms: u64) {
    for due in due(store, lifecycle, now_ms, 100) {
        // The removal of protected versions is refused.
        let _ = run_at(store, now_ms, due.removal(BUCKET, true));
    }
}

fn versions(store: &MemoryStore) -> Vec<VersionEntry> {
    let operation = Operation::ListVersions {
        bucket: BUCKET,
        prefix: String::new(),
        delimiter: String::new(),
        after: None,
        limit: 1_000,
    };
    match query(store, operation) {
        Ok(Reply::Versions { entries, .. }) => entries,
        other => panic!("{other:?}"),
    }
}

#[test]
fn object_expiry_is_rounded_up_to_midnight() {
    let mut store = store_with_bucket();
    // At 10:00 on day 15, similar to the example in AWS's documentation.
    put_at(&mut store, 15 * DAY + 10 * DAY / 24, "k", 1);
    let lifecycle = rule(days(3));
    assert!(due_keys(&store, &lifecycle, 19 * DAY - 1).is_empty());
    assert_eq!(due_keys(&store, &lifecycle, 19 * DAY), ["k"]);
    let date = rule(LifecycleRule {
        expiration: Some(Expiration::Date(20 * DAY)),
        ..LifecycleRule::default()
    });
    assert!(due_keys(&store, &date, 20 * DAY - 1).is_empty());
    assert_eq!(due_keys(&store, &date, 20 * DAY), ["k"]);
    pass(&mut store, &date, 20 * DAY);
    assert_eq!(get(&store, "k"), Err(MetadataError::NoSuchKey));
}

#[test]
fn rule_applies_only_if_the_whole_filter_matches() {
    let mut store = store_with_bucket();
    put_at(&mut store, 0, "a/small", 1);
    put_at(&mut store, 0, "a/large", 100);
    put_at(&mut store, 0, "b", 100);
    let mut tagged = object(Content::Inline(vec![0; 100]));
    tagged.attributes.tags = vec![("team".into(), "red".into()), ("x".into(), "y".into())];
    let put = Change::PutObject {
        bucket: BUCKET,
        key: "a/tagged".into(),
        object: tagged,
        precondition: Precondition::None,
        copied: false,
        event: EventKind::Put,
    };
    run_at(&mut store, 0, put).unwrap();
    let with = |filter| {
        let filtered = LifecycleRule { filter, ..days(1) };
        due_keys(&store, &rule(filtered), 9 * DAY)
    };
    let none = LifecycleFilter::default;
    assert_eq!(with(none()), ["a/large", "a/small", "a/tagged", "b"]);
    let prefix = |prefix: &str| LifecycleFilter {
        prefix: prefix.into(),
        ..none()
    };
    assert_eq!(with(prefix("a/")), ["a/large", "a/small", "a/tagged"]);
    let sized = LifecycleFilter {
        larger_than: Some(1),
        smaller_than: Some(101),
        ..prefix("a/")
    };
    assert_eq!(with(sized), ["a/large", "a/tagged"]);
    let tags = |tags: &[(&str, &str)]| LifecycleFilter {
        tags: tags
            .iter()
            .map(|(k, v)| ((*k).into(), (*v).into()))
            .collect(),
        ..none()
    };
    assert_eq!(with(tags(&[("team", "red")])), ["a/tagged"]);
    assert!(with(tags(&[("team", "red"), ("z", "z")])).is_empty());
    let disabled = Lifecycle {
        rules: vec![days(1)],
        ..Lifecycle::default()
    };
    assert!(due_keys(&store, &disabled, 9 * DAY).is_empty());
}

#[test]
fn object_that_was_rewritten_since_the_search_is_kept() {
    let mut store = store_with_bucket();
    put_at(&mut store, 0, "k", 1);
    let found = due(&store, &rule(days(1)), 9 * DAY, 10);
    put_at(&mut store, 9 * DAY, "k", 2);
    let [ExpiredItem::Version { key, what, .. }] = found.as_slice() else {
        panic!("{found:?}");
    };
    let (bucket, key, what) = (BUCKET, key.clone(), *what);
    run_at(&mut store, 9 * DAY, AnyChange::Expire { bucket, key, what }).unwrap();
    assert!(get(&store, "k").is_ok());
}

#[test]
fn version_that_lost_its_tag_since_the_search_is_kept() {
    let tag = |name: &str| (name.to_owned(), "yes".to_owned());
    let lifecycle = rule(LifecycleRule {
        filter: LifecycleFilter {
            tags: vec![tag("old")],
            ..LifecycleFilter::default()
        },
        noncurrent: Some(NoncurrentExpiration {
            days: 1,
            keep: None,
        }),
        ..days(1)
    });
    let set_tags = |store: &mut MemoryStore, names: &[&str]| {
        for entry in versions(store) {
            let VersionEntry::Object { version, .. } = entry else {
                panic!("{entry:?}")
            };
            let change = Change::ChangeAttributes {
                bucket: BUCKET,
                key: "k".into(),
                version: Some(version),
                change: AttributeChange::Tags(names.iter().copied().map(tag).collect()),
            };
            run(store, change).unwrap();
        }
    };
    for (new_tags, is_kept) in [(&["other"][..], true), (&["other", "old"], false)] {
        let mut store = store_with_bucket();
        set_versioning(&mut store, Versioning::Enabled);
        put_at(&mut store, 0, "k", 1);
        put_at(&mut store, DAY, "k", 2);
        set_tags(&mut store, &["old"]);
        let found = due(&store, &lifecycle, 9 * DAY, 10);
        assert_eq!(found.len(), 2, "the current and the noncurrent version");
        set_tags(&mut store, new_tags);
        for item in found {
            assert_eq!(item.clone().removal(BUCKET, false).format(), crate::FORMAT);
            let (before, removal) = (versions(&store), item.removal(BUCKET, true));
            run_at(&mut store, 9 * DAY, removal.clone()).unwrap();
            assert_eq!(versions(&store) == before, is_kept, "{removal:?}");
            assert_eq!(removal.format(), crate::FORMAT_0_4);
        }
    }
}

#[test]
fn expired_object_gets_a_marker_and_its_versions_expire_later() {
    let mut store = store_with_bucket();
    set_versioning(&mut store, Versioning::Enabled);
    put_at(&mut store, 0, "k", 1);
    put_at(&mut store, DAY, "k", 2);
    let lifecycle = rule(LifecycleRule {
        noncurrent: Some(NoncurrentExpiration {
            days: 2,
            keep: None,
        }),
        ..days(5)
    });
    pass(&mut store, &lifecycle, 3 * DAY - 1);
    assert_eq!(versions(&store).len(), 2);
    // The older version has been noncurrent since the newer one was written.
    pass(&mut store, &lifecycle, 3 * DAY);
    assert_eq!(versions(&store).len(), 1);
    pass(&mut store, &lifecycle, 6 * DAY);
    std::assert_matches!(get(&store, "k"), Err(MetadataError::DeleteMarker { .. }));
    assert_eq!(versions(&store).len(), 2);
    pass(&mut store, &lifecycle, 8 * DAY);
    assert_eq!(versions(&store).len(), 1, "only the marker is left");
    pass(&mut store, &lifecycle, 11 * DAY);
    assert_eq!(versions(&store).len(), 0);
    assert_eq!(usage(&store, BUCKET).unwrap().objects, 0);
}

#[test]
fn newest_noncurrent_versions_can_be_kept() {
    let mut store = store_with_bucket();
    set_versioning(&mut store, Versioning::Enabled);
    for day in 0..6 {
        put_at(&mut store, day * DAY, "k", 1);
    }
    let lifecycle = rule(LifecycleRule {
        noncurrent: Some(NoncurrentExpiration {
            days: 1,
            keep: Some(2),
        }),
        ..LifecycleRule::default()
    });
    pass(&mut store, &lifecycle, 50 * DAY);
    let times: Vec<u64> = versions(&store)
        .iter()
        .map(|entry| match entry {
            VersionEntry::Object { modified_ms, .. } => *modified_ms / DAY,
            other => panic!("{other:?}"),
        })
        .collect();
    assert_eq!(times, [5, 4, 3]);
}

#[test]
fn marker_expires_only_as_the_only_version() {
    let mut store = store_with_bucket();
    set_versioning(&mut store, Versioning::Enabled);
    put_at(&mut store, 0, "k", 1);
    run_at(&mut store, DAY, delete("k")).unwrap();
    run_at(&mut store, DAY, delete("alone")).unwrap();
    let lifecycle = rule(LifecycleRule {
        expiration: Some(Expiration::DeleteMarker),
        ..LifecycleRule::default()
    });
    assert_eq!(due_keys(&store, &lifecycle, DAY), ["alone"]);
    // A write between the search and the removal: the marker is no longer the only version.
    let found = due(&store, &lifecycle, DAY, 10);
    put_at(&mut store, DAY, "alone", 1);
    let before = versions(&store).len();
    for due in found {
        let ExpiredItem::Version { key, what, .. } = due else {
            panic!()
        };
        let bucket = BUCKET;
        run_at(&mut store, DAY, AnyChange::Expire { bucket, key, what }).unwrap();
    }
    assert_eq!(versions(&store).len(), before);
}

#[test]
fn protected_version_never_expires() {
    let mut store = store_with_bucket();
    set_versioning(&mut store, Versioning::Enabled);
    let lock = Change::PutObjectLock {
        bucket: BUCKET,
        lock: Default::default(),
    };
    run(&mut store, lock).unwrap();
    let mut kept = object(Content::Inline(vec![1]));
    kept.attributes.retention = Some(Retention {
        mode: RetentionMode::Compliance,
        until_ms: 100 * DAY,
    });
    let put = Change::PutObject {
        bucket: BUCKET,
        key: "k".into(),
        object: kept,
        precondition: Precondition::None,
        copied: false,
        event: EventKind::Put,
    };
    run_at(&mut store, 0, put).unwrap();
    let lifecycle = rule(LifecycleRule {
        noncurrent: Some(NoncurrentExpiration {
            days: 1,
            keep: None,
        }),
        ..days(1)
    });
    for day in 1..99 {
        pass(&mut store, &lifecycle, day * DAY);
    }
    assert_eq!(versions(&store).len(), 2, "the version and its marker");
    pass(&mut store, &lifecycle, 101 * DAY);
    assert_eq!(versions(&store).len(), 1);
}

#[test]
fn upload_expiry_counts_days_from_its_start() {
    let mut store = store_with_bucket();
    run_at(&mut store, 0, create_upload("a/k", "u1")).unwrap();
    run_at(&mut store, 0, create_upload("b/k", "u2")).unwrap();
    run_at(&mut store, 5 * DAY, create_upload("a/k", "u3")).unwrap();
    let lifecycle = rule(LifecycleRule {
        filter: LifecycleFilter {
            prefix: "a/".into(),
            ..LifecycleFilter::default()
        },
        abort_uploads_days: Some(2),
        ..LifecycleRule::default()
    });
    assert!(due(&store, &lifecycle, 2 * DAY - 1, 1).is_empty());
    let found = due(&store, &lifecycle, 6 * DAY, 1);
    let (key, upload) = ("a/k".to_owned(), "u1".to_owned());
    assert_eq!(found, [ExpiredItem::Upload { key, upload }]);
}

proptest! {
    /// The result does not depend on the number of rows per step, and only expired versions are
    /// removed.
    #[test]
    fn result_does_not_depend_on_the_step_size(
        writes in proptest::collection::vec((0u64..12, "[abc]{1,2}", 0u8..4), 1..40),
        versioned: bool, limit in 1u64..6, keep in proptest::option::of(1u32..3), age in 1u32..6,
    ) {
        let mut store = store_with_bucket();
        if versioned {
            set_versioning(&mut store, Versioning::Enabled);
        }
        let mut writes = writes;
        writes.sort();
        for (day, key, what) in &writes {
            match what {
                0 => drop(run_at(&mut store, day * DAY, delete(key))),
                _ => put_at(&mut store, day * DAY, key, usize::from(*what)),
            }
        }
        let lifecycle = rule(LifecycleRule {
            filter: LifecycleFilter { prefix: "a".into(), ..LifecycleFilter::default() },
            noncurrent: Some(NoncurrentExpiration { days: age, keep }),
            ..days(age)
        });
        let now = 12 * DAY;
        prop_assert_eq!(due(&store, &lifecycle, now, limit), due(&store, &lifecycle, now, 1_000));
        let others = |store: &MemoryStore| {
            let other = |entry: &VersionEntry| !format!("{entry:?}").contains("key: \"a");
            versions(store).into_iter().filter(other).collect::<Vec<_>>()
        };
        let before = others(&store);
        pass(&mut store, &lifecycle, now);
        prop_assert_eq!(others(&store), before);
        pass(&mut store, &lifecycle, 100 * DAY);
        pass(&mut store, &lifecycle, 200 * DAY);
        pass(&mut store, &lifecycle, 300 * DAY);
        let left = versions(&store).iter().filter(|entry| format!("{entry:?}").contains("key: \"a")).count();
        prop_assert!(keep.is_some() && versioned || left == 0, "{left} left");
    }
}
