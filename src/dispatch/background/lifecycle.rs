//! Connection setup and teardown, and a core's periodic work.

use super::Rest;
use crate::commands::client;
use crate::core::client::Special;
use crate::core::connection::{Connection, Stall};
use crate::core::io_queue::Io;
use crate::core::link::Tls;
use crate::core::shared::PerCore;
use crate::dispatch::Engine;
use crate::dispatch::mesh::message::{Adopted, Answer, Request};
use crate::dispatch::request::gate::{DiskError, NodeSpecial};
use crate::dispatch::request::stalled::WaitsFor;
use crate::exchange::ConnectionId;
use crate::exchange::peers::{Departed, PeerConnection, ToPeers};
use crate::observe::clock::wall_ms;
use crate::observe::{log, memory};
use kvshard::keyspace::expire::CycleBudget;
use kvshard::{Error, Reply, ShardId};
use std::collections::BinaryHeap;
use std::net::SocketAddr;
use std::os::fd::{IntoRawFd, OwnedFd};
use std::sync::atomic::Ordering;
use std::time::Duration;

pub const TOO_MANY_CLIENTS: &str = "-ERR max number of clients reached\r\n";
/// How long a client may take for its TLS handshake, milliseconds.
const HANDSHAKE_MS_MAX: i64 = 10_000;

/// Elements of deleted values that one turn frees.
const FREE_BUDGET: usize = 1000;
/// Once this many bytes of trash have been freed in a row, memory is returned to the system as it is freed: in steps of
/// `PURGE_BUDGET` elements, for `PURGE_NANOS` per turn.
const WORTH_PURGING: i64 = 4 << 20;
const PURGE_BUDGET: usize = 32;
const PURGE_NANOS: u64 = 100_000;
/// Time spent on trash after which an idle core sleeps briefly: a thread that wakes on its CPU would wait for the scheduler's tick.
const FREE_NANOS_MAX: u64 = 400_000;
/// Share of a core's time that expiry may take at effort 1, percent; each further effort adds 2.
const EXPIRE_SHARE_PERCENT: u64 = 25;

/// Memory usage in bytes up to which a core searches for free memory to return to the system. The search walks all of it, about
/// 0.2 ms for 64 MiB.
const TIDIED_BYTES_MAX: u64 = 256 << 20;
/// The same limit for an idle core after much has been freed.
const TIDIED_AT_REST_MAX: u64 = 4 << 30;
/// Bytes freed process-wide after which an idle core, or (`WORTH_INTERRUPTING`) a busy one, searches for memory to return. The
/// count is process-wide because one core may free another's blocks.
const WORTH_TIDYING: u64 = 1 << 20;
const WORTH_INTERRUPTING: u64 = 64 << 20;
/// Bytes of the replication stream that may be queued for the peers executor before writes are paused.
const QUEUED_STREAM_MAX: usize = 32 << 20;
/// Unused scratch shards that a core keeps from one cron run to the next.
const SPARE_SCRATCH_MAX: usize = 4;
/// Minimum number of connections that one run of the periodic client check visits.
const CHECKED_MIN: usize = 5;
/// Longest sleep of a core that does long work a slice at a time.
const SHORT_SLEEP: Duration = Duration::from_micros(100);
/// Clients get -LOADING only once loading has taken this long, or has read `BRIEF_LOAD_BYTES`. Until then they wait.
const BRIEF_LOAD_MS: i64 = 1000;
const BRIEF_LOAD_BYTES: u64 = 2 << 20;
/// No write starts this close to the end of the lease, so that writes in progress are answered in time.
const LAST_WRITES_MS: i64 = 50;

