//! The coordinator's side of pieces: divides a group's commands among their shards, and puts the results together.
//!
//! A command on one shard is one piece. A command with [`Spec::pieces`](kvshard::Spec::pieces) becomes the same command with each
//! shard's own keys. A command on whole databases goes to every shard.

use super::commit::{Answered, Ending as Commit};
use super::effects::BlockLog;
use super::group::{Member, Members};
use super::merge::{self, Part};
use super::operations::{Caller, Operation};
use super::pieces::{Done, Piece, Pieces, Terms};
use super::{Release, Returned};
use crate::core::connection::GroupKind;
use crate::core::counters::Ending;
use crate::core::registry::Registered;
use crate::core::session::Session;
use crate::core::slot_use::{SlotUse, request_bytes};
use crate::dispatch::Engine;
use crate::dispatch::mesh::batch::{News, Origin, Pool, Replies, Reusable};
use crate::dispatch::mesh::message::{OperationId, Request};
use crate::dispatch::request::gate;
use crate::dispatch::request::keys::{self, KeyHint, Target};
use crate::observe::clock::wall_ms;
use bytes::Bytes;
use kvshard::command::{ArgsBuf, KeyUse, Merge};
use kvshard::effects::Effect;
use kvshard::keyspace::{Key, KeyHasher};
use kvshard::{Args, Effects, Flags, Reply, ShardId};
use std::ops::Range;

/// A part of a reply is shared if it has so many bytes, and its piece's reply is not smaller than the whole buffer by more than
/// this factor.
const SHARED_PART_MIN: usize = if cfg!(test) { 7 } else { 16 << 10 };
const SHARED_RATIO_MAX: usize = 16;
/// More prefetched keys would push each other out of the cache.
const PREFETCHED_MAX: usize = 512;

/// A group of transactions in pieces, from its first command until all shards have answered.
#[derive(Default)]
pub struct Split {
    terms: Terms,
    members: Vec<SplitMember>,
    steps: Vec<Step>,
    /// For each step, the share of each of its keys; for a step that is not divided by keys, its shares.
    order: Vec<u16>,
    /// The shards with their shares. `None` while the share is away.
    shares: Vec<(ShardId, Option<Box<Pieces>>)>,
    /// By shard: its position in `shares` plus one; 0: it has no share.
    positions: Vec<u16>,
    /// Shares that have not come back.
    due: usize,
    /// See [`Mesh::reserve`](crate::dispatch::mesh::Mesh::reserve).
    pub weight: usize,
    replies: Replies,
    uses: Vec<KeyUse>,
}

struct SplitMember {
    origin: Origin,
    session: Session,
    is_exec: bool,
    steps: Range<usize>,
}

/// One command.
struct Step {
    command: &'static Registered,
    target: Target,
    /// Its entries in [`Split::order`].
    order: Range<usize>,
}

/// A command to be divided, with its only key if that is known.
pub type Command<'a> = (&'static Registered, Args<'a>, Option<KeyHint>);

impl Split {
    pub fn len(&self) -> usize {
        self.members.len()
    }

    pub fn is_survey(&self) -> bool {
        self.terms.is_barrier
    }

