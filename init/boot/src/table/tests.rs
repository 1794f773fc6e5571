#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
use super::*;
use crate::layout::{DATA_TYPE, EFI_NAME};
use disk_jobs::legacy_bios;
use disk_jobs::table::{NewPartition, PartitionKind, create};
use gpt::partition_types;

const MIB: u64 = 1 << 20;

/// An 8 MiB disk with an EFI partition and a 1 MiB data partition.
fn disk() -> File {
    let file = tempfile::tempfile().unwrap();
    file.set_len(8 * MIB).unwrap();
    let config = GptConfig::new().writable(true);
    let mut table = config.create_from_device(file, None).unwrap();
    let data = partition_types::Type {
        guid: DATA_TYPE.parse().unwrap(),
        os: partition_types::OperatingSystem::None,
    };
    table
        .add_partition(EFI_NAME, 2 * MIB, partition_types::EFI, 0, None)
        .unwrap();
    table.add_partition(DATA_NAME, MIB, data, 0, None).unwrap();
    table.write().unwrap()
}

fn data_bytes(file: &File) -> u64 {
    let table = GptConfig::new()
        .open_from_device(file.try_clone().unwrap())
        .unwrap();
    let partitions = table.partitions();
    let data = partitions
        .values()
        .find(|one| one.name == DATA_NAME)
        .unwrap();
    data.bytes_len(LogicalBlockSize::Lb512).unwrap()
}

#[test]
fn data_partition_grows_to_fill_the_disk_only_once() {
    let file = disk();
    assert_eq!(data_bytes(&file), MIB);
    file.set_len(64 * MIB).unwrap();
    assert!(grow(&file, 512).unwrap());
    let grown = data_bytes(&file);
    assert!(grown > 59 * MIB && grown.is_multiple_of(4_096), "{grown}");
    let table = GptConfig::new()
        .open_from_device(file.try_clone().unwrap())
        .unwrap();
    assert!(table.primary_header().is_ok() && table.backup_header().is_ok());
    assert!(!grow(&file, 512).unwrap());
}

#[test]
fn an_interrupted_extension_leaves_one_valid_table() {
    let file = disk();
    file.set_len(64 * MIB).unwrap();
    let old: Vec<u8> = (0..MIB).map(|_| 0).collect();
    let mut primary = old;
    file.read_exact_at(&mut primary, 0).unwrap();
    assert!(grow(&file, 512).unwrap());
    // The backup table is written first. With the old primary table, both are valid.
    file.write_all_at(&primary, 0).unwrap();
    let table = GptConfig::new()
        .open_from_device(file.try_clone().unwrap())
        .unwrap();
    assert!(table.primary_header().is_ok());
    assert_eq!(data_bytes(&file), MIB);
    // With a torn primary table, the backup table is used, and the primary one is repaired.
    file.write_all_at(&[0xFF; 512], 1_024).unwrap();
    file.write_all_at(&[0xFF; 512], 512).unwrap();
    assert!(data_bytes(&file) > 59 * MIB);
    assert!(grow(&file, 512).unwrap());
    let table = GptConfig::new()
        .open_from_device(file.try_clone().unwrap())
        .unwrap();
    assert!(table.primary_header().is_ok());
    assert!(!grow(&file, 512).unwrap());
}

#[test]
fn a_partition_with_another_one_after_it_keeps_its_size() {
    let file = disk();
    file.set_len(64 * MIB).unwrap();
    let config = GptConfig::new().writable(true).change_partition_count(true);
    let mut table = config.open_from_device(file).unwrap();
    table.update_partitions(table.partitions().clone()).unwrap();
    table
        .add_partition("other", MIB, partition_types::LINUX_FS, 0, None)
        .unwrap();
    let file = table.write().unwrap();
    let before = data_bytes(&file);
    assert!(!grow(&file, 512).unwrap());
    assert_eq!(data_bytes(&file), before);
}

#[test]
fn boot_code_survives_the_extension() {
    let file = tempfile::tempfile().unwrap();
    file.set_len(8 * MIB).unwrap();
    let partitions = [
        (EFI_NAME, PartitionKind::Efi),
        (DATA_NAME, PartitionKind::Data),
    ]
    .map(|(name, kind)| NewPartition {
        name,
        kind,
        bytes: Some(MIB),
    });
    create(&file, 512, &partitions, &[0; 32]).unwrap();
    file.set_len(64 * MIB).unwrap();
    assert!(grow(&file, 512).unwrap());
    let mut code = [0; 440];
    file.read_exact_at(&mut code, 0).unwrap();
    assert_eq!(code, legacy_bios::boot_code());
}
