//! Cross-core commands: running other cores' requests, and handling their answers.

use super::batch::{Batch, Item, News, Origin, Replies};
use super::message::{Answer, Job, Message, OperationId, Request};
use crate::cluster::slot_map::NOT_YET;
use crate::config::values::AppendFsync;
use crate::core::connection::{GroupKind, Stall};
use crate::core::link::LONG_REPLY;
use crate::dispatch::Engine;
use crate::dispatch::request::blocking::new_waiter;
use crate::dispatch::request::execute::{Counted, Execution};
use crate::dispatch::request::keys;
use crate::dispatch::txn::operations::Caller;
use crate::dispatch::txn::participant::Work;
use crate::observe::clock::wall_ms;
use crate::reactor::Wake;
use kvshard::keyspace::waiters::{Wait, Waiter};
use kvshard::{Args, Error, Reply, ShardId};
use std::sync::Arc;

impl Engine {
    /// Takes the messages that have arrived, for [`Engine::read_mail`]. Returns their end; `None`: there are none.
    #[inline]
    pub fn collect_mail(&mut self) -> Option<u64> {
        (self.mesh.has_mail() || !self.operations.own_answers.is_empty()).then(|| self.mesh.receive())
    }

    /// Handles the messages up to `end`, and this core's answers to itself. False: the slice is over before that.
    pub fn read_mail(&mut self, end: u64) -> bool {
        self.read_messages(end, |_| true);
        self.read_own_answers();
        self.mesh.has_handled(end)
    }

    /// Handles the messages at the head of the mailbox that [take little time](Message::is_light). Whoever waits for them gets the
    /// answer with the end of this slice.
    pub fn read_light_mail(&mut self) {
        if let Some(end) = self.collect_mail() {
            self.begin_slice();
            self.read_messages(end, Message::is_light);
            self.read_own_answers();
        }
    }

    fn read_own_answers(&mut self) {
        while let Some(answer) = self.operations.own_answers.pop_front() {
            self.answer(self.core.id, answer);
        }
        self.resume_awaiting();
    }

    /// Handles the messages up to `end`, or up to the first that does not `fit`, while the slice lasts.
    pub(super) fn read_messages(&mut self, end: u64, fits: impl Fn(&Message) -> bool) {
        // The senders may have used a newer slot map.
        self.follow_slots();
        while !self.mesh.has_handled(end)
            && let Some((from, message)) = self.mesh.next_if(&fits)
        {
            self.is_turn_due |= !message.is_routine();
            match message {
                Message::Request(request) => self.request(from, request),
                Message::Answer(answer) => self.answer(from, answer),
            }
            if self.is_slice_over() {
                break;
            }
        }
        self.serve_left();
    }

    /// Begins a [slice](super::slice), and reads the time by which its commands go.
    #[inline]
    pub fn begin_slice(&mut self) {
        self.core.now = wall_ms();
        self.last_stamp = self.clock.nanos();
        self.slice.begin(self.last_stamp);
    }

    /// Whether the slice was over when the last command ended.
    #[inline]
    pub fn is_slice_over(&self) -> bool {
        self.slice.is_over(self.last_stamp)
    }

    /// Posts the requests so far if they are expected to take a slice, amid a client's input.
    #[inline]
    pub fn post_if_worthwhile(&mut self) {
        if self.slice.is_filled_by(self.slice.command.of(self.mesh.unposted_commands())) && self.mesh.may_post_early() {
            self.post_amid_input();
        }
    }

    /// Posts the requests so far, and wakes the cores that are worth it.
    #[inline(never)]
    pub fn post_amid_input(&mut self) {
        self.close_group(GroupKind::Pieces);
        if self.mesh.may_post_early() {
            self.mesh.post_requests();
            while let Some(core) = self.next_to_wake(true) {
                self.mesh.wake_of(core).into_iter().for_each(Wake::wake_from_outside);
            }
        }
    }

    /// Posts all messages. Call this after the log was written and the replication stream was fed.
    pub fn post_all(&mut self) {
        self.mesh.post_all();
        self.core.counters.mesh.add(&self.mesh.take_counters());
    }

    /// Whether nothing that this core has begun is still under way between the cores.
    pub fn has_finished_work(&self) -> bool {
        self.hops_outstanding == 0
            && !self.mesh.has_outgoing()
            && !self.durability.holding.has_releases()
            && !self.operations.has_granted()
    }

