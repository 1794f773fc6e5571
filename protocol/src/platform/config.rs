//! The `config` commands, as the `console` service passes them to the service that owns
//! `node.toml`.

use crate::message;
use crate::message::Message;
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

/// What administrators may do in the web console besides managing the store: `console.allow`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Permission {
    /// Install applications, and run commands in them.
    Applications,
    /// Choose the outside servers that the node connects to.
    Destinations,
    /// Everything that an administrator may do over ssh.
    Host,
}

impl Permission {
    /// All permissions.
    pub const ALL: [Self; 3] = [Self::Applications, Self::Destinations, Self::Host];

    /// The name in `node.toml`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Applications => "applications",
            Self::Destinations => "destinations",
            Self::Host => "host",
        }
    }

    /// Whether the list `allowed` includes this permission.
    pub fn is_in(self, allowed: &[Self]) -> bool {
        allowed.contains(&self) || allowed.contains(&Self::Host)
    }

    /// Checks that `allowed` includes this permission, which `subject` needs.
    ///
    /// # Errors
    /// A message that says how to grant it.
    pub fn require(self, allowed: &[Self], subject: &str) -> Result<(), Message> {
        match self.is_in(allowed) {
            true => Ok(()),
            false => Err(self.refusal(subject)),
        }
    }

    /// The message if `subject` needs this permission, and the web console lacks it.
    pub fn refusal(self, subject: &str) -> Message {
        let name = self.as_str();
        message!(
            "console-locked",
            "{subject} is locked in the web console. To unlock it, run this on the node's host or over ssh: `trousseau config set console.allow+={name}`.",
            subject,
            name
        )
    }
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
    /// For [`ConfigCall::Show`]: a JSON object with the value of each key in the file.
    pub settings: String,
    /// The same for the cluster's settings that are in effect on the node.
    pub inherited: String,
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
