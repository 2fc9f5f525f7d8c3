//! What the cores of a node share. A command on one key writes nothing here but its own core's [`PerCore`].

use super::diagnosis::timeline::Timeline;
use super::search::NodeSearch;
use crate::acl::{self, Users};
use crate::core::registry::Registry;
use crate::core::scripts::ScriptCache;
use crate::exchange::Asker;
use crate::exchange::backup::BackupOrder;
use crate::exchange::coordinator::{Order, ToCore, ToCores};
use crate::exchange::functions::NewestFunctions;
use crate::exchange::persistence::Persistence;
use crate::exchange::replication::Replication;
use crate::exchange::slots::NewestSlots;
use crate::exchange::worker::Worker;
use crate::observe::clock::Moment;
use crate::observe::cpu::CpuTime;
use crate::observe::slowlog::REASONS;
use crate::observe::watchdog::Heartbeat;
use crate::observe::{events, log, supervisor};
use crate::system::oom_score;
use crossbeam_channel::Sender;
use crossbeam_utils::CachePadded;
use kvconfig::structures::PrimaryAddress;
use kvconfig::{Config, Mode, values::*};
use kvshard::command::ArgsBuf;
use kvshard::keyspace::ClientId;
use kvshard::keyspace::slot::Partition;
use kvshard::{Error, ShardId};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

pub(crate) struct Node {
    pub mode: Mode,
    pub cores: usize,
    /// How many of them run without io_uring.
    pub cores_on_epoll: AtomicUsize,
    pub tls: crate::tls::Current,
    /// Which core has which slots.
    pub partition: Partition,
    pub layout: super::layout::Layout,
    pub registry: Registry,
    /// The newest configuration; each core has its own `Arc` of it.
    pub config: Mutex<Arc<Config>>,
    pub config_file: Option<PathBuf>,
    /// The newest users; each core has its own `Arc` of them.
    pub users: Mutex<Arc<Users>>,
    /// The ACL LOG, shared by all cores.
    pub acl_log: Mutex<acl::Log>,
    pub run_id: String,
    pub started: Moment,
    pub next_client_id: CachePadded<AtomicU64>,
    /// Cores with a script that has used up its time slice.
    pub long_scripts: AtomicUsize,
    /// Clients that are blocked on keys of several shards.
    pub spanning_waiters: AtomicUsize,
    /// The next entry's number in each log of commands, by [`Reason`](crate::observe::slowlog::Reason).
    pub next_log_ids: CachePadded<[AtomicU64; REASONS]>,
    /// The process's CPU time when HOTKEYS started counting.
    pub hot_keys_cpu: Mutex<CpuTime>,
    pub timeline: Mutex<Timeline>,
    pub per_core: Vec<PerCore>,
    pub channels: super::channels::ChannelDirectory,
    /// Connections with MONITOR, over all cores.
    pub monitors: AtomicUsize,
    /// Clients with CLIENT TRACKING.
    pub tracking_clients: AtomicUsize,
    /// Connections that MIGRATE keeps to other nodes.
    pub migrate_sockets: AtomicUsize,
    /// Number of gatherings (jobs sent to several cores) in flight.
    pub gatherings: CachePadded<AtomicUsize>,
    pub pause: Pause,
    pub shutdown: Shutdown,
    pub order: crate::exchange::commit::CommitOrder,
    pub persistence: Persistence,
    pub replication: Replication,
    pub scripts: ScriptCache,
    pub functions: NewestFunctions,
    pub search: NodeSearch,
    /// `None`: the node is not in a cluster.
    pub slots: Option<NewestSlots>,
    /// The fields of INFO's section `sentinel`. Empty in a node with data.
    pub sentinel_info: Mutex<String>,
    pub to_coordinator: Sender<Order>,
    pub worker: Worker,
    pub peak_memory: crate::observe::memory::Peak,
    /// Cores whose logs are so far behind that writes wait.
    pub full_logs: AtomicUsize,
    pub evictions: Evictions,
    pub defrag: super::compaction::defrag::Cycles,
    /// `None` without `tiering-dir`.
    pub tiering: Option<super::tiering::Tiering>,
    /// Set once, before the cores begin.
    pub relisten: OnceLock<Relisten>,
}

