//! Tests of the repository without a node. `qemu-tests/operations/test_backup_*.py` cover the rest.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "tests: a panic is the failure"
)]

mod scale;

use crate::files::{encode, id_of_name};
use crate::maintenance::{is_pruning_due, remove_with};
use crate::packs::name_of;
use crate::repository::{Needed, Repository};
use crate::secret::{Format, Header, Id};
use crate::storage::Storage;
use proptest::prelude::*;
use std::fs;
use std::path::{Path, PathBuf};

const HEADER: &str = "trousseau-backup.json";

type Piece = (Id, Vec<u8>);

fn writer(directory: &Path) -> Repository {
    Repository::for_writing(Storage::Directory(directory.into()), None).unwrap()
}

fn reader(directory: &Path) -> Repository {
    Repository::for_reading(Storage::Directory(directory.into()), None).unwrap()
}

/// Incompressible pieces.
fn pieces(numbers: std::ops::Range<u32>, bytes: usize) -> Vec<Piece> {
    let piece = |number: u32| {
        let (mut content, mut hash) = (vec![0; bytes], blake3::Hasher::new());
        hash.update(&number.to_be_bytes())
            .finalize_xof()
            .fill(&mut content);
        (*blake3::hash(&content).as_bytes(), content)
    };
    numbers.map(piece).collect()
}

/// Creates a backup whose record contains only its name.
fn back_up(directory: &Path, name: &str, blocks: &[Piece], lists: &[Piece]) {
    let mut repository = writer(directory);
    for (id, bytes) in blocks {
        repository.add(*id, bytes).unwrap();
    }
    for (id, bytes) in lists {
        repository.add_redundant(*id, bytes).unwrap();
    }
    repository.commit(name, &name).unwrap();
    repository.replace_damaged().unwrap();
}

/// Returns the unreadable pieces, and asserts that all others are intact.
fn lost_pieces(repository: &mut Repository, pieces: &[Piece]) -> Vec<Id> {
    let is_lost = |(id, bytes): &&Piece| {
        let found = repository.find(id).unwrap();
        found.map(|found| assert_eq!(found, *bytes)).is_none()
    };
    pieces.iter().filter(is_lost).map(|(id, _)| *id).collect()
}

/// Runs a full check and returns the damage found.
fn damage(directory: &Path) -> Vec<String> {
    let mut repository = reader(directory);
    repository.verify_all(|_| ()).unwrap();
    for name in repository.backups() {
        repository.read_record(&name).unwrap();
    }
    repository.files.damage()
}

/// Lists all non-empty files under a directory.
fn files(directory: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        match path.is_dir() {
            true => found.extend(files(&path)),
            false if path.metadata().unwrap().len() > 0 => found.push(path),
            false => {}
        }
    }
    found.sort();
    found
}

#[derive(Debug, Clone, Copy)]
enum Fault {
    FlipBit(usize),
    Truncate(usize),
    Delete,
}

impl Fault {
    fn apply(self, file: &Path) {
        let mut bytes = fs::read(file).unwrap();
        let length = bytes.len();
        match self {
            Self::FlipBit(at) => bytes[at / 8 % length] ^= 1 << (at % 8),
            Self::Truncate(at) => bytes.truncate(at % length),
            Self::Delete => return fs::remove_file(file).unwrap(),
        }
        fs::write(file, bytes).unwrap();
    }
}

