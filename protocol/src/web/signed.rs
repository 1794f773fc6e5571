//! Commands that an access key has signed. `pages` passes them on and the `console` service
//! verifies them, so `pages` needs no privileges of its own.
//!
//! Without arguments, `signed` returns a challenge. `signed SIGNATURE ADDRESS [CONSOLE S3]` takes a
//! [`SignedCommand`] in JSON as its input. CONSOLE and S3 are the origins that the client uses. The signature is the hex-encoded HMAC-SHA256 of this
//! input, keyed with [`KEY_PREFIX`] followed by the secret key. The answer is a [`SignedAnswer`] in
//! JSON.

use serde::{Deserialize, Serialize};

/// Separates these signatures from S3 signatures.
pub const KEY_PREFIX: &str = "trousseau-console:";

/// The signed payload.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SignedCommand {
    /// The access key.
    pub access_key: String,
    /// The challenge issued by the `console` service. It is valid for one or two minutes, and for
    /// this process only.
    pub challenge: String,
    /// Makes the payload unique, because a signature is accepted only once.
    pub nonce: String,
    /// The arguments, as typed after `trousseau`.
    pub words: Vec<String>,
    /// The content of the file that the command names.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub input: Option<String>,
}

/// The answer to a signed command. In JSON, an error is in English, and the field `coded` beside it
/// has its [codes](crate::message::Message::coded).
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SignedAnswer<T, E = String> {
    /// What the command prints with `--json`.
    Done(T),
    /// The command has failed, for this reason.
    Failed(E),
    /// The signature is wrong or was already used, or its key lacks permission.
    Denied(E),
    /// The command must be signed again, with this challenge.
    Challenge(String),
}
