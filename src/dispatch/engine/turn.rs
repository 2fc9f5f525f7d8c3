//! The work of a turn that neither input nor a message triggers, the periodic work, and how long the core may sleep.

use crate::core::client_budget;
use crate::core::connection::GroupKind;
use crate::core::io_queue::Io;
use crate::core::stalled::WaitsFor;
use crate::core::tiering::file::{DirectIo, TierFile};
use crate::dispatch::clients::{balance, limits};
use crate::dispatch::control::{self, saves, shutdown};
use crate::dispatch::host::Host;
use crate::dispatch::outlook::Outlook;
use crate::dispatch::publish;
use crate::dispatch::route;
use crate::dispatch::upkeep::evict;
use crate::dispatch::{Engine, cluster};
use crate::observe::clock::SteadyMs;
use crate::observe::watchdog::{self, Importance, Watch};
use crate::wait;
use kvshard::ShardId;
use std::sync::Arc;
use std::time::Duration;

/// A parked core checks at this interval whether the switch of the layout is over, and takes a turn after so many checks.
const PARKED_CHECK: Duration = Duration::from_micros(100);
const PARKED_CHECKS: usize = 16;

impl Engine {
    /// Has the watchdog watch this core's loop, until the result is dropped.
    pub(crate) fn begin_watch(&self) -> Watch {
        watchdog::watch_loop(Importance::Vital, &self.host.core.view.own_state().heartbeat)
    }

    /// The time at which the core last read the clock.
    #[inline]
    pub(crate) fn steady(&self) -> SteadyMs {
        self.host.core.view.steady()
    }

    /// Reads the clock again. Call this after the thread may have waited.
    #[inline]
    pub(crate) fn refresh_time(&mut self) {
        self.host.core.view.time.refresh();
    }

    /// Does all work that is not triggered by input or messages; called once a turn. True if there is more to do at once.
    pub(crate) fn turn(&mut self) -> bool {
        let host = &mut self.host;
        host.core.counters.turns += 1;
        self.switcher.begin_turn();
        host.core.requests.is_turn_due = false;
        host.slice.set_replicated(host.core.view.node().replication.has_online_replicas());
        host.begin_slice();
        host.slice.begin_replies(host.core.view.time.last_stamp());
        host.core.refresh_conditions();
        host.log.poll(&mut host.core);
        self.settle();
        self.note_posted();
        while let Some((index, command, args)) = self.blocked.time_out(&mut self.host.core, &mut self.host.mesh) {
            self.start_alone(index, false, command, args.args());
        }
        let host = &mut self.host;
        let txns = &mut self.txns;
        cluster::redirect_waiting(&mut host.core, &mut host.mesh, &mut host.evictor);
        host.serve_left();
        host.poll_locks();
        if host.core.view.id() == ShardId::FIRST {
            shutdown::check_shutdown(&mut host.core, &mut host.mesh, txns, &mut self.pauses);
            control::check_replication(&mut host.core, &mut host.mesh, txns, &mut self.pauses);
            self.switcher.advance(&mut host.core, &host.mesh);
        }
        host.run_due_jobs();
        if self.balancer.is_shifting() {
            self.balancer.balance(&host.core.view, &mut host.core.connections);
        }
        txns.wake_fetched();
        let mut busy = txns.retry(host, &mut self.scripts);
        self.settle();
        self.host.refuse_if_busy();
        busy |= self.txns.wake_long_script(&self.host.core.view, &self.host.mesh, &mut self.scripts);
        self.settle();
        self.resume_stalled(|_| true);
        let Host { core, mesh, queue, .. } = &mut self.host;
        if self.cluster.continue_dropping(&core.view, &mut core.store, queue) {
            publish::pending_events(core, mesh);
        }
        busy |= self.host.work_on_shard()
            | self.cluster.continue_export(&mut self.host.core, &mut self.host.queue, &self.host.offloads);
        #[cfg(test)]
        crate::core::trace::tell(crate::core::trace::Event::Turn {
            core: self.host.core.view.id(),
            under_way: self.under_way(),
            shard: self.host.core.store.shard(),
        });
        busy
    }

    /// Moves the connections that are ready for another core, and posts the messages that sending and closing have caused.
    #[inline]
    pub(crate) fn end_turn(&mut self) {
        let Host { core, mesh, .. } = &mut self.host;
        if core.connections.io.has(Io::Move) {
            balance::move_connections(&core.view, &mut core.connections, mesh);
        }
        if self.host.has_outgoing() {
            self.host.post_all();
        }
        self.note_posted();
    }

    /// See [`Transfers::begin`](crate::core::tiering::transfers::Transfers::begin).
    #[inline]
    pub(crate) fn begin_transfers(&mut self, begin: impl FnMut(&Arc<TierFile>, DirectIo, u32)) {
        let core = &mut self.host.core;
        self.transfers.begin(&core.view, &mut core.store, &mut core.requests, begin);
    }

