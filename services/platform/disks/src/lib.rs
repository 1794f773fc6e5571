//! Drives, their partitions and file systems, LUKS2 volumes, and the TPM.
#![deny(unsafe_code)]

pub mod crypt;
pub mod drives;
pub mod ext4;
pub mod layout;
pub mod legacy_bios;
mod sys;
pub mod table;
pub mod tpm;

pub use sys::reread_partitions;
