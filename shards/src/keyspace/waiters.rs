//! Clients that are blocked until a key of this shard receives elements (BLPOP and similar commands).
//!
//! The clients of a key are served in the order in which they were blocked, after the command (or block of commands) that has
//! added elements. A client whose keys are on several shards is in the queues of each. Whoever serves the client claims it, with an
//! atomic flag that the shards share.

use super::slot::SlotId;
use super::watch::ClientId;
use super::{KeyHasher, Value};
use crate::ShardId;
use crate::command::{Args, ArgsBuf, Flags, KeyAccess, KeyUse, Spec, used_keys};
use crate::tier::StoredType;
use hashbrown::{Equivalent, HashMap};
use kvheap::Account;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The type of value that a blocking command takes elements from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Awaited {
    List,
    /// A list of the length that the command names (BLMOVEM with EXACTLY). Such clients are signalled on any change of the key.
    LongerList,
    SortedSet,
    /// Stream entries are read, not popped. Clients blocked on a stream are signalled on any change of the key.
    Stream,
    /// As `Stream`, but other consumers' pending entries also qualify once idle long enough; see [`Waiters::look_for_claims`].
    StreamOrClaims,
}

impl Awaited {
    /// The type of a value, if it is one that blocking commands pop from.
    pub fn popped_from(value: Value<'_>) -> Option<Awaited> {
        match value {
            Value::List(_) => Some(Awaited::List),
            Value::SortedSet(_) => Some(Awaited::SortedSet),
            Value::Stored(stored) if stored.of_type() == StoredType::List => Some(Awaited::List),
            Value::Stored(stored) if stored.of_type() == StoredType::SortedSet => Some(Awaited::SortedSet),
            _ => None,
        }
    }

    pub fn is_stream(self) -> bool {
        matches!(self, Awaited::Stream | Awaited::StreamOrClaims)
    }
}

/// The reply to a blocked client after its timeout.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TimeoutReply {
    Null,
    NullArray,
    EmptyArray,
}

/// How a command's client is to be blocked.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Wait {
    pub awaited: Awaited,
    /// Timeout in milliseconds; 0: none.
    pub timeout_ms: i64,
    pub on_timeout: TimeoutReply,
}

/// A blocked client.
pub struct Waiter {
    pub client: ClientId,
    /// The core that owns the client's connection.
    pub core: ShardId,
    /// The blocking command.
    pub spec: &'static Spec,
    pub args: ArgsBuf,
    pub db: usize,
    pub resp3: bool,
    pub awaited: Awaited,
    /// Set to end the wait, either by a shard that serves the client or by the client's core on a timeout, CLIENT UNBLOCK or a
    /// disconnect. All shards on which the client is blocked share the flag.
    pub claimed: Arc<AtomicBool>,
    /// The client's own core must run the command again: a key was filled while another one was away or in the tier, or the command is no
    /// longer permitted. Only that core resets it, when the command has found nothing.
    pub remote: AtomicBool,
}

impl Waiter {
    /// Claims the client. True for the first caller only, which alone may answer the client.
    pub fn claim(&self) -> bool {
        !self.claimed.swap(true, Ordering::AcqRel)
    }

    pub fn is_remote(&self) -> bool {
        self.remote.load(Ordering::Relaxed)
    }

    /// Whether the command moves elements to another key (BLMOVE).
    pub fn has_destination(&self) -> bool {
        used_keys(self.spec, self.args.args()).iter().any(|key| !is_awaited(key))
    }

    /// The command's keys, if it can be served only where they all are: it has a destination, or it has to take from the first that
    /// is filled on any shard. Otherwise none.
    pub fn keys_needed_together(&self, hasher: &KeyHasher) -> Vec<&[u8]> {
        let args = self.args.args();
        let uses = used_keys(self.spec, args);
        let keys = uses.iter().map(|key| args.at(key.index));
        let mut shards = keys.clone().map(|key| hasher.shard_of(SlotId::of_key(key)));
        let first = shards.next();
        if !uses.iter().all(is_awaited) || shards.any(|shard| Some(shard) != first) { keys.collect() } else { Vec::new() }
    }

