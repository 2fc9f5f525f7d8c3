//! A core's copy of the node-wide state that decides whether commands run: pauses, loading, role, disk and memory.

use super::CoreView;
use crate::core::loans;
use crate::core::session::Session;
use crate::exchange::phase::Phase;
use crate::observe::memory;
use kvconfig::structures::os_reason;
use kvconfig::values::AppendFsync;
use kvheap::{Account, budget};
use kvreplication::majority::service::Service;
use kvshard::Error;
use std::sync::atomic::Ordering;

/// Bytes of the replication stream that may be queued for the peers executor before writes are paused.
const QUEUED_STREAM_MAX: usize = 32 << 20;
/// Clients get -LOADING only once loading has taken this long, or has read `BRIEF_LOAD_BYTES`. Until then the clients wait.
const BRIEF_LOAD_MS: i64 = 1000;
const BRIEF_LOAD_BYTES: u64 = 2 << 20;
/// No write starts this close to the end of the lease, so that writes in progress are answered in time.
const LAST_WRITES_MS: i64 = 50;

pub(in crate::core) const STATE_CHANGED: &str =
    "UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)";
pub(crate) const INSTANCE_STATE_CHANGED: Error = Error::Text(STATE_CHANGED);

/// This core's copy of the node-wide state that affects every command. Only `Core::refresh_conditions` refreshes it, at least once a
/// turn.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Conditions {
    /// CLIENT PAUSE is on; `true`: for writes only.
    pub paused: Option<bool>,
    /// No client has asked for the pause: writes only wait for a save, the log, the replication stream or the allocator to catch
    /// up.
    pub is_throttled: bool,
    /// The shards are about to be merged or split, so no input is read.
    pub is_draining: bool,
    pub phase: Phase,
    /// Loading has only just begun, so clients wait instead of getting -LOADING.
    pub loads_briefly: bool,
    /// At least one connection is in MONITOR mode.
    pub monitored: bool,
    /// `maxmemory` is set.
    pub memory_limited: bool,
    /// Scripts that need several shards wait until the room that one has borrowed is free.
    pub scripts_await_room: bool,
    /// Writes are refused because too few replicas would receive them.
    pub lacks_replicas: bool,
    /// The node accepts writes only while its Sentinels confirm that it is the primary (`sentinel-fencing`).
    pub is_leased: bool,
    /// Writes are refused because too few Sentinels confirm that the node is the primary.
    pub is_fenced: bool,
    pub service: Service,
    /// Writes are refused because the node is a read-only replica.
    pub read_only: bool,
    /// The node is a replica outside of a cluster: clients that follow redirects are sent to the primary.
    pub redirects: bool,
    /// The link to the primary is down, and stale data must not be served.
    pub stale: bool,
    /// `appendfsync always` cannot keep its promise yet after a full synchronization, so writes wait.
    pub awaits_base: bool,
    /// If set, writes are refused because they could not be persisted.
    pub disk_error: Option<DiskError>,
}

/// Which kind of file cannot be written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum DiskError {
    Rdb,
    /// With the system's error number.
    Aof(i32),
}

impl DiskError {
    pub(crate) fn error(self) -> Error {
        match self {
            DiskError::Rdb => Error::Text(
                "MISCONF Redis is configured to save RDB snapshots, but it's currently unable to persist to disk. Commands that may \
                 modify the data set are disabled, because this instance is configured to report errors during writes if RDB \
                 snapshotting fails (stop-writes-on-bgsave-error option). Please check the Redis logs for details about the RDB error.",
            ),
            DiskError::Aof(errno) => {
                let reason = os_reason(&std::io::Error::from_raw_os_error(errno));
                Error::Owned(format!("MISCONF Errors writing to the AOF file: {reason}"))
            }
        }
    }
}

impl Conditions {
    #[inline]
    pub(crate) fn any(&self) -> bool {
        let replication =
            self.lacks_replicas || self.is_leased || self.is_fenced || self.read_only || self.redirects || self.stale;
        let upkeep = self.memory_limited || self.phase != Phase::Serving || self.disk_error.is_some() || self.awaits_base;
        self.paused.is_some() || self.monitored || upkeep || replication || self.service != Service::Async
    }

    /// Whether commands are refused for a reason that can end without this core being told.
    pub(crate) fn is_out_of_service(&self) -> bool {
        let is_loading = matches!(self.phase, Phase::Loading | Phase::LoadingBeside { .. });
        is_loading
            || self.disk_error.is_some()
            || self.stale
            || self.lacks_replicas
            || self.is_fenced
            || self.service == Service::Refusing
    }

    /// Whether the data set is frozen: nothing expires and nothing is evicted.
    pub(crate) fn is_still(&self) -> bool {
        self.paused.is_some() || self.phase.is_last_save()
    }
}

