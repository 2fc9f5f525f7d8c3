//! One shard's share of a group of transactions that fall into independent pieces, and how the shard runs it: in place, in one go.
//!
//! A piece cannot make another one fail, so no shard waits for another, and one message each way is all that is needed. Only if a
//! transaction writes to several shards while effects are recorded, the shard keeps the keys locked and returns its effects
//! instead of logging them: the transaction has to reach the log and the replicas whole, and before any later change of its keys.

use super::locks::{Locks, Ticket, Wanted};
use super::merge;
use super::participant::Work;
use crate::commands::persistence::LOADING;
use crate::core::registry::{Plan, Registered};
use crate::core::session::Session;
use crate::dispatch::Engine;
use crate::dispatch::mesh::batch::{Arena, Reusable, Span};
use crate::dispatch::mesh::message::{Answer, OperationId};
use crate::dispatch::request::execute::{Counted, Execution};
use crate::dispatch::request::keys::KeyHint;
use crate::observe::memory::{Uncounted, allocated};
use bytes::Bytes;
use kvshard::command::key_uses;
use kvshard::keyspace::Key;
use kvshard::keyspace::serve::IsLocked;
use kvshard::settings::Replica;
use kvshard::shard::{Event, READ_ONLY};
use kvshard::{Args, Effects, Error, Flags, Reply, Request, ShardId};

/// Short in tests, so that the simulated node has such replies.
const SHARED_REPLIES_MIN: usize = if cfg!(test) { 24 } else { 128 << 10 };

/// The share of one shard. It travels there with the commands, and back with the results.
#[derive(Default)]
pub struct Pieces {
    pub terms: Terms,
    pub args: Arena,
    pub list: Vec<Piece>,
    /// The hashes of the keys of the pieces that can have several, without names. The shard prefetches them all at once.
    pub keys: Vec<Key<'static>>,
    pub replies: Vec<u8>,
    /// Takes the place of `replies` if these are very long, so that the clients' output can share them.
    pub long_replies: Bytes,
    /// Why the pieces with [`Done::is_refused`] did not run.
    pub refusal: Option<Error>,
    /// The share is a barrier that has given up; nothing has run.
    pub is_withdrawn: bool,
    /// How long the pieces have taken together.
    pub nanos: u64,
    /// Set if the shard keeps the keys locked until a [`Release`](super::Release).
    pub held: Option<Held>,
    memory: Uncounted,
}

/// What holds for all shares of a group.
#[derive(Clone, Copy)]
pub struct Terms {
    pub operation: OperationId,
    /// The time by which all pieces go, milliseconds since 1970.
    pub now: i64,
    /// A transaction of the group writes, and has pieces on several shards.
    pub is_atomic_write: bool,
    /// The pieces read whole databases.
    pub is_barrier: bool,
    /// The coordinator's `replica-read-only`. Cores adopt a new value at different moments, and all shards must decide alike.
    pub replica_read_only: bool,
}

impl Default for Terms {
    fn default() -> Terms {
        Terms {
            operation: OperationId::nobody(ShardId::FIRST),
            now: 0,
            is_atomic_write: false,
            is_barrier: false,
            replica_read_only: true,
        }
    }
}

/// A command, or its part for this shard.
pub struct Piece {
    pub command: &'static Registered,
    pub session: Session,
    pub key: Option<KeyHint>,
    /// Its part of [`Pieces::keys`], which may lack the last of its keys.
    pub keys: (u16, u16),
    pub span: Span,
    /// The transaction within the group, and the command within all commands of the group.
    pub member: u32,
    pub step: u32,
    /// The transaction has a command that writes, here or elsewhere.
    pub writes: bool,
    pub done: Done,
}

