//! The bytes of a message: a header of two bytes (conversation and version), then the message in
//! postcard.
//!
//! The receiver checks the header first, so it never decodes a message of another conversation or
//! version.

use serde::{Serialize, de::DeserializeOwned};
use std::fmt;

/// The largest message, header included, in bytes. The kernel truncates longer packets, and the
/// receiver then closes the connection.
pub const MESSAGE_BYTES_MAX: usize = 128 * 1024;

/// The initial buffer for encoding, in bytes. Most messages fit.
const INITIAL_BYTES: usize = 512;

/// A conversation: the messages that travel on a connection, and their version.
///
/// Each module implements it for a marker type. Every message starts with [`Self::NUMBER`] and
/// [`Self::VERSION`].
pub trait Conversation: Sized + 'static {
    /// The messages of the client.
    type Call: Serialize + DeserializeOwned + fmt::Debug;
    /// The messages of the server.
    type Answer: Serialize + DeserializeOwned + fmt::Debug;
    /// The name in manifests.
    const NAME: &'static str;
    /// The first byte of each message; unique in this crate.
    const NUMBER: u8;
    /// The second byte. Incremented whenever the messages change.
    const VERSION: u8;
    /// The largest message, header included, in bytes. Only conversations between nodes may exceed
    /// a packet, because they run over a byte stream ([`crate::stream`]).
    const BYTES_MAX: usize = MESSAGE_BYTES_MAX;
    /// Whether a packet may be a *batch*: several messages in a row, each with its header. A server
    /// sends batches only to a client that has sent one.
    const BATCHES: bool = false;
    /// The scopes of this conversation. A manifest can grant one scope, which covers a part of the
    /// calls, or [`Self::NAME`], which covers all of them.
    const SCOPES: &'static [&'static str] = &[];
    /// Whether `call` is in `scope`, one of [`Self::SCOPES`].
    fn is_in_scope(_scope: &str, _call: &Self::Call) -> bool {
        false
    }
    /// The value by which statistics group calls. The label is the first word of its `Debug`
    /// output, which for an enum is the variant name.
    fn kind(call: &Self::Call) -> &dyn fmt::Debug {
        call
    }
    /// [`encode`] for a call. A large conversation with many clients overrides this function and
    /// the next, so that their code is compiled once, here, and not in each client.
    fn encode_call(call: &Numbered<&Self::Call>) -> Result<Vec<u8>, DecodeError> {
        encode::<Self>(call)
    }
    /// [`take`] for an answer.
    fn take_answer(bytes: &[u8]) -> Result<(Numbered<Self::Answer>, &[u8]), DecodeError> {
        take::<Self, _>(bytes)
    }
}

/// A call or an answer with the number that links the two. Answers may arrive in any order.
#[derive(Debug, serde::Serialize, serde::Deserialize)]
pub struct Numbered<T> {
    /// Chosen by the caller. Unique among its unanswered calls on this connection.
    pub id: u32,
    /// The call, or the answer to the call with the same number.
    pub body: T,
}

/// Why bytes are not a valid message. The receiver closes the connection: the peer is broken or
/// runs a different version.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// Shorter than the header.
    #[error("message shorter than its header")]
    Short,
    /// Longer than [`Conversation::BYTES_MAX`].
    #[error("message longer than its conversation allows")]
    Long,
    /// The header names a different conversation.
    #[error("message has conversation number {found}, expected {expected}")]
    Conversation {
        /// The number in the header.
        found: u8,
        /// The number of this side's conversation.
        expected: u8,
    },
    /// The right conversation, but a different version.
    #[error("message has version {found}, expected {expected}; run the same release at both ends")]
    Version {
        /// The version in the header.
        found: u8,
        /// The version that this side expects.
        expected: u8,
    },
    /// Not a message of this conversation, or extra bytes after one.
    #[error("malformed message")]
    Malformed,
    /// The conversation has this call, but the granted scope does not include it.
    #[error("the manifests do not grant this call")]
    OutOfScope,
}

