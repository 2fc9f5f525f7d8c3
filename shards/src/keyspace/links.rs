//! A directory of *linked* keys: a command on one of them may also use the other (`docs/design/linked-keys.md`).
//!
//! A pair of names is listed while a [`Link`] for it exists, in a value, for a command that is about to make one, or for a blocked
//! client. Nothing else keeps the directory up to date, whatever removes a key. It ignores databases, and may list more
//! than is needed.
//!
//! Reading takes no lock and writes no shared memory.

use ahash::{AHashSet, RandomState};
use arc_swap::ArcSwap;
use kvheap::Account;
use rpds::HashTrieMapSync;
use std::collections::VecDeque;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicU8, AtomicU64, AtomicUsize};
use std::sync::{Arc, Weak};

pub type LinkedKey = Arc<[u8]>;

type Neighbours = HashTrieMapSync<LinkedKey, Vec<(LinkedKey, Weak<Pair>)>, RandomState>;

pub struct LinkDirectory {
    neighbours: ArcSwap<Neighbours>,
    len: AtomicUsize,
    /// How many pairs have ever been listed.
    epoch: AtomicU64,
    account: Account,
}

/// Keeps a pair in the directory.
#[derive(Clone)]
pub struct Link(Arc<Pair>);

struct Pair {
    keys: [LinkedKey; 2],
    /// Whoever has read this epoch from the directory finds the pair there. 0: it is not numbered yet.
    epoch: AtomicU64,
    /// A [`Presence`].
    presence: AtomicU8,
    directory: Arc<LinkDirectory>,
}

/// Why a key of a pair may be missing while their slot moves key by key. Linking the keys again forgets it.
#[derive(Clone, Copy)]
enum Presence {
    Unknown,
    /// It was gone before the slot began to move.
    Ended,
    /// MIGRATE has taken it.
    Migrated,
}

/// The links whose keys a command holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KnownLinks {
    All,
    /// Those up to the epoch with these low bytes, at which the command was routed.
    UpTo([u8; 4]),
}

impl LinkDirectory {
    pub(super) fn new(state: RandomState, account: Account) -> Arc<LinkDirectory> {
        let neighbours = ArcSwap::from_pointee(Neighbours::new_with_hasher_and_ptr_kind(state));
        Arc::new(LinkDirectory { neighbours, len: 0.into(), epoch: 0.into(), account })
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len.load(SeqCst) == 0
    }

    pub fn epoch(&self) -> u64 {
        self.epoch.load(SeqCst)
    }

    /// For a command whose linked keys are looked up after this call.
    pub fn known_now(&self) -> KnownLinks {
        KnownLinks::UpTo((self.epoch() as u32).to_le_bytes())
    }

    /// Appends the keys that are linked with this one.
    pub fn extend_with_linked(&self, key: &[u8], found: &mut impl Extend<LinkedKey>) {
        if !self.is_empty() {
            found.extend(self.neighbours.load().get(key).into_iter().flatten().map(|(name, _)| name.clone()));
        }
    }

