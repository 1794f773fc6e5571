//! `trousseau image`: creates the boot files of an appliance. Its only side effects are writing the
//! requested files, building the kernel and downloading firmware.
//!
//! An *EFI file* is one unified kernel image: systemd's EFI stub, the kernel, and the initramfs
//! that holds `init`. A *disk image* is a GPT with that file and `node.toml` on an EFI partition,
//! and a blank partition for the data. Both are reproducible: they contain no timestamp, random
//! number or build host name, except for the time in a signature for Secure Boot. The program needs
//! no root, no loop device and no mount.
#![forbid(unsafe_code)]

mod disk;
mod efi;
mod error;
mod fat32;
mod firmware;
mod initramfs;
mod kernel;
mod program;
mod signing;
mod tools;

pub use disk::{SIZE_BYTES_DEFAULT, SIZE_BYTES_MAX, SIZE_BYTES_MIN, write_disk, write_sparse};
pub use efi::unified_image;
pub use error::Error;
pub use firmware::Firmware;
pub use initramfs::{Compression, Extra, initramfs};
pub use kernel::Kernel;
pub use program::{erase_unwind_tables, loadable_segments};
pub use signing::{Keys, ssh_signature};
