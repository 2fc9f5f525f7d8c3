//! Hands each message from another core or another thread to the room that handles it.

use crate::core::command::Needs;
use crate::core::connection::GroupKind;
use crate::core::stalled::WaitsFor;
use crate::dispatch::control::saves;
use crate::dispatch::group::Stretch;
use crate::dispatch::host;
use crate::dispatch::mesh::batch::{Batch, Item};
use crate::dispatch::mesh::message::{Answer, MeshRequest, Message, PauseId};
use crate::dispatch::mesh::pending::Caller;
use crate::dispatch::mesh::replies::Replies;
use crate::dispatch::mesh::slice::TURN_NANOS_MAX;
use crate::dispatch::offload::Completion;
use crate::dispatch::replay::apply::ReceivedPart;
use crate::dispatch::replay::loading::{BYTES_A_TURN, GROWTH_A_TURN};
use crate::dispatch::txn::Wake;
use crate::dispatch::txn::task::Body;
use crate::dispatch::{Engine, clients, cluster};
use crate::exchange::coordinator::ToCore;
use crate::exchange::peers::ToPeers;
use crate::observe::memory;
use kvcluster::slot_map::NOT_YET;
use kvshard::{Args, ShardId};
use std::os::fd::OwnedFd;
use std::sync::Arc;

impl Engine {
    /// Takes the messages that have arrived, for [`Engine::read_mail`]. Returns their end; `None`: there is nothing to do.
    #[inline]
    pub(crate) fn collect_mail(&mut self) -> Option<u64> {
        (self.host.mesh.has_mail() || self.has_left_work()).then(|| self.host.mesh.receive())
    }

    /// Handles the messages up to `end`. False: the slice is over before that.
    pub(crate) fn read_mail(&mut self, end: u64) -> bool {
        self.read_messages(end, |_| true);
        self.host.mesh.has_handled(end)
    }

    /// Handles the messages at the head of the mailbox that [take little time](Message::is_light). Their senders then get the
    /// answers at the end of this slice.
    pub(crate) fn read_light_mail(&mut self) {
        if let Some(end) = self.collect_mail() {
            self.host.begin_slice();
            self.read_messages(end, Message::is_light);
        }
    }

    /// Handles the messages up to `end`, or up to the first that does not `fit`, while the slice lasts.
    fn read_messages(&mut self, end: u64, fits: impl Fn(&Message) -> bool) {
        // The senders may have used a newer slot map.
        self.host.core.view.follow_slots(&mut self.host.core.profiler);
        self.settle();
        while let Some((from, message)) = self.host.next_message(end, &fits) {
            match message {
                Message::Request(request) => self.handle_request(from, request),
                Message::Answer(answer) => self.handle_answer(from, answer),
            }
            self.settle();
            if self.host.is_slice_over() {
                break;
            }
        }
        self.host.serve_left();
        self.settle();
        self.resume_stalled(|what| matches!(what, WaitsFor::Credit | WaitsFor::Replies));
    }

    fn handle_request(&mut self, from: ShardId, request: MeshRequest) {
        match request {
            MeshRequest::Batch(batch) if batch.has_scripts => self.run_batch_with_scripts(from, batch),
            MeshRequest::CloseGate(pause) => self.close_gate(pause),
            MeshRequest::GateClosed(pause) => self.pauses.gate_closed(self.host.core.view.node(), &mut self.host.mesh, pause),
            MeshRequest::Adopt(adopted) => {
                clients::adopt(&self.host.core.view, &mut self.host.core.connections, &mut self.host.core.counters, *adopted)
            }
            MeshRequest::Arrive(connection) => {
                if self.balancer.arrive(&self.host.core.view, &mut self.host.core.connections, connection) {
                    self.host.run_jobs_after_arrivals();
                }
            }
            MeshRequest::Job { needs: Needs::Nothing | Needs::AllKeys, .. } | MeshRequest::Tell(_) => {
                // The job may measure memory.
                self.pipeline.trim();
                self.host.handle(from, request);
            }
            _ => self.host.handle(from, request),
        }
    }

