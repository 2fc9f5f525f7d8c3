//! Commands that were sent to this core's shard or have waited in its queue, and their replies on the way to the clients.

use super::Host;
use super::execute::{Counted, Execution};
use crate::acl::Context;
use crate::core::audit::Answered;
use crate::core::client_budget;
use crate::core::connection::Stall;
use crate::core::counters::Counters;
use crate::core::link::LONG_REPLY;
use crate::core::registry::{Registered, Run};
use crate::core::session::Session;
use crate::core::store::Store;
use crate::core::tiering;
use crate::dispatch::admission::{gate, slots};
use crate::dispatch::fetch::{self, Wanted};
use crate::dispatch::mesh::batch::{Item, StepRun};
use crate::dispatch::mesh::message::{Answer, Event};
use crate::dispatch::mesh::pending::Caller;
use crate::dispatch::mesh::replies::{Origin, Replies, ReplyExtras};
use crate::dispatch::mesh::round::Command;
use crate::dispatch::queue::Work;
use crate::dispatch::{invalidate, keys};
use kvheap::{Account, budget};
use kvshard::keyspace::waiters::{Wait, Waiter};
use kvshard::{Args, Error, Flags, Reply, Shard, ShardId};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

/// The union (`any`) and the intersection (`all`) of the flags of some commands.
#[derive(Clone, Copy)]
pub(crate) struct Demands {
    pub any: Flags,
    all: Flags,
}

impl Demands {
    pub(crate) fn of(commands: impl Iterator<Item = &'static Registered>) -> Demands {
        let add = |sum: Demands, flags: Flags| Demands { any: sum.any | flags, all: Flags(sum.all.0 & flags.0) };
        commands.map(|command| command.flags()).fold(Demands { any: Flags::NONE, all: Flags(u32::MAX) }, add)
    }
}

impl Host {
    /// Sends a command to its shard. With several shards it travels in the round even to this core's own: the client's other
    /// commands are in that round, or in earlier ones.
    #[inline]
    pub(crate) fn send_item(&mut self, shard: ShardId, item: Item, args: Args<'_>) {
        if self.core.view.has_all_keys() {
            return self.queue_item(item, args);
        }
        let Item { origin, session, is_followed, may_restart, is_barrier, .. } = item;
        let connection = &self.core.connections[origin.index];
        let stalls = connection.stall == Stall::AwaitingBlock(origin.seq);
        let run = StepRun { session, may_restart, is_barrier, stalls, ..StepRun::of(origin, connection, is_followed) };
        self.mesh.send_command(run, shard, (item.command, args, item.key));
        self.core.counters.hops += u64::from(shard != self.core.view.id());
    }

    /// Adds a command to this shard's queue, behind all that has arrived.
    pub(crate) fn queue_item(&mut self, item: Item, args: Args<'_>) {
        self.queue_work(Work::Command { item: Item { rank: self.next_rank(), ..item }, args: args.to_buf() });
    }

    /// Runs one command, other than a script, on this core's shard for a connection of core `from`. Appends its reply to `out`,
    /// and returns the reply's extras, if it has any.
    #[inline(always)]
    pub(super) fn run_sent(
        &mut self,
        from: ShardId,
        session: &Session,
        (command, args, key): Command<'_>,
        out: &mut Vec<u8>,
    ) -> Option<Box<ReplyExtras>> {
        if (self.core.view.has_conditions() || self.core.view.slots().is_some())
            && let Some(error) = self.refusal_of_sent(session, (command, args, key))
        {
            write_refusal(&mut self.core.counters, command, &error, out);
            return None;
        }
        let session = *session;
        let may_block = command.flags().has(Flags::BLOCKING) && !session.is_loader;
        let reply_max = session.output_max(&self.core.view.config().client_output_buffer_limit);
        let run = Execution { command, args, session, may_block, key, reply_max, counted: Counted::Call };
        let core = &mut self.core;
        let shard = core.store.shard_mut().expect("queued otherwise: the shard is in place");
        let start = out.len();
        let outcome = run.run_sharing(core.view.id(), shard, core.view.now(), &mut core.counters, out, true);
        let mut shared = Vec::new();
        if let Some(string) = shard.shared_reply.take() {
            shared.push((out.len() - start, string));
            out.extend_from_slice(b"\r\n");
        }
        let waits = outcome.wait.map(|wait| (wait, add_waiter(&mut self.core.store, from, session, (command, args), wait)));
        if command.is_audited {
            self.audit(session, (command, args), Context::TopLevel, Answered::of_reply(&out[start..]));
        }
        let slow = self.finish(&run, &outcome);
        let overflowed = outcome.overflowed;
        let has_news = waits.is_some() || slow.is_some() || overflowed || !shared.is_empty();
        has_news.then(|| Box::new(ReplyExtras { waits, overflowed, slow, shared, is_withheld: false }))
    }

