//! Frees deleted values a slice at a time, and returns what mimalloc keeps of large blocks to the system. Slabs are
//! [compaction](crate::core::compaction)'s.

use crate::core::counters::Counters;
use crate::core::store::Store;
use crate::core::view::CoreView;
use crate::observe::memory;

/// Elements of deleted values that one turn frees.
const FREE_BUDGET: usize = 1000;
/// It frees them in steps, and for no longer than this: each long element may take a system call.
const STEP_BUDGET: usize = 32;
const SLICE_NANOS: u64 = 100_000;
/// Time spent on trash after which an idle core sleeps briefly: a thread that wakes on its CPU would wait for the scheduler's tick.
const FREE_NANOS_MAX: u64 = 400_000;
/// Memory usage in bytes up to which a core searches for free memory to return to the system. The search walks all of it, about
/// 0.2 ms for 64 MiB.
const TIDIED_BYTES_MAX: u64 = 256 << 20;
/// The same limit for an idle core after much has been freed.
const TIDIED_AT_REST_MAX: u64 = 4 << 30;
/// Bytes freed process-wide after which an idle core, or (`WORTH_INTERRUPTING`) a busy one, searches for memory to return. The
/// count is process-wide because one core may free another's blocks.
const WORTH_TIDYING: u64 = 1 << 20;
const WORTH_INTERRUPTING: u64 = 64 << 20;

/// What a core has freed, and whether it was idle at the last cron run.
#[derive(Default)]
pub(crate) struct Reclaimer {
    /// Commands and reads so far.
    processed: u64,
    /// There have been commands or reads since memory was last tidied.
    is_untidy: bool,
    /// The most bytes that the process had in use since memory was last tidied.
    used_most: u64,
    has_trash: bool,
    /// Time spent on trash without a pause.
    trash_nanos: u64,
}

impl Reclaimer {
    /// Frees a slice of the deleted values. True if the next one is to follow at once.
    pub(crate) fn free_trash(&mut self, view: &CoreView, store: &mut Store) -> bool {
        let mut has_more = false;
        for shard in store.with_trash() {
            let trash = &mut shard.trash;
            let began = view.time.nanos();
            for _ in 0..FREE_BUDGET / STEP_BUDGET {
                trash.free_some(STEP_BUDGET);
                if trash.is_empty() || view.time.nanos() - began >= SLICE_NANOS {
                    break;
                }
            }
            self.trash_nanos += view.time.nanos() - began;
            has_more |= !trash.is_empty();
        }
        self.has_trash = has_more;
        let goes_on = has_more && self.trash_nanos < FREE_NANOS_MAX;
        if !goes_on {
            self.trash_nanos = 0;
        }
        goes_on
    }

    /// Returns free memory to the system when the core has just become idle or much has been freed, unless there is too much
    /// memory to search.
    pub(crate) fn purge(&mut self, counters: &Counters) {
        if self.has_trash {
            return;
        }
        let processed = counters.commands_processed + counters.reads_processed;
        let used = memory::used();
        let freed = self.used_most.saturating_sub(used);
        let is_at_rest = processed == self.processed;
        let is_due = if is_at_rest { self.is_untidy || freed > WORTH_TIDYING } else { freed > WORTH_INTERRUPTING };
        let looks_through = if is_at_rest && freed > used / 8 { TIDIED_AT_REST_MAX } else { TIDIED_BYTES_MAX };
        if is_due && used <= looks_through {
            memory::purge();
        }
        *self = Reclaimer {
            processed,
            is_untidy: !is_at_rest,
            used_most: if is_due { used } else { used.max(self.used_most) },
            ..*self
        };
    }
}
