//! One shard's batch of a [round](super::round). It travels to the shard with the work, and back with the results.
//!
//! An *op* is a whole command. A *fragment* is the shard's part of a transaction, or of a command on keys of several shards. A fragment
//! cannot make another one fail, so no shard waits for another. A transaction is whole in the log and in the stream because all its
//! fragments have one [place](crate::exchange::order).
//!
//! The origin core writes the work, and the shard the results. The two are in different buffers, so that a cache line changes cores once.

use super::buffers::{Arena, Reusable, Span, allocated, claim_ahead, read_ahead};
use super::pending::PendingId;
use super::replies::{Origin, Replies, ReplyExtras};
use crate::core::connection::Connection;
use crate::core::registry::{Plan, Registered};
use crate::core::session::Session;
use crate::core::store::Store;
use crate::dispatch::keys::{KeyHint, MAY_WRITE, prefetch};
use crate::dispatch::locks::{LockId, LockRequest, Locks};
use bytes::Bytes;
use kvheap::Account;
use kvreplication::merge::Rank;
use kvshard::command::key_uses;
use kvshard::keyspace::links::KnownLinks;
use kvshard::keyspace::{ClientId, Key};
use kvshard::{Args, Effects, Error, Shard, ShardId};
use std::ops::Range;

/// The number of keys that are prefetched together. More would push each other out of the TLB.
const PREFETCHED_KEYS: usize = 32;
/// Replies stay in their batch until the walk only while they average at most this many bytes for each op. Low in tests, so that
/// the simulated node takes both paths.
const WALKED_REPLY_BYTES_MAX: usize = if cfg!(test) { 24 } else { 2 << 10 };

#[derive(Default)]
pub(crate) struct Batch {
    pub terms: Terms,
    pub args: Arena,
    /// The shard's shares of the round's runs, in the order in which they are executed.
    pub shares: Vec<Share>,
    pub ops: Vec<Op>,
    pub fragments: Vec<Fragment>,
    /// The keys of the fragments that can have several keys, for prefetching. Each has its slot and hash, but not its name.
    pub keys: Vec<Key<'static>>,
    /// The watches of the batch's transactions, sorted by step.
    pub watches: Vec<Watch>,
    /// The original form of the writes that were divided among shards, for the log and the replicas; and for each its step and
    /// its [`Fragment::number`].
    pub undivided: Effects,
    pub undivided_steps: Vec<(u32, u32)>,
    /// The bytes that the batch counts against the sender's limit; see [`Mesh::is_full`](super::Mesh::is_full).
    pub weight: usize,
    /// The batch has a script, which needs the interpreter of the shard's own thread.
    pub has_scripts: bool,

    /// How many shares and ops have been run or queued, and how long that has taken, nanoseconds.
    pub done_shares: usize,
    pub done_ops: usize,
    pub nanos: u64,
    /// The length of all its replies so far, with their shared parts.
    pub reply_bytes: usize,
    /// The replies to the ops that did not have to wait. Their `items` are empty until the batch is itemized; before that, `ends`
    /// delimits them.
    pub replies: Replies,
    /// Where the reply to each op ends. Empty once the batch is [itemized](Batch::itemize).
    ends: Vec<u32>,
    is_itemized: bool,
    /// How many ops and fragments have been prefetched.
    prefetched_ops: usize,
    prefetched_fragments: usize,
    /// One result for each fragment that has been run or queued.
    pub results: Vec<FragmentResult>,
    pub fragment_replies: Vec<u8>,
    /// Replaces `fragment_replies` if these are very long, so that the clients' output can share them.
    pub long_replies: Bytes,
    /// Why the fragments that are [`FragmentEnd::Refused`] did not run.
    pub refusal: Option<Error>,
    /// Some fragments are [`FragmentEnd::Queued`].
    pub has_queued: bool,
    /// The batch reads whole databases, and has stopped waiting for the shard's locks. None of its fragments has run.
    pub is_withdrawn: bool,
}

/// The properties of a round, of which each of its batches has a copy.
#[derive(Clone, Copy)]
pub(crate) struct Terms {
    pub round: PendingId,
    /// The batch's position in the round. `None`: it has the fragments of one transaction, which had to wait.
    pub position: Option<u32>,
    /// The time that all fragments use as the current time, milliseconds since 1970.
    pub now: i64,
    /// The rank of the first step. The shard fills in the post.
    pub rank: Rank,
    /// The fragments read whole databases.
    pub is_barrier: bool,
    /// The origin core's `replica-read-only`. Cores adopt a new value at different moments, and all shards must decide alike.
    pub replica_read_only: bool,
}

