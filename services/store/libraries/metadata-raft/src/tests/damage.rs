//! Tests with damaged, missing and older files: the node has all its data, or reports the loss.

use super::*;
use crate::data_dir::Identity;
use crate::encoding::encode;
use crate::migration::{KILLED_AT, STEPS};
use crate::tables::{Tables, bookkeeping_key};
use std::fs;

const SHARD: usize = 2;

/// Writes this many objects to one shard of a standalone node.
fn fill(directory: &Path, objects: u64, killed: bool) {
    on_one_thread(async {
        let store = open(directory).await;
        let group = store.groups()[SHARD].clone();
        // Refused if the bucket already exists.
        let _ = group.propose(open_bucket()).await.unwrap();
        for number in 0..objects {
            let put = group.propose(put(number, Precondition::None)).await;
            put.unwrap().unwrap();
        }
        if killed {
            store.kill();
        } else {
            store.close().await;
        }
    });
}

/// Returns the number of consecutive objects, starting at object 0. Checks that all shards
/// work.
fn count(directory: &Path, accept_loss_token: &str) -> Result<u64, Error> {
    on_one_thread(async {
        let local_node = LocalNode {
            accept_loss_token: accept_loss_token.into(),
            ..local_node(Some(77))
        };
        let store = Store::open(directory, 4, local_node).await?;
        for group in store.groups() {
            assert!(group.loss_reason().is_none());
            let _ = group.propose(open_bucket()).await.unwrap();
        }
        let read = store.groups()[SHARD].read().await.unwrap();
        let count = (0..).take_while(|number| has(read, *number)).count() as u64;
        assert!((count..count + 400).all(|number| !has(read, number)));
        store.close().await;
        Ok(count)
    })
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let (from, to) = {
            let entry = entry.unwrap();
            (entry.path(), to.join(entry.file_name()))
        };
        if from.is_dir() {
            copy(&from, &to);
        } else {
            fs::copy(from, to).unwrap();
        }
    }
}

/// Zeroes the middle non-empty page of the file.
fn damage(file: &Path) {
    let mut bytes = fs::read(file).unwrap();
    let full = |page: &&mut [u8]| page.iter().any(|byte| *byte != 0);
    let pages = bytes.chunks_mut(4096).filter(full).count();
    let page = bytes.chunks_mut(4096).filter(full).nth(pages / 2).unwrap();
    page.fill(0);
    fs::write(file, &bytes).unwrap();
}

fn segments(directory: &Path) -> Vec<std::path::PathBuf> {
    let files = fs::read_dir(directory.join("log")).unwrap();
    let mut files: Vec<_> = files.map(|file| file.unwrap().path()).collect();
    files.retain(|file| !file.ends_with("marks"));
    files.sort();
    files
}

#[test]
fn log_damage_loses_no_rows_that_are_in_tables() {
    let original = tempfile::tempdir().unwrap();
    fill(original.path(), 60, false);
    for segment in segments(original.path()) {
        let directory = tempfile::tempdir().unwrap();
        copy(original.path(), directory.path());
        damage(
            &directory
                .path()
                .join("log")
                .join(segment.file_name().unwrap()),
        );
        assert_eq!(count(directory.path(), "").unwrap(), 60, "{segment:?}");
        assert_eq!(count(directory.path(), "").unwrap(), 60, "second start");
    }
}

#[test]
fn lost_entries_are_reported_and_must_be_accepted() {
    let directory = tempfile::tempdir().unwrap();
    fill(directory.path(), 60, true);
    let first = segments(directory.path()).remove(0);
    damage(&first);
    for _ in 0..2 {
        let refused = count(directory.path(), "").unwrap_err();
        let message = refused.to_string();
        assert!(matches!(refused, Error::Lost(_)), "{message}");
        for part in [
            "000000000001 at byte",
            "changes are lost",
            "GMT",
            "--accept-loss",
        ] {
            assert!(message.contains(part), "{message}");
        }
    }
    let left = count(directory.path(), "go on").unwrap();
    assert!((1..60).contains(&left), "{left}");
    assert_eq!(count(directory.path(), "").unwrap(), left);
    // The same token does not accept a later loss.
    fill(directory.path(), 60, true);
    damage(&segments(directory.path())[0]);
    std::assert_matches!(count(directory.path(), "go on"), Err(Error::Lost(_)));
    assert!(count(directory.path(), "go on again").unwrap() >= left);
}

#[test]
fn lost_tables_are_rebuilt_from_the_log() {
    let directory = tempfile::tempdir().unwrap();
    fill(directory.path(), 20, false);
    fs::remove_dir_all(directory.path().join("db")).unwrap();
    assert_eq!(count(directory.path(), "").unwrap(), 20);
    // The same holds if only one block is damaged: the first read of the block records the damage
    // for the next start.
    let tables = directory.path().join("db/keyspaces/2/tables");
    for table in fs::read_dir(tables).unwrap() {
        damage(&table.unwrap().path());
    }
    let found = (0..3).find_map(|_| count(directory.path(), "").ok());
    assert_eq!(found, Some(20));
}

