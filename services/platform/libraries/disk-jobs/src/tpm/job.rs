//! The job `tpm`: sends commands to the TPM, and parses its responses.

use super::commands::{Connection, Digest};
use super::{Error, SealedKey, finish_boot, seal, unseal};
use crate::Runner;
use crate::crypt::VolumeKey;
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::os::fd::AsFd;

/// The text of the job's manifest.
pub const MANIFEST: &str = include_str!("../../manifests/tpm.toml");
/// The kernel's resource manager. It exists only for a TPM 2.0.
const DEVICE: &str = "/dev/tpmrm0";

#[derive(Serialize, Deserialize)]
pub(super) enum Task {
    FinishBoot,
    Seal(Digest, VolumeKey),
    Unseal(SealedKey),
}

#[derive(Serialize, Deserialize)]
pub(super) enum Answer {
    Measurement(Result<Digest, Error>),
    Sealed(SealedKey),
    Key(VolumeKey),
}

impl jobs::Task for Task {
    const MANIFEST: &'static str = MANIFEST;
    type Output = Result<Answer, Error>;
}

/// Runs the job, and waits for it. A machine without a TPM starts no process.
pub(super) fn call(jobs: &Runner, task: &Task) -> Result<Answer, Error> {
    let device = File::options().read(true).write(true).open(DEVICE)?;
    let mut grants = jobs::Grants::default();
    grants.descriptors.push(("tpm", device.as_fd()));
    let result = jobs.block_on(jobs.run_with(task, grants));
    result.map_err(Error::Device)?
}

/// The entry point of the job.
pub fn run(mut given: runtime::Given) -> Result<(), jobs::Error> {
    let tpm = &mut Connection::new(File::from(given.descriptor("tpm")?));
    jobs::serve(given, |task| match task {
        Task::FinishBoot => Ok(Answer::Measurement(finish_boot(tpm))),
        Task::Seal(measurement, key) => seal(tpm, &measurement, &key).map(Answer::Sealed),
        Task::Unseal(sealed) => unseal(tpm, &sealed).map(Answer::Key),
    })
}