    /// Does what the loop of a node with one core does, until nothing more happens.
    #[cfg(test)]
    pub fn finish_work(&mut self) {
        loop {
            let has_retried = self.retry_operations();
            self.post_all();
            self.begin_slice();
            let has_mail = self.collect_mail().map(|end| self.read_mail(end)).is_some();
            if !(has_retried | has_mail | self.run_granted_operations() | self.resume_connections()) {
                return;
            }
        }
    }

    fn request(&mut self, from: ShardId, request: Request) {
        match request {
            Request::Batch(batch) => self.run_batch(from, batch),
            Request::Pieces(pieces) => self.receive_pieces(pieces),
            Request::Acquire(acquire) => self.queue_work(Work::Acquire(acquire)),
            Request::Release(release) => self.release(*release),
            Request::Consumed(bytes) => {
                self.mesh.was_consumed(from, bytes);
                self.retry_postponed();
            }
            Request::Job { operation, position, needs, job } => self.run_job_or_queue(operation, position, needs, job),
            Request::Tell(job) => {
                let _nobody_asks = job(&mut self.core);
                self.after_job();
            }
            Request::Unwait(client) => self.with_shard_or_later(move |shard| shard.waiters.remove(client)),
            Request::Unwatch(client) => self.unwatch_here(client),
            Request::MakeRoom => {
                let _later_turns_go_on = self.continue_eviction();
            }
            Request::CloseGate(pause) => self.close_gate(pause),
            Request::GateClosed(pause) => self.gate_closed(pause),
            Request::Adopt(adopted) => self.adopt(*adopted),
            Request::Arrive(connection) => self.arrive(connection),
        }
    }

    /// Acts on this core's shard now or, while it is lent or a barrier waits for it, afterwards.
    pub fn with_shard_or_later(&mut self, act: impl Fn(&mut kvshard::Shard) + Send + Sync + 'static) {
        if let Some(shard) = self.core.shard.as_mut().filter(|_| !self.locks.has_backlog() || self.participant.is_frozen()) {
            return act(shard);
        }
        let job: Job = Arc::new(move |core| {
            core.shard.iter_mut().for_each(|shard| act(shard));
            Box::new(())
        });
        self.queue_work(Work::Job { operation: OperationId::nobody(self.core.id), position: 0, job, locks: Some(Vec::new()) });
    }

    /// Runs or queues a batch's commands, and returns it to core `from`. If they take longer than a slice, the replies so far go
    /// ahead, and the batch stays the next message.
    fn run_batch(&mut self, from: ShardId, mut batch: Box<Batch>) {
        let Batch { args, items, replies, done, .. } = &mut *batch;
        if let Some(shard) = self.core.shard.as_deref().filter(|_| items.len() > 1 && *done == 0) {
            let keyed = || items.iter().filter_map(|(item, _)| Some((item.session.db as usize, item.key?.without_name())));
            keyed().for_each(|(db, key)| shard.dbs[db].prefetch(&key));
            keyed().for_each(|(db, key)| shard.dbs[db].prefetch_entry(&key));
        }
        self.begin_commands();
        let began = self.last_stamp;
        for (item, span) in &items[*done..] {
            let (args, start) = (args.args(*span), replies.len());
            if !self.is_ahead_of(from) && !self.has_to_queue(item.session.client, item.command, args) {
                self.run_item(item, args, replies);
            } else if self.is_refused_as_busy(item.session) {
                self.refuse_item(item, &self.busy_error(), replies);
            } else {
                self.queue_work(Work::Command { item: *item, args: args.to_buf() });
            }
            self.mesh.produced(from, replies.len() - start);
            *done += 1;
            if self.slice.is_filled_by(self.last_stamp - began) {
                break;
            }
        }
        batch.nanos += self.last_stamp - began;
        self.attach_invalidations(from, &mut batch.replies);
        if batch.done < batch.items.len() {
            let replies = Box::new(std::mem::take(&mut batch.replies));
            self.mesh.put_back(from, Message::Request(Request::Batch(batch)));
            return self.answer_when_durable(from, Answer::Replies(replies));
        }
        batch.count_memory();
        self.answer_when_durable(from, Answer::Batch(batch));
    }

    /// Whether core `to` has to consume replies before this core makes more for it. Those that wait for a failing disk do not
    /// count: reads must go on.
    #[inline]
    pub fn is_ahead_of(&self, to: ShardId) -> bool {
        self.mesh.is_ahead_of(to) && !self.core.log.is_failing()
    }

