//! Values that [`Peers`](crate::peers::Peers) and the cores share: each side reads what the other has stored last, without a message.

use super::lost_replicas::{self, LostReplica};
use super::peers::{Mailbox, PeerConnection, ToPeers};
use super::traffic::Traffic;
use super::uncommitted::UncommittedKeys;
use crate::observe::clock::SteadyMs;
use crate::observe::watchdog::Heartbeat;
use crate::persistence::membership::DirLock;
use crossbeam_channel::Receiver;
use crossbeam_utils::CachePadded;
use kvconfig::Config;
use kvconfig::structures::PrimaryAddress;
use kvmachine::Address;
use kvreplication::endpoint::Endpoint;
use kvreplication::failover::NO_FAILOVER;
use kvreplication::history::{Offset, ReplId, signed};
use kvreplication::link::Link;
use kvreplication::link::facts::TransferFacts;
use kvreplication::majority::service::Service;
use kvreplication::majority::tenure::Tenure;
use kvreplication::primary::facts::ReplicaFacts;
use kvreplication::primary::request::Contents;
use kvreplication::primary::{Counts, Target};
pub(crate) use kvreplication::replicator::Mode;
use kvreplication::replicator::Replicator;
use kvsentinel::confirmation::Record;
use kvsentinel::lease::Lease;
use kvshard::settings::Replica;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

pub(crate) const NO_MAJORITY: &str =
    "NOREPLICAS No majority of the members confirms that this server is the master (replication-commit majority).";

/// The state of replication that the cores read at any time, and the queue to [`Peers`](crate::peers::Peers).
pub(crate) struct Replication {
    /// Whether cores send what they execute to the replication stream. Changed only by [`Replication::set_mode`].
    pub feeding: AtomicBool,
    /// Whether the node is a replica. Changed only by [`Replication::set_mode`].
    is_replica: AtomicBool,
    pending: Mutex<PendingRequests>,
    /// Whether `pending` holds a request, so that the first core need not lock it every turn.
    has_pending: AtomicBool,
    /// Number of saves waiting for the shards to be between two parts of the primary's stream. While it is nonzero, the first
    /// core starts no new part.
    pub stream_holds: AtomicUsize,
    /// The first core has stopped the stream because of `stream_holds`.
    pub is_stream_held: AtomicBool,
    /// The first core has begun a part of the primary's stream and not reported it as applied: no offset describes the data.
    pub is_within_part: AtomicBool,
    /// Bytes of effects that are on their way to the stream. Cores pause writes while there are too many.
    pub queued_bytes: CachePadded<AtomicUsize>,
    /// At least one replica is online, so replies wait until the stream is handed to the replicas' sockets.
    has_online_replicas: AtomicBool,
    /// An encoded [`Service`].
    service: AtomicU64,
    /// See [`Consensus::lease_until_ms`](kvreplication::majority::consensus::Consensus::lease_until_ms); 0: there is no lease.
    reads_until_ms: AtomicI64,
    pub uncommitted: Arc<UncommittedKeys>,
    pub dir_lock: DirLock,
    /// The lines of INFO on the node's group.
    group_info: Mutex<String>,
    /// The node is in a group, but has no seat in it yet.
    pub lacks_seat: AtomicBool,
    /// The node has finished loading its files at the start.
    pub has_started: AtomicBool,
    /// `replication-commit` was `async` at the start.
    pub started_async: bool,
    /// The data lacks a write of the primary's stream, so it matches no offset of that stream.
    pub has_gap: AtomicBool,
    /// Bytes of a streamed snapshot that the coordinator has sent and [`Peers`](crate::peers::Peers) has not passed on. The coordinator waits while there
    /// are too many.
    pub snapshot_bytes: AtomicUsize,
    pub traffic: CachePadded<Traffic>,
    /// The node is a replica, and its link to the primary is down.
    is_link_down: AtomicBool,
    is_stream_behind: AtomicBool,
    awaits_spill: AtomicBool,
    /// Commands of the primary that have failed on any core, and that [`Peers`](crate::peers::Peers) has not taken yet.
    newly_skipped: AtomicU64,
    /// There are fewer good replicas than `min-replicas-to-write` wants: writes are refused.
    lacks_replicas: AtomicBool,
    /// The parts of [`Replication::lease`].
    lease_until_ms: AtomicI64,
    lease_sentinels: AtomicI64,
    /// The record of the node's Sentinels that the previous process has stored. `None`: the node keeps no record, as in a
    /// cluster.
    pub sentinel_record: Option<Record>,
    /// The node has restarted as a primary, and its Sentinels may have replaced it: writes are refused.
    pub is_unconfirmed: AtomicBool,
    /// The backlog comes from the files of the start, and no replica has asked for it yet.
    pub has_unclaimed_backlog: AtomicBool,
    /// FAILOVER waits until a replica has the whole stream: writes are paused.
    pub pauses_writes: AtomicBool,
    /// The process has loaded no data at its start, and has not synchronized with a primary since.
    pub started_empty: AtomicBool,
    /// [`Peers`](crate::peers::Peers) runs, or has a message that starts it.
    is_served: AtomicBool,
    /// The stream offset after the shards' last write.
    written: AtomicU64,
    /// `master_repl_offset`; and the backlog's first byte and length at the same moment, `None` without a backlog.
    offset_and_backlog: Mutex<(i64, Option<(i64, u64)>)>,
    facts: Mutex<Arc<Facts>>,
    mailbox: Mailbox,
    /// The heartbeat of the peers thread.
    pub heartbeat: Arc<Heartbeat>,
}

