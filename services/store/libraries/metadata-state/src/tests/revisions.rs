//! Which changes of the registry invalidate an authorization.

use super::*;
use protocol::metadata::{Grantee, Hidden, SessionInfo, USER_SESSIONS_MAX, UserChange};

const PHOTOS: BucketId = BucketId(1);
const DIARY: BucketId = BucketId(2);
const PROGRAMS: BucketId = BucketId(3);

fn users(change: UserChange) -> AnyChange {
    with_fresh_key(change, "fresh".into())
}

fn with_fresh_key(change: UserChange, access_key: String) -> AnyChange {
    let fresh = FreshKey {
        access_key,
        secret_key: Hidden("secret".into()),
    };
    AnyChange::Users { change, fresh }
}

#[test]
fn change_affects_its_bucket_and_a_revoked_key_affects_all() {
    let mut store = MemoryStore::default();
    let create_user = users(UserChange::CreateUser {
        user: "ana".into(),
        quota_bytes: None,
        role: None,
    });
    let add_alias = Change::AddAlias {
        name: "photos".into(),
        alias: "pictures".into(),
    };
    run(&mut store, create_user.clone()).unwrap();
    register(&mut store, PHOTOS.0, "photos", "").unwrap();
    register(
        &mut store,
        DIARY.0,
        "diary",
        &Grantee::User("ana".into()).id(),
    )
    .unwrap();
    register(&mut store, PROGRAMS.0, "functions-photos", "").unwrap();
    run(&mut store, add_alias).unwrap();
    let check = |change: AnyChange, expected: Option<&[BucketId]>| {
        let expected = expected.map_or(Affected::All, |ids| Affected::Buckets(ids.into()));
        assert_eq!(
            Affected::by(&store, &change).unwrap(),
            expected,
            "{change:?}"
        );
    };
    let (alias, ana) = (|| String::from("pictures"), || String::from("ana"));
    let set_member = |is_member| {
        users(UserChange::SetMember {
            group: "board".into(),
            user: ana(),
            is_member,
        })
    };
    check(create_user, Some(&[]));
    check(set_member(true), Some(&[]));
    check(set_member(false), None);
    let revoke = Change::SetRights {
        access_key: "k".into(),
        bucket: alias(),
        rights: Rights::default(),
    };
    check(revoke.into(), Some(&[PHOTOS]));
    let remove_alias = Change::RemoveAlias {
        name: alias(),
        alias: alias(),
    };
    check(remove_alias.into(), Some(&[PHOTOS]));
    let transfer = UserChange::SetBucketOwner {
        bucket: alias(),
        user: Some(ana()),
    };
    check(users(transfer), Some(&[DIARY, PHOTOS, PROGRAMS]));
    let access_key = "k".into();
    check(Change::DeleteKey { access_key }.into(), None);
    let (user, suspended) = (ana(), true);
    check(users(UserChange::SuspendUser { user, suspended }), None);
    // It also removes the keys that are limited to the bucket.
    let (id, name) = (PHOTOS, "photos".into());
    check(AnyChange::UnregisterBucket { id, name }, None);
}

#[test]
fn login_affects_nothing_unless_it_ends_a_session() {
    let (mut store, user) = (MemoryStore::default(), || String::from("ana"));
    let create_user = UserChange::CreateUser {
        user: user(),
        quota_bytes: None,
        role: None,
    };
    run(&mut store, users(create_user)).unwrap();
    let log_in = UserChange::CreateSession {
        user: user(),
        login_revision: 0,
        lifetime_ms: 3_600_000,
        info: SessionInfo {
            method: "password".into(),
            address: "192.0.2.1".into(),
            browser: String::new(),
        },
    };
    let nothing = Affected::Buckets(Vec::new());
    for number in 0..USER_SESSIONS_MAX {
        let change = with_fresh_key(log_in.clone(), format!("session-{number}"));
        assert_eq!(Affected::by(&store, &change).unwrap(), nothing);
        run(&mut store, change).unwrap();
    }
    let affected = |change| Affected::by(&store, &users(change)).unwrap();
    assert_eq!(affected(log_in), Affected::All);
    let put_login = |invitation| UserChange::PutLogin {
        user: user(),
        revision: 0,
        record: Hidden(Vec::new()),
        openid: None,
        invitation,
    };
    assert_eq!(affected(put_login(None)), nothing);
    assert_eq!(affected(put_login(Some([1; 32]))), Affected::All);
}

#[test]
fn authorization_holds_until_its_bucket_or_everything_changes() {
    let mut revisions = Revisions::default();
    revisions.advance(5, Affected::All);
    revisions.advance(6, Affected::Buckets(vec![PHOTOS]));
    revisions.advance(7, Affected::Buckets(Vec::new()));
    let valid = |revisions: &Revisions, bucket| {
        Vec::from_iter((0..10).filter(|since| revisions.is_unchanged_since(*since, bucket)))
    };
    assert_eq!(valid(&revisions, Some(PHOTOS)), [6, 7]);
    assert_eq!(valid(&revisions, Some(DIARY)), [5, 6, 7]);
    assert_eq!(valid(&revisions, None), [5, 6, 7]);
    revisions.advance(8, Affected::All);
    assert_eq!(valid(&revisions, Some(PHOTOS)), [8]);

    // A bucket that no longer fits into the table must not look unchanged.
    for number in 9..10_000 {
        revisions.advance(number, Affected::Buckets(vec![BucketId(number)]));
    }
    assert!((9..10_000).all(|id| !revisions.is_unchanged_since(id - 1, Some(BucketId(id)))));
    assert!(revisions.is_unchanged_since(9_900, Some(DIARY)));
}
