//! The global allocator: mimalloc, which takes half the CPU time of glibc's.
//!
//! The `mimalloc` crate always calls the functions for aligned blocks. Unless a block of the right size is at hand,
//! those take a slow path and a block of the next size class, so this calls the plain functions where they suffice.
#![allow(unsafe_code, reason = "implements GlobalAlloc")]

use std::alloc::{GlobalAlloc, Layout};

use mimalloc::MiMalloc;

/// The alignment of every block of mimalloc.
const BLOCK_ALIGNMENT: usize = size_of::<usize>();

// SAFETY: the signatures are those of mimalloc.h.
unsafe extern "C" {
    safe fn mi_malloc(size: usize) -> *mut u8;
    safe fn mi_zalloc(size: usize) -> *mut u8;
    fn mi_realloc(block: *mut u8, size: usize) -> *mut u8;
}

struct Allocator;

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

// SAFETY: each block has the layout's size and alignment, and mimalloc frees and resizes the blocks of all its functions.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if layout.align() <= BLOCK_ALIGNMENT {
            return mi_malloc(layout.size());
        }
        // SAFETY: the caller upholds the same contract.
        unsafe { MiMalloc.alloc(layout) }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        if layout.align() <= BLOCK_ALIGNMENT {
            return mi_zalloc(layout.size());
        }
        // SAFETY: the caller upholds the same contract.
        unsafe { MiMalloc.alloc_zeroed(layout) }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the caller upholds the same contract.
        unsafe { MiMalloc.dealloc(block, layout) }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the block is from this allocator, with this layout.
        unsafe {
            if layout.align() <= BLOCK_ALIGNMENT {
                mi_realloc(block, size)
            } else {
                MiMalloc.realloc(block, layout, size)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    // SAFETY: the signature is that of mimalloc.h.
    unsafe extern "C" {
        fn mi_usable_size(block: *const u8) -> usize;
    }

    #[test]
    fn blocks_of_a_size_class_are_not_padded() {
        for size in [48, 96, 320, 1280] {
            for block in (0..10_000).map(|_| vec![1_u64; size / 8]).collect::<Vec<_>>() {
                // SAFETY: the block is allocated.
                assert_eq!(unsafe { mi_usable_size(block.as_ptr().cast()) }, size);
            }
        }
    }

    #[test]
    fn large_alignments_survive_growth() {
        #[repr(align(128))]
        struct Aligned(u8);
        let mut items = Vec::new();
        for number in 0..=u8::MAX {
            items.reserve_exact(1);
            items.push(Aligned(number));
            assert!(items.as_ptr().is_aligned());
        }
        assert!(items.iter().map(|item| item.0).eq(0..=u8::MAX));
    }
}
