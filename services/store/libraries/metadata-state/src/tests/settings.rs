//! Tests of bucket settings and key policies: how they are stored and removed, how they appear in
//! authorization replies, and how they affect the revision.

use super::*;
use crate::rows;
use protocol::bucket_settings::{AccessDocuments, Lifecycle, POLICY_BYTES_MAX, SETTING_BYTES_MAX};

fn create_key(id: &str, root: bool) -> Change {
    Change::CreateKey { key: key(id, root) }
}

/// A registry with the bucket `home`, a root key and an ordinary key.
fn registry() -> MemoryStore {
    let mut store = MemoryStore::default();
    run(&mut store, create_key("ROOT", true)).unwrap();
    run(&mut store, create_key("APP", false)).unwrap();
    let register = AnyChange::RegisterBucket {
        id: BUCKET,
        name: "home".into(),
        owner: String::new(),
        hash_key: HashKey([1; 32]),
        versioned: false,
    };
    run(&mut store, register).unwrap();
    store
}

fn set(kind: SettingKind, document: Option<&str>) -> Change {
    Change::SetBucketSetting {
        name: "home".into(),
        bucket: BUCKET,
        kind,
        document: document.map(|text| text.as_bytes().to_vec()),
    }
}

fn set_policy(access_key: &str, policy: Option<&str>) -> Change {
    Change::SetKeyPolicy {
        access_key: access_key.into(),
        policy: policy.map(str::to_owned),
    }
}

fn setting(store: &MemoryStore, kind: SettingKind) -> Option<String> {
    let bucket = BUCKET;
    match query(store, Operation::GetBucketSetting { bucket, kind }) {
        Ok(Reply::Setting(document)) => document.map(|bytes| String::from_utf8(bytes).unwrap()),
        other => panic!("{other:?}"),
    }
}

fn documents(
    store: &MemoryStore,
    access_key: Option<&str>,
) -> (Option<AccessKey>, AccessDocuments) {
    let operation = Operation::Authorize {
        access_key: access_key.map(str::to_owned),
        bucket: Some("home".into()),
    };
    match query(store, operation) {
        Ok(Reply::Authorized { key, documents, .. }) => (key, documents),
        other => panic!("{other:?}"),
    }
}

#[test]
fn authorization_contains_all_documents_that_determine_access() {
    let mut store = registry();
    assert_eq!(documents(&store, Some("APP")).1, AccessDocuments::default());
    run(&mut store, set(SettingKind::Policy, Some("policy"))).unwrap();
    run(&mut store, set(SettingKind::Cors, Some("cors"))).unwrap();
    run(
        &mut store,
        set(SettingKind::PublicAccessBlock, Some("block")),
    )
    .unwrap();
    run(&mut store, set_policy("APP", Some("of the key"))).unwrap();
    let (_, found) = documents(&store, Some("APP"));
    assert_eq!(found.bucket_policy.as_deref(), Some("policy"));
    assert_eq!(found.public_access_block.as_deref(), Some("block"));
    assert_eq!(found.key_policy.as_deref(), Some("of the key"));
    assert!(found.kinds.has(SettingKind::Cors) && !found.kinds.has(SettingKind::Tagging));
    let (key, anonymous) = documents(&store, None);
    assert_eq!((key, anonymous.key_policy), (None, None));
    assert_eq!(anonymous.bucket_policy.as_deref(), Some("policy"));
}

#[test]
fn every_change_of_a_setting_raises_the_revision() {
    let mut store = registry();
    let mut last = revision(&store).unwrap();
    let changes = [
        set(SettingKind::Policy, Some("a")),
        set(SettingKind::Policy, Some("b")),
        set(SettingKind::Policy, None),
        set_policy("APP", Some("a")),
        set_policy("APP", None),
    ];
    for change in changes {
        run(&mut store, change).unwrap();
        let now = revision(&store).unwrap();
        assert!(now > last);
        last = now;
    }
    run(&mut store, set(SettingKind::Policy, None)).unwrap();
    assert_eq!(revision(&store).unwrap(), last, "nothing has changed");
}

