//! Drives, their partitions and file systems, LUKS2 volumes, and the TPM.
//!
//! A function that takes a [`Runner`] does its work in jobs, whose manifests are in `manifests/`.
//! The jobs that parse have no capabilities, and the jobs with capabilities parse no contents.
#![deny(unsafe_code)]

pub mod crypt;
pub mod drives;
mod error;
pub mod ext4;
pub mod layout;
pub mod legacy_bios;
mod runner;
mod sys;
pub mod table;
pub mod tpm;

pub use error::{Cause, Error};
pub use runner::{Operation, Runner};
pub use sys::reread_partitions;
