//! Cross-core commands: running other cores' requests, and handling their answers.

use super::Engine;
use super::block::new_waiter;
use super::execute::{Counted, Execution};
use super::lending::locks::{Parked, Sweep};
use super::mesh::{Answer, Batch, Item, News, Origin, Replies, ReplyItem, Request};
use super::operations::Caller;
use super::route;
use crate::cluster::slot_map::NOT_YET;
use crate::core::connection::Stall;
use crate::core::link::LONG_REPLY;
use crate::core::session::Session;
use kvshard::keyspace::waiters::{Wait, Waiter};
use kvshard::{Args, Error, Reply};
use std::sync::Arc;

/// Bytes of replies produced for one batch in a row. The rest of the batch waits until the other core has consumed them.
const REPLIES_BYTES_MAX: usize = 1 << 20;

/// Requests of one other core that are handled in a row, so that every core gets its turn.
const REQUESTS_A_TURN: usize = 64;

/// A partly executed batch. Its remaining commands run before any later request from the same core.
pub(super) struct Unfinished {
    batch: Box<Batch>,
    /// The first command that has not been run.
    next: usize,
    /// Becomes the only reference once the other core has consumed the replies so far.
    receipt: Arc<()>,
}

impl Unfinished {
    fn may_go_on(&self) -> bool {
        Arc::strong_count(&self.receipt) == 1
    }
}

impl Engine {
    /// Handles what other cores have sent: answers first, then requests. True if there was anything.
    pub fn read_mail(&mut self) -> bool {
        let mut any = self.take_own_answers();
        while let Some((from, answer)) = self.mesh.next_answer() {
            any = true;
            self.answer(from, answer);
        }
        for from in 0..self.mesh.cores() {
            if !self.unfinished.is_empty() && !self.go_on_with_batch(from, &mut any) {
                continue;
            }
            for _ in 0..REQUESTS_A_TURN {
                let Some(request) = self.mesh.next_request(from) else { break };
                any = true;
                // The sender may have used a newer slot map.
                self.follow_slots();
                self.request(from, request);
                if self.unfinished.iter().any(|(core, _)| *core == from) {
                    break;
                }
            }
        }
        self.serve_left();
        any
    }

    /// Handles this core's answers to itself; true if there were any.
    #[inline]
    pub fn take_own_answers(&mut self) -> bool {
        let mut any = false;
        while let Some(answer) = self.operations.own_answers.pop_front() {
            any = true;
            self.answer(self.core.id, answer);
        }
        any
    }

    fn request(&mut self, from: usize, request: Request) {
        match request {
            Request::Batch(batch) => self.run_batch(from, batch),
            Request::Lock(request) => self.lock(*request),
            Request::Release(release) => self.release(*release),
            Request::Stage(operation, slices) => self.staging.add(operation, *slices),
            Request::Job { operation, position, needs, job } => self.run_job_or_park(operation, position, needs, job),
            Request::Tell(job) => {
                let _nobody_asks = job(&mut self.core);
                self.after_job();
            }
            Request::Unwait(client) => self.with_shard_or_later(move |shard| shard.waiters.remove(client)),
            Request::Unwatch(client) => self.with_shard_or_later(move |shard| shard.watch.unwatch(client)),
            Request::MakeRoom => {
                let _later_turns_go_on = self.continue_eviction();
            }
            Request::CloseGate(pause) => self.close_gate(pause),
            Request::GateClosed(pause) => self.gate_closed(pause),
            Request::Adopt(adopted) => self.adopt(*adopted),
            Request::Arrive(connection) => self.arrive(connection),
        }
    }

    /// Acts on this core's shard now or, while it is lent, when it is back.
    pub(super) fn with_shard_or_later(&mut self, act: impl Fn(&mut kvshard::Shard) + Send + Sync + 'static) {
        if let Some(shard) = &mut self.core.shard {
            return act(shard);
        }
        let nobody = super::mesh::OperationId::nobody(self.core.id);
        let job: super::mesh::Job = Arc::new(move |core| {
            if let Some(shard) = &mut core.shard {
                act(shard);
            }
            Box::new(())
        });
        self.locks.park(Parked::Job { operation: nobody, position: 0, job, whole: false });
    }

