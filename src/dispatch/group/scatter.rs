//! The origin core's side of fragments: divides a group's commands among their shards, and puts the results together.
//!
//! A command on one shard is one fragment. A command with [`Spec::fragments`](kvshard::Spec::fragments) becomes the same command with each
//! shard's own keys. A command on whole databases goes to every shard.

use super::Groups;
use crate::core::Core;
use crate::core::connection::GroupKind;
use crate::core::counters::Ending;
use crate::core::registry::Registered;
use crate::core::session::Session;
use crate::core::slot_use::{SlotUse, request_bytes};
use crate::core::store::Store;
use crate::core::view::CoreView;
use crate::dispatch::admission::gate;
use crate::dispatch::host::Host;
use crate::dispatch::keys::merge::{self, ShardReply};
use crate::dispatch::keys::{self, KeyHint, Target};
use crate::dispatch::mesh::Mesh;
use crate::dispatch::mesh::batch::{Origin, Pool, Replies, ReplyExtras, Reusable};
use crate::dispatch::mesh::fragments::{Fragment, FragmentResult, Fragments, Terms, Watch};
use crate::dispatch::mesh::message::MeshRequest;
use crate::dispatch::mesh::pending::{Caller, PendingId};
use crate::dispatch::txn::Transactions;
use crate::dispatch::txn::task::{Body, Group};
use crate::exchange::commit::PlaceNeed;
use crate::observe::clock::wall_ms;
use bytes::Bytes;
use kvreplication::merge::Rank;
use kvshard::command::Flags;
use kvshard::command::{ArgsBuf, KeyUse, Merge};
use kvshard::keyspace::{Key, KeyHasher};
use kvshard::{Args, Reply, ShardId};
use std::ops::Range;

/// A part of a reply is shared if it has so many bytes, and its fragment's reply is not smaller than the whole buffer by more than
/// this factor.
const SHARED_PART_MIN: usize = if cfg!(test) { 7 } else { 16 << 10 };
const SHARED_RATIO_MAX: usize = 16;
/// More prefetched keys would push each other out of the cache.
const PREFETCHED_MAX: usize = 512;

/// A group of transactions in fragments, from its first command until all shards have answered.
#[derive(Default)]
pub(crate) struct Scatter {
    terms: Terms,
    txns: Vec<ScatteredTxn>,
    steps: Vec<ScatteredCommand>,
    /// For each step, the batch of each of its keys; for a step that is not divided by keys, its batches.
    order: Vec<u16>,
    /// The shards with their batches. `None` while the batch is away.
    batches: Vec<(ShardId, Option<Box<Fragments>>)>,
    /// By shard: its position in `batches` plus one; 0: it has no batch.
    positions: Vec<u16>,
    /// Shares that have not come back.
    due: usize,
    /// See [`Mesh::reserve`](crate::dispatch::mesh::Mesh::reserve).
    pub weight: usize,
    /// Set if nobody reads the replies: the place of one that stands for all.
    pub only_reply: Option<Origin>,
    /// A transaction writes.
    writes: bool,
    /// The node feeds a stream, so replicas need the commands that are divided.
    pub feeds: bool,
    replies: Replies,
    uses: Vec<KeyUse>,
}

struct ScatteredTxn {
    origin: Origin,
    session: Session,
    is_exec: bool,
    steps: Range<usize>,
}

struct ScatteredCommand {
    command: &'static Registered,
    target: Target,
    /// Its entries in [`Scatter::order`].
    order: Range<usize>,
}

/// A command to be divided, with its only key if that is known.
pub(crate) type Command<'a> = (&'static Registered, Args<'a>, Option<KeyHint>);

impl Scatter {
    pub(crate) fn len(&self) -> usize {
        self.txns.len()
    }

    pub(crate) fn is_barrier(&self) -> bool {
        self.terms.is_barrier
    }