fn pretend_to_have_peers(directory: &Path) {
    let superblock = DataDir::new(directory).superblock().unwrap();
    superblock
        .change(|contents| contents.has_peers = true)
        .unwrap();
}

fn pretend_to_be_only_voter(directory: &Path, shards: std::ops::Range<u16>) {
    pretend_to_have_peers(directory);
    DataDir::new(directory).set_voters_recorded().unwrap();
    for shard in shards {
        DataDir::new(directory).set_only_voter(shard, true).unwrap();
    }
}

#[test]
fn only_voter_keeps_its_files_until_the_loss_is_accepted() {
    for are_tables_lost in [false, true] {
        let directory = tempfile::tempdir().unwrap();
        let directory = directory.path();
        fill(directory, 60, true);
        pretend_to_be_only_voter(directory, 2..3);
        let segment = segments(directory).remove(0);
        damage(&segment);
        if are_tables_lost {
            fs::remove_dir_all(directory.join("db")).unwrap();
        }
        let before = fs::read(&segment).unwrap();
        let message = count(directory, "").unwrap_err().to_string();
        for part in ["only voter of 1 shard", "--accept-loss"] {
            assert!(message.contains(part), "{message}");
        }
        assert!(fs::read(&segment).unwrap() == before);
        for token in ["go on", ""] {
            on_one_thread(async {
                let mut node = local_node(Some(77));
                node.accept_loss_token = token.into();
                let store = Store::open(directory, 4, node).await.unwrap();
                for (shard, group) in store.groups().iter().enumerate() {
                    assert!(group.loss_reason().is_some() && !group.is_leader());
                    assert_eq!(group.is_loss_accepted(), shard == SHARD);
                }
                let replica = store.groups()[SHARD].replica().await.unwrap();
                assert_eq!(replica.last().is_none(), are_tables_lost);
                store.close().await;
            });
        }
    }
}

#[test]
fn only_voter_of_release_0_3_keeps_its_files_after_a_loss() {
    for is_log_missing in [false, true] {
        let directory = tempfile::tempdir().unwrap();
        let directory = directory.path();
        fill(directory, 60, !is_log_missing);
        pretend_to_have_peers(directory);
        match is_log_missing {
            true => fs::remove_dir_all(directory.join("log")).unwrap(),
            false => damage(&segments(directory)[0]),
        }
        for _ in 0..2 {
            let message = count(directory, "").unwrap_err().to_string();
            assert!(message.contains("only voter of 4 shards"), "{message}");
        }
    }
}

#[test]
fn only_voter_of_release_0_3_rebuilds_its_tables_from_the_log() {
    let directory = tempfile::tempdir().unwrap();
    fill(directory.path(), 10, true);
    pretend_to_have_peers(directory.path());
    fs::remove_dir_all(directory.path().join("db")).unwrap();
    assert_eq!(count(directory.path(), "").unwrap(), 10);
}

#[test]
fn unneeded_token_does_not_accept_a_later_loss() {
    let directory = tempfile::tempdir().unwrap();
    fill(directory.path(), 1, false);
    assert_eq!(count(directory.path(), "go on").unwrap(), 1);
    fs::remove_dir_all(directory.path().join("log")).unwrap();
    let refused = count(directory.path(), "go on");
    assert!(matches!(refused, Err(Error::Lost(_))), "{refused:?}");
    assert_eq!(count(directory.path(), "go on again").unwrap(), 1);
}

#[test]
fn only_voter_of_a_cluster_keeps_its_rows_after_log_damage() {
    // Release 0.3 has recorded no shard.
    for is_recorded in [false, true] {
        let directory = tempfile::tempdir().unwrap();
        fill(directory.path(), 60, false);
        match is_recorded {
            true => pretend_to_be_only_voter(directory.path(), 0..4),
            false => pretend_to_have_peers(directory.path()),
        }
        damage(&segments(directory.path())[0]);
        assert_eq!(count(directory.path(), "").unwrap(), 60);
    }
}

#[test]
fn damaged_cluster_member_records_the_loss_of_its_shards() {
    let directory = tempfile::tempdir().unwrap();
    fill(directory.path(), 30, true);
    pretend_to_be_only_voter(directory.path(), 0..0);
    damage(&segments(directory.path())[0]);
    for _ in 0..2 {
        on_one_thread(async {
            let founder = local_node(Some(77));
            let store = Store::open(directory.path(), 4, founder).await.unwrap();
            for group in store.groups() {
                let why = group.loss_reason().unwrap();
                assert!(why.contains("000000000001"), "{why}");
                assert!(!group.is_leader(), "it must not bootstrap a new group");
                assert!(rows(group.rows()).rows.is_empty());
            }
            store.close().await;
        });
    }
}

