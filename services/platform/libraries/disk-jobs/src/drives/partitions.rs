//! Reads the GPT or MBR of a foreign disk. The appliance's kernel knows no MBR, and the `gpt` crate
//! trusts the sizes in a header.

use super::region::{Region, field, has, number, utf16};
use super::volume::Volume;
use crate::layout::{BACKUP_NAME, DATA_NAME, EFI_NAME, EXTRA_NAME_PREFIX};
use std::io::Result;

pub(super) const PARTITIONS_MAX: usize = 128;
/// The usual array of GPT entries has 16 KiB.
const ENTRIES_BYTES_MAX: u64 = 1 << 20;
const MBR_PROTECTIVE: u64 = 0xee;
const MBR_EXTENDED: [u64; 3] = [0x05, 0x0f, 0x85];

/// The kind of a partition table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scheme {
    /// GUID partition table.
    Gpt,
    /// Master boot record.
    Mbr,
}

/// An entry of a partition table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Partition {
    /// Its offset on the disk, in bytes.
    pub(super) start: u64,
    /// Its size.
    pub(super) bytes: u64,
    /// Its name in a GPT, made printable.
    pub(super) name: Option<String>,
    /// What it contains, if that is a known format.
    pub(super) volume: Option<Volume>,
}

impl std::fmt::Display for Partition {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match (self.name.as_deref(), &self.volume) {
            (Some(EFI_NAME), _) => write!(out, "Trousseau system"),
            (Some(BACKUP_NAME), _) => write!(out, "Trousseau backups"),
            (Some(name), _) if name == DATA_NAME || name.starts_with(EXTRA_NAME_PREFIX) => {
                write!(out, "Trousseau data")
            }
            (_, Some(volume)) => write!(out, "{volume}"),
            (Some(name), None) => write!(out, "unknown data \"{name}\""),
            (None, None) => write!(out, "unknown data"),
        }?;
        write!(out, " ({})", super::capacity(self.bytes))
    }
}

/// The partitions of the primary GPT, or else of the backup. A USB enclosure can report another
/// sector size than the table was written with, so both sizes are tried.
pub(super) fn gpt(disk: Region<'_>) -> Result<Option<Vec<Partition>>> {
    let last = |sector: u64| (disk.bytes.saturating_sub(sector), sector);
    for (at, sector_bytes) in [(512, 512), (4_096, 4_096), last(512), last(4_096)] {
        let header = disk.read(at, 92)?;
        let entry_bytes = number(&header, 84, 4);
        let entries_bytes = number(&header, 80, 4) * entry_bytes;
        if !has(&header, 0, b"EFI PART") || entry_bytes < 128 || entries_bytes > ENTRIES_BYTES_MAX {
            continue;
        }
        let offset = |sector: u64| sector.saturating_mul(sector_bytes);
        let entries = disk.read(offset(number(&header, 72, 8)), entries_bytes as usize)?;
        let checksum = crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32IsoHdlc, &entries);
        if checksum != number(&header, 88, 4) {
            continue;
        }
        let entries = entries.chunks_exact(entry_bytes as usize);
        let used = entries.filter(|entry| !has(entry, 0, &[0; 16]));
        let read = |entry: &[u8]| {
            let (first, last) = (number(entry, 32, 8), number(entry, 40, 8));
            let bytes = offset(last.saturating_add(1).saturating_sub(first));
            partition(disk, offset(first), bytes, utf16(field(entry, 56, 72)))
        };
        let partitions: Result<_> = used.take(PARTITIONS_MAX).map(read).collect();
        return partitions.map(Some);
    }
    Ok(None)
}

/// The primary and logical partitions of an MBR that has at least one.
pub(super) fn mbr(disk: Region<'_>, sector_bytes: u64) -> Result<Option<Vec<Partition>>> {
    let read = |base: u64, entry: &MbrEntry| {
        let start = (base + entry.first) * sector_bytes;
        partition(disk, start, entry.sectors * sector_bytes, None)
    };
    let mut partitions = Vec::new();
    for primary in mbr_entries(&disk.read(0, 512)?) {
        if !primary.is_extended {
            partitions.push(read(0, &primary)?);
            continue;
        }
        // A chain of records, each with one partition and a link. Links only lead forward.
        let mut next = Some(primary.first);
        for _ in 0..PARTITIONS_MAX {
            let Some(record) = next else { break };
            let entries = mbr_entries(&disk.read(record * sector_bytes, 512)?);
            if let Some(logical) = entries.iter().find(|entry| !entry.is_extended) {
                partitions.push(read(record, logical)?);
            }
            let link = entries.iter().find(|entry| entry.is_extended);
            next = (link.map(|link| primary.first + link.first)).filter(|next| *next > record);
        }
    }
    partitions.truncate(PARTITIONS_MAX);
    Ok((!partitions.is_empty()).then_some(partitions))
}

/// Whether the first sector has the protective MBR entry of a GPT.
pub(super) fn is_protected(disk: Region<'_>) -> Result<bool> {
    let sector = disk.read(0, 512)?;
    let is_protective = |slot: usize| number(&sector, 450 + 16 * slot, 1) == MBR_PROTECTIVE;
    Ok(has(&sector, 510, b"\x55\xaa") && (0..4).any(is_protective))
}

struct MbrEntry {
    is_extended: bool,
    first: u64,
    sectors: u64,
}

/// The used entries; none if `sector` is not a partition table.
fn mbr_entries(sector: &[u8]) -> Vec<MbrEntry> {
    let (entries, _) = field(sector, 446, 64).as_chunks();
    let has_valid_flag = |entry: &[u8; 16]| number(entry, 0, 1) & 0x7f == 0;
    if !has(sector, 510, b"\x55\xaa") || !entries.iter().all(has_valid_flag) {
        return Vec::new();
    }
    let parse = |entry: &[u8; 16]| {
        let (kind, first) = (number(entry, 4, 1), number(entry, 8, 4));
        let sectors = number(entry, 12, 4);
        (kind != 0 && kind != MBR_PROTECTIVE && first > 0 && sectors > 0).then(|| MbrEntry {
            is_extended: MBR_EXTENDED.contains(&kind),
            first,
            sectors,
        })
    };
    entries.iter().filter_map(parse).collect()
}

fn partition(disk: Region<'_>, start: u64, bytes: u64, name: Option<String>) -> Result<Partition> {
    Ok(Partition {
        start,
        bytes,
        name,
        volume: Volume::read(disk.part(start, bytes))?,
    })
}
