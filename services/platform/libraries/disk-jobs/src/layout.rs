//! The partitions of a Trousseau disk. `trousseau image` writes them, and the first boot looks for
//! them.
//!
//! A GPT with two partitions, found by their names. The EFI partition holds the kernel
//! (`EFI/BOOT/BOOTX64.EFI`) and `node.toml` in its root. The data partition is the last on the
//! disk. In an image it can be as small as [`BLANK_BYTES`], all zeros. The first boot extends it to
//! the end of the disk, where it needs [`DATA_BYTES_MIN`], and creates its file system.

/// GPT partition name of the EFI system partition.
pub const EFI_NAME: &str = "trousseau-efi";
/// GPT partition name of the data partition.
pub const DATA_NAME: &str = "trousseau-data";
/// The GPT name of the only partition of an extra data disk starts with this.
pub const EXTRA_NAME_PREFIX: &str = "trousseau-disk-";
/// GPT partition name of the only partition of a disk for backups.
pub const BACKUP_NAME: &str = "trousseau-backup";
/// GPT partition type of the data partition. A custom type, which no other system mounts or formats
/// automatically.
pub const DATA_TYPE: &str = "74726F75-7373-4561-8075-646174610001";
/// The name of the configuration in the root of the EFI partition.
pub const NODE_TOML: &str = "node.toml";
/// The file that the generic image has instead of [`NODE_TOML`]. Only with it can a machine enter
/// setup mode.
pub const GENERIC_MARKER: &str = "generic.txt";
/// The content of that file, for the owner.
pub const GENERIC_TEXT: &str =
    "This is the generic Trousseau image. Boot from it, and follow the screen.\r
For a machine without a screen, create setup-code.txt here, with a code of\r
at least 12 random letters and digits. Do not delete this file.\r
";
/// The smallest data partition after the first boot: the file system template ([`crate::ext4`]) and
/// some free space.
pub const DATA_BYTES_MIN: u64 = 160 << 20;
/// If the first bytes of a data partition are all zero, it is unused, and the first boot creates
/// its file system. A partition with another system's data is never modified.
pub const BLANK_BYTES: usize = 1 << 20;
/// The owner's file that enables setup although another disk has an installation.
pub const REINSTALL_FILE: &str = "reinstall.txt";
