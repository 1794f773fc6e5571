//! Inspects files that the usual tools have formatted, where those are installed.

use super::*;
use crate::Error;
use crate::table::{NewPartition, PartitionKind};
use proptest::prelude::*;
use std::io::Write;
use std::os::unix::fs::{FileExt, symlink};
use std::process::{Command, Stdio};
use tempfile::NamedTempFile;

const MIB: u64 = 1 << 20;
const WHOLE: [NewPartition<'static>; 1] = [NewPartition {
    name: crate::layout::DATA_NAME,
    kind: PartitionKind::Data,
    bytes: None,
}];

struct Disk(Drive, NamedTempFile);

impl Disk {
    fn new(bytes: u64) -> Self {
        let file = NamedTempFile::new().unwrap();
        file.as_file().set_len(bytes).unwrap();
        let drive = Drive {
            name: "sdx".into(),
            model: String::new(),
            serial: String::new(),
            bytes,
            bus: Bus::Sata,
            rotational: true,
            removable: false,
            read_only: false,
            sector_bytes: 512,
            in_use: false,
            sequence: 1,
        };
        Self(drive, file)
    }

    fn write(&self, at: u64, bytes: &[u8]) {
        self.1.as_file().write_all_at(bytes, at).unwrap();
    }

    fn inspect(&self) -> Inspection {
        reader::Task::new(&self.0)
            .unwrap()
            .inspect(self.1.as_file())
            .unwrap()
    }

    fn contents(&self) -> String {
        self.inspect().summary
    }

    fn erase(&self, confirmed: &Inspection) -> Result<(), Error> {
        erase::erase_file(&self.0, self.1.as_file(), confirmed, &WHOLE)
    }

    /// Runs a tool on the disk, and returns its output. `None` if it is not installed.
    fn run(&self, command: &str, input: &str) -> Option<String> {
        let mut words = command.split(' ');
        let mut tool = Command::new(Path::new("/sbin").join(words.next().unwrap()));
        tool.args(words).arg(self.1.path()).env("LC_ALL", "C.UTF-8");
        tool.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = tool.stderr(Stdio::piped()).spawn().ok()?;
        let mut stdin = child.stdin.take().unwrap();
        stdin.write_all(input.as_bytes()).unwrap();
        drop(stdin);
        let output = child.wait_with_output().unwrap();
        assert!(output.status.success(), "{command}: {output:?}");
        Some(String::from_utf8_lossy(&output.stdout).into_owned())
    }
}

#[test]
fn file_systems_are_named_with_their_labels() {
    for (command, expected) in [
        ("mkfs.ext4 -q -L Fotos-Jürgen", "ext4 \"Fotos-Jürgen\""),
        ("mkfs.ext3 -q", "ext3"),
        ("mkfs.ext2 -q -L a\x1b[2Jb", "ext2 \"a?[2Jb\""),
        ("mkfs.vfat -F 32 -n STICK", "FAT \"STICK\""),
        ("mkfs.vfat -F 16 -n CAMERA", "FAT \"CAMERA\""),
        ("mkfs.vfat --mbr=y", "FAT"),
        ("mkfs.exfat -L Urlaub", "exFAT \"Urlaub\""),
        ("mkfs.ntfs -F -Q -L Données", "NTFS \"Données\""),
        ("mkfs.btrfs -q -L pool", "btrfs \"pool\""),
        ("mkfs.xfs -q -L media", "XFS \"media\""),
        ("mkswap -L spare", "swap \"spare\""),
    ] {
        let disk = Disk::new(320 * MIB);
        if disk.run(command, "").is_some() {
            assert_eq!(disk.contents(), expected);
        }
    }
}

