//! The job `luks-header`: reads or changes the header of one volume.

use super::token::Token;
use super::{Header, VolumeKey};
use crate::Cause;
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io;
use std::path::PathBuf;

/// The text of the job's manifest.
pub const MANIFEST: &str = include_str!("../../manifests/luks-header.toml");

/// Its result is the next `state`, and the answer.
#[derive(Serialize, Deserialize)]
pub(super) struct Task {
    pub(super) device: PathBuf,
    /// The [`Header`] of the previous job, or nothing. After a failed write, reading the disk again
    /// would not show which copy is torn.
    pub(super) state: Vec<u8>,
    pub(super) action: Action,
}

/// The methods of [`super::Volume`].
#[derive(Serialize, Deserialize)]
pub(super) enum Action {
    Read,
    Unlock {
        passphrase: Vec<u8>,
    },
    FindKey(Vec<VolumeKey>),
    Create {
        label: String,
        key: VolumeKey,
        passphrase: Vec<u8>,
    },
    ReplacePassphrase {
        key: VolumeKey,
        passphrase: Vec<u8>,
    },
    Store(Token),
}

/// An action leaves the fields empty that it does not ask for.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Answer {
    pub(super) label: String,
    pub(super) token: Token,
    pub(super) key: Option<VolumeKey>,
}

impl jobs::Task for Task {
    const MANIFEST: &'static str = MANIFEST;
    type Output = (Vec<u8>, Result<Answer, Cause>);
}

/// The entry point of the job.
pub fn run(given: runtime::Given) -> Result<(), jobs::Error> {
    let open = |task: &Task| {
        use Action::{FindKey, Read, Unlock};
        let writes = !matches!(task.action, Read | Unlock { .. } | FindKey(_));
        File::options().read(true).write(writes).open(&task.device)
    };
    jobs::serve_opened(given, open, Task::perform)
}

impl Task {
    pub(super) fn perform(self, file: io::Result<File>) -> (Vec<u8>, Result<Answer, Cause>) {
        let mut header = serde_json::from_slice(&self.state).unwrap_or(None);
        let answer = file.and_then(|file| self.action.apply(&file, &mut header));
        let state = serde_json::to_vec(&header).unwrap_or_default();
        (state, answer.map_err(Cause::from))
    }
}

impl Action {
    fn apply(self, file: &File, state: &mut Option<Header>) -> io::Result<Answer> {
        let header = match (&self, state.take()) {
            (Self::Create { label, key, .. }, _) => Header::new(label, key)?,
            (_, Some(header)) => header,
            (_, None) => Header::read(file)?,
        };
        let (header, mut answer) = (state.insert(header), Answer::default());
        match self {
            Self::Read => (answer.label, answer.token) = (header.label.clone(), Token::of(header)),
            Self::Unlock { passphrase } => answer.key = header.unlock(file, &passphrase)?,
            Self::FindKey(keys) => answer.key = keys.into_iter().find(|key| header.accepts(key)),
            Self::Create {
                key, passphrase, ..
            } => header.create(file, &key, &passphrase)?,
            Self::ReplacePassphrase { key, passphrase } => {
                // After an error, the next write of the token must not commit the new passphrase.
                let mut changed = header.clone();
                changed.replace_passphrase(file, &key, &passphrase)?;
                *header = changed;
            }
            Self::Store(token) => {
                token.put_into(header)?;
                header.write(file)?;
            }
        }
        Ok(answer)
    }
}