    /// The error, if any, that keeps a command from running on this shard after it came from another core or waited for a key. It
    /// has passed the gate, but the node's state or the slot may have changed since.
    pub(crate) fn refusal_of_sent(&mut self, session: &Session, (command, args, key): Command<'_>) -> Option<Error> {
        if self.core.view.has_conditions() && !session.is_loader {
            self.core.refresh_if_refusing();
            if let Some(error) = self.refusal_of_demands(Demands::of([command].into_iter())) {
                return Some(error);
            }
            let wanted = Wanted { command, args, session };
            let changed_bytes = |store: &Store| store.shard().map_or(0, |shard| fetch::changed_bytes(&|_| shard, wanted));
            if let Some(error) = self.refusal_of_changes(changed_bytes) {
                return Some(error);
            }
        }
        let may_be_elsewhere = slots::may_be_elsewhere(&self.core.view, command, key);
        may_be_elsewhere
            .then(|| slots::refusal_of_slot(&self.core.view, &self.core.store, *session, [(command, args)].into_iter()))?
    }

    /// The error, if any, with which the node refuses commands at this moment. Frees memory if they need some.
    pub(crate) fn refusal_of_demands(&mut self, Demands { any, all }: Demands) -> Option<Error> {
        let refusal = gate::refusal(self.core.view.conditions(), |flags| any.any(flags), |flag| all.has(flag));
        refusal.or_else(|| self.lack_of_memory(any.has(Flags::DENYOOM)))
    }

    /// Returns the out-of-memory error if the tier accepts no changed values, and the stored values that a client's work would
    /// change do not fit into memory.
    #[inline]
    pub(crate) fn refusal_of_changes(&mut self, changed_bytes: impl FnOnce(&Store) -> u64) -> Option<Error> {
        let view = &self.core.view;
        view.node().tiering.as_ref().filter(|tiering| view.conditions().memory_limited && !tiering.tier.takes_changes())?;
        let bytes = Some(changed_bytes(&self.core.store)).filter(|bytes| *bytes > 0)?;
        let _evicts_if_it_may = self.lack_of_memory(true);
        (!tiering::has_memory_for(self.core.view.config(), bytes)).then_some(Error::Text(gate::OUT_OF_MEMORY))
    }

    /// Sends replies to core `to`, which serves their clients and may be this core.
    pub(crate) fn send_replies(&mut self, to: ShardId, mut replies: Box<Replies>) {
        if to == self.core.view.id() {
            return self.take_replies(to, &mut replies);
        }
        self.mesh.produced(to, replies.len());
        invalidate::attach(&mut self.core, &mut self.mesh, to, &mut replies);
        self.mesh.answer(to, Answer::Replies(replies));
    }

