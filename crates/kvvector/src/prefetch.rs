//! Asks the processor to load memory ahead of its use. A walk of the graph spends most of its time on cache misses without this.
//!
//! The target is the second-level cache, which can have more misses under way than the first.

const LINE_BYTES: usize = 64;
/// The processor continues a longer run by itself.
const RUN_BYTES_MAX: usize = 1536;

#[inline(always)]
pub(crate) fn prefetch<T>(items: &[T]) {
    for offset in (0..size_of_val(items).min(RUN_BYTES_MAX)).step_by(LINE_BYTES) {
        prefetch_line(items.as_ptr().cast::<u8>().wrapping_add(offset));
    }
}

#[inline(always)]
fn prefetch_line(address: *const u8) {
    #[cfg(target_arch = "x86_64")]
    // SAFETY: a prefetch is a hint; it never faults, whatever the address.
    unsafe {
        std::arch::x86_64::_mm_prefetch::<{ std::arch::x86_64::_MM_HINT_T1 }>(address.cast());
    }
    #[cfg(all(target_arch = "aarch64", not(miri)))]
    // SAFETY: a prefetch is a hint; it never faults, whatever the address, and changes no register, flag or memory.
    unsafe {
        std::arch::asm!("prfm pldl2keep, [{}]", in(reg) address, options(nostack, readonly, preserves_flags));
    }
    #[cfg(not(any(target_arch = "x86_64", all(target_arch = "aarch64", not(miri)))))]
    let _hint_only = address;
}
