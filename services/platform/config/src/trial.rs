//! A configuration that runs but is not saved yet, and its two files in the data directory.

use serde::{Deserialize, Serialize};
use std::fs::{self, File};
use std::io;
use std::os::fd::AsFd;
use std::path::Path;
use std::time::Duration;
use system_service::files;

/// Passes a trial to the next start of the node: the line `HASH [MILLISECONDS]`, then the text.
const NEXT_START: &str = "config.trial";
/// An empty file that exists from the beginning of a trial until a change is saved.
const UNSAVED: &str = "config.unsaved";

/// The time within which a node must become ready with a new configuration.
const READY_TIMEOUT: Duration = Duration::from_secs(180);

#[derive(Serialize, Deserialize)]
pub(crate) struct Trial {
    /// The hash of the file when the trial began.
    base: [u8; 32],
    /// `None`: the trial succeeds when the node is ready.
    pub(crate) confirm_within: Option<Duration>,
    /// The time of the rollback, in milliseconds since the boot.
    deadline_ms: u64,
}

impl Trial {
    /// `saved` is the text of the file.
    pub(crate) fn new(saved: &str, confirm_within: Option<Duration>) -> Self {
        Self {
            base: blake3::hash(saved.as_bytes()).into(),
            confirm_within,
            deadline_ms: from_now(confirm_within.unwrap_or(READY_TIMEOUT)),
        }
    }

    /// Whether nobody has edited the file, which now has the text `saved`.
    pub(crate) fn is_based_on(&self, saved: &str) -> bool {
        blake3::hash(saved.as_bytes()) == self.base
    }

    pub(crate) fn expire_in(&mut self, time: Duration) {
        self.deadline_ms = from_now(time);
    }

    /// The time of the rollback, if only an operator can prevent it.
    pub(crate) fn confirm_by_ms(&self) -> Option<u64> {
        self.confirm_within.map(|_| self.deadline_ms)
    }

    pub(crate) fn time_left(&self) -> Duration {
        Duration::from_millis(self.deadline_ms.saturating_sub(runtime::since_boot_ms()))
    }

    /// Records the trial. `next_start` is its text, if it needs a restart of the node.
    pub(crate) fn begin(&self, data: &Path, next_start: Option<&String>) -> io::Result<()> {
        let directory = File::open(data)?;
        files::replace(directory.as_fd(), UNSAVED, b"")?;
        if let Some(text) = next_start {
            let time = self.confirm_within.map(|time| time.as_millis().to_string());
            let content = format!(
                "{} {}\n{text}",
                blake3::Hash::from(self.base),
                time.unwrap_or_default()
            );
            files::replace(directory.as_fd(), NEXT_START, content.as_bytes())?;
        }
        Ok(())
    }

    /// Reads the trial for this start with its text, and removes its file for good, so that a
    /// configuration that crashes the node is tried only once.
    pub(crate) fn take(data: &Path) -> Option<(Self, String)> {
        let found = read(data);
        fs::remove_file(data.join(NEXT_START)).ok()?;
        File::open(data).and_then(|data| data.sync_all()).ok()?;
        found
    }
}

/// The text of the trial for the next start.
pub(crate) fn peek(data: &Path) -> Option<String> {
    read(data).map(|(_, text)| text)
}

/// Whether the last trial was rolled back. Valid only while no trial runs.
pub(crate) fn has_failed(data: &Path) -> bool {
    data.join(UNSAVED).exists()
}

/// Records that the running configuration is saved.
pub(crate) fn forget(data: &Path) {
    if fs::remove_file(data.join(UNSAVED)).is_ok() {
        let _ = File::open(data).and_then(|data| data.sync_all());
    }
}

fn from_now(time: Duration) -> u64 {
    runtime::since_boot_ms().saturating_add(time.as_millis() as u64)
}

fn read(data: &Path) -> Option<(Trial, String)> {
    let content = fs::read_to_string(data.join(NEXT_START)).ok()?;
    let (head, text) = content.split_once('\n')?;
    let (base, time) = head.split_once(' ')?;
    let time = (!time.is_empty()).then(|| time.parse().map(Duration::from_millis));
    let trial = Trial {
        base: base.parse::<blake3::Hash>().ok()?.into(),
        confirm_within: time.transpose().ok()?,
        deadline_ms: from_now(READY_TIMEOUT),
    };
    Some((trial, text.into()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
    use super::*;

    #[test]
    fn trial_reaches_only_the_next_start() {
        let data = tempfile::tempdir().unwrap();
        for time in [None, Some(Duration::from_secs(7))] {
            let text = "a\nb".to_owned();
            Trial::new("old", time)
                .begin(data.path(), Some(&text))
                .unwrap();
            let (trial, taken) = Trial::take(data.path()).unwrap();
            assert_eq!((trial.confirm_within, taken), (time, text));
            assert!(trial.is_based_on("old") && !trial.is_based_on("edited"));
            assert!(Trial::take(data.path()).is_none() && has_failed(data.path()));
        }
    }
}
