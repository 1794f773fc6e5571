//! Reads the image with libraries, and with the usual tools where they are installed.

use super::*;
use fatfs::{FileSystem, FsOptions};
use gpt::GptConfig;
use gpt::disk::LogicalBlockSize;
use std::io::{Cursor, Read};
use std::os::unix::fs::MetadataExt;
use std::process::Command;

static EFI_FILE: [u8; 3_000_000] = [7; 3_000_000];
const LOADER: &[u8] = b"loader";
const NODE: &[u8] = b"name = \"attic\"\n";

fn image(directory: &Path, node_toml: &[u8]) -> std::path::PathBuf {
    let path = directory.join("node.img");
    write_disk(
        &path,
        SIZE_BYTES_DEFAULT,
        &EFI_FILE,
        LOADER,
        Some(node_toml),
        None,
    )
    .unwrap();
    path
}

#[test]
fn the_image_has_both_partitions_and_all_files() {
    let directory = tempfile::tempdir().unwrap();
    let path = image(directory.path(), NODE);
    let table = GptConfig::new().open(&path).unwrap();
    let partitions: Vec<_> = table.partitions().values().collect();
    let names: Vec<_> = partitions.iter().map(|one| one.name.as_str()).collect();
    assert_eq!(names, [EFI_NAME, DATA_NAME]);
    assert_eq!(
        table.backup_header().unwrap().current_lba,
        SIZE_BYTES_DEFAULT / 512 - 1
    );

    let mut volume = vec![0; EFI_BYTES as usize];
    let start = partitions[0].bytes_start(LogicalBlockSize::Lb512).unwrap();
    File::open(&path)
        .unwrap()
        .read_exact_at(&mut volume, start)
        .unwrap();
    let system = FileSystem::new(Cursor::new(volume), FsOptions::new()).unwrap();
    for (name, expected) in [
        ("a.efi", EFI_FILE.as_slice()),
        ("EFI/BOOT/BOOTX64.EFI", LOADER),
        ("loader/loader.conf", LOADER_CONF.as_bytes()),
        ("loader/entries/a.conf", entry('a', 1).as_bytes()),
        ("node.toml", NODE),
    ] {
        let mut content = Vec::new();
        system
            .root_dir()
            .open_file(name)
            .unwrap()
            .read_to_end(&mut content)
            .unwrap();
        assert!(content == expected, "{name}");
    }
    let tag = system.root_dir().open_file("a.efi.extra.d/tag.cred");
    let tag = std::io::read_to_string(tag.unwrap()).unwrap();
    assert!(tag.starts_with("image "), "{tag}");
}

#[test]
fn the_same_inputs_give_the_same_bytes_and_guids() {
    let one = tempfile::tempdir().unwrap();
    let two = tempfile::tempdir().unwrap();
    let first = std::fs::read(image(one.path(), NODE)).unwrap();
    assert!(first == std::fs::read(image(two.path(), NODE)).unwrap());
    let other = image(two.path(), b"name = \"cellar\"\n");
    let guid = |path: &Path| *GptConfig::new().open(path).unwrap().guid();
    assert_ne!(guid(&image(one.path(), NODE)), guid(&other));
}

#[test]
fn an_image_is_sparse() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("node.img");
    write_disk(&path, 1 << 40, &EFI_FILE, LOADER, Some(NODE), None).unwrap();
    let metadata = std::fs::metadata(path).unwrap();
    assert_eq!(metadata.len(), 1 << 40);
    assert!(metadata.blocks() * 512 < 8 * MIB);
}

#[test]
fn sizes_out_of_range_are_refused() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("node.img");
    for bytes in [0, SIZE_BYTES_MIN - 1, SIZE_BYTES_MAX + 1] {
        std::assert_matches!(
            write_disk(&path, bytes, &EFI_FILE, LOADER, Some(NODE), None),
            Err(Error::Size(_))
        );
    }
    assert!(!path.exists());
}

#[test]
fn an_oversized_efi_file_is_refused_and_leaves_no_image() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("node.img");
    let efi = vec![7; EFI_BYTES as usize];
    assert!(write_disk(&path, SIZE_BYTES_DEFAULT, &efi, LOADER, Some(NODE), None).is_err());
    assert!(!path.exists());
}

#[test]
fn sgdisk_and_fsck_report_no_problems() {
    let directory = tempfile::tempdir().unwrap();
    let path = image(directory.path(), NODE);
    if let Ok(checked) = Command::new("/sbin/sgdisk").arg("-v").arg(&path).output() {
        let output = String::from_utf8_lossy(&checked.stdout);
        assert!(output.contains("No problems found"), "{output}");
    }
    let volume = directory.path().join("efi.img");
    let mut bytes = vec![0; EFI_BYTES as usize];
    File::open(&path)
        .unwrap()
        .read_exact_at(&mut bytes, MIB)
        .unwrap();
    std::fs::write(&volume, bytes).unwrap();
    if let Ok(checked) = Command::new("/sbin/fsck.fat")
        .arg("-n")
        .arg(&volume)
        .output()
    {
        let output = String::from_utf8_lossy(&checked.stdout);
        assert!(checked.status.success(), "{output}");
    }
}