    /// The keys that a path of links joins with one of these, the nearest first. It finds no more than `most`.
    pub fn reachable<'a>(&self, keys: impl Iterator<Item = &'a [u8]>, most: usize) -> Vec<LinkedKey> {
        let neighbours = self.neighbours.load();
        let mut seen = AHashSet::new();
        let mut unvisited = VecDeque::from_iter(keys.filter_map(|key| neighbours.get(key)));
        let mut found = Vec::new();
        while let Some(linked) = unvisited.pop_front() {
            for (name, _) in linked.iter().filter(|(name, _)| seen.insert(name)) {
                found.push(name.clone());
                if found.len() == most {
                    return found;
                }
                unvisited.extend(neighbours.get(name));
            }
        }
        found
    }

    /// Before the key's slot begins to move: notes that its links have ended whose other key `is_gone`, and has not migrated.
    pub fn note_ended(&self, key: &[u8], is_gone: impl Fn(&[u8]) -> bool) {
        for (_, link) in self.links_of(key).iter().filter(|(other, _)| is_gone(other)) {
            let _has_migrated = link.0.presence.compare_exchange(Presence::Unknown as u8, Presence::Ended as u8, SeqCst, SeqCst);
        }
    }

    /// Notes that the key leaves for another node. Returns the other keys of its ended links, which it must not take along: that node
    /// could not tell them from keys that are still to come.
    pub fn note_migrated(&self, key: &[u8]) -> Vec<LinkedKey> {
        let mut ended = Vec::new();
        for (other, link) in self.links_of(key) {
            match link.has_ended() {
                true => ended.push(other),
                false => link.0.presence.store(Presence::Migrated as u8, SeqCst),
            }
        }
        ended
    }

    /// Whether the keys are linked, as far as [`LinkDirectory::note_ended`] has found.
    pub fn holds(&self, one: &[u8], other: &[u8]) -> bool {
        self.links_of(one).iter().any(|(name, link)| **name == *other && !link.has_ended())
    }

    fn links_of(&self, key: &[u8]) -> Vec<(LinkedKey, Link)> {
        let neighbours = self.neighbours.load();
        neighbours.get(key).into_iter().flatten().filter_map(|(name, pair)| Some((name.clone(), Link(pair.upgrade()?)))).collect()
    }

    /// Finds or lists a pair.
    pub fn link(self: &Arc<Self>, one: &[u8], other: &[u8]) -> Link {
        let _account = self.account.enter();
        loop {
            let before = self.neighbours.load();
            let listed = before.get(one).into_iter().flatten().filter(|(name, _)| **name == *other);
            if let Some(pair) = listed.filter_map(|(_, pair)| pair.upgrade()).next() {
                if pair.epoch.load(SeqCst) == 0 {
                    let _numbered_meanwhile = pair.epoch.compare_exchange(0, self.epoch.fetch_add(1, SeqCst) + 1, SeqCst, SeqCst);
                }
                pair.presence.store(Presence::Unknown as u8, SeqCst);
                return Link(pair);
            }
            self.len.fetch_add(1, SeqCst);
            let presence = AtomicU8::new(Presence::Unknown as u8);
            let pair = Arc::new(Pair { keys: [one.into(), other.into()], epoch: 0.into(), presence, directory: self.clone() });
            let mut after = Neighbours::clone(&before);
            for (key, neighbour) in pair.keys.iter().zip(pair.keys.iter().rev()) {
                let earlier = after.get(key).into_iter().flatten().cloned();
                after.insert_mut(key.clone(), earlier.chain([(neighbour.clone(), Arc::downgrade(&pair))]).collect());
            }
            if Arc::ptr_eq(&self.neighbours.compare_and_swap(&before, Arc::new(after)), &before) {
                return self.link(one, other);
            }
        }
    }
}

impl Link {
    pub fn epoch(&self) -> u64 {
        self.0.epoch.load(SeqCst)
    }

    /// See [`LinkDirectory::note_ended`].
    pub fn has_ended(&self) -> bool {
        self.0.presence.load(SeqCst) == Presence::Ended as u8
    }

    pub fn is_among(&self, known: KnownLinks) -> bool {
        let KnownLinks::UpTo(low) = known else { return true };
        let newest = self.0.directory.epoch();
        newest - self.epoch() >= u64::from((newest as u32).wrapping_sub(u32::from_le_bytes(low)))
    }
}

impl Drop for Pair {
    fn drop(&mut self) {
        let _account = self.directory.account.enter();
        self.directory.neighbours.rcu(|before| {
            let mut after = Neighbours::clone(before);
            for key in &self.keys {
                let rest =
                    Vec::from_iter(after.get(key).into_iter().flatten().filter(|(_, pair)| pair.strong_count() > 0).cloned());
                if rest.is_empty() { _ = after.remove_mut(key) } else { after.insert_mut(key.clone(), rest) }
            }
            after
        });
        self.directory.len.fetch_sub(1, SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pair_is_listed_while_it_has_a_link_and_known_only_to_later_commands() {
        let directory = LinkDirectory::new(RandomState::with_seeds(1, 2, 3, 4), Account::Data);
        directory.epoch.store(u32::MAX.into(), SeqCst);
        let linked = |key: &[u8]| {
            let mut found = Vec::new();
            directory.extend_with_linked(key, &mut found);
            found.concat()
        };
        let before = directory.known_now();
        let first = directory.link(b"a", b"b");
        let between = directory.known_now();
        let [again, second] = [directory.link(b"b", b"a"), directory.link(b"a", b"c")];
        assert!(!first.is_among(before) && again.is_among(between) && !second.is_among(between));
        drop(first);
        assert_eq!([linked(b"a"), linked(b"b")], [&b"bc"[..], b"a"]);
        drop([again, second]);
        assert!(directory.is_empty() && directory.neighbours.load().is_empty());
    }
}
