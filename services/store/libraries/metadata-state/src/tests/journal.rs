//! Tests of journals, and of reading the keys that they list. `sequences.rs` checks the journal
//! after each kind of change.

use super::*;
use protocol::metadata::request::{ReadJournal, SnapshotKeys, SnapshotVersions, TakeSnapshot};
use protocol::metadata::{JournalPosition, Request, StoredVersion};

/// All versions of a small bucket, and the end of its journal.
pub(super) struct Contents(Vec<StoredVersion>, JournalPosition);

impl Contents {
    pub(super) fn of(store: &MemoryStore) -> Option<Self> {
        let end = crate::journal::end(store, BUCKET).unwrap()?;
        let (mut all, mut after) = (Vec::new(), None);
        loop {
            let page = crate::restoring::versions(store, BUCKET, after.as_ref()).unwrap();
            let page = page.and_then(SnapshotVersions::unpack).unwrap();
            all.extend(page.versions);
            after = page.next;
            if after.is_none() {
                return Some(Self(all, end));
            }
        }
    }

    /// Checks that only the keys in the journal have changed since.
    pub(super) fn check_changes(self, store: &MemoryStore) {
        let keys = changed(store, self.1).unwrap();
        let [before, after] = [self, Self::of(store).unwrap()].map(|Self(mut all, _)| {
            all.retain(|version| !keys.contains(&version.key));
            all
        });
        assert_eq!(before, after);
    }
}

fn start(store: &mut MemoryStore) -> JournalPosition {
    run(store, Change::StartJournal { bucket: BUCKET }).unwrap();
    crate::journal::end(store, BUCKET).unwrap().unwrap()
}

fn changed(store: &MemoryStore, since: JournalPosition) -> Result<Vec<String>, MetadataError> {
    let (bucket, mut keys, mut next) = (BUCKET, Vec::new(), Some(since));
    while let Some(since) = next {
        let page = ReadJournal::unpack(query(store, ReadJournal { bucket, since }.into())?)?;
        keys.extend(page.keys);
        next = page.next;
    }
    Ok(keys)
}

#[test]
fn journal_grows_and_shrinks_with_its_bucket() {
    let mut store = store_with_bucket();
    let rows = |store: &MemoryStore| {
        store
            .rows
            .keys()
            .filter(|row| b"Jj".contains(&row[0]))
            .count()
    };
    let keys = Vec::from_iter((0..800).map(|number| format!("{number:01000}")));
    let mut positions = Vec::new();
    for (at_ms, key) in (1..).zip(&keys) {
        positions.push(start(&mut store));
        run_at(&mut store, at_ms, put(key, inline("x"))).unwrap();
    }
    assert_eq!(rows(&store), 1 + 228);
    assert_eq!(changed(&store, positions[572]).unwrap(), keys[572..]);
    assert_eq!(
        changed(&store, positions[571]),
        Err(MetadataError::PreconditionFailed)
    );
    for key in &keys {
        run(&mut store, delete(key)).unwrap();
    }
    assert_eq!(rows(&store), 1 + 128);
    run(&mut store, AnyChange::CloseBucket { id: BUCKET }).unwrap();
    run(&mut store, AnyChange::ForgetBucket { id: BUCKET }).unwrap();
    assert_eq!(rows(&store), 0);
}

#[test]
fn position_from_a_lost_history_is_refused() {
    let mut store = store_with_bucket();
    start(&mut store);
    let mut reset = store.clone();
    run_at(&mut store, 10, put("lost", inline("x"))).unwrap();
    let position = start(&mut store);
    for at_ms in 20..23 {
        assert_eq!(
            changed(&reset, position),
            Err(MetadataError::PreconditionFailed)
        );
        run_at(&mut reset, at_ms, put("other", inline("x"))).unwrap();
    }
}

#[test]
fn pages_of_chosen_keys_have_exactly_their_versions() {
    let mut store = store_with_bucket();
    run(&mut store, put("b", inline("null version"))).unwrap();
    set_versioning(&mut store, Versioning::Enabled);
    for (key, versions, bytes) in [
        ("a", 2, 1),
        ("a\0", 1, 1),
        ("ab", 1, 1),
        ("b", 260, 1),
        ("c", 40, 8_000),
        ("d", 1, 1),
    ] {
        for _ in 0..versions {
            run(&mut store, put(key, inline(&"x".repeat(bytes)))).unwrap();
        }
    }
    run(&mut store, delete("d")).unwrap();
    let snapshot = run(&mut store, snapshots::take("s")).and_then(TakeSnapshot::unpack);
    let snapshot = snapshot.unwrap().number;
    let keys = ["a", "b", "bb", "c", "d"].map(String::from);
    for key in &keys {
        run(&mut store, put(key, inline("later"))).unwrap();
    }
    let (mut found, mut after) = (Vec::new(), None);
    loop {
        let page = SnapshotKeys {
            bucket: BUCKET,
            snapshot,
            keys: keys.to_vec(),
            after,
        };
        let page = SnapshotKeys::unpack(query(&store, page.into()).unwrap()).unwrap();
        found.extend(page.versions);
        after = page.next;
        if after.is_none() {
            break;
        }
    }
    let all = snapshots::contents(&store, snapshot).into_iter();
    let expected = all.map(|one| one.0).filter(|one| keys.contains(&one.key));
    assert_eq!((found.len(), found), (305, expected.collect()));
}