impl Engine {
    /// Takes over an accepted connection.
    pub fn adopt(&mut self, adopted: Adopted) {
        let core = &mut self.core;
        self.next_generation = self.next_generation.wrapping_add(1);
        let Adopted { id, fd, peer, local, is_unix, is_direct, tls, is_surplus } = adopted;
        let mut connection = Connection::new(id, fd, self.next_generation, peer, local, is_unix, core.now);
        connection.link.is_direct = is_direct;
        connection.client.log_out(core.users());
        let is_denied =
            core.config.protected_mode && core.users().default_user().needs_no_password && !connection.link.is_local();
        let refusal = is_surplus.then_some(TOO_MANY_CLIENTS).or(is_denied.then_some(DENIED));
        let has_tls = tls.is_some();
        connection.client.session.reach.has_tls = has_tls;
        connection.link.tls = tls.map(|session| Box::new(Tls { session, waiting: Vec::new(), is_at_end: false, refusal }));
        let index = core.add_connection(connection);
        core.counters.connections_received += u64::from(!is_surplus);
        core.counters.rejected_connections += u64::from(refusal.is_some());
        core.io.push(Io::Receive, index);
        if let Some(refusal) = refusal.filter(|_| !has_tls) {
            self.reject(index, refusal);
        }
    }

    /// Takes over a connection of the thread of `metrics-port`, also beyond `maxclients`: that is when metrics are needed.
    pub fn adopt_monitor(&mut self, socket: OwnedFd, peer: SocketAddr, local: SocketAddr) {
        let (id, fd, peer, local) = (self.core.node.new_client_id(), socket.into_raw_fd(), peer.to_string(), local.to_string());
        let adopted = Adopted { id, fd, peer, local, is_unix: false, is_direct: false, tls: None, is_surplus: false };
        self.hand_over(self.core.id, adopted);
    }

    fn reject(&mut self, index: ConnectionId, error: &str) {
        self.core.push_to(index, |out| out.extend_from_slice(error.as_bytes()));
        self.core.close(index, true);
    }

    /// A client's handshake is over: it is sent away, or logged in as the user that its certificate names.
    pub fn secured(&mut self, index: ConnectionId) {
        let Some(tls) = &self.core.connections[index].link.tls else { return };
        if let Some(refusal) = tls.refusal {
            return self.reject(index, refusal);
        }
        let names = tls.session.peer_names(self.core.config.tls_auth_clients_user);
        let user = names.iter().find_map(|name| self.core.users().get(name.as_bytes()).filter(|user| user.is_enabled).cloned());
        user.iter().for_each(|user| self.core.connections[index].client.log_in(user));
    }

    /// Hands a connection over to the peers executor, if it has requested that. Called when the connection has nothing in flight.
    pub fn departs(&mut self, index: ConnectionId, socket: OwnedFd) {
        let connection = &mut self.core.connections[index];
        if let Some(request) = connection.link.leaving.take() {
            let about = std::mem::take(connection.about_mut());
            let client = PeerConnection {
                id: connection.client.id().0,
                peer: connection.link.peer.to_string(),
                local: connection.link.local.to_string(),
                name: connection.client.name.as_deref().unwrap_or_default().to_vec(),
                user: connection.client.user.clone(),
                is_primary: false,
                created_ms: connection.link.created_ms,
            };
            let input = connection.link.query.split_off(connection.link.query_at);
            let tls = connection.link.tls.take().map(|tls| tls.session);
            self.connection_ended(index);
            self.send_feed();
            self.core.node.replication.tell(ToPeers::Adopt(Box::new(Departed {
                socket,
                tls,
                client,
                about,
                request: *request,
                input,
            })));
        }
    }

    /// Forgets a connection whose socket is gone or about to go.
    pub fn connection_ended(&mut self, index: ConnectionId) {
        let Some(connection) = self.core.connections.get_mut(index) else { return };
        let (id, generation, is_loader) =
            (connection.client.id(), connection.generation, connection.client.special.has(Special::LOADER));
        let watched = connection.client.transaction.take().map(|transaction| transaction.watched).unwrap_or_default();
        if let Some(blocked) = &connection.client.blocked {
            blocked.claimed.store(true, Ordering::Release);
        }
        if matches!(connection.stall, Stall::AwaitingBlock(_)) {
            // The command may be blocked on the core that it was sent to, with the notice still in flight.
            ShardId::all(self.core.node.cores).for_each(|core| self.end_wait_on(core, id));
        }
        self.unblock(index, None);
        self.blocked.forget(id);
        self.forget_watched(id, &watched);
        self.core.unsubscribe_all(index);
        self.core.end_tracking(index);
        self.core.set_monitor(index, false);
        self.stalled.forget(index);
        self.core.remove_connection(index);
        if !is_loader {
            self.core.node.per_core[self.core.id].connections.fetch_sub(1, Ordering::Relaxed);
        }
        debug_assert!(generation != 0);
    }

