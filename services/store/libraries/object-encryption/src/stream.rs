//! Encrypts a stream as chunks with AES-256-GCM; each chunk can be decrypted independently.
//!
//! The nonce holds the chunk's number and a flag for the last chunk: the STREAM construction
//! (Hoang, Reyhanitabar, Rogaway, Vizár: Online Authenticated Encryption and its Nonce-Reuse
//! Misuse-Resistance, 2015). So decryption fails for chunks that were swapped, removed, repeated or
//! truncated. Each stream has its own key, so no nonce repeats under one key. An encrypted chunk is
//! 64 KiB, and a block of the block-store holds a whole number of them.

use crate::{Damaged, SALT_BYTES, Secret, derive_key};
use ring::aead::{Aad, LessSafeKey, NONCE_LEN, Nonce, Tag};

/// The size of an encrypted chunk; the last one of a stream may be shorter.
pub const CHUNK_BYTES: usize = 64 * 1024;
/// The size of the authentication tag that encryption adds to a chunk.
pub const TAG_BYTES: usize = 16;
/// The plaintext bytes of a full chunk.
pub const PLAIN_BYTES: usize = CHUNK_BYTES - TAG_BYTES;

/// The number of chunks for this many plaintext bytes; none for an empty stream.
pub fn chunks_of(plain_bytes: u64) -> u64 {
    plain_bytes.div_ceil(PLAIN_BYTES as u64)
}

/// The encrypted size of this many plaintext bytes.
pub fn sealed_bytes(plain_bytes: u64) -> u64 {
    plain_bytes.saturating_add(chunks_of(plain_bytes).saturating_mul(TAG_BYTES as u64))
}

fn stream_key(secret: &Secret, salt: &[u8; SALT_BYTES]) -> Result<LessSafeKey, Damaged> {
    derive_key(secret, salt, "trousseau object stream")
}

/// Builds a nonce: zero padding, the four-byte chunk number, and the last-chunk flag.
fn nonce(chunk: u32, last: bool) -> Nonce {
    let mut nonce = [0; NONCE_LEN];
    let [.., a, b, c, d, end] = &mut nonce;
    [*a, *b, *c, *d] = chunk.to_be_bytes();
    *end = u8::from(last);
    Nonce::assume_unique_for_key(nonce)
}

/// Encrypts a stream from start to end. Buffers one chunk, because only the end of the data shows
/// which chunk is the last.
pub struct Sealer {
    key: LessSafeKey,
    next: u32,
    chunk: Vec<u8>,
    /// How many bytes to reserve for the following chunks.
    expected: u64,
}

impl Sealer {
    /// Begins a stream. `salt` must never be reused. `expected` is a length hint for allocation;
    /// the real length may differ.
    ///
    /// # Errors
    /// None in practice, see `derive`.
    pub fn new(secret: &Secret, salt: &[u8; SALT_BYTES], expected: u64) -> Result<Self, Damaged> {
        Ok(Self {
            key: stream_key(secret, salt)?,
            next: 0,
            chunk: Vec::new(),
            expected,
        })
    }

    /// Consumes bytes from the front of `data`. Returns an encrypted chunk when one is full and
    /// more data follows, `None` when `data` is used up.
    ///
    /// # Errors
    /// [`Damaged`] beyond 2³² chunks, 256 TiB.
    pub fn update(&mut self, data: &mut &[u8]) -> Result<Option<Vec<u8>>, Damaged> {
        let room = PLAIN_BYTES.saturating_sub(self.chunk.len());
        let (head, rest) = data.split_at(room.min(data.len()));
        if self.chunk.capacity() == 0 && !head.is_empty() {
            // Small objects are frequent and must not allocate a whole chunk.
            let plain = self.expected.min(PLAIN_BYTES as u64) as usize;
            self.chunk.reserve_exact(plain + TAG_BYTES);
            self.expected = self.expected.saturating_sub(plain as u64);
        }
        self.chunk.extend_from_slice(head);
        *data = rest;
        match rest.is_empty() {
            true => Ok(None),
            false => self.seal(false).map(Some),
        }
    }

    /// Returns the last chunk; `None` for an empty stream.
    ///
    /// # Errors
    /// As [`Sealer::update`].
    pub fn finish(mut self) -> Result<Option<Vec<u8>>, Damaged> {
        match self.chunk.is_empty() {
            true => Ok(None),
            false => self.seal(true).map(Some),
        }
    }

    fn seal(&mut self, last: bool) -> Result<Vec<u8>, Damaged> {
        let mut chunk = std::mem::take(&mut self.chunk);
        self.key
            .seal_in_place_append_tag(nonce(self.next, last), Aad::empty(), &mut chunk)
            .map_err(|_| Damaged)?;
        self.next = self.next.checked_add(1).ok_or(Damaged)?;
        Ok(chunk)
    }
}

/// Decrypts chunks of a stream, in any order.
pub struct Opener {
    key: LessSafeKey,
    chunks: u64,
    plain_bytes: u64,
}

impl Opener {
    /// Opens a stream with `plain_bytes` bytes of plaintext.
    ///
    /// # Errors
    /// None in practice, see `derive`.
    pub fn new(
        secret: &Secret,
        salt: &[u8; SALT_BYTES],
        plain_bytes: u64,
    ) -> Result<Self, Damaged> {
        Ok(Self {
            key: stream_key(secret, salt)?,
            chunks: chunks_of(plain_bytes),
            plain_bytes,
        })
    }