    /// Adds a transaction. `writes`: one of its commands does.
    pub(crate) fn add<'a>(
        &mut self,
        (origin, session): (Origin, Session),
        (is_exec, writes): (bool, bool),
        commands: impl Iterator<Item = Command<'a>>,
        (hasher, pool): (&KeyHasher, &mut Pool<Fragments>),
    ) {
        self.positions.resize(usize::from(hasher.shards()), 0);
        let txn = self.txns.len() as u32;
        let first_step = self.steps.len();
        let first_entry = self.order.len();
        for (command, args, key) in commands {
            let key = key.or_else(|| keys::only_key(command, args, hasher));
            let step = self.steps.len() as u32;
            let first = self.order.len();
            let fragment = |span| Fragment {
                command,
                session,
                key,
                keys: (0, 0),
                span,
                txn,
                step,
                writes,
                result: FragmentResult::default(),
            };
            let target = match (key, command.spec.fragments) {
                (Some(key), _) => Target::One(hasher.shard_of(key.slot)),
                (None, Some(per_key)) if per_key.fits(args) => Target::Several,
                (None, _) => keys::target(command, args, hasher, origin.core, &mut self.uses),
            };
            match (target, command.spec.fragments) {
                (Target::Several, Some(per_key)) => {
                    for at in (1..args.len()).step_by(per_key.step) {
                        let Key { slot, place, .. } = hasher.key(args.at(at));
                        let batch = self.batch_for(hasher.shard_of(slot), pool);
                        if batch.list.last().is_none_or(|last| last.step != step) {
                            let span = batch.args.push(args.slice(0, 1));
                            let hashed = batch.keys.len() as u16;
                            batch.push(Fragment { keys: (hashed, hashed), ..fragment(span) });
                        }
                        let Fragment { span, keys, .. } = batch.list.last_mut().expect("just looked at");
                        if batch.keys.len() < PREFETCHED_MAX {
                            batch.keys.push(Key { bytes: &[], slot, place });
                            keys.1 += 1;
                        }
                        args.slice(at, at + per_key.step).iter().for_each(|arg| batch.args.extend(span, arg));
                    }
                }
                (Target::One(_) | Target::AllShards, _) => {
                    self.terms.is_barrier |= target == Target::AllShards;
                    let shards =
                        if let Target::One(shard) = target { shard.index()..shard.index() + 1 } else { 0..self.positions.len() };
                    for shard in shards.map(ShardId::at) {
                        let batch = self.batch_for(shard, pool);
                        let span = batch.args.push(args);
                        batch.push(fragment(span));
                    }
                }
                (Target::Several | Target::Node, _) => unreachable!("routed here because it falls into fragments"),
            }
            let is_divided = self.order[first..].iter().any(|batch| *batch != self.order[first]);
            if self.feeds && is_divided && command.flags().has(Flags::WRITE) {
                let batch = self.batches[0].1.as_mut().expect("the group is open");
                batch.undivided.push(session.db as usize, Some(command.spec), args.iter());
                batch.undivided_steps.push((txn, step));
            }
            self.steps.push(ScatteredCommand { command, target, order: first..self.order.len() });
        }
        self.writes |= writes;
        let batches = &self.order[first_entry..];
        self.terms.is_atomic_write |= writes && batches.iter().any(|batch| *batch != batches[0]);
        self.txns.push(ScatteredTxn { origin, session, is_exec, steps: first_step..self.steps.len() });
    }

    /// Makes the last transaction depend on its client's watches. One shard has these keys, and all its fragments.
    pub(crate) fn watch(&mut self, keys: Vec<(usize, Box<[u8]>)>) {
        let txn = self.txns.len() - 1;
        let position = *self.order.last().expect("a transaction has a fragment");
        let batch = self.batches[usize::from(position)].1.as_mut().expect("the group is open");
        batch.watches.push(Watch { txn: txn as u32, client: self.txns[txn].session.client, keys });
    }

    /// The batch of a shard, which is noted in `order`.
    #[inline]
    fn batch_for(&mut self, shard: ShardId, pool: &mut Pool<Fragments>) -> &mut Fragments {
        if self.positions[shard] == 0 {
            self.batches.push((shard, Some(pool.take())));
            self.positions[shard] = self.batches.len() as u16;
        }
        let position = self.positions[shard] - 1;
        self.order.push(position);
        self.batches[usize::from(position)].1.as_mut().expect("the group is open")
    }
}

impl Reusable for Scatter {
    fn capacity(&self) -> usize {
        let plan = self.txns.capacity() * size_of::<ScatteredTxn>() + self.steps.capacity() * size_of::<ScatteredCommand>();
        size_of::<Scatter>() + plan + self.order.capacity() * size_of::<u16>() + self.replies.bytes.capacity()
    }

    fn clear(&mut self) {
        self.batches.drain(..).for_each(|(shard, _)| self.positions[shard] = 0);
        self.txns.clear();
        self.steps.clear();
        self.order.clear();
        self.replies.clear();
        self.terms = Terms::default();
        self.weight = 0;
        self.writes = false;
    }
}

/// Walks through the results of one batch, in the order of the steps.
struct Reader<'a> {
    batch: &'a Fragments,
    /// The next fragment.
    next: usize,
    /// What is left of the reply of the latest fragment.
    reply: &'a [u8],
    /// The length of all of that reply.
    reply_len: usize,
}

