//! A core's parts follow the node together: its conditions, role, configuration, users and layout.

use super::Core;
use super::client::{NO_LOG_TO_WAIT_FOR, Special};
use super::view::conditions::STATE_CHANGED;
use crate::exchange::ConnectionId;
use crate::observe::memory;
use kvconfig::Config;
use kvshard::keyspace::evict::NOT_LOOKED;
use kvshard::keyspace::{ClientId, KeyHasher};
use kvshard::{Change, Settings, Shard, ShardId};
use std::sync::Arc;

impl Core {
    /// Takes the hasher of a new layout. The waiting clients are checked against the slot map again.
    pub(crate) fn follow_layout(&mut self, hasher: &KeyHasher) {
        self.view.set_hasher(hasher.clone());
        self.store.scratch_mut().hasher = hasher.clone();
    }

    /// Puts the returned shard back in place, and applies the changes that it missed while it was away.
    pub(crate) fn shard_returned(&mut self, mut shard: Box<Shard>) {
        // The role may have changed while the shard was away, and this core not have noticed: no write may slip in between.
        let active_expire = shard.settings.active_expire;
        let replica = self.view.role(self.view.config());
        shard.settings = Settings { active_expire, replica, ..self.view.settings().clone() };
        // While the shard was away, the log may have been switched on or off, or a load may have begun.
        shard.effects.enabled = self.view.keeps_effects();
        self.store.put_back(shard);
        self.caches.tell_shard_of_caches(&mut self.store);
        // The gate must refuse an EXEC as a whole, before the shard refuses its writes one by one.
        if self.view.is_replica() != self.view.node().replication.is_replica() {
            self.refresh_conditions();
        }
    }

    /// Called when loading of the data set begins or ends.
    pub(crate) fn set_loading(&mut self, loading: bool) {
        self.view.set_loading(loading);
        let records_effects = self.view.keeps_effects();
        if let Some(shard) = self.store.shard_mut() {
            shard.effects.enabled = records_effects;
        }
        self.apply_config(self.view.config().clone());
    }

    /// Applies a new configuration to this core and its shard.
    pub(crate) fn apply_config(&mut self, config: Arc<Config>) {
        let before = self.view.config().clone();
        self.view.set_config(config.clone());
        self.store.configure(&self.view);
        self.counters.tracking = config.latency_tracking;
        self.counters.counts_ended_waits = config.has(Change::BlockedRunsAgain);
        self.journal.configure(&self.view, before.appendfsync);
        if !self.view.node().is_embedded() {
            memory::set_limits(config.maxmemory, config.headroom_bytes());
        }
        if config.maxmemory == 0 {
            // No candidate is published without a limit. A core that learns of a new limit first must ask this core to evict
            // instead of refusing writes.
            self.view.own_state().publish_candidate(NOT_LOOKED, 0);
        }
        if before.appendonly && !config.appendonly {
            self.connections.claim_blocked(|blocked| blocked.needs_log, NO_LOG_TO_WAIT_FOR);
        }
        self.profiler.configure(self.view.node(), self.view.config());
        // `requirepass` is the default user's password.
        self.follow_users(None);
        // The limit may be lower now: make this core check for eviction soon.
        if self.view.config().maxmemory > 0 {
            self.view.node().ask_for_room(self.view.id(), 1);
        }
    }

    /// Adopts the node's current ACL users, and closes connections whose user was deleted or has lost access to a subscribed
    /// channel. If `caller` is among those connections, it stays open for its pending reply and the result is true.
    pub(crate) fn follow_users(&mut self, caller: Option<ClientId>) -> bool {
        let users = self.view.node().access.users();
        if users.iter().len() < self.view.users().iter().len() {
            // The timeline needs the deleted users' names.
            self.update_timeline();
        }
        let clients = self.connections.iter_mut().filter(|(_, connection)| !connection.client.special.has(Special::LOADER));
        let outdated = clients.filter_map(|(index, connection)| (!connection.client.follow_users(&users)).then_some(index));
        let outdated: Vec<ConnectionId> = outdated.collect();
        self.view.set_users(users);
        for (_, connection) in self.connections.clients() {
            connection.client.guard_wait(self.view.config());
        }
        let (callers, others): (Vec<ConnectionId>, Vec<ConnectionId>) =
            outdated.into_iter().partition(|&index| Some(self.connections[index].client.id()) == caller);
        others.into_iter().for_each(|index| self.connections.close(index, false));
        if self.view.id() == ShardId::FIRST {
            let users = self.view.users();
            self.view.node().replication.kill(|peer| !peer.is_primary && users.same(&peer.user).is_none());
            self.view.node().configuration.tell_follower(self.view.config(), users);
        }
        !callers.is_empty()
    }

    /// Refreshes the core's copy of the node's conditions, by which the gate decides.
    pub(crate) fn refresh_conditions(&mut self) {
        if self.view.follow_role() {
            self.change_role();
        }
        self.journal.watch_log(&self.view);
        if self.view.read_conditions()
            && let Some(shard) = self.store.shard_mut()
        {
            shard.settings.keeps_expired = self.view.settings().keeps_expired;
        }
        // Done last, so that writes that resume after a pause never use the slot map from before it.
        self.view.follow_slots(&mut self.profiler);
    }

    /// Refreshes a copy of the node's state that would refuse commands. Another thread may have ended the load, the disk error or
    /// the like since this turn began, and told a client so: that client's next command must not be refused.
    pub(crate) fn refresh_if_refusing(&mut self) {
        if self.view.conditions().is_out_of_service() {
            self.refresh_conditions();
        }
    }

    /// Updates the rest of this core's state after a role change; the shards were switched together, while one core held them
    /// all.
    #[cold]
    fn change_role(&mut self) {
        self.apply_config(self.view.config().clone());
        if self.view.is_replica() {
            self.connections.claim_blocked(|_| true, STATE_CHANGED);
        }
    }

    /// When writers outpace the coordinator, the records of the keys that they change pile up in the shard. Above a limit the
    /// node's writes pause until half of that limit is free again; reads continue. Writes already in flight may still exceed the
    /// limit.
    #[inline]
    pub(crate) fn watch_waiting_records(&mut self) {
        if self.store.watch_cut(&self.view) {
            self.refresh_conditions();
        }
    }
}
