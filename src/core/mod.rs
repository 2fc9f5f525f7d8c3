//! The state of one core: its connections, its shard, its counters.
//!
//! Node-level commands act on this state, the dispatcher advances it, and the reactor feeds it bytes. It does not depend on the
//! ring, on other cores' state, or on how a command was routed here.

pub(crate) mod affinity;
pub(crate) mod client;
pub(crate) mod client_budget;
pub(crate) mod client_line;
pub(crate) mod command;
pub(crate) mod commit;
pub(crate) mod compaction;
pub(crate) mod conditions;
pub(crate) mod connection;
pub(crate) mod connections;
pub(crate) mod counters;
pub(crate) mod durability;
pub(crate) mod feed;
pub(crate) mod hot_keys;
pub(crate) mod io_queue;
pub(crate) mod layout;
pub(crate) mod link;
pub(crate) mod log;
mod logging;
mod output;
pub(crate) mod pubsub;
pub(crate) mod registry;
pub(crate) mod reorder;
pub(crate) mod replay_error;
pub(crate) mod scripts;
pub(crate) mod search;
pub(crate) mod session;
pub(crate) mod settings;
pub(crate) mod shared;
pub(crate) mod slot_use;
pub(crate) mod spare;
pub(crate) mod stalled;
pub(crate) mod time;
pub(crate) mod timing;
#[cfg(test)]
pub(crate) mod trace;
pub(crate) mod tracking;

use crate::acl::Users;
use crate::exchange::ConnectionId;
use crate::exchange::coordinator::ToCore;
use crate::exchange::durability::{Mark, Until};
use crate::exchange::peers::ToPeers;
use crate::exchange::persistence::Saving;
use crate::exchange::slots::NewestSlots;
use crate::observe::clock::{thread_cpu_nanos, wall_ms};
use crate::observe::memory;
use crate::observe::rates::Rates;
use crate::persistence::checkpoint::Checkpoint;
use client::{Client, NO_LOG_TO_WAIT_FOR, Special};
use conditions::Conditions;
use connections::Connections;
use counters::Counters;
use crossbeam_channel::Receiver;
use kvcluster::slot_map::{Closed, SlotMap};
use kvconfig::Config;
use kvheap::Account;
use kvshard::keyspace::dictionaries::CompressedFacts;
use kvshard::keyspace::evict::NOT_LOOKED;
use kvshard::keyspace::slot::SlotId;
use kvshard::keyspace::{ClientId, Db, KeyHasher};
use kvshard::random::Random;
use kvshard::settings::{NotifyFlags, Replica};
use kvshard::shard::Stats;
use kvshard::{Change, Settings, Shard, ShardId};
use log::Log;
use pubsub::{EventOrder, PubSub};
use shared::Node;
use slot_use::SlotUse;
use spare::SpareBuffers;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use time::CoreTime;
use timing::Profiler;