    /// Does all work that is not triggered by input or messages; called once a turn. True if there is more to do at once.
    pub fn turn(&mut self) -> bool {
        self.core.counters.turns += 1;
        self.is_turn_due = false;
        self.begin_slice();
        self.slice.begin_replies(self.last_stamp);
        self.look_at_node();
        self.time_out_blocked();
        self.send_away();
        self.serve_left();
        self.tend_locks();
        if self.core.id == ShardId::FIRST {
            self.look_at_shutdown();
            self.look_at_replication();
        }
        self.run_later_jobs();
        if self.background.load.is_shifting() {
            self.balance();
        }
        let retried = self.retry_operations() | self.go_on_with_script();
        self.resume_stalled();
        self.go_on_dropping();
        let busy = retried | self.work_on_shard() | self.go_on_exporting();
        #[cfg(test)]
        crate::core::witness::tell(crate::core::witness::Event::Turn {
            core: self.core.id,
            under_way: self.under_way(),
            shard: self.core.shard.as_deref(),
        });
        busy
    }

    /// Does a turn's slice of saving, evicting and freeing; true if there is more to do at once. If the shard is lent, the slice
    /// is done when it returns: operations on all shards that follow each other closely would starve this work otherwise.
    fn work_on_shard(&mut self) -> bool {
        self.background.is_slice_due = self.core.shard.is_none();
        let has_more = self.continue_snapshot() | self.continue_eviction() | self.free_trash();
        has_more | self.core.shard.as_mut().is_some_and(|shard| shard.tracking.free_some())
    }

    /// Does the work that the shard has missed while it was lent.
    pub fn catch_up_with_shard(&mut self) {
        if self.background.is_tending_due {
            self.tend_shard();
        }
        if self.background.is_slice_due {
            let _later_turns_go_on = self.work_on_shard();
        }
    }

    /// Frees a slice of the deleted values. True if the next one is to follow at once.
    fn free_trash(&mut self) -> bool {
        let mut has_more = false;
        for shard in self.core.shard.iter_mut().chain([&mut self.core.scratch]).filter(|shard| !shard.trash.is_empty()) {
            let (trash, used, began) = (&mut shard.trash, memory::of_this_thread(), self.clock.nanos());
            if self.background.rest.trash_freed < WORTH_PURGING {
                // In steps, as a few long elements may be worth purging.
                let enough = used - WORTH_PURGING + self.background.rest.trash_freed;
                let steps = (0..FREE_BUDGET / PURGE_BUDGET).take_while(|_| memory::of_this_thread() > enough);
                steps.for_each(|_| trash.free_some(PURGE_BUDGET));
            } else {
                // Limited by time: each of the last members of a set frees a whole page.
                let until = began + PURGE_NANOS;
                memory::purging(|| {
                    trash.free_some(PURGE_BUDGET);
                    while !trash.is_empty() && self.clock.nanos() < until {
                        trash.free_some(PURGE_BUDGET);
                    }
                });
            }
            self.background.rest.trash_freed += used - memory::of_this_thread();
            self.background.rest.trash_nanos += self.clock.nanos() - began;
            has_more |= !trash.is_empty();
        }
        if !has_more {
            self.background.rest.trash_freed = 0;
        }
        let goes_on = has_more && self.background.rest.trash_nanos < FREE_NANOS_MAX;
        if !goes_on {
            self.background.rest.trash_nanos = 0;
        }
        goes_on
    }

