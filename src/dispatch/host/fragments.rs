//! Runs a shard's [batch of fragments](crate::dispatch::mesh::fragments).

use super::Host;
use super::execute::{Counted, Execution};
use crate::commands::persistence::LOADING;
use crate::core::replay_error::skip_or_exit;
use crate::core::store::Store;
use crate::core::view::CoreView;
use crate::dispatch::admission::slots;
use crate::dispatch::fetch;
use crate::dispatch::keys::{self, merge};
use crate::dispatch::locks::{LockRequest, Ticket};
use crate::dispatch::mesh::fragments::{Fragment, FragmentResult, Fragments};
use crate::dispatch::mesh::message::Answer;
use crate::dispatch::queue::Work;
use crate::dispatch::upkeep::evict::Evictor;
use kvreplication::merge::{EffectRun, RunKind};
use kvshard::settings::Replica;
use kvshard::shard::READ_ONLY;
use kvshard::{Flags, Reply, Request};

/// Short in tests, so that the simulated node has such replies.
const SHARED_REPLIES_MIN: usize = if cfg!(test) { 24 } else { 128 << 10 };

impl Host {
    /// Runs a batch that has arrived, or queues it.
    pub(crate) fn receive_fragments(&mut self, mut fragments: Box<Fragments>) {
        fragments.terms.rank = self.arrive(fragments.terms.rank.txn);
        self.arrive(fragments.terms.rank.txn + fragments.list.last().map_or(0, |last| last.txn));
        let view = &self.core.view;
        if !view.hasher().links().is_empty() {
            let Fragments { list, args, .. } = &mut *fragments;
            for Fragment { session, command, span, .. } in list {
                keys::update_known_links(&mut session.known_links, view.id(), command, args.args(*span), view.hasher());
            }
        }
        let is_free = || match fragments.lock_request(self.queue.locks()) {
            LockRequest::Keys(ids) => self.queue.locks().are_free(ids.into_iter()),
            LockRequest::Shard => false,
        };
        let needs_stored = || {
            self.core.view.settings().is_tiered
                && fetch::of_fragments(&fragments).any(|wanted| fetch::needs_stored(&self.core.store, wanted))
        };
        if !self.core.store.is_cutting() && !needs_stored() && (self.queue.locks().is_quiet() || is_free()) {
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
        if let Some(ticket) = ticket {
            self.queue.release(ticket);
        }
        self.add_undivided(&fragments);
        let shard = self.core.store.shard().expect("an unclaimed shard is in place");
        let is_read_only = shard.settings.replica != Replica::No && fragments.terms.replica_read_only;
        fragments.refusal = self.core.view.is_loading().then_some(LOADING).or(is_read_only.then_some(READ_ONLY));
        fragments.each_key(|db, key| shard.dbs()[db].prefetch(key));
        fragments.each_key(|db, key| shard.dbs()[db].prefetch_entry(key));
        self.core.view.time.begin_commands();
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
        self.end_run();
        self.core.counters.mesh.bytes += fragments.replies.len() as u64;
        if fragments.replies.len() >= SHARED_REPLIES_MIN {
            fragments.long_replies = kvheap::Account::Clients.adopt(std::mem::take(&mut fragments.replies)).into();
        }
        self.mesh.answer(fragments.terms.id.core, Answer::Fragments(fragments));
    }

    /// Gives the stream the commands that were divided among the shards.
    fn add_undivided(&mut self, Fragments { terms, undivided, undivided_steps, .. }: &Fragments) {
        if !undivided.is_empty() {
            let run = |(end, &(txn, step))| EffectRun { end, rank: terms.rank_of(txn, step), kind: RunKind::Undivided };
            self.core.journal.add_effects(&self.core.view, undivided, &Vec::from_iter((1..).zip(undivided_steps).map(run)));
        }
    }

    /// Runs the fragments of one transaction. `client_began`: where the replies to its client begin.
    fn run_txn(&mut self, fragments: &mut Fragments, range: std::ops::Range<usize>, client_began: usize) {
        let Fragment { session, writes, txn, .. } = fragments.list[range.start];
        let is_watch_broken = !fragments.watches.is_empty() && self.end_watch(fragments, txn);
        if fragments.refusal.is_some() && !session.is_loader && (writes || self.core.view.is_loading()) {
            let result = FragmentResult { reply_end: fragments.replies.len(), is_refused: true, ..FragmentResult::default() };
            return fragments.list[range].iter_mut().for_each(|fragment| fragment.result = result);
        }
        if self.core.view.slots().is_some() && redirect_txn(&self.core.view, &self.core.store, fragments, range.clone()) {
            return;
        }
        if is_watch_broken {
            Reply::new(&mut fragments.replies, session.resp3).null_array();
            return abort_txn(fragments, range);
        }
        let is_grouped = range.len() > 1;
        self.core.store.shard_mut().into_iter().filter(|_| is_grouped).for_each(|shard| shard.effects.begin());
        range.for_each(|at| self.run_fragment(fragments, at, client_began));
        let shard = self.core.store.shard_mut().expect("an unclaimed shard is in place");
        if is_grouped {
            shard.effects.end();
        }
        self.begin_run(fragments.terms.rank_of(txn, 0).end(), RunKind::OnShard);
        self.after_command();
    }

    /// Removes the watches on which a transaction depends, if any. True if one of their keys has changed.
    fn end_watch(&mut self, fragments: &Fragments, txn: u32) -> bool {
        let Ok(at) = fragments.watches.binary_search_by_key(&txn, |watch| watch.txn) else { return false };
        let client = fragments.watches[at].client;
        let now = self.core.view.now();
        let shard = self.core.store.shard_mut().expect("an unclaimed shard is in place");
        let is_broken = shard.watch_is_broken(client, now);
        shard.watch.unwatch(client);
        #[cfg(test)]
        crate::core::trace::tell(crate::core::trace::Event::Exec { client, broken: is_broken, now });
        is_broken
    }

    fn run_fragment(&mut self, fragments: &mut Fragments, at: usize, client_began: usize) {
        let Fragments { terms, args, list, keys: hashed, replies, .. } = fragments;
        let Fragment { command, session, key, keys: (from, to), span, writes, txn, step, .. } = list[at];
        self.begin_run(terms.rank_of(txn, step), RunKind::Fragment);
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
        #[cfg(test)]
        if !session.is_loader && !replies[start..].starts_with(b"-IOERR") {
            use crate::core::trace::{Event as Trace, tell};
            tell(Trace::Fragment { txn_id: terms.id.number(), step: list[at].step, shard: core.view.id(), now: terms.now });
        }
        if outcome.failed && session.is_loader {
            skip_or_exit(core.view.node(), core.view.config(), session.client);
        }
        let nanos = self.core.view.time.lap();
        list[at].result =
            FragmentResult { reply_end: replies.len(), nanos, keys, overflowed: outcome.overflowed, ..FragmentResult::default() };
        if outcome.has_changed() {
            self.changed(&outcome);
        }
    }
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
    abort_txn(fragments, range);
    true
}

/// Makes the last reply that of a transaction, whose fragments do not run.
fn abort_txn(fragments: &mut Fragments, range: std::ops::Range<usize>) {
    let result = FragmentResult { reply_end: fragments.replies.len(), is_aborted: true, ..FragmentResult::default() };
    for fragment in &mut fragments.list[range] {
        fragment.result = result;
    }
}
