//! The framing of messages between nodes. A frame is the length in four bytes (little-endian), then
//! the bytes of [`crate::wire`].
//!
//! Descriptors cannot travel between nodes. The transport of a stream has encrypted and
//! authenticated all bytes before they get here.

use crate::wire::DecodeError;

/// The largest frame in bytes, excluding the length field: a block of
/// [`crate::block::BLOCK_BYTES_MAX`] and 4 KiB for the other fields.
pub const FRAME_BYTES_MAX: usize = 4 * 1024 * 1024 + 4 * 1024;
/// The size of the length field, in bytes.
const LENGTH_BYTES: usize = 4;

/// Puts `message` into a frame. Errors with [`DecodeError::Long`] beyond [`FRAME_BYTES_MAX`].
pub fn frame(message: &[u8]) -> Result<Vec<u8>, DecodeError> {
    match u32::try_from(message.len()) {
        Ok(length) if message.len() <= FRAME_BYTES_MAX => {
            Ok([&length.to_le_bytes(), message].concat())
        }
        _ => Err(DecodeError::Long),
    }
}

/// Splits a received byte stream into frames. Memory use depends on the bytes received, never on a
/// length that the peer announces.
#[derive(Debug, Default)]
pub struct Frames {
    bytes: Vec<u8>,
    /// The number of `bytes` that were already returned.
    consumed: usize,
}

impl Frames {
    /// Adds received bytes.
    pub fn push(&mut self, bytes: &[u8]) {
        self.bytes.drain(..self.consumed);
        self.consumed = 0;
        self.bytes.extend_from_slice(bytes);
    }

    /// Returns the next complete frame, if there is one. Errors with [`DecodeError::Long`] if the
    /// peer announces more than [`FRAME_BYTES_MAX`].
    #[expect(
        clippy::should_implement_trait,
        reason = "an Iterator's item cannot borrow from it"
    )]
    pub fn next(&mut self) -> Result<Option<&[u8]>, DecodeError> {
        let rest = self.bytes.get(self.consumed..).unwrap_or_default();
        let Some((length, body)) = rest.split_first_chunk::<LENGTH_BYTES>() else {
            return Ok(None);
        };
        let length = usize::try_from(u32::from_le_bytes(*length)).map_err(|_| DecodeError::Long)?;
        if length > FRAME_BYTES_MAX {
            return Err(DecodeError::Long);
        }
        let frame = body.get(..length);
        if frame.is_some() {
            self.consumed += LENGTH_BYTES + length;
        }
        Ok(frame)
    }

    /// The number of bytes that have not been returned in a frame.
    pub fn len(&self) -> usize {
        self.bytes.len() - self.consumed
    }

    /// Whether the stream may end here, because no frame is incomplete.
    pub fn is_empty(&self) -> bool {
        self.consumed == self.bytes.len()
    }
}

#[cfg(test)]
mod tests {
    #![allow(
        clippy::unwrap_used,
        clippy::indexing_slicing,
        reason = "a test that fails may panic"
    )]
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn frames_survive_any_split_of_the_stream(
            messages in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..300), 0..8),
            cuts in proptest::collection::vec(1_usize..64, 1..64),
        ) {
            let stream: Vec<u8> = messages.iter().flat_map(|one| frame(one).unwrap()).collect();
            let (mut frames, mut found) = (Frames::default(), Vec::new());
            let (mut rest, mut cuts) = (stream.as_slice(), cuts.iter().cycle());
            while !rest.is_empty() {
                let (now, later) = rest.split_at(rest.len().min(*cuts.next().unwrap()));
                frames.push(now);
                rest = later;
                while let Some(one) = frames.next().unwrap() {
                    found.push(one.to_vec());
                }
            }
            prop_assert!(frames.is_empty());
            prop_assert_eq!(found, messages);
        }

        #[test]
        fn arbitrary_bytes_give_frames_or_an_error(bytes in proptest::collection::vec(any::<u8>(), 0..2_000)) {
            let mut frames = Frames::default();
            frames.push(&bytes);
            let mut total = 0;
            while let Ok(Some(one)) = frames.next() {
                total += LENGTH_BYTES + one.len();
            }
            prop_assert!(total <= bytes.len());
        }
    }

    #[test]
    fn frames_beyond_the_limit_are_refused_on_both_sides() {
        assert_eq!(frame(&vec![0; FRAME_BYTES_MAX + 1]), Err(DecodeError::Long));
        let mut frames = Frames::default();
        frames.push(&(FRAME_BYTES_MAX as u32 + 1).to_le_bytes());
        assert_eq!(frames.next(), Err(DecodeError::Long));
    }
}
