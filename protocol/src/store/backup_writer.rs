//! The conversation in which `console` asks `backup-writer` for a scheduled backup, or about the
//! backups in its target.

use crate::message::Message;
use crate::wire::Conversation;
use serde::{Deserialize, Serialize};

/// The name of the service.
pub const SERVICE: &str = "backup-writer";
/// The longest message in an answer, in bytes.
pub const MESSAGE_BYTES_MAX: usize = 1_000;

/// Marker of this conversation. The answer comes when the backup has ended, and closing the
/// connection interrupts it. A repeated call reuses the data that the interrupted one has written.
pub enum BackupWriter {}

impl Conversation for BackupWriter {
    type Call = BackupCall;
    /// The error says why the call has failed.
    type Answer = Result<BackupAnswer, String>;
    const NAME: &'static str = "write-backup";
    const NUMBER: u8 = 57;
    const VERSION: u8 = 1;
}

/// A call to `backup-writer`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupCall {
    /// → [`BackupAnswer::Written`].
    Write(WriteBackup),
    /// The backups in the target → [`BackupAnswer::Listed`].
    List,
    /// Restores the missing objects of one bucket, without access keys →
    /// [`BackupAnswer::Restored`]. Harmless to repeat.
    Restore {
        /// The bucket's name in the backup.
        bucket: String,
        /// A prefix of the backup's name; `None`: the newest.
        backup: Option<String>,
        /// The bucket to restore into; `None`: the same name.
        destination: Option<String>,
    },
    /// Copies an application into the store for `app restore` → [`BackupAnswer::Restored`].
    /// Harmless to repeat.
    Stage(StageApplication),
}

/// Selects the backup of an application.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StageApplication {
    /// The application.
    pub name: String,
    /// A prefix of the backup's name; `None`: the newest that has the application.
    pub backup: Option<String>,
    /// Ignore a replicated volume of this name.
    pub is_local: bool,
    /// Accept a volume that has lost chunks.
    pub accepts_damage: bool,
}

/// The answer to a [`BackupCall`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupAnswer {
    /// See [`WrittenBackup`].
    Written(WrittenBackup),
    /// The newest backups that fit in a message, oldest first, in the JSON form of `backup list`.
    Listed(String),
    /// The first lines of the report.
    Restored(Vec<String>),
    /// The target is reachable, but unfit for the call.
    Refused(Message),
    /// Another node or command has the target's write lock.
    Locked,
}

/// Backs up the whole store to the target in `[backup]`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriteBackup {
    /// The target to which the other fields refer. The call fails if another one is configured.
    pub target: String,
    /// Where the target was at the last backup; `None` before the first.
    pub previous: Option<TargetLocation>,
    /// The operator accepts a target without its earlier backups, with those of another cluster, or
    /// on the node's own disk.
    pub is_new: bool,
}

/// Where a target is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TargetLocation {
    /// On a file system that holds the node's data or its operating system.
    Local,
    /// On another file system, or in another store.
    External,
}

/// A backup that was created.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WrittenBackup {
    /// Its name.
    pub name: String,
    /// A sentence with its name and size.
    pub summary: String,
    /// Whether it has all objects, and the cleanup has succeeded.
    pub is_success: bool,
    /// What needs the operator's attention: unreadable objects, or damage in the target.
    pub problem: Option<String>,
    /// Where it is.
    pub location: TargetLocation,
}
