//! A configuration that runs but is not saved yet, and its two files in the data directory.

use crate::files;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsFd;
use std::path::Path;
use std::time::{Duration, Instant};

/// Passes a trial to the next start of the node: the line `HASH [MILLISECONDS]`, then the text.
const NEXT_START: &str = "config.trial";
/// An empty file that exists from the beginning of a trial until a change is saved.
const UNSAVED: &str = "config.unsaved";

/// The time within which a node must become ready with a new configuration.
const READY_TIMEOUT: Duration = Duration::from_secs(180);

pub(super) struct Trial {
    /// The hash of the file when the trial began.
    base: blake3::Hash,
    /// `None`: the trial succeeds when the node is ready.
    pub(super) confirm_within: Option<Duration>,
    /// The time of the rollback.
    pub(super) deadline: Instant,
}

impl Trial {
    /// `saved` is the text of the file.
    pub(super) fn new(saved: &str, confirm_within: Option<Duration>) -> Self {
        Self {
            base: blake3::hash(saved.as_bytes()),
            confirm_within,
            deadline: Instant::now() + confirm_within.unwrap_or(READY_TIMEOUT),
        }
    }

    /// Whether nobody has edited the file, which now has the text `saved`.
    pub(super) fn is_based_on(&self, saved: &str) -> bool {
        self.base == blake3::hash(saved.as_bytes())
    }

    /// Records the trial. `next_start` is its text, if it needs a restart of the node.
    pub(super) fn begin(&self, data: &Path, next_start: Option<&String>) -> io::Result<()> {
        let directory = File::open(data)?;
        files::replace(directory.as_fd(), UNSAVED, b"")?;
        if let Some(text) = next_start {
            let time = self.confirm_within.map(|time| time.as_millis().to_string());
            let content = format!("{} {}\n{text}", self.base, time.unwrap_or_default());
            files::replace(directory.as_fd(), NEXT_START, content.as_bytes())?;
        }
        Ok(())
    }

    /// Reads the trial for this start with its text, and removes its file for good, so that a
    /// configuration that crashes the node is tried only once.
    pub(super) fn take(data: &Path) -> Option<(Self, String)> {
        let found = read(data);
        fs::remove_file(data.join(NEXT_START)).ok()?;
        File::open(data).and_then(|data| data.sync_all()).ok()?;
        found
    }
}

/// The text of the trial for the next start.
pub(super) fn peek(data: &Path) -> Option<String> {
    read(data).map(|(_, text)| text)
}

/// Whether the last trial was rolled back. Valid only while no trial runs.
pub(super) fn has_failed(data: &Path) -> bool {
    data.join(UNSAVED).exists()
}

/// Records that the running configuration is saved.
pub(super) fn forget(data: &Path) {
    if fs::remove_file(data.join(UNSAVED)).is_ok() {
        let _ = File::open(data).and_then(|data| data.sync_all());
    }
}

fn read(data: &Path) -> Option<(Trial, String)> {
    let content = fs::read_to_string(data.join(NEXT_START)).ok()?;
    let (head, text) = content.split_once('\n')?;
    let (base, time) = head.split_once(' ')?;
    let time = (!time.is_empty()).then(|| time.parse().map(Duration::from_millis));
    let trial = Trial {
        base: base.parse().ok()?,
        confirm_within: time.transpose().ok()?,
        deadline: Instant::now() + READY_TIMEOUT,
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