/// Replaces the listening TCP sockets with those of the given configuration. False: that failed, the reason is logged, and the
/// old sockets keep listening.
pub(crate) type Relisten = Box<dyn Fn(&Config) -> bool + Send + Sync>;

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
    /// Those of them that may get keyspace events.
    pub event_subscriptions: AtomicUsize,
    /// With `sentinel-fencing`: when a script that had written last ended on this core, by [`Node::steady_ms`].
    pub script_write_ms: AtomicI64,
    /// When the core last got a connection or a subscription, milliseconds since 1970.
    newcomer_ms: AtomicI64,
    pub tracking_clients: AtomicUsize,
    /// Batches of keyspace events sent to the core so far; see [`subscribers`](super::subscribers).
    pub events_sent: AtomicU64,
    /// Changes since the start. Every write adds to it, so other cores must not read anything else in its cache line.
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
    /// When the script started, milliseconds since 1970.
    pub began_ms: i64,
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
    pub(crate) fn expect_subscribers(&self, now_ms: i64) {
        self.newcomer_ms.store(now_ms, Ordering::Relaxed);
    }

    /// Whether a SUBSCRIBE may be among the core's unread input.
    pub(crate) fn expects_subscribers(&self, now_ms: i64) -> bool {
        const EXPECTED_MS: i64 = 1000;
        (now_ms - self.newcomer_ms.load(Ordering::Relaxed)).abs() < EXPECTED_MS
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
        // Every evicting core reads these, so they are written only when they have changed: the number by a sixty-fourth.
        if self.candidate_score.load(Ordering::Relaxed) != score {
            self.candidate_score.store(score, Ordering::Relaxed);
        }
        if self.evictable.load(Ordering::Relaxed).abs_diff(evictable) > evictable / 64 {
            self.evictable.store(evictable, Ordering::Relaxed);
        }
    }
}

/// Node-wide eviction state. It changes with every eviction, so it has a cache line of its own.
#[repr(align(128))]
#[derive(Default)]
pub(crate) struct Evictions {
    /// Keys evicted since the start.
    pub keys: AtomicU64,
    /// Memory that cores were asked to free but have not freed yet, bytes.
    pub owed_bytes: AtomicU64,
    pub exceeded: Exceeded,
}

/// How long memory has been above a limit: `maxmemory`, or that of fragmentation. Times are microseconds since the node's start.
#[derive(Default)]
pub(crate) struct Exceeded {
    /// When memory use last rose above the limit; 0: it is not above.
    since: AtomicU64,
    /// Total length of all earlier periods above the limit.
    before: AtomicU64,
}

impl Exceeded {
    /// Notes whether the memory is above the limit at `now`.
    #[inline]
    pub(crate) fn note(&self, is_above: bool, now: impl Fn() -> u64) {
        if is_above == (self.since.load(Ordering::Relaxed) > 0) {
            return;
        }
        if is_above {
            // Another core may have noticed it first.
            let _earlier = self.since.compare_exchange(0, now().max(1), Ordering::Relaxed, Ordering::Relaxed);
        } else {
            let since = self.since.swap(0, Ordering::Relaxed);
            if since > 0 {
                self.before.fetch_add(now().saturating_sub(since), Ordering::Relaxed);
            }
        }
    }

    /// Total time above the limit, and the length of the current period (0: there is none), microseconds.
    pub(crate) fn lengths(&self, now: u64) -> (u64, u64) {
        let since = self.since.load(Ordering::Relaxed);
        let current = if since > 0 { now.saturating_sub(since) } else { 0 };
        (self.before.load(Ordering::Relaxed) + current, current)
    }

    /// CONFIG RESETSTAT. An ongoing period above the limit counts from when it is next noticed.
    pub(crate) fn reset(&self) {
        self.since.store(0, Ordering::Relaxed);
        self.before.store(0, Ordering::Relaxed);
    }
}

