//! Runs the fragments of a [batch](crate::dispatch::mesh::batch), a transaction at a time.

use super::Host;
use super::execute::{Counted, Execution};
use crate::commands::persistence::LOADING;
use crate::core::replay_error::skip_or_exit;
use crate::core::store::Store;
use crate::core::view::CoreView;
use crate::dispatch::admission::slots;
use crate::dispatch::keys::{self, merge};
use crate::dispatch::locks::Ticket;
use crate::dispatch::mesh::batch::{Batch, Fragment, FragmentEnd, FragmentResult, Op, Share};
use crate::dispatch::mesh::buffers::{claim_ahead, claim_lines};
use crate::dispatch::mesh::message::Answer;
use crate::dispatch::queue::Work;
use crate::dispatch::upkeep::evict::Evictor;
use kvreplication::merge::{EffectRun, RunKind};
use kvshard::settings::Replica;
use kvshard::shard::READ_ONLY;
use kvshard::{Flags, Reply, Request};
use std::ops::Range;

/// From this many bytes on, a batch's fragment replies are shared with the clients' output instead of copied. Low in tests, so
/// that the simulated node has such replies.
const SHARED_REPLIES_MIN: usize = if cfg!(test) { 24 } else { 128 << 10 };

impl Host {
    /// Queues a batch that reads whole databases.
    pub(super) fn receive_barrier(&mut self, mut batch: Box<Batch>) {
        batch.terms.rank = self.arrive(batch.terms.rank.txn);
        self.arrive(batch.terms.rank.txn + batch.fragments.last().map_or(0, |last| last.op.step));
        self.queue_work(Work::Fragments(batch));
    }

    /// Runs the batch's next transaction, which is in this share, or queues it.
    pub(super) fn start_txn(&mut self, batch: &mut Batch, share: usize) {
        let range = batch.next_txn();
        let step = batch.fragments[range.start].op.step;
        self.arrive(batch.terms.rank.txn + step);
        batch.prefetch_fragments(&self.core.store, range.end);
        let view = &self.core.view;
        let session = &batch.shares[share].run.session;
        let mut must_wait = false;
        for at in range.clone() {
            let Op { command, span, .. } = batch.fragments[at].op;
            let args = batch.args.args(span);
            if command.spec.linking.is_some() {
                let known = &mut batch.fragments[at].known_links;
                *known = keys::known_links(*known, view.id(), command, args, view.hasher());
            }
            must_wait |= self.queue.has_to_queue(&self.core.store, session, command, args);
        }
        let locks = self.queue.locks();
        if must_wait || batch.watch_of(step).is_some_and(|watch| !locks.are_free(watch.keys.iter().map(|(_, key)| locks.id(key))))
        {
            let own = batch.split_off_txn(share);
            return self.queue_work(Work::Fragments(own));
        }
        self.make_room_for(&batch.fragments[range.clone()]);
        self.run_txn(batch, share, range);
    }

    /// Runs a batch that has waited for its locks.
    pub(super) fn run_fragments(&mut self, ticket: Ticket, mut batch: Box<Batch>) {
        self.make_room_for(&batch.fragments);
        self.queue.release(ticket);
        self.core.view.time.begin_commands();
        let began = self.core.view.time.last_stamp();
        for share in 0..batch.shares.len() {
            self.begin_charging(batch.shares[share].run.session.user);
            while batch.results.len() < batch.fragments_of(share).end {
                let range = batch.next_txn();
                self.run_txn(&mut batch, share, range);
            }
        }
        self.end_charging();
        batch.nanos = self.core.view.time.last_stamp() - began;
        self.return_batch(batch);
    }

    /// Sends a batch that has all its results to its origin core.
    pub(super) fn return_batch(&mut self, mut batch: Box<Batch>) {
        self.core.counters.mesh.bytes += batch.fragment_replies.len() as u64;
        if batch.fragment_replies.len() >= SHARED_REPLIES_MIN {
            batch.long_replies = kvheap::Account::Clients.adopt(std::mem::take(&mut batch.fragment_replies)).into();
        }
        self.mesh.answer(batch.terms.round.core, Answer::Batch(batch));
    }

    #[inline]
    fn make_room_for(&mut self, fragments: &[Fragment]) {
        if self.core.view.conditions().memory_limited
            && fragments.iter().any(|fragment| fragment.op.command.flags().has(Flags::DENYOOM))
        {
            // The origin core has admitted the fragments, so they run even if eviction frees nothing.
            let _room = self.evict(Evictor::free_memory);
        }
    }

    /// Records the original form of the commands that were divided among the shards, so that the window can replace their
    /// fragments with it.
    #[inline]
    pub(super) fn add_undivided(&mut self, Batch { terms, undivided, undivided_steps, .. }: &Batch) {
        if !undivided.is_empty() {
            let run = |(end, &(step, number))| EffectRun { end, rank: terms.rank_of(step, number), kind: RunKind::Undivided };
            self.core.journal.add_effects(&self.core.view, undivided, &Vec::from_iter((1..).zip(undivided_steps).map(run)));
        }
    }

