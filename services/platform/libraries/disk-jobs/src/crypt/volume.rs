//! The header of a volume, for a process that must not parse it. Each method runs one job.

use super::VolumeKey;
use super::header_job::{Action, Answer, Task};
use super::token::Token;
use crate::Runner;
use serde::{Deserialize, Serialize};
use std::io;
use std::path::{Path, PathBuf};

/// A partition with a LUKS2 header.
#[derive(Serialize, Deserialize)]
pub struct Volume {
    device: PathBuf,
    /// Only the jobs decode it. After a crash it is empty, and the next job reads the disk.
    #[serde(skip)]
    state: Vec<u8>,
}

impl Volume {
    /// Does not access the device.
    pub fn new(device: &Path) -> Self {
        Self {
            device: device.into(),
            state: Vec::new(),
        }
    }

    /// The label and the token.
    pub async fn read(&mut self, jobs: &Runner) -> io::Result<(String, Token)> {
        let answer = self.run(jobs, Action::Read).await?;
        Ok((answer.label, answer.token))
    }

    /// The volume key; `None` if no keyslot accepts the passphrase.
    pub async fn unlock(
        &mut self,
        jobs: &Runner,
        passphrase: &[u8],
    ) -> io::Result<Option<VolumeKey>> {
        let passphrase = passphrase.into();
        Ok(self.run(jobs, Action::Unlock { passphrase }).await?.key)
    }

    /// The volume key, if it is among `candidates`.
    pub async fn find_key(
        &mut self,
        jobs: &Runner,
        candidates: Vec<VolumeKey>,
    ) -> io::Result<Option<VolumeKey>> {
        Ok(self.run(jobs, Action::FindKey(candidates)).await?.key)
    }

    /// Writes a new header with one keyslot. The first 4 KiB of the device are written last.
    pub async fn create(
        &mut self,
        jobs: &Runner,
        label: &str,
        key: &VolumeKey,
        passphrase: &[u8],
    ) -> io::Result<()> {
        let action = Action::Create {
            label: label.into(),
            key: key.clone(),
            passphrase: passphrase.into(),
        };
        self.run(jobs, action).await.map(drop)
    }

    /// Replaces that keyslot. After an error or a power cut, either passphrase is the valid one.
    pub async fn replace_passphrase(
        &mut self,
        jobs: &Runner,
        key: &VolumeKey,
        passphrase: &[u8],
    ) -> io::Result<()> {
        let (key, passphrase) = (key.clone(), passphrase.into());
        let action = Action::ReplacePassphrase { key, passphrase };
        self.run(jobs, action).await.map(drop)
    }

    /// Replaces the token. Repeating it after an error is harmless.
    pub async fn store(&mut self, jobs: &Runner, token: Token) -> io::Result<()> {
        self.run(jobs, Action::Store(token)).await.map(drop)
    }

    async fn run(&mut self, jobs: &Runner, action: Action) -> io::Result<Answer> {
        let task = Task {
            device: self.device.clone(),
            state: std::mem::take(&mut self.state),
            action,
        };
        let answer;
        (self.state, answer) = jobs.run(&task).await?;
        Ok(answer?)
    }
}
