//! Runs a shard's [batch of fragments](crate::dispatch::mesh::fragments).

use super::execute::{Counted, Execution};
use super::{Host, answer_of};
use crate::commands::persistence::LOADING;
use crate::core::replay_error::skip_or_exit;
use crate::core::store::Store;
use crate::core::view::CoreView;
use crate::dispatch::admission::slots;
use crate::dispatch::fetch;
use crate::dispatch::keys::merge;
use crate::dispatch::locks::{LockRequest, Ticket};
use crate::dispatch::mesh::fragments::{Fragment, FragmentResult, Fragments, HeldLocks};
use crate::dispatch::mesh::message::Answer;
use crate::dispatch::queue::Work;
use crate::dispatch::upkeep::evict::Evictor;
use kvshard::keyspace::IsLocked;
use kvshard::settings::Replica;
use kvshard::shard::READ_ONLY;
use kvshard::{Effects, Flags, Reply, Request};

/// Short in tests, so that the simulated node has such replies.
const SHARED_REPLIES_MIN: usize = if cfg!(test) { 24 } else { 128 << 10 };

impl Host {
    /// Runs a batch that has arrived, or queues it.
    pub(crate) fn receive_fragments(&mut self, fragments: Box<Fragments>) {
        let is_free = || match fragments.lock_request(self.queue.locks()) {
            LockRequest::Keys(ids) => self.queue.locks().are_free(ids.into_iter()),
            LockRequest::Shard => false,
        };
        let needs_stored = || {
            self.core.view.settings().is_tiered
                && fetch::of_fragments(&fragments).any(|wanted| fetch::needs_stored(&self.core.store, wanted))
        };
        if !must_hold(&self.core.store, &fragments)
            && !self.core.store.is_cutting()
            && !needs_stored()
            && (self.queue.locks().is_quiet() || is_free())
        {
            self.run_fragments(None, fragments);
        } else {
            self.queue_work(Work::Fragments(fragments));
        }
    }

    /// Runs a batch whose keys are free, or locked with `ticket`.
    pub(super) fn run_fragments(&mut self, ticket: Option<Ticket>, mut fragments: Box<Fragments>) {
        if self.core.view.conditions().memory_limited
            && fragments.list.iter().any(|fragment| fragment.command.flags().has(Flags::DENYOOM))
        {
            // The origin core has admitted the fragments, so they run whatever comes of this.
            let _room = self.evict(Evictor::free_memory);
        }
        match ticket {
            Some(ticket) if must_hold(&self.core.store, &fragments) => {
                let log_end = self.core.journal.log_end(&self.core.view, &mut self.core.store);
                let mut effects = Effects::default();
                effects.begin();
                fragments.held = Some(HeldLocks { ticket, log_end, effects, events: Vec::new(), served: Vec::new() });
            }
            Some(ticket) => self.queue.release(ticket),
            None => {}
        }
        let shard = self.core.store.shard().expect("an unclaimed shard is in place");
        let is_read_only = shard.settings.replica != Replica::No && fragments.terms.replica_read_only;
        fragments.refusal = self.core.view.is_loading().then_some(LOADING).or(is_read_only.then_some(READ_ONLY));
        fragments.each_key(|db, key| shard.dbs()[db].prefetch(key));
        fragments.each_key(|db, key| shard.dbs()[db].prefetch_entry(key));
        self.core.view.time.stamp();
        let began = self.core.view.time.last_stamp();
        let mut first = 0;
        let mut client_began = 0;
        while let Some(&Fragment { txn, session, .. }) = fragments.list.get(first) {
            let end = first + fragments.list[first..].iter().take_while(|fragment| fragment.txn == txn).count();
            if first > 0 && fragments.list[first - 1].session.client != session.client {
                client_began = fragments.replies.len();
            }
            self.run_txn(&mut fragments, first..end, client_began);
            first = end;
        }
        fragments.nanos = self.core.view.time.last_stamp() - began;
        fragments.held.iter_mut().for_each(|held| held.effects.end());
        self.core.counters.mesh.bytes += fragments.replies.len() as u64;
        if fragments.replies.len() >= SHARED_REPLIES_MIN {
            fragments.long_replies = kvheap::Account::Clients.adopt(std::mem::take(&mut fragments.replies)).into();
        }
        let origin = fragments.terms.id.core;
        match fragments.held {
            Some(_) => self.mesh.grant(origin, Answer::Fragments(fragments)),
            None => self.answer_origin(origin, Answer::Fragments(fragments)),
        }
    }

