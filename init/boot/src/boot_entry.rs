//! Puts a disk first in the firmware's boot order (UEFI specification, 3.1.3 and 10.3.5), so that
//! neither a setup stick nor the entry of an erased system takes precedence.

use crate::layout::EFI_NAME;
use gpt::partition::Partition;
use machine::secure_boot::{variable, with_variables};
use rustix::mount::MountFlags;
use std::fs;
use std::io;
use std::path::Path;

/// `EFI_GLOBAL_VARIABLE`.
const VENDOR: &str = "8be4df61-93ca-11d2-aa0d-00e098032b8c";
/// Non-volatile, and accessible at boot and at run time. A file of efivarfs starts with these bytes.
const ATTRIBUTES: [u8; 4] = [7, 0, 0, 0];
const DESCRIPTION: &str = "Trousseau";
/// The offset of the description in a load option.
const DESCRIPTION_AT: usize = 6;

/// Adds an entry for the EFI partition of `disk`. It replaces that of an earlier installation.
/// With `is_next`, the next boot uses it even if the firmware prefers USB to the boot order.
pub(crate) fn register(disk: &Path, is_next: bool) -> io::Result<()> {
    let table = gpt::GptConfig::new().open(disk).map_err(io::Error::other)?;
    let mut partitions = table.partitions().iter();
    let efi = partitions.find(|(_, one)| one.name == EFI_NAME);
    let (number, efi) = efi.ok_or(io::ErrorKind::NotFound)?;
    let option = load_option(*number, efi);
    with_variables(MountFlags::empty(), |root| {
        put_first(root, &option, is_next)
    })
}

fn put_first(variables: &Path, option: &[u8], is_next: bool) -> io::Result<()> {
    let path = |name: &str| variables.join(format!("{name}-{VENDOR}"));
    let read = |name: &str| variable(variables, &format!("{name}-{VENDOR}"));
    let write = |name: &str, value: &[u8]| fs::write(path(name), [&ATTRIBUTES, value].concat());
    let entry = |number: u16| format!("Boot{number:04X}");
    let is_own = |number: &u16| {
        let option = read(&entry(*number)).unwrap_or_default();
        (option.get(DESCRIPTION_AT..)).is_some_and(|rest| rest.starts_with(&utf16(DESCRIPTION)))
    };
    let order = read("BootOrder")?;
    let mut order = Vec::from_iter(order.as_chunks().0.iter().copied().map(u16::from_le_bytes));
    let own = order.iter().copied().find(is_own);
    let number = own.or_else(|| (0..=u16::MAX).find(|number| !path(&entry(*number)).exists()));
    let number = number.ok_or(io::ErrorKind::StorageFull)?;
    write(&entry(number), option)?;
    if is_next {
        write("BootNext", &number.to_le_bytes())?;
    }
    order.retain(|other| *other != number);
    order.insert(0, number);
    let order = Vec::from_iter(order.into_iter().flat_map(u16::to_le_bytes));
    write("BootOrder", &order)
}

/// An active `EFI_LOAD_OPTION` for the boot loader on partition `number`.
fn load_option(number: u32, partition: &Partition) -> Vec<u8> {
    let node = |kind: [u8; 2], data: &[u8]| {
        let length = (data.len() as u16 + 4).to_le_bytes();
        [&kind, &length, data].concat()
    };
    let sectors = partition.last_lba + 1 - partition.first_lba;
    let hard_drive: [&[u8]; 5] = [
        &number.to_le_bytes(),
        &partition.first_lba.to_le_bytes(),
        &sectors.to_le_bytes(),
        &partition.part_guid.to_bytes_le(),
        &[2, 2], // GPT, identified by a GUID
    ];
    let path = [
        node([4, 1], &hard_drive.concat()),
        node([4, 4], &utf16(r"\EFI\BOOT\BOOTX64.EFI")),
        node([0x7f, 0xff], &[]),
    ]
    .concat();
    let (active, length) = (1_u32.to_le_bytes(), (path.len() as u16).to_le_bytes());
    [&active[..], &length, &utf16(DESCRIPTION), &path].concat()
}

/// With a terminating NUL.
fn utf16(text: &str) -> Vec<u8> {
    let units = text.encode_utf16().chain([0]);
    units.flat_map(u16::to_le_bytes).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
    use super::*;

    #[test]
    fn entry_comes_first_and_is_not_duplicated() {
        let variables = tempfile::tempdir().unwrap();
        let path = |name: &str| variables.path().join(format!("{name}-{VENDOR}"));
        fs::write(path("Boot0000"), b"another system").unwrap();
        fs::write(path("BootOrder"), [7, 0, 0, 0, 0, 0]).unwrap();
        for number in [1, 2] {
            let option = load_option(number, &Partition::zero());
            put_first(variables.path(), &option, number == 2).unwrap();
            let next = fs::read(path("BootNext")).ok();
            assert_eq!(next, (number == 2).then(|| vec![7, 0, 0, 0, 1, 0]));
            assert!(fs::read(path("Boot0001")).unwrap().ends_with(&option));
            let order = fs::read(path("BootOrder")).unwrap();
            assert_eq!(order, [7, 0, 0, 0, 1, 0, 0, 0]);
        }
        assert_eq!(fs::read(path("Boot0000")).unwrap(), b"another system");
    }
}
