//! The settings of the cluster, as `console` carries them between the vault and `config`.
//!
//! Only `config` signs, verifies and decrypts them: see `docs/internals/settings.md`.

use crate::cluster::NodeKey;
use crate::config::{ConfigCall, ConfigReport};
use serde::{Deserialize, Serialize};

/// The vault entry with the [`SignedSettings`]. It is below [`crate::volumes::VAULT_PREFIX`], which
/// every node polls already.
pub const ENTRY: &str = "applications/settings";
/// The prefix of the vault entries in which the nodes report and coordinate their progress.
pub const PROGRESS_PREFIX: &str = "settings/";

/// The value of [`ENTRY`], as JSON. That copy is not signed, and is only for display.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    /// Counts the changes; 0 before the first.
    pub serial: u64,
    /// When an unconfirmed change rolls back, in milliseconds since 1970.
    pub confirm_by_ms: Option<u64>,
}

impl Header {
    /// The time left for the confirmation; `None` if no change waits for one.
    pub fn confirm_within_ms(&self, now_ms: u64) -> Option<u64> {
        self.confirm_by_ms?.checked_sub(now_ms)
    }
}

/// A new content for [`ENTRY`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignedSettings {
    /// Its value.
    pub header: Header,
    /// Its secret.
    pub bytes: Vec<u8>,
}

/// A `config` command with `--cluster`. It refers to the settings of the last [`SyncCall`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterCall {
    /// The command.
    pub call: ConfigCall,
    /// An operator's signature on the resulting ssh keys.
    pub signature: Option<String>,
    /// Whether the limits of the web console apply.
    pub is_from_web: bool,
}

/// The result of a [`ClusterCall`], which changes nothing until the caller stores `proposal`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterReport {
    /// The settings, or the changes and their effect on this node.
    pub report: ConfigReport,
    /// The identifier of the cluster, which an operator's signature covers.
    pub cluster: String,
    /// The new settings.
    pub proposal: Option<SignedSettings>,
}

/// Has a node apply the newest valid settings. Harmless to repeat.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncCall {
    /// The secret of [`ENTRY`]; empty if there is none, and `None` without a quorum.
    pub stored: Option<Vec<u8>>,
    /// The current members, with their names.
    pub members: Vec<(NodeKey, String)>,
    /// The [`NodeProgress::voucher`] of each.
    pub vouchers: Vec<Vec<u8>>,
    /// Whether it is this node's turn to restart.
    pub may_restart: bool,
}

/// The result of a [`SyncCall`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncReport {
    /// The header of the node's copy.
    pub header: Header,
    /// How far the node is.
    pub progress: NodeProgress,
    /// Set if the entry is outdated, or lacks a member's signature or a recipient.
    pub replacement: Option<SignedSettings>,
}

/// What a node has made of the settings. It is stored as JSON.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeProgress {
    /// What the node does next.
    pub stage: Stage,
    /// Why some settings are not in effect.
    pub problems: Vec<String>,
    /// The keys that its `node.toml` or its options override.
    pub overrides: Vec<String>,
    /// The fingerprints of the keys that are administrators only on this node.
    pub local_admins: Vec<String>,
    /// Its signature on the operators' keys that it has accepted, for the nodes that it invites.
    pub voucher: Vec<u8>,
}

/// The stages in which a node applies settings.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    /// It has applied all that it can.
    #[default]
    Done,
    /// It is starting or stopping.
    Busy,
    /// It waits for its turn to restart.
    NeedsRestart,
}