pub(crate) struct Core {
    pub id: ShardId,
    pub node: Arc<Node>,
    pub config: Arc<Config>,
    users: Arc<Users>,
    pub connections: Connections,
    /// See [`Core::refresh_conditions`]. `has_conditions`: any of them forces every command through the gate's full checks.
    pub conditions: Conditions,
    pub has_conditions: bool,
    /// The role of the node as this core last saw it.
    is_replica: bool,
    /// When this core last saw loading begin or end; milliseconds since 1970.
    loads_since_ms: i64,
    /// The shard has buffered so many records for a save that writes must wait; counted in `full_shards`.
    is_cut_full: bool,
    /// The same for the unwritten part of the log; counted in `full_logs`.
    is_log_full: bool,
    pub hasher: KeyHasher,
    /// The settings of a shard that works on this core.
    pub settings: Settings,
    pub random: Random,
    /// `None` while another core works on the whole keyspace.
    pub shard: Option<Box<Shard>>,
    /// An empty shard in which a command on all shards gathers its keys. It keeps the statistics and the trash of all scratch shards.
    pub scratch: Box<Shard>,
    pub catalog: search::CachedCatalog,
    pub pubsub: PubSub,
    events: EventOrder,
    pub caches: tracking::Caches,
    /// Connections with MONITOR.
    monitors: Vec<durability::Recipient>,
    pub counters: Counters,
    pub profiler: Profiler,
    pub time: CoreTime,
    pub spare_output: SpareBuffers,
    /// Short replies are written here before they go to their connection.
    reply_buffer: Vec<u8>,
    /// Blocked clients, already claimed, to be released (CLIENT UNBLOCK): with an error or as if timed out.
    pub to_unblock: Vec<(ClientId, Option<&'static str>)>,
    /// Keyspace statistics as of the last time the shard left.
    facts_while_away: KeyspaceFacts,
    /// Whether transactions hold some of the shard's keys. Up to date only while a job runs.
    has_locked_keys: bool,
    /// When this turn began, a script of any core held this core's shard and had exceeded `busy-reply-threshold`.
    shard_was_busy: bool,
    /// Statistics were reset while the shard was away.
    reset_on_return: bool,
    /// Per second: commands, bytes received, bytes sent, turns, and their nanoseconds.
    pub rates: Rates<5>,
    /// This core's part of the append-only file.
    pub log: Log,
    /// DEBUG AOF-FLUSH-SLEEP: delay of each write to this core's segment. The core sleeps during the delay, except under
    /// `always`.
    pub flush_sleep: Duration,
    /// DEBUG PAUSE-CRON: the periodic work is left out.
    pub is_cron_paused: bool,
    /// Changes not yet queued for the replication stream.
    feed: feed::Feed,
    pub tickets: commit::Tickets,
    /// Positions of this log for which messages that have been sent, and other cores' logs, wait.
    awaited_elsewhere: durability::AwaitedElsewhere,
    /// Messages for this core's subscribers and monitors that wait for durability.
    later_messages: durability::LaterMessages,

    /// Messages from the coordinator.
    inbox: Receiver<ToCore>,
    loading: bool,
    slots: Option<Arc<SlotMap>>,
    /// The map has changed since blocked and subscribed clients were checked against it.
    slots_are_new: bool,
    /// One item for each command under way that has closed slots. They stay closed in newer maps.
    closed_slots: Vec<Closed>,
    /// Saves that were requested on this core and wait for their cut.
    pub to_save: Vec<Saving>,
    /// A rewrite of the append-only file was requested on this core.
    pub to_rewrite: bool,
}

/// Facts for INFO and MEMORY about one core's part of the keyspace.
#[derive(Clone, Debug, Default)]
pub(crate) struct KeyspaceFacts {
    pub databases: Vec<DatabaseFacts>,
    /// Excludes commands that ran over several shards.
    pub stats: Stats,
    /// Bytes of the tables themselves, without the entries.
    pub table_bytes: usize,
    /// Objects waiting to be freed incrementally, and objects freed that way since startup.
    pub trash_pending: usize,
    pub trash_freed: u64,
    pub compressed: CompressedFacts,
    /// Number of keys tracked for client-side caching, and number of (key, client) pairs.
    pub tracked: (usize, usize),
    pub indexes: Vec<search::IndexFacts>,
}

/// One database, on one core or on all.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct DatabaseFacts {
    pub keys: usize,
    /// Keys with an expiry, and their average time to live, milliseconds.
    pub expires: usize,
    pub average_ttl_ms: i64,
    /// Hashes that have fields with an expiry.
    pub timed_hashes: usize,
    /// Bytes of the table itself, without the entries.
    pub table_bytes: usize,
}

impl DatabaseFacts {
    fn of(db: &Db) -> Self {
        DatabaseFacts {
            keys: db.len(),
            expires: db.volatile(),
            average_ttl_ms: db.avg_ttl_ms,
            timed_hashes: db.timed_hashes(),
            table_bytes: db.table_bytes(),
        }
    }

