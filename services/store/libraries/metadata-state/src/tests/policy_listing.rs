//! The list of all policies.

use super::*;
use protocol::metadata::PolicyHolder;

#[test]
fn pages_contain_each_policy_once() {
    let mut store = MemoryStore::default();
    let document = "x".repeat(20_000);
    let mut expected = Vec::new();
    for number in 1..=9 {
        let name = format!("bucket-{number}");
        register(&mut store, number, &name, "").unwrap();
        if number != 2 {
            let change = Change::SetBucketSetting {
                name: name.clone(),
                bucket: BucketId(number),
                kind: SettingKind::Policy,
                document: Some(document.clone().into_bytes()),
            };
            run(&mut store, change).unwrap();
            expected.push(PolicyHolder::Bucket(name));
        }
    }
    for number in 1..=5 {
        let access_key = format!("key-{number}");
        let key = key(&access_key, false);
        run(&mut store, Change::CreateKey { key }).unwrap();
        expected.push(PolicyHolder::Key(access_key.clone()));
        let policy = Some(document.clone());
        run(&mut store, Change::SetKeyPolicy { access_key, policy }).unwrap();
    }
    let (mut found, mut after) = (Vec::new(), None);
    while let Reply::Policies { policies, next, .. } = policies(&store, after.as_ref()).unwrap() {
        assert!(policies.len() <= 4);
        found.extend(policies.into_iter().map(|(holder, _)| holder));
        after = next;
        if after.is_none() {
            break;
        }
    }
    assert_eq!(found, expected);
}

#[test]
fn policies_of_sites_can_be_left_out() {
    let mut store = MemoryStore::default();
    let kinds = [SettingKind::Site, SettingKind::Cors, SettingKind::Website];
    for (number, kind) in (1..).zip(kinds) {
        let name = format!("bucket-{number}");
        register(&mut store, number, &name, "").unwrap();
        for kind in [kind, SettingKind::Policy] {
            let change = Change::SetBucketSetting {
                name: name.clone(),
                bucket: BucketId(number),
                kind,
                document: Some("text".into()),
            };
            run(&mut store, change).unwrap();
        }
    }
    let expected = Reply::Policies {
        revision: revision(&store).unwrap(),
        policies: vec![(PolicyHolder::Bucket("bucket-2".into()), "text".into())],
        next: None,
    };
    let listed = query(&store, Operation::ListNonSitePolicies { after: None });
    assert_eq!(listed, Ok(expected));
}