/// Pending requests from [`Peers`](crate::peers::Peers) to the shards. The first core checks for them every turn.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct PendingRequests {
    /// Switch all shards to this mode atomically; answered by [`ToPeers::Switched`].
    pub mode: Option<Mode>,
    /// A snapshot for replicas, to be begun as soon as no other save is under way.
    pub snapshot: Option<(Target, Contents)>,
    /// The number of a write pause for FAILOVER or the cluster; answered by [`ToPeers::WritesPaused`] once no write is in flight.
    pub pause: Option<u64>,
}

/// The figures that INFO, ROLE and CLIENT LIST show. Replaced as a whole whenever they are published.
#[derive(Clone, Debug)]
pub(crate) struct Facts {
    pub id: ReplId,
    pub second_id: ReplId,
    pub second_offset: i64,
    pub counts: Counts,
    pub replicas: Vec<ReplicaFacts>,
    pub lost_replicas: Vec<LostReplica>,
    /// The node's primary; `None`: the node is a primary itself.
    pub upstream: Option<Upstream>,
    /// Connections to replicas and to the primary.
    pub connections: Vec<Arc<PeerConnection>>,
    /// `master_failover_state`.
    pub failover: &'static str,
}

/// The node's primary and the state of the link to it.
#[derive(Clone, Debug)]
pub(crate) struct Upstream {
    pub host: String,
    pub port: u16,
    pub is_up: bool,
    /// The link state as reported by ROLE.
    pub state: &'static str,
    /// The offset that ROLE shows; -1 while the link is down.
    pub role_offset: i64,
    /// `master_last_io_seconds_ago`; -1 while the link is down.
    pub last_io_s: i64,
    /// `None`: no data set is being received or loaded.
    pub transfer: Option<TransferFacts>,
    /// `slave_read_repl_offset` and `slave_repl_offset`.
    pub read_offset: u64,
    pub applied_offset: u64,
    /// `master_link_down_since_seconds`, -1 if the link never was up; `None` while it is up.
    pub down_since_s: Option<i64>,
    /// See [`Link::failure`].
    pub link_error: Option<String>,
    /// Why the primary's last data set was not loaded.
    pub sync_error: Option<String>,
    /// How long the last successful full synchronization took; `None`: there was none.
    pub last_sync_ms: Option<i64>,
    /// See [`Link::skipped_writes`].
    pub skipped_writes: u64,
}

impl Upstream {
    /// `slave_priority`. Skipped writes make it worse, so that Sentinels of any make promote this replica last.
    pub(crate) fn priority(&self, config: &Config) -> u32 {
        const PENALTY: u32 = 2_000_000_000;
        match config.replica_priority {
            priority @ 1.. if self.skipped_writes > 0 => priority.saturating_add(PENALTY).min(i32::MAX as u32),
            priority => priority,
        }
    }

    /// The state to show when the peers thread has not served the link for `seconds`.
    pub(crate) fn unserved_for(self, seconds: u64) -> Upstream {
        Upstream { is_up: false, last_io_s: -1, down_since_s: self.down_since_s.or(Some(seconds as i64)), ..self }
    }

    /// The state before the first attempt to connect.
    fn to_be(PrimaryAddress { host, port }: &PrimaryAddress) -> Upstream {
        Upstream {
            host: host.clone(),
            port: *port,
            is_up: false,
            state: "connect",
            role_offset: -1,
            last_io_s: -1,
            transfer: None,
            read_offset: 0,
            applied_offset: 0,
            down_since_s: Some(-1),
            link_error: None,
            sync_error: None,
            last_sync_ms: None,
            skipped_writes: 0,
        }
    }

