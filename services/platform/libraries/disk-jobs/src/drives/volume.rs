//! Recognises file systems and other formats by their signatures, and reads their labels.

use super::printable_bytes;
use super::region::{Region, field, has, number, utf16};
use std::io::Result;

/// Covers every signature at the start of a volume; the last are the uberblocks of ZFS.
const HEAD_BYTES: usize = 256 << 10;
/// The part of a root directory that is searched for a label.
const DIRECTORY_BYTES: usize = 16 << 10;

/// A file system, or another format that fills a disk or a partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Volume {
    /// Its format.
    pub(super) format: Format,
    /// Its label, made printable. Labels of LVM, APFS, HFS+ and BitLocker are not read.
    pub(super) label: Option<String>,
}

/// The formats that are recognised.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    Ext2,
    Ext3,
    Ext4,
    Ntfs,
    Fat,
    Exfat,
    Btrfs,
    Xfs,
    Luks,
    BitLocker,
    Lvm,
    Mdraid,
    Zfs,
    Apfs,
    HfsPlus,
    Swap,
    Iso9660,
}

impl std::fmt::Display for Volume {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str(match self.format {
            Format::Ext2 => "ext2",
            Format::Ext3 => "ext3",
            Format::Ext4 => "ext4",
            Format::Ntfs => "NTFS",
            Format::Fat => "FAT",
            Format::Exfat => "exFAT",
            Format::Btrfs => "btrfs",
            Format::Xfs => "XFS",
            Format::Luks => "encrypted (LUKS)",
            Format::BitLocker => "encrypted (BitLocker)",
            Format::Lvm => "LVM volume",
            Format::Mdraid => "Linux RAID member",
            Format::Zfs => "ZFS pool member",
            Format::Apfs => "APFS",
            Format::HfsPlus => "HFS+",
            Format::Swap => "swap",
            Format::Iso9660 => "ISO 9660",
        })?;
        (self.label.iter()).try_for_each(|label| write!(out, " \"{label}\""))
    }
}

impl Volume {
    pub(super) fn read(region: Region<'_>) -> Result<Option<Self>> {
        // First, because a member of a mirror also has the signature of the file system inside.
        if let Some(member) = raid_member(region)? {
            return Ok(Some(member));
        }
        let head = region.read(0, HEAD_BYTES)?;
        let is = |at, magic: &[u8]| has(&head, at, magic);
        let text = |at, length| printable_bytes(field(&head, at, length));
        const BITLOCKER_TO_GO: &[u8] = b"\x3b\xd6\x67\x49\x29\x2e\xd8\x4a\x83\x99\xf6\xa3";
        let (format, label) = match () {
            () if is(0, b"LUKS\xba\xbe\0\x02") => (Format::Luks, text(24, 48)),
            () if is(0, b"LUKS\xba\xbe") => (Format::Luks, None),
            () if is(3, b"-FVE-FS-") || is(424, BITLOCKER_TO_GO) => (Format::BitLocker, None),
            () if (0..4).any(|sector| is(sector * 512 + 24, b"LVM2 001")) => (Format::Lvm, None),
            () if is(3, b"NTFS    ") => (Format::Ntfs, ntfs_label(region, &head)?),
            () if is(3, b"EXFAT   ") => (Format::Exfat, exfat_label(region, &head)?),
            () if is(0, b"XFSB") => (Format::Xfs, text(108, 12)),
            () if is(32, b"NXSB") => (Format::Apfs, None),
            () if is(82, b"FAT32   ") || is(54, b"FAT1") => {
                (Format::Fat, fat_label(region, &head)?)
            }
            () if is(0x1_0040, b"_BHRfS_M") => (Format::Btrfs, text(0x1_012b, 256)),
            () if is(4_086, b"SWAPSPACE2") => (Format::Swap, text(1_052, 16)),
            () if is(0x8001, b"CD001") => (Format::Iso9660, text(0x8028, 32)),
            () if is(1_024, b"H+\0\x04") || is(1_024, b"HX\0\x05") => (Format::HfsPlus, None),
            () if is_zfs(&head) => (Format::Zfs, zfs_pool(&head)),
            // Two bytes occur by chance, so the block size must be valid, too.
            () if is(0x438, b"\x53\xef") && number(&head, 0x418, 4) <= 6 => {
                (ext_version(&head), text(0x478, 16))
            }
            () => return Ok(None),
        };
        Ok(Some(Self { format, label }))
    }
}

/// The superblock of md(4) is at the start (1.1), at 4 KiB (1.2), or near the end (1.0 and 0.90).
fn raid_member(region: Region<'_>) -> Result<Option<Volume>> {
    let version_1_0 = region.bytes.saturating_sub(8 << 10) & !0xfff;
    let version_0_90 = (region.bytes & !0xffff).saturating_sub(64 << 10);
    for at in [0, 4_096, version_1_0, version_0_90] {
        let block = region.read(at, 64)?;
        if number(&block, 0, 4) == 0xa92b_4efc {
            let has_name = number(&block, 4, 4) == 1;
            let label = printable_bytes(field(&block, 32, 32)).filter(|_| has_name);
            let format = Format::Mdraid;
            return Ok(Some(Volume { format, label }));
        }
    }
    Ok(None)
}