    pub(super) fn handle_answer(&mut self, from: ShardId, answer: Answer) {
        let host = &mut self.host;
        let txns = &mut self.txns;
        match answer {
            Answer::Batch(batch) => host.take_batch(from, batch),
            Answer::Replies(mut replies) => host.take_replies(from, &mut replies),
            Answer::Granted(grant) => txns.shard_has_answered(host, grant.id, Some(*grant)),
            Answer::Refused { id } => txns.shard_has_answered(host, id, None),
            Answer::Confirmed { id } => txns.confirmed(host, id),
            Answer::GatesClosed(pause) => self.pauses.gates_closed(&mut host.core, &mut host.mesh, txns, pause),
            Answer::JobDone { target, result, nanos } => self.gatherings.job_done(host, target, result, nanos),
            Answer::Served { client, reply, slow, uncharged_nanos } => {
                if let Some(nanos) = uncharged_nanos {
                    host.charge_served(client, nanos, &reply);
                }
                self.blocked.served(&mut host.core, &mut host.mesh, client, &reply, slow);
            }
            Answer::Ready { waiter } => {
                if let Some((index, command)) = self.blocked.ready(&mut host.core.connections, &waiter) {
                    txns.retry_blocked(&host.core.view, &host.core.connections, &mut host.mesh, index, command, &waiter);
                }
            }
            Answer::Invalidated(news) => {
                news.into_iter().for_each(|news| host.core.caches.invalidate(&mut host.core.connections, news))
            }
        }
    }

    fn run_batch_with_scripts(&mut self, from: ShardId, mut batch: Box<Batch>) {
        let began = self.host.begin_batch(&mut batch);
        while let Some((item, span)) = self.host.run_batch(from, &mut batch, began) {
            let start = batch.replies.len();
            self.run_script_item(&item, batch.args.args(span), &mut batch.replies);
            self.host.mesh.produced(from, batch.replies.len() - start);
        }
        self.host.end_batch(from, batch, began);
    }

    /// Runs a script on this core's shard for a connection of any core.
    pub(super) fn run_script_item(&mut self, item: &Item, args: Args<'_>, replies: &mut Replies) {
        let caller = Caller::elsewhere(item.origin, item.session);
        let command = item.command;
        match self.host.refusal_of_sent(&item.session, (command, args, item.key)) {
            // The pause before a handover lets scripts pass that only read. A transaction can wait for the outcome.
            Some(NOT_YET) if item.may_restart => self.txns.begin_on_all(
                &self.host.core.view,
                &self.host.core.connections,
                &mut self.host.mesh,
                Body::of_command(caller, command, args.to_buf(), None),
            ),
            Some(error) => host::refuse_item(&mut self.host.core.counters, item, &error, replies),
            None => {
                let call = self.scripts.look_up(&self.host.core.view, &mut self.host.core.store, command, args);
                if let Some(mut reply) = self.run_script(caller, (command, args), call, item.key, item.is_confined_to_slot()) {
                    replies.push(item.origin, &mut reply);
                    self.scripts.cache.recycle(reply);
                } else if item.is_followed {
                    self.host.await_script();
                }
            }
        }
    }

    /// Closes this core's gate to the commands that a new pause covers, and notifies the other cores.
    fn close_gate(&mut self, pause: PauseId) {
        self.host.core.refresh_conditions();
        GroupKind::ALL.into_iter().for_each(|kind| {
            self.groups.close(&self.host.core.view, &self.host.core.connections, &mut self.host.mesh, &mut self.txns, kind)
        });
        let others = ShardId::all(self.host.core.view.node().cores).filter(|&core| core != self.host.core.view.id());
        others.for_each(|core| self.host.mesh.request(core, MeshRequest::GateClosed(pause)));
    }

    /// Closes the groups that are due. They leave with the next post, which gives them their place in the order.
    #[inline]
    pub(super) fn close_groups(&mut self) {
        for kind in GroupKind::ALL {
            if self.groups.is_due(&self.host.mesh, &self.txns, kind) {
                self.groups.close(&self.host.core.view, &self.host.core.connections, &mut self.host.mesh, &mut self.txns, kind);
            }
        }
    }

