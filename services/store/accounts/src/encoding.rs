//! Bytes in the JSON of WebAuthn and of JSON Web Tokens.

pub(crate) use members::base64url::encode;
use ring::digest::{SHA256, digest};
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Bytes that are a base64url string in JSON.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Bytes(pub(crate) Vec<u8>);

impl Serialize for Bytes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&encode(&self.0))
    }
}

impl<'de> Deserialize<'de> for Bytes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes = decode(&String::deserialize(deserializer)?);
        let invalid = || Error::custom("expected base64url");
        bytes.map(Self).ok_or_else(invalid)
    }
}

/// Accepts padding, which some providers add to their keys.
pub(crate) fn decode(text: &str) -> Option<Vec<u8>> {
    members::base64url::decode(text.trim_end_matches('='))
}

pub(crate) fn sha256(bytes: impl AsRef<[u8]>) -> Vec<u8> {
    digest(&SHA256, bytes.as_ref()).as_ref().to_vec()
}