/// The properties that the steps of a run (consecutive steps of one connection) have in common.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct StepRun {
    /// The destination of the first step's reply.
    pub origin: Origin,
    pub session: Session,
    /// See the fields of [`Item`].
    pub is_followed: bool,
    pub may_restart: bool,
    pub is_barrier: bool,
    /// The connection waits for this step, which is a run by itself.
    pub stalls: bool,
    /// Nobody reads the replies.
    pub is_silent: bool,
    /// The steps are reads of their connection's [tail](crate::core::link::tail), which a shard may withhold.
    pub is_tail: bool,
    /// See [`Output::expected_bytes`](crate::core::link::Output::expected_bytes).
    pub expected_bytes: u32,
}

impl StepRun {
    /// The run for the step whose reply the connection has reserved last.
    #[inline]
    pub(crate) fn of(origin: Origin, connection: &Connection, is_followed: bool) -> StepRun {
        let output = &connection.link.output;
        let run = StepRun::new(origin, connection.client.session, is_followed, output.reorder.drops_youngest());
        StepRun { expected_bytes: output.expected_bytes(), ..run }
    }

    /// A run that does not stall its connection.
    #[inline]
    pub(crate) fn new(origin: Origin, session: Session, is_followed: bool, is_silent: bool) -> StepRun {
        StepRun {
            origin,
            session,
            is_followed,
            may_restart: false,
            is_barrier: false,
            stalls: false,
            is_silent,
            is_tail: false,
            expected_bytes: 0,
        }
    }
}

/// The steps that one shard has of a run: first ops, and then fragments.
#[derive(Clone, Copy)]
pub(crate) struct Share {
    pub run: StepRun,
    /// The run's position in the round, and that of its first step.
    pub number: u32,
    pub first_step: u32,
    /// Where the share begins in the batch. It ends where the next one begins.
    pub first_op: u32,
    pub first_fragment: u32,
}

#[derive(Clone, Copy)]
pub(crate) struct Op {
    pub command: &'static Registered,
    /// The command's key, if it has exactly one and the origin core has hashed it.
    pub key: Option<KeyHint>,
    pub span: Span,
    pub step: u32,
    pub db: u32,
}

/// A command of a transaction, or its part for this shard.
#[derive(Clone, Copy)]
pub(crate) struct Fragment {
    pub op: Op,
    /// The fragment's range in [`Batch::keys`]. A fragment with many keys has only its first ones there.
    pub keys: (u32, u32),
    /// `number`: the index of the fragment's command among the commands of all the round's transactions. `position`: the
    /// fragment's index among all the round's fragments.
    pub number: u32,
    pub position: u32,
    pub known_links: KnownLinks,
    /// The transaction has a command that writes, here or elsewhere.
    pub writes: bool,
    /// The transaction writes, and has fragments on other shards too.
    pub is_divided: bool,
    #[cfg(test)]
    pub txn_id: u64,
}

/// A transaction that runs only if the keys that its client watches have not changed. This shard has them all, and all its fragments.
pub(crate) struct Watch {
    pub step: u32,
    pub client: ClientId,
    /// The watched keys, each with its database.
    pub keys: Vec<(usize, Box<[u8]>)>,
}

#[derive(Clone, Copy)]
pub(crate) struct FragmentResult {
    /// End of the reply in [`Batch::fragment_replies`].
    pub reply_end: usize,
    pub nanos: u64,
    /// The number of keys in the database, before a fragment that reads all of it.
    pub keys: usize,
    pub end: FragmentEnd,
}

/// The outcome of a fragment.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum FragmentEnd {
    Ran,
    /// It has run, and its reply has exceeded the client's output limit.
    Overflowed,
    Refused,
    /// Its transaction has not run, as another node has its slot or a watched key has changed. The reply of the first fragment is that
    /// of the transaction.
    Aborted,
    /// It waits for its keys, and returns in a batch of its own.
    Queued,
    /// See [`tail`](crate::core::link::tail).
    Withheld,
}