    /// The facts of two cores; the average time to live is weighted by the number of keys that expire.
    pub(crate) fn joined(self, other: Self) -> Self {
        let expires = self.expires + other.expires;
        let ttl_sum = |facts: Self| i128::from(facts.average_ttl_ms) * facts.expires as i128;
        DatabaseFacts {
            keys: self.keys + other.keys,
            expires,
            average_ttl_ms: if expires == 0 { 0 } else { ((ttl_sum(self) + ttl_sum(other)) / expires as i128) as i64 },
            timed_hashes: self.timed_hashes + other.timed_hashes,
            table_bytes: self.table_bytes + other.table_bytes,
        }
    }
}

impl KeyspaceFacts {
    pub(crate) fn of(shard: &Shard) -> Self {
        KeyspaceFacts {
            databases: shard.dbs().iter().map(DatabaseFacts::of).collect(),
            stats: shard.stats,
            table_bytes: shard.dbs().iter().map(|db| db.table_bytes()).sum(),
            trash_pending: shard.trash.pending(),
            trash_freed: shard.trash.freed,
            compressed: shard.dictionaries.facts(),
            tracked: (shard.tracking.keys(), shard.tracking.items()),
            indexes: search::facts(shard),
        }
    }
}

impl Core {
    pub(crate) fn new(id: ShardId, node: &Arc<Node>, hasher: KeyHasher, seed: u64, inbox: Receiver<ToCore>) -> Core {
        let config = node.current_config();
        let settings = settings::shard_settings(&config);
        let databases = config.database_count() as usize;
        let new_shard = |salt: u64| Box::new(Shard::new(hasher.clone(), databases, settings.clone(), seed.wrapping_add(salt)));
        let mut core = Core {
            id,
            node: node.clone(),
            config: config.clone(),
            users: node.current_users(),
            connections: Default::default(),
            conditions: Conditions::default(),
            has_conditions: false,
            is_replica: false,
            loads_since_ms: 0,
            is_cut_full: false,
            is_log_full: false,
            hasher: hasher.clone(),
            settings: settings.clone(),
            random: Random::new(!seed.wrapping_add(id.0.into())),
            shard: Some(new_shard(2 * u64::from(id.0))),
            scratch: new_shard(2 * u64::from(id.0) + 1),
            catalog: Default::default(),
            pubsub: PubSub::default(),
            events: EventOrder::default(),
            caches: tracking::Caches::new(id),
            monitors: Vec::new(),
            counters: Counters::new(node.registry.all().len()),
            profiler: Profiler::new(),
            time: CoreTime::new(),
            spare_output: SpareBuffers::default(),
            reply_buffer: Vec::new(),
            to_unblock: Vec::new(),

            facts_while_away: KeyspaceFacts::default(),
            has_locked_keys: false,
            shard_was_busy: false,
            reset_on_return: false,
            rates: Rates::new(wall_ms()),
            log: Log::default(),
            flush_sleep: Duration::ZERO,
            is_cron_paused: false,
            feed: Default::default(),
            tickets: Default::default(),
            awaited_elsewhere: Default::default(),
            later_messages: Default::default(),

            inbox,
            slots_are_new: false,
            closed_slots: Vec::new(),
            to_save: Vec::new(),
            to_rewrite: false,
            loading: false,
            slots: node.slots.as_ref().map(NewestSlots::map),
        };
        core.apply_config(config);
        core
    }

    /// This core's copy of the node's ACL users.
    #[inline]
    pub(crate) fn users(&self) -> &Arc<Users> {
        &self.users
    }

    /// Whether entries are being loaded into this core's databases: nothing expires and no keyspace event is published. This is a
    /// part of the time in which the node is in [`Phase::Loading`](crate::exchange::phase::Phase::Loading).
    #[inline]
    pub(crate) fn is_loading(&self) -> bool {
        self.loading
    }