    /// Refreshes what the gate knows of the node.
    pub fn look_at_node(&mut self) {
        self.follow_role();
        let node = &self.core.node;
        let replication = &node.replication;
        let phase = node.persistence.phase();
        if phase.hides_data() != self.special.phase.hides_data() {
            self.background.loads_since_ms = self.core.now;
        }
        // Writes are paused by a failover, and by a shutdown that waits for replicas.
        let pauses_writes = node.shutdown.until_ms() != 0 || replication.pauses_writes.load(Ordering::Acquire);
        let asked = node.pause.active(self.core.now).or(pauses_writes.then_some(true));
        let is_behind = node.persistence.full_shards.load(Ordering::Relaxed) > 0
            || replication.queued_bytes.load(Ordering::Relaxed) > QUEUED_STREAM_MAX;
        self.special = NodeSpecial {
            paused: asked.or(is_behind.then_some(true)),
            is_throttled: is_behind && asked.is_none() && !phase.is_last_save(),
            phase,
            loads_briefly: phase.hides_data() && self.loads_briefly(),
            monitored: node.monitors.load(Ordering::Relaxed) > 0,
            memory_limited: self.core.config.maxmemory > 0 && !phase.hides_data() && !self.ignores_maxmemory(),
            lacks_replicas: replication.lacks_replicas(),
            is_leased: self.core.config.sentinel_fencing,
            is_fenced: !replication.is_replica() && node.is_lease_over(LAST_WRITES_MS),
            read_only: replication.is_replica() && self.core.config.replica_read_only,
            redirects: replication.is_replica() && !self.core.config.cluster_enabled,
            stale: replication.is_link_down() && !self.core.config.replica_serve_stale_data,
            disk_error: self.disk_error(),
        };
        self.is_special = self.special.any();
        let stays = self.special.is_still();
        if stays != self.core.scratch.settings.paused {
            self.core.set_paused(stays);
        }
        // Done last, so that writes that resume after a pause never use the slot map from before it.
        self.follow_slots();
    }

    /// Refreshes a copy of the node's state that would refuse commands. Another thread may have ended the load, the disk error or
    /// the like since this turn began, and told a client so: that client's next command must not be refused.
    pub fn look_before_refusing(&mut self) {
        if self.special.is_out_of_service() {
            self.look_at_node();
        }
    }

    fn loads_briefly(&self) -> bool {
        let read_bytes = self.core.node.persistence.load.read_bytes.load(Ordering::Relaxed);
        let began_lately = self.core.now - self.background.loads_since_ms < BRIEF_LOAD_MS;
        began_lately && read_bytes < BRIEF_LOAD_BYTES && self.core.config.key_load_delay == 0
    }

    /// Whether this node is a replica that leaves eviction to its primary.
    pub(super) fn ignores_maxmemory(&self) -> bool {
        self.core.node.replication.is_replica() && self.core.config.replica_ignore_maxmemory
    }

    /// Updates the rest of this core's state after a role change; the shards were switched together, while one core held them
    /// all.
    #[inline]
    fn follow_role(&mut self) {
        if self.is_replica != self.core.node.replication.is_replica() {
            self.change_role();
        }
    }

    #[cold]
    fn change_role(&mut self) {
        self.is_replica = !self.is_replica;
        self.core.apply_config(self.core.config.clone());
        if self.is_replica {
            let claims = |connection: &Connection| connection.client.blocked.as_ref().is_some_and(|blocked| blocked.claim());
            let claimed = self.core.connections.iter().filter(|(_, connection)| claims(connection));
            let errors = claimed.map(|(_, connection)| (connection.client.id(), Some(STATE_CHANGED)));
            self.core.to_unblock.extend(errors);
            self.after_job();
        }
    }