    /// Whether the client is being served or has been answered.
    pub fn is_claimed(&self) -> bool {
        self.claimed.load(Ordering::Acquire)
    }
}

/// Whether a blocking command waits for this key: it takes elements from there or reads them. A destination (BLMOVE) is written.
fn is_awaited(key: &KeyUse) -> bool {
    key.access.has(KeyAccess::DELETE) || key.access.has(KeyAccess::RO)
}

/// Argument positions of the keys for which a blocking command waits.
pub fn awaited_keys(spec: &Spec, args: Args<'_>) -> Vec<usize> {
    used_keys(spec, args).iter().filter(|key| is_awaited(key)).map(|key| key.index).collect()
}

/// A key and its database.
pub type DbKey = (usize, Box<[u8]>);

/// The clients that are blocked on a key that is granted to a transaction, longest waiting first. They also stay in the queues of the
/// key's own shard.
pub struct GrantedWaiters {
    db: usize,
    key: Box<[u8]>,
    queue: Vec<Arc<Waiter>>,
}

impl GrantedWaiters {
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Waiter>> {
        self.queue.iter()
    }
}

/// A borrowed [`DbKey`] for lookups. Its hash is the same: of the number, then of the slice.
#[derive(Hash)]
pub(crate) struct Sought<'k>(pub usize, pub &'k [u8]);

impl Equivalent<DbKey> for Sought<'_> {
    fn equivalent(&self, key: &DbKey) -> bool {
        self.0 == key.0 && *self.1 == *key.1
    }
}

/// The clients that are blocked on one key, longest waiting first.
#[derive(Default)]
struct Queue {
    waiters: VecDeque<Arc<Waiter>>,
    /// Whether the key is in [`Waiters::ready`].
    ready: bool,
    /// Whether a client has waited for a stream.
    has_readers: bool,
}

/// All keys of this shard on which one client is blocked.
struct Waiting {
    awaited: Awaited,
    keys: Vec<DbKey>,
}

#[derive(Default)]
pub struct Waiters {
    by_key: HashMap<DbKey, Queue>,
    by_client: HashMap<ClientId, Waiting>,
    /// Number of clients that are blocked on lists.
    lists: usize,
    longer_lists: usize,
    sorted_sets: usize,
    streams: usize,
    /// Keys with blocked clients that have received elements, in the order in which they received them.
    ready: Vec<DbKey>,
}

