//! The storage and the packs of a backup, without a node. `qemu-tests/test_backup.py` has the rest.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "tests: a panic is the failure"
)]

use crate::Failure;
use crate::repository::{Id, Repository};
use crate::storage::Storage;
use std::collections::HashSet;
use std::path::Path;

fn open(directory: &Path, passphrase: Option<&str>) -> Result<Repository, Failure> {
    let storage = Storage::parse(directory.to_str().unwrap())?;
    Repository::open(storage, passphrase, true)
}

fn piece(number: u32, bytes: usize) -> (Id, Vec<u8>) {
    let mut content = vec![0; bytes];
    let mut hash = blake3::Hasher::new();
    hash.update(&number.to_be_bytes())
        .finalize_xof()
        .fill(&mut content);
    (*blake3::hash(&content).as_bytes(), content)
}

#[test]
fn pieces_come_back_from_another_process() {
    let home = tempfile::tempdir().unwrap();
    let pieces: Vec<_> = (0..40)
        .map(|number| piece(number, 1_000_000 + number as usize))
        .collect();
    let mut repository = open(home.path(), None).unwrap();
    for (id, bytes) in &pieces {
        assert!(!repository.has(id));
        repository.add(*id, bytes).unwrap();
        assert!(repository.has(id));
    }
    repository.finish().unwrap();
    drop(repository);
    let mut repository = open(home.path(), None).unwrap();
    for (id, bytes) in pieces.iter().rev() {
        assert_eq!(repository.get(id).unwrap(), *bytes);
    }
    assert!(repository.get(&[0; 32]).is_err());
}

#[test]
fn passphrase_must_be_right() {
    let home = tempfile::tempdir().unwrap();
    let (id, bytes) = piece(1, 100);
    let mut repository = open(home.path(), Some("one two")).unwrap();
    repository.add(id, &bytes).unwrap();
    repository.finish().unwrap();
    let error = |passphrase| open(home.path(), passphrase).err().unwrap().0;
    assert!(error(Some("one")).ends_with("the passphrase is wrong"));
    assert!(error(None).contains("--passphrase-file"));
    let mut repository = open(home.path(), Some("one two")).unwrap();
    assert_eq!(repository.get(&id).unwrap(), bytes);
}

#[test]
fn tidying_keeps_what_is_needed_and_removes_the_rest() {
    let home = tempfile::tempdir().unwrap();
    let mut repository = open(home.path(), None).unwrap();
    let pieces: Vec<_> = (0..80).map(|number| piece(number, 1_000_000)).collect();
    for (id, bytes) in &pieces {
        repository.add(*id, bytes).unwrap();
    }
    // All of the first pack, a few of the second one, none of the third.
    let needed = || pieces[..36].iter();
    let ids: HashSet<Id> = needed().map(|(id, _)| *id).collect();
    assert!(repository.tidy(&ids).unwrap() > 40_000_000);
    for mut repository in [repository, open(home.path(), None).unwrap()] {
        for (id, bytes) in needed() {
            assert_eq!(repository.get(id).unwrap(), *bytes);
        }
        assert!(!repository.has(&pieces[79].0));
        assert_eq!(repository.check_packs(|_| ()).unwrap().1, []);
    }
    let packs = Storage::parse(home.path().to_str().unwrap())
        .unwrap()
        .list("packs")
        .unwrap();
    assert_eq!(packs.len(), 2);
}

#[test]
fn damaged_pack_is_found() {
    let home = tempfile::tempdir().unwrap();
    let mut repository = open(home.path(), None).unwrap();
    let (id, bytes) = piece(1, 1_000);
    repository.add(id, &bytes).unwrap();
    repository.finish().unwrap();
    let pack = home
        .path()
        .join(&repository.storage.list("packs").unwrap()[0]);
    let mut content = std::fs::read(&pack).unwrap();
    content[500] ^= 1;
    std::fs::write(&pack, content).unwrap();
    assert_eq!(repository.check_packs(|_| ()).unwrap().1.len(), 1);
    let mut repository = open(home.path(), None).unwrap();
    assert!(repository.get(&id).is_err());
}

#[test]
fn only_one_command_changes_a_backup() {
    let home = tempfile::tempdir().unwrap();
    let (mut one, mut other) = (
        open(home.path(), None).unwrap(),
        open(home.path(), None).unwrap(),
    );
    one.lock().unwrap();
    assert!(other.lock().is_err());
    one.unlock().unwrap();
    other.lock().unwrap();
}