/// CLIENT PAUSE. Changed rarely, read only while `until_ms` is not 0.
#[derive(Default)]
pub(crate) struct Pause {
    /// Milliseconds since 1970; 0: no pause.
    pub until_ms: AtomicI64,
    /// Only commands that may write wait.
    pub writes_only: AtomicBool,
}

impl Pause {
    /// Whether commands have to wait now, and whether only writing ones.
    #[inline]
    pub(crate) fn active(&self, now: i64) -> Option<bool> {
        let until_ms = self.until_ms.load(Ordering::Relaxed);
        (until_ms > now).then(|| self.writes_only.load(Ordering::Relaxed))
    }
}

/// Shutdown state. A client or a signal asks for shutdown (`wanted`); after an optional last save, all cores are told to stop
/// (`requested`).
#[derive(Default)]
pub(crate) struct Shutdown {
    /// The node is a Sentinel beside a node with data: the process outlives it. Set at the start.
    pub spares_process: bool,
    requested: AtomicBool,
    wanted: AtomicBool,
    /// The shutdown was aborted; the clients that wait for it have not been told yet.
    aborted: AtomicBool,
    /// Deadline of the wait for replicas, milliseconds since 1970; 0: shutdown has not begun.
    until_ms: AtomicI64,
    /// The replicas have caught up, or the wait for them has timed out.
    replicas_done: AtomicBool,
    /// Number of cores that have no cross-core work in flight any more.
    quiet: AtomicUsize,
    pending: Mutex<PendingShutdown>,
}

#[derive(Default)]
struct PendingShutdown {
    options: ShutdownOptions,
    /// Clients that get an error if the shutdown fails or is aborted; if it succeeds, their connections just close.
    askers: Vec<Asker>,
}

/// Options of SHUTDOWN.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct ShutdownOptions {
    pub no_save: bool,
    pub save: bool,
    pub now: bool,
    /// Shut down even if the last save fails, or if `safe` forbids it.
    pub force: bool,
    /// In a cluster, refuse if the node is a primary with slots.
    pub safe: bool,
    /// In a cluster, have a replica take over as the node ends.
    pub failover: bool,
}

impl Shutdown {
    /// Makes all cores stop after the current turn.
    pub(crate) fn request(&self) {
        self.requested.store(true, Ordering::SeqCst);
    }

    /// Asks for a shutdown. The first core checks for it once a turn.
    pub(crate) fn want(&self, options: ShutdownOptions, asker: Option<Asker>) {
        if !self.wanted.load(Ordering::SeqCst) {
            log::warning("User requested shutdown...");
            if !self.spares_process {
                supervisor::tell("STOPPING=1");
            }
        }
        let mut pending = self.pending();
        pending.options = options;
        pending.askers.extend(asker);
        self.wanted.store(true, Ordering::SeqCst);
    }

    #[inline]
    pub(crate) fn wanted(&self) -> Option<ShutdownOptions> {
        self.wanted.load(Ordering::Relaxed).then(|| self.pending().options)
    }

    /// Runs `step` if a shutdown is pending (wanted, but neither aborted nor decided); that state cannot change meanwhile. Every
    /// shutdown step goes through here, so none runs after an acknowledged SHUTDOWN ABORT.
    pub(crate) fn if_pending<T>(&self, step: impl FnOnce() -> T) -> Option<T> {
        let _unchanged = self.pending();
        (self.wanted.load(Ordering::SeqCst) && !self.is_aborted() && !self.is_requested()).then(step)
    }

    /// Aborts a pending shutdown. If this returns true, the caller must ensure that [`Node::call_off_shutdown`] is called.
    #[must_use]
    pub(crate) fn abort(&self) -> bool {
        self.if_pending(|| self.aborted.store(true, Ordering::SeqCst)).is_some()
    }

    /// Makes a pending shutdown final.
    pub(crate) fn decide(&self) {
        self.if_pending(|| self.request());
    }

    #[inline]
    pub(crate) fn is_aborted(&self) -> bool {
        self.aborted.load(Ordering::Relaxed)
    }

