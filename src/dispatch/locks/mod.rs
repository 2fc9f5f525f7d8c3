//! One shard's locks: a first-come, first-served queue for each key.
//!
//! Work asks for all its keys at once, in the order of the shard's mailbox, and is granted when everything ahead of it on these
//! keys has been released. All shards see transactions in the same order (see [`mesh`](crate::dispatch::mesh)), so no cycle can
//! form: nothing is aborted, and a hot key is a queue.
//!
//! A request for the whole shard is a *barrier*: it waits for all earlier requests, and all later ones wait for it.
//!
//! Locks are identified by the key's slot and a keyed hash. A collision makes one request wait for an unrelated earlier one, which is
//! harmless. A request costs time in proportion to its keys.

#[cfg(test)]
mod model;

use super::keys;
use crate::core::registry::Registered;
use hashbrown::HashMap;
use hashbrown::hash_map::Entry;
use kvshard::Args;
use kvshard::keyspace::slot::SlotId;
use kvshard::keyspace::{ClientId, KeyHasher};
use slab::Slab;
use std::collections::VecDeque;
use std::hash::Hash;

/// The bits of a key's [`LockId`] below its slot.
const HASH_BITS: u32 = 50;

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) struct LockId(u64);

impl LockId {
    /// The lock that keeps a client's waiting commands in their order.
    pub(crate) fn of_client(client: ClientId) -> LockId {
        LockId(client.0)
    }
}

/// What a request locks.
#[derive(Clone)]
pub(crate) enum LockRequest {
    /// May have duplicates.
    Keys(Vec<LockId>),
    Shard,
}

/// Identifies a granted request until it is released.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
pub(crate) struct Ticket(usize);

#[cfg(test)]
impl Ticket {
    pub(crate) fn number(self) -> u64 {
        self.0 as u64
    }
}

/// `W`: the work that a request stands for.
#[derive(Clone)]
pub(crate) struct Locks<W> {
    hasher: KeyHasher,
    /// Requests that are not in the keys' queues yet, because a barrier is ahead of them.
    backlog: VecDeque<(LockRequest, W)>,
    queues: HashMap<LockId, KeyQueue>,
    requests: Slab<Waiting<W>>,
    /// Requests that are first in all their queues, and have not been granted yet.
    ready: VecDeque<Ticket>,
    /// The request that holds the whole shard.
    claim: Option<Ticket>,
}

#[derive(Clone)]
struct KeyQueue {
    first: Ticket,
    rest: VecDeque<Ticket>,
}

#[derive(Clone)]
struct Waiting<W> {
    keys: Vec<LockId>,
    /// The number of keys on which others are ahead.
    blockers: usize,
    /// `None` once it is granted.
    work: Option<W>,
}

impl<W> Locks<W> {
    pub(crate) fn new(hasher: KeyHasher) -> Self {
        Locks {
            hasher,
            backlog: VecDeque::default(),
            queues: HashMap::new(),
            requests: Slab::new(),
            ready: VecDeque::default(),
            claim: None,
        }
    }

    #[inline]
    pub(crate) fn id(&self, key: &[u8]) -> LockId {
        LockId(u64::from(SlotId::of_key(key).0) << HASH_BITS | self.hasher.member(key).position >> (u64::BITS - HASH_BITS))
    }

    /// The locks of a command's linked keys.
    #[inline]
    pub(crate) fn linked_ids(&self, command: &Registered, args: Args<'_>) -> impl Iterator<Item = LockId> {
        keys::linked([(command, args)].into_iter(), &self.hasher).into_iter().map(|key| self.id(&key))
    }

    /// Nothing is locked and nobody waits: the usual case, in which no key needs to be looked up here.
    #[inline]
    pub(crate) fn is_quiet(&self) -> bool {
        self.queues.is_empty() && self.claim.is_none() && self.backlog.is_empty()
    }

    /// Whether a request for these locks would be granted at once.
    pub(crate) fn are_free(&self, mut ids: impl Iterator<Item = LockId>) -> bool {
        self.claim.is_none()
            && self.backlog.is_empty()
            && (self.queues.is_empty() || !ids.any(|id| self.queues.contains_key(&id)))
    }

    /// Whether any single key is locked or awaited.
    pub(crate) fn has_keys(&self) -> bool {
        !self.queues.is_empty()
    }

    /// Whether any key in the slot of `key` is locked or awaited. This looks at all locks.
    #[inline]
    pub(crate) fn has_keys_beside(&self, key: &[u8]) -> bool {
        self.has_keys() && {
            let slot = u64::from(SlotId::of_key(key).0);
            self.queues.keys().any(|id| id.0 >> HASH_BITS == slot)
        }
    }

    pub(crate) fn is_claimed(&self) -> bool {
        self.claim.is_some()
    }

    /// Whether exactly so many requests are granted, and no barrier is among them or waits.
    pub(crate) fn has_only_granted(&self, count: usize) -> bool {
        let granted = self.requests.iter().filter(|(_, request)| request.work.is_none());
        self.claim.is_none() && self.backlog.is_empty() && self.ready.is_empty() && granted.count() == count
    }

