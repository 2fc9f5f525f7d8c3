//! One shard's batch of fragments: its parts of a group's transactions, which it runs in place and in one go.
//!
//! A fragment cannot make another one fail, so no shard waits for another, and one message each way is all that is needed. A
//! transaction is whole in the log and in the stream because all its fragments have one [place](crate::exchange::commit).

use super::batch::allocated;
use super::batch::{Arena, Reusable, Span};
use super::pending::PendingId;
use crate::core::registry::{Plan, Registered};
use crate::core::session::Session;
use crate::dispatch::keys::KeyHint;
use crate::dispatch::locks::{LockId, LockRequest, Locks};
use bytes::Bytes;
use kvheap::Account;
use kvreplication::merge::Rank;
use kvshard::command::key_uses;
use kvshard::keyspace::{ClientId, Key};
use kvshard::{Args, Effects, Error, ShardId};

/// The batch of one shard. It travels there with the commands, and back with the results.
#[derive(Default)]
pub(crate) struct Fragments {
    pub terms: Terms,
    pub args: Arena,
    pub list: Vec<Fragment>,
    /// The hashes of the keys of the fragments that can have several, without names. The shard prefetches them all at once.
    pub keys: Vec<Key<'static>>,
    pub replies: Vec<u8>,
    /// Takes the place of `replies` if these are very long, so that the clients' output can share them.
    pub long_replies: Bytes,
    /// Why the fragments with [`FragmentResult::is_refused`] did not run.
    pub refusal: Option<Error>,
    /// The batch is a barrier that has given up; nothing has run.
    pub is_withdrawn: bool,
    /// How long the fragments have taken together.
    pub nanos: u64,
    /// In a group's first batch: the writes that were divided among shards, for replicas, each with its transaction and step.
    pub undivided: Effects,
    pub undivided_steps: Vec<(u32, u32)>,
    /// In the order of their transactions.
    pub watches: Vec<Watch>,
}

/// A transaction that runs only if the keys that its client watches have not changed. This shard has them all, and all its fragments.
pub(crate) struct Watch {
    pub txn: u32,
    pub client: ClientId,
    /// With their databases.
    pub keys: Vec<(usize, Box<[u8]>)>,
}

/// What holds for all batches of a group.
#[derive(Clone, Copy)]
pub(crate) struct Terms {
    pub id: PendingId,
    /// The time by which all fragments go, milliseconds since 1970.
    pub now: i64,
    /// The rank of the first transaction. The shard fills in the post.
    pub rank: Rank,
    /// Whether any transaction writes. `None`: no later command can overtake the group on another shard.
    pub followed_write: Option<bool>,
    /// A transaction of the group writes, and has fragments on several shards.
    pub is_atomic_write: bool,
    /// The fragments read whole databases.
    pub is_barrier: bool,
    /// The origin core's `replica-read-only`. Cores adopt a new value at different moments, and all shards must decide alike.
    pub replica_read_only: bool,
}

impl Terms {
    #[inline]
    pub(crate) fn rank_of(&self, txn: u32, step: u32) -> Rank {
        Rank { post: self.rank.post, txn: self.rank.txn + txn, command: step }
    }
}

impl Default for Terms {
    fn default() -> Terms {
        Terms {
            id: PendingId { core: ShardId::FIRST, index: 0, generation: 0 },
            now: 0,
            rank: Rank::default(),
            followed_write: None,
            is_atomic_write: false,
            is_barrier: false,
            replica_read_only: true,
        }
    }
}

/// A command, or its part for this shard.
pub(crate) struct Fragment {
    pub command: &'static Registered,
    pub session: Session,
    pub key: Option<KeyHint>,
    /// Its part of [`Fragments::keys`], which may lack the last of its keys.
    pub keys: (u16, u16),
    pub span: Span,
    /// The transaction within the group, and the command within all commands of the group.
    pub txn: u32,
    pub step: u32,
    /// The transaction has a command that writes, here or elsewhere.
    pub writes: bool,
    pub result: FragmentResult,
}

/// The result of a fragment.
#[derive(Clone, Copy, Default)]
pub(crate) struct FragmentResult {
    /// End of the reply in [`Fragments::replies`].
    pub reply_end: usize,
    pub nanos: u64,
    /// The number of keys in the database, before a fragment that reads all of it.
    pub keys: usize,
    pub is_refused: bool,
    /// The fragment's transaction has not run, as another node has its slot or a watched key has changed. The reply of its first fragment
    /// is that of the transaction.
    pub is_aborted: bool,
    /// The reply exceeded the client's output limit.
    pub overflowed: bool,
}

impl Fragments {
    pub(crate) fn len(&self) -> usize {
        self.list.len()
    }

    pub(crate) fn commands(&self) -> impl Iterator<Item = (&'static Registered, Args<'_>)> {
        self.list.iter().map(|fragment| (fragment.command, self.args.args(fragment.span)))
    }

    pub(crate) fn lock_request<W>(&self, locks: &Locks<W>) -> LockRequest {
        if self.terms.is_barrier {
            return LockRequest::Shard;
        }
        let mut ids = Vec::with_capacity(self.len());
        let mut uses = Vec::new();
        for (command, args) in self.commands() {
            if let Plan::OneKey(at) = command.plan {
                ids.extend(args.get(at).map(|key| locks.id(key)));
            } else if key_uses(command.spec, args, &mut uses).is_ok() {
                ids.extend(uses.iter().map(|used| locks.id(args.at(used.index))));
            }
            ids.extend(locks.linked_ids(command, args));
            uses.clear();
        }
        for watch in &self.watches {
            // The client's lock keeps EXEC behind an earlier UNWATCH that still waits.
            ids.extend(watch.keys.iter().map(|(_, key)| locks.id(key)).chain([LockId::of_client(watch.client)]));
        }
        LockRequest::Keys(ids)
    }

    /// Whether the shard may refuse its batch although other shards run theirs.
    pub(crate) fn may_fail(&self) -> bool {
        !self.terms.is_atomic_write && self.list.iter().all(|fragment| !fragment.session.is_loader)
    }

    #[inline]
    pub(crate) fn push(&mut self, fragment: Fragment) {
        let _account = Account::Mesh.enter();
        self.replies.reserve(1);
        self.list.push(fragment);
    }

    /// Calls `visit` with the database and the hash of each key that is hashed already.
    #[inline]
    pub(crate) fn each_key(&self, mut visit: impl FnMut(usize, &Key<'_>)) {
        for fragment in &self.list {
            fragment.key.iter().for_each(|key| visit(fragment.session.db as usize, &key.without_name()));
            self.keys[fragment.keys.0.into()..fragment.keys.1.into()]
                .iter()
                .for_each(|key| visit(fragment.session.db as usize, key));
        }
    }
}

impl Reusable for Fragments {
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
        self.refusal = None;
        self.is_withdrawn = false;
        self.undivided.clear();
        self.undivided_steps.clear();
        self.watches.clear();
        self.nanos = 0;
    }
}
