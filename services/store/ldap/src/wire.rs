//! Decodes requests, and encodes responses.

use bytes::BytesMut;
use ldap3_proto::proto::LdapResult;
use ldap3_proto::{LdapCodec, LdapMsg, LdapResultCode};
use std::io;
use tokio_util::codec::{Decoder, Encoder};

const REQUEST_BYTES_MAX: usize = 32 * 1024;
/// Of the BER encoding. It also bounds the recursion over filters.
const DEPTH_MAX: usize = 32;

/// Takes the first request from `input`; `None` if it is incomplete.
pub(crate) fn decode(input: &mut BytesMut) -> io::Result<Option<LdapMsg>> {
    match LdapCodec::new(Some(REQUEST_BYTES_MAX), Some(DEPTH_MAX)).decode(input)? {
        None if input.len() >= REQUEST_BYTES_MAX => Err(io::ErrorKind::InvalidData.into()),
        Some(request) if request.msgid <= 0 => Err(io::ErrorKind::InvalidData.into()),
        request => Ok(request),
    }
}

pub(crate) fn encode(message: LdapMsg, output: &mut BytesMut) {
    let encoded = LdapCodec::default().encode(message, output);
    assert!(encoded.is_ok(), "a write to memory cannot fail");
}

pub(crate) fn result(code: LdapResultCode, message: &str) -> LdapResult {
    LdapResult {
        code,
        matcheddn: String::new(),
        message: message.into(),
        referral: Vec::new(),
    }
}

pub(crate) fn success() -> LdapResult {
    result(LdapResultCode::Success, "")
}
