//! The per-thread free lists. Every block comes from [`System`] in the layout of its class, so any
//! thread can cache, reuse or free it.
#![allow(unsafe_code, reason = "an allocator needs unsafe code")]

use super::{BYTES_MIN, CLASSES, class_of};
use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::ptr::NonNull;

/// For `#[global_allocator]`.
pub struct Allocator;

/// The header of a cached block, which is owned exclusively by its free list.
#[derive(Clone, Copy)]
struct FreeBlock {
    next: Option<NonNull<FreeBlock>>,
    layout: Layout,
}
const _: () = assert!(size_of::<FreeBlock>() <= BYTES_MIN);

/// The free lists of one thread, by size class.
struct ThreadCache {
    bytes: Cell<usize>,
    bytes_max: Cell<usize>,
    lists: [Cell<Option<NonNull<FreeBlock>>>; CLASSES],
}

thread_local! {
    // Without a destructor, so that it can be used at any time, and allocates nothing itself.
    static CACHE: ThreadCache = const {
        ThreadCache {
            bytes: Cell::new(0),
            bytes_max: Cell::new(0),
            lists: [const { Cell::new(None) }; CLASSES],
        }
    };
}

/// Makes this thread cache up to `kib` KiB of freed blocks. Intended for threads that serve
/// requests, that call [`release`] regularly, and that live as long as their process.
pub fn keep_freed(kib: usize) {
    CACHE.with(|cache| cache.bytes_max.set(kib * 1024));
}

/// Returns this thread's cached blocks to the C library. [`crate::supervise`] calls it.
pub fn release() {
    CACHE.with(ThreadCache::release);
}

/// Returns free pages between allocations to the kernel with madvise(2). The allocator itself
/// returns only the end of a heap, which a few live allocations usually pin after a burst. Takes
/// about a millisecond for 10 MB; other threads that allocate wait for it.
///
/// Source: malloc_trim(3).
pub fn trim() {
    // SAFETY: it takes the allocator's own locks and touches only free memory; the return value
    // does not matter.
    unsafe { libc::malloc_trim(0) };
}

impl ThreadCache {
    #[inline(always)]
    fn take(&self, class: usize) -> Option<(*mut u8, Layout)> {
        let list = self.lists.get(class)?;
        let block = list.get()?;
        // SAFETY: `add` has written a `FreeBlock` to each block of a list, and nobody else uses it.
        let FreeBlock { next, layout } = unsafe { block.read() };
        list.set(next);
        self.bytes.set(self.bytes.get() - layout.size());
        Some((block.as_ptr().cast(), layout))
    }

    /// Returns whether the block was cached.
    ///
    /// # Safety
    /// `block` comes from [`System`] in the `layout` of `class`, and is no longer used.
    #[inline(always)]
    unsafe fn add(&self, class: usize, block: *mut u8, layout: Layout) -> bool {
        let bytes_max = self.bytes_max.get();
        let Some(list) = self.lists.get(class).filter(|_| layout.size() <= bytes_max) else {
            return false;
        };
        // Flush the whole cache; otherwise sizes that are no longer needed would crowd out others.
        if self.bytes.get() + layout.size() > bytes_max {
            self.release();
        }
        let (block, next) = (block.cast::<FreeBlock>(), list.get());
        // SAFETY: the caller gives the block up; each class is large and aligned enough.
        unsafe { block.write(FreeBlock { next, layout }) };
        list.set(NonNull::new(block));
        self.bytes.set(self.bytes.get() + layout.size());
        true
    }

    #[cold]
    fn release(&self) {
        for class in 0..CLASSES {
            while let Some((block, layout)) = self.take(class) {
                // SAFETY: guaranteed by the precondition of `add`.
                unsafe { System.dealloc(block, layout) };
            }
        }
    }
}

// SAFETY: a block has at least the wanted size and alignment (`class_of`), and is owned either by
// one list or by one caller. Nothing here unwinds.
unsafe impl GlobalAlloc for Allocator {
    unsafe fn alloc(&self, wanted: Layout) -> *mut u8 {
        let (class, layout) = class_of(wanted);
        match class.and_then(|class| CACHE.with(|cache| cache.take(class))) {
            Some((block, _)) => block,
            // SAFETY: `layout` is not smaller than `wanted`, which is not empty.
            None => unsafe { System.alloc(layout) },
        }
    }

