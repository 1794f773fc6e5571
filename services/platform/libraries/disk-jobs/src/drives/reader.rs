//! The job `drive-reader`: describes the contents of one drive.

use super::contents::Contents;
use super::partitions::PARTITIONS_MAX;
use super::region::Region;
use super::{Drive, printable_line};
use crate::{Cause, Runner};
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io;
use std::ops::Range;
use std::path::PathBuf;

/// The text of the job's manifest.
pub const MANIFEST: &str = include_str!("../../manifests/drive-reader.toml");

/// What a disk contained when it was read.
#[derive(Serialize, Deserialize)]
pub struct Inspection {
    /// One line to be shown before the disk is erased.
    pub summary: String,
    /// Whether the disk is blank.
    pub is_empty: bool,
    fingerprint: [u8; 6],
    /// The part of the fingerprint that can be verified without parsing.
    pub(super) digest: [u8; 32],
    /// The byte ranges of the partitions.
    pub(super) partitions: Vec<Range<u64>>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Task {
    device: PathBuf,
    bytes: u64,
    sector_bytes: u64,
    identity: [u8; 32],
}

impl jobs::Task for Task {
    const MANIFEST: &'static str = MANIFEST;
    type Output = Result<Inspection, Cause>;
}

impl Inspection {
    /// 12 hexadecimal digits that confirm an erasure. They cover the name, model, serial number,
    /// size and contents, and change if the disk is replaced, reconnected or formatted, and at a
    /// reboot.
    pub fn fingerprint(&self) -> String {
        hex::encode(self.fingerprint)
    }

    /// `None` if the operator has confirmed another disk, or other contents.
    pub(super) fn confirm(self, fingerprint: &str) -> Option<Self> {
        (self.fingerprint() == fingerprint).then_some(self)
    }
}

impl Drive {
    /// Reads the contents. This wakes a sleeping disk.
    pub async fn inspect(&self, jobs: &Runner) -> Result<Inspection, Cause> {
        let mut found = jobs.run(&Task::new(self)?).await??;
        found.summary = printable_line(&found.summary);
        found.partitions.truncate(PARTITIONS_MAX);
        Ok(found)
    }
}

/// The entry point of the job.
pub fn run(given: runtime::Given) -> Result<(), jobs::Error> {
    let open = |task: &Task| File::open(&task.device);
    jobs::serve_opened(given, open, |task, file| Ok(task.inspect(&file?)?))
}

impl Task {
    pub(super) fn new(drive: &Drive) -> io::Result<Self> {
        Ok(Self {
            device: drive.path(),
            bytes: drive.bytes,
            sector_bytes: drive.sector_bytes,
            identity: drive.identity()?,
        })
    }

    pub(super) fn inspect(&self, file: &File) -> io::Result<Inspection> {
        let disk = Region::whole(file, self.bytes);
        let digest = disk.digest(&self.identity)?;
        let contents = Contents::read(disk, self.sector_bytes)?;
        let hash = blake3::keyed_hash(&digest, format!("{contents:?}").as_bytes());
        let partitions = contents.partitions().iter();
        let partitions = partitions.map(|one| one.start..one.start.saturating_add(one.bytes));
        Ok(Inspection {
            summary: contents.to_string(),
            is_empty: contents == Contents::Empty,
            fingerprint: hash.as_bytes().first_chunk().copied().unwrap_or_default(),
            digest,
            partitions: partitions.collect(),
        })
    }
}
