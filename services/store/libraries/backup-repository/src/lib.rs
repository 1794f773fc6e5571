//! `trousseau backup` and `trousseau restore`: backs up all data of a node or cluster to a
//! directory or a remote S3 bucket, and restores it.
//!
//! This code runs in the CLI process. The `backup` service passes it connections to the metadata
//! and block-store services. Bucket snapshots provide a point-in-time view while clients keep
//! writing. For backups on a schedule, the `backup-writer` service runs it through [`scheduled`].
//!
//! Code map: [`command`] runs the commands, [`backup`] and [`restore`] copy the data, [`catalog`]
//! finds backups, [`maintenance`] checks them and removes old ones, [`records`] defines their
//! contents, [`repository`] stores them in encrypted packs, [`index`] finds them there, [`storage`]
//! reads and writes the files, [`node`] talks to the node. [`directories`] backs up the directories
//! of installed servers in the same pack format.

#![forbid(unsafe_code)]

mod arguments;
mod backup;
mod catalog;
mod command;
mod directories;
mod files;
mod index;
mod locks;
mod maintenance;
mod node;
mod objects;
mod packs;
mod prepared;
mod process;
mod record_parts;
mod records;
mod repository;
mod restore;
mod scheduled;
mod secret;
mod services;
mod sites;
mod snapshots;
mod storage;
mod targets;
#[cfg(test)]
mod tests;
mod users;
mod volumes;

pub use arguments::{Arguments, read_passphrase};
pub use command::{Report, back_up, check, delete, list, restore_from, stage_from};
pub use directories::{DirectoryBackup, DirectoryBackups};
pub use node::{Node, call_metadata, concurrently};
pub use prepared::Prepared;
pub use restore::staging::{Staged, StagedVolume};
pub use scheduled::{ScheduledBackup, ScheduledTarget};
pub use services::{SERVICE_FILES_PREFIX, SERVICE_RECORD_PREFIX, service_files};
pub use snapshots::terminating_signals;

use s3_client::{Failure, Result, with_context};