fn ext_version(head: &[u8]) -> Format {
    const HAS_JOURNAL: u64 = 0x4;
    const EXTENTS: u64 = 0x40;
    if number(head, 0x460, 4) & EXTENTS != 0 {
        Format::Ext4
    } else if number(head, 0x45c, 4) & HAS_JOURNAL != 0 {
        Format::Ext3
    } else {
        Format::Ext2
    }
}

/// The second half of a ZFS label is an array of uberblocks.
fn is_zfs(head: &[u8]) -> bool {
    let mut slots = (128 << 10..HEAD_BYTES).step_by(1_024);
    slots.any(|at| number(head, at, 8) == 0x00ba_b10c)
}

/// The string `name` in the XDR list of a ZFS label.
fn zfs_pool(head: &[u8]) -> Option<String> {
    const KEY: &[u8] = b"\0\0\0\x04name\0\0\0\x09\0\0\0\x01\0\0\0";
    let list = field(head, 16 << 10, 4_096);
    let at = list.windows(KEY.len()).position(|one| one == KEY)? + KEY.len();
    printable_bytes(field(list, at + 1, number(list, at, 1) as usize))
}

/// The attribute `$VOLUME_NAME` of the fourth record of the master file table.
fn ntfs_label(region: Region<'_>, boot: &[u8]) -> Result<Option<String>> {
    const VOLUME_NAME: u64 = 0x60;
    // Large sizes are stored as negative exponents of two.
    let power = |byte: u64| 1 << (256 - byte).min(24);
    let sectors = match number(boot, 13, 1) {
        byte @ 0..=128 => byte,
        byte => power(byte),
    };
    let cluster_bytes = number(boot, 11, 2) * sectors;
    let record_bytes = match number(boot, 64, 1) {
        clusters @ 0..128 => clusters * cluster_bytes,
        byte => power(byte),
    };
    let table = number(boot, 48, 8).saturating_mul(cluster_bytes);
    let mut record = region.read(table.saturating_add(3 * record_bytes), 1_024)?;
    if !has(&record, 0, b"FILE") {
        return Ok(None);
    }
    // The last two bytes of each sector are kept in the update sequence array.
    let saved = field(&record, number(&record, 4, 2) as usize + 2, 2).to_vec();
    if let Some(target) = record.get_mut(510..510 + saved.len()) {
        target.copy_from_slice(&saved);
    }
    let mut at = number(&record, 20, 2) as usize;
    while let length @ 1.. = number(&record, at + 4, 4) as usize {
        if number(&record, at, 4) == VOLUME_NAME {
            let value = at + number(&record, at + 20, 2) as usize;
            let value_bytes = number(&record, at + 16, 4) as usize;
            return Ok(utf16(field(&record, value, value_bytes)));
        }
        at += length;
    }
    Ok(None)
}

/// The label entry of the root directory.
fn exfat_label(region: Region<'_>, boot: &[u8]) -> Result<Option<String>> {
    const LABEL: u8 = 0x83;
    let shift = |at| number(boot, at, 1).min(16);
    let cluster = number(boot, 96, 4).saturating_sub(2);
    let sector = number(boot, 88, 4) + (cluster << shift(109));
    let directory = region.read(sector.saturating_mul(1 << shift(108)), DIRECTORY_BYTES)?;
    let entry = directory_entries(&directory).find(|entry| has(entry, 0, &[LABEL]));
    Ok(entry.and_then(|entry| utf16(field(entry, 2, 2 * number(entry, 1, 1) as usize))))
}

/// The label entry of the root directory. Windows does not update the copy in the boot sector.
fn fat_label(region: Region<'_>, boot: &[u8]) -> Result<Option<String>> {
    const DELETED: u8 = 0xe5;
    let (table_sectors, root_sector) = match number(boot, 22, 2) {
        0 => {
            let cluster = number(boot, 44, 4).saturating_sub(2);
            (number(boot, 36, 4), cluster * number(boot, 13, 1))
        }
        sectors => (sectors, 0),
    };
    let sector = number(boot, 14, 2) + number(boot, 16, 1) * table_sectors + root_sector;
    let directory = region.read(sector * number(boot, 11, 2), DIRECTORY_BYTES)?;
    let is_label = |entry: &&[u8]| number(entry, 11, 1) & 0x1f == 8 && !has(entry, 0, &[DELETED]);
    let entry = directory_entries(&directory).find(is_label);
    Ok(entry.and_then(|entry| printable_bytes(field(entry, 0, 11))))
}

fn directory_entries(directory: &[u8]) -> impl Iterator<Item = &[u8]> {
    let (entries, _) = directory.as_chunks::<32>();
    entries
        .iter()
        .map(|entry| entry.as_slice())
        .take_while(|entry| !has(entry, 0, &[0]))
}
