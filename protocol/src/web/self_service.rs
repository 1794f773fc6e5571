//! The conversation with `self-service`, which runs the [signed commands](crate::signed) that the
//! caller's role does not include.
//!
//! A connection carries one command. Between its two steps, `console` writes the audit log.

use crate::message::Message;
use crate::wire::Conversation;
use serde::{Deserialize, Serialize};

/// The name of the service.
pub const SERVICE: &str = "_self-service";

/// The commands of users, and of keys without a role.
pub enum UserCommands {}

impl Conversation for UserCommands {
    type Call = UserCall;
    type Answer = UserAnswer;
    const NAME: &'static str = "user-commands";
    const NUMBER: u8 = 113;
    const VERSION: u8 = 1;
}

/// A call from `console`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum UserCall {
    /// Parses and authorizes a command → [`UserAnswer::Allowed`] or [`UserAnswer::Denied`]. It
    /// changes nothing, and is safe to repeat.
    Prepare(UserCommand),
    /// Runs the command that this connection has prepared, once → [`UserAnswer::Output`].
    Run,
    /// The next part of its output → [`UserAnswer::Output`].
    ReadOutput,
}

/// A command whose signature `console` has verified.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserCommand {
    /// The session or the key that has signed.
    pub access_key: String,
    /// The arguments, as the caller has sent them.
    pub words: Vec<String>,
    /// The content of the file that the command names.
    pub input: Option<String>,
    /// The origins that the caller uses for the console and for S3.
    pub origins: Option<(String, String)>,
}

/// A response from `self-service`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum UserAnswer {
    /// The caller may run the command.
    Allowed {
        /// Whether it can change something.
        is_audited: bool,
    },
    /// The caller may not run the command.
    Denied,
    /// A part of what the command prints with `--json`.
    Output {
        /// At most [`crate::inspect::TEXT_BYTES_MAX`] bytes.
        text: String,
        /// Whether another part follows.
        more: bool,
    },
    /// The step has failed, with this message for the caller.
    Failed(Message),
}