    /// Takes the result of a piece of a transfer. The next turn resumes the work that has waited for it.
    pub(crate) fn complete_transfer(&mut self, id: u32, result: std::io::Result<usize>, buffer: Vec<u8>) {
        let core = &mut self.host.core;
        self.transfers.complete(&core.view, &mut core.store, id, result, buffer);
        core.requests.is_turn_due = true;
    }

    /// Resumes the commands that link keys, if they wait for this core. Call this after posting.
    #[inline]
    fn note_posted(&mut self) {
        let has_groups = || GroupKind::ALL.into_iter().any(|kind| self.groups.is_due(&self.host.mesh, &self.txns, kind));
        if self.announcements.has_unposted() && !self.host.mesh.has_outgoing() && !has_groups() {
            self.announcements.note_posted(&self.host.core.view);
        }
        self.announcements.lift_fences(&self.host.core.view, &self.host.core.connections);
    }

    /// Starts the saves that were requested on this core.
    pub(crate) fn begin_saves(&mut self) {
        self.saves.begin(&mut self.host.core, &mut self.host.mesh, &mut self.txns, &mut self.pauses);
    }

    /// Runs transactions that have their keys, while the slice lasts. True if there were any.
    pub(crate) fn run_granted_transactions(&mut self) -> bool {
        let has_granted = self.txns.has_granted();
        while self.txns.wake_granted() {
            self.settle();
            if self.host.is_slice_over() {
                break;
            }
        }
        if has_granted {
            self.resume_stalled(|what| what == WaitsFor::Replies);
        }
        has_granted
    }

    /// Ends the stalls whose wait is over. Looks only at the kinds of wait for which `is_meant` returns true.
    #[inline]
    pub(super) fn resume_stalled(&mut self, is_meant: impl Fn(WaitsFor) -> bool) {
        let Host { core, mesh, .. } = &mut self.host;
        core.connections.end_stalls(|connection, what| match what {
            _ if !is_meant(what) => false,
            WaitsFor::Retry | WaitsFor::Credit => !route::lacks_credit(&core.view, mesh, connection),
            WaitsFor::Replies => !connection.link.output.awaits_replies(),
            WaitsFor::NextTurn => true,
            WaitsFor::DrainEnd => !core.view.conditions().is_draining,
            WaitsFor::Reading => !client_budget::may_await_reading(connection),
            WaitsFor::PauseEnd | WaitsFor::ThrottleEnd => !core.view.conditions().is_still(),
        });
    }

    /// Resumes the connections whose stall has ended, while the slice lasts. True if there were any.
    pub(crate) fn resume_connections(&mut self) -> bool {
        if !self.host.core.connections.stalled.has_resumed() {
            return false;
        }
        for _ in 0..self.host.core.connections.stalled.resumed() {
            if let Some(index) = self.host.core.connections.stalled.next_resumed() {
                self.continue_input(index);
            }
            if self.host.is_slice_over() {
                break;
            }
        }
        true
    }

    /// The sum of the reports of all rooms, each of which has to be named here.
    #[inline]
    pub(crate) fn outlook(&self) -> Outlook {
        let Engine {
            host,
            blocked,
            gatherings,
            scripts,
            txns,
            pauses,
            groups,
            saves,
            loader,
            applier,
            cluster,
            switcher,
            balancer: _,
            limits: _,
            announcements: _,
            pipeline: _,
            secured: _,
            transfers: _,
            is_last_input: _,
            read_keys: _,
            reply: _,
            http_warned_ms: _,
            certificates_seen_ms: _,
            last_cron_ms: _,
        } = self;
        let view = &host.core.view;
        Outlook::due_in(Duration::from_millis(1000 / u64::from(view.config().hz.max(1))))
            | host.outlook()
            | blocked.outlook(view.steady())
            | gatherings.outlook()
            | scripts.outlook()
            | txns.outlook(view)
            | pauses.outlook()
            | groups.outlook(&host.mesh, txns)
            | saves.outlook(&host.core.requests)
            | loader.outlook()
            | applier.outlook(&host.core.connections, &host.mesh)
            | cluster.outlook()
            | switcher.outlook(view)
    }

    /// Whether commands are ready to run on this core.
    pub(crate) fn has_turns_due_at_once(&self) -> bool {
        self.txns.has_granted() || self.host.core.connections.stalled.has_resumed() || self.host.mesh.has_received()
    }

    /// Tells the other cores that this core goes to sleep, and returns the time in nanoseconds. `None`: work is due, so the core
    /// must stay awake.
    #[inline]
    pub(crate) fn begin_sleep(&self, outlook: Outlook) -> Option<u64> {
        let host = &self.host;
        if outlook.sleep().is_zero() || !host.mesh.sleep() || !host.log.may_sleep(&host.core.view) {
            host.mesh.awake();
            return None;
        }
        Some(host.core.view.time.nanos())
    }

