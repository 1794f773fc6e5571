//! Users, groups, their keys and sessions.

use super::*;
use protocol::metadata::request::{Authorize, ListBuckets};
use protocol::metadata::{
    Authorization, Grantee, Hidden, KeyLimit, OpenIdSubject, Request, SessionInfo,
    USER_BUCKETS_MAX, USER_SESSIONS_MAX, UserChange, UserRead,
};

const READ: Rights = Rights {
    read: true,
    write: false,
    owner: false,
};
const WRITE: Rights = Rights {
    read: false,
    write: true,
    owner: false,
};
const MISSING: Result<Rights, MetadataError> = Err(MetadataError::NoSuchAccessKey);

/// Applies a change. A key that it creates gets the id `id`.
fn change_as(store: &mut MemoryStore, at_ms: u64, id: &str, change: UserChange) -> Outcome {
    let fresh = FreshKey {
        access_key: id.into(),
        secret_key: Hidden(format!("secret of {id}")),
    };
    run_at(store, at_ms, AnyChange::Users { change, fresh })
}

fn change(store: &mut MemoryStore, change: UserChange) -> Outcome {
    change_as(store, 1_000, "unused", change)
}

fn create_user(store: &mut MemoryStore, name: &str) -> Outcome {
    let create = UserChange::CreateUser {
        user: name.into(),
        quota_bytes: None,
        role: Some(protocol::roles::Role::Admin),
    };
    change(store, create)
}

fn create_key(store: &mut MemoryStore, user: &str, id: &str, limit: Option<KeyLimit>) {
    let create = UserChange::CreateUserKey {
        user: user.into(),
        label: id.into(),
        lifetime_ms: None,
        limit,
    };
    change_as(store, 1_000, id, create).unwrap();
}

/// Creates a session of ana that lasts 5,000 ms.
fn log_in(store: &mut MemoryStore, at_ms: u64, id: &str, login_revision: u64) -> Outcome {
    let create = UserChange::CreateSession {
        user: "ana".into(),
        login_revision,
        lifetime_ms: 5_000,
        info: SessionInfo {
            method: "password".into(),
            address: "192.0.2.1".into(),
            browser: String::new(),
        },
    };
    change_as(store, at_ms, id, create)
}

fn put_login(user: &str, revision: u64, subject: &str, invitation: Option<u8>) -> UserChange {
    UserChange::PutLogin {
        user: user.into(),
        revision,
        record: Hidden(b"record".to_vec()),
        openid: Some(OpenIdSubject {
            issuer: "https://id.example.org".into(),
            subject: subject.into(),
        }),
        invitation: invitation.map(|byte| [byte; 32]),
    }
}

fn share(store: &mut MemoryStore, bucket: &str, grantee: Grantee, rights: Rights) {
    let share = UserChange::ShareBucket {
        bucket: bucket.into(),
        grantee,
        rights,
    };
    change(store, share).unwrap();
}

/// Creates the group `board`, with ana as its member and the right to read a bucket.
fn share_with_board(store: &mut MemoryStore, bucket: &str) {
    let group = || "board".to_owned();
    change(store, UserChange::CreateGroup { group: group() }).unwrap();
    let add = UserChange::SetMember {
        group: group(),
        user: "ana".into(),
        is_member: true,
    };
    change(store, add).unwrap();
    share(store, bucket, Grantee::Group(group()), READ);
}

fn lookup(store: &MemoryStore, id: &str, bucket: &str) -> Outcome {
    let (access_key, bucket) = (Some(id.into()), Some(bucket.into()));
    query(store, Authorize { access_key, bucket }.into())
}

fn authorize(store: &MemoryStore, id: &str, bucket: &str) -> Result<Authorization, MetadataError> {
    lookup(store, id, bucket).and_then(Authorize::unpack)
}

fn rights(store: &MemoryStore, id: &str, bucket: &str) -> Result<Rights, MetadataError> {
    authorize(store, id, bucket).map(|found| found.rights)
}

