//! The firmware of network chips, which the kernel reads from the root file system of init when a
//! link comes up.

use std::path::Path;
use std::{fs, io};

/// The directory of the firmware, in the initramfs and in the root file system.
pub const REALTEK: &str = "lib/firmware/rtl_nic";
/// The directory of the initramfs with the licences of firmware and microcode.
pub const LICENCES: &str = "licences";

/// Copies the firmware from the initramfs into `root`, and frees the memory of the licences. The
/// originals stay, because a driver may ask for them before the root changes.
pub fn copy_into(root: &Path) -> io::Result<()> {
    let initramfs = Path::new("/");
    let _ = fs::remove_dir_all(initramfs.join(LICENCES));
    let Ok(files) = fs::read_dir(initramfs.join(REALTEK)) else {
        return Ok(());
    };
    let target = root.join(REALTEK);
    fs::create_dir_all(&target)?;
    for file in files {
        let file = file?;
        fs::copy(file.path(), target.join(file.file_name()))?;
    }
    Ok(())
}
