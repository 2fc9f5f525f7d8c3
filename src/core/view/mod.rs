//! A core's copy of the node's state, and the time. Every room reads this view. [`Core`](super::Core) brings the view up to date,
//! because the other parts have to follow its changes.

pub(crate) mod conditions;
mod slots;

use super::command;
use super::settings::shard_settings;
use super::shared::{Node, PerCore};
use super::time::CoreTime;
use crate::acl::{User, UserId, Users};
use crate::exchange::durability::Undurable;
use crate::exchange::slots::NewestSlots;
use crate::observe::clock::SteadyMs;
use conditions::Conditions;
use kvcluster::slot_map::{Closed, SlotMap};
use kvconfig::Config;
use kvconfig::values::AppendFsync;
use kvshard::keyspace::KeyHasher;
use kvshard::keyspace::slot::SlotId;
use kvshard::settings::{NotifyFlags, Replica};
use kvshard::{Settings, ShardId};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

pub(crate) struct CoreView {
    id: ShardId,
    node: Arc<Node>,
    config: Arc<Config>,
    users: Arc<Users>,
    conditions: Conditions,
    has_conditions: bool,
    /// The role of the node as this core last saw it.
    is_replica: bool,
    /// When this core last saw loading begin or end; milliseconds since 1970.
    loads_since_ms: SteadyMs,
    hasher: KeyHasher,
    /// The settings of a shard that works on this core.
    settings: Settings,
    /// When this turn began, a script of any core held this core's shard and had exceeded `busy-reply-threshold`.
    shard_was_busy: bool,
    loading: bool,
    slots: Option<Arc<SlotMap>>,
    /// The map has changed since blocked and subscribed clients were checked against it.
    slots_are_new: bool,
    /// One item for each command under way that has closed slots. Those slots stay closed in newer maps.
    closed_slots: Vec<Closed>,
    pub time: CoreTime,
}

impl CoreView {
    pub(crate) fn new(id: ShardId, node: &Arc<Node>, hasher: KeyHasher) -> CoreView {
        let config = node.current_config();
        CoreView {
            id,
            node: node.clone(),
            settings: shard_settings(&config),
            config,
            users: node.access.users(),
            conditions: Conditions::default(),
            has_conditions: false,
            is_replica: false,
            loads_since_ms: SteadyMs::default(),
            hasher,
            shard_was_busy: false,
            loading: false,
            slots: node.slots.as_ref().map(NewestSlots::map),
            slots_are_new: false,
            closed_slots: Vec::new(),
            time: CoreTime::new(),
        }
    }

    #[inline]
    pub(crate) fn id(&self) -> ShardId {
        self.id
    }

    #[inline]
    pub(crate) fn node(&self) -> &Arc<Node> {
        &self.node
    }

    #[inline]
    pub(crate) fn config(&self) -> &Arc<Config> {
        &self.config
    }

    #[inline]
    pub(crate) fn hasher(&self) -> &KeyHasher {
        &self.hasher
    }

    #[inline]
    pub(crate) fn settings(&self) -> &Settings {
        &self.settings
    }

    #[inline]
    pub(crate) fn conditions(&self) -> Conditions {
        self.conditions
    }

    /// Whether a condition forces every command through the gate's full checks.
    #[inline]
    pub(crate) fn has_conditions(&self) -> bool {
        self.has_conditions
    }

    /// See [`CoreTime::now`].
    #[inline]
    pub(crate) fn now(&self) -> i64 {
        self.time.now()
    }

    /// See [`CoreTime::steady`].
    #[inline]
    pub(crate) fn steady(&self) -> SteadyMs {
        self.time.steady()
    }

    pub(super) fn set_config(&mut self, config: Arc<Config>) {
        let mut settings = shard_settings(&config);
        if self.loading {
            settings.loading = true;
            settings.notify = NotifyFlags::default();
        }
        settings.replica = self.role(&config);
        settings.keeps_expired = self.settings.keeps_expired;
        self.settings = settings;
        self.config = config;
    }

