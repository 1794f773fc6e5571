//! A repetitive value as a short text: JSON, compressed with deflate, in base64.
//!
//! The manifests of all guests, and the list of all applications, must each fit into one message.
//! Their entries are nearly equal, so they shrink to about a twentieth.
#![forbid(unsafe_code)]

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use flate2::Compression;
use flate2::bufread::{DeflateDecoder, DeflateEncoder};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::io::{self, Read};

/// The largest value, as JSON.
pub const UNPACKED_BYTES_MAX: usize = 4 << 20;

/// Packs a value. Equal values give equal texts.
pub fn pack(value: &impl Serialize) -> String {
    compress(&serde_json::to_vec(value).unwrap_or_default())
}

/// Reverses [`pack`]. An empty text stands for the default value.
///
/// # Errors
/// The text is invalid, or the value exceeds [`UNPACKED_BYTES_MAX`].
pub fn unpack<T: DeserializeOwned + Default>(text: &str) -> serde_json::Result<T> {
    match text {
        "" => Ok(T::default()),
        _ => serde_json::from_slice(&decompress(text).map_err(serde_json::Error::io)?),
    }
}

fn compress(json: &[u8]) -> String {
    let mut bytes = Vec::new();
    // Reading from memory cannot fail.
    let _ = DeflateEncoder::new(json, Compression::default()).read_to_end(&mut bytes);
    STANDARD.encode(bytes)
}

fn decompress(text: &str) -> io::Result<Vec<u8>> {
    let (bytes, mut json) = (STANDARD.decode(text).map_err(io::Error::other)?, Vec::new());
    let mut limited = DeflateDecoder::new(&bytes[..]).take(UNPACKED_BYTES_MAX as u64);
    limited.read_to_end(&mut json).map(|_| json)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_round_trips_up_to_the_limit() {
        let largest = "x".repeat(UNPACKED_BYTES_MAX - 2);
        assert!(unpack::<String>(&pack(&largest)).unwrap() == largest);
        assert!(unpack::<String>(&pack(&(largest + "x"))).is_err());
    }
}