/// The result of a piece.
#[derive(Clone, Copy, Default)]
pub struct Done {
    /// End of the reply in [`Pieces::replies`].
    pub reply_end: usize,
    /// How many of [`Held::effects`] are the piece's own, and how many follow from blocked clients that were served after it.
    pub effects: u32,
    pub served_effects: u32,
    pub nanos: u64,
    /// The number of keys in the database, before a piece that reads all of it.
    pub keys: usize,
    pub is_refused: bool,
    /// Another node has the slot of the piece's transaction. The reply of its first piece is the error that says so.
    pub is_redirected: bool,
    /// The reply exceeded the client's output limit.
    pub overflowed: bool,
}

/// What a share leaves to its coordinator while its keys are locked.
pub struct Held {
    pub ticket: Ticket,
    /// Length of the shard's log segment before the pieces, bytes.
    pub log_bytes: u64,
    /// One group.
    pub effects: Effects,
    pub events: Vec<Event>,
    /// Answers for the blocked clients that were served, each with the client's core.
    pub served: Vec<(ShardId, Answer)>,
}

impl Pieces {
    pub fn len(&self) -> usize {
        self.list.len()
    }

    pub fn commands(&self) -> impl Iterator<Item = (&'static Registered, Args<'_>)> {
        self.list.iter().map(|piece| (piece.command, self.args.args(piece.span)))
    }

    pub fn wanted<W>(&self, locks: &Locks<W>) -> Wanted {
        if self.terms.is_barrier {
            return Wanted::Shard;
        }
        let (mut ids, mut uses) = (Vec::with_capacity(self.len()), Vec::new());
        for (command, args) in self.commands() {
            if let Plan::OneKey(at) = command.plan {
                ids.extend(args.get(at).map(|key| locks.id(key)));
            } else if key_uses(command.spec, args, &mut uses).is_ok() {
                ids.extend(uses.iter().map(|used| locks.id(args.at(used.index))));
            }
            uses.clear();
        }
        Wanted::Keys(ids)
    }

    /// Whether the shard may refuse its share although other shards run theirs.
    pub fn may_fail(&self) -> bool {
        !self.terms.is_atomic_write && self.list.iter().all(|piece| !piece.session.is_loader)
    }

    #[inline]
    pub fn push(&mut self, piece: Piece) {
        self.memory.reserve(&mut self.list, 1);
        self.list.push(piece);
    }

    /// Calls `visit` with the database and the hash of each key that is hashed already.
    #[inline]
    fn each_key(&self, mut visit: impl FnMut(usize, &Key<'_>)) {
        for piece in &self.list {
            piece.key.iter().for_each(|key| visit(piece.session.db as usize, &key.without_name()));
            self.keys[piece.keys.0.into()..piece.keys.1.into()].iter().for_each(|key| visit(piece.session.db as usize, key));
        }
    }

    /// Keeps the share's memory from causing evictions. Call this after its replies have grown.
    #[inline]
    fn count_memory(&mut self) {
        self.memory.set(self.capacity() - self.args.capacity());
    }
}

impl Reusable for Pieces {
    #[inline]
    fn capacity(&self) -> usize {
        self.args.capacity() + allocated(&self.list) + allocated(&self.keys) + allocated(&self.replies) + self.long_replies.len()
    }

    fn clear(&mut self) {
        self.args.clear();
        self.list.clear();
        self.keys.clear();
        self.replies.clear();
        self.long_replies = Bytes::new();
        (self.refusal, self.is_withdrawn, self.held, self.nanos) = (None, false, None, 0);
        self.count_memory();
    }
}

impl Engine {
    /// Runs a share that has arrived, or queues it.
    pub fn receive_pieces(&mut self, pieces: Box<Pieces>) {
        let is_free = || match pieces.wanted(&self.locks) {
            Wanted::Keys(ids) => self.locks.are_free(ids.into_iter()),
            Wanted::Shard => false,
        };
        if !self.must_hold(&pieces) && !self.is_cutting() && (self.locks.is_quiet() || is_free()) {
            self.run_pieces(None, pieces);
        } else {
            self.queue_work(Work::Pieces(pieces));
        }
    }