/// The buckets of a key, read in pages of one.
fn bucket_names(store: &MemoryStore, id: &str) -> Vec<String> {
    let mut names: Vec<String> = Vec::new();
    loop {
        let page = ListBuckets {
            access_key: Some(id.into()),
            after: names.last().cloned(),
            limit: 1,
        };
        let page = ListBuckets::unpack(query(store, page.into()).unwrap()).unwrap();
        names.extend(page.buckets.into_iter().map(|(bucket, _)| bucket.name));
        if !page.more {
            return names;
        }
    }
}

/// The user ana with the key `laptop` and the bucket `own`, and the bucket `other` without owner.
fn store_with_ana() -> MemoryStore {
    let mut store = MemoryStore::default();
    create_user(&mut store, "ana").unwrap();
    create_key(&mut store, "ana", "laptop", None);
    register(&mut store, 1, "own", "user/ana").unwrap();
    register(&mut store, 2, "other", "").unwrap();
    store
}

#[test]
fn key_has_the_current_rights_of_its_user_and_groups() {
    let mut store = store_with_ana();
    assert_eq!(rights(&store, "laptop", "own"), Ok(Rights::ALL));
    assert_eq!(bucket_names(&store, "laptop"), ["own"]);
    share_with_board(&mut store, "other");
    share(&mut store, "other", Grantee::User("ana".into()), WRITE);
    assert_eq!(rights(&store, "laptop", "other"), Ok(READ.union(WRITE)));
    assert_eq!(bucket_names(&store, "laptop"), ["other", "own"]);
    let group = "board".into();
    change(&mut store, UserChange::DeleteGroup { group }).unwrap();
    assert_eq!(rights(&store, "laptop", "other"), Ok(WRITE));
    assert!(find_user(&store, "ana").unwrap().unwrap().groups.is_empty());
}

#[test]
fn limited_key_stays_within_its_limit_and_its_bucket() {
    let mut store = store_with_ana();
    share_with_board(&mut store, "other");
    let limit = KeyLimit {
        bucket: Some("own".into()),
        rights: READ,
    };
    create_key(&mut store, "ana", "frame", Some(limit));
    assert_eq!(rights(&store, "frame", "own"), Ok(READ));
    assert_eq!(bucket_names(&store, "frame"), ["own"]);
    let found = authorize(&store, "frame", "other").unwrap();
    assert_eq!(found.user.unwrap().ceiling, Some(Rights::default()));
    assert!(!found.key.unwrap().create_buckets);
    let widen = Change::SetRights {
        access_key: "frame".into(),
        bucket: "other".into(),
        rights: Rights::ALL,
    };
    assert_eq!(run(&mut store, widen), Err(MetadataError::NoSuchAccessKey));
    let (id, name) = (BucketId(1), "own".into());
    run(&mut store, AnyChange::UnregisterBucket { id, name }).unwrap();
    assert_eq!(rights(&store, "frame", "own"), MISSING);
    assert!(owned_buckets(&store, "ana").unwrap().is_empty());
}

#[test]
fn expired_keys_leave_room_in_their_bucket() {
    let mut store = store_with_ana();
    for user in ["ben", "cleo"] {
        create_user(&mut store, user).unwrap();
    }
    let mut create = |at_ms: u64, user: &str, number: u32| {
        let id = format!("{user}-{number}");
        let create = UserChange::CreateUserKey {
            user: user.into(),
            label: id.clone(),
            lifetime_ms: Some(1_000),
            limit: Some(KeyLimit {
                bucket: Some("own".into()),
                rights: READ,
            }),
        };
        change_as(&mut store, at_ms, &id, create)
    };
    for number in 0..100 {
        create(1_000, "ben", number).unwrap();
        create(1_000, "cleo", number).unwrap();
    }
    let refused = create(1_999, "ana", 0);
    std::assert_matches!(refused, Err(MetadataError::Refused(_)));
    create(2_000, "ana", 0).unwrap();
}