/// Whether a grant with the name `granted` (a conversation or one of its scopes) belongs to
/// conversation `C`.
pub fn speaks<C: Conversation>(granted: &str) -> bool {
    granted == C::NAME || C::SCOPES.contains(&granted)
}

/// Refuses a call that the grant with the name `granted` does not include.
pub fn admit<C: Conversation>(granted: &str, call: &C::Call) -> Result<(), DecodeError> {
    match granted == C::NAME || C::is_in_scope(granted, call) {
        true => Ok(()),
        false => Err(DecodeError::OutOfScope),
    }
}

/// Encodes `message` for conversation `C`.
///
/// Errors with [`DecodeError::Long`] if the message exceeds the bound of `C`. The callers' limits
/// (keys, pages, inlined bytes) keep valid messages within that bound.
pub fn encode<C: Conversation>(message: &impl Serialize) -> Result<Vec<u8>, DecodeError> {
    // Most messages fit without reallocation. An empty buffer would be reallocated about six times.
    let mut bytes = Vec::with_capacity(INITIAL_BYTES);
    bytes.extend([C::NUMBER, C::VERSION]);
    append(message, &mut bytes)?;
    if bytes.len() > C::BYTES_MAX {
        Err(DecodeError::Long)
    } else {
        Ok(bytes)
    }
}

/// Appends the encoding of `value`, without a header.
pub fn append(value: &impl Serialize, bytes: &mut Vec<u8>) -> Result<(), DecodeError> {
    postcard::serialize_with_flavor(value, Appender(bytes)).map_err(|_| DecodeError::Malformed)
}

/// Unlike postcard's `to_extend`, it copies whole slices even in crates optimised for size.
struct Appender<'a>(&'a mut Vec<u8>);

impl postcard::ser_flavors::Flavor for Appender<'_> {
    type Output = ();
    type PushError = !;
    type FinalizeError = !;

    #[inline]
    fn try_push(&mut self, byte: u8) -> Result<(), !> {
        self.0.push(byte);
        Ok(())
    }

    #[inline]
    fn try_extend(&mut self, bytes: &[u8]) -> Result<(), !> {
        if bytes.len() > INITIAL_BYTES {
            // Otherwise the next field would double the buffer, and copy these bytes again.
            self.0.reserve(bytes.len() + INITIAL_BYTES);
        }
        self.0.extend_from_slice(bytes);
        Ok(())
    }

    fn finalize(self) -> Result<(), !> {
        Ok(())
    }
}

/// Decodes `bytes`, which came from a peer and may be anything.
///
/// Refuses everything that [`encode`] does not produce: another conversation or version, extra
/// bytes, packets that are too long. The packet's length bounds the memory: postcard allocates as
/// it reads, and never trusts a length field.
pub fn decode<C: Conversation, T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    match take::<C, T>(bytes)? {
        (message, []) => Ok(message),
        _ => Err(DecodeError::Malformed),
    }
}

/// Like [`decode`], but returns the rest of a [batch](Conversation::BATCHES).
pub fn take<C: Conversation, T: DeserializeOwned>(bytes: &[u8]) -> Result<(T, &[u8]), DecodeError> {
    if bytes.len() > C::BYTES_MAX {
        return Err(DecodeError::Long);
    }
    let [conversation, version, body @ ..] = bytes else {
        return Err(DecodeError::Short);
    };
    if *conversation != C::NUMBER {
        return Err(DecodeError::Conversation {
            found: *conversation,
            expected: C::NUMBER,
        });
    }
    if *version != C::VERSION {
        return Err(DecodeError::Version {
            found: *version,
            expected: C::VERSION,
        });
    }
    match postcard::take_from_bytes(body) {
        Ok((message, rest)) if C::BATCHES || rest.is_empty() => Ok((message, rest)),
        _ => Err(DecodeError::Malformed),
    }
}