    fn of(link: &Link, now: i64) -> Option<Upstream> {
        let Address { host, port } = link.primary()?.clone();
        let (read_offset, applied_offset) = link.offsets();
        Some(Upstream {
            host,
            port,
            is_up: link.is_up(),
            state: link.state_name(),
            role_offset: link.role_offset(),
            last_io_s: link.last_io_s(now),
            transfer: link.transfer(now),
            read_offset,
            applied_offset,
            down_since_s: link.down_since_s(now),
            link_error: link.failure().map(str::to_owned),
            sync_error: link.sync_error().map(str::to_owned),
            last_sync_ms: link.last_sync_ms(),
            skipped_writes: link.skipped_writes(),
        })
    }
}

impl Facts {
    fn of(endpoint: &Endpoint, connections: Vec<Arc<PeerConnection>>, now: i64) -> Facts {
        let primary = endpoint.primary();
        let history = primary.history();
        Facts {
            upstream: Upstream::of(endpoint.link(), now),
            connections,
            failover: endpoint.failover_state(),
            id: history.id(),
            second_id: history.second_id(),
            second_offset: history.second_repl_offset(),
            counts: primary.counts,
            replicas: primary.replicas(now).collect(),
            lost_replicas: Vec::new(),
        }
    }
}

impl Replication {
    /// The state at the node's start, and the receiving end of the queue.
    pub(crate) fn new(id: ReplId, config: &Config) -> (Replication, Receiver<ToPeers>) {
        let ((mailbox, messages), is_replica) = (Mailbox::new(), config.replicaof.is_some());
        let facts = Facts {
            id,
            second_id: ReplId::NONE,
            second_offset: -1,
            counts: Counts::default(),
            replicas: Vec::new(),
            lost_replicas: Vec::new(),
            upstream: config.replicaof.as_ref().map(Upstream::to_be),
            connections: Vec::new(),
            failover: NO_FAILOVER,
        };
        let replication = Replication {
            feeding: AtomicBool::new(false),
            pending: Mutex::default(),
            has_pending: AtomicBool::new(false),
            stream_holds: AtomicUsize::new(0),
            is_stream_held: AtomicBool::new(false),
            is_within_part: AtomicBool::new(false),
            queued_bytes: CachePadded::default(),
            has_online_replicas: AtomicBool::new(false),
            service: AtomicU64::new(0),
            reads_until_ms: AtomicI64::new(0),
            uncommitted: Arc::default(),
            dir_lock: DirLock::default(),
            group_info: Mutex::default(),
            lacks_seat: AtomicBool::new(false),
            has_started: AtomicBool::new(false),
            started_async: !config.commits_by_majority(),
            has_gap: AtomicBool::new(false),
            snapshot_bytes: AtomicUsize::new(0),
            traffic: CachePadded::default(),
            is_replica: AtomicBool::new(is_replica),
            is_link_down: AtomicBool::new(is_replica),
            is_stream_behind: AtomicBool::new(false),
            awaits_spill: AtomicBool::new(false),
            newly_skipped: AtomicU64::new(0),
            lacks_replicas: AtomicBool::new(false),
            lease_until_ms: AtomicI64::new(Lease::unknown(config).until_ms),
            lease_sentinels: AtomicI64::new(0),
            sentinel_record: None,
            is_unconfirmed: AtomicBool::new(false),
            has_unclaimed_backlog: AtomicBool::new(false),
            pauses_writes: AtomicBool::new(false),
            started_empty: AtomicBool::new(false),
            is_served: AtomicBool::new(config.cluster_enabled),
            written: AtomicU64::new(0),
            offset_and_backlog: Mutex::new((0, None)),
            facts: Mutex::new(Arc::new(facts)),
            mailbox,
            heartbeat: Arc::default(),
        };
        replication.count_good_replicas(config);
        (replication, messages)
    }

    pub(crate) fn tell(&self, message: ToPeers) {
        self.mailbox.tell(message);
    }

    /// Sends a core's message ahead of the changes that wait in the order.
    pub(crate) fn tell_now(&self, message: ToPeers) {
        self.begin_to_serve();
        self.tell(message);
    }

    /// Whether more of the primary's stream waits for this replica's shards than they can take at once.
    #[inline]
    pub(crate) fn is_stream_behind(&self) -> bool {
        self.is_stream_behind.load(Ordering::Relaxed)
    }