#[test]
fn other_formats_are_recognised_by_their_signatures() {
    let raid = b"\xfc\x4e\x2b\xa9\x01\0\0\0........................nas:0\0";
    let cases: [(u64, &[u8], &str); 8] = [
        (0, b"LUKS\xba\xbe\0\x01aes", "encrypted (LUKS)"),
        (3, b"-FVE-FS-", "encrypted (BitLocker)"),
        (536, b"LVM2 001", "LVM volume"),
        (4_096, raid, "Linux RAID member \"nas:0\""),
        (16 * MIB - 8_192, raid, "Linux RAID member \"nas:0\""),
        (132 << 10, b"\x0c\xb1\xba\0", "ZFS pool member"),
        (32, b"NXSB", "APFS"),
        (1_024, b"H+\0\x04", "HFS+"),
    ];
    for (at, signature, expected) in cases {
        let disk = Disk::new(16 * MIB);
        disk.write(at, signature);
        assert_eq!(disk.contents(), expected);
    }
}

#[test]
fn partitions_of_both_schemes_are_listed() {
    let gpt = "label: gpt\nsize=20MiB\nsize=30MiB,name=Reserved\n";
    let mbr = "label: dos\nsize=20MiB\ntype=5\nsize=10MiB\nsize=30MiB\n";
    for (script, rest) in [
        (gpt, "unknown data \"Reserved\" (31 MB)"),
        (mbr, "unknown data (10 MB), unknown data (31 MB)"),
    ] {
        let disk = Disk::new(100 * MIB);
        if disk.run("sfdisk -q", script).is_some() {
            disk.write(MIB + 3, b"-FVE-FS-");
            let expected = format!("encrypted (BitLocker) (21 MB), {rest}");
            assert_eq!(disk.contents(), expected);
        }
    }
}

#[test]
fn a_backup_table_counts_unless_a_volume_replaced_it() {
    let disk = Disk::new(64 * MIB);
    disk.erase(&disk.inspect()).unwrap();
    disk.write(0, &[0; 32 << 10]);
    assert_eq!(disk.contents(), "Trousseau data (65 MB)");
    disk.write(0, b"XFSB");
    assert_eq!(disk.contents(), "XFS");
}

#[test]
fn a_disk_with_wiped_ends_is_not_empty() {
    assert_eq!(Disk::new(64 * MIB).contents(), "empty");
    for at in [0, 3 * MIB, 32 * MIB, 64 * MIB - 1] {
        let disk = Disk::new(64 * MIB);
        disk.write(at, b"x");
        assert_eq!(disk.contents(), "unknown data");
    }
}

#[test]
fn only_the_confirmed_disk_is_erased() {
    let mut disk = Disk::new(64 * MIB);
    let while_empty = disk.inspect();
    disk.write(0, b"XFSB");
    let before_reconnecting = disk.inspect();
    disk.0.sequence += 1;
    for stale in [&while_empty, &before_reconnecting] {
        assert!(disk.inspect().confirm(&stale.fingerprint()).is_none());
        std::assert_matches!(disk.erase(stale), Err(Error::Changed(_)));
    }
    assert_eq!(disk.contents(), "XFS");
    assert!(disk.inspect().confirm("").is_none());
    let tiny = Disk::new(2 * MIB);
    let refused = tiny.erase(&tiny.inspect());
    std::assert_matches!(refused, Err(Error::TooSmall(_)));
}

#[test]
fn same_disk_with_new_contents_is_not_erased() {
    let disk = Disk::new(64 * MIB);
    let while_empty = disk.inspect();
    disk.write(32 * MIB, b"x");
    assert!(disk.inspect().confirm(&while_empty.fingerprint()).is_none());
    disk.write(0, b"XFSB");
    std::assert_matches!(disk.erase(&while_empty), Err(Error::Changed(_)));
}

#[test]
fn forged_results_of_the_reader_are_harmless() {
    let disk = Disk::new(64 * MIB);
    let mut forged = disk.inspect();
    let ranges = [(9 * MIB, MIB), (63 * MIB, u64::MAX), (99 * MIB, u64::MAX)];
    forged.partitions = ranges.map(|(start, end)| start..end).into();
    disk.erase(&forged).unwrap();
    assert_eq!(disk.1.as_file().metadata().unwrap().len(), 64 * MIB);
    assert_eq!(
        printable_line(&"\x1b".repeat(501)),
        "?".repeat(500) + "… and more"
    );
}