/// Creates a directory of the previous release, which has all data in one database.
fn old_directory(directory: &Path, objects: u64) {
    let new = tempfile::tempdir().unwrap();
    fill(new.path(), objects, false);
    let new = DataDir::new(new.path());
    let (log, tables) = (new.open_log().unwrap(), new.open_tables().unwrap());
    let old = Tables::open(&directory.join("db")).unwrap();
    let entries = old.database.keyspace("log", Default::default).unwrap();
    let reader = log.reader();
    for (shard, raft_state) in log.shards() {
        let [high, low] = shard.to_be_bytes();
        let meta = |letter: u8, value: &[u8]| old.meta.insert([high, low, letter], value).unwrap();
        meta(b'v', &raft_state.vote);
        meta(b'c', &raft_state.committed);
        for letter in *b"amg" {
            if let Some(value) = tables.state.get(bookkeeping_key(*shard, letter)).unwrap() {
                meta(letter, &value);
            }
        }
        let first = raft_state
            .purged
            .as_ref()
            .map_or(0, |purged| purged.index + 1);
        if let Some(purged) = &raft_state.purged {
            meta(b'p', &purged.id);
        }
        let (found, _) = reader.entries(*shard, first, u64::MAX, usize::MAX).unwrap();
        for (index, entry) in (first..).zip(found) {
            let key = [&shard.to_be_bytes()[..], &index.to_be_bytes()].concat();
            entries.insert(key, entry).unwrap();
        }
    }
    for row in tables.state.range::<&[u8], _>(..&[255, 254][..]) {
        let (key, value) = row.into_inner().unwrap();
        old.state.insert(key, value).unwrap();
    }
    let identity = Identity {
        format: 6,
        shards: 4,
        node: 77,
    };
    let identity = encode(&identity).unwrap();
    old.meta.insert([255, 255, b'i'], identity).unwrap();
}

#[test]
fn migration_that_is_killed_at_any_step_loses_nothing() {
    let old = tempfile::tempdir().unwrap();
    old_directory(old.path(), 100);
    for step in 0..=STEPS {
        let directory = tempfile::tempdir().unwrap();
        copy(old.path(), directory.path());
        KILLED_AT.set(Some(step));
        let killed = count(directory.path(), "");
        assert_eq!(killed.is_err(), step < STEPS, "step {step}: {killed:?}");
        KILLED_AT.set(None);
        assert_eq!(
            count(directory.path(), "").unwrap(),
            100,
            "killed at {step}"
        );
        assert_eq!(count(directory.path(), "").unwrap(), 100);
    }
}

#[test]
fn killed_first_start_is_repeated() {
    for step in 0..STEPS {
        let directory = tempfile::tempdir().unwrap();
        KILLED_AT.set(Some(step));
        assert!(count(directory.path(), "").is_err());
        KILLED_AT.set(None);
        assert_eq!(count(directory.path(), "").unwrap(), 0, "killed at {step}");
    }
}

#[test]
fn interrupted_creation_of_the_tables_is_repeated() {
    // Earlier releases leave a `db` directory.
    for name in ["db", "db-new"] {
        let directory = tempfile::tempdir().unwrap();
        let database = directory.path().join(name);
        fs::create_dir_all(database.join("keyspaces")).unwrap();
        for file in ["lock", "0.jnl"] {
            fs::write(database.join(file), "").unwrap();
        }
        fill(directory.path(), 3, false);
        assert_eq!(count(directory.path(), "").unwrap(), 3, "{name}");
        assert!(!directory.path().join("db-new").exists());
    }
}

#[test]
fn old_tables_without_their_version_file_are_not_replaced() {
    let directory = tempfile::tempdir().unwrap();
    old_directory(directory.path(), 10);
    let version = directory.path().join("db/version");
    let content = fs::read(&version).unwrap();
    fs::remove_file(&version).unwrap();
    assert!(count(directory.path(), "").is_err());
    fs::write(version, content).unwrap();
    assert_eq!(count(directory.path(), "").unwrap(), 10);
}

#[test]
fn directory_of_a_later_format_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    fill(directory.path(), 1, false);
    let data_dir = DataDir::new(directory.path());
    let superblock = data_dir.superblock().unwrap();
    superblock.change(|contents| contents.format = 99).unwrap();
    drop(superblock);
    let refused = count(directory.path(), "").unwrap_err();
    assert!(matches!(refused, Error::Format { found: 99 }), "{refused}");
}
