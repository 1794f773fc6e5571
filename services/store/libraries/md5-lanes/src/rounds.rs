//! The compression function of MD5 (RFC 1321, 3.4), for one word or for a vector of words.
#![allow(clippy::indexing_slicing, reason = "no index depends on the data")]

#[cfg(target_arch = "x86_64")]
use crate::sys::with_avx2;
use std::array::from_fn;
use std::ops::{BitAnd, BitOr, BitXor, Not};
use wide::u32x4;

pub(crate) const BLOCK_BYTES: usize = 64;
/// The maximum number of streams that are hashed at once: one AVX2 vector, or two of 128 bits.
pub const LANES: usize = 8;
pub(crate) type Block = [u8; BLOCK_BYTES];
pub(crate) type State = [u32; 4];

/// The integer part of 2^32 times |sin(step + 1)|.
#[rustfmt::skip]
const SINES: [u32; 64] = [
    0xd76a_a478, 0xe8c7_b756, 0x2420_70db, 0xc1bd_ceee,
    0xf57c_0faf, 0x4787_c62a, 0xa830_4613, 0xfd46_9501,
    0x6980_98d8, 0x8b44_f7af, 0xffff_5bb1, 0x895c_d7be,
    0x6b90_1122, 0xfd98_7193, 0xa679_438e, 0x49b4_0821,
    0xf61e_2562, 0xc040_b340, 0x265e_5a51, 0xe9b6_c7aa,
    0xd62f_105d, 0x0244_1453, 0xd8a1_e681, 0xe7d3_fbc8,
    0x21e1_cde6, 0xc337_07d6, 0xf4d5_0d87, 0x455a_14ed,
    0xa9e3_e905, 0xfcef_a3f8, 0x676f_02d9, 0x8d2a_4c8a,
    0xfffa_3942, 0x8771_f681, 0x6d9d_6122, 0xfde5_380c,
    0xa4be_ea44, 0x4bde_cfa9, 0xf6bb_4b60, 0xbebf_bc70,
    0x289b_7ec6, 0xeaa1_27fa, 0xd4ef_3085, 0x0488_1d05,
    0xd9d4_d039, 0xe6db_99e5, 0x1fa2_7cf8, 0xc4ac_5665,
    0xf429_2244, 0x432a_ff97, 0xab94_23a7, 0xfc93_a039,
    0x655b_59c3, 0x8f0c_cc92, 0xffef_f47d, 0x8584_5dd1,
    0x6fa8_7e4f, 0xfe2c_e6e0, 0xa301_4314, 0x4e08_11a1,
    0xf753_7e82, 0xbd3a_f235, 0x2ad7_d2bb, 0xeb86_d391,
];
const ROTATIONS: [[u32; 4]; 4] = [
    [7, 12, 17, 22],
    [5, 9, 14, 20],
    [4, 11, 16, 23],
    [6, 10, 15, 21],
];

pub(crate) trait Word:
    Copy
    + From<u32>
    + BitAnd<Output = Self>
    + BitOr<Output = Self>
    + BitXor<Output = Self>
    + Not<Output = Self>
{
    fn add_wrapping(self, other: Self) -> Self;
    fn rotate(self, bits: u32) -> Self;
}

impl Word for u32 {
    fn add_wrapping(self, other: Self) -> Self {
        self.wrapping_add(other)
    }

    fn rotate(self, bits: u32) -> Self {
        self.rotate_left(bits)
    }
}

impl Word for u32x4 {
    #[inline(always)]
    fn add_wrapping(self, other: Self) -> Self {
        self + other
    }

    #[inline(always)]
    fn rotate(self, bits: u32) -> Self {
        (self << bits) | (self >> (32 - bits))
    }
}

#[inline(always)]
fn step<W: Word>(number: usize, [a, b, c, d]: [W; 4], words: &[W; 16], sines: &[W; 64]) -> [W; 4] {
    let add_inputs = |word: usize| a.add_wrapping(words[word % 16]).add_wrapping(sines[number]);
    let sum = match number / 16 {
        0 => add_inputs(number).add_wrapping(d ^ (b & (c ^ d))),
        1 => add_inputs(5 * number + 1)
            .add_wrapping(c & !d)
            .add_wrapping(b & d),
        2 => add_inputs(3 * number + 5).add_wrapping(b ^ (c ^ d)),
        _ => add_inputs(7 * number).add_wrapping(c ^ (b | !d)),
    };
    [
        d,
        b.add_wrapping(sum.rotate(ROTATIONS[number / 16][number % 4])),
        b,
        c,
    ]
}