/// A script, or a command that has to wait on its shard, with the context that it needs to run outside its batch.
#[derive(Clone, Copy)]
pub(crate) struct Item {
    pub origin: Origin,
    pub session: Session,
    pub command: &'static Registered,
    /// The command is a script, and its client's later commands wait for it.
    pub may_restart: bool,
    /// The command is a script that may use undeclared keys. If it has to wait, it waits until no key of the shard is locked.
    pub is_barrier: bool,
    /// The first key's argument index, slot and hash, if the sender has computed them.
    pub key: Option<KeyHint>,
    /// Later commands of its client may run on other shards before it does.
    pub is_followed: bool,
    pub rank: Rank,
}

impl Item {
    /// Whether the command is a script that [stays in its slot](crate::core::scripts::ScriptCall::stays_in_slot), and keeps its place in the order.
    pub(crate) fn is_confined_to_slot(&self) -> bool {
        self.is_barrier && !self.may_restart
    }

    /// Whether the command may write, and later commands of its client may run before it.
    #[inline]
    pub(crate) fn is_followed_write(&self) -> bool {
        self.is_followed && self.command.flags().any(MAY_WRITE)
    }
}

impl Terms {
    #[inline]
    pub(crate) fn rank_of(&self, step: u32, command: u32) -> Rank {
        Rank { post: self.rank.post, txn: self.rank.txn + step, command }
    }
}

impl Default for Terms {
    fn default() -> Terms {
        Terms {
            round: PendingId { core: ShardId::FIRST, index: 0, generation: 0 },
            position: None,
            now: 0,
            rank: Rank::default(),
            is_barrier: false,
            replica_read_only: true,
        }
    }
}

impl Share {
    pub(crate) fn item(&self, op: &Op, session: Session, rank: Rank) -> Item {
        let StepRun { is_followed, may_restart, is_barrier, .. } = self.run;
        let origin = self.origin_of(op);
        Item { origin, session, command: op.command, may_restart, is_barrier, key: op.key, is_followed, rank }
    }

    #[inline]
    pub(crate) fn origin_of(&self, op: &Op) -> Origin {
        self.run.origin.later(op.step - self.first_step)
    }

    #[inline]
    pub(crate) fn session_of(&self, fragment: &Fragment) -> Session {
        Session { known_links: fragment.known_links, ..self.run.session }
    }
}

impl Batch {
    /// The number of ops and fragments.
    pub(crate) fn len(&self) -> usize {
        self.ops.len() + self.fragments.len()
    }

    #[inline]
    pub(crate) fn ops_of(&self, share: usize) -> Range<usize> {
        self.shares[share].first_op as usize..self.shares.get(share + 1).map_or(self.ops.len(), |next| next.first_op as usize)
    }

    #[inline]
    pub(crate) fn fragments_of(&self, share: usize) -> Range<usize> {
        let end = self.shares.get(share + 1).map_or(self.fragments.len(), |next| next.first_fragment as usize);
        self.shares[share].first_fragment as usize..end
    }

    /// The fragments of the next transaction that has no results yet.
    #[inline]
    pub(crate) fn next_txn(&self) -> Range<usize> {
        let rest = &self.fragments[self.results.len()..];
        self.results.len()..self.results.len() + rest.iter().take_while(|fragment| fragment.op.step == rest[0].op.step).count()
    }

    /// The ops and fragments of the shares that are not done.
    pub(crate) fn commands(&self) -> impl Iterator<Item = (&Op, &Session)> {
        (self.done_shares..self.shares.len()).flat_map(move |at| {
            let ops = &self.ops[self.ops_of(at)];
            let fragments = self.fragments[self.fragments_of(at)].iter().map(|fragment| &fragment.op);
            ops.iter().chain(fragments).map(move |op| (op, &self.shares[at].run.session))
        })
    }

    /// Call this before an op runs. From time to time it prefetches for the next few.
    #[inline]
    pub(crate) fn prefetch_ops(&mut self, store: &Store) {
        if self.done_ops == self.prefetched_ops {
            self.prefetched_ops = self.ops.len().min(self.done_ops + PREFETCHED_KEYS);
            if let Some(shard) = store.shard().filter(|_| self.ops.len() > 1) {
                self.prefetch(shard, self.ops[self.done_ops..self.prefetched_ops].iter());
            }
        }
    }