    /// Whether a granted request holds this key.
    pub(crate) fn holds(&self, key: &[u8]) -> bool {
        self.has_keys() && self.queues.get(&self.id(key)).is_some_and(|queue| self.requests[queue.first.0].work.is_none())
    }

    /// Whether any request holds or awaits this key.
    pub(crate) fn is_wanted(&self, key: &[u8]) -> bool {
        self.has_keys() && self.queues.contains_key(&self.id(key))
    }

    /// Queues a request. Call [`Locks::grant_next`] afterwards.
    pub(crate) fn request(&mut self, request: LockRequest, work: W) {
        self.backlog.push_back((request, work));
    }

    /// Grants the next request that waits for nothing, if there is one.
    pub(crate) fn grant_next(&mut self) -> Option<(Ticket, W)> {
        while self.claim.is_none() {
            if let Some(ticket) = self.ready.pop_front() {
                return Some((ticket, self.requests[ticket.0].work.take().expect("a request is granted once")));
            }
            if matches!(self.backlog.front()?, (LockRequest::Shard, _)) && self.has_keys() {
                break;
            }
            match self.backlog.pop_front()? {
                (LockRequest::Shard, work) => return Some((self.claim(), work)),
                (LockRequest::Keys(keys), work) => self.enter(keys, work),
            }
        }
        None
    }

    fn enter(&mut self, mut keys: Vec<LockId>, work: W) {
        let ticket = Ticket(self.requests.vacant_key());
        let mut blockers = 0;
        keys.retain(|&key| match self.queues.entry(key) {
            Entry::Vacant(free) => {
                free.insert(KeyQueue { first: ticket, rest: VecDeque::new() });
                true
            }
            Entry::Occupied(queue) if *queue.get().rest.back().unwrap_or(&queue.get().first) == ticket => false,
            Entry::Occupied(mut queue) => {
                queue.get_mut().rest.push_back(ticket);
                blockers += 1;
                true
            }
        });
        self.requests.insert(Waiting { keys, blockers, work: Some(work) });
        self.ready.extend((blockers == 0).then_some(ticket));
    }

    /// Locks the whole shard, ahead of all that is not granted yet. Keys that are held stay held. Panics if the shard is claimed.
    pub(crate) fn claim(&mut self) -> Ticket {
        assert!(self.claim.is_none(), "the shard is in place");
        *self.claim.insert(Ticket(self.requests.insert(Waiting { keys: Vec::new(), blockers: 0, work: None })))
    }

    /// Locks one key. Panics if that is locked or awaited.
    pub(crate) fn lock_now(&mut self, key: &[u8]) -> Ticket {
        let id = self.id(key);
        assert!(self.are_free([id].into_iter()), "nobody is overtaken");
        let ticket = Ticket(self.requests.insert(Waiting { keys: vec![id], blockers: 0, work: None }));
        self.queues.insert(id, KeyQueue { first: ticket, rest: VecDeque::new() });
        ticket
    }

    /// Unlocks what a request holds. Call [`Locks::grant_next`] afterwards.
    pub(crate) fn release(&mut self, ticket: Ticket) {
        let Waiting { keys, work, .. } = self.requests.remove(ticket.0);
        assert!(work.is_none(), "only a granted request is released");
        self.claim.take_if(|claim| *claim == ticket);
        for key in keys {
            let Entry::Occupied(mut queue) = self.queues.entry(key) else { unreachable!("a locked key has a queue") };
            assert_eq!(queue.get().first, ticket, "who releases a key has locked it");
            let Some(next) = queue.get_mut().rest.pop_front() else {
                queue.remove();
                continue;
            };
            queue.get_mut().first = next;
            let blockers = &mut self.requests[next.0].blockers;
            *blockers -= 1;
            self.ready.extend((*blockers == 0).then_some(next));
        }
    }

    /// Whether a barrier waits, or anything waits for one.
    #[inline]
    pub(crate) fn has_backlog(&self) -> bool {
        !self.backlog.is_empty()
    }

    /// Removes and returns the requests of the backlog that `fit`, in order. Call [`Locks::grant_next`] afterwards.
    pub(crate) fn withdraw(&mut self, fit: impl Fn(&W) -> bool) -> Vec<(LockRequest, W)> {
        if !self.backlog.iter().any(|(_, work)| fit(work)) {
            return Vec::new();
        }
        let (withdrawn, rest) = self.backlog.drain(..).partition::<Vec<_>, _>(|(_, work)| fit(work));
        self.backlog = rest.into();
        withdrawn
    }

    /// All work that is not granted yet.
    pub(crate) fn waiting(&self) -> impl Iterator<Item = &W> {
        let entered = self.requests.iter().filter_map(|(_, request)| request.work.as_ref());
        entered.chain(self.backlog.iter().map(|(_, work)| work))
    }

    /// Frees the tables that a burst has enlarged.
    pub(crate) fn trim(&mut self) {
        if self.is_quiet() && self.requests.is_empty() {
            *self = Locks::new(self.hasher.clone());
        }
    }
}