#[test]
fn only_sessions_have_the_role_and_they_expire() {
    let mut store = store_with_ana();
    log_in(&mut store, 1_000, "session", 0).unwrap();
    let role = |id| authorize(&store, id, "own").unwrap().user.unwrap().role;
    assert!(role("session").is_some() && role("laptop").is_none() && role("user/ana").is_none());
    let mut reply = lookup(&store, "session", "own").unwrap();
    assert_eq!(hide_expired_keys(&mut reply, || 5_999), Ok(()));
    assert!(hide_expired_keys(&mut reply, || 6_000).is_err());
    log_in(&mut store, 6_000, "later", 0).unwrap();
    assert_eq!(rights(&store, "session", "own"), MISSING);
}

#[test]
fn login_beyond_the_limit_ends_the_oldest_session() {
    let mut store = store_with_ana();
    for number in 0..=USER_SESSIONS_MAX as u64 {
        log_in(&mut store, 2_000 + number, &format!("s{number}"), 0).unwrap();
    }
    assert_eq!(rights(&store, "s0", "own"), MISSING);
    for id in ["s1", "laptop"] {
        assert_eq!(rights(&store, id, "own"), Ok(Rights::ALL));
    }
}

#[test]
fn suspension_ends_sessions_and_disables_keys() {
    let mut store = store_with_ana();
    log_in(&mut store, 1_000, "session", 0).unwrap();
    let suspend = |suspended| UserChange::SuspendUser {
        user: "ana".into(),
        suspended,
    };
    let before = revision(&store).unwrap();
    change(&mut store, suspend(true)).unwrap();
    assert!(revision(&store).unwrap() > before);
    for id in ["session", "laptop", "user/ana"] {
        assert_eq!(rights(&store, id, "own"), MISSING);
    }
    assert!(log_in(&mut store, 1_000, "new", 0).is_err());
    change(&mut store, suspend(false)).unwrap();
    assert_eq!(rights(&store, "session", "own"), MISSING);
    assert_eq!(rights(&store, "laptop", "own"), Ok(Rights::ALL));
}

#[test]
fn invitation_works_once_and_ends_old_sessions() {
    let mut store = store_with_ana();
    log_in(&mut store, 1_000, "old", 0).unwrap();
    let invite = UserChange::InviteUser {
        user: "ana".into(),
        hash: [7; 32],
        lifetime_ms: 1_000,
    };
    change(&mut store, invite).unwrap();
    let failed = Err(MetadataError::PreconditionFailed);
    let mut accept = |at_ms, revision, byte| {
        change_as(
            &mut store,
            at_ms,
            "",
            put_login("ana", revision, "1", Some(byte)),
        )
    };
    assert_eq!(accept(1_999, 0, 8), failed);
    assert_eq!(accept(2_000, 0, 7), failed);
    assert!(accept(1_999, 0, 7).is_ok());
    assert_eq!(accept(1_999, 1, 7), failed);
    assert_eq!(rights(&store, "old", "own"), MISSING);
    assert_eq!(log_in(&mut store, 2_000, "racing", 0), failed);
    assert!(log_in(&mut store, 2_000, "new", 1).is_ok());
}

#[test]
fn only_a_recovery_may_have_an_old_revision() {
    let mut store = store_with_ana();
    let invite = UserChange::InviteUser {
        user: "ana".into(),
        hash: [7; 32],
        lifetime_ms: 1_000,
    };
    change(&mut store, invite).unwrap();
    let mut put = |revision, invitation| {
        let login = put_login("ana", revision, "1", invitation);
        change_as(&mut store, 1_500, "", login)
    };
    let failed = Err(MetadataError::PreconditionFailed);
    assert!(put(0, None).is_ok());
    assert_eq!(put(0, None), failed);
    assert_eq!(put(0, Some(8)), failed);
    assert!(put(0, Some(7)).is_ok());
    assert_eq!(put(1, None), failed);
}