impl<'a> Reader<'a> {
    fn fragment(&self) -> &'a Fragment {
        &self.batch.list[self.next - 1]
    }

    fn args(&self) -> Args<'a> {
        self.batch.args.args(self.fragment().span)
    }

    /// Moves on to the fragment of `step`. False: it is there already.
    #[inline]
    fn advance_to(&mut self, step: usize) -> bool {
        let Some(fragment) = self.batch.list.get(self.next).filter(|fragment| fragment.step as usize == step) else {
            return false;
        };
        let start = if self.next == 0 { 0 } else { self.fragment().result.reply_end };
        let replies = if self.batch.long_replies.is_empty() { &self.batch.replies[..] } else { &self.batch.long_replies };
        self.reply = &replies[start..fragment.result.reply_end];
        self.next += 1;
        self.reply_len = self.reply.len();
        true
    }

    /// Appends a part of the latest fragment's reply to `out`, or notes it in `shared`. A client that does not read must not keep a
    /// buffer alive of which it has only a small part.
    #[inline]
    fn pass_on(&self, part: &[u8], out: &mut Vec<u8>, shared: &mut Vec<(usize, Bytes)>) {
        let long = &self.batch.long_replies;
        if part.len() >= SHARED_PART_MIN && !long.is_empty() && self.reply_len * SHARED_RATIO_MAX >= long.len() && part[0] != b'-'
        {
            shared.push((out.len(), long.slice_ref(part)));
        } else {
            out.extend_from_slice(part);
        }
    }
}

/// The state of merging a group's results.
struct Merger<'a> {
    scatter: &'a Scatter,
    readers: Vec<Reader<'a>>,
    /// The readers that have a fragment of the current step.
    involved: Vec<usize>,
    parts: Vec<ShardReply<'a>>,
    /// The parts that the current transaction's reply shares, with their positions in the replies of the group.
    shared: Vec<(usize, Bytes)>,
}

impl<'a> Merger<'a> {
    fn begin_step(&mut self, step: usize) {
        self.involved.clear();
        for &batch in &self.scatter.order[self.scatter.steps[step].order.clone()] {
            if self.readers[usize::from(batch)].advance_to(step) {
                self.involved.push(usize::from(batch));
            }
        }
    }

    fn fragments(&self) -> impl Iterator<Item = &Reader<'a>> {
        self.involved.iter().map(|&batch| &self.readers[batch])
    }

    /// The command of the current step as the client sent it.
    fn whole_args(&self, step: &ScatteredCommand) -> ArgsBuf {
        let first = self.readers[self.involved[0]].args();
        let (Target::Several, Some(per_key)) = (step.target, step.command.spec.fragments) else { return first.to_buf() };
        let mut whole = first.slice(0, 1).to_buf();
        let mut next = vec![1; self.readers.len()];
        for batch in self.scatter.order[step.order.clone()].iter().map(|&batch| usize::from(batch)) {
            self.readers[batch].args().slice(next[batch], next[batch] + per_key.step).iter().for_each(|arg| whole.push(arg));
            next[batch] += per_key.step;
        }
        whole
    }

    fn write_reply(&mut self, step: &ScatteredCommand, view: &CoreView, store: &mut Store, reply: &mut Reply<'_>) {
        let merge = step.command.spec.fragments.map(|per_key| per_key.merge);
        if let [only] = self.involved[..]
            && step.target != Target::AllShards
        {
            return self.readers[only].pass_on(self.readers[only].reply, reply.out, &mut self.shared);
        }
        if merge == Some(Merge::ByKey) {
            if let Some(failed) = self.fragments().find(|reader| reader.reply.starts_with(b"-")) {
                return reply.encoded(failed.reply);
            }
            self.involved.iter().for_each(|&batch| self.readers[batch].reply = merge::first_line(self.readers[batch].reply).1);
            reply.array(step.order.len());
            let batches = self.scatter.order[step.order.clone()].iter();
            return batches.for_each(|&batch| {
                let reader = &mut self.readers[usize::from(batch)];
                let element = merge::take_element(&mut reader.reply);
                reader.pass_on(element, reply.out, &mut self.shared);
            });
        }
        self.parts.clear();
        let part = |reader: &Reader<'a>| ShardReply { reply: reader.reply, keys: reader.fragment().result.keys };
        self.parts.extend(self.involved.iter().map(|&batch| part(&self.readers[batch])));
        match merge {
            Some(merge) => merge::join(merge, &self.parts, reply),
            None => {
                merge::of_all_shards(step.command, self.readers[0].args(), &self.parts, (view.hasher(), &mut store.random), reply)
            }
        }
    }
}