    /// Runs the fragments of one transaction.
    #[inline]
    fn run_txn(&mut self, batch: &mut Batch, share: usize, range: Range<usize>) {
        let share = batch.shares[share];
        let session = &share.run.session;
        let Fragment { op: Op { step, .. }, writes, .. } = batch.fragments[range.start];
        let is_watch_broken = !batch.watches.is_empty() && self.end_watch(batch, step);
        let shard = self.core.store.shard().expect("an unclaimed shard is in place");
        let is_read_only = writes && shard.settings.replica != Replica::No && batch.terms.replica_read_only;
        if (self.core.view.is_loading() || is_read_only) && !session.is_loader {
            batch.refusal = Some(if self.core.view.is_loading() { LOADING } else { READ_ONLY });
            return batch.skip_to(range.end, FragmentEnd::Refused);
        }
        if self.core.view.slots().is_some() && redirect_txn(&self.core.view, &self.core.store, batch, &share, range.clone()) {
            return;
        }
        if is_watch_broken {
            Reply::new(&mut batch.fragment_replies, session.resp3).null_array();
            return batch.skip_to(range.end, FragmentEnd::Aborted);
        }
        let is_grouped = range.len() > 1;
        if is_grouped {
            self.core.store.shard_mut().expect("just looked at").effects.begin();
        }
        for at in range {
            self.run_fragment(batch, &share, at);
        }
        if is_grouped {
            self.core.store.shard_mut().expect("just looked at").effects.end();
        }
        self.begin_run(batch.terms.rank_of(step, 0).end(), RunKind::OnShard);
        self.after_command();
    }

    /// Removes the watches on which a transaction depends, if any. True if one of their keys has changed.
    fn end_watch(&mut self, batch: &Batch, step: u32) -> bool {
        let Some(client) = batch.watch_of(step).map(|watch| watch.client) else { return false };
        let now = self.core.view.now();
        let shard = self.core.store.shard_mut().expect("an unclaimed shard is in place");
        let is_broken = shard.watch_is_broken(client, now);
        shard.watch.unwatch(client);
        #[cfg(test)]
        crate::core::trace::tell(crate::core::trace::Event::Exec { client, broken: is_broken, now });
        is_broken
    }

    #[inline(always)]
    fn run_fragment(&mut self, batch: &mut Batch, share: &Share, at: usize) {
        let share_began = batch.fragment_reply_start(share.first_fragment as usize);
        let Batch { terms, args, fragments, keys: hashed, fragment_replies: replies, results, .. } = batch;
        let fragment = &fragments[at];
        claim_ahead(results);
        claim_lines(replies, 2 * (fragment.keys.1 - fragment.keys.0).max(1) as usize);
        let Fragment { op: Op { command, key, span, step, .. }, keys: (from, to), number, writes, .. } = *fragment;
        let session = share.session_of(fragment);
        self.begin_run(terms.rank_of(step, number), RunKind::Fragment);
        let prefetched = &hashed[from as usize..to as usize];
        let core = &mut self.core;
        let args = args.args(span);
        let shard = core.store.shard_mut().expect("an unclaimed shard is in place");
        let keys = if terms.is_barrier { shard.dbs()[session.db as usize].len() } else { 0 };
        let reply_max = match session.output_max(&core.view.config().client_output_buffer_limit) {
            usize::MAX => usize::MAX,
            most => most.saturating_sub(replies.len() - share_began),
        };
        let run = Execution { command, args, session, may_block: false, key, reply_max, counted: Counted::Elsewhere };
        let role = shard.settings.replica;
        if role == Replica::ReadOnly && writes && !session.is_loader {
            shard.settings.replica = Replica::Writable;
        }
        #[cfg(test)]
        let start = replies.len();
        let outcome = match merge::is_needed(command, args, core.view.id(), keys) {
            true => run.run(terms.now, &mut core.counters, replies, |request, out| {
                shard.execute(Request { prefetched, ..request }, out)
            }),
            false => Default::default(),
        };
        shard.settings.replica = role;
        #[cfg(test)]
        if !session.is_loader && !replies[start..].starts_with(b"-IOERR") {
            use crate::core::trace::{Event as Trace, tell};
            tell(Trace::Fragment { txn_id: fragment.txn_id, step: number, shard: core.view.id(), now: terms.now });
        }
        if outcome.failed && session.is_loader {
            skip_or_exit(core.view.node(), core.view.config(), session.client);
        }
        let end = if outcome.overflowed { FragmentEnd::Overflowed } else { FragmentEnd::Ran };
        results.push(FragmentResult { reply_end: replies.len(), nanos: self.core.view.time.lap(), keys, end });
        if outcome.has_changed() {
            self.changed(&outcome);
        }
    }
}

/// In a cluster, answers a transaction whose slot has moved since it was admitted. False: it may run.
fn redirect_txn(view: &CoreView, store: &Store, batch: &mut Batch, share: &Share, range: Range<usize>) -> bool {
    let ops = || batch.fragments[range.clone()].iter().map(|fragment| &fragment.op);
    if !ops().any(|op| slots::may_be_elsewhere(view, op.command, op.key)) {
        return false;
    }
    let commands = ops().map(|op| (op.command, batch.args_of(op)));
    let Some(error) = slots::refusal_of_slot(view, store, share.run.session, commands) else { return false };
    Reply::new(&mut batch.fragment_replies, false).error(&error);
    batch.skip_to(range.end, FragmentEnd::Aborted);
    true
}