    /// Delivers the replies from core `from` to this core's clients.
    pub(crate) fn take_replies(&mut self, from: ShardId, replies: &mut Replies) {
        self.mesh.consumed(from, replies.len());
        let core = &mut self.core;
        let mut start = 0;
        for item in replies.items.drain(..) {
            let reply = &replies.bytes[start..item.end];
            start = item.end;
            self.mesh.count_answers(item.count as usize);
            let Origin { index, generation, seq, .. } = item.origin;
            let alive = core.connections.get(index).is_some_and(|c| c.generation == generation);
            let ReplyExtras { waits, slow, overflowed, shared, is_withheld } =
                item.news.map_or_else(ReplyExtras::default, |news| *news);
            if let Some(entry) = slow {
                core.profiler.keep_slow(&core.connections, *entry, alive.then_some(index));
            }
            if let Some((wait, waiter)) = waits {
                self.mesh.emit(Event::BlockedOn { from, origin: item.origin, wait, waiter });
                continue;
            }
            let Some(connection) = core.connections.get_mut(index).filter(|_| alive) else { continue };
            if is_withheld {
                connection.link.withhold(seq);
            }
            let most = || connection.client.session.output_max(&core.view.config().client_output_buffer_limit);
            let overflowed =
                overflowed || ((reply.len() > LONG_REPLY || !shared.is_empty()) && connection.link.output.pending() > most());
            let is_shown = match shared.is_empty() {
                _ if overflowed => connection.link.output.take_replies(seq, item.count, &[]),
                true if item.count > 1 => connection.link.output.take_replies(seq, item.count, reply),
                true => connection.link.output.take_reply(seq, reply),
                false => connection.link.output.take_shared(seq, reply, shared),
            };
            if connection.stall == Stall::AwaitingBlock(seq) {
                core.connections.resume(index);
            }
            if core.connections[index].link.output.copied_bytes() > LONG_REPLY {
                client_budget::limit_late_output(
                    &core.view,
                    &mut core.connections,
                    &mut core.counters,
                    index,
                    replies.bytes.len(),
                );
                // The sockets take the output before more of it comes.
                if budget::is_tight(Account::Clients) {
                    self.slice.hurry_replies();
                }
            }
            core.connections.want_flush(index);
            if overflowed && is_shown {
                core.close_for_output(index);
            }
        }
        replies.invalidations.drain(..).for_each(|news| core.caches.invalidate(&mut core.connections, news));
    }

    /// Sends the reply of a transaction or a gathering to its caller.
    pub(crate) fn answer_caller(&mut self, caller: Caller, mut reply: Vec<u8>) {
        if let Some(origin) = caller.origin {
            let mut replies = Box::new(Replies::default());
            replies.push(origin, &mut reply);
            self.send_replies(origin.core, replies);
        } else if caller.is_alive(&self.core.connections) {
            self.core.connections.resume(caller.index);
            // Earlier replies may have been held for this one, even if this one is suppressed.
            self.core.connections.want_flush(caller.index);
            self.core.connections.take_reply(&self.core.view, caller.index, reply);
        }
    }
}

/// Registers a client of core `from` as waiting for keys of this shard, on which its command has just run.
pub(crate) fn add_waiter(
    store: &mut Store,
    from: ShardId,
    session: Session,
    (command, args): (&Registered, Args<'_>),
    wait: Wait,
) -> Arc<Waiter> {
    let shard = store.shard_mut().expect("the command has just run on it");
    let waiter = Arc::new(new_waiter(shard, from, session, (command, args), wait));
    shard.waiters.add(waiter.clone(), keys::awaited_keys(command.spec, args).into_iter());
    waiter
}

/// Answers a command that is not run.
#[cold]
pub(crate) fn refuse_item(counters: &mut Counters, item: &Item, error: &Error, replies: &mut Replies) {
    counters.charge(item.session.user);
    write_refusal(counters, item.command, error, &mut replies.bytes);
    replies.end(item.origin, None);
}

#[cold]
fn write_refusal(counters: &mut Counters, command: &Registered, error: &Error, out: &mut Vec<u8>) {
    let start = out.len();
    Reply::new(out, false).error(error);
    counters.commands[command.index].rejected += 1;
    counters.error_reply(&out[start..]);
}

/// The waiter for a client of core `core` whose command has found nothing in `shard`.
pub(crate) fn new_waiter(
    shard: &Shard,
    core: ShardId,
    session: Session,
    (command, args): (&Registered, Args<'_>),
    wait: Wait,
) -> Waiter {
    let Run::Shard(command) = command.run else { unreachable!("only shard commands wait") };
    let Session { client, resp3, .. } = session;
    let db = session.db as usize;
    let awaited = wait.awaited;
    let args = shard.args_to_repeat(db, awaited, &command.spec, args);
    let claimed = Arc::default();
    let remote = AtomicBool::new(false);
    Waiter { client, core, spec: &command.spec, args, db, resp3, awaited, claimed, remote }
}