    /// Number of clients that have sent SHUTDOWN and wait for its outcome.
    pub(crate) fn askers(&self) -> usize {
        self.pending().askers.len()
    }

    /// From now on writes wait, until the node ends or [`Node::call_off_shutdown`].
    pub(crate) fn wait_for_replicas(&self, until_ms: i64) {
        self.if_pending(|| self.until_ms.store(until_ms, Ordering::SeqCst));
    }

    /// Deadline of the wait for replicas, even if that wait is over; 0: shutdown has not begun.
    #[inline]
    pub(crate) fn until_ms(&self) -> i64 {
        self.until_ms.load(Ordering::Relaxed)
    }

    /// Ends the wait for replicas.
    pub(crate) fn replicas_are_done(&self) {
        self.replicas_done.store(true, Ordering::SeqCst);
    }

    pub(crate) fn has_waited(&self) -> bool {
        self.replicas_done.load(Ordering::SeqCst)
    }

    /// Counts one more core that has no cross-core work in flight.
    pub(crate) fn count_quiet(&self) {
        self.quiet.fetch_add(1, Ordering::SeqCst);
    }

    pub(crate) fn quiet(&self) -> usize {
        self.quiet.load(Ordering::SeqCst)
    }

    fn pending(&self) -> MutexGuard<'_, PendingShutdown> {
        self.pending.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    #[inline]
    pub(crate) fn is_requested(&self) -> bool {
        self.requested.load(Ordering::Relaxed)
    }
}

const NOT_BUSY: Error = Error::Text("NOTBUSY No scripts in execution right now.");

/// The error that clients get while a script runs for too long.
pub(crate) fn busy_error(is_function: bool) -> Error {
    Error::Text(match is_function {
        false => "BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.",
        true => "BUSY Redis is busy running a script. You can only call FUNCTION KILL or SHUTDOWN NOSAVE.",
    })
}

/// Logs a failed shutdown, with the same text as Redis.
pub(crate) fn tell_end_failed(why: &str) {
    log::warning(why);
    log::warning("Errors trying to shut down the server. Check the logs for more information.");
}

impl Node {
    /// Kills the long-running script, unless it has written. `is_function`: kill one started by FCALL.
    pub(crate) fn kill_script(&self, is_function: bool) -> Result<(), Error> {
        let long: Vec<(&PerCore, ScriptFacts)> = self.per_core.iter().filter_map(|core| Some((core, core.script()?))).collect();
        let of_kind = long.iter().filter(|(_, facts)| facts.is_function == is_function);
        let Some((core, facts)) = of_kind.min_by_key(|(_, facts)| (facts.has_written, facts.is_of_primary)) else {
            let other = long.first().map(|(_, facts)| busy_error(facts.is_function));
            return Err(other.unwrap_or(NOT_BUSY));
        };
        if facts.is_of_primary {
            return Err(Error::Text(
                "UNKILLABLE The busy script was sent by a master instance in the context of replication and cannot be killed.",
            ));
        }
        if facts.has_written {
            return Err(Error::Text(
                "UNKILLABLE Sorry the script already executed write commands against the dataset. You can either wait the script termination \
                 or kill the server in a hard way using the SHUTDOWN NOSAVE command.",
            ));
        }
        #[cfg(test)]
        super::trace::tell(super::trace::Event::Kill);
        if core.request_kill() { Ok(()) } else { Err(NOT_BUSY) }
    }

    /// The BUSY error for clients that need a shard that a busy script holds.
    pub(crate) fn busy_error_of(&self, shard: ShardId) -> Error {
        let keeper = self.per_core[shard].kept_by.load(Ordering::Relaxed).checked_sub(1);
        let facts = keeper.and_then(|core| self.per_core.get(core)?.script());
        busy_error(facts.is_some_and(|facts| facts.is_function))
    }

    /// The number of a new connection, to a client or to another node.
    pub(crate) fn new_client_id(&self) -> ClientId {
        ClientId(self.next_client_id.fetch_add(1, Ordering::Relaxed))
    }