    /// Sends replies to core `to`, which serves their clients and may be this core.
    pub fn send_replies(&mut self, to: ShardId, mut replies: Box<Replies>) {
        if to == self.core.id {
            return self.take_replies(to, &mut replies);
        }
        self.mesh.produced(to, replies.len());
        self.attach_invalidations(to, &mut replies);
        self.answer_when_durable(to, Answer::Replies(replies));
    }

    /// Runs one command on this core's shard for a connection of any core.
    pub fn run_item(&mut self, item: &Item, args: Args<'_>, replies: &mut Replies) {
        if self.special.any()
            && let Some(error) = self.refusal_of(item)
        {
            return self.refuse_item(item, &error, replies);
        }
        if self.may_be_elsewhere(item.command, item.key)
            && let Some(error) = self.refusal_of_slot(item.session, [(item.command, args)].into_iter())
        {
            if error == NOT_YET && item.may_restart {
                // The pause before a handover lets scripts pass that only read. An operation can wait for the outcome.
                return self.begin_on_all(Caller::elsewhere(item.origin, item.session), item.command, args);
            }
            return self.refuse_item(item, &error, replies);
        }
        if item.command.is_script() {
            let caller = Caller::elsewhere(item.origin, item.session);
            let wanted = self.wanted_script(item.command, args);
            if let Some(mut reply) = self.run_script(caller, (item.command, args), wanted, item.key) {
                replies.push(item.origin, &mut reply);
                self.core.scripts.recycle(reply);
            }
            return;
        }
        let Item { command, session, may_block, key, .. } = *item;
        let reply_max = session.output_max(&self.core.config.client_output_buffer_limit);
        let run = Execution { command, args, session, may_block, key, reply_max, counted: Counted::Call };
        let core = &mut self.core;
        let shard = core.shard.as_mut().expect("queued otherwise: the shard is in place");
        let start = replies.bytes.len();
        let outcome = run.run_sharing(core.id, shard, core.now, &mut core.counters, &mut replies.bytes, true);
        let mut shared = Vec::new();
        if let Some(string) = shard.shared_reply.take() {
            shared.push((replies.bytes.len() - start, string));
            replies.bytes.extend_from_slice(b"\r\n");
        }
        let waits = outcome.wait.map(|wait| (wait, self.add_waiter(item, args, wait)));
        let slow = self.settle(&run, &outcome);
        let overflowed = outcome.overflowed;
        let has_news = waits.is_some() || slow.is_some() || overflowed || !shared.is_empty();
        replies.end(item.origin, has_news.then(|| Box::new(News { waits, overflowed, slow, shared })));
    }

    /// Answers a command that is not run.
    #[cold]
    pub fn refuse_item(&mut self, item: &Item, error: &Error, replies: &mut Replies) {
        let start = replies.bytes.len();
        Reply::new(&mut replies.bytes, item.session.resp3).error(error);
        self.core.counters.commands[item.command.index].rejected += 1;
        self.core.counters.error_reply(&replies.bytes[start..]);
        replies.end(item.origin, None);
    }

    /// Registers a waiter for a client that blocks on keys of this shard only. The client is another core's, or this core's if
    /// the command was queued.
    fn add_waiter(&mut self, item: &Item, args: Args<'_>, wait: Wait) -> Arc<Waiter> {
        let (core, claimed) = (item.origin.core, Arc::default());
        let keys = keys::awaited_keys(item.command.spec, args);
        let shard = self.core.shard.as_mut().expect("the command has just run on it");
        let repeated = shard.args_to_repeat(item.session.db as usize, wait.awaited, args);
        let waiter = Arc::new(new_waiter(core, item.session, item.command, repeated, wait, claimed, false));
        shard.waiters.add(waiter.clone(), keys.into_iter());
        waiter
    }

    /// An answer to any core, this one included.
    pub fn send_answer(&mut self, to: ShardId, answer: Answer) {
        match answer {
            Answer::Pieces(_) | Answer::Granted(_) | Answer::Refused { .. } | Answer::Confirmed { .. } if to == self.core.id => {
                self.operations.own_answers.push_back(answer)
            }
            answer if to == self.core.id => self.answer(to, answer),
            answer => self.mesh.answer(to, answer),
        }
    }