    /// Sends errors to the blocked clients whose keys this node no longer serves.
    pub fn answer_released(&mut self) {
        for (waiter, error) in std::mem::take(&mut self.core.released) {
            let mut reply = Vec::new();
            Reply::new(&mut reply, waiter.resp3).error(&error);
            self.core.counters.replied(&reply);
            if let Some(command) = self.core.node.registry.defined_by(waiter.spec) {
                self.core.counters.gave_up(command.index, &reply);
            }
            self.send_answer(waiter.core, Answer::Served { client: waiter.client, reply, slow: None });
        }
    }

    /// The persistence error for which writes must be refused, if any.
    fn disk_error(&self) -> Option<DiskError> {
        let (persistence, config) = (&self.core.node.persistence, &self.core.config);
        let rdb_failed = persistence.rdb_failed.load(Ordering::Relaxed);
        if rdb_failed && config.stop_writes_on_bgsave_error && !config.save.is_empty() {
            return Some(DiskError::Rdb);
        }
        persistence.aof_error().filter(|_| config.appendonly).map(DiskError::Aof)
    }

    /// Whether connections or a script have work for the next turn even if no event arrives.
    pub fn has_turns_due(&self) -> bool {
        self.stalled.has(WaitsFor::NextTurn)
            || self.stalled.has_resumed()
            || self.has_long_script()
            || self.requests.has_jobs_for_next_turn()
            || self.is_turn_due
            || self.mesh.has_outgoing()
            || self.has_groups_due()
            || !self.operations.yielded.is_empty()
            || self.operations.has_granted()
            || !self.operations.own_answers.is_empty()
    }

    /// Whether commands are ready to run on this core.
    pub fn has_turns_due_at_once(&self) -> bool {
        self.operations.has_granted() || self.stalled.has_resumed() || self.mesh.has_received()
    }

    /// Resumes the connections whose stall has ended, while the slice lasts. True if there were any.
    pub fn resume_connections(&mut self) -> bool {
        if !self.stalled.has_resumed() {
            return false;
        }
        for _ in 0..self.stalled.resumed() {
            self.stalled.next_resumed().into_iter().for_each(|index| self.continue_input(index));
            if self.is_slice_over() {
                break;
            }
        }
        // Other waits are polled every millisecond; memory that other cores are freeing is worth polling for without a pause.
        self.is_turn_due |= self.is_much_owed();
        true
    }

    /// Does the follow-up work that a job or a gathering's `finish` callback may have left.
    pub fn after_job(&mut self) {
        self.requests.trim();
        self.look_at_node();
        for (client, error) in std::mem::take(&mut self.core.to_unblock) {
            if let Some(index) = self.core.connection_of(client) {
                self.end_claimed_wait(index, error);
            }
        }
    }

    /// Whether the core has long work that it does a slice at a time.
    pub fn has_slices(&self) -> bool {
        let has_trash = self.core.shard.iter().chain([&self.core.scratch]).any(|shard| !shard.trash.is_empty());
        has_trash || self.cluster.has_keys_to_drop() || self.participant.has_work()
    }

    /// How long the core may sleep if no event arrives.
    pub fn sleep(&self) -> Duration {
        if self.has_slices() {
            return SHORT_SLEEP;
        }
        let cron = 1000 / u64::from(self.core.config.hz.max(1));
        let deadline = self.blocked.next_deadline().map_or(cron, |deadline| deadline.saturating_sub(self.core.now).max(0) as u64);
        let pause_until = self.core.node.pause.until_ms.load(Ordering::Relaxed);
        // Poll soon for a pause that has no deadline, and for whatever else stalled clients and barriers wait for.
        let pause_end = if self.stalled.has_polling() || self.locks.has_backlog() {
            1
        } else if !self.stalled.has_paused() && !self.operations.has_held_back() {
            cron
        } else {
            (pause_until - wall_ms()).max(1) as u64
        };
        let wanted = Duration::from_millis(cron.min(deadline + u64::from(deadline > 0)).min(pause_end));
        self.snapshot_rest().map_or(wanted, |rest| rest.min(wanted))
    }

