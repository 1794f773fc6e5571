//! A disk image: GPT, an EFI partition with the system (`machine::systems`) and `node.toml`, and a
//! blank partition for the data (`machine::layout`).

use crate::Error;
use crate::fat32::{self, Entry};
use disk_jobs::table::{self, NewPartition, PartitionKind};
use machine::layout::{
    DATA_BYTES_MIN, DATA_NAME, EFI_NAME, GENERIC_MARKER, GENERIC_TEXT, NODE_TOML,
};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use system_files::slots::{LOADER_CONF, entry};
use system_files::tag::{TAG_FILE, Tag};

/// The first boot extends the data partition to the whole disk, so the image can be small.
pub const SIZE_BYTES_DEFAULT: u64 = 512 * MIB;
/// The EFI partition, the smallest data partition, and the two tables.
pub const SIZE_BYTES_MIN: u64 = EFI_BYTES + DATA_BYTES_MIN + 2 * MIB;
/// The limit of a protective MBR with 512-byte sectors.
pub const SIZE_BYTES_MAX: u64 = 2 << 40;

const MIB: u64 = 1 << 20;
const SECTOR_BYTES: u64 = 512;
/// Large enough for FAT32, which the UEFI specification requires (13.3.1), and for two systems.
const EFI_BYTES: u64 = 64 * MIB;
/// An all-zero chunk of this length becomes a hole in the file.
const HOLE_BYTES: usize = 4_096;
const PARTITIONS: [NewPartition<'static>; 2] = [
    NewPartition {
        name: EFI_NAME,
        kind: PartitionKind::Efi,
        bytes: Some(EFI_BYTES),
    },
    NewPartition {
        name: DATA_NAME,
        kind: PartitionKind::Data,
        bytes: None,
    },
];

/// Writes a disk image of `bytes` (rounded down to 1 MiB) to `path`, with the system `efi`,
/// systemd-boot (`loader`) and the configuration `node_toml`. Without a configuration, it is the
/// generic image. `certificate` is the one to enrol for Secure Boot.
///
/// The image is sparse, and is renamed into place atomically. The output is reproducible. The
/// partition GUIDs are derived from the inputs, so the disks of two nodes differ.
pub fn write_disk(
    path: &Path,
    bytes: u64,
    efi: &[u8],
    loader: &[u8],
    node_toml: Option<&[u8]>,
    certificate: Option<&[u8]>,
) -> Result<(), Error> {
    if !(SIZE_BYTES_MIN..=SIZE_BYTES_MAX).contains(&bytes) {
        return Err(Error::Size(bytes));
    }
    let bytes = bytes - bytes % MIB;
    let mut identity = blake3::Hasher::new();
    identity
        .update(&bytes.to_le_bytes())
        .update(node_toml.unwrap_or_default());
    identity.update(efi).update(loader);
    let identity = identity.finalize();

    let partition = efi_partition(efi, loader, node_toml, certificate, identity.as_bytes())?;
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(".unfinished");
    let temporary = Path::new(&temporary);
    let to_error = || Error::file(temporary);
    let file = File::options()
        .read(true)
        .write(true)
        .create(true)
        .truncate(true)
        .open(temporary)
        .map_err(to_error())?;
    file.set_len(bytes).map_err(to_error())?;
    write_sparse(&file, MIB, &partition).map_err(to_error())?;
    table::create(&file, SECTOR_BYTES, &PARTITIONS, identity.as_bytes())
        .map_err(|error| Error::Disk("partition table", error.to_string()))?;
    file_trees::atomic::commit(&file, temporary, path).map_err(Error::file(path))
}

/// The bytes of the EFI partition. Most of them are zeros in memory that is never touched.
fn efi_partition(
    efi: &[u8],
    loader: &[u8],
    node_toml: Option<&[u8]>,
    certificate: Option<&[u8]>,
    identity: &[u8; 32],
) -> Result<Vec<u8>, Error> {
    let [a, b, c, d, ..] = *identity;
    let tag = Tag::of_image(
        identity
            .last_chunk()
            .copied()
            .map_or(0, u128::from_le_bytes),
    );
    let tag = Entry::LongNamed(TAG_FILE, *b"TAG~1   CRE", tag.as_bytes());
    let identity = fat32::Identity {
        hidden_sectors: (MIB / SECTOR_BYTES) as u32,
        serial: u32::from_le_bytes([a, b, c, d]),
        label: *b"TROUSSEAU  ",
    };
    let boot = Entry::Directory(*b"BOOT       ", vec![Entry::File(*b"BOOTX64 EFI", loader)]);
    let first = entry('a', 1);
    let first = Entry::LongNamed("a.conf", *b"A~1     CON", first.as_bytes());
    let settings = vec![
        Entry::LongNamed("loader.conf", *b"LOADER~1CON", LOADER_CONF.as_bytes()),
        Entry::Directory(*b"ENTRIES    ", vec![first]),
    ];
    let mut root = vec![
        Entry::Directory(*b"EFI        ", vec![boot]),
        Entry::Directory(*b"LOADER     ", settings),
        Entry::File(*b"A       EFI", efi),
        Entry::LongNamedDirectory("a.efi.extra.d", *b"AEFIEX~1D  ", vec![tag]),
        match node_toml {
            Some(text) => Entry::LongNamed(NODE_TOML, *b"NODE~1  TOM", text),
            None => Entry::LongNamed(GENERIC_MARKER, *b"GENERIC TXT", GENERIC_TEXT.as_bytes()),
        },
    ];
    root.extend(certificate.map(|der| Entry::LongNamed("trousseau.cer", *b"TROUSS~1CER", der)));
    fat32::volume(EFI_BYTES as usize, &identity, &root).ok_or_else(|| {
        let wanted = efi.len() >> 20;
        let why = format!("{wanted} MiB do not fit into {} MiB", EFI_BYTES >> 20);
        Error::Disk("EFI partition", why)
    })
}

/// Writes `bytes` at the offset `from`, except for pages of zeros.
pub fn write_sparse(file: &File, from: u64, bytes: &[u8]) -> std::io::Result<()> {
    let mut at = from;
    for piece in bytes.chunks(HOLE_BYTES) {
        if piece.iter().any(|byte| *byte != 0) {
            file.write_all_at(piece, at)?;
        }
        at += piece.len() as u64;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
