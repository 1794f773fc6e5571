//! Creates and removes dm-crypt devices with the ioctls of the device mapper (<linux/dm-ioctl.h>).

use super::{CIPHER, DATA_OFFSET, SECTOR_BYTES, VolumeKey};
use crate::sys::{self, DM_BUFFER_BYTES, DM_HEADER_BYTES};
use rustix::fs::{major, minor};
use std::fs::File;
use std::io::{self, Seek, SeekFrom};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use zeroize::Zeroizing;

const DEV_CREATE: u8 = 3;
const DEV_REMOVE: u8 = 4;
/// Without the flag for suspending, this activates the loaded table.
const DEV_SUSPEND: u8 = 6;
const TABLE_LOAD: u8 = 9;
/// The kernel wipes its copy of the buffer, which contains the key.
const SECURE_DATA_FLAG: u32 = 1 << 15;
/// The offsets of `dev` and `name` in `struct dm_ioctl`.
const DEV_AT: usize = 40;
const NAME_AT: usize = 48;
const NAME_BYTES_MAX: usize = 127;
/// The unit of the device mapper's offsets and lengths.
const UNIT_BYTES: u64 = 512;

/// Maps everything after the header of `device` under `name`, and returns the decrypted device.
/// The header is not read, so a wrong key gives garbage.
pub fn open(name: &str, device: &Path, key: &VolumeKey) -> io::Result<PathBuf> {
    let mut file = File::open(device)?;
    let bytes = file.seek(SeekFrom::End(0))?.saturating_sub(DATA_OFFSET);
    let number = file.metadata()?.rdev();
    let key = Zeroizing::new(hex::encode(key.0.as_slice()));
    let parameters = Zeroizing::new(format!(
        "{CIPHER} {} 0 {}:{} {} 1 sector_size:{SECTOR_BYTES}\0",
        *key,
        major(number),
        minor(number),
        DATA_OFFSET / UNIT_BYTES
    ));
    // `struct dm_target_spec`: start, length, status and next, type.
    let length = (bytes - bytes % SECTOR_BYTES) / UNIT_BYTES;
    let target: [&[u8]; 5] = [
        &[0; 8],
        &length.to_ne_bytes(),
        &[0; 8],
        b"crypt\0\0\0\0\0\0\0\0\0\0\0",
        parameters.as_bytes(),
    ];
    let mapped = call::<DEV_CREATE>(name, &[])?;
    call::<TABLE_LOAD>(name, &Zeroizing::new(target.concat()))
        .and_then(|_| call::<DEV_SUSPEND>(name, &[]))
        .inspect_err(|_| drop(close(name)))?;
    Ok(format!("/dev/dm-{}", minor(mapped)).into())
}

/// Removes a mapping that is not mounted. The kernel wipes its key.
pub fn close(name: &str) -> io::Result<()> {
    call::<DEV_REMOVE>(name, &[]).map(drop)
}

/// Returns the number of the mapped device.
fn call<const COMMAND: u8>(name: &str, target: &[u8]) -> io::Result<u64> {
    if name.len() > NAME_BYTES_MAX {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    // Version 4.0.0, data_size, data_start, target_count, open_count, flags.
    let (size, start) = (DM_BUFFER_BYTES as u32, DM_HEADER_BYTES as u32);
    let targets = u32::from(!target.is_empty());
    let fields = [4, 0, 0, size, start, targets, 0, SECURE_DATA_FLAG].map(u32::to_ne_bytes);
    let mut buffer = Zeroizing::new([0; DM_BUFFER_BYTES]);
    for (at, bytes) in [
        (0, fields.as_flattened()),
        (NAME_AT, name.as_bytes()),
        (DM_HEADER_BYTES, target),
    ] {
        let room = buffer.get_mut(at..at + bytes.len());
        room.ok_or(io::ErrorKind::InvalidInput)?
            .copy_from_slice(bytes);
    }
    sys::device_mapper::<COMMAND>(File::open("/dev/mapper/control")?, &mut buffer)?;
    let number = buffer.get(DEV_AT..).and_then(<[u8]>::first_chunk);
    Ok(number.copied().map_or(0, u64::from_ne_bytes))
}