    /// Periodic work, `hz` times a second: expiry, limits, published statistics.
    pub fn cron(&mut self) {
        if self.core.is_cron_paused {
            return;
        }
        self.core.sample_figures();
        self.core.show_later_messages();
        self.tend_shard();
        self.check_clients();
        self.evict_clients();
        self.balance();
        self.free_stream_of_segments();
        if self.core.id == ShardId::FIRST {
            self.look_at_appending();
            self.look_at_save_points();
            self.look_at_memory();
            self.look_at_certificates();
        }
        self.requests.trim();
        self.mesh.trim();
        self.groups.trim();
        self.locks.trim();
        self.operations.spare.truncate(SPARE_SCRATCH_MAX);
        self.tidy();
    }

    fn look_at_certificates(&mut self) {
        let interval_ms = i64::from(self.core.config.tls_auto_reload_interval) * 1000;
        if interval_ms > 0 && self.core.now - self.background.certificates_seen_ms >= interval_ms {
            self.background.certificates_seen_ms = self.core.now;
            self.core.node.tls.reload_if_changed();
        }
    }

    /// Does the periodic work that needs the shard. If the shard is lent, the work is done when it returns: a core that only
    /// operations on all shards wake has lent its shard whenever its cron runs.
    fn tend_shard(&mut self) {
        self.background.is_tending_due = self.core.shard.is_none();
        self.expire_cycle();
        let Some(shard) = &mut self.core.shard else { return };
        shard.waiters.look_for_claims();
        self.core.node.per_core[self.core.id].keys.store(shard.key_count(), Ordering::Relaxed);
        self.tell_of_newer_forms();
    }

    /// Returns free memory to the system when the core has just become idle or much has been freed, unless there is too much
    /// memory to search.
    fn tidy(&mut self) {
        // The allocator would walk over every block of a value that is half freed: 100 ms for 3 million.
        if self.background.rest.trash_freed > 0 {
            return;
        }
        let processed = self.core.counters.commands_processed + self.core.counters.reads_processed;
        let used = memory::used();
        let freed = self.background.rest.used_most.saturating_sub(used);
        let is_at_rest = processed == self.background.rest.processed;
        let is_due =
            if is_at_rest { self.background.rest.is_untidy || freed > WORTH_TIDYING } else { freed > WORTH_INTERRUPTING };
        let looks_through = if is_at_rest && freed > used / 8 { TIDIED_AT_REST_MAX } else { TIDIED_BYTES_MAX };
        if is_due && used <= looks_through {
            memory::purge();
        }
        self.background.rest = Rest {
            processed,
            is_untidy: !is_at_rest,
            used_most: if is_due { used } else { used.max(self.background.rest.used_most) },
            ..self.background.rest
        };
    }

    /// Removes expired keys in slices: continues while a slice finds many, within this turn's time budget.
    fn expire_cycle(&mut self) {
        let began = self.clock.nanos();
        let Some(shard) = &mut self.core.shard else { return };
        // Logging may not have started when loading has just finished: a key removed then would reappear at the next start.
        let is_loading = self.special.phase.hides_data();
        if !shard.settings.active_expire || shard.settings.import_mode || self.special.is_still() || is_loading {
            return;
        }
        let effort = shard.settings.active_expire_effort;
        let share = EXPIRE_SHARE_PERCENT + 2 * (u64::from(effort) - 1);
        let budget_nanos = 10_000_000 * share / u64::from(self.core.config.hz.max(1));
        let is_locked = |key: &[u8]| self.locks.is_wanted(key);
        let before = shard.stats;
        while shard.expire_cycle(self.core.now, CycleBudget::of_effort(effort), &is_locked).more {
            if self.clock.nanos() - began > budget_nanos {
                shard.stats.expired_time_cap_reached += 1;
                break;
            }
        }
        let nanos = self.clock.nanos() - began;
        shard.stats.expired_keys_active += shard.stats.expired_keys - before.expired_keys;
        shard.stats.expired_fields_active += shard.stats.expired_fields - before.expired_fields;
        shard.stats.expire_cycle_nanos += nanos;
        if self.core.latency.wants(nanos) {
            self.core.latency.add("expire-cycle", self.core.now / 1000, nanos / 1_000_000);
        }
        self.after_upkeep();
    }