    /// Maps slots to nodes. `None`: the node is not in a cluster.
    #[inline]
    pub(crate) fn slots(&self) -> Option<&Arc<SlotMap>> {
        self.slots.as_ref()
    }

    #[cfg(test)]
    pub(crate) fn set_slots(&mut self, map: Arc<SlotMap>) {
        self.slots = Some(map);
    }

    /// The next message from the coordinator, if one has arrived.
    pub(crate) fn next_message(&self) -> Option<ToCore> {
        self.inbox.try_recv().ok()
    }

    pub(crate) fn has_messages(&self) -> bool {
        !self.inbox.is_empty()
    }

    /// Adds to this core's count of changes since startup. Only this core writes the counter; other cores read it.
    #[inline]
    pub(crate) fn count_dirty(&self, changes: u64) {
        let dirty = &self.node.per_core[self.id].dirty;
        dirty.store(dirty.load(Ordering::Relaxed) + changes, Ordering::Relaxed);
    }

    /// Switches to the newest slot map.
    #[cold]
    pub(crate) fn adopt_slots(&mut self) {
        let (Some(newest), Some(own)) = (&self.node.slots, &self.slots) else { return };
        let newest = newest.map().closing(&self.closed_slots);
        self.profiler.slot_uses.reset(|slot| newest.has_channels(slot) != own.has_channels(slot));
        self.slots_are_new |= newest.version != own.version;
        self.slots = Some(newest);
    }

    /// Has the waiting clients checked against the slot map again.
    pub(crate) fn recheck_slots(&mut self) {
        self.slots_are_new = self.slots.is_some();
    }

    /// Whether the slot map has changed since the last call.
    pub(crate) fn take_slot_change(&mut self) -> bool {
        std::mem::take(&mut self.slots_are_new)
    }

    /// Makes commands on these slots wait until [`Core::open_slots`].
    pub(crate) fn close_slots(&mut self, closed: Closed) {
        self.closed_slots.push(closed);
        self.adopt_slots();
    }

    /// Undoes one [`Core::close_slots`]. Panics if there was none for these slots.
    pub(crate) fn open_slots(&mut self, closed: Closed) {
        let at = self.closed_slots.iter().position(|other| *other == closed).expect("they were closed on every core");
        self.closed_slots.remove(at);
        self.adopt_slots();
    }

    /// Whether this core's shard has all keys of the node: it is the only one, or the shards are merged into it.
    #[inline]
    pub(crate) fn has_all_keys(&self) -> bool {
        self.hasher.shards() == 1 && self.id == ShardId::FIRST
    }

    /// Those of these slots whose keys this core has.
    pub(crate) fn own_slots(&self, slots: impl Iterator<Item = SlotId>) -> Vec<SlotId> {
        slots.filter(|slot| self.hasher.shard_of(*slot) == self.id).collect()
    }

    /// Tells [`Core::whole_shard`] whether transactions hold any of the shard's keys. Called before a job runs.
    pub(crate) fn note_locked_keys(&mut self, has_locked_keys: bool) {
        self.has_locked_keys = has_locked_keys;
    }

    /// For jobs: the shard, unless it or any of its keys is away.
    pub(crate) fn whole_shard(&self) -> Option<&Shard> {
        self.shard.as_deref().filter(|_| !self.has_locked_keys)
    }

    pub(crate) fn whole_shard_mut(&mut self) -> Option<&mut Shard> {
        self.shard.as_deref_mut().filter(|_| !self.has_locked_keys)
    }

    /// The error of a job that has not got the whole shard.
    pub(crate) fn shard_away_error(&self) -> kvshard::Error {
        if self.shard_was_busy { self.node.busy_error_of(self.id) } else { command::SHARD_IS_AWAY }
    }