impl Groups {
    /// Sends the batches of a group to their shards.
    pub(super) fn post(&mut self, view: &CoreView, mesh: &mut Mesh, mut scatter: Box<Scatter>) {
        let id = self.scattered.reserve(view.id());
        let rank = Rank { txn: mesh.number_txns(scatter.len()), ..Rank::default() };
        let followed_write = (!scatter.is_barrier() && view.hasher().shards() > 1).then_some(scatter.writes);
        mesh.need_place(PlaceNeed::of(followed_write));
        scatter.terms = Terms {
            id,
            rank,
            followed_write,
            now: wall_ms(),
            replica_read_only: view.config().replica_read_only,
            ..scatter.terms
        };
        #[cfg(test)]
        scatter.trace(view.hasher());
        scatter.due = scatter.batches.len();
        mesh.expect_answers(scatter.due);
        for (shard, batch) in &mut scatter.batches {
            let mut batch = batch.take().expect("the group is posted once");
            batch.terms = scatter.terms;
            mesh.request(*shard, MeshRequest::Fragments(batch));
        }
        self.scattered.put(id, scatter);
    }

    /// Takes back the batch of shard `from`.
    pub(crate) fn fragments_returned(&mut self, host: &mut Host, txns: &mut Transactions, from: ShardId, batch: Box<Fragments>) {
        host.mesh.count_answer();
        let id = batch.terms.id;
        let scatter = self.scattered.get(id).expect("a group lives until all have answered");
        host.slice.command.note(batch.nanos, batch.len());
        scatter.batches[usize::from(scatter.positions[from] - 1)].1 = Some(batch);
        scatter.due -= 1;
        if scatter.due == 0 {
            self.end(host, txns, id);
        }
    }

    fn end(&mut self, host: &mut Host, txns: &mut Transactions, id: PendingId) {
        let Some(mut scatter) = self.scattered.remove(id) else { return };
        #[cfg(test)]
        crate::core::trace::tell(crate::core::trace::Event::SplitEnds { txn_id: id.number(), is_void: scatter.is_withdrawn() });
        if let Some(origin) = scatter.only_reply {
            return self.end_unread(host, scatter, origin);
        }
        if scatter.is_withdrawn() {
            txns.begin_group(&host.core.view, &host.core.connections, &mut host.mesh, scatter.to_group());
        } else {
            host.mesh.settle(scatter.weight);
            let mut replies = std::mem::take(&mut scatter.replies);
            merge_replies(&mut host.core, &scatter, &mut replies);
            host.take_replies(host.core.view.id(), &mut replies);
            scatter.replies = replies;
        }
        scatter.batches.iter_mut().filter_map(|(_, batch)| batch.take()).for_each(|batch| self.spare_batches.give_back(batch));
        self.spare_scatters.give_back(scatter);
    }

    fn end_unread(&mut self, host: &mut Host, scatter: Box<Scatter>, origin: Origin) {
        host.mesh.settle(scatter.weight);
        let mut replies = Replies::default();
        replies.end(origin, None);
        host.take_replies(host.core.view.id(), &mut replies);
        // Only the statistics need the results.
        host.mesh.delegate(&mut self.turn, move |core, _| merge_replies(core, &scatter, &mut Replies::default()));
    }
}