    /// Recording is switched on and off while one core holds all shards, so all shards of a group agree on this.
    fn must_hold(&self, pieces: &Pieces) -> bool {
        pieces.terms.is_atomic_write && self.core.shard.as_ref().is_some_and(|shard| shard.effects.enabled)
    }

    /// Runs a share whose keys are free, or locked with `ticket`.
    pub(super) fn run_pieces(&mut self, ticket: Option<Ticket>, mut pieces: Box<Pieces>) {
        if self.special.memory_limited && pieces.list.iter().any(|piece| piece.command.flags().has(Flags::DENYOOM)) {
            // The coordinator has admitted the pieces, so they run whatever comes of this.
            let _room = self.make_room();
        }
        match ticket {
            Some(ticket) if self.must_hold(&pieces) => {
                self.core.seal();
                let (log_bytes, mut effects) = (self.core.log.bytes(), Effects::default());
                effects.begin();
                pieces.held = Some(Held { ticket, log_bytes, effects, events: Vec::new(), served: Vec::new() });
            }
            Some(ticket) => self.locks.release(ticket),
            None => {}
        }
        let shard = self.core.shard.as_deref().expect("an unclaimed shard is in place");
        let is_read_only = shard.settings.replica != Replica::No && pieces.terms.replica_read_only;
        pieces.refusal = self.core.is_loading().then_some(LOADING).or(is_read_only.then_some(READ_ONLY));
        pieces.each_key(|db, key| shard.dbs[db].prefetch(key));
        pieces.each_key(|db, key| shard.dbs[db].prefetch_entry(key));
        self.last_stamp = self.clock.nanos();
        let (began, mut first, mut client_began) = (self.last_stamp, 0, 0);
        while let Some(&Piece { member, session, .. }) = pieces.list.get(first) {
            let end = first + pieces.list[first..].iter().take_while(|piece| piece.member == member).count();
            if first > 0 && pieces.list[first - 1].session.client != session.client {
                client_began = pieces.replies.len();
            }
            self.run_member(&mut pieces, first..end, client_began);
            first = end;
        }
        pieces.nanos = self.last_stamp - began;
        pieces.held.iter_mut().for_each(|held| held.effects.end());
        self.core.counters.mesh.bytes += pieces.replies.len() as u64;
        if pieces.replies.len() >= SHARED_REPLIES_MIN {
            pieces.long_replies = std::mem::take(&mut pieces.replies).into();
        }
        pieces.count_memory();
        self.answer_coordinator(pieces.terms.operation, Answer::Pieces(pieces));
    }

    /// Runs the pieces of one transaction. `client_began`: where the replies to its client begin.
    fn run_member(&mut self, pieces: &mut Pieces, range: std::ops::Range<usize>, client_began: usize) {
        let Piece { session, writes, .. } = pieces.list[range.start];
        if pieces.refusal.is_some() && !session.is_loader && (writes || self.core.is_loading()) {
            let done = Done { reply_end: pieces.replies.len(), is_refused: true, ..Done::default() };
            return pieces.list[range].iter_mut().for_each(|piece| piece.done = done);
        }
        if self.core.slots().is_some() && self.redirect_member(pieces, range.clone()) {
            return;
        }
        let (last, is_grouped) = (range.end - 1, pieces.held.is_none() && range.len() > 1);
        self.core.shard.iter_mut().filter(|_| is_grouped).for_each(|shard| shard.effects.begin());
        range.for_each(|at| self.run_piece(pieces, at, client_began));
        let shard = self.core.shard.as_deref_mut().expect("an unclaimed shard is in place");
        if is_grouped {
            shard.effects.end();
        }
        let Some(held) = &mut pieces.held else {
            if writes && !session.is_loader && pieces.terms.operation.core == self.core.id {
                self.hold_later_reply(session.client);
            }
            return self.after_command();
        };
        if shard.waiters.has_ready() {
            let before = held.effects.len();
            self.serve_held(held);
            pieces.list[last].done.served_effects = (held.effects.len() - before) as u32;
        }
        held.events.extend(self.core.shard.iter_mut().flat_map(|shard| shard.take_events()));
    }