#[test]
fn settings_and_policies_are_removed_with_their_owner() {
    let mut store = registry();
    run(&mut store, set(SettingKind::Tagging, Some("tags"))).unwrap();
    run(&mut store, set_policy("APP", Some("policy"))).unwrap();
    let unregister = AnyChange::UnregisterBucket {
        id: BUCKET,
        name: "home".into(),
    };
    run(&mut store, unregister).unwrap();
    assert_eq!(setting(&store, SettingKind::Tagging), None);
    assert_eq!(
        run(&mut store, set(SettingKind::Tagging, Some("late"))),
        Err(MetadataError::NoSuchBucket)
    );
    let delete = Change::DeleteKey {
        access_key: "APP".into(),
    };
    run(&mut store, delete).unwrap();
    run(&mut store, create_key("APP", false)).unwrap();
    assert_eq!(documents(&store, Some("APP")).1.key_policy, None);
}

#[test]
fn setting_is_refused_if_another_bucket_has_the_name() {
    let mut store = registry();
    let other = Change::SetBucketSetting {
        name: "home".into(),
        bucket: BucketId(7),
        kind: SettingKind::Policy,
        document: Some(b"x".to_vec()),
    };
    assert_eq!(run(&mut store, other), Err(MetadataError::NoSuchBucket));
}

#[test]
fn root_keys_and_unknown_keys_get_no_policy() {
    let mut store = registry();
    let refused = run(&mut store, set_policy("ROOT", Some("x")));
    std::assert_matches!(refused, Err(MetadataError::Refused(_)));
    run(&mut store, set_policy("ROOT", None)).unwrap();
    let unknown = run(&mut store, set_policy("NOBODY", Some("x")));
    assert_eq!(unknown, Err(MetadataError::NoSuchAccessKey));
}

#[test]
fn documents_out_of_bounds_are_refused_before_the_log() {
    let set = |kind, document: Vec<u8>| {
        check(&Operation::Change(Change::SetBucketSetting {
            name: "home".into(),
            bucket: BUCKET,
            kind,
            document: Some(document),
        }))
    };
    set(SettingKind::Cors, vec![b'x'; SETTING_BYTES_MAX]).unwrap();
    set(SettingKind::Cors, vec![b'x'; SETTING_BYTES_MAX + 1]).unwrap_err();
    set(SettingKind::Policy, vec![b'x'; POLICY_BYTES_MAX]).unwrap();
    set(SettingKind::Policy, vec![b'x'; POLICY_BYTES_MAX + 1]).unwrap_err();
    set(SettingKind::Policy, vec![0xFF]).unwrap_err();
    set(SettingKind::Lifecycle, b"no rules at all".to_vec()).unwrap_err();
    set(SettingKind::Lifecycle, Lifecycle::default().to_bytes()).unwrap();
    assert_eq!(
        rows::encode(&Lifecycle::default()).unwrap(),
        Lifecycle::default().to_bytes()
    );
}

#[test]
fn lifecycle_keeps_fields_that_metadata_ignores() {
    let mut store = registry();
    let lifecycle = Lifecycle {
        minimum_varies: true,
        ..Lifecycle::default()
    };
    let change = Change::SetBucketSetting {
        name: "home".into(),
        bucket: BUCKET,
        kind: SettingKind::Lifecycle,
        document: Some(lifecycle.to_bytes()),
    };
    check(&Operation::Change(change.clone())).unwrap();
    run(&mut store, change).unwrap();
    assert_eq!(buckets_with_lifecycle(&store).unwrap(), [BUCKET]);
    assert_eq!(lifecycle_of(&store, BUCKET).unwrap(), Some(lifecycle));
}

#[test]
fn search_for_lifecycles_decodes_no_bucket_and_no_rule() {
    let mut store = registry();
    run(&mut store, set(SettingKind::Cors, Some("rules"))).unwrap();
    store.put(rows::bucket_name("home"), vec![0xff]);
    store.put(
        rows::setting(BucketId(7), SettingKind::Lifecycle),
        vec![0xff],
    );
    assert_eq!(buckets_with_lifecycle(&store).unwrap(), [BucketId(7)]);
    assert_eq!(lifecycle_of(&store, BUCKET).unwrap(), None);
}

#[test]
fn new_kinds_of_settings_raise_the_data_format() {
    use protocol::bucket_settings::SettingKind;
    for (kind, format) in [
        (SettingKind::Functions, 7),
        (SettingKind::ReadThrough, 8),
        (SettingKind::Site, 8),
        (SettingKind::SitePassword, 8),
        (SettingKind::LeadingSlashes, 9),
    ] {
        let change = Change::SetBucketSetting {
            name: String::new(),
            bucket: BUCKET,
            kind,
            document: None,
        };
        assert_eq!(AnyChange::Client(change).format(), format);
        assert_eq!(
            crate::format_of_row(&crate::rows::setting(BUCKET, kind)),
            format
        );
    }
}
