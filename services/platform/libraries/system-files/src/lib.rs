//! The systems of an appliance: their file format, their signatures, and their places on the EFI
//! partition. This crate mounts nothing.
#![forbid(unsafe_code)]

mod refusal;
pub mod secure_boot;
pub mod signature;
pub mod slots;
pub mod system_file;
pub mod tag;
#[cfg(any(test, feature = "testing"))]
pub mod testing;

pub use refusal::{Damage, Refusal};
