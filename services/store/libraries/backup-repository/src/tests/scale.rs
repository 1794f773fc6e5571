//! Targets with many blocks, and records with many sites.

use super::{Fault, Piece, back_up, damage, files, lost_pieces, pieces, reader, writer};
use crate::files::encode;
use crate::record_parts::{self, Detail};
use crate::records::{Backup, BucketCopy, Scope};
use crate::repository::Needed;
use crate::secret::Format;
use crate::{catalog, maintenance};
use protocol::block::HashKey;
use protocol::metadata::{Bucket, BucketId, VaultEntry, VaultSecret};
use std::fs;
use std::path::Path;

const SUMMARY_FOLDERS: [&str; 4] = [
    "list-summaries",
    "block-summaries",
    "copies/list-summaries",
    "copies/block-summaries",
];

fn size(directory: &Path) -> u64 {
    let files = files(directory).into_iter();
    files.map(|file| file.metadata().unwrap().len()).sum()
}

/// The bytes that this thread reads during `action`.
fn bytes_read(action: impl FnOnce()) -> u64 {
    let count = || {
        let counters = fs::read_to_string("/proc/thread-self/io").unwrap();
        counters
            .split_whitespace()
            .nth(1)
            .unwrap()
            .parse::<u64>()
            .unwrap()
    };
    let before = count();
    action();
    count() - before
}

/// Adds a pack and an index file for each `per_file` blocks.
fn add_index_files(directory: &Path, blocks: &[Piece], per_file: usize) {
    let mut repository = writer(directory);
    for blocks in blocks.chunks(per_file) {
        for (id, bytes) in blocks {
            repository.add(*id, bytes).unwrap();
        }
        repository.finish().unwrap();
    }
}

/// A record in which each site has a bucket and a certificate.
fn record_of_sites(numbers: std::ops::Range<u32>) -> Backup {
    let site = |(id, bytes): Piece| {
        let name = hex::encode(&id[..8]);
        let copy = BucketCopy {
            bucket: Bucket {
                id: BucketId(1),
                name: name.clone(),
                owner: String::new(),
                created_ms: 0,
                hash_key: HashKey(id),
                versioned: false,
                aliases: Vec::new(),
            },
            versioning: Default::default(),
            lock: None,
            quota: Default::default(),
            notification: Default::default(),
            settings: vec![(0, bytes[..1_000].into())],
            versions: 0,
            bytes: 0,
            chunks: Vec::new(),
        };
        let certificate = VaultEntry {
            name,
            revision: 1,
            value: bytes[1_000..].into(),
            due_ms: None,
            secret: VaultSecret::Plain(id.into()),
        };
        (copy, certificate)
    };
    let (buckets, vault) = pieces(numbers, 3_000).into_iter().map(site).unzip();
    Backup {
        buckets,
        vault,
        scope: Some(Scope {
            origin: vec![1],
            chosen: Vec::new(),
            omitted: vec!["other".into()],
            unsaved: 0,
        }),
        ..Backup::default()
    }
}

fn is_restored(directory: &Path, name: &str, expected: &Backup) -> bool {
    let found = record_parts::read(&mut reader(directory), name, Detail::All).unwrap();
    found.is_some_and(|found| encode(&found.record()) == encode(&expected.record()))
}

#[test]
fn backup_reads_little_of_a_growing_index() {
    let home = tempfile::tempdir().unwrap();
    let (home, lists) = (home.path(), pieces(100_000..100_001, 100));
    let [small, large] = [0..10_000, 10_000..30_000].map(|numbers| {
        let new = pieces(200_000 + numbers.start..200_001 + numbers.start, 8);
        add_index_files(home, &pieces(numbers, 8), 250);
        back_up(home, "1", &[], &lists);
        // A backup verifies all packs of a small directory.
        [&[][..], &new].map(|blocks| {
            let packs = size(&home.join("packs"));
            bytes_read(|| back_up(home, "1", blocks, &lists)) - packs
        })
    });
    // The random sample of index files adds or subtracts up to 3 bytes for each block.
    let [unchanged, changed] = [0, 1].map(|case| large[case].saturating_sub(small[case]));
    assert!(unchanged < 20_000 * 3, "{small:?} {large:?}");
    assert!(changed < 20_000 * 9, "{small:?} {large:?}");
}

