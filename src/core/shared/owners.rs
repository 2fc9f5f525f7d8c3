//! The small parts of [`Node`](super::Node).

use super::Gauge;
use crate::acl::{self, Users};
use crate::core::client::Special;
use crate::core::diagnosis::timeline::Timeline;
use crate::observe::clock;
use crate::observe::cpu::CpuTime;
use crate::observe::memory::Peak;
use crate::observe::slowlog::REASONS;
use crate::observe::slowlog::Reason;
use crossbeam_utils::CachePadded;
use kvconfig::Config;
use kvshard::keyspace::ClientId;
use std::path::Path;
use std::path::PathBuf;
use std::sync::PoisonError;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

/// Replaces the listening TCP sockets with those of the given configuration. False: that failed, the reason is logged, and the
/// old sockets keep listening.
pub(crate) type Relisten = Box<dyn Fn(&Config) -> bool + Send + Sync>;

/// Gets the node's configuration and users whenever either may have changed.
pub(crate) type Follower = Box<dyn Fn(&Arc<Config>, &Arc<Users>) + Send + Sync>;

/// The newest configuration. Each core has its own `Arc` of it.
pub(crate) struct Configuration {
    newest: Mutex<Arc<Config>>,
    file: Option<PathBuf>,
    relisten: OnceLock<Relisten>,
    follower: OnceLock<Follower>,
}

impl Configuration {
    pub(crate) fn new(config: Config, file: Option<PathBuf>) -> Configuration {
        Configuration { newest: Mutex::new(Arc::new(config)), file, relisten: OnceLock::new(), follower: OnceLock::new() }
    }

    /// A caller that changes the configuration must notify the cores.
    pub(crate) fn lock(&self) -> MutexGuard<'_, Arc<Config>> {
        lock(&self.newest)
    }

    pub(crate) fn file(&self) -> Option<&Path> {
        self.file.as_deref()
    }

    /// Call this once, before the cores begin.
    pub(crate) fn set_relisten(&self, relisten: Relisten) {
        assert!(self.relisten.set(relisten).is_ok(), "nobody else sets it");
    }

    /// Call this at most once, before the cores begin.
    pub(crate) fn set_follower(&self, follower: Follower) {
        assert!(self.follower.set(follower).is_ok(), "nobody else sets it");
    }

    /// See [`Follower`].
    pub(crate) fn tell_follower(&self, config: &Arc<Config>, users: &Arc<Users>) {
        if let Some(follower) = self.follower.get() {
            follower(config, users);
        }
    }

    /// See [`Relisten`].
    pub(crate) fn relisten(&self, config: &Config) -> bool {
        self.relisten.get().is_some_and(|relisten| relisten(config))
    }
}

/// The newest users, of which each core has its own `Arc`, and the ACL LOG.
pub(crate) struct AccessControl {
    users: Mutex<Arc<Users>>,
    log: Mutex<acl::Log>,
}

impl AccessControl {
    pub(crate) fn new(users: Users) -> AccessControl {
        AccessControl { users: Mutex::new(Arc::new(users)), log: Mutex::default() }
    }

    pub(crate) fn users(&self) -> Arc<Users> {
        lock(&self.users).clone()
    }

    /// The caller must notify the cores ([`Core::follow_users`](crate::core::Core::follow_users)).
    pub(crate) fn change_users<T>(&self, change: impl FnOnce(&mut Users) -> T) -> T {
        change(Arc::make_mut(&mut lock(&self.users)))
    }

    pub(crate) fn log(&self) -> MutexGuard<'_, acl::Log> {
        lock(&self.log)
    }
}

/// The facts about the clients of all cores that each core needs.
#[derive(Default)]
pub(crate) struct Clients {
    last_id: CachePadded<AtomicU64>,
    /// The number of clients with MONITOR, and with CLIENT TRACKING.
    pub monitors: Gauge,
    pub tracking: Gauge,
    /// The number of clients with [`Special::SURPLUS`], and with [`Special::PEER`].
    pub surplus: Gauge,
    pub peers: Gauge,
    /// The number of clients whose scripts may link keys, and are under way or about to begin.
    pub linking_scripts: CachePadded<Gauge>,
    /// Until when no further one begins, because a command waits for them; by [`Node::steady_ms`](super::Node::steady_ms).
    pub links_awaited_ms: AtomicI64,
    /// The gatherings under way, during which no connection moves between cores.
    pub gatherings: CachePadded<Gauge>,
}

impl Clients {
    /// Takes a connection out of `surplus` and `peers`.
    pub(crate) fn end_exemption(&self, special: &mut Special) {
        for (bit, gauge) in [(Special::SURPLUS, &self.surplus), (Special::PEER, &self.peers)] {
            if special.has(bit) {
                special.set(bit, false);
                gauge.remove(1);
            }
        }
    }

    pub(crate) fn add_peer(&self, special: &mut Special) {
        self.peers.add(1);
        self.end_exemption(special);
        special.set(Special::PEER, true);
    }

    /// The number of a new connection, to a client or to another node.
    pub(crate) fn new_id(&self) -> ClientId {
        ClientId(self.last_id.fetch_add(1, Ordering::Relaxed) + 1)
    }
}

/// The facts about the process that INFO reports.
pub(crate) struct Process {
    run_id: String,
    /// By [`clock::since_boot`].
    started: Duration,
    /// The fields of the section `sentinel`. Empty in a node with data.
    sentinel_info: Mutex<String>,
    pub cores_on_epoll: Gauge,
    /// Connections that MIGRATE keeps to other nodes.
    pub migrate_sockets: Gauge,
}

impl Process {
    pub(crate) fn new(run_id: String) -> Process {
        let (sentinel_info, cores_on_epoll, migrate_sockets) = Default::default();
        Process { run_id, started: clock::since_boot(), sentinel_info, cores_on_epoll, migrate_sockets }
    }

    pub(crate) fn run_id(&self) -> &str {
        &self.run_id
    }

    pub(crate) fn uptime(&self) -> Duration {
        clock::since_boot().saturating_sub(self.started)
    }

    pub(crate) fn sentinel_info(&self) -> String {
        lock(&self.sentinel_info).clone()
    }

    pub(crate) fn set_sentinel_info(&self, info: String) {
        *lock(&self.sentinel_info) = info;
    }
}

/// The state that the cores' profilers share.
#[derive(Default)]
pub(crate) struct Diagnostics {
    next_log_ids: CachePadded<[AtomicU64; REASONS]>,
    hot_keys_cpu: Mutex<CpuTime>,
    timeline: Mutex<Timeline>,
    pub peak_memory: Peak,
}

impl Diagnostics {
    /// The number that the next entry in a log of commands gets.
    pub(crate) fn next_log_id(&self, reason: Reason) -> u64 {
        self.next_log_ids[reason as usize].load(Ordering::Relaxed)
    }

    pub(crate) fn take_log_id(&self, reason: Reason) -> u64 {
        self.next_log_ids[reason as usize].fetch_add(1, Ordering::Relaxed)
    }

    /// The process's CPU time when HOTKEYS started counting.
    pub(crate) fn hot_keys_cpu(&self) -> CpuTime {
        *lock(&self.hot_keys_cpu)
    }

    pub(crate) fn begin_hot_keys(&self, cpu: CpuTime) {
        *lock(&self.hot_keys_cpu) = cpu;
    }

    /// No other lock is taken while this one is held.
    pub(crate) fn timeline(&self) -> MutexGuard<'_, Timeline> {
        crate::wait::lock(&self.timeline)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