    fn run_batch(&mut self, from: usize, batch: Box<Batch>) {
        self.fetch_batch_ahead(&batch);
        self.run_from(from, batch, 0);
    }

    /// Runs a batch's commands from `first` on, until their replies fill one answer.
    fn run_from(&mut self, from: usize, mut batch: Box<Batch>, first: usize) {
        let mut replies = batch.spent.take().unwrap_or_default();
        replies.items.reserve(batch.items.len() - first);
        self.begin_commands();
        let mut next = first;
        while next < batch.items.len() && replies.bytes.len() < REPLIES_BYTES_MAX {
            let item = &batch.items[next];
            let args = batch.args(item);
            next += 1;
            if self.has_to_park(item.session.client, item.command, args) {
                match self.is_refused_as_busy(item.session) {
                    true => self.refuse_item(item, &self.busy_error(), &mut replies),
                    false => self.locks.park_command(*item, args),
                }
                continue;
            }
            self.run_item(item, args, &mut replies);
        }
        if next < batch.items.len() {
            let receipt = Arc::new(());
            // No receipt if the replies are held for the disk: the other core's later requests must not wait for it.
            replies.receipt = self.hold().is_none().then(|| receipt.clone());
            self.unfinished.push((from, Unfinished { batch, next, receipt }));
        } else {
            replies.spent = Some(batch);
        }
        self.send_replies(from, replies);
    }

    /// Sends replies to core `to`, which serves their clients and may be this core.
    pub(super) fn send_replies(&mut self, to: usize, mut replies: Box<Replies>) {
        if to == self.core.id {
            return self.take_replies(to, &mut replies);
        }
        self.attach_invalidations(to, &mut replies);
        self.answer_when_durable(to, Answer::Replies(replies));
    }

    /// Resumes the unfinished batch of core `from` if its replies so far have been consumed. True if no such batch remains, so
    /// that core's later requests may be handled.
    #[cold]
    fn go_on_with_batch(&mut self, from: usize, any: &mut bool) -> bool {
        let Some(at) = self.unfinished.iter().position(|(core, _)| *core == from) else { return true };
        if self.unfinished[at].1.may_go_on() {
            let (_, Unfinished { batch, next, .. }) = self.unfinished.swap_remove(at);
            self.run_from(from, batch, next);
            *any = true;
        }
        self.unfinished.iter().all(|(core, _)| *core != from)
    }

    /// Whether this core waits for other cores to consume its replies before it produces more.
    pub(super) fn has_unfinished_batches(&self) -> bool {
        !self.unfinished.is_empty()
    }

    fn fetch_batch_ahead(&self, batch: &Batch) {
        let Some(shard) = self.core.shard.as_deref() else { return };
        if batch.items.len() < 2 {
            return;
        }
        let keyed = || batch.items.iter().filter_map(|item| Some((item.session.db as usize, item.first_key(batch.args(item))?)));
        keyed().for_each(|(db, key)| shard.dbs[db].prefetch(&key));
        keyed().for_each(|(db, key)| shard.dbs[db].prefetch_entry(&key));
    }