#[test]
fn index_of_release_0_3_is_used_and_summarized() {
    let home = tempfile::tempdir().unwrap();
    let (home, blocks, lists) = (home.path(), pieces(0..24, 100), pieces(24..26, 100));
    add_index_files(home, &blocks, 2);
    back_up(home, "1", &[], &lists);
    for folder in SUMMARY_FOLDERS {
        fs::remove_dir_all(home.join(folder)).unwrap();
    }
    assert!(lost_pieces(&mut reader(home), &[&blocks[..], &lists].concat()).is_empty());
    assert_eq!(damage(home), Vec::<String>::new());
    let packs = files(&home.join("packs"));
    back_up(home, "2", &blocks, &lists);
    assert_eq!(files(&home.join("packs")), packs);
    for folder in SUMMARY_FOLDERS {
        assert_eq!(files(&home.join(folder)).len(), 13, "{folder}");
    }
}

#[test]
fn check_lets_the_next_backup_repair_the_whole_index() {
    for folders in [
        &["copies/index"][..],
        &["index", "copies/index"],
        &SUMMARY_FOLDERS,
    ] {
        let home = tempfile::tempdir().unwrap();
        let (home, blocks) = (home.path(), pieces(0..24, 100));
        add_index_files(home, &blocks, 2);
        for file in folders.iter().flat_map(|folder| files(&home.join(folder))) {
            Fault::FlipBit(200).apply(&file);
        }
        let mut repository = reader(home);
        assert!(lost_pieces(&mut repository, &blocks).is_empty());
        repository.verify_all(|_| ()).unwrap();
        assert_eq!(repository.files.damage().len(), 12 * folders.len());
        assert!(repository.mark_damaged_files());
        drop(repository);
        back_up(home, "1", &[], &[]);
        assert_eq!(damage(home), Vec::<String>::new(), "{folders:?}");
        assert_eq!(fs::read_dir(home.join("damaged")).unwrap().count(), 0);
        assert!(lost_pieces(&mut reader(home), &blocks).is_empty());
    }
}

#[test]
fn pruning_merges_small_index_files_and_keeps_large_ones() {
    let home = tempfile::tempdir().unwrap();
    let (home, blocks) = (home.path(), pieces(0..60, 100));
    let prune = |kept: &[Piece]| {
        let mut repository = writer(home);
        let mut needed = Needed::new(&mut repository).unwrap();
        for (id, _) in kept {
            needed.insert(&mut repository, id).unwrap();
        }
        repository.prune(&[], Some(&needed)).unwrap().unwrap();
        assert!(lost_pieces(&mut reader(home), kept).is_empty());
        assert_eq!(files(&home.join("packs")).len(), kept.len());
        assert_eq!(damage(home), Vec::<String>::new());
        let index = files(&home.join("index"));
        assert_eq!(files(&home.join("block-summaries")).len(), index.len());
        index
    };
    add_index_files(home, &blocks[..40], 1);
    let merged = prune(&blocks[..40]);
    add_index_files(home, &blocks[40..], 1);
    let index = prune(&blocks[..50]);
    assert!(merged.len() == 1 && index.len() == 2 && index.contains(&merged[0]));
    assert!(!prune(&blocks[1..50]).contains(&merged[0]));
}

#[test]
fn large_record_costs_only_its_changes() {
    for sites in [400, 4_000] {
        let home = tempfile::tempdir().unwrap();
        let growth = |name, backup: &Backup| {
            let before = size(home.path());
            record_parts::commit(&mut writer(home.path()), name, backup).unwrap();
            size(home.path()) - before
        };
        let first = growth("1", &record_of_sites(1..sites));
        assert!(growth("2", &record_of_sites(1..sites)) < first / 500);
        // The new site moves all others. The usual cost is 4 parts of 40 KiB.
        let changed = record_of_sites(0..sites);
        assert!(growth("3", &changed) < 2_000_000);
        assert!(is_restored(home.path(), "3", &changed));
    }
}

