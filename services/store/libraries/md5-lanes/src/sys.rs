//! Hashes eight streams in one AVX2 vector. The only `unsafe` code of this crate.
#![allow(
    unsafe_code,
    reason = "AVX2 intrinsics need a CPU feature check at run time"
)]
#![allow(clippy::indexing_slicing, reason = "no index depends on the data")]

use crate::rounds::{Block, LANES, State, Word, compress};
use std::arch::x86_64::*;
use std::array::from_fn;
use std::ops::{BitAnd, BitOr, BitXor, Not};
use wide::bytemuck::cast;

/// As [`crate::rounds::with_128_bits`]. `None` if the CPU has no AVX2.
pub(crate) fn with_avx2(
    states: [State; LANES],
    blocks: [&[Block]; LANES],
) -> Option<[State; LANES]> {
    // SAFETY: the CPU has AVX2.
    is_x86_feature_detected!("avx2").then(|| unsafe { compress_avx2(states, blocks) })
}

/// One word from each stream. Only [`compress_avx2`] creates these, so the CPU has AVX2.
#[derive(Clone, Copy)]
struct Words(__m256i);

#[target_feature(enable = "avx2")]
fn compress_avx2(states: [State; LANES], blocks: [&[Block]; LANES]) -> [State; LANES] {
    let state = from_fn(|word| Words(cast(states.map(|state| state[word]))));
    let [state] = compress([state], blocks[0].len(), |block, _| {
        let mut words = [Words::from(0); 16];
        for (quarter, words) in words.as_chunks_mut().0.iter_mut().enumerate() {
            let load = |lane: usize| cast(blocks[lane][block].as_chunks::<16>().0[quarter]);
            let row = |lane: usize| _mm256_set_m128i(load(lane + 4), load(lane));
            let (a, b, c, d) = (row(0), row(1), row(2), row(3));
            // Transposes both halves of the vectors.
            let (ab_low, cd_low) = (_mm256_unpacklo_epi32(a, b), _mm256_unpacklo_epi32(c, d));
            let (ab_high, cd_high) = (_mm256_unpackhi_epi32(a, b), _mm256_unpackhi_epi32(c, d));
            *words = [
                Words(_mm256_unpacklo_epi64(ab_low, cd_low)),
                Words(_mm256_unpackhi_epi64(ab_low, cd_low)),
                Words(_mm256_unpacklo_epi64(ab_high, cd_high)),
                Words(_mm256_unpackhi_epi64(ab_high, cd_high)),
            ];
        }
        words
    });
    let state: [[u32; LANES]; 4] = state.map(|words| cast(words.0));
    from_fn(|lane| state.map(|words| words[lane]))
}

/// Defines a method that wraps one intrinsic.
macro_rules! instruction {
    ($method:ident, $intrinsic:ident) => {
        #[inline(always)]
        fn $method(self, other: Self) -> Self {
            // SAFETY: see `Words`.
            Self(unsafe { $intrinsic(self.0, other.0) })
        }
    };
}

impl Words {
    instruction!(shift_left, _mm256_sllv_epi32);
    instruction!(shift_right, _mm256_srlv_epi32);
}

impl Word for Words {
    instruction!(add_wrapping, _mm256_add_epi32);

    #[inline(always)]
    fn rotate(self, bits: u32) -> Self {
        self.shift_left(bits.into()) | self.shift_right((32 - bits).into())
    }
}

impl BitAnd for Words {
    type Output = Self;
    instruction!(bitand, _mm256_and_si256);
}

impl BitOr for Words {
    type Output = Self;
    instruction!(bitor, _mm256_or_si256);
}

impl BitXor for Words {
    type Output = Self;
    instruction!(bitxor, _mm256_xor_si256);
}

impl Not for Words {
    type Output = Self;

    #[inline(always)]
    fn not(self) -> Self {
        self ^ u32::MAX.into()
    }
}

impl From<u32> for Words {
    #[inline(always)]
    fn from(word: u32) -> Self {
        Self(cast([word; LANES]))
    }
}
