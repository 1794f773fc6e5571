//! The vault: conditional changes, and lists.

use super::*;
use protocol::metadata::{VaultEntry, VaultSecret};

fn entry(name: &str, revision: u64, due_ms: Option<u64>) -> VaultEntry {
    VaultEntry {
        name: name.into(),
        revision,
        value: vec![revision as u8],
        due_ms,
        secret: VaultSecret::Sealed {
            master: 1,
            salt: [2; 32],
            bytes: vec![3; 40],
        },
    }
}

fn list_names(store: &MemoryStore, prefix: &str, due_ms: Option<u64>) -> Vec<String> {
    let (mut names, mut after) = (Vec::new(), None);
    loop {
        let page = Operation::ListVault {
            prefix: prefix.into(),
            after,
            due_ms,
        };
        let Ok(Reply::VaultEntries { entries, next }) = query(store, page) else {
            panic!("no page")
        };
        for entry in entries {
            assert_eq!(entry.secret, VaultSecret::Hidden);
            names.push(entry.name);
        }
        after = next;
        if after.is_none() {
            return names;
        }
    }
}

#[test]
fn change_requires_the_current_revision() {
    let mut store = MemoryStore::default();
    let refused = Err(MetadataError::PreconditionFailed);
    let put = |revision| Change::PutVaultEntry(entry("a", revision, None));
    assert_eq!(run(&mut store, put(1)), refused);
    run(&mut store, put(0)).unwrap();
    assert_eq!(run(&mut store, put(0)), refused);
    run(&mut store, put(1)).unwrap();
    let name = "a".to_owned();
    let Ok(Reply::VaultEntry(Some(found))) = query(&store, Operation::VaultEntry { name }) else {
        panic!("no entry")
    };
    assert_eq!((found.revision, found.value), (2, vec![1]));
    let delete = |revision| Change::DeleteVaultEntry {
        name: "a".into(),
        revision,
    };
    assert_eq!(run(&mut store, delete(1)), refused);
    run(&mut store, delete(2)).unwrap();
    assert_eq!(list_names(&store, "", None), [""; 0]);
}

#[test]
fn list_filters_by_prefix_and_due_time() {
    let mut store = MemoryStore::default();
    for (name, due_ms) in [
        ("a/1", None),
        ("a/2", Some(5)),
        ("a/3", Some(9)),
        ("b", Some(1)),
    ] {
        run(&mut store, Change::PutVaultEntry(entry(name, 0, due_ms))).unwrap();
    }
    assert_eq!(list_names(&store, "", None), ["a/1", "a/2", "a/3", "b"]);
    assert_eq!(list_names(&store, "a/", None), ["a/1", "a/2", "a/3"]);
    assert_eq!(list_names(&store, "a/", Some(9)), ["a/2"]);
    for number in 0..1_100 {
        let name = format!("many/{number:04}");
        run(&mut store, Change::PutVaultEntry(entry(&name, 0, None))).unwrap();
    }
    assert_eq!(list_names(&store, "many/", None).len(), 1_100);
}
