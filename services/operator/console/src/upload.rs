//! Passes the pieces of a file on to `apps`. It verifies the file by its BLAKE3 hash, which
//! browsers cannot compute, so this module verifies a SHA-256 in its place.

use crate::console::{Console, inspect_response};
use crate::report::CommandError;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use protocol::inspect::{Inspect, InspectCall};
use protocol::message;
use runtime::Link;
use sha2::{Digest, Sha256};
use std::rc::{Rc, Weak};
use std::time::Duration;
use tokio::task::JoinSet;

/// The link closes after this time without a piece. A later piece opens another.
const LINK_TIMEOUT: Duration = Duration::from_secs(60);

/// The upload in progress.
#[derive(Default)]
pub(crate) struct Upload {
    blake3: blake3::Hasher,
    sha256: Sha256,
    link: Weak<Link<Inspect>>,
    /// Owns the link until [`LINK_TIMEOUT`], or until it is dropped.
    timer: JoinSet<()>,
}

impl Upload {
    fn keep_open(&mut self, link: Rc<Link<Inspect>>) {
        (self.link, self.timer) = (Rc::downgrade(&link), JoinSet::new());
        self.timer.spawn_local(async move {
            tokio::time::sleep(LINK_TIMEOUT).await;
            drop(link);
        });
    }
}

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
        match (self, console.upload.take()) {
            (Self::Blake3(hash), _) => Ok(hash),
            (Self::Sha256(hash), Some(upload)) if upload.sha256.clone().finalize()[..] == hash => {
                Ok(upload.blake3.finalize().into())
            }
            (Self::Sha256(_), _) => Err(CommandError::Coded(message!(
                "upload-corrupted",
                "the file is empty or was corrupted in transit; try again"
            ))),
        }
    }
}

/// Sends one piece. Offset 0 starts a new file, and an empty piece cancels it.
pub(crate) async fn send_piece(
    console: &Console,
    offset: u64,
    bytes: Vec<u8>,
) -> Result<(), CommandError> {
    if offset == 0 {
        console.upload.replace(Some(Box::default()));
    }
    let is_next = |upload: &mut Box<Upload>| upload.blake3.count() == offset;
    let upload = console.upload.borrow_mut().take_if(is_next);
    let mut upload = upload.filter(|_| !bytes.is_empty());
    let link = upload.as_mut().and_then(|upload| {
        upload.blake3.update(&bytes);
        upload.sha256.update(&bytes);
        upload.link.upgrade()
    });
    let call = InspectCall::ReceiveSystem { offset, bytes };
    let link = link.unwrap_or_else(|| console.system_service(&call).into());
    if let Some(mut upload) = upload {
        upload.keep_open(link.clone());
        console.upload.replace(Some(upload));
    }
    inspect_response(call.scope(), link.call(&call).await).map(drop)
}
