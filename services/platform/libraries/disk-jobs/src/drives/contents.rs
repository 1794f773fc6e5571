//! What a disk contains, as it is shown before the disk is erased.

use super::partitions::{self, Partition, Scheme};
use super::region::Region;
use super::volume::{Format, Volume};
use std::io::Result;

/// This much at each end of an empty disk is blank: every known format has metadata there.
const END_BYTES: usize = 4 << 20;
/// So are this many evenly spaced samples, which find a disk whose ends were wiped.
const SAMPLES: u64 = 64;
const SAMPLE_BYTES: usize = 64 << 10;

/// The contents of a disk. `Display` gives one line, such as
/// `FAT "EFI" (105 MB), NTFS "Photos" (2.0 TB)`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Contents {
    /// Both ends and all samples between them are blank.
    Empty,
    /// A partition table.
    Partitions(Scheme, Vec<Partition>),
    /// A volume without a partition table.
    Volume(Volume),
    /// Anything else.
    Unknown,
}

impl Contents {
    pub(super) fn read(disk: Region<'_>, sector_bytes: u64) -> Result<Self> {
        let gpt = partitions::gpt(disk)?;
        // A GPT that was replaced with an MBR or a volume often leaves its backup behind.
        if gpt.is_none() || !partitions::is_protected(disk)? {
            let volume = Volume::read(disk)?;
            // The boot code in the first sector of these can look like MBR entries.
            let has_boot_sector = volume.as_ref().is_some_and(|volume| {
                use Format::{BitLocker, Exfat, Iso9660, Ntfs};
                matches!(volume.format, Ntfs | Exfat | BitLocker | Iso9660)
            });
            if !has_boot_sector && let Some(found) = partitions::mbr(disk, sector_bytes)? {
                return Ok(Self::Partitions(Scheme::Mbr, found));
            }
            if let Some(volume) = volume {
                return Ok(Self::Volume(volume));
            }
        }
        Ok(match gpt {
            Some(found) => Self::Partitions(Scheme::Gpt, found),
            None if is_blank(disk)? => Self::Empty,
            None => Self::Unknown,
        })
    }

    /// The partitions, if there is a table.
    pub(super) fn partitions(&self) -> &[Partition] {
        match self {
            Self::Partitions(_, partitions) => partitions,
            _ => &[],
        }
    }
}

impl std::fmt::Display for Contents {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Empty => out.write_str("empty"),
            Self::Unknown => out.write_str("unknown data"),
            Self::Volume(volume) => write!(out, "{volume}"),
            Self::Partitions(_, all) if all.is_empty() => out.write_str("no partitions"),
            Self::Partitions(_, all) => {
                let all: Vec<String> = all.iter().map(Partition::to_string).collect();
                out.write_str(&all.join(", "))
            }
        }
    }
}

fn is_blank(disk: Region<'_>) -> Result<bool> {
    let ends = [0, disk.bytes.saturating_sub(END_BYTES as u64)].map(|at| (at, END_BYTES));
    let samples = (1..SAMPLES).map(|index| (disk.bytes / SAMPLES * index, SAMPLE_BYTES));
    for (at, length) in ends.into_iter().chain(samples) {
        let bytes = disk.read(at, length)?;
        // Erased flash memory reads as ones.
        if ![0, 0xff]
            .iter()
            .any(|blank| bytes == vec![*blank; bytes.len()])
        {
            return Ok(false);
        }
    }
    Ok(true)
}
