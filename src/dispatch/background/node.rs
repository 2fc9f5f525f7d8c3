//! Node-wide concerns: every core handles messages from the coordinator and the peers executor, and the first core checks whether
//! the node should save, change its role, or shut down.

use super::lifecycle::INSTANCE_STATE_CHANGED;
use crate::config::structures::SavePoint;
use crate::core::Core;
use crate::core::shared::{ShutdownOptions, tell_end_failed};
use crate::dispatch::Engine;
use crate::dispatch::durability::apply::Part;
use crate::exchange::coordinator::ToCore;
use crate::exchange::peers::ToPeers;
use crate::exchange::persistence::{Busy, Saving};
use crate::exchange::phase::Phase;
use crate::exchange::replication::{Mode, Wishes};
use crate::observe::{log, supervisor};
use crate::replication::primary::Target;
use kvshard::Shard;
use std::sync::atomic::Ordering;

/// Minimum delay in seconds before a save point retries a failed save.
const RETRY_SECONDS: i64 = 5;

impl Engine {
    /// Handles the messages in the inbox. True if there were any.
    pub fn read_inbox(&mut self) -> bool {
        let mut any = false;
        while let Some(message) = self.core.next_message() {
            match message {
                ToCore::Append { segment, done } => {
                    self.core.log.switch(Some(*segment), self.core.config.aof_timestamp_enabled);
                    // No client writes yet, but the shard may be lent to a pause operation.
                    let records_effects = self.core.records_effects();
                    self.core.shard.iter_mut().for_each(|shard| shard.effects.enabled = records_effects);
                    drop(done);
                }
                ToCore::StopAppending { done } => self.stop_appending(Some(done)),
                ToCore::Segments(opened) => self.segments_opened(opened),
                ToCore::Apply { bytes, end } => self.stream_part(Part { bytes, end }),
                ToCore::Mark(mark) => self.mark_logs(mark),
                ToCore::ForgetStream => self.forget_stream(),
                ToCore::Connect { socket, peer, local } => self.adopt_monitor(socket, peer, local),
                ToCore::Ping { done } => drop(done),
                ToCore::Configure => self.core.apply_config(self.core.node.current_config()),
                ToCore::Load(load) => self.durability.queue_load(load),
                ToCore::Published { operation, reply } => self.peers_have_published(operation, reply),
                ToCore::Offloaded => self.take_completion(),
                ToCore::TellSlots => self.tell_slots(),
                ToCore::DropKeys(slots) => self.drop_keys(&slots),
                ToCore::DropAllKeys => self.drop_all_keys(),
                ToCore::Export(what) => self.export(what),
                ToCore::Reply { to, reply } => self.answered_elsewhere(to, &reply),
                ToCore::Publish { is_shard, channel, message } => drop(self.core.deliver(is_shard, &channel, &message)),
            }
            any = true;
        }
        any | self.go_on_loading()
    }

    // ---- checks on the first core ----

    /// Starts a background save if a save point is due or a BGSAVE is scheduled.
    pub(super) fn look_at_save_points(&mut self) {
        let node = self.core.node.clone();
        let (persistence, now_s) = (&node.persistence, self.core.now / 1000);
        if persistence.may_save().is_err() {
            return;
        }
        let (scheduled, after_flush, last_try_s) = {
            let rdb = persistence.rdb();
            (rdb.scheduled, rdb.after_flush, rdb.last_try_s)
        };
        let changes = node.unsaved_changes();
        let since_s = now_s - persistence.last_save.load(Ordering::Relaxed);
        let may_try = !persistence.rdb_failed.load(Ordering::Relaxed) || now_s - last_try_s > RETRY_SECONDS;
        let due = |point: &&SavePoint| changes >= point.changes && since_s > point.seconds as i64;
        let point = self.core.config.save.iter().find(due).filter(|_| may_try);
        if let Some(point) = point {
            log::notice(&format!("{} changes in {} seconds. Saving...", point.changes, point.seconds));
        }
        // As in Redis, a client's scheduled BGSAVE stays scheduled if this save has another cause.
        let for_client = point.is_none() && !after_flush;
        let wanted = point.is_some() || after_flush || (scheduled && may_try);
        if wanted && persistence.begin_save(Saving::Background, now_s).is_ok() {
            if for_client {
                persistence.rdb().scheduled = false;
            }
            log::notice(&format!("Background saving started by pid {}", std::process::id()));
            self.core.to_save.push(Saving::Background);
        }
    }

    /// Handles the peers executor's requests for a pause, a role change or a snapshot. The first core calls this every turn.
    pub fn look_at_replication(&mut self) {
        if !self.core.node.replication.has_wishes() {
            return;
        }
        let node = self.core.node.clone();
        let (replication, persistence) = (&node.replication, &node.persistence);
        if persistence.phase() != Phase::Serving {
            return;
        }
        let Wishes { mode, snapshot, pause } = replication.take_wishes(persistence.may_save().is_ok());
        if let Some(number) = pause {
            self.when_paused(move |core| core.tell_peers(ToPeers::WritesPaused(number)));
        }
        if let Some(mode) = mode {
            self.with_all_shards(move |core, shards| {
                switch(core, shards, mode);
                core.node.replication.tell(ToPeers::Switched);
                None
            });
        }
        if let Some((target, contents)) = snapshot {
            let saving = Saving::Replicas { streamed: target == Target::Sockets, contents };
            if persistence.begin_save(saving, self.core.now / 1000).is_ok() {
                log::notice(match target {
                    Target::Sockets => "Background RDB transfer started",
                    Target::Disk => "Background saving started",
                });
                self.core.to_save.push(saving);
            } else {
                replication.wish(|wishes| wishes.snapshot = wishes.snapshot.or(snapshot));
            }
        }
    }