    /// Adds a transaction. `writes`: one of its commands does.
    pub fn add<'a>(
        &mut self,
        (origin, session): (Origin, Session),
        (is_exec, writes): (bool, bool),
        commands: impl Iterator<Item = Command<'a>>,
        (hasher, pool): (&KeyHasher, &mut Pool<Pieces>),
    ) {
        self.positions.resize(usize::from(hasher.shards()), 0);
        let (member, first_step, first_entry) = (self.members.len() as u32, self.steps.len(), self.order.len());
        for (command, args, key) in commands {
            let key = key.or_else(|| keys::only_key(command, args, hasher));
            let (step, first) = (self.steps.len() as u32, self.order.len());
            let piece = |span| Piece { command, session, key, keys: (0, 0), span, member, step, writes, done: Done::default() };
            let target = match (key, command.spec.pieces) {
                (Some(key), _) => Target::One(hasher.shard_of(key.slot)),
                (None, Some(per_key)) if per_key.fits(args) => Target::Several,
                (None, _) => keys::target(command, args, hasher, origin.core, &mut self.uses),
            };
            match (target, command.spec.pieces) {
                (Target::Several, Some(per_key)) => {
                    for at in (1..args.len()).step_by(per_key.step) {
                        let Key { slot, place, .. } = hasher.key(args.at(at));
                        let share = self.share_for(hasher.shard_of(slot), pool);
                        if share.list.last().is_none_or(|last| last.step != step) {
                            let (span, hashed) = (share.args.push(args.slice(0, 1)), share.keys.len() as u16);
                            share.push(Piece { keys: (hashed, hashed), ..piece(span) });
                        }
                        let Piece { span, keys, .. } = share.list.last_mut().expect("just looked at");
                        if share.keys.len() < PREFETCHED_MAX {
                            share.keys.push(Key { bytes: &[], slot, place });
                            keys.1 += 1;
                        }
                        args.slice(at, at + per_key.step).iter().for_each(|arg| share.args.extend(span, arg));
                    }
                }
                (Target::One(_) | Target::AllShards, _) => {
                    self.terms.is_barrier |= target == Target::AllShards;
                    let shards =
                        if let Target::One(shard) = target { shard.index()..shard.index() + 1 } else { 0..self.positions.len() };
                    for shard in shards.map(ShardId::at) {
                        let share = self.share_for(shard, pool);
                        let span = share.args.push(args);
                        share.push(piece(span));
                    }
                }
                (Target::Several | Target::Node, _) => unreachable!("routed here because it falls into pieces"),
            }
            self.steps.push(Step { command, target, order: first..self.order.len() });
        }
        let shares = &self.order[first_entry..];
        self.terms.is_atomic_write |= writes && shares.iter().any(|share| *share != shares[0]);
        self.members.push(SplitMember { origin, session, is_exec, steps: first_step..self.steps.len() });
    }

    /// The share of a shard, which is noted in `order`.
    #[inline]
    fn share_for(&mut self, shard: ShardId, pool: &mut Pool<Pieces>) -> &mut Pieces {
        if self.positions[shard] == 0 {
            self.shares.push((shard, Some(pool.take())));
            self.positions[shard] = self.shares.len() as u16;
        }
        let position = self.positions[shard] - 1;
        self.order.push(position);
        self.shares[usize::from(position)].1.as_mut().expect("the group is open")
    }
}

impl Reusable for Split {
    fn capacity(&self) -> usize {
        let plan = self.members.capacity() * size_of::<SplitMember>() + self.steps.capacity() * size_of::<Step>();
        size_of::<Split>() + plan + self.order.capacity() * size_of::<u16>() + self.replies.bytes.capacity()
    }

    fn clear(&mut self) {
        self.shares.drain(..).for_each(|(shard, _)| self.positions[shard] = 0);
        self.members.clear();
        self.steps.clear();
        self.order.clear();
        self.replies.clear();
        (self.terms, self.weight) = (Terms::default(), 0);
    }
}

/// Walks through the results of one share, in the order of the steps.
struct Reader<'a, E> {
    share: &'a Pieces,
    /// The next piece.
    next: usize,
    /// What is left of the reply of the latest piece.
    reply: &'a [u8],
    /// The length of all of that reply.
    reply_len: usize,
    effects: Option<E>,
}

impl<'a, E> Reader<'a, E> {
    fn piece(&self) -> &'a Piece {
        &self.share.list[self.next - 1]
    }

    fn args(&self) -> Args<'a> {
        self.share.args.args(self.piece().span)
    }

    /// Moves on to the piece of `step`. False: it is there already.
    #[inline]
    fn advance_to(&mut self, step: usize) -> bool {
        let Some(piece) = self.share.list.get(self.next).filter(|piece| piece.step as usize == step) else { return false };
        let start = if self.next == 0 { 0 } else { self.piece().done.reply_end };
        let replies = if self.share.long_replies.is_empty() { &self.share.replies[..] } else { &self.share.long_replies };
        (self.reply, self.next) = (&replies[start..piece.done.reply_end], self.next + 1);
        self.reply_len = self.reply.len();
        true
    }

    /// Appends a part of the latest piece's reply to `out`, or notes it in `shared`. A client that does not read must not keep a
    /// buffer alive of which it has only a small part.
    #[inline]
    fn pass_on(&self, part: &[u8], out: &mut Vec<u8>, shared: &mut Vec<(usize, Bytes)>) {
        let long = &self.share.long_replies;
        if part.len() >= SHARED_PART_MIN && !long.is_empty() && self.reply_len * SHARED_RATIO_MAX >= long.len() && part[0] != b'-'
        {
            shared.push((out.len(), long.slice_ref(part)));
        } else {
            out.extend_from_slice(part);
        }
    }
}

