//! The token in the header of the data partition: what a locked node needs, in the clear.

use super::Header;
use crate::tpm::SealedKey;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use protocol::encryption::Challenge;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;

/// The type of the token.
const KIND: &str = "trousseau-unlock";
/// The files of the data directory that a locked node needs: its key, its name, the members, its
/// ssh host key, and the nonce of its port mappings.
pub const CLEAR_FILES: [&str; 5] = ["seed", "node", "roster", "ssh/host_key", NONCE];
/// The file with that nonce.
pub const NONCE: &str = "portmap.nonce.record";
/// The size of the largest of them, the roster.
pub const FILE_BYTES_MAX: i32 = 128 << 10;

/// The content of the token.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Token {
    /// The members that can unlock the partition.
    pub helpers: Vec<Helper>,
    /// The [`CLEAR_FILES`] that exist, by name.
    pub files: BTreeMap<String, Vec<u8>>,
    /// The volume key, if it is sealed to the TPM.
    pub tpm: Option<SealedKey>,
}

/// The volume key, wrapped for one member.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct Helper {
    /// The member's name.
    pub name: String,
    /// The request for its share.
    pub challenge: Challenge,
    /// The key, XORed with a pad from that share.
    pub wrapped_key: Vec<u8>,
}

/// The JSON on the disk.
#[derive(Default, Serialize, Deserialize)]
struct Stored {
    helpers: Vec<Helper>,
    /// By name, in LZ4 and Base64.
    files: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    tpm: Option<SealedKey>,
}

impl Token {
    /// An invalid token counts as empty, so that the recovery key still works.
    pub(super) fn of(header: &Header) -> Self {
        let stored = header.token(KIND).map(Stored::deserialize);
        let stored = stored.and_then(Result::ok).unwrap_or_default();
        let unpack = |name: &str| {
            let packed = BASE64_STANDARD.decode(stored.files.get(name)?).ok()?;
            let bytes = lz4::block::decompress(&packed, Some(FILE_BYTES_MAX)).ok()?;
            Some((name.to_owned(), bytes))
        };
        Self {
            files: CLEAR_FILES.into_iter().filter_map(unpack).collect(),
            helpers: stored.helpers,
            tpm: stored.tpm,
        }
    }

    /// Replaces the token of `header`, in memory.
    pub(super) fn put_into(self, header: &mut Header) -> io::Result<()> {
        let mut stored = Stored {
            helpers: self.helpers,
            files: BTreeMap::new(),
            tpm: self.tpm,
        };
        for (name, bytes) in self.files {
            let packed = lz4::block::compress(&bytes, None, false)?;
            stored.files.insert(name, BASE64_STANDARD.encode(packed));
        }
        header.set_token(KIND, serde_json::to_value(stored)?)
    }
}