    /// Whether all work that this core has begun on other cores has ended.
    pub(super) fn has_finished_work(&self) -> bool {
        !self.host.mesh.awaits_answers() && !self.host.has_outgoing() && !self.txns.has_granted() && !self.has_left_work()
    }

    /// Handles the messages from the coordinator and the peers thread. True if these may have left work that the rest of this
    /// turn does not do.
    pub(crate) fn read_inbox(&mut self) -> bool {
        let mut any = false;
        while let Some(message) = self.host.core.requests.next_message() {
            any |= !matches!(message, ToCore::Apply { .. } | ToCore::Reply { .. } | ToCore::Committed { .. });
            let core = &mut self.host.core;
            let mesh = &mut self.host.mesh;
            match message {
                ToCore::Append { segment, digest, earlier, last_number, done } => {
                    core.journal.log.switch(Some(*segment), core.view.config().aof_timestamp_enabled);
                    core.journal.log.begin(core.view.steady(), digest, earlier, last_number);
                    core.view.node().order.begin_log(core.view.id(), core.journal.log.end(), last_number);
                    // No client writes yet, but the shard may be away for a pause.
                    let records_effects = core.view.keeps_effects();
                    core.store.shard_mut().into_iter().for_each(|shard| shard.effects.enabled = records_effects);
                    drop(done);
                }
                ToCore::StopAppending { done } => saves::stop_appending(&core.view, mesh, &mut self.txns, Some(done)),
                ToCore::Segments(opened) => self.txns.segments_opened(&core.view, mesh, opened),
                ToCore::Apply { bytes, db, end } => {
                    self.applier.push(&core.view, &mut core.connections, mesh, ReceivedPart { bytes, db, end })
                }
                ToCore::Mark(mark, checkpoint) => self.applier.push_mark(mark, checkpoint),
                ToCore::MarkIfQuiet { mark, checkpoint, feeds } => {
                    core.journal.mark_if_quiet(&core.view, &mut core.store, &mark, checkpoint, feeds)
                }
                ToCore::ReadLinks(readiness) => core.requests.links_to_read = Some(readiness),
                ToCore::MarkEnd(mark) => core.journal.mark_log(&core.view, &mark, None),
                ToCore::Committed { ticket, tenure } => core.journal.tickets.take_back(ticket, tenure),
                ToCore::TenureBegins(tenure) => core.connections.begin_tenure(tenure),
                ToCore::TenureEnds(tenure) => {
                    core.refresh_conditions();
                    core.connections.end_tenure(tenure);
                }
                ToCore::CloseSubscribers => core.connections.close_subscribers(),
                ToCore::ForgetStream => self.applier.forget(core, mesh, &mut self.blocked),
                ToCore::Connect { socket, peer, local } => {
                    clients::adopt_monitor(&core.view, &mut core.connections, &mut core.counters, mesh, socket, peer, local)
                }
                ToCore::Probe { answer } => drop(answer.try_send(self.admission())),
                ToCore::Configure => core.apply_config(core.view.node().current_config()),
                ToCore::Load(load) => self.loader.push(load),
                ToCore::Published { gathering_id, reply } => {
                    core.view.follow_slots(&mut core.profiler);
                    self.gatherings.peers_have_answered(&mut self.host, gathering_id, reply)
                }
                ToCore::Offloaded => self.take_completion(),
                ToCore::TellSlots => cluster::report_slots(&mut self.host),
                ToCore::DropKeys(slots) => self.cluster.drop_keys(&core.view, &slots),
                ToCore::DropAllKeys => cluster::drop_all_keys(&core.view, mesh, &mut self.txns),
                ToCore::CloseClient(id) => {
                    core.connections.of_client(id).into_iter().for_each(|index| core.connections.close(index, false))
                }
                ToCore::Export(what) => self.cluster.export(&core.view, what),
                ToCore::Reply { to, reply } => {
                    self.blocked.answered_elsewhere(&core.view, &mut core.connections, &mut core.counters, to, &reply)
                }
                ToCore::Publish { is_shard, channel, message } => {
                    core.publish(&Default::default(), is_shard, &channel, &message);
                }
            }
            self.settle();
        }
        any | self.continue_loading()
    }

