//! Filters the frames of a stream (RFC 9114, 7.1) before h3 reads them.
//!
//! h3 buffers a frame of any length, reads ahead without limit if DATA frames are short, and
//! mistakes an empty or truncated DATA frame for the end of a body. So this filter passes only
//! complete frames of a bounded size, and drops unknown frame types and empty DATA frames.

use crate::limits::{CHUNK_BYTES_MAX, HEAD_BYTES_MAX};
use bytes::Bytes;
use quinn::VarInt;
use quinn_proto::coding::Codec;
use std::io::{self, ErrorKind};
use std::rc::Rc;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::sync::Semaphore;

const DATA: u64 = 0;
/// CANCEL_PUSH, GOAWAY and MAX_PUSH_ID, whose payload is one integer.
const INTEGER_TYPES: [u64; 3] = [3, 7, 0x0d];
/// Only servers may send this type.
const PUSH_PROMISE: u64 = 5;
/// The last type that RFC 9114 defines or reserves (MAX_PUSH_ID).
const KNOWN_TYPE_MAX: u64 = 0x0d;

/// The frames of one stream.
pub(crate) struct Frames<R> {
    pub(crate) stream: R,
    /// The connection's memory for incomplete frames, in bytes.
    memory: Rc<Semaphore>,
    /// Whether the next integer is the stream type that starts a unidirectional stream.
    expects_type: bool,
    /// The unread bytes of the current DATA frame.
    data_bytes: u64,
    /// The payload of the frame whose header was just returned.
    payload: Option<Bytes>,
}

impl<R: AsyncRead + Unpin> Frames<R> {
    pub(crate) fn new(stream: R, memory: Rc<Semaphore>, is_unidirectional: bool) -> Self {
        Self {
            stream,
            memory,
            expects_type: is_unidirectional,
            data_bytes: 0,
            payload: None,
        }
    }

    /// The next bytes for h3; `None` at the end of the stream. h3 reads once for the header of a
    /// DATA frame and once for its payload, so these are returned separately.
    pub(crate) async fn next(&mut self) -> io::Result<Option<Bytes>> {
        if let Some(payload) = self.payload.take() {
            return Ok(Some(payload));
        }
        if std::mem::take(&mut self.expects_type) {
            return Ok(self.integer().await?.map(|kind| encode(&[kind]).into()));
        }
        while self.data_bytes == 0 {
            let Some(kind) = self.integer().await? else {
                return Ok(None);
            };
            let length = self.integer().await?.ok_or(ErrorKind::UnexpectedEof)?;
            if kind == DATA {
                self.data_bytes = length;
            } else if let frame @ Some(_) = self.other_frame(kind, length).await? {
                return Ok(frame);
            }
        }
        let mut chunk = vec![0; self.data_bytes.min(CHUNK_BYTES_MAX as u64) as usize];
        let length = self.stream.read(&mut chunk).await?;
        if length == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        chunk.truncate(length);
        self.data_bytes -= length as u64;
        self.payload = Some(chunk.into());
        Ok(Some(encode(&[DATA, length as u64]).into()))
    }

    /// Reads the payload of a frame. Returns the whole frame if its type is known.
    async fn other_frame(&mut self, kind: u64, length: u64) -> io::Result<Option<Bytes>> {
        if length > HEAD_BYTES_MAX as u64 {
            return Err(ErrorKind::FileTooLarge.into());
        }
        let _memory = self.memory.acquire_many(length as u32).await;
        let mut frame = encode(&[kind, length]);
        let start = frame.len();
        frame.resize(start + length as usize, 0);
        let payload = frame.split_at_mut(start).1;
        self.stream.read_exact(payload).await?;
        // h3 would read any bytes after the integer as the header of an unchecked frame.
        let is_integer = payload
            .first()
            .is_some_and(|first| length == 1 << (first >> 6));
        if kind == PUSH_PROMISE || INTEGER_TYPES.contains(&kind) && !is_integer {
            return Err(ErrorKind::InvalidData.into());
        }
        Ok((kind <= KNOWN_TYPE_MAX).then(|| frame.into()))
    }

    /// A variable-length integer (RFC 9000, 16); `None` at the end of the stream.
    async fn integer(&mut self) -> io::Result<Option<u64>> {
        let mut first = [0];
        if self.stream.read(&mut first).await? == 0 {
            return Ok(None);
        }
        let [first] = first;
        let mut value = u64::from(first & 0x3f);
        for _ in 1..1 << (first >> 6) {
            value = value << 8 | u64::from(self.stream.read_u8().await?);
        }
        Ok(Some(value))
    }
}

fn encode(integers: &[u64]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for integer in integers {
        VarInt::from_u64(*integer)
            .unwrap_or(VarInt::MAX)
            .encode(&mut bytes);
    }
    bytes
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
    use super::*;
    use crate::fuzz::filtered;
    use proptest::collection::vec;
    use proptest::prelude::*;

    #[test]
    fn only_whole_frames_of_known_types_pass() {
        let stream = b"\x01\x02hi\x00\x00\x21\x01?\x00\x40\x03abc";
        let expected = [&b"\x01\x02hi"[..], b"\x00\x03", b"abc"];
        assert_eq!(filtered(stream, false).unwrap(), expected);
        assert_eq!(
            filtered(b"\x00\x04\x00", true).unwrap(),
            [&b"\x00"[..], b"\x04\x00"]
        );
        for truncated in [&b"\x00\x03ab"[..], b"\x01\x03ab", b"\x01", b"\x40"] {
            assert_eq!(filtered(truncated, false), Err(ErrorKind::UnexpectedEof));
        }
        assert_eq!(
            filtered(b"\x07\x02\x40\x01", false).unwrap(),
            [&b"\x07\x02\x40\x01"[..]]
        );
        for invalid in [&b"\x0d\x03\x00\x21\x3f"[..], b"\x07\x00", b"\x05\x01\x00"] {
            assert_eq!(filtered(invalid, false), Err(ErrorKind::InvalidData));
        }
        let oversized = encode(&[1, HEAD_BYTES_MAX as u64 + 1]);
        assert_eq!(filtered(&oversized, false), Err(ErrorKind::FileTooLarge));
    }

    proptest! {
        #[test]
        fn any_bytes_give_bounded_chunks(bytes in vec(prop_oneof![0..16_u8, any::<u8>()], 0..64), is_uni: bool) {
            let chunks = filtered(&bytes, is_uni).unwrap_or_default();
            prop_assert!(chunks.iter().all(|chunk| !chunk.is_empty()));
            prop_assert!(chunks.concat().len() <= bytes.len());
        }

        #[test]
        fn body_passes_unchanged(lengths in vec(0..3 * CHUNK_BYTES_MAX, 0..5)) {
            let frames = Vec::from_iter(lengths.iter().map(|length| vec![*length as u8; *length]));
            let framed = |data: &Vec<u8>| [encode(&[DATA, data.len() as u64]), data.clone()].concat();
            let chunks = filtered(&Vec::from_iter(frames.iter().flat_map(framed)), false).unwrap();
            let mut body = Vec::<u8>::new();
            for pair in chunks.chunks(2) {
                prop_assert_eq!(&pair[0], &encode(&[DATA, pair[1].len() as u64]));
                body.extend(&pair[1]);
            }
            prop_assert_eq!(body, frames.concat());
        }
    }
}