    /// Runs one command on this core's shard for a connection of any core.
    fn run_item(&mut self, item: &Item, args: Args<'_>, replies: &mut Replies) {
        if self.special.any()
            && let Some(error) = self.refusal_of(item)
        {
            return self.refuse_item(item, &error, replies);
        }
        if self.may_be_elsewhere(item.command, item.key)
            && let Some(error) = self.refusal_of_slot(item.session, item.command, args)
        {
            if error == NOT_YET && item.command.is_script() {
                // The pause before a handover lets scripts pass that only read. An operation can wait for the outcome.
                return self.begin_on_all(Caller::elsewhere(item.origin, item.session), item.command, args);
            }
            return self.refuse_item(item, &error, replies);
        }
        let start = replies.bytes.len();
        if item.command.is_script() {
            let caller = Caller::elsewhere(item.origin, item.session);
            if let Some(reply) = self.run_script(caller, item.command, args, item.key) {
                replies.bytes.extend_from_slice(&reply);
                replies.items.push(ReplyItem::of_script(item.origin, &reply, replies.bytes.len()));
                self.core.scripts.recycle(reply);
                self.limit_in_transit(item.session, replies, start);
            }
            return;
        }
        let Item { command, session, may_block, key, .. } = *item;
        let reply_max = session.output_max(&self.core.config.client_output_buffer_limit);
        let run = Execution { command, args, session, may_block, key, reply_max, counted: Counted::Call };
        let core = &mut self.core;
        let shard = core.shard.as_mut().expect("parked otherwise: the shard is in place");
        let outcome = run.run_on(core.id, shard, core.now, &mut core.counters, &mut replies.bytes);
        let waits = outcome.wait.map(|wait| (wait, self.add_waiter(item, args, wait)));
        let slow = self.settle(&run, &outcome);
        let overflowed = outcome.overflowed;
        let news = (waits.is_some() || slow.is_some() || overflowed)
            .then(|| Box::new(News { waits, overflowed, slow, in_transit: None }));
        replies.items.push(ReplyItem { origin: item.origin, end: replies.bytes.len(), news });
        self.limit_in_transit(session, replies, start);
    }

    /// Drops the last reply, which begins at `start`, if those on the way to its client exceed the output limit. They pile up
    /// where nothing waits for a receipt: when parked commands run, and while replies are held for the disk.
    #[inline]
    fn limit_in_transit(&mut self, session: Session, replies: &mut Replies, start: usize) {
        let (len, most) = (replies.bytes.len() - start, session.output_max(&self.core.config.client_output_buffer_limit));
        if len <= LONG_REPLY || most == usize::MAX {
            return;
        }
        self.in_transit.retain(|(_, len)| len.strong_count() > 0);
        let earlier = self.in_transit.iter().filter(|(client, _)| *client == session.client);
        let item = replies.items.last_mut().expect("the reply has its item");
        let news = item.news.get_or_insert_default();
        if earlier.filter_map(|(_, len)| len.upgrade().map(|len| *len)).sum::<usize>() > most {
            replies.bytes.truncate(start);
            // The emptied buffers would pile up instead.
            replies.bytes.shrink_to_fit();
            (item.end, news.overflowed) = (start, true);
        } else {
            self.in_transit.push((session.client, Arc::downgrade(news.in_transit.insert(Arc::new(len)))));
        }
    }

    /// Answers a command that is not run.
    #[cold]
    pub(super) fn refuse_item(&mut self, item: &Item, error: &Error, replies: &mut Replies) {
        let start = replies.bytes.len();
        Reply::new(&mut replies.bytes, item.session.resp3).error(error);
        self.core.counters.commands[item.command.index].rejected += 1;
        self.core.counters.error_reply(&replies.bytes[start..]);
        replies.items.push(ReplyItem { origin: item.origin, end: replies.bytes.len(), news: None });
    }

    /// Registers a waiter for a client that blocks on keys of this shard only. The client is another core's, or this core's if
    /// the command was parked.
    fn add_waiter(&mut self, item: &Item, args: Args<'_>, wait: Wait) -> Arc<Waiter> {
        let (core, claimed) = (usize::from(item.origin.core), Arc::default());
        let keys = route::awaited_keys(item.command.spec, args);
        let shard = self.core.shard.as_mut().expect("the command has just run on it");
        let repeated = shard.args_to_repeat(item.session.db as usize, wait.awaited, args);
        let waiter = Arc::new(new_waiter(core, item.session, item.command, repeated, wait, claimed, false));
        shard.waiters.add(waiter.clone(), keys.into_iter());
        waiter
    }

