//! The encoding of rows, log entries and messages: postcard.

use crate::Error;
use fjall::Slice;
use serde::{Serialize, de::DeserializeOwned};

/// Most rows fit into this size, in bytes.
const TYPICAL_ROW_BYTES: usize = 512;

/// Encodes a vote or a shard's bookkeeping value.
pub(crate) fn encode(row: &impl Serialize) -> Result<Slice, Error> {
    encode_to_vec(row).map(Slice::from)
}

/// Like [`encode`], but avoids the copy into a [`Slice`]. Used for log entries.
pub(crate) fn encode_to_vec(row: &impl Serialize) -> Result<Vec<u8>, Error> {
    let mut bytes = Vec::with_capacity(TYPICAL_ROW_BYTES);
    match protocol::wire::append(row, &mut bytes) {
        Ok(()) => Ok(bytes),
        Err(_) => Err(Error::Damaged("a row that does not encode")),
    }
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8], what: &'static str) -> Result<T, Error> {
    postcard::from_bytes_exact(bytes).map_err(|_| Error::Damaged(what))
}

/// Reads and decodes a row of a keyspace.
pub(crate) fn read<T: DeserializeOwned>(
    keyspace: &fjall::Keyspace,
    key: &[u8],
    what: &'static str,
) -> Result<Option<T>, Error> {
    keyspace
        .get(key)?
        .map(|value| decode(&value, what))
        .transpose()
}