    /// How many keys of these slots this core has, in all databases. While keys are away, each of the core's slots counts as one
    /// key: callers must not take such a slot for empty.
    pub(crate) fn count_in_slots(&self, slots: impl Iterator<Item = SlotId>) -> usize {
        let own = self.own_slots(slots);
        self.whole_shard().map_or(own.len(), |shard| shard.count_in_slots(&own).iter().sum())
    }

    /// Delivers a published message to this core's subscribers; returns their number. Call it through [`Core::show`].
    pub(crate) fn deliver(&mut self, shard: bool, channel: &[u8], message: &[u8]) -> usize {
        let mut receivers = self.pubsub.receivers(shard, channel);
        receivers.retain(|(recipient, _)| self.later_messages.is_for(*recipient));
        if shard && self.config.cluster_slot_stats_enabled.are_on() && self.config.cluster_enabled {
            let mut sent = Vec::new();
            pubsub::write_message(&mut sent, false, shard, None, channel, message);
            let used = SlotUse { bytes_out: (sent.len() * receivers.len()) as u64, ..SlotUse::default() };
            self.profiler.slot_uses.add(SlotId::of_key(channel), &used);
        }
        for (durability::Recipient { connection: index, .. }, pattern) in &receivers {
            let resp3 = self.connections[*index].client.session.resp3;
            self.push_message(*index, |out| pubsub::write_message(out, resp3, shard, pattern.as_deref(), channel, message));
        }
        receivers.len()
    }

    /// Like `deliver`, but holds the message back until `until` is over.
    pub(crate) fn publish(&mut self, until: &Until, shard: bool, channel: &[u8], message: &[u8]) -> usize {
        if self.shows_now(until) {
            return self.deliver(shard, channel, message);
        }
        if shard && self.is_foreign_channel(channel) {
            // The subscriptions will have ended when its turn comes.
            return 0;
        }
        let receivers = self.pubsub.receivers(shard, channel).len();
        let channel: Box<[u8]> = channel.into();
        let message: Box<[u8]> = message.into();
        self.show(until, move |core| {
            core.deliver(shard, &channel, &message);
        });
        receivers
    }

    /// An empty shard in which keys of several shards can be brought together.
    pub(crate) fn new_scratch(&self) -> Box<Shard> {
        let _account = Account::Mesh.enter();
        let seed = self.random.clone().next();
        Box::new(Shard::new(self.hasher.clone(), self.config.database_count() as usize, self.settings.clone(), seed))
    }

    /// Turns MONITOR on or off for a connection. The caller increments `node.monitors` before turning it on; turning it off
    /// decrements it here.
    pub(crate) fn set_monitor(&mut self, index: ConnectionId, on: bool) {
        let special = &mut self.connections[index].client.special;
        if special.has(Special::MONITOR) == on {
            return;
        }
        special.set(Special::MONITOR, on);
        if on {
            self.monitors.push(self.later_messages.new_recipient(index));
        } else {
            self.monitors.retain(|other| other.connection != index);
            self.node.monitors.fetch_sub(1, Ordering::SeqCst);
        }
    }

    /// Sends a line to this core's connections with MONITOR.
    pub(crate) fn tell_monitors(&mut self, line: &[u8]) {
        for monitor in self.monitors.clone() {
            if self.later_messages.is_for(monitor) {
                self.connections.push_to(monitor.connection, |out| out.extend_from_slice(line));
            }
        }
    }

    /// Current keyspace statistics or, while the shard is away, those from when it left.
    pub(crate) fn keyspace_facts(&self) -> KeyspaceFacts {
        self.shard.as_deref().map_or_else(|| self.facts_while_away.clone(), KeyspaceFacts::of)
    }

    /// Saves the statistics of the shard, which is about to leave.
    pub(crate) fn shard_leaves(&mut self, shard: &Shard) {
        self.remember_facts(KeyspaceFacts::of(shard));
    }

    /// Sets the statistics that this core reports until its shard is back.
    pub(crate) fn remember_facts(&mut self, facts: KeyspaceFacts) {
        self.facts_while_away = facts;
    }