#[test]
fn large_record_survives_pruning_and_a_lost_pack() {
    let home = tempfile::tempdir().unwrap();
    let (home, kept) = (home.path(), record_of_sites(700..1_100));
    record_parts::commit(&mut writer(home), "1", &record_of_sites(0..1_100)).unwrap();
    record_parts::commit(&mut writer(home), "2", &kept).unwrap();
    let freed = maintenance::remove(&mut writer(home), &["1".into()]).unwrap();
    assert!(freed.unwrap() > 4_000_000);
    for _ in 0..3 {
        let packs = files(&home.join("packs")).into_iter();
        Fault::Delete.apply(
            &packs
                .max_by_key(|pack| pack.metadata().unwrap().len())
                .unwrap(),
        );
        assert!(is_restored(home, "2", &kept));
        writer(home).replace_damaged().unwrap();
    }
    fs::remove_dir_all(home.join("packs")).unwrap();
    let mut repository = reader(home);
    assert!(
        record_parts::read(&mut repository, "2", Detail::All)
            .unwrap()
            .is_none()
    );
    assert!(repository.files.damage()[0].starts_with("backups/2"));
}

#[test]
fn release_0_3_reads_a_small_record_and_refuses_a_large_one() {
    let home = tempfile::tempdir().unwrap();
    let mut repository = writer(home.path());
    for (name, sites, is_readable) in [("1", 300, true), ("2", 400, false)] {
        record_parts::commit(&mut repository, name, &record_of_sites(0..sites)).unwrap();
        let (_, bytes) = repository.read_record(name).unwrap().unwrap();
        assert_eq!(Backup::decode(Format::Second, &bytes).is_ok(), is_readable);
    }
}

#[test]
fn large_file_is_readable_in_a_small_target() {
    let home = tempfile::tempdir().unwrap();
    let content = vec![0; 257 << 20];
    writer(home.path())
        .files
        .write("backups/1", &content)
        .unwrap();
    let (_, found) = reader(home.path())
        .files
        .read_one_copy("backups/1")
        .unwrap()
        .unwrap();
    assert!(found == content);
}

#[test]
fn new_record_does_not_reuse_a_damaged_part() {
    let home = tempfile::tempdir().unwrap();
    let (home, record) = (home.path(), record_of_sites(0..400));
    record_parts::commit(&mut writer(home), "1", &record).unwrap();
    // The damage follows the opening, as if the sample had missed it.
    let mut repository = writer(home);
    for pack in files(&home.join("packs")) {
        Fault::FlipBit(200).apply(&pack);
    }
    record_parts::commit(&mut repository, "2", &record).unwrap();
    assert!(is_restored(home, "2", &record));
}

#[test]
fn record_with_lost_parts_is_not_the_last_complete_one() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    record_parts::commit(&mut writer(home), "1", &record_of_sites(0..1)).unwrap();
    record_parts::commit(&mut writer(home), "2", &record_of_sites(0..400)).unwrap();
    fs::remove_dir_all(home.join("packs")).unwrap();
    let mut incomplete = record_of_sites(0..1);
    incomplete.scope.as_mut().unwrap().unsaved = 1;
    let expired = catalog::expired(&mut writer(home), "3", &incomplete, 1).unwrap();
    assert_eq!(expired.names, Vec::<String>::new());
}

#[test]
fn block_in_a_zeroed_pack_is_found_lost_beside_a_reader() {
    let home = tempfile::tempdir().unwrap();
    let (home, blocks) = (home.path(), pieces(0..1, 100));
    add_index_files(home, &blocks, 1);
    let (mut repository, _reader) = (writer(home), reader(home));
    for pack in files(&home.join("packs")) {
        fs::write(&pack, vec![0; pack.metadata().unwrap().len() as usize]).unwrap();
    }
    repository.has(&blocks[0].0).unwrap();
    repository.replace_damaged().unwrap();
    assert!(!repository.has(&blocks[0].0).unwrap());
    assert_eq!(fs::read_dir(home.join("damaged")).unwrap().count(), 1);
}

#[test]
fn false_match_does_not_keep_a_lost_pack() {
    let home = tempfile::tempdir().unwrap();
    let (home, blocks) = (home.path(), pieces(0..1, 100));
    add_index_files(home, &blocks, 1);
    Fault::Delete.apply(&files(&home.join("packs"))[0]);
    let mut repository = writer(home);
    let mut needed = Needed::new(&mut repository).unwrap();
    // The filter of a small target ignores the low bits of each word.
    let mut similar = blocks[0].0;
    similar[0] ^= 1;
    needed.insert(&mut repository, &similar).unwrap();
    repository.prune(&[], Some(&needed)).unwrap().unwrap();
    drop(repository);
    assert_eq!(damage(home), Vec::<String>::new());
}