    /// Milliseconds since startup, by a monotonic clock.
    pub(crate) fn steady_ms(&self) -> i64 {
        self.started.elapsed().as_millis() as i64
    }

    /// Whether the lease will have expired in `in_ms` milliseconds, so that another node may be the primary (`sentinel-fencing`).
    pub(crate) fn is_lease_over(&self, in_ms: i64) -> bool {
        let until_ms = self.replication.lease().until_ms;
        until_ms != i64::MAX && self.steady_ms() + in_ms > until_ms
    }

    /// Whether this is a Sentinel embedded in the process of a data node. The data node owns process-wide state, and the
    /// configuration file except for the Sentinel's lines.
    pub(crate) fn is_embedded(&self) -> bool {
        self.shutdown.spares_process
    }

    /// Cancels the shutdown, and sends an error to the clients that asked for it.
    pub(crate) fn call_off_shutdown(&self, to_cores: &ToCores) {
        let shutdown = &self.shutdown;
        let mut pending = shutdown.pending();
        shutdown.wanted.store(false, Ordering::SeqCst);
        self.persistence.release_data();
        shutdown.until_ms.store(0, Ordering::SeqCst);
        shutdown.replicas_done.store(false, Ordering::SeqCst);
        shutdown.aborted.store(false, Ordering::SeqCst);
        for to in pending.askers.drain(..) {
            let reply = b"-ERR Errors trying to SHUTDOWN. Check logs.\r\n".to_vec();
            to_cores.tell(to.core, ToCore::Reply { to, reply });
        }
        to_cores.wake_all();
    }

    /// Called when the last save has ended. Shuts the node down, unless the save failed.
    pub(crate) fn last_save_ended(&self, is_whole: bool, to_cores: &ToCores) {
        if self.shutdown.is_aborted() {
            return;
        }
        if !is_whole && !self.shutdown.pending().options.force {
            supervisor::tell("STATUS=Error trying to save the DB, can't exit.");
            tell_end_failed("Error trying to save the DB, can't exit.");
            if self.shutdown.abort() {
                self.call_off_shutdown(to_cores);
            }
            return;
        }
        if !is_whole {
            log::warning("Error trying to save the DB. Exit anyway.");
        }
        self.shutdown.decide();
        to_cores.wake_all();
    }

    /// Microseconds since the node's start.
    pub(crate) fn uptime_micros(&self) -> u64 {
        self.started.elapsed().as_micros() as u64
    }

    pub(crate) fn connections(&self) -> usize {
        self.per_core.iter().map(|core| core.connections.load(Ordering::Relaxed)).sum()
    }

    /// What each core publishes.
    pub(crate) fn each_core(&self) -> impl Iterator<Item = (ShardId, &PerCore)> + Clone {
        ShardId::all(self.cores).zip(&self.per_core[..])
    }

    /// Keys, as of the last tenth of a second.
    pub(crate) fn keys(&self) -> usize {
        self.per_core.iter().map(|core| core.keys.load(Ordering::Relaxed)).sum()
    }

    /// Asks a core to free memory. True if it had not been asked before, and may have to be woken.
    pub(crate) fn ask_for_room(&self, core: ShardId, bytes: u64) -> bool {
        self.evictions.owed_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.per_core[core].asked_bytes.fetch_add(bytes, Ordering::Relaxed) == 0
    }

    /// Takes the number of bytes that a core was asked to free. The core subtracts them from `owed_bytes` once it has handled the
    /// request.
    pub(crate) fn take_asked(&self, core: ShardId) -> u64 {
        self.per_core[core].asked_bytes.swap(0, Ordering::Relaxed)
    }

    /// Changes since the start.
    pub(crate) fn changes(&self) -> u64 {
        self.per_core.iter().map(|core| core.dirty.load(Ordering::Relaxed)).sum()
    }

    /// Fails a backup that depends on the log, which may lack changes from now on.
    pub(crate) fn break_off_backup(&self, error: &str) {
        if self.persistence.backup().break_off(error) {
            let _gone = self.to_coordinator.send(Order::Backup(BackupOrder::RemoveFiles));
        }
    }