    pub(crate) fn set_stream_behind(&self, is_behind: bool) {
        if self.is_stream_behind() != is_behind {
            self.is_stream_behind.store(is_behind, Ordering::Relaxed);
        }
    }

    /// See [`Primary::awaits_spill`](kvreplication::primary::Primary::awaits_spill).
    #[inline]
    pub(crate) fn awaits_spill(&self) -> bool {
        self.awaits_spill.load(Ordering::Relaxed)
    }

    pub(crate) fn set_awaits_spill(&self, awaits: bool) {
        if self.awaits_spill() != awaits {
            self.awaits_spill.store(awaits, Ordering::Relaxed);
        }
    }

    pub(crate) fn mailbox(&self) -> &Mailbox {
        &self.mailbox
    }

    #[inline]
    pub(crate) fn is_replica(&self) -> bool {
        self.is_replica.load(Ordering::Relaxed)
    }

    /// The node's role, in the form that the shards use.
    pub(crate) fn role(&self, config: &Config) -> Replica {
        match (self.is_replica(), config.replica_read_only) {
            (false, _) => Replica::No,
            (true, true) => Replica::ReadOnly,
            (true, false) => Replica::Writable,
        }
    }

    #[inline]
    pub(crate) fn service(&self) -> Service {
        match self.service.load(Ordering::Acquire) {
            0 => Service::Async,
            1 => Service::Waiting,
            2 => Service::Refusing,
            3 => Service::Slotless,
            open => Service::Open(Tenure((open - 4) as u32)),
        }
    }

    /// Whether the leader knows without asking that it has no successor at this time, by `Node::steady_ms`.
    #[inline]
    pub(crate) fn has_read_lease(&self, tenure: Tenure, now_ms: impl FnOnce() -> i64) -> bool {
        let until_ms = self.reads_until_ms.load(Ordering::SeqCst);
        until_ms > 0 && self.service() == Service::Open(tenure) && now_ms() < until_ms
    }

    pub(crate) fn set_service(&self, service: Service, reads_until_ms: Option<i64>) {
        let reads_until_ms = reads_until_ms.unwrap_or(0);
        if self.reads_until_ms.load(Ordering::Relaxed) != reads_until_ms {
            self.reads_until_ms.store(reads_until_ms, Ordering::SeqCst);
        }
        if self.service() != service {
            let encoded = match service {
                Service::Async => 0,
                Service::Waiting => 1,
                Service::Refusing => 2,
                Service::Slotless => 3,
                Service::Open(Tenure(tenure)) => u64::from(tenure) + 4,
            };
            self.service.store(encoded, Ordering::Release);
        }
    }