    /// Handles the result that a [`ToCore::Offloaded`] announces.
    fn take_completion(&mut self) {
        match self.host.offloads.take() {
            Completion::Command(id, offloaded) => self.txns.wake(id, Wake::Offloaded(offloaded)),
            Completion::Transfer(gathering_id, transfer) => {
                self.host.core.view.node().replication.tell_now(ToPeers::Migrate {
                    transfer,
                    core: self.host.core.view.id(),
                    gathering_id,
                });
            }
            Completion::Snapshot { entry, copy } => self.cluster.finish_snapshot(&mut self.host, entry, copy),
        }
    }

    /// Runs the steps of a load until one has to wait or this turn's budget is spent. True if any step has run.
    fn continue_loading(&mut self) -> bool {
        let mut any = false;
        let mut spent_bytes = 0;
        let until_bytes = memory::data_of_this_thread() + GROWTH_A_TURN;
        while spent_bytes < BYTES_A_TURN
            && memory::data_of_this_thread() < until_bytes
            && let Some((load, bytes)) = self.loader.next_step(&mut self.host.core, &self.host.queue, &mut self.host.spiller)
        {
            if let Some(index) =
                self.loader.run(&mut self.host.core, &mut self.host.mesh, &mut self.blocked, &mut self.txns, load)
            {
                self.continue_input(index);
                self.loader.check_client(&self.host.core.connections);
            }
            self.settle();
            any = true;
            spent_bytes += bytes;
        }
        any
    }

    /// The content of the latest [`ToCore::ReadLinks`], if the reactor has not taken it yet.
    #[inline]
    pub(crate) fn take_links_request(&mut self) -> Option<Option<Arc<OwnedFd>>> {
        self.host.core.requests.links_to_read.take()
    }

    /// Reads the links that are [lent](crate::peers::lending) to this core. Applies the primary's stream at once, because the
    /// next client may have written on the primary.
    pub(crate) fn read_links(&mut self) {
        self.host.core.view.node().replication.mailbox().read_links();
        self.follow_primary();
    }

    /// On a replica, lets the stream go ahead of the rest of a turn's clients; in an embedded Sentinel, the data node's changes
    /// of users and configuration.
    #[inline]
    pub(crate) fn follow_primary(&mut self) {
        let view = &self.host.core.view;
        let follows = view.node().replication.is_replica() || view.node().is_embedded();
        if view.id() == ShardId::FIRST && follows && (self.read_inbox() | self.apply_stream()) {
            self.host.core.requests.is_turn_due = true;
        }
    }

    /// Applies as much of the primary's stream as can begin, for up to the length of a turn. True if some of the stream was
    /// applied, and more is left.
    #[inline]
    pub(crate) fn apply_stream(&mut self) -> bool {
        if !self.apply_stretch() {
            return false;
        }
        let until = self.host.core.view.time.nanos() + TURN_NANOS_MAX;
        while self.apply_stretch() && self.host.core.view.time.nanos() < until {}
        !self.applier.is_empty()
    }

    #[inline]
    pub(super) fn apply_stretch(&mut self) -> bool {
        let (has_advanced, next) = self.applier.advance(&mut self.host.core, &mut self.host.mesh, &mut self.host.spiller);
        if let Some((index, Stretch { bytes, divided })) = next {
            self.host.core.connections[index].forget_answered();
            match divided.filter(|divided| self.router(index).admits_divided(divided)) {
                Some(divided) => {
                    self.groups.post_divided(&mut self.host.core, &mut self.host.mesh, &mut self.txns, index, divided)
                }
                None => {
                    let link = &mut self.host.core.connections[index].link;
                    link.input.replace(bytes.into());
                    self.continue_input(index);
                }
            }
        }
        has_advanced
    }
}