    /// Publishes the keyspace events of background work on the shard, as for commands.
    pub fn after_upkeep(&mut self) {
        if self.core.shard.as_ref().is_some_and(|shard| shard.has_events()) {
            self.publish_events();
        }
    }

    /// Enforces idle timeouts and time-based output limits. Each call checks some of the connections, so that each is checked
    /// once a second.
    fn check_clients(&mut self) {
        let places = self.core.connections.capacity();
        let part = (places / self.core.config.hz.max(1) as usize + 1).max(CHECKED_MIN).min(places);
        for _ in 0..part {
            self.background.checked_to = (self.background.checked_to + 1) % places;
            let index = ConnectionId(self.background.checked_to as u32);
            if self.core.connections.get(index).is_some() {
                self.check_idle(index);
                self.check_output(index);
            }
        }
    }

    /// Evicts the largest clients while all clients together use more than `maxmemory-clients`. Each core evicts only its own,
    /// and only while it has the largest client of the node.
    fn evict_clients(&mut self) {
        let Some(most) = self.core.config.client_bytes_max() else {
            let own = &self.core.node.per_core[self.core.id];
            own.clients_bytes.store(0, Ordering::Relaxed);
            own.largest_client.store(0, Ordering::Relaxed);
            return;
        };
        let node = self.core.node.clone();
        let (own, cores) = (&node.per_core[self.core.id], || node.each_core());
        let (mut bytes, mut evictable) = (0, BinaryHeap::new());
        for (index, connection) in self.core.connections.iter().filter(|(_, client)| !client.client.special.has(Special::LOADER))
        {
            let size = connection.memory() as u64;
            bytes += size;
            if !connection.client.no_evict && !connection.link.closing {
                evictable.push((size, index));
            }
        }
        loop {
            let largest = evictable.pop();
            own.clients_bytes.store(bytes, Ordering::Relaxed);
            own.largest_client.store(largest.map_or(0, |(size, _)| size), Ordering::Relaxed);
            let Some((size, index)) = largest else { return };
            let is_larger = |(core, other): (ShardId, &PerCore)| {
                let theirs = other.largest_client.load(Ordering::Relaxed);
                theirs > size || (theirs == size && core < self.core.id)
            };
            let total: u64 = cores().map(|(_, core)| core.clients_bytes.load(Ordering::Relaxed)).sum();
            if total < most || cores().any(is_larger) {
                return;
            }
            self.evict_client(index);
            bytes -= size;
        }
    }

    /// Evicts a client at once if it alone reaches `maxmemory-clients`. True if it was evicted.
    pub fn limit_client(&mut self, index: ConnectionId) -> bool {
        let (Some(most), connection) = (self.core.config.client_bytes_max(), &self.core.connections[index]) else { return false };
        let is_too_large = !connection.client.no_evict && connection.memory() as u64 >= most;
        if is_too_large {
            self.evict_client(index);
        }
        is_too_large
    }

    fn evict_client(&mut self, index: ConnectionId) {
        log::notice(&format!("Evicting client: {}", log::user_data(&self.shown(index))));
        self.core.counters.evicted_clients += 1;
        self.core.close(index, false);
    }

    /// A client as CLIENT LIST shows it, for the log.
    pub fn shown(&self, index: ConnectionId) -> String {
        let line = client::list::line(&self.core.connections[index], self.core.now, 0, self.core.config.redis_version);
        String::from_utf8_lossy(line.trim_ascii_end()).into_owned()
    }