    /// In a cluster, answers a transaction whose slot has moved since it was admitted. False: it may run.
    fn redirect_member(&mut self, pieces: &mut Pieces, range: std::ops::Range<usize>) -> bool {
        let list = &pieces.list[range.clone()];
        if !list.iter().any(|piece| self.may_be_elsewhere(piece.command, piece.key)) {
            return false;
        }
        let commands = list.iter().map(|piece| (piece.command, pieces.args.args(piece.span)));
        let Some(error) = self.refusal_of_slot(list[0].session, commands) else { return false };
        Reply::new(&mut pieces.replies, false).error(&error);
        let done = Done { reply_end: pieces.replies.len(), is_redirected: true, ..Done::default() };
        pieces.list[range].iter_mut().for_each(|piece| piece.done = done);
        true
    }

    fn run_piece(&mut self, pieces: &mut Pieces, at: usize, client_began: usize) {
        let Pieces { terms, args, list, keys: hashed, replies, held, .. } = pieces;
        let Piece { command, session, key, keys: (from, to), span, writes, .. } = list[at];
        let prefetched = &hashed[from.into()..to.into()];
        let (core, args) = (&mut self.core, args.args(span));
        let shard = core.shard.as_deref_mut().expect("an unclaimed shard is in place");
        let keys = if terms.is_barrier { shard.dbs[session.db as usize].len() } else { 0 };
        let reply_max = match session.output_max(&core.config.client_output_buffer_limit) {
            usize::MAX => usize::MAX,
            most => most.saturating_sub(replies.len() - client_began),
        };
        let run = Execution { command, args, session, may_block: false, key, reply_max, counted: Counted::Elsewhere };
        let role = shard.settings.replica;
        if role == Replica::ReadOnly && writes && !session.is_loader {
            shard.settings.replica = Replica::Writable;
        }
        let outcome = match merge::is_needed(command, args, core.id, keys) {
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
        if !session.is_loader {
            use crate::core::witness::{Event, tell};
            tell(Event::Piece { operation: terms.operation.number(), step: list[at].step, shard: core.id, now: terms.now });
        }
        let nanos = self.lap();
        list[at].done =
            Done { reply_end: replies.len(), effects, nanos, keys, overflowed: outcome.overflowed, ..Done::default() };
        if outcome.has_changed() {
            self.changed(&outcome);
        }
    }

    /// Serves the clients that are blocked on the keys of a held share, as a part of its transaction.
    #[cold]
    fn serve_held(&mut self, held: &mut Held) {
        if !self.may_serve() {
            return;
        }
        self.core.now = crate::observe::clock::wall_ms();
        let (shard, mut served) = (self.core.shard.as_deref_mut().expect("its keys are locked"), Vec::new());
        let is_foreign: IsLocked<'_> = &|key| !self.locks.is_holder(held.ticket, key);
        let changes = shard.serve_ready(self.core.now, Some(is_foreign), &mut served);
        held.effects.append(&mut shard.effects);
        self.core.count_dirty(changes);
        let nanos = self.lap() / served.len().max(1) as u64;
        held.served.extend(served.into_iter().map(|one| self.answer_of(one, nanos)));
    }

    /// Returns a share of which nothing runs.
    pub(super) fn refuse_pieces(&mut self, mut pieces: Box<Pieces>, error: Error) {
        pieces.list.iter_mut().for_each(|piece| piece.done.is_refused = true);
        pieces.refusal = Some(error);
        self.send_answer(pieces.terms.operation.core, Answer::Pieces(pieces));
    }

    /// Returns a barrier that has waited for too long.
    pub(super) fn withdraw_pieces(&mut self, mut pieces: Box<Pieces>) {
        pieces.is_withdrawn = true;
        self.send_answer(pieces.terms.operation.core, Answer::Pieces(pieces));
    }
}
