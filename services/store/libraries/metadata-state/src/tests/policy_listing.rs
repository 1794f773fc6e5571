//! The list of all policies.

use super::*;
use protocol::metadata::{Hidden, PolicyHolder, UserChange};
use protocol::site_login::SiteLogin;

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

#[test]
fn logins_are_listed_without_passwords_or_missing_groups() {
    let mut store = MemoryStore::default();
    for group in ["choir", "board"] {
        let change = UserChange::CreateGroup {
            group: group.into(),
        };
        let fresh = FreshKey {
            access_key: "unused".into(),
            secret_key: Hidden("unused".into()),
        };
        run_at(&mut store, 1_000, AnyChange::Users { change, fresh }).unwrap();
    }
    let existing = crate::users::groups::list(&store).unwrap();
    let login = |groups: &str| {
        let (groups, exempt) = (groups.split(',').map(String::from).collect(), Vec::new());
        Some(SiteLogin { groups, exempt }.to_setting(&existing))
    };
    let documents = [
        login("choir,gone,board"),
        Some("hash".into()),
        None,
        login("gone"),
    ];
    for (number, document) in (1..).zip(documents) {
        let name = format!("site-{number}");
        register(&mut store, number, &name, "").unwrap();
        let change = Change::SetBucketSetting {
            name,
            bucket: BucketId(number),
            kind: SettingKind::SitePassword,
            document,
        };
        run(&mut store, change).unwrap();
    }
    let site = |name: &str| PolicyHolder::Bucket(name.into());
    let open = (site("site-1"), "choir,board".to_owned());
    let closed = (site("site-4"), String::new());
    for (after, policies) in [
        (None, vec![open, closed.clone()]),
        (Some(site("site-1")), vec![closed]),
    ] {
        let expected = Reply::Policies {
            revision: revision(&store).unwrap(),
            policies,
            next: None,
        };
        assert_eq!(
            query(&store, Operation::ListSiteLogins { after }),
            Ok(expected)
        );
    }
}