/// The state of merging a group's results.
struct Merger<'a, E> {
    split: &'a Split,
    readers: Vec<Reader<'a, E>>,
    /// The readers that have a piece of the current step.
    involved: Vec<usize>,
    parts: Vec<Part<'a>>,
    /// The parts that the current transaction's reply shares, with their positions in the replies of the group.
    shared: Vec<(usize, Bytes)>,
    /// The effects in the order of the commands, if replicas need them.
    stream: Option<Effects>,
    /// Effects of blocked clients, which follow those of the current transaction.
    served: Vec<Effect<'a>>,
}

impl<'a, E: Iterator<Item = Effect<'a>>> Merger<'a, E> {
    fn begin_step(&mut self, step: usize) {
        self.involved.clear();
        for &share in &self.split.order[self.split.steps[step].order.clone()] {
            if self.readers[usize::from(share)].advance_to(step) {
                self.involved.push(usize::from(share));
            }
        }
    }

    fn pieces(&self) -> impl Iterator<Item = &Reader<'a, E>> {
        self.involved.iter().map(|&share| &self.readers[share])
    }

    /// The command of the current step as the client sent it.
    fn whole_args(&self, step: &Step) -> ArgsBuf {
        let first = self.readers[self.involved[0]].args();
        let (Target::Several, Some(per_key)) = (step.target, step.command.spec.pieces) else { return first.to_buf() };
        let (mut whole, mut next) = (first.slice(0, 1).to_buf(), vec![1; self.readers.len()]);
        for share in self.split.order[step.order.clone()].iter().map(|&share| usize::from(share)) {
            self.readers[share].args().slice(next[share], next[share] + per_key.step).iter().for_each(|arg| whole.push(arg));
            next[share] += per_key.step;
        }
        whole
    }

    fn write_reply(&mut self, step: &Step, scratch: &mut kvshard::Shard, reply: &mut Reply<'_>) {
        let merge = step.command.spec.pieces.map(|per_key| per_key.merge);
        if let [only] = self.involved[..]
            && step.target != Target::AllShards
        {
            return self.readers[only].pass_on(self.readers[only].reply, reply.out, &mut self.shared);
        }
        if merge == Some(Merge::ByKey) {
            self.involved.iter().for_each(|&share| self.readers[share].reply = merge::first_line(self.readers[share].reply).1);
            reply.array(step.order.len());
            let shares = self.split.order[step.order.clone()].iter();
            return shares.for_each(|&share| {
                let reader = &mut self.readers[usize::from(share)];
                let element = merge::take_element(&mut reader.reply);
                reader.pass_on(element, reply.out, &mut self.shared);
            });
        }
        self.parts.clear();
        let part = |reader: &Reader<'a, E>| Part { reply: reader.reply, keys: reader.piece().done.keys };
        self.parts.extend(self.involved.iter().map(|&share| part(&self.readers[share])));
        match merge {
            Some(merge) => merge::join(merge, &self.parts, reply),
            None => merge::of_all_shards(step.command, self.readers[0].args(), &self.parts, scratch, reply),
        }
    }

    /// Adds the effects of the current step to the stream. If they are only the pieces themselves, replicas get the whole command.
    fn write_effects(&mut self, step: &Step) {
        let Some(mut stream) = self.stream.take() else { return };
        let before = stream.len();
        let mut is_verbatim = self.involved.len() > 1;
        for &share in &self.involved {
            let reader = &mut self.readers[share];
            let done = reader.piece().done;
            let Some(effects) = &mut reader.effects else { continue };
            for effect in effects.by_ref().take(done.effects as usize) {
                is_verbatim &= effect.spec.is_some_and(|spec| std::ptr::eq(spec, step.command.spec));
                stream.push_effect(effect);
            }
            self.served.extend(effects.by_ref().take(done.served_effects as usize));
        }
        if is_verbatim && stream.len() > before {
            stream.truncate(before);
            let db = self.readers[self.involved[0]].piece().session.db as usize;
            stream.push(db, Some(step.command.spec), self.whole_args(step).args().iter());
        }
        self.stream = Some(stream);
    }
}

impl Engine {
    /// Sends the shares of a group to their shards.
    pub(super) fn post_split(&mut self, mut split: Box<Split>) {
        let operation = self.operations.next_id(self.core.id);
        split.terms = Terms { operation, now: wall_ms(), replica_read_only: self.core.config.replica_read_only, ..split.terms };
        #[cfg(test)]
        split.tell_witness(&self.core.scratch.hasher);
        split.due = split.shares.len();
        self.hops_outstanding += split.due;
        for (shard, share) in &mut split.shares {
            let mut share = share.take().expect("the group is posted once");
            share.terms = split.terms;
            self.mesh.request(*shard, Request::Pieces(share));
        }
        self.operations.add(self.core.id, Operation::Split(split));
    }