    /// Cancels a SHUTDOWN SAFE if the cluster needs this node. True if it does.
    fn refuses_unsafe_shutdown(&self, options: ShutdownOptions) -> bool {
        let is_refused = options.safe && !options.force && self.core.slots().is_some_and(|map| map.is_voter());
        if is_refused && self.core.node.shutdown.abort() {
            tell_end_failed("This master has slots, and the cluster may go down without it. Can't exit.");
            self.core.node.replication.tell(ToPeers::CallOffShutdown);
        }
        is_refused
    }

    /// Whether the shutdown must wait for replicas to catch up. SHUTDOWN NOW cuts short a wait that an earlier SHUTDOWN began.
    fn waits_for_replicas(&mut self, options: ShutdownOptions) -> bool {
        let (node, now) = (self.core.node.clone(), self.core.now);
        if !node.replication.is_served() || node.shutdown.has_waited() {
            return false;
        }
        let waits_ms = if options.now { 0 } else { i64::from(self.core.config.shutdown_timeout) * 1000 };
        let waits_until = node.shutdown.until_ms();
        if waits_until == 0 || (options.now && waits_until > now) {
            let until_ms = now + waits_ms;
            node.shutdown.wait_for_replicas(until_ms);
            // The deadline applies even if the pause never takes effect.
            self.core.tell_peers(ToPeers::Ending { until_ms, is_paused: false });
            self.when_paused(move |core| core.tell_peers(ToPeers::Ending { until_ms, is_paused: true }));
        }
        true
    }

    /// Whether a running save keeps the node from shutting down. Aborts the save, or cancels the shutdown if the initial AOF is
    /// not written yet.
    fn waits_for_save(&self, options: ShutdownOptions) -> bool {
        let node = &self.core.node;
        let mut rdb = node.persistence.rdb();
        // With `appendonly no`, BGREWRITEAOF writes a file that is not loaded at startup.
        let is_rewriting = rdb.running.is_some_and(|running| matches!(running.saving, Saving::Rewrite { .. }));
        let appends = self.core.config.appendonly;
        let is_first = (is_rewriting && appends && !node.persistence.is_founded.load(Ordering::Acquire))
            || node.persistence.is_to_begin_appending(appends);
        if is_first && !options.force {
            // Without a base, a restart would find only the commands appended since logging began.
            tell_end_failed("Writing initial AOF, can't exit");
            // Lock order: the shutdown's lock must be taken before the `rdb` lock.
            drop(rdb);
            if node.shutdown.abort() {
                // The coordinator is busy with the rewrite, so the peers executor answers the waiting clients.
                node.replication.tell(ToPeers::CallOffShutdown);
            }
            return true;
        }
        let Some(running) = rdb.running else { return false };
        if !node.persistence.give_up.swap(true, Ordering::Relaxed) {
            match running.saving {
                Saving::Background => log::warning("There is a child saving an .rdb. Killing it!"),
                Saving::Rewrite { .. } => log::warning("There is a child rewriting the AOF. Killing it!"),
                Saving::Foreground(_) | Saving::Replicas { .. } | Saving::Shutdown | Saving::Reload(_) => {}
            }
        }
        (rdb.scheduled, rdb.after_flush) = (false, false);
        true
    }

    /// Shuts the node down if requested: at once, or after a last save, during which no write is admitted.
    pub(super) fn look_at_shutdown(&mut self) {
        let Some(options) = self.core.node.shutdown.wanted() else { return };
        let node = self.core.node.clone();
        let phase = node.persistence.phase();
        // No save makes progress while a script holds a shard, and SHUTDOWN NOSAVE is the only way to stop a script that has
        // written.
        let ends_script = options.no_save && node.per_core.iter().any(|core| core.is_busy());
        if node.shutdown.is_requested() || node.shutdown.is_aborted() || (phase.is_last_save() && !ends_script) {
            return;
        }
        if self.refuses_unsafe_shutdown(options)
            || self.waits_for_replicas(options)
            || (!ends_script && self.waits_for_save(options))
        {
            return;
        }
        let is_wanted = options.save || !(options.no_save || self.core.config.save.is_empty());
        let saves = is_wanted && node.mode.has_data();
        let begin = || saves.then(|| node.persistence.begin_save(Saving::Shutdown, self.core.now / 1000));
        let Some(begun) = node.shutdown.if_pending(begin) else { return };
        match begun {
            Some(Ok(())) => {
                log::notice("Saving the final RDB snapshot before exiting.");
                supervisor::tell("STATUS=Saving the final RDB snapshot");
                self.core.to_save.push(Saving::Shutdown);
            }
            // Another save has just started: retry in the next turn.
            Some(Err(Busy::Saving(_))) => {}
            // Do not save while loading: a partial data set must not replace the complete file.
            None | Some(Err(Busy::Loading)) => {
                node.shutdown.decide();
                self.mesh.ring_all();
            }
        }
    }
}

/// Changes the node's replication mode, on all shards at once.
fn switch(core: &mut Core, shards: &mut [Box<Shard>], mode: Mode) {
    let replication = &core.node.replication;
    let was_replica = replication.is_replica();
    replication.set_mode(mode);
    if replication.is_replica() && !was_replica {
        // Release the blocked clients: on a replica no client fills their keys.
        let waiting = shards.iter_mut().flat_map(|shard| shard.waiters.drain());
        core.released.extend(waiting.filter(|waiter| waiter.claim()).map(|waiter| (waiter, INSTANCE_STATE_CHANGED)));
    }
    let replication = &core.node.replication;
    let records = mode.feeds || core.node.persistence.logging.load(Ordering::Acquire);
    let replica = replication.role(&core.config);
    for shard in shards {
        shard.effects.enabled = records;
        shard.settings.replica = replica;
    }
}