    /// Whether clients wait for this core's log, for a place of the order, or for a majority.
    #[inline]
    pub(crate) fn awaits_commit(&self) -> bool {
        let journal = &self.host.core.journal;
        journal.log.has_windows() || !self.host.log.is_at_rest() || journal.tickets.has_waiting()
    }

    /// Tells the other cores that this core is awake again, and counts the sleep.
    pub(crate) fn end_sleep(&mut self, began_nanos: u64) {
        self.host.mesh.awake();
        let nanos = self.host.core.view.time.nanos() - began_nanos;
        self.switcher.note_sleep(nanos);
        // A core that waits for the other threads has no time for more clients.
        let awaits_commit = !self.host.log.is_at_rest() && !self.host.core.view.config().syncs_always();
        if !awaits_commit {
            self.balancer.slept += nanos;
        }
        if self.host.mesh.has_commands_in_flight() {
            self.host.core.counters.stalled_nanos += nanos;
        }
    }

    /// Whether the shards are about to be merged or split, and this core is ready for that.
    #[inline]
    pub(crate) fn is_drained(&self) -> bool {
        self.host.core.view.conditions().is_draining && self.outlook().is_at_rest()
    }

    /// Whether this core switches the layout. The other cores [park](Engine::park) meanwhile.
    pub(crate) fn leads_switch(&self) -> bool {
        self.host.core.view.id() == ShardId::FIRST
    }

    /// Waits a short while for the switch, or for mail. `offer` must lend the host to the first core while it calls the wait.
    pub(crate) fn park(&mut self, offer: impl FnOnce(&mut Host, &dyn Fn())) {
        let node = self.host.core.view.node().clone();
        let has_mail = self.host.mesh.watch_mailbox();
        offer(&mut self.host, &|| {
            for _ in (0..PARKED_CHECKS).take_while(|_| node.layout.is_draining() && !has_mail()) {
                wait::sleep(PARKED_CHECK);
            }
        });
        self.host.core.requests.is_turn_due = true;
    }

    /// Merges or splits the shards. Call this on the first core, with the hosts of the others, when all [are drained](Engine::is_drained).
    pub(crate) fn switch_layout(&mut self, others: Vec<&mut Host>) {
        self.switcher.try_switch(&mut [&mut self.host].into_iter().chain(others).collect::<Vec<_>>());
    }

    /// Runs the periodic work, `hz` times a second. True if it was due.
    #[inline]
    pub(crate) fn cron_if_due(&mut self) -> bool {
        let is_due = self.steady() - self.last_cron_ms >= 1000 / i64::from(self.host.core.view.config().hz.max(1));
        if is_due {
            self.last_cron_ms = self.steady();
            self.cron();
        }
        is_due
    }

    /// The periodic work: expiry, limits, published statistics.
    pub(super) fn cron(&mut self) {
        if self.host.core.requests.is_cron_paused {
            return;
        }
        self.host.core.sample_figures(self.scripts.cache.memory());
        self.host.core.subscribers.show_later_messages(&self.host.core.view, &mut self.host.core.connections);
        self.host.maintain_shard();
        self.gatherings.skip_stuck_threads(&mut self.host);
        self.limits.check_clients(&self.host.core.view, &mut self.host.core.connections, &mut self.host.core.counters);
        limits::evict_clients(&self.host.core.view, &mut self.host.core.connections, &mut self.host.core.counters);
        client_budget::evict_stuck(&self.host.core.view, &mut self.host.core.connections, &mut self.host.core.counters);
        self.balancer.balance(&self.host.core.view, &mut self.host.core.connections);
        self.switcher.measure(&self.host.core, &self.balancer);
        self.txns.free_stream_of_segments(&self.host.core.view);
        if self.host.core.view.id() == ShardId::FIRST {
            saves::check_appending(&self.host.core.view, &mut self.host.core.requests, &mut self.host.mesh, &mut self.txns);
            saves::check_save_points(&self.host.core.view, &mut self.host.core.requests);
            evict::check_memory(&self.host.core.view);
            self.check_certificates();
        }
        let begun = self.txns.outlook(&self.host.core.view) | self.groups.outlook(&self.host.mesh, &self.txns);
        let is_at_rest = self.has_finished_work() && begun.is_at_rest();
        self.announcements.trim(&self.host.core.view, &self.host.core.connections, is_at_rest);
        self.pipeline.trim();
        self.reply = Vec::new();
        self.txns.trim();
        self.host.trim();
        self.settle();
    }

    fn check_certificates(&mut self) {
        let core = &mut self.host.core;
        let interval_ms = i64::from(core.view.config().tls_auto_reload_interval) * 1000;
        if interval_ms > 0 && core.view.steady() - self.certificates_seen_ms >= interval_ms {
            self.certificates_seen_ms = core.view.steady();
            core.view.node().tls.reload_if_changed();
        }
        core.view.node().tls.get().inspect(|context| context.warn_of_expiry(core.view.now() as u64 / 1000));
    }
}