    /// Runs the parked commands and jobs whose keys have been returned, then grants the waiting lock requests that can be met.
    pub(super) fn run_unlocked(&mut self) {
        let mut sweep = Sweep::default();
        while let Some(parked) = self.locks.next_runnable(&mut sweep) {
            match parked {
                Parked::Command { item, args, .. } => {
                    let mut replies = Box::new(Replies::default());
                    self.last_stamp = self.clock.nanos();
                    self.run_item(&item, args.args(), &mut replies);
                    self.send_replies(usize::from(item.origin.core), replies);
                }
                Parked::Job { operation, position, job, .. } => self.run_job(operation, position, &job),
            }
        }
        self.reconsider_waiting();
    }

    /// An answer to any core, this one included.
    pub(super) fn send_answer(&mut self, to: usize, answer: Answer) {
        match answer {
            Answer::Granted(_) | Answer::Refused { .. } | Answer::Confirmed { .. } if to == self.core.id => {
                self.operations.own_answers.push_back(answer)
            }
            answer if to == self.core.id => self.answer(to, answer),
            answer => self.mesh.answer(to, answer),
        }
    }

    fn answer(&mut self, from: usize, answer: Answer) {
        match answer {
            Answer::Replies(mut replies) => {
                if let Some(batch) = replies.spent.take() {
                    self.mesh.reuse(from, batch);
                }
                self.take_replies(from, &mut replies);
                self.mesh.give_back(from, replies);
            }
            Answer::Granted(grant) => self.granted(*grant),
            Answer::Refused { operation } => self.refused(operation),
            Answer::Confirmed { operation } => self.confirmed(operation),
            Answer::Staged { operation, log_bytes } => self.staged(operation, from, log_bytes),
            Answer::GatesClosed(pause) => self.gates_closed(pause),
            Answer::JobDone { operation, position, part, nanos } => self.job_done(operation, position, part, nanos),
            Answer::Served { client, reply, slow } => self.served(client, &reply, slow),
            Answer::Ready { waiter } => self.ready(&waiter),
            Answer::Invalidated(news) => news.into_iter().for_each(|news| self.core.invalidate(news)),
        }
    }

    /// Delivers the replies from core `from` to this core's clients.
    pub(super) fn take_replies(&mut self, from: usize, replies: &mut Replies) {
        let mut start = 0;
        for item in replies.items.drain(..) {
            let reply = &replies.bytes[start..item.end];
            start = item.end;
            self.hops_outstanding = self.hops_outstanding.saturating_sub(1);
            let Origin { index, generation, place, .. } = item.origin;
            let index = index as usize;
            let alive = self.core.connections.get(index).is_some_and(|c| c.generation == generation);
            let (waits, slow, overflowed) =
                item.news.map_or((None, None, false), |news| (news.waits, news.slow, news.overflowed));
            if let Some(entry) = slow {
                self.keep_slow(*entry, alive.then_some(index));
            }
            if let Some((wait, waiter)) = waits {
                self.waits_elsewhere(from, item.origin, wait, &waiter);
                continue;
            }
            let Some(connection) = self.core.connections.get_mut(index).filter(|_| alive) else { continue };
            let most = || connection.client.session.output_max(&self.core.config.client_output_buffer_limit);
            let overflowed = overflowed || (reply.len() > LONG_REPLY && connection.link.pending_output() > most());
            let is_shown = connection.link.take_reply(place, if overflowed { &[] } else { reply });
            if connection.stall == Stall::AwaitingBlock(place) {
                connection.stall = Stall::None;
                self.core.to_resume.push(index);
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
        engine.park(index, command, args.args(), None);
        engine.core.slots = Some(cluster.new_map().closing(&[Closed::All]));
        engine.run_unlocked();
        let is_answered = |engine: &mut Engine| {
            while engine.retry_refused() | engine.take_own_answers() {}
            engine.core.connections[index].link.reorder.is_empty()
        };
        assert!(!is_answered(&mut engine));
        engine.core.slots = Some(cluster.new_map());
        assert!(is_answered(&mut engine) && engine.core.counters.commands[command.index].rejected == 0);
    }
}