    fn check_idle(&mut self, index: ConnectionId) {
        let connection = &self.core.connections[index];
        let timeout_ms = i64::from(self.core.config.timeout) * 1000;
        let waits = connection.client.blocked.is_some() || matches!(connection.stall, Stall::Paused | Stall::AwaitingBlock(_));
        let exempt =
            waits || connection.client.is_subscribed() || connection.client.special.0 & (Special::MONITOR | Special::LOADER) != 0;
        let is_silent = timeout_ms > 0 && self.core.now - connection.link.last_interaction_ms > timeout_ms;
        if connection.link.is_handshaking() && self.core.now - connection.link.created_ms > HANDSHAKE_MS_MAX {
            log::verbose("Closing a client that does not finish its TLS handshake");
            self.core.close(index, false);
        } else if is_silent && !exempt && !self.stalled.is_throttled(index) {
            crate::observe::log::verbose("Closing idle client");
            self.core.close(index, false);
        }
    }

    /// Called when a connection's output has grown. Enforces the output limits, and keeps replies to writes from being sent after
    /// the lease has ended, as a new primary may lack these writes. True if the client was closed.
    pub fn check_output(&mut self, index: ConnectionId) -> bool {
        let Some(connection) = self.core.connections.get_mut(index) else { return true };
        if connection.link.closing && !connection.link.close_after_output {
            return true;
        }
        if connection.link.owes_writes && self.core.node.is_lease_over(0) {
            log::warning(&format!(
                "Client {} is closed: its writes came too late for their answers to be true.",
                log::user_data(&self.shown(index))
            ));
            self.core.close(index, false);
            return true;
        }
        let pending = connection.link.pending_output() as u64;
        let limits = &self.core.config.client_output_buffer_limit;
        let limit = if connection.client.is_subscribed() { limits.pubsub } else { limits.normal };
        let hard = limit.hard_bytes > 0 && pending > limit.hard_bytes;
        let above_soft = limit.soft_bytes > 0 && pending > limit.soft_bytes;
        if !above_soft {
            connection.link.soft_limit_since_ms = 0;
        } else if connection.link.soft_limit_since_ms == 0 {
            connection.link.soft_limit_since_ms = self.core.now.max(1);
        }
        let soft = above_soft && self.core.now - connection.link.soft_limit_since_ms > limit.soft_seconds as i64 * 1000;
        if hard || soft {
            self.close_for_output(index);
        }
        hard || soft
    }

    /// Closes a client whose unread output exceeds, or would exceed, its limit.
    #[cold]
    pub fn close_for_output(&mut self, index: ConnectionId) {
        if self.core.connections[index].link.closing && !self.core.connections[index].link.close_after_output {
            return;
        }
        let shown = self.shown(index);
        let shown = log::user_data(&shown);
        log::warning(&format!("Client {shown} scheduled to be closed ASAP for overcoming of output buffer limits."));
        self.core.counters.output_buffer_limit_disconnections += 1;
        self.core.close(index, false);
    }

    /// Passes an accepted connection to core `to`.
    pub fn hand_over(&mut self, to: ShardId, adopted: Adopted) {
        self.core.node.per_core[to].connections.fetch_add(1, Ordering::Relaxed);
        if to == self.core.id { self.adopt(adopted) } else { self.mesh.request(to, Request::Adopt(Box::new(adopted))) }
    }
}

const STATE_CHANGED: &str = "UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)";
pub(super) const INSTANCE_STATE_CHANGED: Error = Error::Text(STATE_CHANGED);

const DENIED: &str = "-DENIED Redis is running in protected mode because protected mode is enabled and no password is set for the default \
user. In this mode connections are only accepted from the loopback interface. If you want to connect from external computers to Redis you \
may adopt one of the following solutions: 1) Just disable protected mode sending the command 'CONFIG SET protected-mode no' from the \
loopback interface by connecting to Redis from the same host the server is running, however MAKE SURE Redis is not publicly accessible from \
internet if you do so. Use CONFIG REWRITE to make this change permanent. 2) Alternatively you can just disable the protected mode by editing \
the Redis configuration file, and setting the protected mode option to 'no', and then restarting the server. 3) If you started the server \
manually just for testing, restart it with the '--protected-mode no' option. 4) Setup a an authentication password for the default user. \
NOTE: You only need to do one of the above things in order for the server to start accepting connections from the outside.\r\n";
