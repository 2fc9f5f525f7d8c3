//! Figures of memory: the sums of the [accounts](kvheap::account), which a simulated node replaces, and what the kernel reports.

use super::slabs;
use kvheap::Account;
use kvheap::budget::{self, Balances};
use libmimalloc_sys::{mi_collect, mi_stats_print_out};
use std::ffi::{CStr, c_char, c_void};
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

/// The most memory in use that has been seen, and when.
#[derive(Default)]
pub(crate) struct Peak {
    bytes: AtomicU64,
    at_ms: AtomicI64,
}

impl Peak {
    /// Takes note of the bytes in use at `now` (milliseconds since 1970); returns the peak.
    pub(crate) fn note(&self, used: u64, now: i64) -> u64 {
        let earlier = self.bytes.fetch_max(used, Ordering::Relaxed);
        if used > earlier {
            self.at_ms.store(now, Ordering::Relaxed);
        }
        earlier.max(used)
    }

    /// Seconds since 1970.
    pub(crate) fn at_seconds(&self) -> i64 {
        self.at_ms.load(Ordering::Relaxed) / 1000
    }
}

/// Bytes of all accounts, rounded up as the allocator's size classes are.
pub(crate) fn used() -> u64 {
    #[cfg(test)]
    if super::clock::simulated::is_on() {
        return simulated::counted() + simulated::BUFFERS;
    }
    Balances::read().total()
}

/// All accounts, for a report. A simulated node has none.
pub(crate) fn balances() -> Balances {
    #[cfg(test)]
    if super::clock::simulated::is_on() {
        return Balances::default();
    }
    Balances::read()
}

/// The bytes that count against `maxmemory`.
pub(crate) fn counted() -> u64 {
    #[cfg(test)]
    return simulated::counted();
    #[cfg(not(test))]
    budget::counted()
}

/// Bytes of data that this thread has allocated, less those that it has freed: only differences have a meaning.
#[inline]
pub(crate) fn data_of_this_thread() -> i64 {
    #[cfg(test)]
    if super::clock::simulated::is_on() {
        return simulated::counted() as i64;
    }
    Account::Data.of_this_thread()
}

/// Sets the limits from which the budgets follow, bytes; 0 and `None`: no limit. The nodes of unit tests share a process, and set none.
pub(crate) fn set_limits(maxmemory: u64, headroom: Option<u64>) {
    if !cfg!(test) {
        budget::set_limits(if maxmemory > 0 { maxmemory } else { budget::UNLIMITED }, headroom.unwrap_or(budget::UNLIMITED));
    }
}

/// The process's resident bytes, if the kernel reports them.
pub(crate) fn resident() -> Option<u64> {
    resident_and_of_files().map(|(resident, _)| resident)
}

fn resident_and_of_files() -> Option<(u64, u64)> {
    let text = std::fs::read_to_string("/proc/self/statm").ok()?;
    let mut figures = text.split(' ').skip(1).map(|pages| Some(pages.parse::<u64>().ok()? * system_figure(libc::_SC_PAGESIZE)));
    figures.next()?.zip(figures.next()?)
}

/// The resident bytes that are not a file's.
pub(crate) fn anonymous() -> Option<u64> {
    resident_and_of_files().map(|(resident, of_files)| resident.saturating_sub(of_files))
}

/// Bytes of memory the machine has.
pub(crate) fn of_the_machine() -> u64 {
    system_figure(libc::_SC_PHYS_PAGES) * system_figure(libc::_SC_PAGESIZE)
}

fn system_figure(name: i32) -> u64 {
    // SAFETY: the call takes a number and touches no memory of ours; an unknown name gives -1.
    unsafe { libc::sysconf(name) }.max(0) as u64
}

/// Gives the rest of mimalloc's free memory back to the system, as far as this thread can: a page or two of each freed block.
pub(crate) fn purge() {
    // All threads of all simulated nodes share one heap.
    #[cfg(test)]
    if super::clock::simulated::is_on() {
        return;
    }
    // SAFETY: collects this thread's free pages; no allocation in use is touched.
    unsafe { mi_collect(true) }
}

/// Makes the C libraries of all threads share one heap. glibc would otherwise reserve 64 MiB of addresses for each thread.
pub(crate) fn share_c_heap() {
    #[cfg(target_env = "gnu")]
    // SAFETY: the call takes numbers, and affects only later allocations.
    unsafe {
        libc::mallopt(libc::M_ARENA_MAX, 1);
    }
}

/// Makes the large blocks of C libraries mappings from now on. glibc would otherwise raise that threshold with each one that is
/// freed, and then keep megabytes for each thread.
pub(crate) fn map_large_c_blocks() {
    #[cfg(target_env = "gnu")]
    // SAFETY: the call takes numbers, and affects only later allocations.
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, 128 << 10);
    }
}

/// The allocator's report on itself.
pub(crate) fn allocator_report() -> String {
    unsafe extern "C" fn append(text: *const c_char, out: *mut c_void) {
        // SAFETY: mimalloc passes a C string, and `out` as it was given below: the `Vec` that lives in the caller's frame.
        unsafe { (*out.cast::<Vec<u8>>()).extend_from_slice(CStr::from_ptr(text).to_bytes()) };
    }
    let kvheap::Usage { active, reclaimable, dirty, .. } = slabs::usage();
    let mut out = format!("slabs: {active} bytes active, {reclaimable} reclaimable, {dirty} empty and resident\n").into_bytes();
    // SAFETY: `append` expects the argument passed with it, and is called before this returns, on this thread.
    unsafe { mi_stats_print_out(Some(append), (&raw mut out).cast()) };
    String::from_utf8_lossy(&out).into_owned()
}

/// The memory usage of a simulated node. The process's real usage is not reproducible from a seed.
#[cfg(test)]
pub(crate) mod simulated {
    use std::cell::Cell;

    /// What a node without keys uses, bytes.
    pub(crate) const WITHOUT_KEYS: u64 = 1 << 20;
    /// What the accounts beside the data hold: more than any limit, so that a node that counted them would evict all keys.
    pub(crate) const BUFFERS: u64 = 4 << 20;
    /// Replaces `maxmemory` as the limit on what one value may reserve. That limit changes replies, and the oracle is not told when
    /// each shard takes over a new one.
    pub(crate) const VALUE_BYTES_MAX: u64 = 64 << 10;

    thread_local! {
        /// Bytes that count against `maxmemory`, as the simulation says.
        pub static USED: Cell<u64> = const { Cell::new(WITHOUT_KEYS) };
        /// Whether the running node is the one that `USED` describes. Other nodes use no memory for keys.
        pub static HAS_KEYS: Cell<bool> = const { Cell::new(false) };
        /// If set, the real bytes of data count instead of `USED`: those that this thread has allocated beyond so many.
        pub static REAL_BEYOND: Cell<Option<i64>> = const { Cell::new(None) };
    }

    pub(crate) fn counted() -> u64 {
        match REAL_BEYOND.get() {
            Some(bytes) => WITHOUT_KEYS.saturating_add_signed(kvheap::Account::Data.of_this_thread() - bytes),
            None if HAS_KEYS.get() => USED.get(),
            None => WITHOUT_KEYS,
        }
    }
}
