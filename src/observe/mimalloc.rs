//! The functions of mimalloc that the node calls. Those beyond the basic ones of `libmimalloc-sys` are declared as in `mimalloc.h`.

pub(crate) use libmimalloc_sys::{mi_free, mi_malloc_aligned, mi_zalloc_aligned};
use std::ffi::{c_char, c_int, c_long, c_void};

/// `mi_option_arena_reserve`.
pub(crate) const ARENA_RESERVE: c_int = 23;

/// Receives a piece of a report, and the argument that was passed with the function.
type Output = unsafe extern "C" fn(text: *const c_char, argument: *mut c_void);

unsafe extern "C" {
    pub(crate) fn mi_collect(force: bool);
    pub(crate) fn mi_option_set(option: c_int, value: c_long);
    pub(crate) fn mi_stats_print_out(output: Option<Output>, argument: *mut c_void);
}
