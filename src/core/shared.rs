//! The state that the cores of a node share. A command on one key writes nothing here but its own core's [`PerCore`].

mod gauge;
mod owners;
mod per_core;
mod shutdown;

pub(crate) use gauge::Gauge;
pub(crate) use owners::{AccessControl, Clients, Configuration, Diagnostics, Process, Relisten};
pub(crate) use per_core::{PerCore, ScriptFacts};
pub(crate) use shutdown::{Shutdown, ShutdownOptions};

use super::search::NodeSearch;
use crate::core::registry::Registry;
use crate::core::scripts::ScriptCache;
use crate::exchange::backup::BackupOrder;
use crate::exchange::coordinator::{Order, ToCore, ToCores};
use crate::exchange::functions::NewestFunctions;
use crate::exchange::persistence::Persistence;
use crate::exchange::replication::Replication;
use crate::exchange::slots::NewestSlots;
use crate::exchange::worker::Worker;
use crate::observe::clock::{AtomicSteadyMs, SteadyMs};
use crate::observe::{events, log, supervisor};
use crate::system::oom_score;
use crossbeam_channel::Sender;
use kvconfig::structures::PrimaryAddress;
use kvconfig::{Config, Mode, values::*};
use kvshard::keyspace::slot::Partition;
use kvshard::{Error, ShardId};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// A list of owners, each of which keeps its state to itself.
pub(crate) struct Node {
    pub mode: Mode,
    pub cores: usize,
    pub tls: crate::tls::Current,
    /// Which core has which slots.
    pub partition: Partition,
    pub layout: super::layout::Layout,
    pub registry: Registry,
    pub configuration: Configuration,
    pub access: AccessControl,
    pub audit: Arc<super::audit::Audit>,
    pub process: Process,
    pub diagnostics: Diagnostics,
    /// Cores with a script that has used up its time slice.
    pub long_scripts: Gauge,
    pub per_core: Vec<PerCore>,
    pub channels: super::channels::ChannelDirectory,
    pub clients: Clients,
    pub pause: Pause,
    pub shutdown: Shutdown,
    pub order: crate::exchange::order::CommitOrder,
    pub persistence: Persistence,
    pub replication: Replication,
    pub scripts: ScriptCache,
    pub functions: NewestFunctions,
    pub search: NodeSearch,
    /// `None`: the node is not in a cluster.
    pub slots: Option<NewestSlots>,
    pub to_coordinator: Sender<Order>,
    pub worker: Worker,
    /// Cores whose logs are so far behind that writes wait.
    pub full_logs: Gauge,
    pub evictions: Evictions,
    pub defrag: super::compaction::defrag::Cycles,
    /// `None` without `tiering-dir`.
    pub tiering: Option<super::tiering::Tiering>,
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
    /// When a [loan](super::loans) has last grown, or still needed keys to be evicted.
    pub borrowed_ms: AtomicSteadyMs,
}

/// How long memory has been above a limit: `maxmemory`, or that of fragmentation. Times are microseconds since the node's start.
#[derive(Default)]
pub(crate) struct Exceeded {
    /// When memory use last rose above the limit; 0: memory use is not above the limit.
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
            // Another core may have noticed the excess first.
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

/// CLIENT PAUSE. Changed rarely.
#[derive(Default)]
pub(crate) struct Pause {
    pub until_ms: AtomicSteadyMs,
    /// Only commands that may write wait.
    pub writes_only: AtomicBool,
}

impl Pause {
    /// Whether commands have to wait now, and whether only writing ones.
    #[inline]
    pub(crate) fn active(&self, now: SteadyMs) -> Option<bool> {
        let until_ms = self.until_ms.load(Ordering::Relaxed);
        (until_ms > now).then(|| self.writes_only.load(Ordering::Relaxed))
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
        let keeper = self.per_core[shard].keeper();
        let facts = keeper.and_then(|core| self.per_core.get(core)?.script());
        busy_error(facts.is_some_and(|facts| facts.is_function))
    }

    /// Milliseconds since startup, by a monotonic clock.
    pub(crate) fn steady_ms(&self) -> i64 {
        self.process.uptime().as_millis() as i64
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
        for to in self.shutdown.call_off(|| self.persistence.release_data()) {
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
        if !is_whole && !self.shutdown.is_forced() {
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
        self.process.uptime().as_micros() as u64
    }

    /// The number of connections that count against `maxclients`.
    pub(crate) fn connections(&self) -> usize {
        let all: usize = self.per_core.iter().map(|core| core.connections.load(Ordering::Relaxed)).sum();
        all.saturating_sub(self.clients.surplus.get() + self.clients.peers.get())
    }

    /// The state that each core publishes.
    pub(crate) fn each_core(&self) -> impl Iterator<Item = (ShardId, &PerCore)> + Clone {
        ShardId::all(self.cores).zip(&self.per_core[..])
    }

    /// Keys, as of the last tenth of a second.
    pub(crate) fn keys(&self) -> usize {
        self.per_core.iter().map(|core| core.keys.load(Ordering::Relaxed)).sum()
    }

    /// Asks a core to free memory. True if that core had not been asked before, and may have to be woken.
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
        self.configuration.lock().clone()
    }

    /// The `user` and the `role` lines of the configuration file. Empty if an `aclfile` is used.
    pub(crate) fn user_and_role_lines(&self, config: &Config) -> (Vec<Vec<u8>>, Vec<Vec<u8>>) {
        if !config.aclfile.is_empty() {
            return Default::default();
        }
        self.access.users().main_file_lines(config.redis_version)
    }

    /// Sets `replicaof` (for CONFIG REWRITE), and updates the role shown in the log and the OOM score. The caller must notify the
    /// cores.
    pub(crate) fn set_replicaof(&self, primary: Option<PrimaryAddress>) {
        let mut config = self.configuration.lock();
        if config.replicaof != primary {
            let role = |primary: &Option<PrimaryAddress>| match primary {
                Some(PrimaryAddress { host, port }) => format!("a replica of {host}:{port}"),
                None => "a primary".to_owned(),
            };
            let change = format!("The node has become {}. It was {}.", role(&primary), role(&config.replicaof));
            events::note(events::Kind::Change, change);
            let now = crate::observe::clock::wall_ms();
            self.diagnostics.timeline().mark_failover(now);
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