#[test]
fn names_and_identities_belong_to_one_holder() {
    let mut store = store_with_ana();
    let (mut by_name, mut by_id) = (key("GK1", false), key("user/ana", false));
    by_name.name = "ana".into();
    by_id.name = "other".into();
    for key in [by_name, by_id, key("laptop", false)] {
        let created = run(&mut store, Change::CreateKey { key });
        assert_eq!(created, Err(MetadataError::KeyExists));
    }
    assert_eq!(
        create_user(&mut store, "ana"),
        Err(MetadataError::UserExists)
    );
    create_user(&mut store, "ben").unwrap();
    change(&mut store, put_login("ana", 0, "1", None)).unwrap();
    let taken = change(&mut store, put_login("ben", 0, "1", None));
    assert_eq!(taken, Err(MetadataError::UserExists));
    change(&mut store, put_login("ana", 1, "2", None)).unwrap();
    change(&mut store, put_login("ben", 0, "1", None)).unwrap();
}

#[test]
fn user_owns_a_limited_number_of_buckets() {
    let mut store = store_with_ana();
    for number in 1..=USER_BUCKETS_MAX as u64 {
        let created = register(&mut store, 2 + number, &format!("b{number}"), "user/ana");
        assert_eq!(created.is_ok(), number < USER_BUCKETS_MAX as u64);
    }
}

#[test]
fn deleted_user_leaves_no_row() {
    let mut store = store_with_ana();
    share_with_board(&mut store, "other");
    share(&mut store, "other", Grantee::User("ana".into()), WRITE);
    log_in(&mut store, 1_000, "session", 0).unwrap();
    change(&mut store, put_login("ana", 0, "1", None)).unwrap();
    let delete = || UserChange::DeleteUser { user: "ana".into() };
    let refused = change(&mut store, delete());
    std::assert_matches!(refused, Err(MetadataError::Refused(_)));
    let (bucket, user) = ("own".into(), None);
    change(&mut store, UserChange::SetBucketOwner { bucket, user }).unwrap();
    assert_eq!(rights(&store, "laptop", "own"), Ok(Rights::default()));
    change(&mut store, delete()).unwrap();
    for (key, value) in &store.rows {
        let row = [key.as_slice(), value.as_slice()].concat();
        assert!(!String::from_utf8_lossy(&row).contains("ana"), "{key:?}");
    }
}

#[test]
fn restored_user_has_keys_and_login_but_no_session() {
    let mut store = store_with_ana();
    log_in(&mut store, 1_000, "session", 0).unwrap();
    change(&mut store, put_login("ana", 0, "1", None)).unwrap();
    let export = |store: &MemoryStore| {
        let export = UserRead::ExportUser { user: "ana".into() };
        match query(store, export.into()) {
            Ok(Reply::UserBackup(backup)) => backup,
            other => panic!("{other:?}"),
        }
    };
    let (saved, mut new) = (export(&store), MemoryStore::default());
    change(&mut new, UserChange::RestoreUser(saved.clone())).unwrap();
    register(&mut new, 1, "own", "user/ana").unwrap();
    assert_eq!(export(&new), saved);
    assert_eq!(rights(&new, "session", "own"), MISSING);
    let again = change(&mut new, UserChange::RestoreUser(saved));
    assert_eq!(again, Err(MetadataError::UserExists));
}

#[test]
fn pages_of_5000_users_fit_into_messages() {
    let mut store = MemoryStore::default();
    let names = Vec::from_iter((0..5_000).map(|number| format!("{number:040}")));
    for name in &names {
        create_user(&mut store, name).unwrap();
    }
    let (mut listed, mut after) = (Vec::new(), None);
    loop {
        let page = UserRead::ListUsers {
            search: String::new(),
            group: None,
            after,
            limit: 1_000,
        };
        let reply = query(&store, page.into()).unwrap();
        assert!(postcard::to_vec(&reply).unwrap().len() < protocol::wire::MESSAGE_BYTES_MAX);
        let Reply::Users { users, next, total } = reply else {
            panic!("{reply:?}");
        };
        assert_eq!(total, 5_000);
        listed.extend(users.into_iter().map(|user| user.name));
        after = next;
        if after.is_none() {
            break;
        }
    }
    assert_eq!(listed, names);
}