    /// Runs the fragments of one transaction. `client_began`: where the replies to its client begin.
    fn run_txn(&mut self, fragments: &mut Fragments, range: std::ops::Range<usize>, client_began: usize) {
        let Fragment { session, writes, .. } = fragments.list[range.start];
        if fragments.refusal.is_some() && !session.is_loader && (writes || self.core.view.is_loading()) {
            let result = FragmentResult { reply_end: fragments.replies.len(), is_refused: true, ..FragmentResult::default() };
            return fragments.list[range].iter_mut().for_each(|fragment| fragment.result = result);
        }
        if self.core.view.slots().is_some() && redirect_txn(&self.core.view, &self.core.store, fragments, range.clone()) {
            return;
        }
        let last = range.end - 1;
        let is_grouped = fragments.held.is_none() && range.len() > 1;
        self.core.store.shard_mut().into_iter().filter(|_| is_grouped).for_each(|shard| shard.effects.begin());
        range.for_each(|at| self.run_fragment(fragments, at, client_began));
        let shard = self.core.store.shard_mut().expect("an unclaimed shard is in place");
        if is_grouped {
            shard.effects.end();
        }
        let Some(held) = &mut fragments.held else {
            if writes && !session.is_loader && fragments.terms.id.core == self.core.view.id() {
                self.core.connections.hold_later_reply(&self.core.view, session.client);
            }
            return self.after_command();
        };
        if shard.waiters.has_ready() {
            let before = held.effects.len();
            self.serve_held(held);
            fragments.list[last].result.served_effects = (held.effects.len() - before) as u32;
        }
        held.events.extend(self.core.store.shard_mut().into_iter().flat_map(|shard| shard.take_events()));
    }

    fn run_fragment(&mut self, fragments: &mut Fragments, at: usize, client_began: usize) {
        let Fragments { terms, args, list, keys: hashed, replies, held, .. } = fragments;
        let Fragment { command, session, key, keys: (from, to), span, writes, .. } = list[at];
        let prefetched = &hashed[from.into()..to.into()];
        let core = &mut self.core;
        let args = args.args(span);
        let shard = core.store.shard_mut().expect("an unclaimed shard is in place");
        let keys = if terms.is_barrier { shard.dbs()[session.db as usize].len() } else { 0 };
        let reply_max = match session.output_max(&core.view.config().client_output_buffer_limit) {
            usize::MAX => usize::MAX,
            most => most.saturating_sub(replies.len() - client_began),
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
        let effects = held.as_mut().map_or(0, |held| {
            let count = shard.effects.len();
            held.effects.append(&mut shard.effects);
            count as u32
        });
        #[cfg(test)]
        if !session.is_loader && !replies[start..].starts_with(b"-IOERR") {
            use crate::core::trace::{Event as Trace, tell};
            tell(Trace::Fragment { txn_id: terms.id.number(), step: list[at].step, shard: core.view.id(), now: terms.now });
        }
        if outcome.failed && session.is_loader {
            skip_or_exit(core.view.node(), core.view.config(), session.client);
        }
        let nanos = self.core.view.time.lap();
        list[at].result = FragmentResult {
            reply_end: replies.len(),
            effects,
            nanos,
            keys,
            overflowed: outcome.overflowed,
            ..FragmentResult::default()
        };
        if outcome.has_changed() {
            self.changed(&outcome);
        }
    }

    /// Serves the clients that are blocked on the keys of a held batch, as a part of its transaction.
    #[cold]
    fn serve_held(&mut self, held: &mut HeldLocks) {
        let core = &mut self.core;
        if !core.view.may_serve() {
            return;
        }
        core.view.time.refresh();
        let shard = core.store.shard_mut().expect("its keys are locked");
        let mut served = Vec::new();
        let is_foreign: IsLocked<'_> = &|key| !self.queue.locks().is_holder(held.ticket, key);
        let changes = shard.serve_ready(core.view.now(), Some(is_foreign), &mut served);
        held.effects.append(&mut shard.effects);
        core.view.count_dirty(changes);
        let nanos = core.view.time.lap() / served.len().max(1) as u64;
        held.served
            .extend(served.into_iter().map(|one| answer_of(&core.view, &mut core.counters, &mut core.profiler, one, nanos)));
    }
}

/// Recording is switched on and off while one core holds all shards, so all shards of a group agree on this.
fn must_hold(store: &Store, fragments: &Fragments) -> bool {
    fragments.terms.is_atomic_write && store.shard().is_some_and(|shard| shard.effects.enabled)
}

/// In a cluster, answers a transaction whose slot has moved since it was admitted. False: it may run.
fn redirect_txn(view: &CoreView, store: &Store, fragments: &mut Fragments, range: std::ops::Range<usize>) -> bool {
    let list = &fragments.list[range.clone()];
    if !list.iter().any(|fragment| slots::may_be_elsewhere(view, fragment.command, fragment.key)) {
        return false;
    }
    let commands = list.iter().map(|fragment| (fragment.command, fragments.args.args(fragment.span)));
    let Some(error) = slots::refusal_of_slot(view, store, list[0].session, commands) else { return false };
    Reply::new(&mut fragments.replies, false).error(&error);
    let result = FragmentResult { reply_end: fragments.replies.len(), is_redirected: true, ..FragmentResult::default() };
    fragments.list[range].iter_mut().for_each(|fragment| fragment.result = result);
    true
}
