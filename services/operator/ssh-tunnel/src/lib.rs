//! What the command line of another computer exchanges with a node, in one ssh session.
//!
//! debug-ssh passes each [`Frame::Command`] to the `console` service. Everything that needs more than
//! a command uses a [`Stream`] of the *tunnel*, which ends in an `installer` job. See
//! docs/internals/contexts.md. The two ends can be of different releases, so all headers are JSON.
#![forbid(unsafe_code)]

mod streams;

pub use streams::{Stream, Tunnel};

use protocol::inspect::{OperatorCommand, Outcome};
use protocol::roles::Role;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::io::{self, ErrorKind, Read};

/// The ssh command that starts a session.
pub const SESSION_COMMAND: &str = "context-session-1";
/// The longest [`Frame`]. JSON needs up to six bytes for each byte of a message.
pub const FRAME_BYTES_MAX: usize = 6 * protocol::wire::MESSAGE_BYTES_MAX;

/// A message between the command line and debug-ssh.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Frame {
    /// The node's first frame: its `console` service responds.
    Ready(Greeting),
    /// A command, with a number that no other running one has; see [`commands_max`]. The node
    /// replaces its role with that of the key.
    Command(usize, OperatorCommand),
    /// A part of the response to the command with this number.
    Outcome(usize, Outcome),
    /// The payload is a packet of the [`Tunnel`]. The first one starts the job.
    Tunnel,
    /// The node's last frame, with the reason.
    Ended(String),
}

/// The result of a login.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Greeting {
    /// The node's name.
    pub node: String,
    /// The role of the client's key.
    pub role: Role,
}

/// The first message of a [`Stream`]: its purpose.
#[derive(Debug, Serialize, Deserialize)]
pub enum Target {
    /// The connections that the `backup` service provides.
    Backup,
    /// A connection to the node's S3 endpoint.
    S3,
    /// A command of `apps`, with the client's files.
    Command,
    /// A request to the init of an application, with standard streams.
    Application,
    /// The definition of the application with this name.
    Definition(String),
    /// The definitions of all applications.
    Definitions,
    /// The manifests of all guests.
    Manifests,
    /// The lock of `bucket import`, for as long as the stream is open.
    ImportLock,
    /// Replaces the addresses that `importer` may connect to.
    OldStores(std::collections::BTreeSet<String>),
}

/// How many commands a session may run at a time. Each takes memory in debug-ssh, and only `apply`
/// needs several.
pub fn commands_max(role: Role) -> usize {
    match role {
        Role::Inspect => 1,
        Role::Admin => 16,
    }
}

/// A header in one line, followed by a payload.
fn pack(header: &impl Serialize, payload: &[u8]) -> io::Result<Vec<u8>> {
    Ok([&serde_json::to_vec(header)?, &b"\n"[..], payload].concat())
}

/// Splits the content of a frame into its header and its payload.
pub fn unpack<H: DeserializeOwned>(bytes: &[u8]) -> io::Result<(H, &[u8])> {
    let mut parts = bytes.splitn(2, |byte| *byte == b'\n');
    let header = serde_json::from_slice(parts.next().unwrap_or_default())?;
    Ok((header, parts.next().ok_or(ErrorKind::InvalidData)?))
}

/// A header and a payload after their length, as in [`protocol::stream`].
pub fn encode(header: &impl Serialize, payload: &[u8]) -> io::Result<Vec<u8>> {
    let content = pack(header, payload)?;
    let length = u32::try_from(content.len()).map_err(io::Error::other)?;
    Ok([&length.to_le_bytes()[..], &content].concat())
}

/// Reads what [`encode`] has produced, and nothing after it.
pub fn read<H: DeserializeOwned>(
    mut from: impl Read,
    bytes_max: usize,
) -> io::Result<(H, Vec<u8>)> {
    let mut length = [0; 4];
    from.read_exact(&mut length)?;
    let length = u32::from_le_bytes(length) as usize;
    if length > bytes_max {
        return Err(io::Error::new(
            ErrorKind::InvalidData,
            "a message is too long",
        ));
    }
    let mut content = vec![0; length];
    from.read_exact(&mut content)?;
    unpack(&content).map(|(header, payload)| (header, payload.into()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn only_a_complete_frame_is_read(text in "(?s).*", payload: Vec<u8>, cut: usize) {
            let frame = Frame::Ended(text);
            let bytes = encode(&frame, &payload).unwrap();
            prop_assert!(read::<Frame>(&bytes[..cut % bytes.len()], FRAME_BYTES_MAX).is_err());
            prop_assert!(read::<Frame>(&bytes[..], payload.len()).is_err());
            prop_assert!(read::<Frame>(&payload[..], FRAME_BYTES_MAX).is_err());
            prop_assert_eq!(read(&bytes[..], FRAME_BYTES_MAX).unwrap(), (frame, payload));
        }
    }
}