/// Adds `count` blocks to each of `N` states. `words` maps a block index and a state index to that
/// block's words.
#[inline(always)]
pub(crate) fn compress<W: Word, const N: usize>(
    mut states: [[W; 4]; N],
    count: usize,
    words: impl Fn(usize, usize) -> [W; 16],
) -> [[W; 4]; N] {
    // The constants are hidden from the optimiser, which would otherwise add them last, on the
    // critical path.
    let sines = SINES.map(W::from);
    for block in 0..count {
        let sines = std::hint::black_box(&sines);
        let words: [[W; 16]; N] = from_fn(|at| words(block, at));
        let mut current = states;
        macro_rules! steps {
            ($($number:literal)*) => {$(
                for at in 0..N {
                    current[at] = step($number, current[at], &words[at], sines);
                }
            )*};
        }
        steps!(0 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15);
        steps!(16 17 18 19 20 21 22 23 24 25 26 27 28 29 30 31);
        steps!(32 33 34 35 36 37 38 39 40 41 42 43 44 45 46 47);
        steps!(48 49 50 51 52 53 54 55 56 57 58 59 60 61 62 63);
        states = from_fn(|at| from_fn(|word| states[at][word].add_wrapping(current[at][word])));
    }
    states
}

#[inline(always)]
fn word_of(block: &Block, word: usize) -> u32 {
    u32::from_le_bytes(block.as_chunks().0[word])
}

/// Adds blocks to one stream.
pub(crate) fn compress_one(state: &mut State, blocks: &[Block]) {
    [*state] = compress([*state], blocks.len(), |block, _| {
        from_fn(|word| word_of(&blocks[block], word))
    });
}

/// Advances 1 to [`LANES`] streams by the number of blocks that the shortest one has left.
pub(crate) fn compress_lanes(streams: &mut [(&mut State, &[Block])]) {
    let lengths = streams.iter().map(|(_, blocks)| blocks.len());
    let count = lengths.min().unwrap_or(0);
    // Spare lanes repeat other streams.
    let states = from_fn(|lane| *streams[lane % streams.len()].0);
    let blocks = from_fn(|lane| &streams[lane % streams.len()].1[..count]);
    let states = with_avx2(states, blocks).unwrap_or_else(|| match streams.len() {
        ..=4 => with_128_bits::<1>(states, blocks),
        _ => with_128_bits::<2>(states, blocks),
    });
    for ((state, blocks), new) in streams.iter_mut().zip(states) {
        (**state, *blocks) = (new, &blocks[count..]);
    }
}

#[cfg(not(target_arch = "x86_64"))]
fn with_avx2(_: [State; LANES], _: [&[Block]; LANES]) -> Option<[State; LANES]> {
    None
}

/// Advances the first `4 * N` states. All streams have the same number of blocks.
pub(crate) fn with_128_bits<const N: usize>(
    mut states: [State; LANES],
    blocks: [&[Block]; LANES],
) -> [State; LANES] {
    let groups = states.as_chunks_mut::<4>().0;
    let vectors: [_; N] = from_fn(|at| u32x4::transpose(groups[at].map(u32x4::from_array)));
    let vectors = compress(vectors, blocks[0].len(), |block, at| {
        let mut words = [u32x4::default(); 16];
        for (quarter, words) in words.as_chunks_mut().0.iter_mut().enumerate() {
            let row = |lane: usize| {
                u32x4::from_array(from_fn(|word| {
                    word_of(&blocks[4 * at + lane][block], 4 * quarter + word)
                }))
            };
            *words = u32x4::transpose([row(0), row(1), row(2), row(3)]);
        }
        words
    });
    for (group, vectors) in groups.iter_mut().zip(vectors) {
        *group = u32x4::transpose(vectors).map(u32x4::to_array);
    }
    states
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn all_instruction_sets_agree(
            states in any::<[State; LANES]>(),
            blocks in any::<[[Block; 3]; LANES]>(),
        ) {
            let (blocks, mut expected) = (blocks.each_ref().map(|all| &all[..]), states);
            for (state, blocks) in expected.iter_mut().zip(blocks) {
                compress_one(state, blocks);
            }
            prop_assert_eq!(&with_128_bits::<1>(states, blocks)[..4], &expected[..4]);
            prop_assert_eq!(with_128_bits::<2>(states, blocks), expected);
            #[cfg(target_arch = "x86_64")]
            {
                let expected = is_x86_feature_detected!("avx2").then_some(expected);
                prop_assert_eq!(with_avx2(states, blocks), expected);
            }
        }
    }
}