    /// Puts the returned shard back in place, and applies the changes that it missed while it was away.
    pub(crate) fn shard_returned(&mut self, mut shard: Box<Shard>) {
        assert!(self.shard.is_none(), "a shard comes back to the core that has granted it");
        // The role may have changed while the shard was away, and this core not have noticed: no write may slip in between.
        let active_expire = shard.settings.active_expire;
        let replica = self.role(&self.config);
        shard.settings = Settings { active_expire, replica, ..self.settings.clone() };
        // While it was away the log may have been switched on or off, or a load have begun.
        shard.effects.enabled = self.records_effects();
        if std::mem::take(&mut self.reset_on_return) {
            shard.stats = Stats::default();
        }
        self.shard = Some(shard);
        self.tell_shard_of_caches();
    }

    /// CONFIG RESETSTAT.
    pub(crate) fn reset_statistics(&mut self) {
        self.counters.reset();
        self.node.scripts.evicted.store(0, Ordering::Relaxed);
        self.rates = Rates::new(self.time.now());
        self.profiler.slot_uses.reset(|_| true);
        self.scratch.stats = Stats::default();
        self.facts_while_away.stats = Stats::default();
        match &mut self.shard {
            Some(shard) => shard.stats = Stats::default(),
            None => self.reset_on_return = true,
        }
    }

    /// Places a mark at the current end of this core's log.
    pub(crate) fn mark_log(&mut self, mark: &Arc<Mark>, checkpoint: Option<Checkpoint>) {
        self.seal();
        if let Some(checkpoint) = checkpoint {
            self.log.annotate(&checkpoint.line(self.log.bytes()));
        }
        self.log.mark(mark);
        // Count synced marks first: a thread that sees the mark placed on all cores must also see where it is already on disk.
        self.count_synced_marks();
        if mark.place() {
            self.node.replication.tell(ToPeers::Marked);
        }
    }

    /// Reports the marks that are now on disk. Called when the log has made progress.
    pub(crate) fn count_synced_marks(&mut self) {
        while let Some(mark) = self.log.next_synced_mark() {
            if mark.sync() {
                self.node.replication.tell(ToPeers::Marked);
            }
        }
    }

    /// Updates the periodically sampled statistics; called several times a second. `scripts_bytes`: the memory of the
    /// interpreters.
    pub(crate) fn sample_figures(&mut self, scripts_bytes: usize) {
        self.profiler.watch_hot_keys(&self.config, self.time.now());
        let cpu = thread_cpu_nanos();
        self.counters.turns_nanos += self.counters.sampled_cpu_nanos.replace(cpu).map_or(0, |before| cpu.saturating_sub(before));
        let Counters { commands_processed, net_input_bytes, net_output_bytes, turns, turns_nanos, .. } = self.counters;
        self.rates.sample(self.time.now(), [commands_processed, net_input_bytes, net_output_bytes, turns, turns_nanos]);
        let published = &self.node.per_core[self.id];
        published.scripts_bytes.store(scripts_bytes as u64, Ordering::Relaxed);
        published.log_bytes.store(self.log.bytes(), Ordering::Relaxed);
        published.log_waiting.store(self.log.waiting_bytes() as u64, Ordering::Relaxed);
        published.log_delays.store(self.log.delayed_syncs, Ordering::Relaxed);
        published.log_syncs.store(u64::from(self.log.is_syncing()), Ordering::Relaxed);
        if self.id == ShardId::FIRST {
            self.node.peak_memory.note(memory::used(), self.time.now());
        }
    }

    /// Called when loading of the data set begins or ends.
    pub(crate) fn set_loading(&mut self, loading: bool) {
        self.loading = loading;
        let records_effects = self.records_effects();
        if let Some(shard) = &mut self.shard {
            shard.effects.enabled = records_effects;
        }
        self.apply_config(self.config.clone());
    }