    fn answer(&mut self, from: ShardId, answer: Answer) {
        match answer {
            Answer::Batch(mut batch) => {
                self.slice.command.note(batch.nanos, batch.items.len());
                self.take_replies(from, &mut batch.replies);
                self.mesh.reuse(batch);
            }
            Answer::Replies(mut replies) => self.take_replies(from, &mut replies),
            Answer::Pieces(pieces) => self.pieces_returned(from, pieces),
            Answer::Granted(grant) => self.shard_has_answered(grant.operation, Some(*grant)),
            Answer::Refused { operation } => self.shard_has_answered(operation, None),
            Answer::Confirmed { operation } => self.confirmed(operation),
            Answer::GatesClosed(pause) => self.gates_closed(pause),
            Answer::JobDone { operation, position, part, nanos } => self.job_done(operation, position, part, nanos),
            Answer::Served { client, reply, slow } => self.served(client, &reply, slow),
            Answer::Ready { waiter } => self.ready(&waiter),
            Answer::Invalidated(news) => news.into_iter().for_each(|news| self.core.invalidate(news)),
        }
    }

    /// Delivers the replies from core `from` to this core's clients.
    pub fn take_replies(&mut self, from: ShardId, replies: &mut Replies) {
        self.mesh.consumed(from, replies.len());
        let mut start = 0;
        for item in replies.items.drain(..) {
            let reply = &replies.bytes[start..item.end];
            start = item.end;
            self.hops_outstanding = self.hops_outstanding.saturating_sub(1);
            let Origin { index, generation, place, .. } = item.origin;
            let alive = self.core.connections.get(index).is_some_and(|c| c.generation == generation);
            let News { waits, slow, overflowed, shared } = item.news.map_or_else(News::default, |news| *news);
            if let Some(entry) = slow {
                self.keep_slow(*entry, alive.then_some(index));
            }
            if let Some((wait, waiter)) = waits {
                self.waits_elsewhere(from, item.origin, wait, &waiter);
                continue;
            }
            let Some(connection) = self.core.connections.get_mut(index).filter(|_| alive) else { continue };
            let most = || connection.client.session.output_max(&self.core.config.client_output_buffer_limit);
            let overflowed =
                overflowed || ((reply.len() > LONG_REPLY || !shared.is_empty()) && connection.link.pending_output() > most());
            let is_shown = match shared.is_empty() {
                _ if overflowed => connection.link.take_reply(place, &[]),
                true => connection.link.take_reply(place, reply),
                false => connection.link.take_shared(place, reply, shared, self.core.config.appendfsync == AppendFsync::Always),
            };
            if connection.stall == Stall::AwaitingBlock(place) {
                connection.stall = Stall::None;
                self.stalled.resume(index);
            }
            self.core.want_flush(index);
            if overflowed && is_shown {
                self.close_for_output(index);
            }
        }
        replies.invalidations.drain(..).for_each(|news| self.core.invalidate(news));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::Cluster;
    use crate::cluster::slot_map::Closed;
    use crate::config::Config;
    use crate::simulation::node::{REGISTRY, lone_engine};
    use kvshard::command::ArgsBuf;
    use kvshard::keyspace::ClientId;

    /// Regression: its client got TRYAGAIN.
    #[test]
    fn a_script_that_is_under_way_when_its_slot_closes_waits() {
        let (mut engine, _to_peers) = lone_engine();
        engine.core.node.persistence.open();
        let config = Config { cluster_enabled: true, cluster_single_node: true, ..Config::default() };
        let mut cluster = Cluster::new(1 << 40, 1, Arc::new(config), None);
        cluster.open(1 << 40, &[]);
        cluster.tick(2 << 40);
        let (index, _) = engine.inner_client(ClientId(1));
        engine.core.connections[index].client.session.is_loader = false;
        let args = ArgsBuf::from_line("EVAL_RO return(7) 1 a");
        let command = REGISTRY.find(args.args()).expect("a command");
        engine.core.set_slots(cluster.new_map().closing(&[Closed::All]));
        let origin = engine.reserve_reply(index);
        engine.send_item(
            ShardId::FIRST,
            Item { origin, session: engine.caller(index).session, command, may_block: false, may_restart: true, key: None },
            args.args(),
        );
        let is_answered = |engine: &mut Engine| {
            engine.finish_work();
            engine.core.connections[index].link.reorder.is_empty()
        };
        assert!(!is_answered(&mut engine));
        engine.core.set_slots(cluster.new_map());
        assert!(is_answered(&mut engine) && engine.core.counters.commands[command.index].rejected == 0);
    }
}