#[test]
fn large_disks_of_both_sector_sizes_get_a_valid_table() {
    for sector_bytes in [512, 4_096] {
        let mut disk = Disk::new(4_000_787_030_016);
        disk.0.sector_bytes = sector_bytes;
        disk.write(MIB, b"XFSB");
        disk.erase(&disk.inspect()).unwrap();
        assert_eq!(disk.contents(), "Trousseau data (4.0 TB)");
        let whole = region::Region::whole(disk.1.as_file(), disk.0.bytes);
        let contents = contents::Contents::read(whole, sector_bytes).unwrap();
        assert_eq!(contents.partitions()[0].volume, None);
        if let Some(listed) = disk.run(&format!("fdisk -l -b {sector_bytes}"), "") {
            assert!(
                listed.contains("type: gpt") && listed.contains("3.6T"),
                "{listed}"
            );
        }
    }
}

#[test]
fn sysfs_gives_whole_disks_with_their_bus_and_use() {
    let sys = tempfile::tempdir().unwrap();
    let class = sys.path().join("class");
    std::fs::create_dir(&class).unwrap();
    let add = |path: &str, files: &[(&str, &str)]| {
        let directory = sys.path().join(path);
        for (file, text) in [("size", "2048\n")].iter().chain(files) {
            std::fs::create_dir_all(directory.join(file).parent().unwrap()).unwrap();
            std::fs::write(directory.join(file), text).unwrap();
        }
        symlink(&directory, class.join(directory.file_name().unwrap())).unwrap();
    };
    let model = ("device/model", "Disk  \n");
    add("ata1/sda", &[model, ("device/vpd_pg80", "\0\0\0\x04 WD1")]);
    add("ata1/sda/sda1", &[("partition", "1\n"), ("dev", "8:1\n")]);
    add(
        "usb2/sdb",
        &[model, ("../idProduct", "1"), ("../serial", "U\n")],
    );
    add("nvme0n1", &[("device/serial", "N\n"), ("holders/dm-0", "")]);
    add("ata2/sr0", &[model]);
    add("usb3/sdc", &[model, ("size", "0\n")]);
    add("virtual/loop0", &[]);
    let mounts = Mounts("20 1 8:1 / /data rw - ext4 /dev/sda1 rw\n".into());
    let drives = list_in(&class, &mounts);
    let found: Vec<_> = (drives.iter())
        .map(|one| (&*one.name, &*one.model, &*one.serial, one.bus, one.in_use))
        .collect();
    let expected = [
        ("nvme0n1", "", "N", Bus::Nvme, true),
        ("sda", "Disk", "WD1", Bus::Sata, true),
        ("sdb", "Disk", "U", Bus::Usb, false),
    ];
    assert_eq!(found, expected);
}

fn is_safe(text: &str) -> bool {
    (text.chars()).all(|one| one.is_alphanumeric() || (' '..='~').contains(&one))
}

proptest! {
    #[test]
    fn labels_are_short_and_printable(text in any::<String>(), bytes in any::<Vec<u8>>()) {
        let labels = [printable(&text), printable_bytes(&bytes), region::utf16(&bytes)];
        for label in labels.into_iter().flatten() {
            prop_assert!(is_safe(&label) && label.chars().count() <= TEXT_CHARS_MAX);
        }
    }

    #[test]
    fn damaged_metadata_is_read_without_a_panic(
        noise in prop::collection::vec(
            prop_oneof![4 => Just(0), 1 => Just(0xff), 1 => 0..8u8, 1 => any::<u8>()], 2_048),
        signature in prop::sample::select(vec![
            (3, &b"NTFS    "[..]), (3, b"EXFAT   "), (82, b"FAT32   "), (54, b"FAT16"),
            (510, b"\x55\xaa"), (512, b"EFI PART"), (0x438, b"\x53\xef"),
        ]),
    ) {
        let disk = Disk::new(8_192);
        disk.write(0, &noise);
        disk.write(signature.0, signature.1);
        prop_assert!(is_safe(&disk.contents()));
    }
}