    /// Whether this core's shard records effects, for the log or for replicas. Data being loaded is in the log already.
    pub(crate) fn records_effects(&self) -> bool {
        self.is_feeding() || (self.log.is_on() && !self.loading)
    }

    /// Tells the shards on this core whether expired keys have to stay.
    fn set_keeps_expired(&mut self, keeps_expired: bool) {
        self.settings.keeps_expired = keeps_expired;
        if let Some(shard) = &mut self.shard {
            shard.settings.keeps_expired = keeps_expired;
        }
    }

    /// The role to set in this core's shard. A replica's shard refuses writes, except while a file is being loaded.
    pub(crate) fn role(&self, config: &Config) -> Replica {
        if self.loading { Replica::No } else { self.node.replication.role(config) }
    }

    /// Applies a new configuration to this core and its shard.
    pub(crate) fn apply_config(&mut self, config: Arc<Config>) {
        let mut settings = settings::shard_settings(&config);
        if self.loading {
            settings.loading = true;
            settings.notify = NotifyFlags::default();
        }
        settings.replica = self.role(&config);
        settings.keeps_expired = self.settings.keeps_expired;
        if let Some(shard) = &mut self.shard {
            shard.settings = Settings { active_expire: shard.settings.active_expire, ..settings.clone() };
        }
        self.settings = settings;
        self.counters.tracking = config.latency_tracking;
        self.counters.counts_ended_waits = config.has(Change::BlockedRunsAgain);
        self.log.set_timestamps(config.aof_timestamp_enabled);
        self.log.set_time_marks(config.maxmemory > 0 && self.node.cores > 1);
        self.prepare_policy(config.appendfsync);
        if !self.node.is_embedded() {
            memory::set_limits(config.maxmemory, config.headroom_bytes());
        }
        if config.maxmemory == 0 {
            // No candidate is published without a limit. A core that learns of a new limit first must ask this core to evict
            // instead of refusing writes.
            self.node.per_core[self.id].publish_candidate(NOT_LOOKED, 0);
        }
        if self.config.appendonly && !config.appendonly {
            let claims = |client: &&Client| client.blocked.as_ref().is_some_and(|blocked| blocked.needs_log && blocked.claim());
            let claimed = self.connections.iter().map(|(_, connection)| &connection.client).filter(claims);
            self.to_unblock.extend(claimed.map(|client| (client.id(), Some(NO_LOG_TO_WAIT_FOR))));
        }
        self.config = config;
        self.profiler.configure(&self.node, &self.config);
        // `requirepass` is the default user's password.
        self.follow_users(None);
        // The limit may be lower now: make this core check for eviction soon.
        if self.config.maxmemory > 0 {
            self.node.ask_for_room(self.id, 1);
        }
    }

    /// Adopts the node's current ACL users, and closes connections whose user was deleted or has lost access to a subscribed
    /// channel. If `caller` is among them, it stays open for its pending reply and the result is true.
    pub(crate) fn follow_users(&mut self, caller: Option<ClientId>) -> bool {
        let users = self.node.current_users();
        let clients = self.connections.iter_mut().filter(|(_, connection)| !connection.client.special.has(Special::LOADER));
        let outdated = clients.filter_map(|(index, connection)| (!connection.client.follow_users(&users)).then_some(index));
        let outdated: Vec<ConnectionId> = outdated.collect();
        self.users = users;
        if self.config.has(Change::BlockedRunsAgain) {
            self.connections.clients().for_each(|(_, connection)| connection.client.guard_wait());
        }
        let (callers, others): (Vec<ConnectionId>, Vec<ConnectionId>) =
            outdated.into_iter().partition(|&index| Some(self.connections[index].client.id()) == caller);
        others.into_iter().for_each(|index| self.connections.close(index, false));
        if self.id == ShardId::FIRST {
            let users = self.users.clone();
            self.node.replication.kill(|peer| !peer.is_primary && users.same(&peer.user).is_none());
        }
        !callers.is_empty()
    }
}
