//! Decodes requests, and encodes responses.

use bytes::BytesMut;
use ldap3_proto::proto::{LdapOp, LdapResult};
use ldap3_proto::{LdapCodec, LdapMsg, LdapResultCode};
use std::io;
use tokio_util::codec::{Decoder, Encoder};

const REQUEST_BYTES_MAX: usize = 32 * 1024;
/// Of the BER encoding. It also bounds the recursion over filters.
const DEPTH_MAX: usize = 32;

/// Takes the first request from `input`; `None` if it is incomplete.
pub(crate) fn decode(input: &mut BytesMut) -> io::Result<Option<LdapMsg>> {
    let bytes = input.clone();
    match LdapCodec::new(Some(REQUEST_BYTES_MAX), Some(DEPTH_MAX)).decode(input)? {
        None if input.len() >= REQUEST_BYTES_MAX => Err(io::ErrorKind::InvalidData.into()),
        Some(request) if request.msgid <= 0 => Err(io::ErrorKind::InvalidData.into()),
        None => Ok(None),
        Some(mut request) => {
            if let LdapOp::SearchRequest(query) = &mut request.op {
                query.attrs = requested_attributes(&bytes).ok_or(io::ErrorKind::InvalidData)?;
            }
            Ok(Some(request))
        }
    }
}

/// The last field of a search. ldap3_proto discards it unless it has the feature `strict`.
fn requested_attributes(request: &[u8]) -> Option<Vec<String>> {
    let search = elements(elements(request).next()?).nth(1)?;
    let names = elements(elements(search).nth(7)?);
    names
        .map(|name| String::from_utf8(name.to_vec()).ok())
        .collect()
}

/// The contents of consecutive BER elements.
fn elements(mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (&[_tag, first], mut rest) = bytes.split_first_chunk::<2>()?;
        let mut length = usize::from(first);
        if let Some(count) = length.checked_sub(0x80) {
            let digits = rest.split_off(..count)?.iter();
            length = digits.fold(0_usize, |sum, byte| (sum << 8) | usize::from(*byte));
        }
        let (content, rest) = rest.split_at_checked(length)?;
        bytes = rest;
        Some(content)
    })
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
