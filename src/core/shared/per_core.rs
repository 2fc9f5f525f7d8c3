//! The state that each core publishes for the other cores.

use crate::observe::clock::{AtomicSteadyMs, SteadyMs};
use crate::observe::watchdog::Heartbeat;
use crossbeam_utils::CachePadded;
use kvshard::ShardId;
use kvshard::command::ArgsBuf;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

/// Statistics that a core publishes once a turn. Each core's copy has its own cache lines.
#[repr(align(128))]
#[derive(Default)]
pub(crate) struct PerCore {
    pub heartbeat: Arc<Heartbeat>,
    pub connections: AtomicUsize,
    /// Connections that are on their way from other cores.
    pub arriving: AtomicUsize,
    /// Percent of its time that the core has worked lately.
    pub load_percent: AtomicU64,
    /// One more than the epoch of linked keys by which the core has routed commands that it has not posted yet; 0: none.
    pub unposted_epoch: AtomicU64,
    pub subscriptions: AtomicUsize,
    /// The number of this core's subscriptions that may get keyspace events.
    pub event_subscriptions: AtomicUsize,
    /// With `sentinel-fencing`: when a script that had written last ended on this core, by [`Node::steady_ms`](super::Node::steady_ms).
    pub script_write_ms: AtomicI64,
    /// When the core last got a connection or a subscription.
    newcomer_ms: AtomicSteadyMs,
    pub tracking_clients: AtomicUsize,
    /// Batches of keyspace events sent to the core so far; see [`subscribers`](crate::core::subscribers).
    pub events_sent: AtomicU64,
    /// Changes since the start. Every write adds to this counter, so other cores must not read anything else in its cache line.
    pub dirty: CachePadded<AtomicU64>,
    /// Keys, as of the last tenth of a second.
    pub keys: AtomicUsize,
    /// Memory of all of this core's clients, and of the largest evictable one, bytes. Maintained while `maxmemory-clients` is
    /// set.
    pub clients_bytes: AtomicU64,
    pub largest_client: AtomicU64,
    /// Memory of this core's largest client, bytes. Maintained while the clients' account is near its budget.
    pub largest_buffers: AtomicU64,
    /// Number of keys that the eviction policy may choose from, and the eviction score of the best sampled key (0: there is
    /// none). Maintained while `maxmemory` is set.
    pub evictable: AtomicUsize,
    pub candidate_score: AtomicU64,
    /// Memory that this core was asked to free, bytes.
    pub asked_bytes: AtomicU64,
    /// The core expects to free memory by compression once more than this many bytes count against `maxmemory`.
    pub compresses_above: CachePadded<AtomicU64>,
    /// In order: size of the segment, bytes not yet written, fsyncs that delayed writes (`aof_delayed_fsync`), and fsyncs in
    /// flight.
    pub log_bytes: AtomicU64,
    pub log_waiting: AtomicU64,
    pub log_delays: AtomicU64,
    pub log_syncs: AtomicU64,
    /// Memory of this core's idle interpreters, bytes, as of the last tenth of a second.
    pub scripts_bytes: AtomicU64,
    /// Keys of the core's shard that clients may have in their caches.
    pub tracked_keys: AtomicUsize,
    /// The long-running script on this core, if any.
    script: Mutex<Option<ScriptFacts>>,
    /// A kill of that script was requested.
    kills_script: AtomicBool,
    /// Id plus one of the core whose script has held this core's shard for longer than `busy-reply-threshold`. 0: none.
    kept_by: AtomicUsize,
}

/// Information on a long-running script, published for other cores.
#[derive(Clone, Debug)]
pub(crate) struct ScriptFacts {
    pub name: String,
    /// The client's command.
    pub command: ArgsBuf,
    /// When the script started.
    pub began_ms: SteadyMs,
    /// Started by FCALL rather than EVAL.
    pub is_function: bool,
    pub has_written: bool,
    /// The script came from the primary.
    pub is_of_primary: bool,
}

impl PerCore {
    fn lock_script(&self) -> MutexGuard<'_, Option<ScriptFacts>> {
        self.script.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    /// Notes a new connection or subscription, which a SUBSCRIBE is likely to follow.
    pub(crate) fn expect_subscribers(&self, now_ms: SteadyMs) {
        self.newcomer_ms.store(now_ms, Ordering::Relaxed);
    }

    /// Whether a SUBSCRIBE may be among the core's unread input.
    pub(crate) fn expects_subscribers(&self, now_ms: SteadyMs) -> bool {
        const EXPECTED_MS: i64 = 1000;
        now_ms - self.newcomer_ms.load(Ordering::Relaxed) < EXPECTED_MS
    }

    /// Records that the long-running script has written.
    pub(crate) fn script_has_written(&self) {
        self.lock_script().iter_mut().for_each(|script| script.has_written = true);
    }

    pub(crate) fn set_script(&self, facts: Option<ScriptFacts>) {
        let mut script = self.lock_script();
        if facts.is_none() {
            self.kills_script.store(false, Ordering::SeqCst);
        }
        *script = facts;
    }

    pub(crate) fn script(&self) -> Option<ScriptFacts> {
        self.lock_script().clone()
    }

    /// Asks the core to kill its long-running script. False if the script has ended: the request must not hit the next one.
    pub(crate) fn request_kill(&self) -> bool {
        let script = self.lock_script();
        self.kills_script.store(script.is_some(), Ordering::SeqCst);
        script.is_some()
    }

    /// Whether a kill of the script was requested since the last call.
    pub(crate) fn take_kill(&self) -> bool {
        self.kills_script.load(Ordering::Relaxed) && self.kills_script.swap(false, Ordering::SeqCst)
    }

    /// Marks this core's shard as held by a busy script on `core`.
    pub(crate) fn begin_busy(&self, core: ShardId) {
        self.kept_by.store(core.index() + 1, Ordering::SeqCst);
    }

    /// Clears the busy mark, unless another core's script has set it.
    pub(crate) fn end_busy(&self, core: ShardId) {
        let _kept_by_another = self.kept_by.compare_exchange(core.index() + 1, 0, Ordering::SeqCst, Ordering::SeqCst);
    }

    /// The number of the core whose busy script holds this core's shard.
    pub(super) fn keeper(&self) -> Option<usize> {
        self.kept_by.load(Ordering::Relaxed).checked_sub(1)
    }

    #[inline]
    pub(crate) fn is_busy(&self) -> bool {
        self.kept_by.load(Ordering::Relaxed) != 0
    }

    /// The published eviction score and number of evictable keys. Both are 0 while a busy script holds the shard.
    pub(crate) fn candidate(&self) -> (u64, usize) {
        if self.is_busy() {
            (0, 0)
        } else {
            (self.candidate_score.load(Ordering::Relaxed), self.evictable.load(Ordering::Relaxed))
        }
    }

    /// Publishes this core's best eviction score and its number of evictable keys.
    pub(crate) fn publish_candidate(&self, score: u64, evictable: usize) {
        // Every evicting core reads these values, so this core writes them only when they have changed, and the number only when
        // it has changed by a sixty-fourth.
        if self.candidate_score.load(Ordering::Relaxed) != score {
            self.candidate_score.store(score, Ordering::Relaxed);
        }
        if self.evictable.load(Ordering::Relaxed).abs_diff(evictable) > evictable / 64 {
            self.evictable.store(evictable, Ordering::Relaxed);
        }
    }
}