    /// Like [`Batch::prefetch_ops`]; call it before the fragments up to `end` run.
    #[inline]
    pub(crate) fn prefetch_fragments(&mut self, store: &Store, end: usize) {
        let Some(shard) = store.shard().filter(|_| end > self.prefetched_fragments) else { return };
        let rest = &self.fragments[self.results.len()..];
        let mut keys = 0;
        let has_room = |fragment: &&Fragment| {
            keys += (fragment.keys.1 - fragment.keys.0).max(1) as usize;
            keys <= PREFETCHED_KEYS
        };
        let next = &rest[..rest.iter().take_while(has_room).count().max(1)];
        self.prefetched_fragments = self.results.len() + next.len();
        self.prefetch(shard, next.iter().map(|fragment| &fragment.op));
        prefetch::entries(next.iter().flat_map(|fragment| {
            let db = &shard.dbs()[fragment.op.db as usize];
            self.keys_of(fragment).iter().map(move |key| (db, *key))
        }));
    }

    #[inline(never)]
    fn prefetch<'a>(&self, shard: &Shard, ops: impl Iterator<Item = &'a Op> + Clone) {
        let db = |op: &Op| &shard.dbs()[op.db as usize];
        for op in ops.clone() {
            self.args.prefetch(op.span);
        }
        prefetch::entries(ops.clone().filter_map(|op| Some((db(op), op.key?.without_name()))));
        let named = ops.filter(|op| op.command.spec.member_at > 0);
        prefetch::members(named.filter_map(|op| Some((db(op), op.command, self.args_of(op), op.key?))));
    }

    #[inline]
    fn keys_of(&self, fragment: &Fragment) -> &[Key<'static>] {
        &self.keys[fragment.keys.0 as usize..fragment.keys.1 as usize]
    }

    /// Ends the reply that the last op has appended to `replies`.
    #[inline]
    pub(crate) fn end_reply(&mut self, origin: Origin, news: Option<Box<ReplyExtras>>) {
        let end = self.replies.bytes.len();
        claim_ahead(&self.replies.bytes);
        claim_ahead(&self.ends);
        if !self.is_itemized && news.is_none() && end <= WALKED_REPLY_BYTES_MAX * self.ops.len() {
            self.ends.push(end as u32);
        } else {
            self.itemize();
            self.replies.end(origin, news);
        }
    }

    /// Gives each reply its destination, so that it can be delivered without the round. Call this when an op has no reply of the
    /// usual kind, and before any reply leaves the batch.
    pub(crate) fn itemize(&mut self) {
        if std::mem::replace(&mut self.is_itemized, true) {
            return;
        }
        for (at, share) in self.shares.iter().enumerate() {
            for op in self.ops_of(at).take_while(|op| *op < self.ends.len()) {
                self.replies.end_several(share.origin_of(&self.ops[op]), 1, self.ends[op] as usize);
            }
        }
        self.ends.clear();
    }

    #[inline]
    pub(crate) fn is_itemized(&self) -> bool {
        self.is_itemized
    }

    /// The reply to an op of a batch that has run, and is not itemized.
    #[inline]
    pub(crate) fn reply(&self, op: usize) -> &[u8] {
        let start = op.checked_sub(1).map_or(0, |before| self.ends[before]) as usize;
        read_ahead(&self.replies.bytes[start..self.ends[op] as usize])
    }

    /// Call this on the origin core before the first step is added. The buffers for the results stay in the caller's account when the
    /// shard enlarges them.
    pub(crate) fn begin_work(&mut self) {
        self.replies.bytes.reserve(1);
        self.replies.items.reserve(1);
        self.ends.reserve(1);
        self.fragment_replies.reserve(1);
        self.results.reserve(1);
    }

    pub(crate) fn watch_of(&self, step: u32) -> Option<&Watch> {
        self.watches.binary_search_by_key(&step, |watch| watch.step).ok().map(|at| &self.watches[at])
    }

    /// Ends the fragments up to `end` without running them.
    pub(crate) fn skip_to(&mut self, end: usize, why: FragmentEnd) {
        self.results.resize(end, FragmentResult { reply_end: self.fragment_replies.len(), nanos: 0, keys: 0, end: why });
    }

    /// Takes the next transaction, which is in this share, out into a batch of its own.
    pub(crate) fn split_off_txn(&mut self, share: usize) -> Box<Batch> {
        let _account = Account::Mesh.enter();
        let range = self.next_txn();
        let step = self.fragments[range.start].op.step;
        let mut own = Box::new(Batch { terms: Terms { position: None, ..self.terms }, ..Batch::default() });
        own.shares.push(Share { first_op: 0, first_fragment: 0, ..self.shares[share] });
        own.watches.extend(self.watches.extract_if(.., |watch| watch.step == step));
        for fragment in &self.fragments[range.clone()] {
            let span = own.args.push(self.args.args(fragment.op.span));
            own.fragments.push(Fragment { op: Op { span, ..fragment.op }, keys: (0, 0), ..*fragment });
        }
        self.skip_to(range.end, FragmentEnd::Queued);
        self.has_queued = true;
        own
    }

    /// The reply of a fragment that has a result.
    #[inline]
    pub(crate) fn fragment_reply(&self, index: usize) -> &[u8] {
        let replies = if self.long_replies.is_empty() { &self.fragment_replies[..] } else { &self.long_replies };
        read_ahead(&replies[self.fragment_reply_start(index)..self.results[index].reply_end])
    }

    #[inline]
    pub(crate) fn fragment_reply_start(&self, index: usize) -> usize {
        index.checked_sub(1).map_or(0, |before| self.results[before].reply_end)
    }

    /// The locks for a batch that waits as a whole. It has no ops.
    pub(crate) fn lock_request<W>(&self, locks: &Locks<W>) -> LockRequest {
        if self.terms.is_barrier {
            return LockRequest::Shard;
        }
        // The client's lock keeps its work in order, and EXEC behind an earlier UNWATCH that still waits.
        let mut ids = Vec::from_iter(self.shares.iter().map(|share| LockId::of_client(share.run.session.client)));
        let mut uses = Vec::new();
        for Fragment { op: Op { command, span, .. }, .. } in &self.fragments {
            let args = self.args.args(*span);
            if let Plan::OneKey(at) = command.plan {
                ids.extend(args.get(at).map(|key| locks.id(key)));
            } else if key_uses(command.spec, args, &mut uses).is_ok() {
                ids.extend(uses.iter().map(|used| locks.id(args.at(used.index))));
            }
            ids.extend(locks.linked_ids(command, args));
            uses.clear();
        }
        ids.extend(self.watches.iter().flat_map(|watch| &watch.keys).map(|(_, key)| locks.id(key)));
        LockRequest::Keys(ids)
    }

    /// For a batch that waits as a whole: whether it writes, and later commands can overtake it on other shards.
    pub(crate) fn is_followed_write(&self) -> bool {
        self.shares[0].run.is_followed && self.fragments[0].writes
    }

    /// For a batch that waits as a whole: whether the shard may refuse it although other shards run theirs.
    pub(crate) fn may_fail(&self) -> bool {
        !self.fragments.iter().any(|fragment| fragment.writes && fragment.is_divided)
            && self.shares.iter().all(|share| !share.run.session.is_loader)
    }

    #[inline]
    pub(crate) fn args_of(&self, op: &Op) -> Args<'_> {
        self.args.args(op.span)
    }
}

impl Reusable for Batch {
    #[inline]
    fn capacity(&self) -> usize {
        let work = allocated(&self.shares) + allocated(&self.ops) + allocated(&self.fragments) + allocated(&self.keys);
        let results = allocated(&self.ends) + allocated(&self.results) + allocated(&self.fragment_replies);
        self.args.capacity() + work + self.replies.capacity() + results
    }

    fn clear(&mut self) {
        self.args.clear();
        self.shares.clear();
        self.ops.clear();
        self.fragments.clear();
        self.keys.clear();
        self.watches.clear();
        self.undivided.clear();
        self.undivided_steps.clear();
        self.weight = 0;
        self.has_scripts = false;
        self.done_shares = 0;
        self.done_ops = 0;
        self.nanos = 0;
        self.reply_bytes = 0;
        self.replies.clear();
        self.ends.clear();
        self.is_itemized = false;
        self.prefetched_ops = 0;
        self.prefetched_fragments = 0;
        self.results.clear();
        self.fragment_replies.clear();
        self.long_replies = Bytes::new();
        self.refusal = None;
        self.has_queued = false;
        self.is_withdrawn = false;
    }
}