    // calloc(3) does not touch new pages, so large buffers take no memory until they are used.
    unsafe fn alloc_zeroed(&self, wanted: Layout) -> *mut u8 {
        // SAFETY: as in `alloc`.
        unsafe { System.alloc_zeroed(class_of(wanted).1) }
    }

    unsafe fn dealloc(&self, block: *mut u8, wanted: Layout) {
        let (class, layout) = class_of(wanted);
        // SAFETY: the caller gives up a block that was allocated for `wanted`, and thus with
        // `layout`.
        let add = |class| CACHE.with(|cache| unsafe { cache.add(class, block, layout) });
        if !class.is_some_and(add) {
            // SAFETY: as above.
            unsafe { System.dealloc(block, layout) };
        }
    }

    unsafe fn realloc(&self, block: *mut u8, old: Layout, bytes: usize) -> *mut u8 {
        // SAFETY: the caller guarantees that this is a valid layout.
        let new = unsafe { Layout::from_size_align_unchecked(bytes, old.align()) };
        match (class_of(old).0, class_of(new).0) {
            // SAFETY: blocks without a class are allocated with exactly the requested layout.
            (None, None) => unsafe { System.realloc(block, old, bytes) },
            (from, to) if from == to => block,
            _ => {
                // SAFETY: the caller guarantees that `bytes` is not zero.
                let moved = unsafe { self.alloc(new) };
                if !moved.is_null() {
                    // SAFETY: two different blocks, which both have this many bytes.
                    unsafe { moved.copy_from_nonoverlapping(block, bytes.min(old.size())) };
                    // SAFETY: on success the caller gives up `block`.
                    unsafe { self.dealloc(block, old) };
                }
                moved
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[global_allocator]
    static ALLOCATOR: Allocator = Allocator;

    fn cached_bytes() -> usize {
        CACHE.with(|cache| cache.bytes.get())
    }

    #[test]
    fn thread_cache_is_opt_in_and_bounded() {
        assert!(std::thread::spawn(keep_in_new_thread).join().is_ok());
    }

    fn keep_in_new_thread() {
        let blocks = || vec![vec![7_u8; 70_000]; 100];
        drop(blocks());
        assert_eq!(cached_bytes(), 0);
        keep_freed(1024);
        for block in blocks() {
            drop(block);
            assert!((70_000..=1 << 20).contains(&cached_bytes()));
        }
        let before = cached_bytes();
        let reused = std::hint::black_box(Vec::<u8>::with_capacity(69_999));
        assert!(cached_bytes() + reused.capacity() <= before);
        release();
        assert_eq!(cached_bytes(), 0);
    }

    #[derive(Clone, Copy, PartialEq, Debug)]
    #[repr(align(128))]
    struct Wide(u8);

    proptest! {
        #[test]
        fn realloc_preserves_contents(
            steps in prop::collection::vec((0..8_usize, 0..600_000_usize, 0..20_u32), 0..60),
        ) {
            keep_freed(1024);
            let mut all: [(Vec<u8>, Vec<Wide>); 8] = Default::default();
            for (slot, bytes, shift) in steps {
                let (bytes, mark) = (bytes >> shift, slot as u8);
                let Some((plain, wide)) = all.get_mut(slot) else { continue };
                plain.resize(bytes, mark);
                plain.shrink_to_fit();
                wide.resize(bytes / 128, Wide(mark));
                wide.shrink_to_fit();
                prop_assert!(wide.as_ptr().is_aligned());
            }
            for (mark, (plain, wide)) in (0..).zip(&all) {
                // For mark 0, the first expected vector comes from `alloc_zeroed`.
                prop_assert!(*plain == vec![mark; plain.len()]);
                prop_assert!(*wide == vec![Wide(mark); wide.len()]);
            }
            std::thread::spawn(move || drop(all)).join().map_err(|_| TestCaseError::fail("panic"))?;
        }
    }
}