/// Writes the replies of a group, and counts its commands.
fn merge_replies(core: &mut Core, scatter: &Scatter, replies: &mut Replies) {
    let reader = |batch| Reader { batch, next: 0, reply: &[], reply_len: 0 };
    let readers = scatter.returned().map(reader).collect();
    let mut merger = Merger { scatter, readers, involved: Vec::new(), parts: Vec::new(), shared: Vec::new() };
    for txn in &scatter.txns {
        let start = replies.bytes.len();
        let mut news = ReplyExtras::default();
        let mut refusal = None;
        let mut abort = None;
        let mut nanos = 0;
        if txn.is_exec {
            Reply::new(&mut replies.bytes, false).array(txn.steps.len());
        }
        for at in txn.steps.clone() {
            let step = &scatter.steps[at];
            merger.begin_step(at);
            let refused = merger.fragments().find(|reader| reader.fragment().result.is_refused);
            refusal = refusal.or(refused.and_then(|reader| reader.batch.refusal.as_ref()));
            abort = abort.or(merger.fragments().find(|reader| reader.fragment().result.is_aborted).map(|reader| reader.reply));
            news.overflowed |= merger.fragments().any(|reader| reader.fragment().result.overflowed);
            let begins = replies.bytes.len();
            let shared = merger.shared.len();
            if refusal.is_some() || abort.is_some() {
                continue;
            }
            if !news.overflowed {
                merger.write_reply(step, &core.view, &mut core.store, &mut Reply::new(&mut replies.bytes, txn.session.resp3));
            }
            if !core.view.is_loading() {
                let shared_bytes = merger.shared[shared..].iter().map(|(_, part)| part.len()).sum();
                nanos += count_step(core, &merger, step, txn, &replies.bytes[begins..], shared_bytes);
            }
        }
        if txn.is_exec && !txn.session.is_loader {
            core.counters.transaction_took(core.view.node().registry.index_of_exec(), nanos);
        }
        news.shared = merger.shared.drain(..).map(|(at, part)| (at - start, part)).collect();
        if refusal.is_some() || abort.is_some() {
            replies.bytes.truncate(start);
            news.shared.clear();
            match refusal {
                Some(error) if txn.is_exec => Reply::new(&mut replies.bytes, false).error(&gate::exec_abort(error)),
                Some(error) => Reply::new(&mut replies.bytes, false).error(error),
                None => replies.bytes.extend_from_slice(abort.unwrap_or_default()),
            }
            core.counters.commands[scatter.steps[txn.steps.start].command.index].rejected += u64::from(!txn.is_exec);
            core.counters.replied(&replies.bytes[start..]);
        }
        replies.end(txn.origin, (news.overflowed || !news.shared.is_empty()).then(|| Box::new(news)));
    }
}

/// Returns the nanoseconds of the command.
#[inline]
fn count_step<'a>(
    core: &mut Core,
    merger: &Merger<'a>,
    step: &ScatteredCommand,
    txn: &ScatteredTxn,
    reply: &[u8],
    shared_bytes: usize,
) -> u64 {
    let reply_bytes = reply.len() + shared_bytes;
    let nanos = merger.fragments().map(|reader| reader.fragment().result.nanos).sum();
    core.counters.called(step.command.index, nanos, Ending::of_reply(reply));
    core.counters.replied(reply);
    if core.profiler.is_notable(nanos, reply_bytes.max(merger.fragments().map(|reader| reader.args().extent()).sum())) {
        let args = merger.whole_args(step);
        let bytes_out = if txn.session.is_loader { 0 } else { reply_bytes as u64 };
        let used = SlotUse { nanos, bytes_in: request_bytes(args.args()), bytes_out };
        core.profiler.count_use(&core.view, step.command, args.args(), None, &used);
        let caller = Caller::placed(txn.origin, txn.session);
        core.log_slow(step.command, args.args(), &used, caller.is_alive(&core.connections).then_some(caller.index));
    }
    nanos
}

impl Scatter {
    fn returned(&self) -> impl Iterator<Item = &Fragments> {
        self.batches.iter().filter_map(|(_, batch)| batch.as_deref())
    }

    fn is_withdrawn(&self) -> bool {
        self.returned().any(|batch| batch.is_withdrawn)
    }

    /// Turns a group of commands on whole databases into one that locks all shards, and so can be retried.
    fn to_group(&self) -> Box<Group> {
        let mut group = Group::new(GroupKind::AllShards);
        let commands = self.returned().next().into_iter().flat_map(Fragments::commands);
        for (txn, (command, args)) in self.txns.iter().zip(commands) {
            group.push(Body::of_command(Caller::placed(txn.origin, txn.session), command, args.to_buf(), None), 0);
        }
        group.weight = self.weight;
        group
    }

    #[cfg(test)]
    fn trace(&self, hasher: &KeyHasher) {
        use crate::core::trace::{Event as Trace, tell};
        let reader = |batch| Reader { batch, next: 0, reply: &[], reply_len: 0 };
        let readers = self.returned().map(reader).collect();
        let mut merger = Merger { scatter: self, readers, involved: Vec::new(), parts: Vec::new(), shared: Vec::new() };
        for txn in &self.txns {
            let whole = |at: usize| {
                merger.begin_step(at);
                merger.whole_args(&self.steps[at])
            };
            let txn_id = self.terms.id.number();
            let first_step = txn.steps.start as u32;
            let commands = txn.steps.clone().map(whole).collect();
            if !txn.session.is_loader {
                tell(Trace::Split { txn_id, first_step, session: txn.session, commands, hasher });
            }
        }
    }
}
