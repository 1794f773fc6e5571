//! The `config` commands, as the `console` service passes them to `init`, which owns `node.toml`.

use serde::{Deserialize, Serialize};

/// A `config` command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConfigCall {
    /// The configuration without its secrets.
    Show,
    /// Validates a change, and applies it.
    Change {
        /// The change.
        edit: Edit,
        /// Only reports what would happen.
        is_dry_run: bool,
        /// The change rolls back unless it is confirmed within this time. `None`: only if it could
        /// lock the operator out.
        confirm_within_ms: Option<u64>,
    },
    /// Saves the unconfirmed change.
    Confirm,
    /// Discards the unconfirmed change.
    RollBack,
}

/// A change of `node.toml`. It can contain secrets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Edit {
    /// Each is `KEY=VALUE`, `KEY+=ITEM` or `KEY-=ITEM`.
    Set(Vec<String>),
    /// Removes these keys or sections.
    Unset(Vec<String>),
    /// The new text of the file.
    Replace(String),
    /// The file as it is, after the owner has edited it.
    Reread,
}

/// The result of a [`ConfigCall`]. It contains no secret values.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigReport {
    /// The path of the file.
    pub file: String,
    /// For [`ConfigCall::Show`]: the configuration.
    pub text: String,
    /// One line for each setting that changes.
    pub changes: Vec<String>,
    /// The effect on the node's processes.
    pub restarts: Restarts,
    /// The time left for [`ConfigCall::Confirm`]; `None` if no confirmation is needed.
    pub confirm_within_ms: Option<u64>,
    /// Further messages for the operator.
    pub notes: Vec<String>,
}

/// The processes that a change affects.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restarts {
    /// The whole node restarts. The lists are empty then.
    pub whole_node: bool,
    /// The processes that restart.
    pub restarted: Vec<String>,
    /// The services that the change enables.
    pub started: Vec<String>,
    /// The services that the change disables.
    pub stopped: Vec<String>,
}