    /// Takes back the share of shard `from`.
    pub fn pieces_returned(&mut self, from: ShardId, share: Box<Pieces>) {
        self.hops_outstanding -= 1;
        let id = share.terms.operation;
        let Some(Operation::Split(split)) = self.operations.get(id) else {
            unreachable!("a group lives until all have answered")
        };
        self.slice.command.note(share.nanos, share.len());
        split.shares[usize::from(split.positions[from] - 1)].1 = Some(share);
        split.due -= 1;
        if split.due == 0 {
            self.end_split(id);
        }
    }

    fn end_split(&mut self, id: OperationId) {
        let Some(Operation::Split(mut split)) = self.operations.remove(id) else { return };
        #[cfg(test)]
        crate::core::witness::tell(crate::core::witness::Event::SplitEnds {
            operation: id.number(),
            is_void: split.is_withdrawn(),
        });
        if split.is_withdrawn() {
            self.begin_group(split.to_members());
        } else {
            self.mesh.settle(split.weight);
            let mut replies = std::mem::take(&mut split.replies);
            let is_held = split.returned().any(|share| share.held.is_some());
            let stream = self.merge_split(&split, is_held && self.core.is_feeding(), &mut replies);
            if is_held {
                self.commit_split(&mut split, stream, replies);
            } else {
                self.take_replies(self.core.id, &mut replies);
                split.replies = replies;
            }
        }
        split.shares.iter_mut().filter_map(|(_, share)| share.take()).for_each(|share| self.groups.spare_shares.give_back(share));
        self.groups.spare_splits.give_back(split);
    }

    /// Writes the replies of a group, and counts its commands. Returns its effects for replicas, if it `feeds` them.
    fn merge_split(&mut self, split: &Split, feeds: bool, replies: &mut Replies) -> Option<Effects> {
        let reader = |share| Reader { share, next: 0, reply: &[], reply_len: 0, effects: Pieces::held_effects(share) };
        let (readers, stream) = (split.returned().map(reader).collect(), feeds.then(Effects::default));
        let mut merger =
            Merger { split, readers, involved: Vec::new(), parts: Vec::new(), shared: Vec::new(), stream, served: Vec::new() };
        for member in &split.members {
            let (start, mut news, mut refusal, mut redirect) = (replies.bytes.len(), News::default(), None, None);
            if member.is_exec {
                Reply::new(&mut replies.bytes, false).array(member.steps.len());
            }
            merger.stream.iter_mut().for_each(Effects::begin);
            for at in member.steps.clone() {
                let step = &split.steps[at];
                merger.begin_step(at);
                merger.write_effects(step);
                let refused = merger.pieces().find(|reader| reader.piece().done.is_refused);
                refusal = refusal.or(refused.and_then(|reader| reader.share.refusal.as_ref()));
                redirect =
                    redirect.or(merger.pieces().find(|reader| reader.piece().done.is_redirected).map(|reader| reader.reply));
                news.overflowed |= merger.pieces().any(|reader| reader.piece().done.overflowed);
                let (begins, shared) = (replies.bytes.len(), merger.shared.len());
                if refusal.is_some() || redirect.is_some() {
                    continue;
                }
                if !news.overflowed {
                    merger.write_reply(step, &mut self.core.scratch, &mut Reply::new(&mut replies.bytes, member.session.resp3));
                }
                if !self.core.is_loading() {
                    let shared_bytes = merger.shared[shared..].iter().map(|(_, part)| part.len()).sum();
                    self.count_step(&merger, step, member, &replies.bytes[begins..], shared_bytes);
                }
            }
            if let Some(stream) = &mut merger.stream {
                stream.end();
                merger.served.drain(..).for_each(|effect| stream.push_effect(effect));
            }
            news.shared = merger.shared.drain(..).map(|(at, part)| (at - start, part)).collect();
            if refusal.is_some() || redirect.is_some() {
                replies.bytes.truncate(start);
                news.shared.clear();
                match refusal {
                    Some(error) if member.is_exec => Reply::new(&mut replies.bytes, false).error(&gate::exec_abort(error)),
                    Some(error) => Reply::new(&mut replies.bytes, false).error(error),
                    None => replies.bytes.extend_from_slice(redirect.unwrap_or_default()),
                }
                self.core.counters.commands[split.steps[member.steps.start].command.index].rejected += u64::from(!member.is_exec);
                self.core.counters.error_reply(&replies.bytes[start..]);
            }
            replies.end(member.origin, (news.overflowed || !news.shared.is_empty()).then(|| Box::new(news)));
        }
        merger.stream
    }