impl Waiters {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.by_key.is_empty()
    }

    /// Number of keys on which clients are blocked.
    pub fn keys(&self) -> usize {
        self.by_key.len()
    }

    /// Number of keys on which consumers of groups are blocked: these are answered when the key is deleted.
    pub fn keys_of_groups(&self) -> usize {
        let is_consumer = |waiter: &Arc<Waiter>| waiter.awaited.is_stream() && waiter.spec.flags.has(Flags::WRITE);
        self.by_key.values().filter(|queue| queue.has_readers && queue.waiters.iter().any(is_consumer)).count()
    }

    /// Number of clients that are blocked on keys of this shard.
    pub fn clients(&self) -> usize {
        self.by_client.len()
    }

    /// Adds a client that is blocked on `keys`. An earlier wait of the same client ends.
    pub fn add<'k>(&mut self, waiter: Arc<Waiter>, keys: impl Iterator<Item = &'k [u8]>) {
        self.remove(waiter.client);
        let mut waiting = Waiting { awaited: waiter.awaited, keys: Vec::new() };
        for key in keys {
            let queue = self.by_key.entry((waiter.db, key.into())).or_default();
            queue.has_readers |= waiter.awaited.is_stream();
            // If the command names a key twice the client is the last in the queue already.
            if queue.waiters.back().is_none_or(|last| last.client != waiter.client) {
                queue.waiters.push_back(waiter.clone());
                waiting.keys.push((waiter.db, key.into()));
            }
        }
        if !waiting.keys.is_empty() {
            *self.count(waiting.awaited) += 1;
            self.by_client.insert(waiter.client, waiting);
        }
    }

    /// The clients that are blocked on a key, to be sent together with it. They end before the first that `is_wanted` refuses, unless
    /// some read a stream.
    pub fn grant(&self, db: usize, key: &[u8], mut is_wanted: impl FnMut(&Waiter) -> bool) -> Option<GrantedWaiters> {
        let Queue { waiters, has_readers, .. } = self.by_key.get(&Sought(db, key))?;
        let waiting = waiters.iter().filter(|waiter| !waiter.is_claimed());
        let queue = waiting.take_while(|waiter| *has_readers || is_wanted(waiter)).cloned().collect();
        Some(GrantedWaiters { db, key: key.into(), queue })
    }

    /// Adds the clients that are blocked on a key that was granted to this shard, so that they can be served here.
    pub fn add_granted(&mut self, granted: GrantedWaiters) {
        let GrantedWaiters { db, key, queue } = granted;
        for waiter in &queue {
            let is_new = !self.by_client.contains_key(&waiter.client);
            *self.count(waiter.awaited) += usize::from(is_new);
            let waiting = self.by_client.entry(waiter.client);
            waiting.or_insert_with(|| Waiting { awaited: waiter.awaited, keys: Vec::new() }).keys.push((db, key.clone()));
        }
        let has_readers = queue.iter().any(|waiter| waiter.awaited.is_stream());
        self.by_key.insert((db, key), Queue { waiters: queue.into(), ready: false, has_readers });
    }

    /// Passes each key's queue to the [`Waiters`] at the index that `owner` gives. No key may be ready.
    pub(super) fn distribute(self, to: &mut [Waiters], owner: impl Fn(&[u8]) -> usize) {
        assert!(!self.has_ready());
        let mut queues: Vec<_> = self.by_key.into_iter().collect();
        queues.sort_unstable_by(|(one, _), (other, _)| one.cmp(other));
        for ((db, key), queue) in queues {
            to[owner(&key)].add_granted(GrantedWaiters { db, key, queue: queue.waiters.into() });
        }
    }

    /// The keys of this shard on which a client is blocked.
    pub(crate) fn keys_of(&self, client: ClientId) -> &[DbKey] {
        self.by_client.get(&client).map_or(&[], |waiting| &waiting.keys)
    }

    /// Puts back a key that [`Waiters::take_ready`] has returned.
    pub fn put_ready(&mut self, (db, key): DbKey) {
        if let Some(queue) = self.by_key.get_mut(&Sought(db, &key))
            && !std::mem::replace(&mut queue.ready, true)
        {
            self.ready.push((db, key));
        }
    }

    /// Removes a client from all queues. A client that had to be served by its own core held up the clients behind it; the keys
    /// of such a client become ready again (see [`Waiters::has_ready`]).
    pub fn remove(&mut self, client: ClientId) {
        let Some(waiting) = self.by_client.remove(&client) else { return };
        *self.count(waiting.awaited) -= 1;
        for key in waiting.keys {
            let Some(queue) = self.by_key.get_mut(&key) else { continue };
            let position = queue.waiters.iter().position(|waiter| waiter.client == client);
            let gone = position.and_then(|position| queue.waiters.remove(position));
            if queue.waiters.is_empty() {
                self.by_key.remove(&key);
            } else if gone.is_some_and(|waiter| waiter.is_remote()) && !queue.ready {
                queue.ready = true;
                self.ready.push(key);
            }
        }
    }

    /// All clients.
    pub fn all(&self) -> Vec<Arc<Waiter>> {
        unique(self.by_key.values().flat_map(|queue| queue.waiters.iter().cloned()).collect())
    }

    /// Removes and returns all clients.
    pub fn drain(&mut self) -> Vec<Arc<Waiter>> {
        unique(std::mem::take(self).by_key.into_values().flat_map(|queue| queue.waiters).collect())
    }

    /// Reports that a key has received elements, and the type of its value.
    pub fn filled(&mut self, db: usize, key: &[u8], awaited: Awaited) {
        let _account = Account::Clients.enter();
        if *self.count(awaited) == 0 && self.longer_lists == 0 {
            return;
        }
        if let Some(queue) = self.by_key.get_mut(&Sought(db, key))
            && !queue.ready
        {
            queue.ready = true;
            self.ready.push((db, key.into()));
        }
    }

    /// Reports any change of a key, also that it was removed.
    #[inline]
    pub fn changed(&mut self, db: usize, key: &[u8]) {
        let _account = Account::Clients.enter();
        if self.streams > 0 || self.longer_lists > 0 {
            self.filled(db, key, Awaited::Stream);
        }
    }

    /// Marks the keys of [`Awaited::StreamOrClaims`] clients as ready, as pending entries may have become idle long enough. Call
    /// it about ten times a second.
    pub fn look_for_claims(&mut self) {
        if self.streams == 0 {
            return;
        }
        let claiming = self.by_client.values().filter(|waiting| waiting.awaited == Awaited::StreamOrClaims);
        let mut keys: Vec<DbKey> = claiming.flat_map(|waiting| &waiting.keys).cloned().collect();
        keys.sort_unstable();
        keys.iter().for_each(|(db, key)| self.filled(*db, key, Awaited::StreamOrClaims));
    }

    /// Reports that a database was emptied.
    pub fn emptied(&mut self, db: usize) {
        let _account = Account::Clients.enter();
        if self.streams > 0 {
            self.keys_in(db).iter().for_each(|key| self.filled(db, key, Awaited::Stream));
        }
    }

    /// Whether clients are blocked on this key for new stream entries.
    pub fn has_readers(&self, db: usize, key: &[u8]) -> bool {
        self.by_key.get(&Sought(db, key)).is_some_and(|queue| queue.has_readers)
    }

    /// Whether a key has received elements, and its clients have yet to be served.
    pub(crate) fn is_ready(&self, db: usize, key: &[u8]) -> bool {
        self.has_ready() && self.by_key.get(&Sought(db, key)).is_some_and(|queue| queue.ready)
    }

    /// All keys of a database on which clients are blocked. Needed after SWAPDB or a load, which may have given any of them
    /// elements.
    pub fn keys_in(&self, db: usize) -> Vec<Box<[u8]>> {
        let mut keys: Vec<_> = self.by_key.keys().filter(|key| key.0 == db).map(|key| key.1.clone()).collect();
        keys.sort();
        keys
    }

    /// Whether keys with blocked clients have received elements. If so call [`Shard::serve_ready`](crate::Shard::serve_ready).
    #[inline]
    pub fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Removes and returns the keys that have received elements, in order.
    pub fn take_ready(&mut self) -> Vec<DbKey> {
        let ready = std::mem::take(&mut self.ready);
        for key in &ready {
            if let Some(queue) = self.by_key.get_mut(key) {
                queue.ready = false;
            }
        }
        ready
    }

    /// The waiter at `position` in a key's queue; the longest waiting is at 0.
    pub fn waiter(&self, db: usize, key: &[u8], position: usize) -> Option<Arc<Waiter>> {
        self.by_key.get(&Sought(db, key))?.waiters.get(position).cloned()
    }

    fn count(&mut self, awaited: Awaited) -> &mut usize {
        match awaited {
            Awaited::List => &mut self.lists,
            Awaited::LongerList => &mut self.longer_lists,
            Awaited::SortedSet => &mut self.sorted_sets,
            Awaited::Stream | Awaited::StreamOrClaims => &mut self.streams,
        }
    }
}

/// Each client once, although one with several keys is in several queues. Sorted, as the order of a hash map is not reproducible.
fn unique(mut waiters: Vec<Arc<Waiter>>) -> Vec<Arc<Waiter>> {
    waiters.sort_unstable_by_key(|waiter| waiter.client);
    waiters.dedup_by_key(|waiter| waiter.client);
    waiters
}