fn fault() -> impl Strategy<Value = Fault> {
    prop_oneof![
        any::<usize>().prop_map(Fault::FlipBit),
        any::<usize>().prop_map(Fault::Truncate),
        Just(Fault::Delete),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn corruption_loses_only_affected_blocks(file: prop::sample::Index, fault in fault()) {
        let home = tempfile::tempdir().unwrap();
        let (home, blocks, lists) = (home.path(), pieces(0..12, 700), pieces(12..16, 300));
        back_up(home, "1", &blocks[..6], &lists[..2]);
        back_up(home, "2", &blocks, &lists);
        let file = file.get(&files(home)).clone();
        let before = fs::read(&file).unwrap();
        fault.apply(&file);

        // A block is affected if its bytes in the file have changed. Lists are stored last in a
        // pack.
        let after = fs::read(&file).unwrap_or_default();
        let sealed = reader(home).files.secret.seal(&blocks[0].0, &blocks[0].1).unwrap().len();
        let has_blocks = file.starts_with(home.join("packs")) && before.len() > 6 * sealed;
        let ranges = (0..6).map(|at| at * sealed..(at + 1) * sealed);
        let touched = ranges.filter(|range| has_blocks && before.get(range.clone()) != after.get(range.clone()));

        let mut repository = reader(home);
        prop_assert_eq!(lost_pieces(&mut repository, &blocks).len(), touched.count());
        prop_assert!(lost_pieces(&mut repository, &lists).is_empty());
        for name in ["1", "2"] {
            prop_assert_eq!(repository.read_record(name).unwrap().unwrap().1, encode(&name).unwrap());
        }
        drop(repository);
        let (found, name) = (damage(home), file.strip_prefix(home).unwrap().to_str().unwrap());
        prop_assert!(found.len() == 1 && found[0].starts_with(name), "{name}: {found:?}");

        back_up(home, "3", &blocks, &lists);
        prop_assert!(lost_pieces(&mut reader(home), &[blocks, lists].concat()).is_empty());
        prop_assert_eq!(damage(home), Vec::<String>::new(), "the next backup repairs it");
    }

    #[test]
    fn corrupt_header_never_yields_wrong_secret(at: usize, byte: u8) {
        let (header, secret) = Header::new(None).unwrap();
        let mut bytes = header.to_bytes();
        let at = at % bytes.len();
        bytes[at] = byte;
        if let Ok(found) = Header::parse(&bytes).and_then(|header| header.secret(None)) {
            prop_assert_eq!(found.id_of(b"x"), secret.id_of(b"x"));
        }
    }
}

#[test]
fn pieces_are_readable_after_reopening() {
    let home = tempfile::tempdir().unwrap();
    let blocks = [pieces(0..20, 1_000_000), pieces(20..30, 2_000_000)].concat();
    back_up(home.path(), "1", &blocks, &[]);
    assert_eq!(files(&home.path().join("packs")).len(), 2);
    let mut repository = reader(home.path());
    assert!(lost_pieces(&mut repository, &blocks).is_empty());
    assert!(repository.get(&[0; 32]).is_err());
}

#[test]
fn pieces_are_compressed_and_expand_within_a_limit() {
    let (_, secret) = Header::new(None).unwrap();
    let (id, text) = ([1; 32], b"GET /index.html 200\n".repeat(50_000));
    let sealed = secret.seal(&id, &text).unwrap();
    assert!(sealed.len() < 10_000);
    assert_ne!(
        sealed,
        secret.seal(&id, &text).unwrap(),
        "a nonce must not be reused"
    );
    assert_eq!(
        secret.open(Format::Second, &id, &sealed, 1_000_000),
        Some(text)
    );
    assert_eq!(secret.open(Format::Second, &id, &sealed, 999_999), None);
}

#[test]
fn passphrase_is_checked_even_with_damaged_header() {
    let home = tempfile::tempdir().unwrap();
    let storage = || Storage::Directory(home.path().into());
    let mut repository = Repository::for_writing(storage(), Some("one two")).unwrap();
    repository.add([1; 32], b"secret").unwrap();
    repository.finish().unwrap();
    let error = |passphrase| {
        Repository::for_reading(storage(), passphrase)
            .err()
            .unwrap()
            .0
    };
    assert!(error(Some("one")).ends_with("the passphrase is wrong"));
    assert!(error(None).contains("--passphrase-file"));

    let header = fs::read_to_string(home.path().join(HEADER)).unwrap();
    let mut header: serde_json::Value = serde_json::from_str(&header).unwrap();
    header["passphrase"]["salt"] = hex::encode([0; 32]).into();
    fs::write(home.path().join(HEADER), header.to_string()).unwrap();
    let mut repository = Repository::for_reading(storage(), Some("one two")).unwrap();
    assert_eq!(repository.get(&[1; 32]).unwrap(), b"secret");
    assert_eq!(repository.files.damage(), [format!("{HEADER}: is damaged")]);
}

#[test]
fn repository_without_a_header_is_not_overwritten() {
    let home = tempfile::tempdir().unwrap();
    back_up(home.path(), "1", &pieces(0..1, 100), &[]);
    fs::remove_file(home.path().join(HEADER)).unwrap();
    fs::remove_file(home.path().join("copies").join(HEADER)).unwrap();
    let opened = Repository::for_writing(Storage::Directory(home.path().into()), None);
    assert!(opened.err().unwrap().0.contains("put it back"));
}

#[test]
fn index_is_rebuilt_from_the_packs() {
    let home = tempfile::tempdir().unwrap();
    let blocks = pieces(0..5, 100);
    back_up(home.path(), "1", &blocks, &[]);
    for folder in ["index", "copies/index"] {
        fs::remove_dir_all(home.path().join(folder)).unwrap();
    }
    assert!(lost_pieces(&mut reader(home.path()), &blocks).is_empty());
    back_up(home.path(), "2", &blocks, &[]);
    for folder in ["packs", "index"] {
        assert_eq!(files(&home.path().join(folder)).len(), 1, "{folder}");
    }
}

#[test]
fn oversized_file_is_not_read() {
    let home = tempfile::tempdir().unwrap();
    let blocks = pieces(0..5, 100);
    back_up(home.path(), "1", &blocks, &[]);
    let index = files(&home.path().join("index")).remove(0);
    let index = fs::File::options().write(true).open(index).unwrap();
    index.set_len(1 << 40).unwrap();
    assert!(lost_pieces(&mut reader(home.path()), &blocks).is_empty());
    assert!(damage(home.path())[0].ends_with("it is too large"));
}

#[test]
fn pruning_keeps_live_pieces_and_unrelated_files() {
    let home = tempfile::tempdir().unwrap();
    let (home, blocks, lists) = (home.path(), pieces(0..80, 1_000_000), pieces(80..81, 100));
    back_up(home, "1", &blocks, &lists);
    let foreign = [
        "index/.DS_Store",
        "backups/Thumbs.db",
        "backups/1 (copy)",
        "packs/notes",
    ];
    for name in foreign {
        fs::write(home.join(name), "x").unwrap();
    }
    // Keep all of the first pack, a few pieces of the second, and only the list from the third.
    let needed = [&blocks[..36], &lists].concat();
    let mut repository = writer(home);
    let mut ids = Needed::new(&mut repository).unwrap();
    for (id, _) in &needed {
        ids.insert(&mut repository, id).unwrap();
    }
    assert_eq!(repository.backups(), ["1"]);
    assert!(repository.prune(&[], Some(&ids)).unwrap().unwrap() > 40_000_000);
    for mut repository in [repository, reader(home)] {
        assert!(lost_pieces(&mut repository, &needed).is_empty());
        assert!(!repository.has(&blocks[79].0).unwrap());
        assert_eq!(
            repository.verify_all(|_| ()).unwrap(),
            36 + 2,
            "the list must be stored twice"
        );
    }
    assert_eq!(damage(home), Vec::<String>::new());
    assert!(foreign.iter().all(|name| home.join(name).exists()));
}

#[test]
fn damaged_pack_stays_while_it_has_the_only_copy() {
    let home = tempfile::tempdir().unwrap();
    let blocks = pieces(0..3, 1_000);
    back_up(home.path(), "1", &blocks, &[]);
    let pack = files(&home.path().join("packs")).remove(0);
    Fault::FlipBit(800).apply(&pack);
    back_up(home.path(), "2", &blocks[1..], &[]);
    Fault::FlipBit(800).apply(&pack);
    assert!(lost_pieces(&mut reader(home.path()), &blocks).is_empty());
}

#[test]
fn damage_that_stops_a_prune_is_marked_for_the_next_backup() {
    let home = tempfile::tempdir().unwrap();
    let lists = pieces(0..1, 1_000);
    back_up(home.path(), "1", &[], &lists);
    back_up(home.path(), "2", &[], &lists);
    // The damage comes after the writer's sample, which would cover this small target.
    let mut repository = writer(home.path());
    for pack in files(&home.path().join("packs")) {
        Fault::FlipBit(800).apply(&pack);
    }
    let removed = remove_with(&mut repository, &["1".into()], |repository, _, _| {
        repository.get(&lists[0].0).map(drop)
    });
    assert!(removed.is_err());
    let markers = fs::read_dir(home.path().join("damaged")).unwrap();
    assert_eq!(markers.count(), 2);
}

#[test]
fn nothing_is_removed_while_a_reader_runs() {
    let home = tempfile::tempdir().unwrap();
    let blocks = pieces(0..3, 100);
    back_up(home.path(), "1", &blocks, &[]);
    let (mut reading, mut writing) = (reader(home.path()), writer(home.path()));
    let nothing = Needed::new(&mut writing).unwrap();
    let mut prune = || writing.prune(&["1".into()], Some(&nothing)).unwrap();
    assert_eq!(prune(), None);
    assert!(lost_pieces(&mut reading, &blocks).is_empty());
    drop(reading);
    assert!(prune().unwrap() > 300);
}

#[test]
fn pieces_whose_ids_begin_alike_stay_distinct() {
    let home = tempfile::tempdir().unwrap();
    let mut blocks = pieces(0..4, 100);
    blocks.iter_mut().for_each(|(id, _)| id[..8].fill(7));
    back_up(home.path(), "1", &blocks[..2], &blocks[2..3]);
    assert_eq!(
        lost_pieces(&mut reader(home.path()), &blocks),
        [blocks[3].0]
    );
}

#[test]
fn large_repository_is_pruned_once_a_week() {
    const DAY_MS: u64 = 24 * 3_600_000;
    for (lists, written, expected) in [
        (1 << 20, 0, 28),
        (1 << 32, 1 << 20, 4),
        (1 << 32, 1 << 33, 28),
    ] {
        let is_due = |day: &u64| is_pruning_due(lists, written, day * DAY_MS, (day + 1) * DAY_MS);
        assert_eq!((0..28).filter(is_due).count(), expected);
    }
}

#[test]
fn only_one_command_changes_a_backup() {
    let home = tempfile::tempdir().unwrap();
    let first = writer(home.path());
    assert!(Repository::for_writing(Storage::Directory(home.path().into()), None).is_err());
    drop(first);
    writer(home.path());
}

/// Writes a repository with one backup, as release 0.2 does.
fn write_first_format(directory: &Path, blocks: &[Piece]) {
    let storage = Storage::Directory(directory.into());
    let (mut header, secret) = Header::new(None).unwrap();
    header.format = Format::First;
    storage.write(HEADER, &header.to_bytes()).unwrap();
    let seal = |id: &Id, bytes: &[u8]| secret.apply_first_format(id, bytes).unwrap();
    let pack: Vec<u8> = blocks
        .iter()
        .flat_map(|(id, bytes)| seal(id, bytes))
        .collect();
    let name = hex::encode(name_of(&pack));
    storage
        .write(&format!("packs/{}/{name}", &name[..2]), &pack)
        .unwrap();
    let lengths: Vec<_> = blocks
        .iter()
        .map(|(id, bytes)| (*id, bytes.len() as u32))
        .collect();
    let index = encode(&vec![(name_of(&pack), lengths)]).unwrap();
    let index_name = format!("index/{}", hex::encode(secret.id_of(&index)));
    for (name, content) in [
        (index_name.as_str(), index.as_slice()),
        ("backups/1", b"old"),
    ] {
        storage
            .write(name, &seal(&id_of_name(name), content))
            .unwrap();
    }
}

#[test]
fn first_format_repository_accepts_new_backups() {
    let home = tempfile::tempdir().unwrap();
    let (home, blocks) = (home.path(), pieces(0..8, 1_000));
    write_first_format(home, &blocks[..6]);
    assert_eq!(damage(home), Vec::<String>::new());
    back_up(home, "2", &blocks, &[]);
    assert_eq!(
        reader(home).verify_all(|_| ()).unwrap(),
        8,
        "each piece must be stored once"
    );
    assert!(
        fs::read_to_string(home.join(HEADER))
            .unwrap()
            .contains("\"format\":2")
    );

    // The old files now have second copies.
    for folder in ["index", "backups"] {
        fs::remove_dir_all(home.join(folder)).unwrap();
    }
    let mut repository = reader(home);
    assert!(lost_pieces(&mut repository, &blocks).is_empty());
    assert_eq!(
        repository.read_record("1").unwrap(),
        Some((Format::First, b"old".into()))
    );
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn damaged_first_format_index_is_salvaged(bit: usize) {
        let home = tempfile::tempdir().unwrap();
        let (home, blocks) = (home.path(), pieces(0..6, 1_000));
        write_first_format(home, &blocks);
        let index = files(&home.join("index")).remove(0);
        let at = bit / 8 % index.metadata().unwrap().len() as usize;
        Fault::FlipBit(bit).apply(&index);
        let lost_count = lost_pieces(&mut reader(home), &blocks).len();
        // The entries begin at byte 18, each with a 32-byte ID and a 2-byte length.
        if at >= 18 && (at - 18) % 34 < 32 {
            prop_assert_eq!(lost_count, usize::from(at < 18 + 6 * 34));
        }
        back_up(home, "2", &blocks, &[]);
        prop_assert!(lost_pieces(&mut reader(home), &blocks).is_empty());
    }
}