    /// Bytes of the append-only file.
    pub(crate) fn aof_bytes(&self) -> u64 {
        let appended: u64 = self.per_core.iter().map(|core| core.log_bytes.load(Ordering::Relaxed)).sum();
        self.persistence.aof().settled.bytes + appended
    }

    /// Changes since the last successful save.
    pub(crate) fn unsaved_changes(&self) -> u64 {
        self.changes().saturating_sub(self.persistence.saved_changes.load(Ordering::Relaxed))
    }

    pub(crate) fn current_config(&self) -> Arc<Config> {
        self.config.lock().unwrap_or_else(|poisoned| poisoned.into_inner()).clone()
    }

    pub(crate) fn current_users(&self) -> Arc<Users> {
        self.users.lock().unwrap_or_else(|poisoned| poisoned.into_inner()).clone()
    }

    /// Changes the users. The caller must notify the cores ([`Core::follow_users`](super::Core::follow_users)).
    pub(crate) fn change_users<T>(&self, change: impl FnOnce(&mut Users) -> T) -> T {
        let mut current = self.users.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
        change(Arc::make_mut(&mut current))
    }

    /// The `user` and the `role` lines of the configuration file. Empty if an `aclfile` is used.
    pub(crate) fn user_and_role_lines(&self, config: &Config) -> (Vec<Vec<u8>>, Vec<Vec<u8>>) {
        if !config.aclfile.is_empty() {
            return Default::default();
        }
        let users = self.current_users();
        (users.lines(config.redis_version).collect(), users.role_lines(config.redis_version).collect())
    }

    /// No other lock is taken while this one is held.
    pub(crate) fn timeline(&self) -> MutexGuard<'_, Timeline> {
        crate::wait::lock(&self.timeline)
    }

    pub(crate) fn acl_log(&self) -> MutexGuard<'_, acl::Log> {
        self.acl_log.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    /// Sets `replicaof` (for CONFIG REWRITE), and updates the role shown in the log and the OOM score. The caller must notify the
    /// cores.
    pub(crate) fn set_replicaof(&self, primary: Option<PrimaryAddress>) {
        let mut config = self.config.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
        if config.replicaof != primary {
            let role = |primary: &Option<PrimaryAddress>| match primary {
                Some(PrimaryAddress { host, port }) => format!("a replica of {host}:{port}"),
                None => "a primary".to_owned(),
            };
            let change = format!("The node has become {}. It was {}.", role(&primary), role(&config.replicaof));
            events::note(events::Kind::Change, change);
            let now = crate::observe::clock::wall_ms();
            self.timeline().mark_failover(now);
            *config = Arc::new(Config { replicaof: primary, ..(**config).clone() });
            log::set_role(log_role(self.mode, &config));
            // A failure to set the score has already been logged.
            let _refused = oom_score::adjust(&config);
        }
    }
}

/// The least level of messages that are logged.
pub(crate) fn log_level(config: &Config) -> log::Level {
    match config.loglevel {
        LogLevel::Debug => log::Level::Debug,
        LogLevel::Verbose => log::Level::Verbose,
        LogLevel::Notice => log::Level::Notice,
        LogLevel::Warning => log::Level::Warning,
        LogLevel::Nothing => log::Level::Nothing,
    }
}

/// The role that the log shows.
pub(crate) fn log_role(mode: Mode, config: &Config) -> log::Role {
    match mode {
        Mode::Sentinel => log::Role::Sentinel,
        Mode::Standalone | Mode::Cluster if config.replicaof.is_some() => log::Role::Replica,
        Mode::Standalone | Mode::Cluster => log::Role::Primary,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shutdown_is_either_aborted_or_final() {
        let [aborted, decided] = [(); 2].map(|()| Shutdown::default());
        [&aborted, &decided].into_iter().for_each(|shutdown| shutdown.want(ShutdownOptions::default(), None));
        assert!(aborted.abort());
        [&aborted, &decided].into_iter().for_each(Shutdown::decide);
        assert!(!aborted.is_requested());
        assert!(decided.is_requested() && !decided.abort());
    }
}