    /// The size of an encrypted chunk; 0 if the stream has no such chunk.
    pub fn sealed_length(&self, chunk: u64) -> usize {
        let start = chunk.saturating_mul(PLAIN_BYTES as u64);
        match self.plain_bytes.saturating_sub(start) {
            0 => 0,
            remaining => {
                usize::try_from(remaining)
                    .unwrap_or(usize::MAX)
                    .min(PLAIN_BYTES)
                    + TAG_BYTES
            }
        }
    }

    /// Decrypts a chunk in place and returns its plaintext.
    ///
    /// # Errors
    /// [`Damaged`]; then the content of `sealed` is unusable.
    pub fn open<'c>(&self, chunk: u64, sealed: &'c mut [u8]) -> Result<&'c mut [u8], Damaged> {
        if sealed.len() != self.sealed_length(chunk) {
            return Err(Damaged);
        }
        let last = chunk.saturating_add(1) == self.chunks;
        let number = u32::try_from(chunk).map_err(|_| Damaged)?;
        let plain = sealed.len().checked_sub(TAG_BYTES).ok_or(Damaged)?;
        let (bytes, tag) = sealed.split_at_mut(plain);
        let tag = Tag::try_from(&*tag).map_err(|_| Damaged)?;
        self.key
            .open_in_place_separate_tag(nonce(number, last), Aad::empty(), tag, bytes, 0..)
            .map_err(|_| Damaged)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const SECRET: Secret = Secret([7; 32]);
    const SALT: [u8; 32] = [9; 32];

    /// The encrypted chunks of a stream that is written `piece` bytes at a time.
    fn seal(plain: &[u8], piece: usize) -> Vec<Vec<u8>> {
        let mut sealer = Sealer::new(&SECRET, &SALT, plain.len() as u64).unwrap();
        let mut chunks = Vec::new();
        for mut data in plain.chunks(piece.max(1)) {
            while let Some(chunk) = sealer.update(&mut data).unwrap() {
                chunks.push(chunk);
            }
            assert!(data.is_empty());
        }
        chunks.extend(sealer.finish().unwrap());
        chunks
    }

    fn open(chunks: &[Vec<u8>], plain_bytes: u64) -> Result<Vec<u8>, Damaged> {
        let opener = Opener::new(&SECRET, &SALT, plain_bytes).unwrap();
        let mut plain = Vec::new();
        for (number, chunk) in chunks.iter().enumerate() {
            plain.extend_from_slice(opener.open(number as u64, &mut chunk.clone())?);
        }
        Ok(plain)
    }

    /// Decrypts one chunk alone.
    fn open_chunk(opener: &Opener, chunk: u64, sealed: &[u8]) -> Result<Vec<u8>, Damaged> {
        let mut sealed = sealed.to_vec();
        opener.open(chunk, &mut sealed).map(|plain| plain.to_vec())
    }

    fn plain(bytes: usize) -> Vec<u8> {
        (0..bytes).map(|at| (at % 251) as u8).collect()
    }

    #[test]
    fn streams_of_boundary_lengths_round_trip() {
        for bytes in [
            0,
            1,
            PLAIN_BYTES - 1,
            PLAIN_BYTES,
            PLAIN_BYTES + 1,
            3 * PLAIN_BYTES,
        ] {
            for piece in [1_000, PLAIN_BYTES, PLAIN_BYTES + 1, usize::MAX / 2] {
                let chunks = seal(&plain(bytes), piece);
                let sealed: usize = chunks.iter().map(Vec::len).sum();
                assert_eq!(sealed as u64, sealed_bytes(bytes as u64));
                assert_eq!(chunks.len() as u64, chunks_of(bytes as u64));
                assert_eq!(open(&chunks, bytes as u64).unwrap(), plain(bytes));
            }
        }
    }

    #[test]
    fn misplaced_chunks_fail_to_decrypt() {
        let bytes = 3 * PLAIN_BYTES + 5;
        let chunks = seal(&plain(bytes), 4_096);
        let opener = Opener::new(&SECRET, &SALT, bytes as u64).unwrap();
        assert!(open_chunk(&opener, 1, &chunks[1]).is_ok());
        assert_eq!(open_chunk(&opener, 0, &chunks[1]), Err(Damaged));
        assert_eq!(open_chunk(&opener, 4, &chunks[3]), Err(Damaged));
        // The third chunk is not the last, so a stream that ends there was truncated.
        let cut = 3 * PLAIN_BYTES as u64;
        assert_eq!(open(&chunks[..3], cut), Err(Damaged));
        // A finished stream cannot be extended.
        let whole = seal(&plain(2 * PLAIN_BYTES), 4_096);
        assert_eq!(open(&whole, 2 * PLAIN_BYTES as u64 + 1), Err(Damaged));
        for (secret, salt) in [(SECRET, [0; 32]), (Secret([8; 32]), SALT)] {
            let other = Opener::new(&secret, &salt, bytes as u64).unwrap();
            assert_eq!(open_chunk(&other, 1, &chunks[1]), Err(Damaged));
        }
    }

    proptest! {
        #[test]
        fn a_flipped_bit_is_detected(bytes in 1_usize..200, at in any::<prop::sample::Index>(), bit in 0_u8..8) {
            let mut chunks = seal(&plain(bytes), 64);
            let at = at.index(chunks[0].len());
            chunks[0][at] ^= 1 << bit;
            prop_assert_eq!(open(&chunks, bytes as u64), Err(Damaged));
        }

        #[test]
        fn arbitrary_bytes_are_rejected_without_panic(chunk in any::<u64>(), plain_bytes in any::<u64>(), bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            let opener = Opener::new(&SECRET, &SALT, plain_bytes).unwrap();
            prop_assert_eq!(open_chunk(&opener, chunk, &bytes), Err(Damaged));
        }
    }
}
