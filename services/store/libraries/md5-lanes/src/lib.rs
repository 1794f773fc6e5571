//! MD5 of several streams at once. S3's ETag is the MD5 of an object, and computing it is the most
//! expensive part of an upload.
//!
//! Each MD5 step depends on the previous one, so one stream leaves a core half idle. Eight streams
//! in the lanes of vector registers take about twice as long as one. They use AVX2 if the CPU has
//! it, and otherwise 128-bit vectors: SSE2 on x86-64, NEON on aarch64. This crate does no I/O.
//!
//! Source: RFC 1321.
#![deny(unsafe_code)]

mod rounds;
#[cfg(target_arch = "x86_64")]
mod sys;

pub use rounds::LANES;
use rounds::{BLOCK_BYTES, Block, State};

/// The digest of one stream so far.
#[derive(Clone, Copy, Debug)]
pub struct Md5 {
    state: State,
    bytes: u64,
    /// Buffers the bytes after the last complete block.
    partial: Block,
}

impl Default for Md5 {
    fn default() -> Self {
        Self {
            state: [0x6745_2301, 0xefcd_ab89, 0x98ba_dcfe, 0x1032_5476],
            bytes: 0,
            partial: [0; BLOCK_BYTES],
        }
    }
}

impl Md5 {
    /// Adds data.
    pub fn update(&mut self, data: &[u8]) {
        let blocks = self.split_blocks(data);
        rounds::compress_one(&mut self.state, blocks);
    }

    /// Adds data to each stream. Equivalent to calling [`Md5::update`] on each.
    pub fn update_all<'a>(streams: impl IntoIterator<Item = (&'a mut Self, &'a [u8])>) {
        let mut waiting = streams.into_iter().map(|(md5, data)| {
            let blocks = md5.split_blocks(data);
            (&mut md5.state, blocks)
        });
        let mut lanes = Vec::with_capacity(LANES);
        loop {
            lanes.extend(waiting.by_ref().take(LANES - lanes.len()));
            match lanes.as_mut_slice() {
                [] => return,
                [(state, blocks)] => return rounds::compress_one(state, blocks),
                streams => rounds::compress_lanes(streams),
            }
            lanes.retain(|(_, blocks)| !blocks.is_empty());
        }
    }

    /// The digest.
    pub fn finish(mut self) -> [u8; 16] {
        let bits = self.bytes.wrapping_mul(8).to_le_bytes();
        self.update(&[0x80]);
        let zeros = (2 * BLOCK_BYTES - bits.len() - self.partial_bytes()) % BLOCK_BYTES;
        self.update([0; BLOCK_BYTES].split_at(zeros).0);
        self.update(&bits);
        let mut digest = [0; 16];
        digest.copy_from_slice(self.state.map(u32::to_le_bytes).as_flattened());
        digest
    }

    fn partial_bytes(&self) -> usize {
        (self.bytes % BLOCK_BYTES as u64) as usize
    }

    /// Buffers the partial blocks at both ends of `data`. Returns the complete blocks between them,
    /// which the caller must compress.
    fn split_blocks<'a>(&mut self, data: &'a [u8]) -> &'a [Block] {
        let partial_bytes = self.partial_bytes();
        let (head, rest) =
            data.split_at(data.len().min((BLOCK_BYTES - partial_bytes) % BLOCK_BYTES));
        self.buffer_partial(partial_bytes, head);
        if partial_bytes + head.len() == BLOCK_BYTES {
            rounds::compress_one(&mut self.state, &[self.partial]);
        }
        let (blocks, tail) = rest.as_chunks();
        self.buffer_partial(0, tail);
        self.bytes += data.len() as u64;
        blocks
    }

    fn buffer_partial(&mut self, at: usize, bytes: &[u8]) {
        for (slot, byte) in self.partial.iter_mut().skip(at).zip(bytes) {
            *slot = *byte;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use md5::Digest;
    use proptest::collection::vec;
    use proptest::prelude::*;

    #[test]
    fn every_length_of_the_last_block_is_padded() {
        for length in 0..200 {
            let (mut actual, data) = (Md5::default(), vec![7; length]);
            actual.update(&data);
            assert_eq!(actual.finish(), *md5::Md5::digest(data));
        }
    }

    proptest! {
        #[test]
        fn parallel_streams_match_the_reference_md5(
            streams in vec(vec(vec(any::<u8>(), 0..400), 3), 0..20),
        ) {
            let mut all = vec![Md5::default(); streams.len()];
            for turn in 0..3 {
                Md5::update_all(all.iter_mut().zip(streams.iter().map(|one| &*one[turn])));
            }
            for (actual, pieces) in all.iter().zip(streams) {
                assert_eq!(actual.finish(), *md5::Md5::digest(pieces.concat()));
            }
        }
    }
}