impl CoreView {
    /// Reads the node's state anew. True if that changes whether expired keys have to stay.
    pub(in crate::core) fn read_conditions(&mut self) -> bool {
        let node = &self.node;
        let replication = &node.replication;
        let phase = node.persistence.phase();
        if phase.hides_data() != self.conditions.phase.hides_data() {
            self.loads_since_ms = self.time.steady();
        }
        // Writes are paused by a failover, and by a shutdown that waits for replicas.
        let pauses_writes = node.shutdown.until_ms().is_some() || replication.pauses_writes.load(Ordering::Acquire);
        let asked = node.pause.active(self.time.steady()).or(pauses_writes.then_some(true));
        let memory_limited = self.config.maxmemory > 0 && !phase.hides_data() && !self.ignores_maxmemory();
        // The excess may be memory that only the save still needs.
        let awaits_save = memory_limited && node.persistence.holds.any() && memory::counted() > self.config.maxmemory;
        let is_behind = awaits_save
            || node.replication.awaits_spill()
            || node.defrag.waste.holds_writers(self.time.steady())
            || node.persistence.full_shards.load(Ordering::Relaxed) > 0
            || replication.queued_bytes.load(Ordering::Relaxed)
                > QUEUED_STREAM_MAX.min(budget::share(Account::Replication) as usize / 2)
            || node.full_logs.any();
        let read_only = replication.is_replica() && self.config.replica_read_only;
        let service = match replication.service() {
            // The peers thread has yet to learn of the directive, or of the role.
            Service::Async if self.config.commits_by_majority() && !read_only => Service::Waiting,
            service => service,
        };
        let awaits_base = self.config.syncs_always() && !read_only && node.persistence.lacks_base.load(Ordering::Acquire);
        self.conditions = Conditions {
            paused: asked.or(is_behind.then_some(true)),
            is_throttled: is_behind && asked.is_none() && !phase.is_last_save(),
            is_draining: node.layout.is_draining(),
            phase,
            loads_briefly: phase.hides_data() && self.loads_briefly(),
            monitored: node.clients.monitors.any(),
            memory_limited,
            scripts_await_room: memory_limited && loans::scripts_await_room(self),
            lacks_replicas: replication.lacks_replicas(),
            is_leased: self.config.sentinel_fencing,
            service,
            is_fenced: !replication.is_replica()
                && (node.is_lease_over(LAST_WRITES_MS) || replication.is_unconfirmed.load(Ordering::Relaxed)),
            read_only,
            redirects: replication.is_replica() && !self.config.cluster_enabled,
            stale: replication.is_link_down() && !self.config.replica_serve_stale_data,
            awaits_base,
            disk_error: self.disk_error(awaits_base),
        };
        self.has_conditions = self.conditions.any();
        // With a failed disk, a read that removed an expired key would have to wait for that disk.
        let awaits_disk = self.config.appendfsync == AppendFsync::Always && node.persistence.aof_error().is_some();
        let keeps_expired = self.conditions.is_still() || awaits_disk;
        std::mem::replace(&mut self.settings.keeps_expired, keeps_expired) != keeps_expired
    }

    fn loads_briefly(&self) -> bool {
        let read_bytes = self.node.persistence.load.read_bytes.load(Ordering::Relaxed);
        let began_lately = self.time.steady() - self.loads_since_ms < BRIEF_LOAD_MS;
        began_lately && read_bytes < BRIEF_LOAD_BYTES && self.config.key_load_delay == 0
    }

    /// The role of the node as of the last [`CoreView::follow_role`].
    pub(crate) fn is_replica(&self) -> bool {
        self.is_replica
    }

    /// Whether this node is a replica that leaves eviction to its primary.
    pub(crate) fn ignores_maxmemory(&self) -> bool {
        self.node.replication.is_replica() && self.config.replica_ignore_maxmemory
    }

    /// Reads the node's role anew. True if it has changed.
    #[inline]
    pub(in crate::core) fn follow_role(&mut self) -> bool {
        let is_replica = self.node.replication.is_replica();
        std::mem::replace(&mut self.is_replica, is_replica) != is_replica
    }

    /// The persistence error for which writes must be refused, if any.
    fn disk_error(&self, awaits_base: bool) -> Option<DiskError> {
        let persistence = &self.node.persistence;
        let config = &self.config;
        if persistence.save_stops_writes(config) {
            return Some(DiskError::Rdb);
        }
        let without_base = (awaits_base && persistence.aof().last_failed).then_some(libc::EIO);
        persistence.aof_error().filter(|_| config.appendonly).or(without_base).map(DiskError::Aof)
    }

    /// Notes whether a busy script holds this core's shard, and returns that. Called once a turn.
    pub(crate) fn refresh_busy(&mut self) -> bool {
        self.shard_was_busy = self.own_state().is_busy();
        self.shard_was_busy
    }

    /// Whether a script holds this core's shard and has exceeded `busy-reply-threshold`.
    #[inline]
    pub(crate) fn shard_is_busy(&self) -> bool {
        // The script may have ended, and been answered, since this turn began.
        self.shard_was_busy && self.own_state().is_busy()
    }

    /// Whether a command of this session gets BUSY instead of waiting for the shard. The primary's commands always wait: the
    /// primary would not send them again.
    pub(crate) fn is_refused_as_busy(&self, session: Session) -> bool {
        self.shard_is_busy() && !session.is_loader
    }

    /// The BUSY error for clients that need this core's shard.
    #[cold]
    pub(crate) fn busy_error(&self) -> Error {
        self.node.busy_error_of(self.id)
    }

    /// Whether blocked clients may be served.
    ///
    /// Serving changes data, so keys stay ready until a pause is over. The same goes for a load, from the moment that the node is
    /// closed for it: the load would undo the change, and later commands in a file may empty the keys.
    pub(crate) fn may_serve(&self) -> bool {
        self.conditions.paused.is_none() && self.conditions.phase != Phase::Loading && !self.is_loading()
    }
}