    #[inline]
    fn count_step<'a, E: Iterator<Item = Effect<'a>>>(
        &mut self,
        merger: &Merger<'a, E>,
        step: &Step,
        member: &SplitMember,
        reply: &[u8],
        shared_bytes: usize,
    ) {
        let reply_bytes = reply.len() + shared_bytes;
        let nanos = merger.pieces().map(|reader| reader.piece().done.nanos).sum();
        self.core.counters.called(step.command.index, nanos, Ending::of_reply(reply));
        self.core.counters.replied(reply);
        if self.core.is_notable(nanos, reply_bytes.max(merger.pieces().map(|reader| reader.args().extent()).sum())) {
            let args = merger.whole_args(step);
            let bytes_out = if member.session.is_loader { 0 } else { reply_bytes as u64 };
            let used = SlotUse { nanos, bytes_in: request_bytes(args.args()), bytes_out };
            self.count_use(step.command, args.args(), None, &used);
            let caller = Caller::member(member.origin, member.session);
            self.log_slow(step.command, args.args(), &used, self.is_alive(caller).then_some(caller.index));
        }
    }

    /// Ends a group whose shards have kept their keys locked.
    fn commit_split(&mut self, split: &mut Split, stream: Option<Effects>, replies: Replies) {
        let mut log = BlockLog::with_whole(stream);
        let mut ending = Commit { answered: Answered { replies, ..Answered::default() }, ..Commit::default() };
        for (shard, held) in split.shares.iter_mut().filter_map(|(shard, share)| Some((*shard, share.as_mut()?.held.take()?))) {
            log.add_part(shard, held.log_bytes, held.effects);
            ending.events.extend(held.events);
            ending.answered.served.extend(held.served);
            ending.releases.push((shard, Release::new(held.ticket, Returned::Nothing)));
        }
        self.commit(Commit { log: Some(log), undurable: self.undurable_operation(), ..ending });
    }
}

impl Pieces {
    fn held_effects(&self) -> Option<impl Iterator<Item = Effect<'_>>> {
        self.held.as_ref().map(|held| held.effects.iter())
    }
}

impl Split {
    fn returned(&self) -> impl Iterator<Item = &Pieces> {
        self.shares.iter().filter_map(|(_, share)| share.as_deref())
    }

    fn is_withdrawn(&self) -> bool {
        self.returned().any(|share| share.is_withdrawn)
    }

    /// Turns a group of commands on whole databases into one that borrows all shards, and so can be retried.
    fn to_members(&self) -> Box<Members> {
        let mut members = Members::new(GroupKind::AllShards);
        let commands = self.returned().next().into_iter().flat_map(Pieces::commands);
        for (member, (command, args)) in self.members.iter().zip(commands) {
            let caller = Caller::member(member.origin, member.session);
            members.push(Member {
                caller,
                commands: vec![(command, args.to_buf())],
                is_exec: false,
                script: None,
                flushes: false,
            });
        }
        members.weight = self.weight;
        members
    }

    #[cfg(test)]
    fn tell_witness(&self, hasher: &KeyHasher) {
        use crate::core::witness::{Event, tell};
        let reader = |share| Reader { share, next: 0, reply: &[], reply_len: 0, effects: Pieces::held_effects(share) };
        let readers = self.returned().map(reader).collect();
        let mut merger = Merger {
            split: self,
            readers,
            involved: Vec::new(),
            parts: Vec::new(),
            shared: Vec::new(),
            stream: None,
            served: Vec::new(),
        };
        for member in &self.members {
            let whole = |at: usize| {
                merger.begin_step(at);
                merger.whole_args(&self.steps[at])
            };
            let (operation, first_step, commands) =
                (self.terms.operation.number(), member.steps.start as u32, member.steps.clone().map(whole).collect());
            if !member.session.is_loader {
                tell(Event::Split { operation, first_step, session: member.session, commands, hasher });
            }
        }
    }
}

/// Whether any of the commands writes.
pub fn writes(mut commands: impl Iterator<Item = &'static Registered>) -> bool {
    commands.any(|command| command.flags().has(Flags::WRITE))
}
