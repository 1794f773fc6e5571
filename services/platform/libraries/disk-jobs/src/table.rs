//! Creates a GPT (UEFI specification, 5.3).

use crate::layout::{DATA_NAME, DATA_TYPE, EFI_NAME};
use crate::legacy_bios;
use gpt::GptConfig;
use gpt::disk::LogicalBlockSize;
use gpt::mbr::ProtectiveMBR;
use gpt::partition::Partition;
use gpt::partition_types::{EFI, OperatingSystem, Type};
use std::fs::File;
use std::io::{Seek, SeekFrom};
use std::ops::Range;

/// New partitions start and end at multiples of this. Each table has this much room.
const MIB: u64 = 1 << 20;

/// A partition of a new table.
#[derive(Debug, Clone, Copy)]
pub struct NewPartition<'a> {
    /// Its GPT name: unique on the disk, and at most 36 characters.
    pub name: &'a str,
    /// Its GPT type.
    pub kind: PartitionKind,
    /// Its size, which is rounded up to 1 MiB. `None` takes the rest of the disk.
    pub bytes: Option<u64>,
}

/// The GPT type of a new partition.
#[derive(Debug, Clone, Copy)]
pub enum PartitionKind {
    /// An EFI system partition.
    Efi,
    /// [`DATA_TYPE`].
    Data,
}

/// The partitions of a system disk.
pub fn system_partitions(efi_bytes: u64, data_bytes: Option<u64>) -> [NewPartition<'static>; 2] {
    let partition = |name, kind, bytes| NewPartition { name, kind, bytes };
    [
        partition(EFI_NAME, PartitionKind::Efi, Some(efi_bytes)),
        partition(DATA_NAME, PartitionKind::Data, data_bytes),
    ]
}

/// The byte ranges of `partitions`, one after the other from 1 MiB on. `None` if they do not fit.
pub fn place(disk_bytes: u64, partitions: &[NewPartition<'_>]) -> Option<Vec<Range<u64>>> {
    let limit = (disk_bytes - disk_bytes % MIB).checked_sub(MIB)?;
    let mut end = MIB;
    let next = |partition: &NewPartition<'_>| {
        let start = end;
        end = match partition.bytes {
            Some(bytes) => start.checked_add(bytes.checked_next_multiple_of(MIB)?)?,
            None => limit,
        };
        (start < end && end <= limit).then_some(start..end)
    };
    partitions.iter().map(next).collect()
}

/// Writes a protective MBR and a GPT with `partitions` where [`place`] puts them. The GUIDs are
/// derived from `seed`.
pub fn create(
    mut disk: &File,
    sector_bytes: u64,
    partitions: &[NewPartition<'_>],
    seed: &[u8; 32],
) -> std::io::Result<()> {
    fn other(error: impl ToString) -> std::io::Error {
        std::io::Error::other(error.to_string())
    }
    let guid = |purpose: &str| {
        let key = blake3::keyed_hash(seed, purpose.as_bytes());
        let first = key.as_bytes().first_chunk().copied().unwrap_or_default();
        uuid::Builder::from_custom_bytes(first).into_uuid()
    };
    let data = Type {
        guid: uuid::Uuid::parse_str(DATA_TYPE).map_err(other)?,
        os: OperatingSystem::Custom("Trousseau".into()),
    };
    let entry = |(new, range): (&NewPartition<'_>, Range<u64>)| Partition {
        part_type_guid: match new.kind {
            PartitionKind::Efi => EFI,
            PartitionKind::Data => data.clone(),
        },
        part_guid: guid(new.name),
        first_lba: range.start / sector_bytes,
        last_lba: range.end / sector_bytes - 1,
        flags: 0,
        name: new.name.to_owned(),
    };
    let sector = LogicalBlockSize::try_from(sector_bytes).map_err(other)?;
    let bytes = disk.seek(SeekFrom::End(0))?;
    let ranges = place(bytes, partitions).ok_or_else(|| other("the partitions do not fit"))?;
    let last_sector = u32::try_from(bytes / sector_bytes - 1).unwrap_or(u32::MAX);
    let mut mbr = ProtectiveMBR::with_lb_size(last_sector);
    if partitions
        .iter()
        .any(|one| matches!(one.kind, PartitionKind::Efi))
    {
        mbr.set_bootcode(legacy_bios::boot_code());
    }
    mbr.overwrite_lba0(&mut disk).map_err(other)?;
    let config = GptConfig::new().writable(true).logical_block_size(sector);
    let table = config.create_from_device(disk, Some(guid("disk")));
    let mut table = table.map_err(other)?;
    let entries = (1..).zip(partitions.iter().zip(ranges).map(entry));
    table.update_partitions(entries.collect()).map_err(other)?;
    table.write().map_err(other)?;
    Ok(())
}
