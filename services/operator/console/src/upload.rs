//! Passes the pieces of a file on to `apps`. It verifies the file by its BLAKE3 hash, which
//! browsers cannot compute, so this module verifies a SHA-256 in its place.

use crate::console::{Console, Supervisor};
use crate::report::CommandError;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use protocol::inspect::InspectCall;
use sha2::{Digest, Sha256};
use std::cell::RefCell;

/// The hashes of the pieces so far.
pub(crate) type Hashes = RefCell<Option<Box<(blake3::Hasher, Sha256)>>>;

/// The hash of a whole file, as its sender has computed it.
#[derive(Clone, Copy)]
pub(crate) enum FileHash {
    Blake3([u8; 32]),
    Sha256([u8; 32]),
}

impl FileHash {
    pub(crate) fn parse(word: &str) -> Result<Self, &'static str> {
        let parsed = match word.strip_prefix("sha256:") {
            Some(digits) => hex::decode(digits)
                .unwrap_or_default()
                .try_into()
                .map(Self::Sha256),
            None => BASE64_STANDARD
                .decode(word)
                .unwrap_or_default()
                .try_into()
                .map(Self::Blake3),
        };
        parsed.or(Err("expected 32 bytes in base64, or sha256:HEX"))
    }

    /// The hash with which the node completes the upload.
    pub(crate) fn for_init(self, console: &Console) -> Result<[u8; 32], CommandError> {
        match (self, console.upload.take().map(|hashes| *hashes)) {
            (Self::Blake3(hash), _) => Ok(hash),
            (Self::Sha256(hash), Some((blake3, sha256))) => {
                match <[u8; 32]>::from(sha256.finalize()) == hash {
                    true => Ok(blake3.finalize().into()),
                    false => Err(corrupted()),
                }
            }
            (Self::Sha256(_), None) => Err(corrupted()),
        }
    }
}

fn corrupted() -> CommandError {
    CommandError::Failed("the file is empty or was corrupted in transit; try again".into())
}

/// Sends one piece. Offset 0 starts a new file.
pub(crate) async fn send_piece(
    console: &Console,
    offset: u64,
    bytes: Vec<u8>,
) -> Result<(), CommandError> {
    if offset == 0 {
        console.upload.replace(Some(Box::default()));
    }
    if let Some((blake3, sha256)) = console.upload.borrow_mut().as_deref_mut()
        && blake3.count() == offset
    {
        blake3.update(&bytes);
        sha256.update(&bytes);
    }
    let call = InspectCall::ReceiveSystem { offset, bytes };
    console.call_once(Supervisor::Init, call).await.map(drop)
}