    pub(crate) fn group_info(&self) -> String {
        self.group_info.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn set_group_info(&self, info: String) {
        *self.group_info.lock().unwrap_or_else(PoisonError::into_inner) = info;
    }

    pub(crate) fn is_link_down(&self) -> bool {
        self.is_link_down.load(Ordering::Relaxed)
    }

    pub(crate) fn has_online_replicas(&self) -> bool {
        self.has_online_replicas.load(Ordering::Relaxed)
    }

    pub(crate) fn note_skipped_write(&self) {
        self.has_gap.store(true, Ordering::Release);
        self.newly_skipped.fetch_add(1, Ordering::Release);
    }

    /// Returns how often [`Replication::note_skipped_write`] was called since the last call of this function.
    pub(crate) fn take_skipped_writes(&self) -> u64 {
        self.newly_skipped.swap(0, Ordering::Acquire)
    }

    pub(crate) fn lacks_replicas(&self) -> bool {
        self.lacks_replicas.load(Ordering::Relaxed)
    }

    /// `min_slaves_good_slaves`; `None` while `min-replicas-to-write` or `min-replicas-max-lag` is 0.
    pub(crate) fn good_replicas(&self, config: &Config) -> Option<usize> {
        let (wanted, lag_s) = (config.min_replicas_to_write, i64::from(config.min_replicas_max_lag));
        let is_good = |replica: &&ReplicaFacts| replica.is_online && replica.lag_s <= lag_s;
        (wanted > 0 && lag_s > 0).then(|| self.facts().replicas.iter().filter(is_good).count())
    }

    /// Applies a configuration change.
    pub(crate) fn configured(&self, config: &Config) {
        self.count_good_replicas(config);
        if config.sentinel_fencing != self.is_leased() {
            self.set_lease(Lease::unknown(config));
        }
        if config.commits_by_majority() {
            self.begin_to_serve();
        }
        if self.is_served() {
            self.tell(ToPeers::Configured);
        }
    }

    fn count_good_replicas(&self, config: &Config) {
        let wanted = config.min_replicas_to_write as usize;
        let lacks = !self.is_replica() && self.good_replicas(config).is_some_and(|good| good < wanted);
        self.lacks_replicas.store(lacks, Ordering::Relaxed);
    }

    /// The lease until whose end the node is guaranteed to be the primary.
    pub(crate) fn lease(&self) -> Lease {
        let [until_ms, sentinels] = [&self.lease_until_ms, &self.lease_sentinels].map(|part| part.load(Ordering::Relaxed));
        Lease { until_ms, sentinels: sentinels as usize }
    }

    fn is_leased(&self) -> bool {
        self.lease().until_ms != i64::MAX
    }

    pub(crate) fn set_lease(&self, lease: Lease) {
        self.lease_until_ms.store(lease.until_ms, Ordering::Relaxed);
        self.lease_sentinels.store(lease.sentinels as i64, Ordering::Relaxed);
    }

    /// Lets a restarted primary write. Returns false if it was allowed to write already.
    pub(crate) fn note_confirmed(&self) -> bool {
        let was_unconfirmed = self.is_unconfirmed.load(Ordering::Relaxed);
        if was_unconfirmed {
            self.has_unclaimed_backlog.store(false, Ordering::Relaxed);
            self.is_unconfirmed.store(false, Ordering::Relaxed);
        }
        was_unconfirmed
    }

    /// Whether the node may be a former primary. It then shows `repl_backlog_active:0`, by which proxies recognize a former
    /// primary.
    pub(crate) fn may_be_replaced(&self) -> bool {
        self.is_unconfirmed.load(Ordering::Relaxed) || self.has_unclaimed_backlog.load(Ordering::Relaxed)
    }

    /// CONFIG RESETSTAT: clears the published counts and the lost replicas at once, and asks `Peers` to clear its own counters.
    pub(crate) fn reset_counts(&self) {
        self.traffic.reset();
        let mut facts = self.facts.lock().unwrap_or_else(PoisonError::into_inner);
        *facts = Arc::new(Facts { counts: Counts::default(), lost_replicas: Vec::new(), ..(**facts).clone() });
        if self.is_served() {
            self.tell(ToPeers::ResetCounts);
        }
    }

    /// DEBUG SLEEP: makes the peers thread sleep as well.
    pub(crate) fn sleep(&self, pause: Duration) {
        if self.is_served() {
            self.tell(ToPeers::Sleep(pause));
        }
    }

    /// Publishes a new primary (`None`: no primary) before the role has changed. REPLICAOF in a transaction does not wait for the
    /// change, but INFO later in the same transaction has to show it.
    pub(crate) fn announce(&self, upstream: Option<&PrimaryAddress>) {
        let mut facts = self.facts.lock().unwrap_or_else(PoisonError::into_inner);
        *facts = Arc::new(Facts { upstream: upstream.map(Upstream::to_be), ..(**facts).clone() });
    }

    /// Whether [`Peers`](crate::peers::Peers) runs. If not, there are neither replicas nor a primary.
    pub(crate) fn is_served(&self) -> bool {
        self.is_served.load(Ordering::Relaxed)
    }

    /// Marks the peers executor as running and accepting messages, before it has published any replication state.
    pub(crate) fn begin_to_serve(&self) {
        if !self.is_served() {
            self.is_served.store(true, Ordering::Relaxed);
        }
    }

    /// `master_repl_offset`.
    pub(crate) fn offset(&self) -> i64 {
        self.offset_and_backlog().0
    }

    /// `master_repl_offset`, and the backlog's first byte and length, if there is a backlog.
    pub(crate) fn offset_and_backlog(&self) -> (i64, Option<(i64, u64)>) {
        *self.offset_and_backlog.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The part of the stream that is in memory: the backlog, and beyond it what slow replicas still need.
    pub(crate) fn stream_bytes(&self) -> u64 {
        self.offset_and_backlog().1.map_or(0, |(_, len)| len)
    }

    pub(crate) fn facts(&self) -> Arc<Facts> {
        self.facts.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Closes the connections to other nodes that match `fits`; returns how many.
    pub(crate) fn kill(&self, fits: impl Fn(&PeerConnection) -> bool) -> usize {
        let facts = self.facts();
        let killed: Vec<u64> = facts.connections.iter().filter(|peer| fits(peer)).map(|peer| peer.id).collect();
        let count = killed.len();
        if count > 0 {
            self.tell(ToPeers::Kill(killed));
        }
        count
    }

    /// How many replicas have acknowledged all writes of the shards.
    pub(crate) fn caught_up(&self) -> usize {
        let end = Offset(self.written.load(Ordering::Relaxed));
        self.facts().replicas.iter().filter(|replica| replica.is_online && replica.offset >= end).count()
    }

    /// How many replicas have all writes of the shards on their disks.
    pub(crate) fn caught_up_on_disk(&self) -> usize {
        let end = Offset(self.written.load(Ordering::Relaxed));
        self.facts().replicas.iter().filter(|replica| replica.is_online && replica.on_disk >= Some(end)).count()
    }

    // ---- published by Peers ----

    pub(crate) fn publish(&self, machine: &Replicator, connections: Vec<Arc<PeerConnection>>, config: &Config, now: i64) {
        self.publish_offset(machine);
        let endpoint = machine.endpoint();
        self.is_served.store(true, Ordering::Relaxed);
        self.is_link_down.store(endpoint.is_replica() && !endpoint.link().is_up(), Ordering::Relaxed);
        let facts = Facts::of(endpoint, connections, now);
        self.has_online_replicas.store(facts.replicas.iter().any(|replica| replica.is_online), Ordering::Relaxed);
        let mut published = self.facts.lock().unwrap_or_else(PoisonError::into_inner);
        *published = Arc::new(Facts { lost_replicas: lost_replicas::between(&published, &facts, SteadyMs(now)), ..facts });
        drop(published);
        self.count_good_replicas(config);
    }

    pub(crate) fn publish_offset(&self, machine: &Replicator) {
        let endpoint = machine.endpoint();
        let backlog = endpoint.primary().backlog().map(|backlog| (backlog.first_byte(), backlog.len()));
        *self.offset_and_backlog.lock().unwrap_or_else(PoisonError::into_inner) = (signed(endpoint.offset().0), backlog);
        self.written.store(machine.written().0, Ordering::Relaxed);
    }

    pub(crate) fn mode(&self) -> Mode {
        Mode { feeds: self.feeding.load(Ordering::Acquire), is_replica: self.is_replica.load(Ordering::Acquire) }
    }

    /// Adds a request to the [`PendingRequests`]. The caller has to wake the first core.
    pub(crate) fn request(&self, add: impl FnOnce(&mut PendingRequests)) {
        add(&mut self.pending.lock().unwrap_or_else(PoisonError::into_inner));
        self.has_pending.store(true, Ordering::Release);
    }

    #[inline]
    pub(crate) fn has_pending(&self) -> bool {
        self.has_pending.load(Ordering::Relaxed)
    }

    /// Takes the pending requests. A snapshot request stays pending unless `can_save`.
    pub(crate) fn take_pending(&self, can_save: bool) -> PendingRequests {
        let mut pending = self.pending.lock().unwrap_or_else(PoisonError::into_inner);
        let taken = PendingRequests {
            mode: pending.mode.take(),
            snapshot: pending.snapshot.take_if(|_| can_save),
            pause: pending.pause.take(),
        };
        self.has_pending.store(pending.snapshot.is_some(), Ordering::Relaxed);
        taken
    }

    /// Changes the mode. The caller holds all shards, so that no command runs meanwhile.
    pub(crate) fn set_mode(&self, mode: Mode) {
        self.feeding.store(mode.feeds, Ordering::Release);
        self.is_replica.store(mode.is_replica, Ordering::Release);
        if mode.is_replica {
            self.has_unclaimed_backlog.store(false, Ordering::Relaxed);
        }
    }

    /// Counts bytes of a streamed snapshot as passed on, so that the coordinator sends more.
    pub(crate) fn took_snapshot_bytes(&self, bytes: usize) {
        self.snapshot_bytes.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// Called when a save has made its cut, or was aborted before the cut: releases its hold on the primary's stream, if any.
    pub(crate) fn release_stream(&self) {
        let release = |holds: usize| holds.checked_sub(1);
        let _nothing_held = self.stream_holds.try_update(Ordering::AcqRel, Ordering::Acquire, release);
    }

    /// Withdraws the snapshot request. Returns false if there was none, because the first core has already taken it.
    pub(crate) fn cancel_snapshot_request(&self) -> bool {
        self.pending.lock().unwrap_or_else(PoisonError::into_inner).snapshot.take().is_some()
    }
}