    pub(super) fn set_users(&mut self, users: Arc<Users>) {
        self.users = users;
    }

    pub(super) fn set_hasher(&mut self, hasher: KeyHasher) {
        self.hasher = hasher;
        self.slots_are_new = self.slots.is_some();
    }

    pub(super) fn set_loading(&mut self, loading: bool) {
        self.loading = loading;
    }

    /// This core's copy of the node's ACL users.
    #[inline]
    pub(crate) fn users(&self) -> &Arc<Users> {
        &self.users
    }

    /// The user of a client of any core. That core may have heard of the user before this one.
    pub(crate) fn user_by_id(&self, id: UserId) -> Option<Arc<User>> {
        self.users.by_id(id).cloned().or_else(|| self.node().access.users().by_id(id).cloned())
    }

    /// Whether entries are being loaded into this core's databases: nothing expires and no keyspace event is published. This is a
    /// part of the time in which the node is in [`Phase::Loading`](crate::exchange::phase::Phase::Loading).
    #[inline]
    pub(crate) fn is_loading(&self) -> bool {
        self.loading
    }

    /// Adds to this core's count of changes since startup. Only this core writes the counter; other cores read it.
    #[inline]
    pub(crate) fn count_dirty(&self, changes: u64) {
        let dirty = &self.node.per_core[self.id].dirty;
        dirty.store(dirty.load(Ordering::Relaxed) + changes, Ordering::Relaxed);
    }

    /// Whether this core's shard has all keys of the node: it is the only one, or the shards are merged into it.
    #[inline]
    pub(crate) fn has_all_keys(&self) -> bool {
        self.hasher.shards() == 1 && self.id == ShardId::FIRST
    }

    /// The slots among `slots` whose keys this core has.
    pub(crate) fn own_slots(&self, slots: impl Iterator<Item = SlotId>) -> Vec<SlotId> {
        slots.filter(|slot| self.hasher.shard_of(*slot) == self.id).collect()
    }

    /// The error of a job that has not got the whole shard.
    pub(crate) fn shard_away_error(&self) -> kvshard::Error {
        if self.shard_was_busy { self.node.busy_error_of(self.id) } else { command::SHARD_IS_AWAY }
    }

    /// The role to set in this core's shard. A replica's shard refuses writes, except while a file is being loaded.
    pub(crate) fn role(&self, config: &Config) -> Replica {
        if self.loading { Replica::No } else { self.node.replication.role(config) }
    }

    /// Whether the node logs changes. A core is sure to see a switch once it holds all shards, or is granted its first entry after
    /// the switch.
    #[inline]
    pub(crate) fn is_logging(&self) -> bool {
        self.node.persistence.logging.load(Ordering::Acquire) && !self.is_loading()
    }

    /// Whether effects are kept: for the log, or for the replication stream.
    pub(crate) fn keeps_effects(&self) -> bool {
        self.is_logging() || self.is_feeding()
    }

    /// How soon to look again whether a pause has ended. One without a deadline is polled.
    pub(crate) fn until_pause_ends(&self) -> Duration {
        Duration::from_millis((self.node.pause.until_ms.load(Ordering::Relaxed) - SteadyMs::now()).max(1) as u64)
    }

    /// A token that stands for a transaction until its effects have their place. `None` unless logging with `always`,
    /// the only policy under which others wait.
    pub(crate) fn undurable_transaction(&self) -> Option<Undurable> {
        (self.config.appendfsync == AppendFsync::Always && self.is_logging()).then(Undurable::default)
    }

    /// The state that this core publishes for the other cores.
    #[inline]
    pub(crate) fn own_state(&self) -> &PerCore {
        &self.node.per_core[self.id]
    }

    /// Whether changes go into the replication stream. A core sees a new value as soon as it holds all shards, or is granted its
    /// first entry after the switch.
    #[inline]
    pub(crate) fn is_feeding(&self) -> bool {
        self.node.replication.feeding.load(Ordering::Acquire) && !self.loading
    }
}
