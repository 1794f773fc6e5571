//! The firmware's variables: the state of Secure Boot, and its keys.

use crate::mounts::with_file_system;
use rustix::mount::MountFlags;
use std::path::Path;
use std::{fs, io};

const SECURE_BOOT: &str = "SecureBoot-8be4df61-93ca-11d2-aa0d-00e098032b8c";
const DB: &str = "db-d719b2cb-3d3a-4596-a3bc-dad00e67656f";
const DBX: &str = "dbx-d719b2cb-3d3a-4596-a3bc-dad00e67656f";
/// In efivarfs, the attributes of a variable precede its value.
const ATTRIBUTES_BYTES: usize = 4;

/// The values of `db` and `dbx`, not parsed.
pub fn databases() -> io::Result<[Vec<u8>; 2]> {
    with_variables(MountFlags::RDONLY, |root| {
        Ok([variable(root, DB)?, variable(root, DBX)?])
    })
}

/// Whether the firmware enforces Secure Boot.
pub fn is_enabled() -> bool {
    with_variables(MountFlags::RDONLY, |root| variable(root, SECURE_BOOT))
        .is_ok_and(|value| value == [1])
}

/// Mounts the firmware's variables while `work` runs.
pub fn with_variables<T>(
    flags: MountFlags,
    work: impl FnOnce(&Path) -> io::Result<T>,
) -> io::Result<T> {
    with_file_system(Path::new("efivarfs"), c"efivarfs", flags, c"", work)
}

/// The value of a variable; empty if it does not exist.
pub fn variable(root: &Path, name: &str) -> io::Result<Vec<u8>> {
    match fs::read(root.join(name)) {
        Ok(bytes) => Ok(bytes.get(ATTRIBUTES_BYTES..).unwrap_or_default().into()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}
