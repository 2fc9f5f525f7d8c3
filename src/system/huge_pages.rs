//! Transparent huge pages: whether the node may use them, and the thread that moves full slabs onto them.
//!
//! The kernel copies 2 MiB for each, and may first have to compact the host's memory. So no core does this.

use super::process;
use crate::observe::slabs;
use kvheap::{Collapse, HUGE_PAGE_BYTES};
use std::fs;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// The least time between two passes over the heap, and the wait after the kernel has refused a huge page.
const REST: Duration = Duration::from_secs(1);
/// A pass is followed by so many times the time that it has spent on regions that stay as they are.
const REST_FACTOR: u32 = 100;

/// Keeps the kernel from choosing huge pages by itself, and with `is_disabled` from giving any. True if the node can ask for them.
pub(crate) fn prepare(is_disabled: bool) -> bool {
    let root = Path::new("/");
    let is_possible = !is_disabled
        && !process::are_huge_pages_disabled()
        && setting(root, "hpage_pmd_size").and_then(|text| text.trim().parse().ok()) == Some(HUGE_PAGE_BYTES)
        && slabs::can_collapse();
    let is_usable = is_possible
        && match mode(root).as_deref() {
            Some("madvise") => true,
            Some("always") => process::disable_unadvised_huge_pages(),
            _ => false,
        };
    if !is_usable {
        process::disable_huge_pages();
    }
    is_usable
}

/// The host's mode: `always`, `madvise` or `never`. `None` if its kernel has no huge pages. Tests put a directory in place of `/`.
pub(super) fn mode(root: &Path) -> Option<String> {
    Some(setting(root, "enabled")?.split_once('[')?.1.split_once(']')?.0.to_owned())
}

fn setting(root: &Path, name: &str) -> Option<String> {
    fs::read_to_string(root.join("sys/kernel/mm/transparent_hugepage").join(name)).ok()
}

/// The thread's body. A heap that does not change costs one comparison a second.
pub(crate) fn run() -> ! {
    // The bytes of slabs before the last pass, if that has left nothing to do.
    let mut settled = None;
    loop {
        sleep(REST);
        let active = slabs::usage().active;
        if settled != Some(active) {
            settled = pass().then_some(active);
        }
    }
}

/// Tries each full region once. False if another pass may achieve more.
fn pass() -> bool {
    let mut attempts = slabs::collapse_each();
    let mut is_settled = true;
    let mut in_vain = Duration::ZERO;
    while !slabs::is_under_pressure() {
        let began = Instant::now();
        let Some(outcome) = attempts.next() else {
            sleep(in_vain * REST_FACTOR);
            return is_settled;
        };
        match outcome {
            // A collapse holds up the page faults of all threads, so these get at least half of the time.
            Collapse::Done => sleep(began.elapsed()),
            Collapse::Refused => sleep(REST),
            Collapse::TooSparse => in_vain += began.elapsed(),
        }
        is_settled &= outcome == Collapse::TooSparse;
    }
    false
}
