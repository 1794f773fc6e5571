//! The global allocator: a per-thread cache of freed blocks in front of the C library's malloc.
//!
//! A request allocates dozens of blocks. glibc keeps only seven freed ones of each size, and none
//! above 1 KiB; for the others it searches, merges, and returns pages to the kernel that the next
//! request needs again. These limits are tunable only through environment variables, which services
//! do not have. mimalloc opens files, which no profile allows.
//!
//! A thread caches nothing until it calls [`keep_freed`].

mod sys;

pub use sys::{Allocator, keep_freed, release, trim};

use std::alloc::Layout;

/// A suitable cache limit for a busy thread, in KiB: enough to buffer 16 small storage blocks and
/// their messages.
pub const USUAL_KIB: usize = 3 * 1024;
/// The smallest block, in bytes. A cached block contains its layout and the address of the next
/// one.
const BYTES_MIN: usize = 24;
/// Up to this size, the classes match glibc's: 24, 40, 56 and so on.
const SMALL_BYTES_MAX: usize = 1_032;
const SMALL_CLASSES: usize = SMALL_BYTES_MAX / 16;
/// The number of size classes per power of two for larger blocks. At most 1/16 of a block is
/// wasted.
const STEPS: usize = 16;
/// The largest block that is cached, in bytes. A message with a 256 KiB part of a storage block
/// must fit.
const BYTES_MAX: usize = 512 << 10;
/// The number of size classes per alignment.
const SIZES: usize = SMALL_CLASSES + STEPS * (BYTES_MAX / 1_024).ilog2() as usize;
/// The alignments of malloc(3) and of tokio's tasks.
const ALIGNMENTS: [usize; 2] = [16, 128];
const CLASSES: usize = SIZES * ALIGNMENTS.len();

/// Returns a block's size class (`None` if it is never cached) and the layout to request from the C
/// library. That layout satisfies `wanted`, and is the same for a whole class.
#[inline(always)]
fn class_of(wanted: Layout) -> (Option<usize>, Layout) {
    let bytes = wanted.size().max(BYTES_MIN);
    let (first, alignment) = match (wanted.align(), ALIGNMENTS) {
        _ if bytes > BYTES_MAX => return (None, wanted),
        (alignment, [usual, _]) if alignment <= usual => (0, usual),
        (alignment, [_, wide]) if alignment <= wide => (SIZES, wide),
        _ => return (None, wanted),
    };
    let (size, bytes) = if bytes <= SMALL_BYTES_MAX {
        let size = (bytes - BYTES_MIN).div_ceil(16);
        (size, BYTES_MIN + 16 * size)
    } else {
        let doublings = ((bytes - 1) / 1_024).ilog2() as usize;
        let shift = doublings + (1_024 / STEPS).ilog2() as usize;
        let steps = (bytes - 1) >> shift;
        let size = SMALL_CLASSES + STEPS * doublings + steps - STEPS;
        (size, (steps + 1) << shift)
    };
    match Layout::from_size_align(bytes, alignment) {
        Ok(layout) => (Some(first + size), layout),
        Err(_) => (None, wanted),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
    use super::*;
    use std::collections::BTreeMap;

    #[test]
    fn each_class_has_one_layout_that_fits_its_blocks_closely() {
        let mut layouts = BTreeMap::new();
        for alignment in [1, 16, 32, 128] {
            for bytes in 1..=BYTES_MAX {
                let (class, layout) = class_of(Layout::from_size_align(bytes, alignment).unwrap());
                let too_large = layout.size().checked_sub(bytes).unwrap();
                assert!(too_large < BYTES_MIN.max(bytes / STEPS + 1), "{bytes}");
                assert!(layout.align() >= alignment);
                assert_eq!(*layouts.entry(class.unwrap()).or_insert(layout), layout);
            }
        }
        assert!(layouts.into_keys().eq(0..CLASSES));
        for (bytes, alignment) in [(BYTES_MAX + 1, 1), (8, 256)] {
            let layout = Layout::from_size_align(bytes, alignment).unwrap();
            assert_eq!(class_of(layout), (None, layout));
        }
    }
}
