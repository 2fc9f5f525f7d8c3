//! The functions of mimalloc that the node calls, as `mimalloc.h` declares them. `build.rs` compiles the library, and says why.

use std::ffi::{c_char, c_int, c_long, c_void};

/// Receives a piece of a report, and the argument that was passed with the function.
type Output = unsafe extern "C" fn(text: *const c_char, argument: *mut c_void);

unsafe extern "C" {
    pub fn mi_malloc(size: usize) -> *mut c_void;
    pub fn mi_malloc_aligned(size: usize, alignment: usize) -> *mut c_void;
    pub fn mi_zalloc(size: usize) -> *mut c_void;
    pub fn mi_zalloc_aligned(size: usize, alignment: usize) -> *mut c_void;
    pub fn mi_realloc(block: *mut c_void, size: usize) -> *mut c_void;
    pub fn mi_realloc_aligned(block: *mut c_void, size: usize, alignment: usize) -> *mut c_void;
    pub fn mi_free(block: *mut c_void);
    pub fn mi_collect(force: bool);
    pub fn mi_option_get(option: c_int) -> c_long;
    pub fn mi_option_set(option: c_int, value: c_long);
    pub fn mi_stats_print_out(output: Option<Output>, argument: *mut c_void);
}

#[cfg(test)]
mod tests {
    use super::*;

    unsafe extern "C" {
        fn mi_usable_size(block: *const c_void) -> usize;
    }

    /// An installed program took 67 instead of 59 bytes a key, because its mimalloc was compiled to round to 16 bytes.
    #[test]
    fn small_blocks_are_rounded_to_eight_bytes() {
        for size in 1..=64 {
            let block = vec![0u8; size];
            // SAFETY: mimalloc is the global allocator of the unit tests, so the block is one of its own.
            let taken = unsafe { mi_usable_size(block.as_ptr().cast()) };
            assert_eq!(taken, size.next_multiple_of(8), "a block of {size} bytes");
        }
    }
}
